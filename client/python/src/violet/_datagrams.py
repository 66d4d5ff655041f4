# SPDX-License-Identifier: MIT OR Apache-2.0
"""The UDP transport: the window, batches and retries of a call."""

from __future__ import annotations

import collections
import errno
import math
import os
import time
from typing import Any, Deque, Dict, List, Mapping, Optional, Set, TYPE_CHECKING, Tuple, Union

from ._channel import _Channel, _poll_interval
from ._constants import (
    ITEM_VALUE_BYTES_MAX,
    VALUE_BYTES_MAX,
    _ATTEMPT_SHARE,
    _BATCH_ATTEMPTS_MAX,
    _BATCH_BYTES_MAX,
    _BATCH_OVERHEAD_BYTES,
    _BATCH_REPLY_WAIT,
    _BATCH_REQUESTS_MAX,
    _BATCH_RETRY_INTERVAL,
    _BULK_READS,
    _BULK_WRITES,
    _CAUSE_BYTES_MAX,
    _CHALLENGES_MAX,
    _DATAGRAM_OVERHEAD_BYTES,
    _DRAIN_MAX,
    _ENCRYPTION_REQUIRED,
    _EXCUSED_MAX,
    _FIRST_PENDING_MAX,
    _FLIGHTS_MAX,
    _GET,
    _GET_SIBLINGS,
    _GUESSED_READS,
    _HIT,
    _ID_BYTES,
    _ITEM,
    _ITEM_OVERHEAD_BYTES,
    _ITEM_REPLY,
    _LAG_MAX,
    _LANE_SLOTS,
    _LOOPBACK_DATAGRAM_BYTES,
    _LOSSY_FOR,
    _MISS,
    _NARROW_AFTER,
    _NARROW_FOR,
    _NETWORK_DATAGRAM_BYTES,
    _NEW_SOCKET_AFTER,
    _OLD_SOCKETS_MAX,
    _OVERLOAD_ROUNDS_MAX,
    _OVERLOAD_WAIT_MAX,
    _Outcome,
    _PENDING_MAX,
    _PENDING_MIN,
    _PIECE,
    _PIECED_BATCH_BYTES_MAX,
    _PIECED_VALUE_BYTES_MAX,
    _PIECES_MAX,
    _PIECES_RETRY_INTERVAL,
    _PIECE_GAP_MIN,
    _POLL_INTERVAL,
    _PROVEN_BATCH_ATTEMPTS_MAX,
    _PUT,
    _Partials,
    _READ_ONLY,
    _REFUSALS,
    _REMOVE,
    _REPLY_OVERHEAD_BYTES,
    _RESEND_AGE_MAX,
    _RTT_TIMEOUT_MAX,
    _SCAN,
    _SCAN_REPORT_KEY,
    _SHORTEST_REPLY_BYTES,
    _SLOW_ATTEMPT_SHARE,
    _SMALL_READS,
    _SPLIT_MAGIC,
    _UNNAMED_WAIT_MS,
    _WINDOW_BYTES_MIN,
    _WRONG_CLUSTER,
)
from ._ops import Op, _Request, _batch_value, _outcome, _read_entries, _value
from ._results import Closed, Overloaded, Refused, Status, TimedOut, VioletError, _HIT_OR_MISS, _OVERLOAD, _is_interrupt
from ._runtime import _log_events
from ._servers import _Server
from ._sessions import _Session
from ._streams import _Streams
from ._wire import (
    _AuthenticRefusal,
    _Reply,
    _batch_datagram,
    _batched_replies,
    _decode_reply,
    _envelope,
    _limited_id,
    _payload,
    _piece_datagrams,
    _plain_id,
    _read_id,
    _read_id_of,
)

if TYPE_CHECKING:
    from ._aio import _Engine
    from ._base import _BaseClient


class _Flight:
    """One attempt: a datagram, or its pieces, awaiting replies. It is retried as a batch if it has several requests."""

    # The servers that got a hello in its place, and the last one that got its own bytes.
    held_for: Tuple[_Server, ...] = ()
    left_to: Optional[_Server] = None
    # A copy before the last one may have been executed.
    is_in_doubt = False
    # The code and sender of a plaintext refusal, which counts if a resend draws it again.
    refusal: Optional[Tuple[int, _Server]] = None
    # When the missing pieces of its reply count as lost, and whether that has happened.
    pieces_due_at = math.inf
    has_lost_piece = False

    def __init__(self, id: bytes, requests: List[_Request], server: _Server, wait: float) -> None:
        self.id, self.requests, self.server, self.wait = id, requests, server, wait
        self.datagrams: List[bytes] = []
        # The value of a batch in pieces; empty for any other flight.
        self.pieced = b""
        self.cost = 0
        self.send_by = math.inf
        self.is_batch = 1 < len(requests)
        self.unanswered = len(requests)
        self.challenges = 0
        self.sent_at = 0.0


class _Call:
    """Runs requests through a sliding window.

    A request waits in the queue, leaves in a flight, and returns to the front of the queue if that times out. Replies
    are matched by the request's own ID, so a late one still counts.

    Both clients drive it alike: `advance`, wait for replies and handle them, and at last `end`.
    """

    # The engine that reads its channel, if that is shared.
    engine: Optional[_Engine] = None
    # It numbers its writes, if it has any.
    session: Optional[_Session] = None
    # The current limit of unanswered requests.
    pending_max = _PENDING_MAX
    # The server and first sending time of each unanswered hello, by ID. This table is replaced, not changed in place.
    hellos: Mapping[bytes, Tuple[_Server, float]] = {}
    # The last refusal, for the message of a timeout.
    last_refusal: Optional[Refused] = None
    # Which members the last node that refused an item command lacks, for the message of the final error.
    item_refusal = ""
    # The router's count of refusals by other clusters, as this call last saw it.
    wrong_clusters = 0
    # A long datagram has arrived, so later timeouts of batches are not due to their size.
    is_path_wide = False
    # Some request has failed for lack of a reply.
    has_timed_out = False
    # When `advance` should run next, and the sum of its delays that did not count against the patience.
    due_at, excused = math.inf, 0.0

    def __init__(
        self, client: _BaseClient, channel: _Channel, requests: List[_Request], lane: int, started_at: float
    ) -> None:
        self.client, self.channel, self.requests, self.lane = client, channel, requests, lane
        self.started_at, self.has_write = started_at, False
        self.streams: Optional[_Streams] = None
        self.pieces: _Partials = {}
        self.unfinished = len(requests)
        self.queue: Deque[_Request] = collections.deque()
        # Requests with an ID and no answer; and all writes with an ID, from the oldest of those on.
        self.pending: Dict[bytes, _Request] = {}
        self.unacknowledged: Deque[_Request] = collections.deque()
        # For the former ID of a read that now asks for smaller datagrams, its new one.
        self.renamed: Dict[bytes, bytes] = {}
        self.flights: Dict[bytes, _Flight] = {}
        # Requests that wait for an overloaded server, and until when.
        self.paused: Dict[_Request, float] = {}
        # Servers that have missed a retry as well.
        self.unresponsive: Set[Any] = set()
        # The client's list as this call last saw it.
        self.servers = client._servers
        self.packet_bytes = client._packet_bytes(started_at)
        # The list has names, and nothing was answered since the last timeout.
        self.is_stalled = False
        self.in_flight_bytes = 0
        self.window_bytes = channel.window_bytes
        # A decaying maximum of the size of a reply; 0 while it is unknown.
        self.reply_bytes = 0
        self.has_batch_reply = False
        self.overloaded_server = ""
        self.send_error: Optional[OSError] = None
        # No flight or pause ends before this.
        self.timer = math.inf
        self.answered_at = time.perf_counter()
        self.deadline = started_at + client._deadline
        # How long it goes on without an answer. A lone request ends by itself.
        self.patience = client._patience() if 1 < len(requests) else math.inf
        if len(requests) == 1 and not requests[0].is_write:
            self.queue.append(requests[0])
        elif requests:
            self.enqueue(requests)
        self.waits = client._current_waits(self.has_write)
        if client._router is not None:
            client._router.route(self)

    def enqueue(self, requests: List[_Request]) -> None:
        """Queues the first request of each key that is written, and all others. Selects the transport of writes."""
        writes = [request for request in requests if request.is_write]
        self.has_write = bool(writes)
        written = {request.key for request in writes}
        last: Dict[bytes, _Request] = {}
        for request in requests:
            if request.key in last and request.key in written:
                last[request.key].successor = request
            else:
                self.queue.append(request)
            last[request.key] = request
        if len(writes) == len(requests):
            self.reply_bytes = _REPLY_OVERHEAD_BYTES
        room = (self.packet_bytes or math.inf) - self.client._overhead_bytes - _ITEM_OVERHEAD_BYTES
        for request in writes:
            if request.command == _ITEM:
                if room < len(request.value or b""):
                    request.needs_pieces = request.item_value_bytes() <= _PIECED_VALUE_BYTES_MAX
                    request.is_streamed = not request.needs_pieces
                if ITEM_VALUE_BYTES_MAX < request.item_value_bytes():
                    request.is_streamed = True
                    streams, self.patience = self.use_streams(), self.client._patience()
                    streams.unchecked_bytes = max(streams.unchecked_bytes, request.item_value_bytes())
            elif self.answered_at < self.client._link.narrow_until and self.client._is_violet():
                request.needs_pieces = request.command == _PUT and room < len(request.key) + len(request.value or b"")

    def use_streams(self) -> "_Streams":
        if self.streams is None:
            self.streams = _Streams(self)
        return self.streams

    def prefer_streams(self, requests: List[_Request]) -> None:
        """Lets these requests take a stream, and looks for one."""
        for request in requests:
            # A write that has left on a stream could not return for its fallback.
            is_streamable = request.command == _ITEM and request.fallback != _REMOVE
            if is_streamable and not request.is_streamed and not request.has_fallen_back:
                request.prefers_stream = True
        is_known_short = len(requests) == 1 and hash(requests[0].key) in self.client._lengths.short
        if self.lane == _SMALL_READS and not is_known_short:
            self.lane = _GUESSED_READS
        self.use_streams().want(time.perf_counter())

    def expects_long_value(self) -> bool:
        """Whether it is a small read that would start on a stream, after what other calls have seen since."""
        if len(self.requests) != 1 or self.engine is None:
            return False
        lane, length = self.client._lengths.classify(self.requests[0].key)
        if lane == _SMALL_READS or self.requests[0].command != _ITEM or not self.client._is_violet():
            return False
        return self.client._prefers_stream(False, True, length, time.perf_counter(), self.engine.is_crowded(length))

    def move_reads_to_stream(self) -> None:
        """Gives up the datagrams of the reads that have lost some, now that a stream is ready."""
        for flight in list(self.flights.values()):
            reads = [one for one in flight.requests if one.flight is flight and one.may_take_stream()]
            if reads and (1 < reads[0].sent or flight.has_lost_piece):
                self.requeue(reads, reads[0].is_alone)

    def advance(self) -> float:
        """Runs the timers and sends what it can. Returns the seconds until it must be called again."""
        _log_events()
        client, now = self.client, time.perf_counter()
        if client._is_closed:
            raise Closed("the client is closed")
        if self.due_at + _POLL_INTERVAL < now and self.excused < _EXCUSED_MAX:
            # This process did not get to run, which says nothing about the servers.
            self.excused += now - self.due_at
            self.answered_at = min(self.answered_at + now - self.due_at, now)
        self.due_at = now
        if self.timer <= now or self.deadline <= now or self.answered_at + self.patience <= now:
            # Replies that have already arrived are read before any timer runs, in case this process was paused.
            self.poll()
            if self.deadline <= now:
                self.on_deadline(now)
            elif self.answered_at + self.patience <= now:
                self.abandon(self.outage())
            if not self.unfinished:
                return 0.0
            self.on_timer(now)
        if self.servers is not client._servers:
            self.on_new_servers()
        if self.is_stalled:
            client._refresh(now)
        if client._router is not None and self.wrong_clusters != client._router.wrong_clusters:
            self.wrong_clusters = client._router.wrong_clusters
            for flight in [flight for flight in self.flights.values() if not client._may_use(flight.server)]:
                self.on_flight_timeout(flight, now)
        if _NEW_SOCKET_AFTER <= self.channel.silent_attempts:
            self.replace_socket(now)
        client._tend(self.channel, now, 0)
        if self.streams is None or not self.streams.unchecked_bytes:
            self.transmit()
        if self.streams is not None and self.streams.pool.run(self.streams.advance, self.deadline):
            return 0.0
        timeout = min(self.timer, self.deadline, self.answered_at + self.patience) - time.perf_counter()
        interval = _POLL_INTERVAL if self.is_stalled else _poll_interval(now - self.answered_at)
        timeout = interval if interval < timeout else max(timeout, 0.001)
        self.due_at = now + timeout
        return timeout

    def on_deadline(self, now: float) -> None:
        """Ends the call. Its last attempts count, because a short deadline may leave time for no others."""
        client = self.client
        if self.has_batch_reply:
            # The window of datagrams was too small for the time, and that of a stream can grow.
            client._link.crowded_until = now + _LOSSY_FOR
        for flight in self.flights.values():
            client._link.is_rtt_unclear = True
            if flight.sent_at + max(client._link.least_rtt, client._short_wait) <= now:
                client._suspect(flight.server, now)
                self.on_silence(flight, now)
        asked = [server for one in self.pending.values() if one.sent for server in one.servers[: one.turn + 1]]
        asked += [flight.server for flight in self.flights.values()]
        asked += [stream.server for stream in self.streams.open] if self.streams else []
        source = " from " + ", ".join(dict.fromkeys(map(str, asked))) if asked else ""
        self.abandon(TimedOut("no reply%s within the deadline of %g s%s" % (source, client._deadline, self.cause())))

    def on_silence(self, flight: _Flight, now: float) -> None:
        self.channel.on_silence(flight.sent_at, now)
        if _NARROW_AFTER <= self.channel.silent_attempts:
            self.client._link.narrow_until = now + _NARROW_FOR

    def replace_socket(self, now: float) -> None:
        if self.engine is not None:
            self.engine.unwatch()
        # In an outage every call replaces its socket, which must not multiply the descriptors of many threads.
        is_crowded = _LANE_SLOTS < len(self.client._resources().slots.holders)
        self.channel.replace_socket(now, 1 if is_crowded else _OLD_SOCKETS_MAX)
        if self.engine is not None:
            self.engine.watch()

    def poll(self) -> None:
        """Handles what the sockets have, without waiting."""
        if self.engine is not None:
            self.engine.on_readable()
        else:
            for _ in range(_DRAIN_MAX):
                if not self.unfinished or not self.receive(0.0):
                    break
        if self.streams is not None:
            self.streams.poll()

    def end(self) -> None:
        """Gives back its share of the streams and the channel. It can be repeated after an interrupt."""
        self.channel.in_flight_bytes -= self.in_flight_bytes
        self.in_flight_bytes = 0
        if self.streams is not None:
            self.streams.end()
            self.streams = None
        if self.has_timed_out and self.client._outage is not None:
            self.client._outage.on_timeout(self.client, self.started_at)

    def is_cancelled(self) -> bool:
        """Whether its task was cancelled, which that learns only in the next pass of the loop."""
        sleeper = self.engine.sleepers.get(self) if self.engine is not None else None
        return sleeper is not None and bool(sleeper.cancelled())

    def conclude(self) -> _Outcome:
        requests = self.requests
        return _outcome(lambda place: requests[place].conclude(requests[place].result()), len(requests))

    def on_new_servers(self) -> None:
        """Moves pending requests to the new list. Those that wait for a removed or silent server are resent now."""
        old, self.servers = {server.address for server in self.servers}, self.client._servers
        new = {server.address for server in self.servers}
        for address in old - new:
            self.client._silent.pop(address, None)
            self.channel.grants.pop(address, None)
        turns = self.client._turns()
        for request in reversed(list(self.pending.values())):
            request.servers, request.turn, request.silent_batch_server = turns, 0, None
            flight = request.flight
            # Resending restarts the timer, so a list that keeps changing could prevent the timeout.
            if flight is not None and not request.was_redirected and not new <= old:
                if flight.server.address not in new or 0 < request.timeouts:
                    request.was_redirected = True
                    self.requeue([request], request.is_alone)

    def transmit(self) -> None:
        """Sends queued requests while the window has room."""
        if self.lane == _SMALL_READS and self.queue and self.expects_long_value():
            self.prefer_streams(self.requests)
        has_stream = self.streams is not None and self.streams.ready() is not None
        while self.queue:
            first = self.queue[0]
            if first.answer is not None:
                self.queue.popleft()
            elif first.send_by < time.perf_counter():
                self.finish(first, self.timed_out(first))
            elif not first.id and self.pending and not self.has_room():
                return
            elif first.is_streamed or (has_stream and first.may_take_stream()):
                first.is_streamed = True
                self.start(self.queue.popleft())
                self.use_streams().add(first)
            elif first.prefers_stream and not first.sent and time.perf_counter() < self.use_streams().grace_until:
                return
            elif first.needs_pieces and time.perf_counter() < self.client._pieces_from:
                # Nodes deduplicate by a request's bytes, so one that may have executed must not move to a stream.
                first.needs_pieces, first.is_streamed = False, first.sent == 0 and first.command == _ITEM
                first.prefers_stream = False
                first.has_fallen_back = first.is_alone = not first.is_streamed
            elif _FLIGHTS_MAX <= len(self.flights) or self.window_bytes <= self.in_flight_bytes:
                return
            elif self.engine is None or self.engine.may_send(self):
                self.launch(self.select())
            else:
                return

    def has_room(self) -> bool:
        """Whether a whole batch of new requests may start. Starting fewer would shrink the batches."""
        pending_max = self.pending_max if self.has_batch_reply else min(self.pending_max, _FIRST_PENDING_MAX)
        return _BATCH_REQUESTS_MAX <= min(pending_max - len(self.pending), _LAG_MAX - len(self.unacknowledged))

    def select(self) -> List[_Request]:
        """Takes the requests for one flight off the queue, and chooses their server."""
        first = self.queue.popleft()
        has_room = bool(self.queue) and self.has_room()
        self.start(first)
        if first.servers and not all(map(self.client._may_use, first.servers)):
            first.servers, first.turn = (), 0
        first.servers = first.servers or self.client._turns_from(first.route)
        if first.turn:
            first.servers = self.client._with_learned(first.servers)
        if self.unresponsive:
            for turn in range(first.turn, first.turn + len(first.servers)):
                if first.servers[turn % len(first.servers)].address not in self.unresponsive:
                    first.turn = turn
                    break
        selected, now = [first], time.perf_counter()
        if not self.queue or not self.is_batchable(first, now) or now < self.client._batches_from:
            return selected
        room = self.batch_bytes_max(first.server(), is_retry=0 < first.batch_timeouts) - 2 - len(first.datagram)
        count_max = self.batch_requests_max()
        while self.queue and len(selected) < count_max:
            request = self.queue[0]
            if request.answer is not None or not self.is_batchable(request, now) or not (request.id or has_room):
                break
            if request.route is not first.route or request.batch_timeouts != first.batch_timeouts:
                break
            self.start(request)
            room -= 2 + len(request.datagram)
            if room < 0:
                break
            request.servers, request.turn = first.servers, first.turn
            selected.append(self.queue.popleft())
        return selected

    def is_batchable(self, request: _Request, now: float) -> bool:
        return not (request.is_alone or request.is_streamed or request.send_by < now)

    def batch_requests_max(self) -> int:
        return min(_BATCH_REQUESTS_MAX, min(_BATCH_BYTES_MAX, self.window_bytes) // max(self.reply_bytes, 1))

    def batch_bytes_max(self, server: _Server, is_retry: bool) -> int:
        """The longest value of a batch. A lost piece delays all its requests, so after a timeout it fits a datagram."""
        limit = self.datagram_bytes(server)
        room, pieces_from = self.room(limit), max(self.client._pieces_from, self.client._link.lossy_until)
        if is_retry or limit != self.packet_bytes or time.perf_counter() < pieces_from:
            return room
        return max(room, min(_PIECES_MAX * room, _PIECED_BATCH_BYTES_MAX))

    def room(self, datagram_bytes: int) -> int:
        """The bytes of entries in a batch or a piece. The seal is always allowed for, because a refusal may add it."""
        return datagram_bytes - self.client._overhead_bytes - _BATCH_OVERHEAD_BYTES

    def datagram_bytes(self, server: _Server) -> int:
        default = _LOOPBACK_DATAGRAM_BYTES if server.is_loopback else _NETWORK_DATAGRAM_BYTES
        return self.packet_bytes or default

    def start(self, request: _Request) -> None:
        """Gives a request its ID, unless it has one."""
        if request.id:
            return
        if request.is_write:
            assert self.session is not None, "a call that writes has one"
            self.identify(request, self.session.next_id(len(self.unacknowledged)))
            self.unacknowledged.append(request)
        else:
            self.identify(request, _read_id(0 if request.command == _GET_SIBLINGS else self.packet_bytes))

    def identify(self, request: _Request, id: bytes) -> None:
        self.pending.pop(request.id, None)
        self.pending[id] = request
        request.id = id
        if not request.is_streamed:
            # An item's key, or a scan's prefix, is inside the value field.
            key = None if request.command == _ITEM else _SCAN_REPORT_KEY if request.command == _SCAN else request.key
            page_bytes = self.client._link.page_bytes(time.perf_counter()) if request.command == _SCAN else 0
            request.datagram = _envelope(id, _payload(request.command, key, request.value, page_bytes))

    def wait(self, attempt: int) -> float:
        return self.waits[attempt] if attempt < len(self.waits) else self.waits[-1]

    def launch(self, requests: List[_Request]) -> None:
        first, flight = requests[0], self.new_flight(requests, time.perf_counter())
        self.send(flight, flight.server)
        if first.timeouts:
            self.send_copies(flight, first)
        first.socket = self.channel.socket

    def new_flight(self, requests: List[_Request], now: float) -> _Flight:
        first = requests[0]
        flight = _Flight(first.id, requests, first.server(), self.wait(first.timeouts))
        if flight.is_batch or first.needs_pieces:
            self.pack(flight, _batch_value(requests), first.batch_id)
            first.batch_id = b""
        else:
            flight.datagrams = [first.datagram]
        if flight.is_batch and first.batch_timeouts:
            # A batch skips the second attempt, which is there for NAT.
            flight.wait = self.wait(first.batch_timeouts + 1)
        for request in requests:
            request.flight, request.last_sent_at = flight, now
            request.sent += 1
            if request.sent == 1:
                request.first_sent_at = now
            if request.is_write:
                request.send_by = request.first_sent_at + _RESEND_AGE_MAX
                flight.send_by = min(flight.send_by, request.send_by)
        self.charge(flight)
        return flight

    def pack(self, flight: _Flight, value: bytes, id: bytes = b"") -> None:
        """Gives a flight the datagrams of a batch, under a new ID by default."""
        limit = self.datagram_bytes(flight.server)
        flight.id = id or _limited_id(_SPLIT_MAGIC, limit)
        if flight.is_batch and len(value) <= self.room(limit):
            flight.datagrams = [_batch_datagram(flight.id, value)]
        else:
            flight.pieced, flight.datagrams = value, _piece_datagrams(flight.id, value, self.room(limit))

    def charge(self, flight: _Flight) -> None:
        """Charges a new flight to the window."""
        reply_bytes = min(flight.unanswered * (self.reply_bytes or VALUE_BYTES_MAX), _BATCH_BYTES_MAX)
        count = len(flight.datagrams)
        flight.cost = max(count * len(flight.datagrams[0]), reply_bytes) + count * _DATAGRAM_OVERHEAD_BYTES
        self.in_flight_bytes += flight.cost
        self.channel.in_flight_bytes += flight.cost
        self.flights[flight.id] = flight

    def send_copies(self, flight: _Flight, first: _Request) -> None:
        # The previous server got the request only once. A second copy from the same port gets a reply through NAT.
        if 2 < first.timeouts and 0 < first.turn and 1 < len(first.servers) and first.flight is flight:
            self.send(flight, first.servers[(first.turn - 1) % len(first.servers)], first.socket)
        # A schedule of two attempts would otherwise never reach a second server, and a slow path too late.
        is_slow = self.client._is_adaptive and self.client._deadline * _ATTEMPT_SHARE < self.waits[0]
        is_hurried = len(self.waits) == 2 or is_slow
        if is_hurried and first.timeouts == 1 and 1 < len(first.servers) and first.flight is flight:
            first.turn += 1
            self.send(flight, first.server())

    def start_timer(self, flight: _Flight, now: float) -> None:
        flight.sent_at = now
        if now + flight.wait < self.timer:
            self.timer = now + flight.wait
        if self.engine is not None:
            self.engine.claim(self, flight.id)

    def send(self, flight: _Flight, server: _Server, via: Any = None) -> None:
        """Sends a flight's datagrams unless it is abandoned or has a write that is too old, and starts its timer."""
        now = time.perf_counter()
        self.start_timer(flight, now)
        try:
            if min(flight.send_by, self.deadline) < now or self.is_cancelled() or not self.client._may_use(server):
                return
            if self.channel.hello and self.channel.needs_hello(server.address, now):
                return self.send_hello(flight, server, now)
            if flight.left_to is not None and flight.left_to != server:
                flight.is_in_doubt = True
            for datagram in flight.datagrams:
                self.channel.send(datagram, server, now, self.client._tag_for(server), via)
                flight.left_to = server
        except OSError as error:
            if _is_interrupt(error):
                raise
            if error.errno != errno.EMSGSIZE:
                # Treat it as packet loss: the next attempt may succeed.
                self.send_error = error
            elif flight.is_batch:
                self.requeue(self.remaining(flight), is_alone=True)
            else:
                why = "cannot send %d bytes to %s: %s" % (len(flight.datagrams[0]), server, error.strerror)
                self.finish(flight.requests[0], VioletError(why))

    def send_hello(self, flight: _Flight, server: _Server, now: float) -> None:
        """Sends a hello in place of a flight. Those to one server share an ID, so that a late answer counts."""
        id = next((id for id, (asked, _) in self.hellos.items() if asked == server), None)
        if id is None:
            id = os.urandom(_ID_BYTES)
            self.hellos = {**self.hellos, id: (server, now)}
            if self.engine is not None:
                self.engine.claim(self, id)
        flight.held_for += (server,)
        self.channel.send(_envelope(id, self.channel.hello), server, now, self.client._tag_for(server))

    def resend(self, flight: _Flight, server: _Server) -> None:
        """Repeats a refused flight within the same attempt."""
        if flight.pieced:
            # Each piece is refused. A new ID makes this call ignore the other refusals.
            del self.flights[flight.id]
            self.pack(flight, flight.pieced)
            self.flights[flight.id] = flight
        self.send(flight, server)

    def receive(self, timeout: float) -> bool:
        """Handles one datagram. Returns False if none arrived in time."""
        received = self.channel.receive(timeout)
        if received is None:
            return False
        datagram, sender = received
        reply = self.channel.decode(datagram, sender)
        if reply is not None:
            self.on_reply(reply, sender)
        return True

    def on_reply(self, reply: _Reply, sender: Any) -> None:
        flight, request = self.flights.get(reply.id), self.pending.get(self.renamed.get(reply.id, reply.id))
        if reply.status != _WRONG_CLUSTER:
            self.client._replied_at = time.perf_counter()
        if reply.id in self.hellos:
            return self.on_hello_reply(reply)
        if flight is None and self.client._on_background_reply(self.channel, reply, sender):
            return
        if flight is not None and flight.is_batch:
            self.is_path_wide |= self.has_write and _NETWORK_DATAGRAM_BYTES < len(flight.datagrams[0])
            self.client._link.add(time.perf_counter() - flight.sent_at)
            self.client._distances.on_answer(flight.server, flight.sent_at, flight.send_by < math.inf, True)
        if self.client._silent or self.unresponsive:
            self.on_sign_of_life(sender, flight, request)
        if reply.status in _REFUSALS:
            if flight is not None:
                self.on_refusal(flight, reply, sender)
        elif request is not None:
            self.on_single_reply(request, reply)
        elif reply.id.startswith(_SPLIT_MAGIC):
            self.on_batch_reply(flight, reply)

    def on_sign_of_life(self, sender: Any, flight: Optional[_Flight], request: Optional[_Request]) -> None:
        # Any member may reply on behalf of the server that was asked.
        for address in [sender, flight.server.address] if flight and flight.is_batch else [sender]:
            self.unresponsive.discard(address)
            if self.client._is_adaptive and (flight is None or flight.server.address != address):
                # Its replies arrive, but requests may not reach it. A probe will tell.
                continue
            # A server that needed a retry stays last. Behind NAT, this favours those that relay replies already.
            if request is None or request.timeouts == 0:
                self.client._silent.pop(address, None)

    def on_hello_reply(self, reply: _Reply) -> None:
        (server, asked_at), now = self.hellos[reply.id], time.perf_counter()
        self.hellos = {id: hello for id, hello in self.hellos.items() if id != reply.id}
        self.unresponsive.discard(server.address)
        is_refused = reply.status in _REFUSALS and not self.channel.accept(reply, server, now)
        if reply.status not in _REFUSALS and reply.status != Status.OVERLOAD:
            self.channel.open_nodes.add(server.address)
        # On a slow path, a premature timeout would turn the refusal of a write into an unknown outcome.
        wait_min = min(1.5 * (now - asked_at), _RTT_TIMEOUT_MAX, self.client._deadline * _SLOW_ATTEMPT_SHARE)
        for flight in [flight for flight in self.flights.values() if server in flight.held_for]:
            flight.held_for = tuple(other for other in flight.held_for if other != server)
            if is_refused:
                self.on_final_refusal(flight, reply, server)
            elif reply.status == Status.OVERLOAD:
                for request in self.remaining(flight):
                    self.on_overload(request, reply)
            else:
                flight.wait = max(flight.wait, wait_min)
                self.send(flight, server)

    def on_refusal(self, flight: _Flight, refusal: _Reply, sender: Any) -> None:
        # The refusal may be for an earlier attempt, and a host with several addresses may reply from another one.
        known = self.client._servers + self.client._members()
        server = next((server for server in known if server.address == sender), flight.server)
        if not self.channel.accept(refusal, server, time.perf_counter()):
            return self.on_final_refusal(flight, refusal, server)
        if self.client._secret is not None and flight.left_to is not None:
            # Anyone can forge a reset.
            flight.is_in_doubt = True
        if flight.challenges < _CHALLENGES_MAX:
            flight.challenges += 1
            self.resend(flight, server)
        else:
            # Duplicates of a challenge must not fail the request. Its timer is still running.
            self.last_refusal = Refused(refusal.server, refusal.status)

    def on_final_refusal(self, flight: _Flight, refusal: _Reply, server: _Server) -> None:
        """Ends the requests that a refusal settles. Writes that may have been executed wait for their timer."""
        encrypts, requests = self.client._secret is not None, self.remaining(flight)
        if encrypts and refusal.status == _ENCRYPTION_REQUIRED:
            return
        has_write = any(request.is_write for request in requests)
        if has_write and self.channel.hello and not encrypts and flight.left_to and flight.refusal is None:
            flight.refusal = (refusal.status, server)
            self.resend(flight, server)
            # Until the node has answered that, other requests must not leave without a hello.
            self.channel.open_nodes.discard(server.address)
            return
        if refusal.status != _READ_ONLY:
            self.channel.forget(server.address)
        is_credible = isinstance(refusal, _AuthenticRefusal) or flight.refusal == (refusal.status, server)
        is_unexecuted = flight.left_to is None or (is_credible and flight.left_to == server and not flight.is_in_doubt)
        is_conclusive = not self.channel.hello or (is_credible and refusal.status == _READ_ONLY)
        self.last_refusal = Refused(refusal.server, refusal.status)
        if not self.client._is_refusal_final(server):
            if is_unexecuted:
                flight.left_to = None
            self.unresponsive.add(server.address)
            return self.on_flight_timeout(flight, time.perf_counter())
        for request in requests:
            if is_conclusive or not request.is_write or (is_unexecuted and not request.is_in_doubt):
                self.finish(request, refusal)

    def on_single_reply(self, request: _Request, reply: _Reply) -> None:
        if reply.status == _OVERLOAD:
            return self.on_overload(request, reply)
        if request.silent_batch_server and request.silent_batch_server == request.server() and not self.has_batch_reply:
            self.client._has_batches = False
            self.client._batches_from = max(self.client._batches_from, time.perf_counter() + _BATCH_RETRY_INTERVAL)
        self.on_answer(request, reply)

    def measure(self, request: _Request) -> None:
        link, flight, sent_at, now = self.client._link, request.flight, request.first_sent_at, time.perf_counter()
        # A page of a scan takes several round trips between members.
        if request.command != _SCAN:
            if request.timeouts or request.batch_timeouts:
                if link.on_retried(now - sent_at, now - request.last_sent_at):
                    sent_at = request.last_sent_at
                    if not request.server().is_loopback:
                        # A far server's reply to the first attempt can look the same.
                        self.client._distances.start_probing()
            elif flight is not None and not flight.is_batch:
                link.add(now - flight.sent_at)
        if request.sent and not (flight and flight.is_batch and request.sent == 1):
            self.client._distances.on_answer(request.server(), sent_at, request.is_write, request.sent == 1)

    def on_answer(self, request: _Request, reply: _Reply) -> None:
        self.measure(request)
        if reply.status in _HIT_OR_MISS:
            if request.command == _ITEM:
                self.client._has_items = True
        elif reply.status == Status.INVALID_VALUE and not request.is_write and request.command == _ITEM:
            return self.escalate(request)
        elif reply.status == Status.UNKNOWN_COMMAND and request.command == _ITEM:
            self.client._has_items = False
            if request.fallback:
                return self.repeat_as_plain(request)
        self.finish(request, reply)

    def escalate(self, request: _Request) -> None:
        """Repeats a read whose value was too long on a stream."""
        request.is_streamed = self.client._has_items = True
        request.prefers_stream, self.lane = False, _BULK_WRITES if self.has_write else _BULK_READS
        if self.streams is not None:
            self.streams.expect_long_value(request)
        self.restart(request, is_alone=True)

    def repeat_as_plain(self, request: _Request) -> None:
        """Repeats a `get` or `remove` for a server that takes no items. Later ones start as item commands again."""
        # After a late reply, a stream may have the read. That returns it to the datagrams if it takes no items either.
        if not request.is_streamed:
            request.become_plain()
            self.restart(request, request.is_alone)

    def restart(self, request: _Request, is_alone: bool) -> None:
        """Sends a request again in its new form, under a new ID."""
        self.answered_at = time.perf_counter()
        request.sent = request.timeouts = request.batch_timeouts = 0
        # Without a flight, it is already queued, paused or on a stream.
        if request.flight is not None:
            self.requeue([request], is_alone)
        self.identify(request, _plain_id() if request.is_write else _read_id(self.packet_bytes))

    def on_batch_reply(self, flight: Optional[_Flight], whole: _Reply) -> None:
        """Handles a batch reply, or one part of it. `flight` is None if it has timed out."""
        if flight is not None and flight.pieced and whole.status not in (Status.SUCCESS, Status.OVERLOAD):
            return self.on_pieces_rejected(flight)
        if flight is not None and not flight.is_batch and whole.status == Status.OVERLOAD:
            return self.on_overload(flight.requests[0], whole)
        read_id = _read_id_of(whole.id) if _read_id_of(whole.id) in self.pending else b""
        entries = _batched_replies(whole.value or b"", self.pieces, read_id) if whole.status == Status.SUCCESS else []
        if 1 < len(entries):
            self.client._has_batches, self.client._batches_from = True, -math.inf
        # A part may hold nothing but a piece.
        if entries or whole.status != Status.SUCCESS or not whole.value:
            self.on_entries(flight, whole, entries, self.unfinished)
        else:
            self.client._has_batches = True
            self.on_reply_piece(read_id, whole.value)

    def on_reply_piece(self, read_id: bytes, entry: bytes) -> None:
        """Pieces leave a node together, so a lone read waits only one more round trip for the next."""
        flight, now = self.flights.get(read_id), time.perf_counter()
        if flight is not None and flight.challenges < _CHALLENGES_MAX:
            [request] = flight.requests
            if flight.pieces_due_at == math.inf and request.command != _SCAN and 3 + _PIECE.size < len(entry):
                # Other reads should take a stream even if this one never completes.
                self.client._lengths.record(request.key, _PIECE.unpack_from(entry, 3)[1])
            flight.pieces_due_at = now + max(now - flight.sent_at, _PIECE_GAP_MIN)
            self.timer = min(self.timer, flight.pieces_due_at)

    def on_piece_lost(self, flight: _Flight, now: float) -> None:
        """Moves a read to a stream, because a repeated burst would add to any congestion. Without one, asks again."""
        flight.pieces_due_at, self.client._link.lossy_until = math.inf, now + _LOSSY_FOR
        if flight.requests[0].command == _SCAN:
            self.client._link.on_page_lost(now)
        if self.client._link.streams_from <= now and not flight.has_lost_piece:
            flight.has_lost_piece = True
            self.prefer_streams(flight.requests)
        if self.streams is not None and now < self.streams.grace_until:
            flight.pieces_due_at = self.streams.grace_until
        else:
            flight.challenges += 1
            self.send(flight, flight.server)

    def on_pieces_rejected(self, flight: _Flight) -> None:
        self.client._pieces_from = time.perf_counter() + _PIECES_RETRY_INTERVAL
        requests = self.remaining(flight)
        for request in requests:
            if request.sent == 1:
                # Its only attempt was not executed.
                request.sent, request.send_by = 0, math.inf
        if not flight.is_in_doubt:
            flight.left_to = None
        self.requeue(requests, is_alone=False)

    def on_entries(
        self, flight: Optional[_Flight], whole: _Reply, entries: List[Tuple[int, bytes]], unfinished: int
    ) -> None:
        """Handles the entries of a batch reply. `unfinished` is the count from before that reply."""
        for _, datagram in entries:
            reply = _decode_reply(datagram, whole.server)
            if reply is not None and reply.id in self.pending:
                request = self.pending[reply.id]
                self.has_batch_reply, self.client._batches_from = True, -math.inf
                if reply.status == Status.OVERLOAD:
                    self.on_overload(request, reply)
                else:
                    self.on_answer(request, reply)
        if self.has_write and flight is not None and not flight.requests[0].batch_timeouts:
            self.pending_max = min(self.pending_max + (len(entries) + 1) // 2, _PENDING_MAX)
        if flight is None or not flight.unanswered:
            return
        if whole.status == Status.UNKNOWN_COMMAND:
            self.client._batches_from = math.inf
        if flight.is_batch:
            places = {place for place, _ in entries} or range(len(flight.requests))
            omitted = [one for place, one in enumerate(flight.requests) if place in places and one.flight is flight]
            # Without progress, another batch could loop forever, unless the node was only too slow.
            was_slow = bool(entries) and flight.sent_at + _BATCH_REPLY_WAIT <= time.perf_counter()
            self.requeue(omitted, is_alone=unfinished == self.unfinished and not was_slow)
        elif flight.challenges < _CHALLENGES_MAX:
            # A node waits only 1 s for the replies of a batch. A lone request asks again within the same timeout.
            flight.challenges += 1
            flight.is_in_doubt = True
            flight.requests[0].sent += 1
            flight.wait -= time.perf_counter() - flight.sent_at
            self.send(flight, flight.server)

    def on_overload(self, request: _Request, reply: _Reply) -> None:
        if request.flight is None:
            # A retry is already scheduled.
            return
        self.overloaded_server, request.servers = reply.server, self.client._with_learned(request.servers)
        if reply.overload_wait_ms is not None:
            self.item_refusal = ""
        elif request.command in (_ITEM, _SCAN):
            # The node lacks members or is starting, and another may answer now.
            self.note_item_refusal(reply)
            self.client._suspect(request.flight.server, time.perf_counter())
            if request.skipped_pauses + 1 < len(request.servers):
                request.skipped_pauses, request.turn, request.timeouts = request.skipped_pauses + 1, request.turn + 1, 0
                return self.requeue([request], request.is_alone)
        wait_ms = _UNNAMED_WAIT_MS if reply.overload_wait_ms is None else reply.overload_wait_ms
        pause = min(wait_ms / 1000, _OVERLOAD_WAIT_MAX)
        if self.client._is_adaptive and request.pauses + 1 < len(request.servers):
            # The next server has not asked for a pause, and must be reached before the deadline.
            pause = min(pause, self.client._deadline * _ATTEMPT_SHARE)
        until = time.perf_counter() + pause
        if wait_ms < 0 or request.pauses == _OVERLOAD_ROUNDS_MAX or request.send_by < until:
            return self.finish(request, self.overloaded(reply.server))
        self.detach(request)
        request.pauses += 1
        self.paused[request] = until
        self.timer = min(self.timer, until)

    def note_item_refusal(self, reply: _Reply) -> None:
        """Keeps the printable part of the cause that an overload reply may have as its value."""
        cause = bytes(byte for byte in (reply.value or b"")[:_CAUSE_BYTES_MAX] if 0x20 <= byte < 0x7F).decode()
        if cause:
            self.item_refusal = f"{reply.server} refuses items: {cause}; `violet-client health` shows what to do"

    def overloaded(self, server: str) -> Overloaded:
        return Overloaded(self.item_refusal or "%s is overloaded, is starting, or lacks a majority" % server)

    def on_timer(self, now: float) -> None:
        for request in [request for request, until in self.paused.items() if until <= now]:
            del self.paused[request]
            request.turn, request.timeouts = request.turn + 1, 0
            # Servers other than Violet may have cached the overload reply under the old ID. A command that
            # they cannot serve keeps its ID, because a new one could execute it twice. So does a write that another
            # server may have executed, and an encrypted request, whose reply came from Violet.
            keeps_id = self.has_batch_reply or request.may_have_executed or self.client._secret is not None
            is_plain = request.command in (_PUT, _GET, _REMOVE)
            if not keeps_id and (is_plain or (request.fallback and not self.client._has_items)):
                self.identify(request, _plain_id() if request.is_write else _read_id(self.packet_bytes))
            self.requeue([request], is_alone=request.is_alone or not self.has_batch_reply)
        for flight in [flight for flight in self.flights.values() if flight.pieces_due_at <= now]:
            self.on_piece_lost(flight, now)
        expired = [flight for flight in self.flights.values() if flight.sent_at + flight.wait <= now]
        if expired:
            self.window_bytes = min(max(self.window_bytes // 2, _WINDOW_BYTES_MIN), self.channel.window_bytes)
            if self.has_write:
                self.pending_max = max(self.pending_max // 2, _PENDING_MIN)
            if self.patience < math.inf:
                # A long call uses what it has measured.
                self.waits = self.client._current_waits(self.has_write)
        for flight in reversed(expired):
            if flight.pieced:
                self.client._link.lossy_until = now + _LOSSY_FOR
                if not flight.is_batch:
                    flight.requests[0].batch_id = flight.id
            requests = self.remaining(flight)
            self.on_silence(flight, now)
            self.on_flight_timeout(flight, now)
            self.change_path([request for request in requests if request.answer is None], now)
        if expired and self.has_write and self.has_batch_reply:
            self.sort_retries()
        ends = [min(flight.sent_at + flight.wait, flight.pieces_due_at) for flight in self.flights.values()]
        self.timer = min([*ends, *self.paused.values()], default=math.inf)

    def change_path(self, requests: List[_Request], now: float) -> None:
        """Makes the next attempt differ from those that have timed out: smaller datagrams, and for reads a stream."""
        client, link = self.client, self.client._link
        attempts = max((request.timeouts + request.batch_timeouts for request in requests), default=0)
        if _NARROW_AFTER <= attempts and (requests[0].is_alone or not self.is_path_wide):
            link.narrow_until = now + _NARROW_FOR
            self.packet_bytes = client._packet_bytes(now)
            for request in requests:
                self.narrow(request)
        reads = [one for one in requests if one.command == _ITEM and not one.is_write and not one.streamed]
        is_due = (1 if now < link.lossy_until else _NARROW_AFTER) <= attempts
        # Other servers may use their TCP port for something else, so for them a stream is the last resort.
        if reads and is_due and (client._may_stream(reads[0].fallback) or _NEW_SOCKET_AFTER < attempts):
            self.prefer_streams(reads)

    def narrow(self, request: _Request) -> None:
        """Avoids datagrams above `packet_bytes`. A write keeps its ID and bytes inside the pieces."""
        if request.is_write:
            length, room = len(request.datagram), self.room(self.packet_bytes)
            is_long = self.packet_bytes < length + self.client._overhead_bytes
            if is_long and request.command in (_PUT, _ITEM) and 2 + length <= min(_PIECES_MAX * room, _BATCH_BYTES_MAX):
                # A server that may ignore pieces gets them in every other attempt.
                knows_pieces = request.command == _ITEM or self.client._is_violet()
                request.needs_pieces = knows_pieces or not request.needs_pieces
        elif request.is_alone and request.command != _GET_SIBLINGS and not request.has_fallen_back:
            id = _read_id(self.packet_bytes)
            if id[:8] != request.id[:8]:
                self.renamed[request.id] = id
                self.identify(request, id)

    def sort_retries(self) -> None:
        """Puts the retries with the fewest attempts first, so that a narrow window does not repeat only a few."""
        retries = []
        while self.queue and self.queue[0].sent:
            request = self.queue.popleft()
            if request.answer is None:
                retries.append(request)
        self.queue.extendleft(reversed(sorted(retries, key=lambda request: request.sent)))

    def on_flight_timeout(self, flight: _Flight, now: float) -> None:
        self.client._suspect(flight.server, now)
        self.is_stalled = self.client._has_names
        requests = self.remaining(flight)
        self.requeue(requests, is_alone=True)
        for request in requests:
            request.may_have_executed = request.is_write
        if flight.is_batch:
            attempts_max = _PROVEN_BATCH_ATTEMPTS_MAX if self.client._has_batches else _BATCH_ATTEMPTS_MAX
            for request in requests:
                request.batch_timeouts += 1
                if self.client._is_adaptive and request.batch_timeouts < attempts_max:
                    request.is_alone, request.turn = False, self.next_turn(request)
                elif not flight.pieced:
                    request.silent_batch_server = flight.server
            return
        [request] = requests
        request.timeouts += 1
        if request.command == _SCAN:
            self.client._link.on_page_lost(now)
            self.identify(request, request.id)
        if request.has_fallen_back and min(3, len(self.waits)) <= request.timeouts:
            # One dead server does not explain this. The path may drop fragments, so the next call tries a stream again.
            self.client._streams_from = -math.inf
        if len(self.waits) <= request.timeouts or request.send_by < now:
            self.finish(request, self.timed_out(request))
        elif 1 < request.timeouts:
            # The first retry went to the same server, which then relays the reply itself: that gets through NAT.
            self.unresponsive.add(flight.server.address)
            request.turn += 1

    def next_turn(self, request: _Request) -> int:
        """Skips servers that have missed a probe. While writes stall after a crash, only that marks the dead one."""
        servers, probed = request.servers, self.channel.probes.values()
        turns = range(request.turn + 1, request.turn + len(servers))
        return next((turn for turn in turns if servers[turn % len(servers)] not in probed), request.turn + 1)

    def remaining(self, flight: _Flight) -> List[_Request]:
        return [request for request in flight.requests if request.flight is flight]

    def requeue(self, requests: List[_Request], is_alone: bool) -> None:
        for request in reversed(requests):
            self.detach(request)
            request.is_alone = is_alone
            self.queue.appendleft(request)

    def detach(self, request: _Request) -> None:
        """Takes a request out of its flight. The last one ends the flight."""
        flight, request.flight = request.flight, None
        if flight is not None:
            if flight.left_to is not None and request.answer is None:
                request.is_in_doubt = True
            flight.unanswered -= 1
            if flight.unanswered == 0:
                del self.flights[flight.id]
                self.in_flight_bytes -= flight.cost
                self.channel.in_flight_bytes -= flight.cost

    def on_progress(self, value_bytes: int, transferred_bytes: int) -> None:
        """Notes an answer with a value of this length, and widens the window."""
        self.client._answered_at = self.answered_at = time.perf_counter()
        self.overloaded_server, self.is_stalled = "", False
        decayed = self.reply_bytes - self.reply_bytes // 16
        latest = min(_REPLY_OVERHEAD_BYTES + value_bytes, _BATCH_BYTES_MAX)
        self.reply_bytes = latest if decayed < latest else decayed
        if self.window_bytes < self.channel.window_bytes:
            self.window_bytes = min(self.window_bytes + transferred_bytes // 4, self.channel.window_bytes)

    def finish(self, request: _Request, answer: Union[_Reply, VioletError]) -> None:
        if isinstance(answer, _Reply):
            value_bytes = len(answer.value or b"")
            self.on_progress(value_bytes, len(request.datagram) + _REPLY_OVERHEAD_BYTES + value_bytes)
        elif isinstance(answer, TimedOut):
            self.has_timed_out = True
        request.answer, request.datagram = answer, b""
        self.detach(request)
        self.paused.pop(request, None)
        del self.pending[request.id]
        self.unfinished -= 1
        while self.unacknowledged and self.unacknowledged[0].answer is not None:
            self.unacknowledged.popleft()
        if request.successor is not None:
            self.queue.append(request.successor)

    def cause(self) -> str:
        """What may explain a timeout, as the end of its message."""
        if self.item_refusal:
            return " (%s)" % self.item_refusal
        cause = (self.streams.failure if self.streams and self.streams.was_needed else "") or self.send_error
        if not cause and self.last_refusal is not None:
            return " (the outcome is unknown; %s)" % self.last_refusal
        return " (%s)" % cause if cause else ""

    def timed_out(self, request: _Request) -> TimedOut:
        asked = ", ".join(str(server) for server in request.servers[: request.turn + 1])
        times = "1 attempt" if request.sent == 1 else "%d attempts" % request.sent
        error = TimedOut("no reply from %s after %s%s" % (asked, times, self.cause()))
        error.__cause__ = self.send_error
        return error

    def outage(self) -> VioletError:
        if self.overloaded_server:
            return self.overloaded(self.overloaded_server)
        return TimedOut("no server replied for %g s%s" % (self.patience, self.cause()))

    def abandon(self, error: VioletError) -> None:
        for request in self.requests:
            if request.answer is None:
                request.answer = error
        self.has_timed_out |= isinstance(error, TimedOut)
        self.unfinished = 0
        self.pending.clear()
        self.flights.clear()


class _ReadGroup(_Flight):
    """A batch of reads that have no request objects yet."""

    def __init__(self, places: Dict[bytes, int], turns: List[_Server], wait: float) -> None:
        super().__init__(b"", [], turns[0], wait)
        self.is_batch, self.unanswered = True, len(places)
        self.servers = turns
        self.ids = list(places)
        # For the ID of each unanswered read, the place of its key in the call.
        self.places = places


class _ReadCall(_Call):
    """A `get_many`. An object per key would take most of its time, so it sends groups and stores their values directly.

    After anything but a hit or a miss, the rest of a group become ordinary requests with the same IDs.
    """

    # Keys that have not left take a stream, unless the values turn out to be short.
    prefers_stream = False

    def __init__(self, client: _BaseClient, channel: _Channel, keys: List[bytes], lane: int, started_at: float) -> None:
        super().__init__(client, channel, [], lane, started_at)
        self.keys, self.unfinished = keys, len(keys)
        self.values: List[Optional[bytes]] = [None] * len(keys)
        self.errors: Dict[int, VioletError] = {}
        # The place of each of `requests`, and of the first key that is in no group or request.
        self.places: List[int] = []
        self.next_place = 0
        if 1 < len(keys):
            self.patience = client._patience()

    def prefer_streams(self, requests: List[_Request]) -> None:
        self.prefers_stream = True
        super().prefer_streams(requests)

    def takes_stream(self, now: float) -> bool:
        is_long = self.client._small_bytes(now) < self.reply_bytes
        if is_long and self.has_batch_reply and not self.prefers_stream:
            total_bytes = self.reply_bytes * self.unfinished
            if self.client._prefers_stream(False, True, total_bytes, now, False):
                self.prefer_streams([])
        if not self.prefers_stream or (self.reply_bytes and not is_long and self.client._link.lossy_until <= now):
            return False
        return self.use_streams().ready() is not None or now < self.use_streams().grace_until

    def transmit(self) -> None:
        super().transmit()
        while self.next_place < len(self.keys) and not self.queue and self.has_room():
            if self.takes_stream(time.perf_counter()):
                if self.use_streams().ready() is None:
                    return
                self.queue_keys(_BATCH_REQUESTS_MAX)
                self.prefer_streams(list(self.queue))
                super().transmit()
                continue
            if _FLIGHTS_MAX <= len(self.flights) or self.window_bytes <= self.in_flight_bytes:
                return
            if self.engine is not None and not self.engine.may_send(self):
                return
            count = min(self.batch_requests_max(), len(self.keys) - self.next_place)
            if 1 < count and self.client._batches_from <= time.perf_counter():
                self.launch_group(count)
            else:
                self.queue_keys(_BATCH_REQUESTS_MAX)
                super().transmit()

    def queue_keys(self, count_max: int) -> None:
        start, self.next_place = self.next_place, min(self.next_place + count_max, len(self.keys))
        self.queue.extend(map(self.request_for, range(start, self.next_place)))

    def request_for(self, place: int) -> _Request:
        self.places.append(place)
        self.requests.append(Op.get(self.keys[place])._request())
        return self.requests[-1]

    def launch_group(self, count_max: int) -> None:
        servers, start = self.client._turns(), self.next_place
        room = self.batch_bytes_max(servers[0], is_retry=False)
        ids, entries = _read_entries(_read_id(self.packet_bytes)[:-1], self.keys[start : start + count_max], room)
        self.next_place += len(ids)
        group = _ReadGroup(dict(zip(ids, range(start, self.next_place))), servers, self.waits[0])
        self.pack(group, entries)
        self.charge(group)
        self.send(group, group.server)

    def on_entries(
        self, flight: Optional[_Flight], whole: _Reply, entries: List[Tuple[int, bytes]], unfinished: int
    ) -> None:
        if isinstance(flight, _ReadGroup) and flight.places and entries:
            entry_bytes = max(len(entries[0][1]), len(whole.value or b"") // len(entries))
            entries = self.store_values(flight, entries)
            answered = flight.unanswered - len(flight.places)
            if answered:
                flight.unanswered -= answered
                self.unfinished -= answered
                self.has_batch_reply = True
                self.on_progress(entry_bytes, entry_bytes * answered)
            if not flight.places:
                del self.flights[flight.id]
                self.in_flight_bytes -= flight.cost
                self.channel.in_flight_bytes -= flight.cost
            if not entries:
                return
        self.expand(flight)
        super().on_entries(flight, whole, entries, unfinished)

    def store_values(self, group: _ReadGroup, entries: List[Tuple[int, bytes]]) -> List[Tuple[int, bytes]]:
        """Takes the hits and misses that are encoded as Violet does. Returns the other entries.

        The checksum of the batch reply has covered them.
        """
        places, values, others = group.places, self.values, []
        item_head_bytes = _ITEM_REPLY.size
        for index, entry in entries:
            id = entry[2:18]
            if id in places and _SHORTEST_REPLY_BYTES <= len(entry):
                at = 20 if entry[19] < 0x80 else 21
                head = entry[at : at + 3]
                if head == _HIT:
                    length, at = entry[at + 3], at + 4
                    if 0x80 <= length:
                        length, at = length - 0x80 + (entry[at] << 7), at + 1
                    values[places.pop(id)] = entry[at + item_head_bytes : at + length]
                    continue
                if head == _MISS:
                    del places[id]
                    continue
            others.append((index, entry))
        return others

    def expand(self, flight: Optional[_Flight]) -> None:
        """Makes a group an ordinary flight."""
        if not isinstance(flight, _ReadGroup) or not flight.places:
            return
        # It keeps the others at their places in the batch.
        answered = Op(_GET, b"", None, _value)._request()
        for id in flight.ids:
            request = answered
            if id in flight.places:
                request = self.request_for(flight.places.pop(id))
                request.flight, request.servers = flight, flight.servers
                request.sent, request.first_sent_at = 1, flight.sent_at
                self.identify(request, id)
            flight.requests.append(request)

    def remaining(self, flight: _Flight) -> List[_Request]:
        self.expand(flight)
        return super().remaining(flight)

    def abandon(self, error: VioletError) -> None:
        for flight in self.flights.values():
            self.expand(flight)
        self.errors = dict.fromkeys(range(self.next_place, len(self.keys)), error)
        super().abandon(error)

    def conclude(self) -> _Outcome:
        results, errors = super().conclude()
        for place, result in zip(self.places, results):
            self.values[place] = result
        self.errors.update((self.places[index], error) for index, error in errors.items())
        return self.values, dict(sorted(self.errors.items()))
