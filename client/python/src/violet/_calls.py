# SPDX-License-Identifier: MIT OR Apache-2.0
"""The first attempts of single and multi-key calls."""

from __future__ import annotations

import math
import time
from typing import Any, Dict, Iterable, List, Optional, Sequence, TYPE_CHECKING, Tuple

from ._channel import _Channel
from ._constants import (
    KEY_BYTES_MAX,
    _BULK_READS,
    _BULK_WRITES,
    _GET,
    _ITEM,
    _ITEM_OVERHEAD_BYTES,
    _ITEM_REPLY,
    _ITEM_REQUEST,
    _NEW_SOCKET_AFTER,
    _Outcome,
    _PAUSE,
    _PUT,
    _READS,
    _ROUTINE_FOR,
    _SMALL_READS,
    _SMALL_WRITES,
    _TURN_BYTES,
    _WRITES,
)
from ._datagrams import _Call, _ReadCall
from ._ops import Op, _GET_HEADS, _outcome
from ._results import Status, VioletError, _FINAL, _HIT_OR_MISS, _is_interrupt
from ._servers import _Server
from ._sessions import _Session
from ._streams import _Run
from ._wire import _Reply, _envelope, _item_datagram, _payload

if TYPE_CHECKING:
    from ._base import _BaseClient


# First attempts
#
# Nearly every call is answered at once, and needs none of the tables and timers of a `_Call`. So it starts as a `_Shot`
# in one datagram, or as a `_Run` on a stream. After anything but a final reply, `hand_over` lets a `_Call` continue as
# if that had sent the attempt itself.


class _Shot:
    """The first attempt of a single call in one datagram."""

    __slots__ = ("id", "servers", "started_at", "sent_at", "received")

    def __init__(self, id: bytes, servers: List["_Server"], started_at: float, sent_at: float) -> None:
        self.id, self.servers, self.started_at, self.sent_at = id, servers, started_at, sent_at
        # What has arrived since, with the senders.
        self.received: List[Tuple[_Reply, Any]] = []

    @staticmethod
    def fire(
        client: _BaseClient, channel: "_Channel", session: Optional[_Session], operation: Op[Any], started_at: float
    ) -> Optional["_Shot"]:
        """Sends the request, which has a session if it is a write. Returns None if it has not left."""
        command, router, now = operation._command, client._router, time.perf_counter()
        if command not in (_ITEM, _PUT) or started_at + client._deadline <= now or client._is_closed:
            return None
        route = router.replica(client, operation._key, operation._is_write) if router else None
        servers, tag = client._routine_turns, b""
        if route is not None and not client._silent and route.address in client._listed:
            servers = [route]
        elif route is not None and route.address not in client._silent and client._may_use(route):
            servers, tag = [route], client._tag_for(route)
        elif client._routine_until <= now or client._silent:
            servers = client._turns()
            tag = client._tag_for(servers[0])
        if channel.hello and channel.needs_hello(servers[0].address, now):
            return None
        if _NEW_SOCKET_AFTER <= channel.silent_attempts:
            return None
        id = session.next_id(0) if session else channel.next_read_id(client._packet_bytes(now))
        if command == _ITEM and operation._value is not None:
            datagram = _item_datagram(id, operation._value)
        else:
            datagram = _envelope(id, _payload(command, operation._key, operation._value))
        if client._distances.round_at < math.inf and client._distances.needs_probe_with_call(servers[0]):
            client._send_background(channel, client._distances.new_probe(now, servers[0], with_call=True), servers[0])
        try:
            channel.send(datagram, servers[0], now, tag)
        except OSError as error:
            if _is_interrupt(error):
                raise
            return None
        return _Shot(id, servers, started_at, now)

    def block(self, client: _BaseClient, channel: "_Channel") -> None:
        """Waits briefly for one datagram."""
        received = channel.receive(client._short_wait)
        if received is not None:
            reply = channel.decode(*received)
            if reply is not None:
                self.received.append((reply, received[1]))

    def final_reply(self, client: _BaseClient, operation: Op[Any]) -> Optional["_Reply"]:
        if not self.received:
            return None
        reply, sender = self.received[0]
        if reply.id != self.id or reply.status not in _FINAL:
            return None
        client._answered_at = now = time.perf_counter()
        if operation._command == _ITEM:
            client._has_items = True
        if client._routine_until <= now or operation._is_write or client._silent:
            self.measure(client, operation._is_write, sender, now)
        return reply

    def measure(self, client: _BaseClient, is_write: bool, sender: Any, now: float) -> None:
        client._link.add(now - self.sent_at)
        client._distances.on_answer(self.servers[0], self.sent_at, is_write, True)
        if sender == self.servers[0].address or not client._is_adaptive:
            client._silent.pop(sender, None)
        if client._routine_until <= now < self.sent_at + _PAUSE and not client._silent:
            turns = client._turns()
            if turns[0].address in client._listed:
                client._routine_turns, client._routine_until = turns, now + _ROUTINE_FOR
                placement = client._router.placement if client._router else None
                if placement is not None:
                    placement.renew_routine()

    def hand_over(self, call: "_Call") -> None:
        request = call.queue.popleft()
        # A routed attempt has chosen only its first server.
        chosen = {server.address for server in self.servers}
        request.servers = self.servers + [server for server in call.client._turns() if server.address not in chosen]
        call.identify(request, self.id)
        if request.is_write:
            call.unacknowledged.append(request)
        flight = call.new_flight([request], self.sent_at)
        call.start_timer(flight, self.sent_at)
        flight.left_to, request.socket = flight.server, call.channel.socket
        for reply, sender in self.received:
            call.on_reply(reply, sender)


class _Many:
    """A multi-key call: its lane, its first attempt if it should use a stream, and what that leaves to a `_Call`."""

    lane = _SMALL_READS
    # It has no commands if only a `_Call` can send them.
    run: Optional[_Run] = None
    # The keys that it writes.
    written: Sequence[bytes] = ()

    def __init__(self, client: _BaseClient, count: int) -> None:
        self.client, self.count, self.started_at = client, count, time.perf_counter()

    def operation(self, place: int) -> Op[Any]:
        raise NotImplementedError

    def plan(self, has_write: bool, weight: int, is_streamable: bool) -> bool:
        """Chooses the lane for requests of this mean size. Returns whether they should use a stream."""
        total_bytes, small_bytes = weight * self.count, self.client._small_bytes(self.started_at)
        if total_bytes <= small_bytes:
            self.lane = _SMALL_WRITES if has_write else _SMALL_READS
        elif total_bytes <= _TURN_BYTES:
            self.lane = _WRITES if has_write else _READS
        else:
            self.lane = _BULK_WRITES if has_write else _BULK_READS
        if not is_streamable or self.lane == _SMALL_WRITES:
            return False
        return self.client._prefers_stream(has_write, small_bytes < weight, total_bytes, self.started_at, False)

    def first_attempts(self) -> List[_Run]:
        """The runs to send at once, each on its own stream."""
        return [self.run] if self.run is not None and self.run.commands else []

    def failure(self, error: VioletError) -> _Outcome:
        """The outcome if no `_Call` can follow the first attempt."""
        run = self.run

        def result(place: int) -> Any:
            if run is None or len(run.values) <= place or run.codes[place] not in _FINAL:
                raise error.with_traceback(None)
            return self.operation(place)._conclude(run.reply(place))

        return _outcome(result, self.count)

    def is_settled(self) -> bool:
        return not self.count or (self.run is not None and bool(self.run.commands) and self.run.is_settled())

    def remainder(self, channel: "_Channel") -> "_Call":
        places: Sequence[int] = range(self.count)
        if self.run is not None:
            codes = self.run.codes[: len(self.run.values)]
            places = self.run.unsettled = [at for at in places if len(codes) <= at or codes[at] not in _FINAL]
        requests = [self.operation(place)._request() for place in places]
        return _Call(self.client, channel, requests, self.lane, self.started_at)

    def outcome(self, call: Optional["_Call"]) -> _Outcome:
        run = self.run
        if run is None or not run.ids:
            return call.conclude() if call else ([], {})
        if call is None:
            run.on_success(self.client)
        retried = dict(zip(run.unsettled, call.requests)) if call else {}

        def result(place: int) -> Any:
            if place in retried:
                return retried[place].conclude(retried[place].result())
            return self.operation(place)._conclude(run.reply(place))

        return _outcome(result, self.count)


class _ManyOperations(_Many):
    """Any mix of operations."""

    def __init__(self, client: _BaseClient, operations: Iterable[Op[Any]]) -> None:
        self.operations = ops = list(operations)
        for one in ops:
            if not isinstance(one, Op):
                raise TypeError("a batch takes operations such as Op.get(key), not %s" % type(one).__name__)
        super().__init__(client, len(ops))
        if not ops:
            return
        self.written = [one._key for one in ops if one._is_write]
        kinds = {one._fallback or one._command for one in ops}
        written = [len(one._value or b"") - len(one._key) for one in ops if one._is_write]
        read_bytes = sum([client._lengths.classify(one._key)[1] for one in ops if not one._is_write])
        weight = (max(sum(written), 0) + read_bytes) // len(ops) + len(ops[0]._key) + _ITEM_OVERHEAD_BYTES
        if not self.plan(bool(written), weight, _ITEM in kinds or (_GET in kinds and client._is_violet())):
            return
        deadline = self.started_at + client._deadline
        # A retry could reorder the requests of one key, so each must wait for the one before.
        if kinds <= {_GET, _ITEM} and (not written or len({one._key for one in ops}) == len(ops)):
            self.run = _Run([one._value or b"" for one in ops], self.lane, weight, deadline)
            self.run.value_bytes = max(written, default=0) - _ITEM_REQUEST.size
        elif client._small_bytes(self.started_at) < weight:
            self.run = _Run([], self.lane, weight, deadline)

    def operation(self, place: int) -> Op[Any]:
        return self.operations[place]


class _ManyReads(_Many):
    """A `get_many`. It expects values as long as those of the last one that began with the same key."""

    # If it is split among replicas: the runs that are sent in place of its own, with the places of their keys.
    parts: Sequence[Tuple[_Run, List[int]]] = ()
    # The places that those leave to a `_Call`.
    unsettled: Sequence[int] = ()

    def __init__(self, client: _BaseClient, keys: List[bytes]) -> None:
        super().__init__(client, len(keys))
        self.keys = keys
        if not keys:
            return
        weight = client._lengths.mean_of_many(keys[0]) + len(keys[0]) + _ITEM_REQUEST.size + _ITEM_OVERHEAD_BYTES
        if self.plan(False, weight, client._is_violet() or KEY_BYTES_MAX < len(keys[0])):
            commands = [_GET_HEADS[len(key)] + key for key in keys]
            self.run = _Run(commands, self.lane, weight, self.started_at + client._deadline)
            self.run.skipped_bytes = _ITEM_REPLY.size

    def operation(self, place: int) -> Op[Any]:
        return Op.get(self.keys[place])

    def first_attempts(self) -> List[_Run]:
        whole, router = self.run, self.client._router
        if whole is None or router is None:
            return super().first_attempts()
        parts = []
        for address, places in router.split(self.client, self.keys, whole.weight).items():
            run = _Run(list(map(whole.commands.__getitem__, places)), whole.lane, whole.weight, whole.deadline)
            run.skipped_bytes, run.replicas = whole.skipped_bytes, (address,)
            parts.append((run, places))
        self.parts = parts
        return [run for run, _ in parts] or [whole]

    def is_settled(self) -> bool:
        if not self.parts:
            return super().is_settled()
        unsettled: List[int] = []
        for run, places in self.parts:
            run.is_abandoned, codes = True, run.codes[: len(run.values)]
            if any(codes):
                unsettled += [place for place, code in zip(places, codes) if code not in _HIT_OR_MISS]
            unsettled += places[len(codes) :]
        self.unsettled = sorted(unsettled)
        return not unsettled

    def merge(self, results: Sequence[Any], errors: Dict[int, VioletError]) -> _Outcome:
        """Joins the replies to the parts with the outcome of the unsettled keys."""
        values: List[Optional[bytes]] = [None] * self.count
        for run, places in self.parts:
            for place, code, value in zip(places, run.codes, run.values):
                if not code:
                    values[place] = value
        for place, result in zip(self.unsettled, results):
            values[place] = result
        return values, {self.unsettled[index]: error for index, error in errors.items()}

    def failure(self, error: VioletError) -> _Outcome:
        if not self.parts:
            return super().failure(error)
        return self.merge([None] * len(self.unsettled), dict.fromkeys(range(len(self.unsettled)), error))

    def remainder(self, channel: "_Channel") -> "_Call":
        if self.parts:
            keys = [self.keys[place] for place in self.unsettled]
            return _ReadCall(self.client, channel, keys, self.lane, self.started_at)
        if self.run is not None and self.run.ids:
            return super().remainder(channel)
        return _ReadCall(self.client, channel, self.keys, self.lane, self.started_at)

    def outcome(self, call: Optional["_Call"]) -> _Outcome:
        run = self.run
        if self.parts and call is None:
            self.parts[0][0].on_success(self.client)
            outcome = self.merge([], {})
        elif self.parts and call is not None:
            outcome = self.merge(*call.conclude())
        elif call is None and run is not None and max(run.codes) <= Status.NO_SUCH_KEY:
            run.on_success(self.client)
            outcome = [None if code else value for code, value in zip(run.codes, run.values)], {}
        else:
            outcome = super().outcome(call)
        answered = self.count - len(outcome[1])
        if answered:
            self.client._lengths.record_many(self.keys[0], sum(map(len, filter(None, outcome[0]))) // answered)
        return outcome
