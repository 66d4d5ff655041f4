# SPDX-License-Identifier: MIT OR Apache-2.0
"""Runs the calls of `AsyncClient` in an event loop."""

import collections
import functools
import math
import threading
import time
from typing import Any, Callable, Deque, Dict, List, Optional, Sequence, Tuple, Union

from ._base import _BaseClient
from ._calls import _Many, _Shot
from ._constants import (
    Answer,
    VALUE_BYTES_MAX,
    _ASYNC_CALLS_MAX,
    _CROWD_CALLS,
    _DATAGRAM_OVERHEAD_BYTES,
    _DRAIN_MAX,
    _REPLY_OVERHEAD_BYTES,
    _SHORT_READS_RESERVE,
    _SLOW_START_ROUND_TRIPS,
    _SMALL_WRITES,
    _WRONG_CLUSTER,
)
from ._crypto import _FORKS
from ._datagrams import _Call
from ._ops import Op
from ._results import Closed, TimedOut
from ._runtime import _EVENTS, _log_events
from ._sessions import _Session
from ._streams import _AsyncTransfer, _Run, _StreamPool, _resolve
from ._wire import _Reply, _read_id_of


class _Engines:
    """The engines of a client in one event loop, by lane. It lets go of the loop when the last one stops."""

    def __init__(self, loop: Any) -> None:
        self.loop, self.forks = loop, len(_FORKS)
        self.running: Dict[int, _Engine] = {}
        # The number of unfinished single writes of each key.
        self.writes: Dict[bytes, int] = {}

    def enter(self, client: _BaseClient, lane: int, now: float) -> "_Engine":
        """The engine for a new call, which must `leave` it."""
        if client._is_closed:
            raise Closed("the client is closed")
        engine = self.running.get(lane)
        if engine is None or engine.channel.family != client._servers[0].family:
            engine = self.running[lane] = _Engine(client, self, lane)
        if not engine.users:
            engine.channel.resume(now)
        engine.users += 1
        return engine

    def remove(self, engine: "_Engine") -> None:
        if self.running.get(engine.lane) is engine:
            del self.running[engine.lane]
        if not self.running:
            self.loop = None


class _Engine:
    """Runs the concurrent calls of one lane in one event loop, on one channel and within one window.

    It reads the socket and passes each reply to the call that sent its ID. It stops one pass of the loop after its last
    call, so an idle client holds nothing of the loop.
    """

    def __init__(self, client: _BaseClient, engines: _Engines, lane: int) -> None:
        self.client, self.engines, self.lane, self.channel = client, engines, lane, client._take_channel()
        self.loop, self.thread = engines.loop, threading.get_ident()
        self.sessions = client._resources().sessions
        # All calls, those that were admitted, and the futures of those that wait for that.
        self.users = self.running = 0
        self.queue: Deque[Any] = collections.deque()
        # The short reads that run beside a full window. If they counted as admitted, they could keep it full for ever.
        self.reserved = 0
        self.is_stopping = False
        # First attempts: on streams, and by ID in datagrams, with their futures.
        self.transfers: List[_AsyncTransfer] = []
        self.shots: Dict[bytes, Tuple[_Shot, Any]] = {}
        # The IDs that each running call has sent, and the reverse.
        self.calls: Dict[_Call, List[bytes]] = {}
        self.owners: Dict[bytes, _Call] = {}
        # The future that each waiting call awaits.
        self.sleepers: Dict[_Call, Any] = {}
        # An ordered set of the calls that wait for the window, and the one whose turn it is.
        self.blocked: Dict[_Call, None] = {}
        self.sender: Optional[_Call] = None
        self.watch()
        # It runs only while there are first attempts.
        self.timer: Any = None

    def start_timer(self) -> None:
        if self.timer is None:
            self.timer = self.loop.call_later(self.client._short_wait, self.on_timer)

    def watch(self) -> None:
        for udp in self.channel.sockets():
            self.loop.add_reader(udp.fileno(), self.on_readable)

    def unwatch(self) -> None:
        for udp in self.channel.sockets():
            self.loop.remove_reader(udp.fileno())

    def is_crowded(self, length: int) -> bool:
        """Whether its calls can keep a distant stream warm, and have time for its slow start or no better choice."""
        has_time = _SLOW_START_ROUND_TRIPS * self.client._link.least_rtt < self.client._deadline
        return (has_time and _CROWD_CALLS < self.users and 0 < length) or self.is_full(length)

    def is_full(self, length: int) -> bool:
        """Whether its calls would wait for the window of datagrams, if all had this length."""
        return _ASYNC_CALLS_MAX < self.users or self.channel.buffer_bytes // 2 < self.users * length

    def early_session(self, written: Sequence[bytes]) -> Optional[_Session]:
        """The session for a new call that writes. In a crowd it gets one only if its first attempt fails.

        Nodes track a limited number of sessions, so a stream numbers the writes of a crowd.
        """
        if self.users <= _ASYNC_CALLS_MAX or any(map(self.sessions.abandoned.__contains__, written)):
            return self.sessions.take(written)
        return None

    def leave(self) -> None:
        self.users -= 1
        if _EVENTS:
            _log_events()
        if self.users:
            return
        self.channel.paused_at = time.perf_counter()
        if self.loop.is_closed():
            self.stop_if_idle()
        elif not self.is_stopping:
            # A task that awaits one call after another keeps the engine.
            self.is_stopping = True
            self.loop.call_soon(self.stop_if_idle)

    def stop_if_idle(self) -> None:
        self.is_stopping = False
        if self.users:
            return
        for transfer in self.transfers[:]:
            transfer.pool.run(transfer.end)
        if self.timer is not None:
            self.timer.cancel()
        self.unwatch()
        self.engines.remove(self)
        self.client._put_channel(self.channel)

    def on_timer(self) -> None:
        """Ends the first attempts that are overdue. One timer for all is much cheaper than one for each."""
        client, now = self.client, time.perf_counter()
        due_at = now + client._short_wait
        if self.channel.old_sockets:
            self.unwatch()
            self.channel.close_old_sockets(now)
            self.watch()
        wait = client._current_waits(_SMALL_WRITES <= self.lane)[0]
        for shot, ended in self.shots.values():
            ends_at = min(shot.sent_at + wait, shot.started_at + client._deadline)
            if now < ends_at and not client._is_closed:
                due_at = min(due_at, ends_at)
            else:
                _resolve(ended)
        for transfer in self.transfers[:]:
            due_at = min(due_at, transfer.pool.run(transfer.on_timer) or due_at)
        self.timer = None
        if self.shots or self.transfers:
            self.timer = self.loop.call_later(max(due_at - now, 0.001), self.on_timer)

    async def transfer(self, run: "_Run") -> bool:
        """Makes a first attempt on a stream. Returns False if none is ready."""
        transfer = self.transfer_for(run)
        if transfer is None or transfer.stream.value_bytes_max < run.value_bytes:
            return False
        try:
            await transfer.submit(run)
        except BaseException:
            transfer.cancel(run)
            raise
        return True

    async def transfer_all(self, runs: List["_Run"]) -> None:
        """Makes the first attempts of one call at the same time."""
        started = []
        try:
            for run in runs:
                transfer = self.transfer_for(run)
                if transfer is not None and run.value_bytes <= transfer.stream.value_bytes_max:
                    started.append((transfer, run, transfer.submit(run)))
            for _, _, ended in started:
                await ended
        except BaseException:
            for transfer, run, _ in started:
                transfer.cancel(run)
            raise

    def transfer_for(self, run: "_Run") -> Optional["_AsyncTransfer"]:
        for transfer in self.transfers:
            if transfer.is_open and (not run.replicas or transfer.stream.server.address in run.replicas):
                return transfer
        pool = self.client._stream_pool().for_new_call()
        return pool.run(functools.partial(self.start_transfer, pool, run))

    def start_transfer(self, pool: "_StreamPool", run: "_Run", now: float) -> Optional["_AsyncTransfer"]:
        stream = pool.pick(self.client, run, now)
        transfer = next((one for one in self.transfers if one.is_open and one.stream is stream), None)
        if transfer is None and stream is not None:
            transfer = _AsyncTransfer(self, pool, stream)
            transfer.start()
            self.start_timer()
        return transfer

    async def ask(
        self,
        operation: Op[Answer],
        session: Optional[_Session],
        run: Optional["_Run"],
        fits_datagram: bool,
        started_at: float,
    ) -> Tuple[Op[Answer], "_Reply"]:
        """Gets the reply to a single call that no stream has settled, and the form in which it was last sent."""
        client, channel = self.client, self.channel
        first: Union[None, _Shot, _Run] = run
        has_to_wait = _ASYNC_CALLS_MAX <= self.running
        is_known_short = not operation._is_write and hash(operation._key) in client._lengths.short
        is_reserved = has_to_wait and is_known_short and self.reserved < _SHORT_READS_RESERVE
        self.reserved += is_reserved
        outage = None if is_reserved else await self.admit(started_at)
        may_stream = has_to_wait and not is_reserved and not outage and client._link.has_stream()
        if may_stream and run is not None and run.is_new() and client._classify(operation, started_at)[0] == run.lane:
            # A stream has opened in the meantime, which needs no place in the window.
            self.admit_next()
            reply = run.final_reply(client, operation) if await self.transfer(run) else None
            if reply is not None:
                return operation, reply
            outage = await self.admit(started_at)
        late = self.sessions.take((operation._key,)) if operation._is_write and session is None else None
        session, reply = session or late, None
        try:
            if run is None and fits_datagram and not outage and not self.blocked and self.has_room():
                first = shot = _Shot.fire(client, channel, session, operation, started_at)
                reply = await self.await_shot(shot, operation) if shot else None
                if reply is not None:
                    return operation, reply
            call = _Call(client, channel, [operation._request()], self.lane, started_at)
            await self.finish(call, session, first, outage)
            reply = call.requests[0].result()
            return call.requests[0].operation(), reply
        finally:
            if late is not None:
                self.sessions.put(late, (operation._key,) if reply is None else ())
            if is_reserved:
                self.reserved -= 1
            else:
                self.admit_next()

    async def ask_many(self, many: "_Many", session: Optional[_Session]) -> "_Call":
        outage = await self.admit(many.started_at)
        late = self.sessions.take(many.written) if many.written and session is None else None
        try:
            call = many.remainder(self.channel)
            await self.finish(call, session or late, many.run, outage)
            return call
        finally:
            if late is not None:
                self.sessions.put(late, ())
            self.admit_next()

    async def await_shot(self, shot: "_Shot", operation: Op[Any]) -> Optional["_Reply"]:
        channel, ended = self.channel, self.loop.create_future()
        cost = len(operation._value or b"") if operation._is_write else channel.reply_bytes or VALUE_BYTES_MAX
        self.shots[shot.id] = shot, ended
        self.start_timer()
        channel.in_flight_bytes += cost + _DATAGRAM_OVERHEAD_BYTES
        try:
            await ended
        finally:
            del self.shots[shot.id]
            channel.in_flight_bytes -= cost + _DATAGRAM_OVERHEAD_BYTES
            if self.blocked and not self.loop.is_closed():
                self.loop.call_soon(self.unblock)
        reply = shot.final_reply(self.client, operation)
        if reply is not None and not operation._is_write:
            self.note_reply_bytes(_REPLY_OVERHEAD_BYTES + len(reply.value or b""))
        return reply

    async def finish(
        self,
        call: "_Call",
        session: Optional[_Session],
        first: Union[None, "_Shot", "_Run"],
        outage: Optional[TimedOut],
    ) -> None:
        """Runs a call until each request has its reply or an error."""
        call.engine, call.session, self.calls[call] = self, session, []
        if len(call.requests) == 1:
            call.reply_bytes = call.reply_bytes or self.channel.reply_bytes
        try:
            if first is not None:
                first.hand_over(call)
            if outage is not None:
                call.abandon(outage)
            while call.unfinished:
                timeout = call.advance()
                self.unblock()
                if call.unfinished:
                    await self.wait(call, timeout)
                    if call.streams is not None:
                        call.streams.poll()
        finally:
            self.detach(call)

    async def admit(self, started_at: float) -> Optional[TimedOut]:
        """Waits for a place in the window. Returns an error in an outage, so that a long queue fails together."""
        if self.running < _ASYNC_CALLS_MAX:
            self.running += 1
            return None
        client, queued_at, admitted = self.client, time.perf_counter(), self.loop.create_future()
        self.queue.append(admitted)
        left = started_at + client._deadline - queued_at
        timer = self.loop.call_later(left, self.admit_now, admitted) if left < math.inf else None
        try:
            await admitted
        except BaseException:
            if admitted.done() and not admitted.cancelled():
                self.admit_next()
            raise
        finally:
            if timer is not None:
                timer.cancel()
        return client._queue_error(queued_at)

    def admit_now(self, admitted: Any) -> None:
        if not admitted.done():
            self.running += 1
            admitted.set_result(None)

    def admit_next(self) -> None:
        self.running -= 1
        while self.queue and self.running < _ASYNC_CALLS_MAX and not self.loop.is_closed():
            self.admit_now(self.queue.popleft())

    def note_reply_bytes(self, reply_bytes: int) -> None:
        self.channel.reply_bytes = max(reply_bytes, self.channel.reply_bytes * 15 // 16)

    def detach(self, call: "_Call") -> None:
        for id in self.calls.pop(call):
            self.owners.pop(id, None)
        self.blocked.pop(call, None)
        if not call.has_write:
            self.note_reply_bytes(call.reply_bytes)
        call.end()
        if not self.loop.is_closed():
            self.unblock()

    def claim(self, call: "_Call", id: bytes) -> None:
        self.owners[id] = call
        self.calls[call].append(id)

    def may_send(self, call: "_Call") -> bool:
        """Whether a call may start a flight now. If not, it gets in line."""
        if self.has_room() and (not self.blocked or call is self.sender):
            return True
        self.blocked[call] = None
        # Its retry schedule does not run while it waits.
        call.patience = self.client._patience()
        return False

    def has_room(self) -> bool:
        # The kernel's bookkeeping takes the other half.
        return self.channel.in_flight_bytes < self.channel.buffer_bytes // 2

    def unblock(self) -> None:
        while self.blocked and self.has_room():
            call = self.sender = next(iter(self.blocked))
            del self.blocked[call]
            is_wanted = not call.client._is_closed and not call.is_cancelled()
            if is_wanted and call.unfinished and time.perf_counter() < call.deadline:
                call.transmit()
            self.wake(call)
        self.sender = None

    def on_readable(self) -> None:
        for _ in range(_DRAIN_MAX):
            received = self.channel.receive(0.0)
            if received is None:
                break
            reply = self.channel.decode(*received)
            if reply is not None and self.on_reply(reply, received[1]) and self.users == 1:
                break

    def on_reply(self, reply: "_Reply", sender: Any) -> bool:
        """Passes a reply on. Returns whether that has ended a call or its first attempt."""
        # The pieces of a long reply have the other magic number.
        id = reply.id if reply.id in self.shots or reply.id in self.owners else _read_id_of(reply.id)
        if id in self.shots:
            shot, ended = self.shots[id]
            shot.received.append((reply, sender))
            _resolve(ended)
            return True
        call = self.owners.get(id)
        if call is not None:
            call.on_reply(reply, sender)
            self.wake(call)
            return not call.unfinished
        if self.client._on_background_reply(self.channel, reply, sender) and reply.status == _WRONG_CLUSTER:
            for shot, ended in self.shots.values():
                if shot.servers[0].address == sender:
                    _resolve(ended)
            for call in self.sleepers:
                self.wake(call)
        return False

    async def wait(self, call: "_Call", timeout: float) -> None:
        loop, (readers, writers) = self.loop, call.streams.interests() if call.streams else ([], [])
        woken = self.sleepers[call] = loop.create_future()
        timer = loop.call_later(timeout, self.wake, call)
        try:
            for descriptor in readers:
                loop.add_reader(descriptor, self.wake, call)
            for descriptor in writers:
                loop.add_writer(descriptor, self.wake, call)
            await woken
        finally:
            del self.sleepers[call]
            timer.cancel()
            for descriptor in readers:
                loop.remove_reader(descriptor)
            for descriptor in writers:
                loop.remove_writer(descriptor)

    def wake(self, call: "_Call") -> None:
        if call in self.sleepers:
            _resolve(self.sleepers[call])

    def from_any_thread(self, callback: Callable[..., None], *arguments: Any) -> None:
        """Runs a callback in the thread of the loop: at once, if that is this one."""
        try:
            if self.thread == threading.get_ident():
                callback(*arguments)
            else:
                self.loop.call_soon_threadsafe(callback, *arguments)
        except RuntimeError:
            # The loop was closed with calls pending.
            pass
