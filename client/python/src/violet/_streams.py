# SPDX-License-Identifier: MIT OR Apache-2.0
"""The TCP transport."""

from __future__ import annotations

import collections
import contextlib
import errno
import functools
import hmac
import math
import os
import random
import socket
import struct
import threading
import time
from typing import Any, Callable, Deque, Dict, Iterator, List, Optional, Sequence, Set, TYPE_CHECKING, Tuple, Union

from ._channel import _Channel, _Session, _poll_interval, _wait
from ._constants import (
    Answer,
    ITEM_KEY_BYTES_MAX,
    ITEM_VALUE_BYTES_MAX,
    LARGE_VALUE_BYTES_MAX,
    NOT_ACTIVATED,
    _ABANDONED_AGE_MAX,
    _ABANDONED_REPLIES_MAX,
    _CALLS_PER_STREAM,
    _CANNOT_ENCRYPT,
    _CLIENT_KEY_REQUIRED,
    _CLUSTER_MARK_BYTES,
    _FIRST_STREAM_WINDOW_BYTES,
    _GET,
    _GREETING,
    _ID_BYTES,
    _ITEM_REPLY,
    _ITEM_REQUEST,
    _LANE_STREAMS_MAX,
    _LOCAL_RTT_MAX,
    _LOSSY_FOR,
    _NO_START_BY,
    _PAUSE,
    _POLLING_CALLS_MAX,
    _POLL_INTERVAL,
    _POLL_INTERVAL_PER_CALL,
    _POOL_STREAMS_MAX,
    _READS,
    _READ_ONLY,
    _RECEIVE_BYTES,
    _REFUSALS,
    _REPLY_HEAD,
    _REPLY_HEAD_BYTES,
    _REQUEST_HEAD,
    _SEGMENT_BYTES_MAX,
    _SHARED_POLL_INTERVAL,
    _SLOW_START_ROUND_TRIPS,
    _SLOW_START_WITHIN,
    _SMALL_READS,
    _SMALL_WRITES,
    _START_WITHIN,
    _STREAMS_MAX,
    _STREAM_AGE_MAX,
    _STREAM_ATTEMPTS_MAX,
    _STREAM_BYTES_PER_SECOND,
    _STREAM_DELAY_MAX,
    _STREAM_FULL_WAIT_MAX,
    _STREAM_GRACE,
    _STREAM_GRACE_SHARE,
    _STREAM_IDLE_MAX,
    _STREAM_MAGIC,
    _STREAM_OPEN_WAIT,
    _STREAM_READ_ID,
    _STREAM_REPLY_BYTES_MAX,
    _STREAM_REQUESTS_MAX,
    _STREAM_RETRY_INTERVAL,
    _STREAM_SILENCE_MAX,
    _STREAM_TRANSFER_WAIT_MIN,
    _STREAM_WINDOW_BYTES,
    _TAG_BYTES,
    _TOO_LATE,
    _TURN_BYTES,
)
from ._crypto import _Cipher, _Secret
from ._ops import Op, _Request, _item_command
from ._results import (
    LengthError,
    Overloaded,
    Refused,
    Status,
    TimedOut,
    VioletError,
    _FINAL,
    _GET_VERB,
    _STATUSES,
    _is_interrupt,
)
from ._servers import _Server
from ._wire import _BareValue, _Reply, _new_tuple, _plain_id, _read_id

if TYPE_CHECKING:
    from ._aio import _Engine
    from ._base import _BaseClient
    from ._datagrams import _Call


# Streams


def _resolve(future: Any) -> None:
    if not future.done():
        future.set_result(None)


class _Run:
    """Item commands that one stream sends in order, and their replies: a call's first attempt, or one of a request."""

    stream: Optional["_Stream"] = None
    # Who is told when it has all replies, or one that is not final.
    user: Optional["_StreamUser"] = None
    # The longest value that it writes.
    value_bytes = 0
    # What is cut off the start of each reply, for reads that want only the value.
    skipped_bytes = 0
    is_troubled = is_abandoned = False
    # For the attempt of a request: its ID, and the limits on when the node may start it.
    id = b""
    start_within, start_by = _START_WITHIN, math.inf
    # For a hand-over: the places of the commands that are not settled.
    unsettled: Sequence[int] = (0,)

    def __init__(self, commands: List[bytes], lane: int, weight: int, deadline: float) -> None:
        """`weight` is the bytes that each command is expected to move."""
        self.commands, self.lane, self.weight, self.deadline = commands, lane, weight or 1, deadline
        # How many commands are to be sent. The ID and time of those that were, and the code and rest of each reply.
        self.count = len(commands)
        self.ids: List[bytes] = []
        self.sent_at: List[float] = []
        self.codes: List[int] = []
        self.values: List[bytes] = []

    def withdraw(self) -> None:
        """Sends no more. The stream still collects the replies to what has left."""
        self.count, self.user = len(self.sent_at), None
        # An interrupt may have ended the stream while it framed these.
        del self.ids[self.count :]

    def is_new(self) -> bool:
        """Whether it was neither given to a stream nor withdrawn."""
        return self.stream is None and 0 < self.count

    def is_settled(self) -> bool:
        return len(self.values) == len(self.commands) and not self.is_troubled

    def reply(self, place: int, command: int) -> "_Reply":
        """A reply, in the form that this command of a datagram would have got."""
        assert self.stream is not None, "it has a reply"
        code, value = self.codes[place], self.values[place]
        if command == _GET and not self.skipped_bytes:
            value = value[_ITEM_REPLY.size :]
        kind = _BareValue if self.skipped_bytes else _Reply
        return _new_tuple(kind, (self.ids[place], _STATUSES.get(code, code), value, None, self.stream.server.name))

    def final_reply(self, client: _BaseClient, operation: Op[Any]) -> Optional["_Reply"]:
        if not self.values or self.is_troubled:
            return None
        self.on_success(client)
        return self.reply(0, operation._command)

    def on_success(self, client: _BaseClient) -> None:
        client._has_items = True
        if _LOCAL_RTT_MAX < client._link.stream_heard_at - self.sent_at[0]:
            # The duration of a transfer does not show whether its server is near.
            client._distances.start_probing()

    def part(self, place: int) -> "_Run":
        """One command that has left, as a run of its own."""
        part, one = _Run([self.commands[place]], self.lane, self.weight, self.deadline), slice(place, place + 1)
        part.stream, part.ids, part.sent_at = self.stream, self.ids[one], self.sent_at[one]
        part.codes, part.values, part.skipped_bytes = self.codes[one], self.values[one], self.skipped_bytes
        return part

    def hand_over(self, call: "_Call") -> None:
        if self.lane != _SMALL_READS or call.expects_long_value():
            if self.ids or call.client._link.streams_from <= time.monotonic():
                call.prefer_streams(call.requests)
            if self.ids:
                streams = call.use_streams()
                streams.pool.run(functools.partial(streams.adopt, self))
        elif self.stream is None:
            # Small reads wait for no stream, but open one for later calls.
            call.use_streams().want(time.monotonic())
        else:
            self.is_abandoned = True


# The error of a stream while its state is being changed. After an interrupt it could otherwise repeat bytes or a nonce.
_INTERRUPTED = EOFError("another call was interrupted")


class _WrongCluster(EOFError):
    """The greeting at a learned address lacks the cluster's tag."""


class _StreamUser:
    """A call on a stream, or the first attempts of an engine. Any thread with the pool's lock may call these."""

    # The event loop in which it runs, if any.
    loop: Any = None

    def wake(self) -> None:
        """The state of the stream has changed, or this user must now watch its socket."""
        raise NotImplementedError

    def on_run(self, run: _Run) -> None:
        """A run has all its replies, or one that is not final."""
        raise NotImplementedError


class _Stream:
    """A non-blocking TCP connection to one node: its handshake, framing, signatures and window.

    Calls of one lane share it under the lock of its pool. The first of them watches the socket, and passes replies to
    the others. Their runs take turns, and a request gets its deadline only when the socket is about to take it.
    """

    def __init__(self, client: _BaseClient, server: _Server, now: float) -> None:
        self.server, self.client_key, self.secret = server, client._client_key, client._secret
        self.link, self.mark = client._link, client._tag_for(server)[:_CLUSTER_MARK_BYTES]
        self.delay_max = min(_STREAM_DELAY_MAX, client._deadline / 2)
        # With a secret, the greeting yields a key per direction. The nonces are `frames` and `decrypted`.
        self.request_cipher: Optional[_Cipher] = None
        self.reply_cipher: Optional[_Cipher] = None
        self.decrypted = 0
        # The parts of an incomplete message, and how many more bytes it needs at least.
        self.input: List[bytes] = []
        self.missing_bytes = _GREETING.size
        self.output = bytearray(_STREAM_MAGIC)
        # The runs with unsent commands; the run of each unanswered request, oldest first; and the weight of those.
        self.queue: Deque[_Run] = collections.deque()
        self.attempts: Deque[_Run] = collections.deque()
        self.window_bytes = 0
        # The current limit of that weight, and the time that a further request should have left.
        self.window_bytes_max, self.delay = _FIRST_STREAM_WINDOW_BYTES, 0.0
        # It numbers the writes of first attempts.
        self.session = _Session()
        # Its users in the order in which they came, and their lane.
        self.users: List[_StreamUser] = []
        self.lane = _READS
        # When a call last left it unused, and why it has ended.
        self.kept_at: Optional[float] = None
        self.error: Optional[Exception] = None
        self.nonce = b""
        self.value_bytes_max = self.frames = 0
        # `replied_at` is when it last completed a reply, or began to owe one.
        self.greeted_at = self.progress_at = self.replied_at = now
        # When a message left whose reply will show the RTT.
        self.timed_at: Optional[float] = None
        # It is blocked if the socket did not take all of the last output.
        self.is_connected = self.is_ready = self.is_stalled = self.is_blocked = False
        # It has received more than its handshake.
        self.is_proven = False
        self.socket = _connect(server)

    def is_idle(self) -> bool:
        return self.is_ready and not self.attempts

    def is_open_to(self, lane: int) -> bool:
        return self.lane == lane or not (self.users or self.attempts)

    def is_crowded(self) -> bool:
        return _CALLS_PER_STREAM < len(self.users) or _TURN_BYTES < self.window_bytes

    def is_spent(self, now: float) -> bool:
        """Whether further calls need another stream."""
        if self.error is not None or _STREAM_AGE_MAX < now - self.greeted_at:
            return True
        if self.users and self.users[0].loop is not None and not self.users[0].loop.is_running():
            return True
        if self.is_ready and not self.attempts:
            return _STREAM_IDLE_MAX < now - self.progress_at
        if self.attempts and self.attempts[0].is_abandoned and _ABANDONED_AGE_MAX <= now - self.oldest_sent_at():
            if _ABANDONED_REPLIES_MAX < sum(run.is_abandoned for run in self.attempts):
                return True
        # A call may allow a large request more time, so silence counts only once no call does.
        return (_STREAM_SILENCE_MAX if self.is_stalled or not self.users else _STREAM_IDLE_MAX) < now - self.progress_at

    def oldest_sent_at(self) -> float:
        return self.attempts[0].sent_at[len(self.attempts[0].values)]

    def stalls_at(self, wait: float, wait_max: float) -> float:
        """When its silence becomes suspicious, for a call whose datagrams would time out after `wait`."""
        if self.is_stalled or self.is_idle() or self.error is not None:
            return math.inf
        if self.attempts and self.lane == _SMALL_READS:
            # A value that is unexpectedly long must not hold up the others.
            return self.replied_at + wait
        if self.attempts:
            transfer_wait = min(self.window_bytes, LARGE_VALUE_BYTES_MAX) / _STREAM_BYTES_PER_SECOND
            wait += max(transfer_wait if _SMALL_WRITES <= self.lane else 0.0, _STREAM_TRANSFER_WAIT_MIN)
            # A slow transfer has longer gaps, and a second copy would slow it further.
            wait += max(self.progress_at - max(self.oldest_sent_at(), self.kept_at or 0.0), 0.0) / 2
        return self.progress_at + max(min(wait, wait_max), self.link.wait_min())

    def check_stall(self, now: float, wait: float, wait_max: float) -> None:
        if self.stalls_at(wait, wait_max) <= now:
            # The user that watches the socket may not have run.
            self.pump(now, reads=True)
            if self.stalls_at(wait, wait_max) <= now:
                self.is_stalled = True
                self.wake_all()

    def is_read_by(self, user: _StreamUser, now: float) -> bool:
        """Reading would leave the watching user asleep, so others do that only if it seems to be suspended."""
        return self.users[0] is user or self.progress_at + _POLL_INTERVAL <= now

    def sleep_min(self, deadline: float) -> float:
        """The shortest timeout of a user that will be woken. A crowd's checks would keep the lock from the reader."""
        return min((len(self.users) - _POLLING_CALLS_MAX) * _POLL_INTERVAL_PER_CALL, deadline - time.monotonic())

    def wake_all(self) -> None:
        for user in self.users:
            user.wake()

    def submit(self, run: _Run, user: _StreamUser) -> None:
        run.stream, run.user = self, user
        self.queue.append(run)

    def pump(self, now: float, reads: bool) -> None:
        """Transfers what the socket allows, and delivers the replies."""
        if self.error is not None:
            return
        state, was_blocked = (self.is_ready, self.is_stalled), self.is_blocked
        # This stays if an interrupt comes between a transfer and its bookkeeping.
        self.error = _INTERRUPTED
        try:
            if reads and self.is_connected:
                self.read(now)
            if self.queue or self.output:
                self.write(now)
            self.error = None
        except (ConnectionResetError, BrokenPipeError):
            self.error = EOFError("the node closed the connection")
        except (OSError, EOFError, Refused) as error:
            if isinstance(error, OSError) and _is_interrupt(error):
                raise
            self.error = error.with_traceback(None)
        if self.error is not None or state != (self.is_ready, self.is_stalled):
            self.wake_all()
        elif self.is_blocked and not was_blocked and self.users:
            self.users[0].wake()

    def write(self, now: float) -> None:
        while True:
            while self.queue and len(self.output) < _TURN_BYTES and self.has_room():
                self.take_turn(self.queue.popleft(), now)
            if not self.output:
                return
            try:
                count = self.socket.send(self.output)
            except OSError as error:
                # Systems other than Linux report a connection in progress as not connected.
                if not isinstance(error, BlockingIOError) and (error.errno != errno.ENOTCONN or self.is_connected):
                    raise
                self.is_blocked = True
                return
            del self.output[:count]
            if not self.is_connected:
                self.is_connected, self.timed_at, self.progress_at = True, now if self.users else None, now
            elif self.is_blocked:
                # Otherwise it shows nothing, because the kernel takes small requests even if the path is dead.
                self.progress_at = now
            self.is_blocked = bool(self.output)
            if self.is_blocked:
                return

    def has_room(self) -> bool:
        if not self.attempts:
            return True
        is_full = _STREAM_REQUESTS_MAX <= len(self.attempts) or self.window_bytes_max <= self.window_bytes
        return not is_full and not self.is_stalled

    def adjust_window(self, delay: float, answered_bytes: int) -> None:
        """Keeps the backlog of a slow link in the client, where it can still expire or move, and not in the network."""
        delay_max = max(self.delay_max, 3 * self.link.least_rtt)
        self.delay = min(delay, 1.5 * self.delay_max)
        if delay <= delay_max:
            growth = int(answered_bytes * (1 - delay / delay_max))
            self.window_bytes_max = min(self.window_bytes_max + growth, _STREAM_WINDOW_BYTES)
        elif self.greeted_at + _SLOW_START_ROUND_TRIPS * self.link.least_rtt < self.progress_at:
            narrower = min(self.window_bytes_max - answered_bytes // 2, self.window_bytes)
            self.window_bytes_max = max(narrower, _TURN_BYTES)

    def take_turn(self, run: _Run, now: float) -> None:
        """Frames the next commands of a run, unless they would take the place of some that can still be in time."""
        start, count = len(run.ids), run.count - len(run.ids)
        if not count or run.deadline <= now + (self.delay if self.attempts else 0.0):
            return
        if 1 < count:
            turn_bytes = _TURN_BYTES if self.queue else max(self.window_bytes_max - self.window_bytes, 1)
            count = min(count, _STREAM_REQUESTS_MAX - len(self.attempts), (turn_bytes - 1) // run.weight + 1)
        if not self.attempts:
            self.progress_at = self.replied_at = now
            self.delay = min(self.delay, self.link.least_rtt)
            self.timed_at = now if run.commands[start][0] == _GET_VERB else None
        elif self.attempts[-1] is not run and run.weight <= ITEM_VALUE_BYTES_MAX:
            self.link.crowded_until = now + _LOSSY_FOR
        commands = run.commands[start : start + count]
        if run.lane < _SMALL_WRITES and self.client_key is None:
            self.output += b"".join([_READ_HEADS[len(command)] + command for command in commands])
            run.ids += [_STREAM_READ_ID] * count
        else:
            count = self.push_commands(run, commands, now)
        run.sent_at += [now] * count
        self.attempts += [run] * count
        self.window_bytes += run.weight * count
        if start + count < run.count:
            self.queue.append(run)

    def push_commands(self, run: _Run, commands: List[bytes], now: float) -> int:
        """Frames commands until the output is full. Returns their number."""
        # The node sent its greeting before `greeted_at`, so its deadline is no later than this one.
        start_by_ms = max(int((min(now + run.start_within, run.start_by) - self.greeted_at) * 1000), 0)
        for count, command in enumerate(commands, 1):
            if command[0] == _GET_VERB:
                id, limit = _STREAM_READ_ID, _NO_START_BY
            else:
                id, limit = run.id or self.session.next_id(len(self.attempts) + count - 1), start_by_ms
            if self.client_key is None:
                self.output += _REQUEST_HEAD.pack(_ID_BYTES + 4 + len(command), id, limit)
                self.output += command
            else:
                self.push_frame(id + struct.pack("<I", limit) + command)
            run.ids.append(id)
            if _TURN_BYTES <= len(self.output):
                break
        return count

    def push_frame(self, body: bytes) -> None:
        """Appends a signed or encrypted request."""
        if self.request_cipher is not None:
            encrypted = self.request_cipher.encrypt(self.frames, struct.pack("<I", len(body)), body)
            body, mac = encrypted[:-_TAG_BYTES], encrypted[-_TAG_BYTES:]
        else:
            signed = _STREAM_MAGIC + self.nonce + struct.pack("<Q", self.frames) + body
            mac = hmac.digest(self.client_key or b"", signed, "sha256")[:16]
        self.frames += 1
        self.output += struct.pack("<I", len(body)) + mac
        self.output += body

    def read(self, now: float) -> None:
        """Raises Refused if the node rejects the stream, and OSError or EOFError if it has ended or is no stream."""
        try:
            data = self.socket.recv(_RECEIVE_BYTES)
        except BlockingIOError:
            return
        if not data:
            raise EOFError("the node closed the connection")
        if self.timed_at is not None and not self.is_stalled:
            self.link.add(now - self.timed_at)
        self.progress_at, self.is_stalled, self.timed_at, self.is_proven = now, False, None, self.is_ready
        self.input.append(data)
        self.missing_bytes -= len(data)
        if self.missing_bytes <= 0:
            data, window_bytes = b"".join(self.input), self.window_bytes
            sent_at = self.oldest_sent_at() if self.attempts else now
            start, end = self.on_replies(data, now) if self.is_ready else self.on_handshake(data)
            self.input, self.missing_bytes = [data[start:]] if start < len(data) else [], end - len(data)
            is_prompt = now - sent_at < _PAUSE and self.window_bytes_max == _STREAM_WINDOW_BYTES and not self.attempts
            if self.window_bytes < window_bytes and not is_prompt:
                self.adjust_window(now - sent_at, window_bytes - self.window_bytes)
        if self.is_ready:
            self.link.stream_heard_at = now

    def on_replies(self, data: bytes, now: float) -> Tuple[int, int]:
        """Delivers the complete replies. Returns where the next one starts, and where it ends at the earliest."""
        attempts, cipher, unpack = self.attempts, self.reply_cipher, _REPLY_HEAD.unpack_from
        start, size, added_bytes = 0, len(data), 4 if cipher is None else 4 + _TAG_BYTES
        while start + _REPLY_HEAD_BYTES <= size:
            length, id, code = unpack(data, start)
            end = start + added_bytes + length
            if not _ID_BYTES < length <= _STREAM_REPLY_BYTES_MAX or not attempts:
                raise OSError(errno.EPROTO, "malformed reply")
            if size < end:
                return start, end
            run = attempts.popleft()
            if cipher is None:
                value = data[start + _REPLY_HEAD_BYTES + run.skipped_bytes : end]
            else:
                text = self.decrypt(cipher, data[start:end])
                id, code, value = text[:_ID_BYTES], text[_ID_BYTES], text[_ID_BYTES + 1 + run.skipped_bytes :]
            place, start, self.replied_at = len(run.values), end, now
            if id != run.ids[place]:
                raise self.refusal(code) if code else OSError(errno.EPROTO, "malformed reply")
            self.window_bytes -= run.weight
            if code and code not in _FINAL:
                # It may be retried, so no later ID may acknowledge it.
                run.is_troubled, self.session.sequence = True, 0
            run.codes.append(code)
            run.values.append(value)
            if (place + 1 == run.count or run.is_troubled) and run.user is not None:
                run.user.on_run(run)
        return start, start + _REPLY_HEAD_BYTES

    def decrypt(self, cipher: "_Cipher", message: bytes) -> bytes:
        plaintext = cipher.decrypt(self.decrypted, message[:4], message[4 + _TAG_BYTES :] + message[4 : 4 + _TAG_BYTES])
        if plaintext is None:
            raise OSError(errno.EPROTO, "a reply failed authentication")
        self.decrypted += 1
        return plaintext

    def refusal(self, code: int) -> Refused:
        return Refused(self.server.name, _STATUSES.get(code, code))

    def on_handshake(self, data: bytes) -> Tuple[int, int]:
        """Handles the greeting and the reply to a proof of the key. Returns what `on_replies` does."""
        start = 0
        if not self.nonce:
            start = _GREETING.size
            self.on_greeting(data[:start])
        if self.is_ready or len(data) < start + _REPLY_HEAD_BYTES:
            return start, start + _REPLY_HEAD_BYTES
        length, _, code = _REPLY_HEAD.unpack_from(data, start)
        if not _ID_BYTES < length <= _STREAM_REPLY_BYTES_MAX:
            raise OSError(errno.EPROTO, "malformed reply")
        if code != Status.SUCCESS:
            # An older node takes the opening for a request of excessive length.
            raise self.refusal(_CANNOT_ENCRYPT if code == Status.MALFORMED and self.secret is not None else code)
        end = start + 4 + length
        self.is_ready = end <= len(data)
        return (end, end + _REPLY_HEAD_BYTES) if self.is_ready else (start, end)

    def push_opening(self, secret: "_Secret", greeting: bytes) -> None:
        unique, length = os.urandom(16), b"\xff" * 4
        self.request_cipher = _Cipher(secret, b"stream request" + greeting + unique)
        self.reply_cipher = _Cipher(secret, b"stream reply" + greeting + unique)
        self.frames = 1
        self.output += length + self.request_cipher.encrypt(0, length, b"") + unique

    def on_greeting(self, greeting: bytes) -> None:
        magic, code, self.value_bytes_max, nonce = _GREETING.unpack(greeting)
        if magic != _STREAM_MAGIC:
            raise OSError(errno.EPROTO, "malformed greeting")
        if code in (Status.SUCCESS, _CLIENT_KEY_REQUIRED) and not nonce.endswith(self.mark):
            raise _WrongCluster("the node belongs to another cluster")
        self.nonce, self.greeted_at = nonce, time.monotonic()
        if self.secret is not None and code == _CLIENT_KEY_REQUIRED:
            self.push_opening(self.secret, greeting)
        elif self.secret is not None and code == Status.SUCCESS:
            raise self.refusal(_CANNOT_ENCRYPT)
        elif code == Status.SUCCESS:
            self.client_key, self.is_ready = None, True
        elif code == _CLIENT_KEY_REQUIRED and self.client_key is not None:
            self.push_frame(b"")
        else:
            raise self.refusal(code)


def _connect(server: _Server) -> socket.socket:
    """Starts to open a non-blocking TCP connection."""
    tcp = socket.socket(server.family, socket.SOCK_STREAM)
    # A long queue in the kernel would hide the progress of a slow upload.
    options = [(socket.IPPROTO_TCP, "TCP_NODELAY", 1), (socket.IPPROTO_TCP, "TCP_NOTSENT_LOWAT", _TURN_BYTES)]
    if not server.is_loopback:
        options.append((socket.IPPROTO_TCP, "TCP_MAXSEG", _SEGMENT_BYTES_MAX))
    if server.family == socket.AF_INET6:
        options.append((socket.IPPROTO_IPV6, "IPV6_V6ONLY", 0))
    try:
        tcp.setblocking(False)
        for level, name, value in options:
            with contextlib.suppress(OSError, AttributeError):
                tcp.setsockopt(level, getattr(socket, name), value)
        with contextlib.suppress(BlockingIOError):
            tcp.connect(server.address)
    except BaseException:
        tcp.close()
        raise
    return tcp


# The head of an unsigned read, by the length of its command.
_READ_HEADS = [
    _REQUEST_HEAD.pack(_ID_BYTES + 4 + length, _STREAM_READ_ID, _NO_START_BY)
    for length in range(_ITEM_REQUEST.size + ITEM_KEY_BYTES_MAX + 1)
]


class _StreamPool:
    """The streams of a client in one process. One lock guards them all, and no call waits while it holds that."""

    def __init__(self) -> None:
        self.streams: List[_Stream] = []
        self.lock = threading.RLock()
        self.is_closed = False
        # When a crowded lane may next get another stream.
        self.grow_from = -math.inf
        # The thread with the lock is using the streams, so a signal handler that gets the lock too must not.
        self.is_busy = False

    def run(self, step: Callable[[float], Answer]) -> Answer:
        """Calls `step` with the lock and the time."""
        with self.lock:
            was_busy = self.is_busy
            try:
                self.is_busy = True
                return step(time.monotonic())
            finally:
                self.is_busy = was_busy

    def for_new_call(self) -> "_StreamPool":
        """This pool or, for a call from a signal handler that has interrupted its use, one that keeps nothing."""
        if not self.is_busy:
            return self
        with self.lock:
            if not self.is_busy:
                return self
        private = _StreamPool()
        private.is_closed = True
        return private

    def catch_up(self, stream: _Stream, now: float) -> None:
        """Reads what has arrived on an unused stream. A write must not go to one that the node has closed."""
        if stream.users or stream.kept_at is None:
            return
        # The deadlines of writes count from the greeting, so reading that late would shorten them.
        if stream.kept_at + (_STREAM_IDLE_MAX if stream.nonce else _START_WITHIN / 2) < now:
            stream.error = EOFError("unused for too long")
        stream.pump(now, reads=True)

    def usable(self, lane: int, now: float) -> List[_Stream]:
        """The streams that take calls of a lane, the best first."""
        for stream in self.streams:
            self.catch_up(stream, now)
        self.trim(now)
        usable = [stream for stream in self.streams if stream.is_open_to(lane) and not stream.is_spent(now)]
        return sorted(usable, key=lambda one: (one.is_stalled, not one.is_ready, len(one.users), len(one.attempts)))

    def connect(self, client: _BaseClient, server: _Server, now: float) -> _Stream:
        stream = _Stream(client, server, now)
        self.streams.append(stream)
        # A busy node closes silent connections first, and on a fast network this one may be established already.
        stream.pump(now, reads=False)
        return stream

    def grow(self, client: _BaseClient, lane: int, now: float) -> None:
        """Starts to open another stream for the later calls of a crowded lane."""
        if now < self.grow_from or _POOL_STREAMS_MAX <= len(self.streams):
            return
        self.grow_from = now + _STREAM_OPEN_WAIT
        if len(self.usable(lane, now)) < _LANE_STREAMS_MAX:
            try:
                self.connect(client, client._turns()[0], now).kept_at = now
            except OSError as error:
                if _is_interrupt(error):
                    raise

    def pick(self, client: _BaseClient, lane: int, now: float) -> Optional[_Stream]:
        """The least busy stream that can take a first attempt at once."""
        best = None
        for stream in self.streams:
            if not stream.is_open_to(lane):
                continue
            if stream.progress_at + _PAUSE < now:
                self.catch_up(stream, now)
            if _is_fit(stream, client, now):
                if not stream.users and not stream.attempts:
                    return stream
                if best is None or (len(stream.queue), stream.window_bytes) < (len(best.queue), best.window_bytes):
                    best = stream
        return best

    def join(self, stream: _Stream, user: _StreamUser, lane: int) -> None:
        stream.lane = lane
        stream.users.append(user)

    def leave(self, stream: _Stream, user: _StreamUser, now: float) -> None:
        was_watching = stream.users[0] is user
        # A waiting user looks at the list without the lock.
        stream.users = [other for other in stream.users if other is not user]
        if not stream.users:
            stream.kept_at, stream.timed_at = now, None
            stream.queue.clear()
            if self.is_closed or 1 < len(self.streams) or stream.error is not None or stream.attempts:
                self.trim(now)
        elif was_watching:
            stream.users[0].wake()

    def trim(self, now: float) -> None:
        """Closes the unused streams that are spent or in excess. A call may be waiting for the socket of any other."""
        unused = [stream for stream in self.streams if not stream.users]
        if _POOL_STREAMS_MAX < len(self.streams):
            unused.sort(key=lambda stream: stream.progress_at)
        for stream in unused:
            if self.is_closed or _POOL_STREAMS_MAX < len(self.streams) or stream.is_spent(now):
                self.streams = [other for other in self.streams if other is not stream]
                stream.error = stream.error or EOFError("the client closed the connection")
                stream.socket.close()

    def close(self) -> None:
        self.is_closed = True
        self.run(self.trim)


def _is_fit(stream: _Stream, client: _BaseClient, now: float) -> bool:
    """Whether a stream takes first attempts."""
    is_healthy = stream.is_ready and not stream.is_stalled and not stream.is_spent(now)
    return is_healthy and client._is_preferred(stream.server, now)


class _BlockingTransfer(_StreamUser):
    """A thread that waits for the first attempt of its call on a stream."""

    stream: Optional[_Stream] = None
    # While another user watches the socket, the thread waits to acquire this.
    signal: Optional[Any] = None

    def __init__(self, client: _BaseClient, channel: _Channel, run: _Run) -> None:
        self.client, self.channel, self.run = client, channel, run
        self.pool = (client._pools.get(channel.process) or client._stream_pool()).for_new_call()
        self.timeout = client._short_wait

    def wake(self) -> None:
        if self.signal is not None and self.signal.locked():
            self.signal.release()

    def on_run(self, run: _Run) -> None:
        if self.stream is not None and self.stream.users[0] is not self:
            # Its thread then needs no turn at the lock.
            self.end(self.stream.replied_at)
        self.wake()

    def complete(self) -> None:
        """Returns once the run is settled or needs a `_Call`; at once if no stream is ready."""
        try:
            self.pool.run(self.start)
            while self.stream is not None:
                self.block()
                if self.stream is not None:
                    self.pool.run(self.step)
        finally:
            if self.stream is not None:
                self.run.is_abandoned = True
                self.pool.run(self.end)

    def start(self, now: float) -> None:
        run, pool = self.run, self.pool
        stream = pool.pick(self.client, run.lane, now)
        if stream is None or stream.value_bytes_max < run.value_bytes:
            return
        if stream.users:
            self.signal = threading.Lock()
            self.signal.acquire()
        self.stream = stream
        pool.join(stream, self, run.lane)
        if stream.is_crowded():
            pool.grow(self.client, run.lane, now)
        stream.submit(run, self)
        stream.pump(now, reads=False)

    def block(self) -> None:
        channel, stream = self.channel, self.stream
        if stream is None:
            return
        if self.signal is not None and stream.users[:1] != [self]:
            # The watching thread does not see output that was added during its wait.
            is_sending = stream.is_blocked and bool(self.run.ids)
            timeout = min(self.timeout, _SHARED_POLL_INTERVAL) if is_sending else self.timeout
            self.signal.acquire(timeout=max(timeout, stream.sleep_min(self.run.deadline)))
            channel.resumed_at = time.monotonic()
        elif len(self.run.values) < self.run.count:
            tcp, udp = stream.socket.fileno(), channel.socket.fileno()
            if udp in _wait([tcp, udp], [tcp] if stream.output else [], self.timeout):
                received = channel.receive(0.0)
                reply = channel.decode(*received) if received else None
                if received and reply:
                    self.client._on_background_reply(channel, reply, received[1])

    def step(self, now: float) -> None:
        client, run, stream = self.client, self.run, self.stream
        if stream is None:
            return
        if len(run.values) < run.count:
            stream.pump(now, stream.is_read_by(self, now))
        if len(run.values) == run.count or run.is_troubled:
            return self.end(now)
        due_at = min(_check_first_attempts(stream, client, now), run.deadline)
        if due_at <= now:
            return self.end(now)
        self.timeout = min(due_at - now, _poll_interval(now - stream.progress_at))

    def end(self, now: float) -> None:
        self.run.withdraw()
        if self.stream is not None and self in self.stream.users:
            self.pool.leave(self.stream, self, now)
        self.stream = None


def _check_first_attempts(stream: _Stream, client: _BaseClient, now: float) -> float:
    """Returns when to check a stream again; or a past time, if its first attempts must be handed over."""
    due_at = stream.replied_at + client._short_wait
    if due_at <= now:
        wait, wait_max = client._current_waits(_SMALL_WRITES <= stream.lane)[0], client._stall_wait_max()
        stream.check_stall(now, wait, wait_max)
        due_at = stream.stalls_at(wait, wait_max)
    if stream.is_stalled and stream.progress_at == stream.replied_at:
        client._suspect(stream.server, now)
    return -math.inf if stream.error is not None or stream.is_stalled or client._is_closed else due_at


class _AsyncTransfer(_StreamUser):
    """The first attempts of an engine on one stream. Those of one pass of the loop share one write."""

    stream: _Stream

    def __init__(self, engine: _Engine) -> None:
        self.engine, self.client, self.loop = engine, engine.client, engine.loop
        self.pool = self.client._stream_pool().for_new_call()
        # The future of each run, and the runs that the stream does not have yet.
        self.futures: Dict[_Run, Any] = {}
        self.new: List[_Run] = []
        # It takes further runs; `serve` will be called; the loop watches the socket for input, and for output.
        self.is_open = self.is_scheduled = self.reads = self.writes = False

    def start(self, now: float) -> bool:
        stream = self.pool.pick(self.client, self.engine.lane, now)
        if stream is not None:
            self.stream, self.is_open = stream, True
            self.pool.join(stream, self, self.engine.lane)
            self.engine.transfers.append(self)
            self.schedule()
        return self.is_open

    def submit(self, run: _Run) -> Any:
        """Returns a future that ends once the run is settled or needs a `_Call`."""
        future = self.futures[run] = self.loop.create_future()
        self.new.append(run)
        if not self.is_scheduled:
            self.schedule()
        return future

    def cancel(self, run: _Run) -> None:
        self.futures.pop(run, None)
        with self.pool.lock:
            run.withdraw()
            run.is_abandoned = True

    def wake(self) -> None:
        self.engine.from_any_thread(self.schedule)

    def on_run(self, run: _Run) -> None:
        run.withdraw()
        self.engine.from_any_thread(self.release, run)

    def release(self, run: _Run) -> None:
        if run in self.futures:
            _resolve(self.futures.pop(run))

    def schedule(self) -> None:
        if not self.is_scheduled:
            self.is_scheduled = True
            self.loop.call_soon(self.pool.run, self.serve)

    def serve(self, now: float) -> None:
        self.is_scheduled, stream = False, self.stream
        if self not in stream.users:
            return
        for run in self.new:
            if run in self.futures and not self.futures[run].cancelled() and not self.client._is_closed:
                stream.submit(run, self)
        self.new.clear()
        # The loop may have been blocked while the node closed the stream.
        stream.pump(now, reads=stream.users[0] is self and stream.progress_at + _PAUSE < now)
        self.is_open = self.is_open and stream.lane == self.engine.lane and _is_fit(stream, self.client, now)
        self.on_pumped(now)

    def on_ready(self, now: float) -> None:
        self.stream.pump(now, reads=True)
        self.on_pumped(now)

    def on_pumped(self, now: float) -> None:
        stream = self.stream
        if stream.error is not None or stream.is_stalled or not (self.is_open or self.futures):
            self.end(now)
        elif stream.users[0] is self:
            self.watch(True, bool(stream.output))

    def watch(self, reads: bool, writes: bool) -> None:
        loop, descriptor = self.loop, self.stream.socket.fileno()
        if reads and not self.reads:
            loop.add_reader(descriptor, self.pool.run, self.on_ready)
        elif self.reads and not reads:
            loop.remove_reader(descriptor)
        if writes and not self.writes:
            loop.add_writer(descriptor, self.pool.run, self.on_ready)
        elif self.writes and not writes:
            loop.remove_writer(descriptor)
        self.reads, self.writes = reads, writes

    def on_timer(self, now: float) -> float:
        """Ends the runs that are overdue. Returns when it must be called again."""
        self.stream.pump(now, self.stream.is_read_by(self, now))
        due_at = _check_first_attempts(self.stream, self.client, now)
        if due_at <= now:
            self.end(now)
            return math.inf
        if self.client._deadline < math.inf:
            for run in [run for run in self.futures if run.deadline <= now]:
                self.on_run(run)
            due_at = min([due_at, *(run.deadline for run in self.futures)])
        self.on_pumped(now)
        return due_at

    def end(self, now: float) -> None:
        for run in list(self.futures):
            self.on_run(run)
        self.watch(False, False)
        self.engine.transfers.remove(self)
        self.pool.leave(self.stream, self, now)


class _Streams(_StreamUser):
    """Opens the streams of a `_Call`, and pipelines its requests on one of them.

    If that stalls, its requests are repeated on a stream to another server, or where possible in datagrams. The call
    stays on both streams, so late replies count. Other calls only fill its inbox and wake it.
    """

    def __init__(self, call: _Call) -> None:
        self.call, self.client = call, call.client
        self.pool = self.client._stream_pool().for_new_call()
        # The streams that it uses, each with its unanswered attempts; and those whose stall it has handled.
        self.open: Dict[_Stream, Dict[_Request, _Run]] = {}
        self.stalled: Set[_Stream] = set()
        # The request of each such attempt, and those that have their reply.
        self.requests: Dict[_Run, _Request] = {}
        self.inbox: Deque[_Run] = collections.deque()
        # A blocking call waits to acquire this, and `wake` releases it.
        self.signal = threading.Lock()
        # An ordered set of the requests that need an attempt.
        self.waiting: Dict[_Request, None] = {}
        # The call's longest value. Nothing is sent until a greeting allows it.
        self.unchecked_bytes = 0
        # Some requests prefer a stream, and until when those that have not left wait for one.
        self.is_wanted = False
        self.grace_until = -math.inf
        # Some request has depended on a stream, so that their failures count.
        self.was_needed = False
        # The addresses tried in this round, and the rounds in which all failed.
        self.tried: Set[Any] = set()
        self.rounds = 0
        self.created_at, self.paused_until, self.fall_back_at = time.monotonic(), -math.inf, math.inf
        self.failure = ""

    def wake(self) -> None:
        if self.call.engine is not None:
            self.call.engine.from_any_thread(self.call.engine.wake, self.call)
        elif self.signal.locked():
            self.signal.release()

    def on_run(self, run: _Run) -> None:
        self.inbox.append(run)
        self.wake()

    def interests(self) -> Tuple[List[int], List[int]]:
        """The descriptors that this call watches for all of their users, and those of them that have output."""
        watched = [stream for stream in self.open if stream.users[0] is self]
        return [one.socket.fileno() for one in watched], [one.socket.fileno() for one in watched if one.output]

    def block(self, timeout: float) -> None:
        """Blocks the thread until this call may have something to do."""
        (readers, writers), channel = self.interests(), self.call.channel
        if not readers and not self.call.flights:
            # The watching thread does not see output that was added during its wait.
            is_sending = any(stream.is_blocked and stream.is_ready for stream in self.open)
            timeout = min(timeout, _SHARED_POLL_INTERVAL) if is_sending else timeout
            if 0 < timeout and self.ready() is not None:
                timeout = max(timeout, *(stream.sleep_min(self.call.deadline) for stream in self.open))
                self.call.due_at = max(self.call.due_at, time.monotonic() + timeout)
            self.signal.acquire(timeout=timeout)
            channel.resumed_at = time.monotonic()
        elif not self.inbox:
            if any(1 < len(stream.users) for stream in self.open):
                timeout = min(timeout, _SHARED_POLL_INTERVAL)
            _wait(readers + [udp.fileno() for udp in channel.sockets()], writers, timeout)

    def want(self, now: float) -> None:
        """Looks for a stream that the call could do without. It waits little, and not at all if that was in vain."""
        client, link = self.client, self.client._link
        if not self.is_wanted and link.stream_missed_at <= link.stream_heard_at and self.call.lane != _SMALL_READS:
            if link.has_stream() and now < max(link.lossy_until, link.crowded_until):
                # The link may be full, and bursts of datagrams would make that worse.
                grace = min(_STREAM_OPEN_WAIT, client._stall_wait_max())
            else:
                grace = min(_STREAM_GRACE, min(client._deadline, client._patience()) * _STREAM_GRACE_SHARE)
            if 2 * link.least_rtt < client._deadline - grace:
                self.grace_until = now + grace
        self.is_wanted = True

    def add(self, request: _Request) -> None:
        self.call.patience = self.client._patience()
        is_hopeless = time.monotonic() < self.client._streams_from and not request.prefers_stream
        if is_hopeless and request.is_write and self.fits_datagram(request):
            self.fall_back(request)
        else:
            self.waiting[request] = None

    def adopt(self, first: _Run, now: float) -> None:
        """Takes over the unsettled commands of a first attempt that have left. They are the call's first requests."""
        call, stream = self.call, first.stream
        assert stream is not None, "some have left"
        self.unchecked_bytes, self.was_needed = 0, True
        if stream.lane == _SMALL_READS and first in stream.attempts:
            # The values have turned out to be long, so the stream gets more time.
            stream.lane, stream.is_stalled = call.lane, False
        self.enter(stream, stream.lane)
        call.patience, unanswered = self.client._patience(), []
        for place, request in zip(first.unsettled, call.requests):
            if len(first.ids) <= place:
                break
            run = first.part(place) if 1 < len(first.commands) else first
            request.is_streamed, request.streamed, run.user = True, 1, self
            call.identify(request, run.ids[0] if request.is_write else _read_id(call.packet_bytes))
            self.open[stream][request], self.requests[run] = run, request
            if run.values:
                self.inbox.append(run)
            else:
                unanswered.append(run)
        call.queue = collections.deque(request for request in call.queue if not request.streamed)
        if 1 < len(first.commands) and stream.error is None:
            parts = iter(unanswered)
            stream.attempts = collections.deque(next(parts) if run is first else run for run in stream.attempts)

    def advance(self, now: float) -> bool:
        """Opens streams and hands them requests. Returns whether the call has something new to send."""
        call, wait_max = self.call, self.client._stall_wait_max()
        before = len(call.queue), call.unfinished, self.is_wanted, self.grace_until
        for stream in self.open:
            stream.check_stall(now, self.stall_wait(), wait_max)
        self.on_changes(now)
        if call.unfinished and (self.is_needed() or self.is_wanted) and self.paused_until <= now:
            if self.ready() is None:
                self.seek(now)
            ready = self.ready()
            if ready is not None and self.unchecked_bytes:
                if ready.value_bytes_max < self.unchecked_bytes:
                    raise _too_long(self.unchecked_bytes, ready)
                self.unchecked_bytes = 0
                return True
            if ready is not None:
                self.feed(ready, now)
        if -math.inf < self.grace_until <= now:
            self.grace_until, self.client._link.stream_missed_at = -math.inf, now
        stalls = [stream.stalls_at(self.stall_wait(), wait_max) for stream in self.open]
        timers = [self.paused_until, self.fall_back_at, self.grace_until, *stalls]
        call.timer = min([call.timer, *(timer for timer in timers if now < timer)])
        is_changed = before != (len(call.queue), call.unfinished, self.is_wanted, self.grace_until)
        return is_changed or bool(self.inbox) or any(one.error for one in self.open)

    def ready(self) -> Optional[_Stream]:
        return next((stream for stream in self.open if stream.is_ready and not stream.is_stalled), None)

    def is_needed(self) -> bool:
        return bool(self.waiting or self.unchecked_bytes)

    def stall_wait(self) -> float:
        """Each further stream waits longer, so that a slow cluster does not get many copies."""
        return self.call.wait(len(self.open) if 1 < len(self.open) else 0)

    def seek(self, now: float) -> None:
        """Joins a stream to the next server, unless a handshake is making progress."""
        for request in [request for request in self.waiting if self.is_optional(request)]:
            self.give_back(request)
        if self.is_needed():
            self.was_needed = True
            self.fall_back_at = min(self.fall_back_at, now + min(_STREAM_OPEN_WAIT, self.client._deadline / 2))
            if self.fall_back_at <= now:
                self.on_unavailable(now)
        if not (self.is_needed() or self.is_wanted) or not all(stream.is_stalled for stream in self.open):
            return
        usable = self.pool.usable(self.call.lane, now)
        # A server whose stream is spent gets another: a firewall may have dropped only that connection.
        joined = {stream.server.address for stream in self.open if not stream.is_spent(now)}
        if len(self.open) == 1 and any(request.prefers_stream for request in self.waiting):
            # A write that is cheap to repeat, and cannot return to datagrams, does not wait for that.
            joined.clear()
        self.tried |= joined
        for server, stream in self.choices(usable, now):
            if server.address not in self.tried and len(self.open) < _STREAMS_MAX:
                self.tried.add(server.address)
                try:
                    if not self.join(stream or self.pool.connect(self.client, server, now)).is_stalled:
                        return
                    joined.add(server.address)
                except OSError as error:
                    if _is_interrupt(error):
                        raise
                    self.on_failure(server, str(error), now)
        if all(stream.progress_at + _STREAM_OPEN_WAIT <= now for stream in self.open):
            if not any(stream.is_ready for stream in usable):
                self.on_unavailable(now)
        if self.tried != joined:
            # Clients that full nodes have turned away together must not come back together.
            self.paused_until = now + self.call.wait(self.rounds) * (1 - random.random() / 4)
            self.rounds += 1
        self.tried.clear()

    def choices(self, usable: List[_Stream], now: float) -> Iterator[Tuple[_Server, Optional[_Stream]]]:
        """The servers to try in order, each with the stream to share, or None for a new one."""
        if self.open:
            # One has stalled. If a firewall has forgotten that, it has forgotten the other idle ones too.
            usable = [one for one in usable if one not in self.open and now < one.progress_at + _STREAM_SILENCE_MAX]
        for stream in usable:
            if not stream.is_stalled and self.client._is_preferred(stream.server, now):
                yield stream.server, stream
        for server in self.client._with_learned(self.client._turns()):
            yield server, next((stream for stream in usable if stream.server.address == server.address), None)

    def enter(self, stream: _Stream, lane: int) -> None:
        self.open[stream], self.loop = {}, self.call.engine.loop if self.call.engine else None
        self.pool.join(stream, self, lane)

    def join(self, stream: _Stream) -> _Stream:
        self.enter(stream, self.call.lane)
        if stream.is_stalled:
            self.stalled.add(stream)
            self.failure = "TCP stream to %s: timed out" % stream.server.name
        return stream

    def leave(self, stream: _Stream, now: float) -> None:
        """Stops using a stream, which discards the replies that it still owes this call."""
        for request in list(self.open[stream]):
            self.drop(stream, request)
        del self.open[stream]
        self.stalled.discard(stream)
        if self in stream.users:
            self.pool.leave(stream, self, now)

    def drop(self, stream: _Stream, request: _Request) -> None:
        """Forgets an attempt. One that has not left does not count."""
        run = self.open[stream].pop(request)
        del self.requests[run]
        run.withdraw()
        run.is_abandoned = True
        if run.ids:
            self.note_sent(request, run)
        else:
            request.streamed -= 1

    def note_sent(self, request: _Request, run: _Run) -> None:
        """Starts the time within which a write may be retried. This must precede any retry."""
        request.first_sent_at = request.first_sent_at or run.sent_at[0]
        if request.is_write:
            request.send_by = min(request.send_by, run.sent_at[0] + _START_WITHIN)

    def on_unavailable(self, now: float) -> None:
        """Sends what fits as datagrams. The rest keeps trying."""
        if any(stream.is_ready for stream in self.open):
            return
        for flight in self.call.flights.values():
            if flight.pieces_due_at == self.grace_until:
                flight.pieces_due_at = self.call.timer = now
        link, self.is_wanted, self.grace_until = self.client._link, False, -math.inf
        link.streams_from, link.stream_missed_at = now + _STREAM_RETRY_INTERVAL, now
        if self.is_needed():
            self.client._streams_from = link.streams_from
        for request in list(self.waiting):
            if self.fits_datagram(request):
                self.fall_back(request)

    def is_optional(self, request: _Request) -> bool:
        return request.prefers_stream and not (request.is_write and request.streamed)

    def give_back(self, request: _Request) -> None:
        """Returns a request that only prefers a stream to the call's queue."""
        self.waiting.pop(request, None)
        if request.answer is None and request.is_streamed:
            request.is_streamed = False
            self.call.identify(request, request.id)
            self.call.requeue([request], request.is_alone)
            if request.prefers_stream:
                self.want(time.monotonic())

    def fits_datagram(self, request: _Request) -> bool:
        if request.streamed or request.has_fallen_back or request.answer is not None:
            return False
        # A read that was limited or batched may have failed for its last few bytes.
        return request.item_value_bytes() <= ITEM_VALUE_BYTES_MAX

    def fall_back(self, request: _Request) -> None:
        """Sends a request in IP fragments."""
        self.waiting.pop(request, None)
        request.is_streamed, request.has_fallen_back = False, True
        self.call.identify(request, request.id if request.is_write else _plain_id())
        self.call.requeue([request], is_alone=True)

    def feed(self, stream: _Stream, now: float) -> None:
        self.fall_back_at = math.inf
        self.grace_until = self.client._streams_from = -math.inf
        if self.is_wanted:
            self.is_wanted = False
            self.call.move_reads_to_stream()
        waiting, self.waiting = self.waiting, {}
        for request in waiting:
            if request.answer is not None or request in self.open[stream]:
                continue
            run = self.new_attempt(request, now)
            if run is not None and request.item_value_bytes() <= stream.value_bytes_max:
                request.streamed += 1
                self.open[stream][request], self.requests[run], self.was_needed = run, request, True
                stream.submit(run, self)
            elif self.is_optional(request):
                request.prefers_stream = False
                self.give_back(request)
            elif not request.streamed:
                self.finish(request, _too_long(request.item_value_bytes(), stream))
            elif request.prefers_stream and request.too_late == request.streamed:
                self.finish(request, Overloaded("%s is overloaded" % stream.server.name))
            elif not any(request in attempts for attempts in self.open.values()):
                self.finish(request, TimedOut("no result, and no further attempt is allowed" + self.call.cause()))
        stream.pump(now, reads=False)

    def new_attempt(self, request: _Request, now: float) -> Optional[_Run]:
        """None if there must be no further one."""
        if _STREAM_ATTEMPTS_MAX <= request.streamed:
            return None
        command, call = _item_command(request.key, request.value), self.call
        run = _Run([command], call.lane, len(command) if request.is_write else call.reply_bytes, call.deadline)
        run.id = request.id
        if request.too_late == request.streamed and request.send_by < now + _START_WITHIN / 2:
            # No attempt was executed, so this one may take its time, but has no retry unless it is too late as well.
            run.start_within, request.send_by = _SLOW_START_WITHIN, -math.inf
            return run
        run.start_by = request.send_by
        return run if now < request.send_by else None

    def poll(self) -> None:
        self.pool.run(self.transfer)

    def transfer(self, now: float) -> None:
        for stream in self.open:
            stream.pump(now, stream.is_read_by(self, now))
        self.on_changes(now)

    def on_changes(self, now: float) -> None:
        """Handles the replies, failures and stalls of its streams, whichever call noticed them."""
        while self.inbox:
            run = self.inbox.popleft()
            request = self.requests.get(run)
            if request is not None and run.stream is not None:
                self.drop(run.stream, request)
                if request.answer is None:
                    self.on_reply(run.stream, request, run, now)
        for stream, attempts in list(self.open.items()):
            if stream.error is not None:
                self.on_broken(stream, stream.error, now)
                continue
            if stream.is_stalled and stream not in self.stalled:
                self.stalled.add(stream)
                self.on_failure(stream.server, "timed out", now)
                self.retry_all(stream)
            elif not stream.is_stalled and stream in self.stalled:
                self.stalled.remove(stream)
                self.paused_until = -math.inf
            if stream.attempts and (attempts or self.waiting):
                self.call.answered_at = max(self.call.answered_at, stream.progress_at)

    def on_reply(self, stream: _Stream, request: _Request, run: _Run, now: float) -> None:
        reply = run.reply(0, request.command)
        is_in_doubt = request.is_write and (request.is_in_doubt or request.too_late + 1 < request.streamed)
        if reply.status not in _FINAL and self.is_optional(request):
            # Datagrams have the fallbacks for a read, such as a plain GET where there are no items.
            if reply.status == NOT_ACTIVATED:
                self.client._link.streams_from = now + _STREAM_RETRY_INTERVAL
            request.prefers_stream = False
            self.give_back(request)
        elif reply.status == _TOO_LATE:
            request.too_late += 1
            if now < run.sent_at[0] + _START_WITHIN / 2:
                # The node has shed it.
                return self.back_off(stream, request, "overloaded", now)
            self.on_failure(stream.server, "the request arrived too late", now)
            self.retry(request)
        elif reply.status == Status.OVERLOAD:
            self.back_off(stream, request, "overloaded", now)
        elif reply.status in _REFUSALS and reply.status != _READ_ONLY and is_in_doubt and self.client._client_key:
            self.back_off(stream, request, _REFUSALS[reply.status], now)
        else:
            self.client._silent.pop(stream.server.address, None)
            if reply.status in _FINAL:
                run.on_success(self.client)
            self.failure, self.paused_until = "", -math.inf
            self.finish(request, reply)

    def back_off(self, stream: _Stream, request: _Request, why: str, now: float) -> None:
        self.on_failure(stream.server, why, now)
        self.paused_until = now + self.call.wait(request.streamed)
        self.retry(request)
        if request.too_late == request.streamed:
            self.call.overloaded_server = stream.server.name
        elif request.first_sent_at + self.call.patience < now:
            # Each such reply can take 3 s, which must not multiply the call's patience.
            request.streamed = _STREAM_ATTEMPTS_MAX
        if not self.open[stream]:
            # This moves the next attempt to another server.
            self.leave(stream, now)
            if self.client._listed <= self.tried:
                # The pause above also ends the round.
                self.tried.clear()

    def on_broken(self, stream: _Stream, error: Exception, now: float) -> None:
        self.retry_all(stream)
        reconnects = stream.is_ready and stream.kept_at is not None or error is _INTERRUPTED
        self.leave(stream, now)
        if reconnects:
            self.tried.discard(stream.server.address)
            if isinstance(error, EOFError):
                # A node may close a kept stream at any time, so this says nothing about the node.
                return
        self.on_failure(stream.server, str(error), now)
        if isinstance(error, _WrongCluster) and self.client._router is not None:
            self.client._router.on_wrong_cluster(self.client, stream.server.address)
        if not isinstance(error, Refused):
            return
        if error.status == Status.OVERLOAD and now < self.created_at + _STREAM_FULL_WAIT_MAX:
            # The node is busy with other clients, so waiting is worthwhile.
            self.call.answered_at = now if self.client._is_adaptive else self.call.answered_at
        elif error.status in _REFUSALS and self.client._is_refusal_final(stream.server):
            # Other threads raise theirs at the same time.
            refusal = Refused(error.server, error.status)
            if self.unchecked_bytes:
                self.call.abandon(refusal)
            for request in list(self.waiting):
                is_in_doubt = request.is_write and (request.streamed or request.is_in_doubt)
                if request.answer is None and not is_in_doubt and not self.is_optional(request):
                    self.finish(request, refusal)

    def on_failure(self, server: _Server, why: str, now: float) -> None:
        client, self.failure = self.client, "TCP stream to %s: %s" % (server, why)
        if not self.was_needed:
            return
        was_silent, self.call.is_stalled = server.address in client._silent, client._has_names
        client._suspect(server, now)
        if client._is_adaptive and not was_silent:
            # If only TCP is blocked, the fallback then knows which servers are alive.
            client._probe(self.call.channel, now)

    def retry_all(self, stream: _Stream) -> None:
        for request, run in list(self.open[stream].items()):
            if run.sent_at:
                self.note_sent(request, run)
            else:
                self.drop(stream, request)
            self.retry(request)

    def retry(self, request: _Request) -> None:
        if request.answer is None and request.is_streamed:
            self.waiting[request] = None

    def finish(self, request: _Request, answer: Union[_Reply, VioletError]) -> None:
        self.waiting.pop(request, None)
        for stream, attempts in self.open.items():
            if request in attempts:
                self.drop(stream, request)
        self.call.finish(request, answer)

    def end(self) -> None:
        if any(one.is_ready and one.is_stalled for one in self.open) and not any(one.is_proven for one in self.open):
            # The path may pass handshakes and nothing longer, which must not fail every write that pieces can carry.
            self.client._link.streams_from = time.monotonic() + _STREAM_RETRY_INTERVAL
        for stream in list(self.open):
            self.pool.run(functools.partial(self.leave, stream))


def _too_long(value_bytes: int, stream: _Stream) -> LengthError:
    allowed = "at most %d are allowed by %s" % (stream.value_bytes_max, stream.server)
    return LengthError("the value has %d bytes; %s" % (value_bytes, allowed))
