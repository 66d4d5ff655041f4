# SPDX-License-Identifier: MIT OR Apache-2.0
"""The blocking client and the asyncio client."""

import contextlib
import os
import threading
import time
from typing import Any, AsyncIterator, Iterable, Iterator, List, Mapping, Optional, Set, Tuple, Union

from ._aio import _Engines
from ._base import _BaseClient
from ._calls import _Many, _ManyOperations, _ManyReads, _Shot
from ._channel import _Channel
from ._constants import (
    Answer,
    Pairs,
    Text,
    Ttl,
    _BULK_WRITES,
    _CROWD_CALLS,
    _EXCUSED_MAX,
    _GET_SIBLINGS,
    _HOT_KEY_WRITES,
    _HOT_WRITES,
    _OMITTED,
    _Outcome,
    _SMALL_READS,
    _SMALL_WRITES,
    _UNPACED_CALLS_MAX,
)
from ._crypto import _FORKS
from ._datagrams import _Call
from ._ops import (
    Op,
    _found_siblings,
    _item_get_op,
    _key,
    _keys,
    _pairs,
    _put_with_context_op,
    _remove_item_op,
    _results,
    _results_or_errors,
    _scan_op,
)
from ._results import CasResult, Item, ScanPage, Siblings
from ._streams import _BlockingTransfer, _Run


class _Admission:
    """Paces the blocking calls of a process to what its interpreter can run.

    A thread that waits for the GIL wakes every 5 ms, so thousands leave no CPU time for the one that has it. Here they
    sleep on a lock instead, and one starts per turn at the GIL. Calls that wait for the network delay no others.
    """

    def __init__(self) -> None:
        self.reset()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self.reset)

    def reset(self) -> None:
        # The threads in a call. Each removes itself.
        self.threads: Set[int] = set()
        # It is reentrant for the calls of signal handlers.
        self.lock = threading.RLock()

    def enter(self, thread: int, started_at: float, deadline: float) -> float:
        """Waits for the turn of a call, at most until its deadline. Returns the time."""
        now = started_at
        if _UNPACED_CALLS_MAX <= len(self.threads):
            try:
                if self.lock.acquire(timeout=min(deadline, _EXCUSED_MAX)):
                    time.sleep(0)
            finally:
                # After an interrupt, only the lock knows whether it was acquired.
                with contextlib.suppress(RuntimeError):
                    self.lock.release()
            now = time.monotonic()
        self.threads.add(thread)
        return now


_ADMISSION = _Admission()


class Client(_BaseClient):
    """A client of a cluster.

    `servers` is the path of a file with a HOST:PORT a line, as `violet cluster` writes it, or the text
    "HOST:PORT,HOST:PORT", or a list of "HOST:PORT" or (host, port). A host without an address is left out, with a
    warning. `waits` are the seconds for which a reply is awaited after each attempt. Without them, timeouts
    follow the measured RTT and the deadline, and requests go to their key's replicas unless `routing` is false.

    A host name stands for all of its addresses. A background thread resolves it again every 30 s and after a timeout.

    Nodes with a client-key-file need its path as `client_key_file`, or its contents as `client_key`. `deadline` is a
    hard limit on each call, in seconds. `datagram_bytes` limits datagrams, replies included (512 to 59,000); the
    default is 1,232, which needs no IP fragments, and 8,192 on loopback. Longer calls use TCP where they can.

    `encrypt=True` encrypts all requests and replies under the client key, and never falls back to plaintext.

    Keys and values are bytes, or text that is sent as UTF-8. A key has 1 to 250 bytes, and a value up to 1 MiB.

    `get`, `put`, `remove` and their `_many` forms work on any server with keys of up to 32 bytes and values of up to
    10,000. Longer ones and the item methods need record format 2. A `ttl` is seconds or a timedelta, and None means no
    expiry. `flags` are 32 bits stored with the value, as in memcached. Conditional writes, `touch` and counters always
    fail on a key that `put_with_context` wrote.

    Every call raises a VioletError when it has no result.
    """

    def get(self, key: Text) -> Optional[bytes]:
        """Returns the value of a key, None when there is no such key."""
        return self._ask(_item_get_op(key) if self._has_items else Op.get(key))

    def put(self, key: Text, value: Text) -> None:
        """Stores a value under a key, in place of what is there."""
        self._ask(Op.put(key, value))

    def remove(self, key: Text) -> bool:
        """Removes a key. Returns whether it was there."""
        return self._ask(Op.remove(key))

    def get_many(self, keys: Iterable[Text]) -> List[Optional[bytes]]:
        """Returns the values of many keys in their order, None for a key that does not exist.

        This and the next three methods send many requests in one batch. Each is executed by itself, and those
        for the same key in the order given. They raise SomeFailed when some have no result.
        """
        return _results(self._run_many(_ManyReads(self, _keys(keys))))

    def set_many(self, values: Pairs, *, ttl: Ttl = None, flags: int = 0) -> List[int]:
        """Stores many items: a dict, or pairs of a key and its value. Returns their tokens."""
        return self._ask_many(Op.set(key, value, ttl=ttl, flags=flags) for key, value in _pairs(values))

    def put_many(self, values: Union[Mapping[Text, Text], Iterable[Tuple[Text, Text]]]) -> None:
        """Stores many values: a dict, or pairs of a key and its value."""
        self._ask_many(Op.put(key, value) for key, value in _pairs(values))

    def remove_many(self, keys: Iterable[Text]) -> List[bool]:
        """Removes many keys. Returns for each whether it was there."""
        return self._ask_many(map(Op.remove, _keys(keys)))

    def batch(self, operations: Iterable[Op[Any]]) -> List[Any]:
        """Runs any mix of operations, and returns the result or the VioletError of each.

        It is not atomic. Operations on the same key run in the order given.
        """
        return _results_or_errors(self._run_many(_ManyOperations(self, operations)))

    def scan(self, prefix: Text = b"") -> Iterator[bytes]:
        """Yields every key with this prefix that exists throughout the scan, in no order and possibly twice.

        Each page is one call, with its own deadline.
        """
        for page in self.scan_pages(prefix):
            yield from page.keys

    def scan_pages(self, prefix: Text = b"") -> Iterator[ScanPage]:
        """Yields the pages of `scan`, each with the unreachable members that could have further keys."""
        cursor = b""
        while True:
            cursor, page = self._ask(_scan_op(prefix, cursor))
            yield page
            if not cursor:
                return

    def get_item(self, key: Text) -> Optional[Item]:
        """Returns a value with its flags, token and remaining TTL, or None if the key does not exist."""
        return self._ask(Op.get_item(key))

    def set(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> int:
        """Stores an item and returns its token."""
        return self._ask(Op.set(key, value, ttl=ttl, flags=flags))

    def add(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> Optional[int]:
        """Stores an item unless the key exists. Returns its token, or None if nothing was stored."""
        return self._ask(Op.add(key, value, ttl=ttl, flags=flags))

    def replace(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> Optional[int]:
        """Stores an item if the key exists. Returns its token, or None if nothing was stored."""
        return self._ask(Op.replace(key, value, ttl=ttl, flags=flags))

    def cas(self, key: Text, value: Text, token: int, *, ttl: Ttl = None, flags: int = 0) -> CasResult:
        """Stores an item if the key still has this token. The result tells a changed key from a missing one."""
        return self._ask(Op.cas(key, value, token, ttl=ttl, flags=flags))

    def compare_and_set(
        self, key: Text, value: Text, token: int, *, ttl: Ttl = None, flags: int = 0
    ) -> Optional[int]:
        """Stores an item if the key still has this token. Returns the new token, or None if nothing was stored."""
        return self.cas(key, value, token, ttl=ttl, flags=flags).token

    def remove_item(self, key: Text, token: int = _OMITTED) -> bool:
        """Removes an item; with a token, only if it still has that token. Returns whether it was removed.

        A token of None, which a failed `add` returns, is deprecated: it warns, and removes unconditionally.
        """
        return self._ask(_remove_item_op(key, token))

    def touch(self, key: Text, ttl: Ttl) -> bool:
        """Gives an item a new TTL and keeps its token. Returns whether it exists."""
        return self._ask(Op.touch(key, ttl))

    def increment(
        self, key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Ttl = None
    ) -> Optional[int]:
        """Adds to a decimal number, modulo 2**64, and returns the result.

        A missing key is created with `initial` and `ttl`, and `delta` is not applied. Without `initial` it stays
        missing, and the result is None. An existing key keeps its expiry.

        Raises Refused with the status CONFLICT if the value is not a number, and NumberLost if only the result is lost.
        """
        return self._ask(Op.increment(key, delta, initial=initial, ttl=ttl))

    def decrement(
        self, key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Ttl = None
    ) -> Optional[int]:
        """As `increment`, but subtracts, and stops at 0."""
        return self._ask(Op.decrement(key, delta, initial=initial, ttl=ttl))

    def get_siblings(self, key: Text) -> Siblings:
        """Returns the concurrent values of a key, which are none if it does not exist, and their context."""
        return self._ask(Op(_GET_SIBLINGS, _key(key), None, _found_siblings))

    def put_with_context(self, key: Text, value: Text, context: bytes) -> bytes:
        """Replaces the values that `context` covers, and keeps the others as siblings. An empty context covers none.

        Returns a context for this write alone, which may be empty after a retry. The value and the context together
        have at most 9,998 bytes.
        """
        return self._ask(_put_with_context_op(key, value, context))

    def close(self) -> None:
        """Closes the sockets, and ends running calls with Closed. A closed client can send nothing more."""
        self._close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _ask(self, operation: Op[Answer]) -> Answer:
        now, thread, channel = time.monotonic(), threading.get_ident(), None
        try:
            admitted_at = _ADMISSION.enter(thread, now, self._deadline)
            channel = self._take_channel()
            channel.resume(admitted_at)
            self._tend(channel, admitted_at, 1)
            lane, length = self._classify(operation, now)
            first: Union[None, _Shot, _Run] = None
            if lane != _SMALL_READS and lane != _SMALL_WRITES:
                first = self._plan(operation, lane, length, now, False)
            if isinstance(first, _Run):
                _BlockingTransfer(self, channel, first).complete()
            elif lane <= _SMALL_WRITES:
                first = _Shot.fire(self, channel, channel.session, operation, now)
                if first is not None:
                    first.block(self, channel)
            reply = first.final_reply(self, operation) if first else None
            if reply is None:
                call = _Call(self, channel, [operation._request()], lane, now)
                self._finish(call, first)
                operation, reply = call.requests[0].operation(), call.requests[0].result()
        finally:
            self._release(thread, channel)
        return self._conclude(operation, reply, lane, length)

    def _ask_many(self, operations: Iterable[Op[Answer]]) -> List[Answer]:
        return _results(self._run_many(_ManyOperations(self, operations)))

    def _run_many(self, many: "_Many") -> _Outcome:
        thread, channel = threading.get_ident(), None
        try:
            admitted_at = _ADMISSION.enter(thread, many.started_at, self._deadline)
            channel = self._take_channel()
            channel.resume(admitted_at)
            self._tend(channel, admitted_at, many.count)
            if many.run is not None and many.run.commands:
                _BlockingTransfer(self, channel, many.run).complete()
            call = None if many.is_settled() else many.remainder(channel)
            if call is not None:
                self._finish(call, many.run)
        finally:
            self._release(thread, channel)
        return many.outcome(call)

    def _release(self, thread: int, channel: Optional["_Channel"]) -> None:
        _ADMISSION.threads.discard(thread)
        if channel is not None:
            channel.paused_at = time.monotonic()
            self._put_channel(channel)

    def _finish(self, call: "_Call", first: Union[None, "_Shot", "_Run"]) -> None:
        """Runs a call until each request has its reply or an error."""
        try:
            if first is not None:
                first.hand_over(call)
            while call.unfinished:
                timeout = call.advance()
                if not call.unfinished:
                    break
                if call.streams is None or not call.streams.open:
                    call.receive(timeout)
                else:
                    call.streams.block(timeout)
                    call.poll()
        finally:
            call.end()


class AsyncClient(_BaseClient):
    """A client for asyncio, with the arguments and methods of `Client`. A cancelled write may still be executed.

    The constructor blocks while it reads files and resolves names. The event loop must have `add_reader`.
    """

    async def get(self, key: Text) -> Optional[bytes]:
        return await self._ask(_item_get_op(key) if self._has_items else Op.get(key))

    async def put(self, key: Text, value: Text) -> None:
        await self._ask(Op.put(key, value))

    async def remove(self, key: Text) -> bool:
        return await self._ask(Op.remove(key))

    async def get_many(self, keys: Iterable[Text]) -> List[Optional[bytes]]:
        return _results(await self._run_many(_ManyReads(self, _keys(keys))))

    async def set_many(self, values: Pairs, *, ttl: Ttl = None, flags: int = 0) -> List[int]:
        return await self._ask_many(Op.set(key, value, ttl=ttl, flags=flags) for key, value in _pairs(values))

    async def put_many(self, values: Pairs) -> None:
        await self._ask_many(Op.put(key, value) for key, value in _pairs(values))

    async def remove_many(self, keys: Iterable[Text]) -> List[bool]:
        return await self._ask_many(map(Op.remove, _keys(keys)))

    async def batch(self, operations: Iterable[Op[Any]]) -> List[Any]:
        return _results_or_errors(await self._run_many(_ManyOperations(self, operations)))

    async def scan(self, prefix: Text = b"") -> AsyncIterator[bytes]:
        async for page in self.scan_pages(prefix):
            for key in page.keys:
                yield key

    async def scan_pages(self, prefix: Text = b"") -> AsyncIterator[ScanPage]:
        cursor = b""
        while True:
            cursor, page = await self._ask(_scan_op(prefix, cursor))
            yield page
            if not cursor:
                return

    async def get_item(self, key: Text) -> Optional[Item]:
        return await self._ask(Op.get_item(key))

    async def set(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> int:
        return await self._ask(Op.set(key, value, ttl=ttl, flags=flags))

    async def add(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> Optional[int]:
        return await self._ask(Op.add(key, value, ttl=ttl, flags=flags))

    async def replace(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> Optional[int]:
        return await self._ask(Op.replace(key, value, ttl=ttl, flags=flags))

    async def cas(
        self, key: Text, value: Text, token: int, *, ttl: Ttl = None, flags: int = 0
    ) -> CasResult:
        return await self._ask(Op.cas(key, value, token, ttl=ttl, flags=flags))

    async def compare_and_set(
        self, key: Text, value: Text, token: int, *, ttl: Ttl = None, flags: int = 0
    ) -> Optional[int]:
        return (await self.cas(key, value, token, ttl=ttl, flags=flags)).token

    async def remove_item(self, key: Text, token: int = _OMITTED) -> bool:
        return await self._ask(_remove_item_op(key, token))

    async def touch(self, key: Text, ttl: Ttl) -> bool:
        return await self._ask(Op.touch(key, ttl))

    async def increment(
        self, key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Ttl = None
    ) -> Optional[int]:
        return await self._ask(Op.increment(key, delta, initial=initial, ttl=ttl))

    async def decrement(
        self, key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Ttl = None
    ) -> Optional[int]:
        return await self._ask(Op.decrement(key, delta, initial=initial, ttl=ttl))

    async def get_siblings(self, key: Text) -> Siblings:
        return await self._ask(Op(_GET_SIBLINGS, _key(key), None, _found_siblings))

    async def put_with_context(self, key: Text, value: Text, context: bytes) -> bytes:
        return await self._ask(_put_with_context_op(key, value, context))

    async def close(self) -> None:
        self._close()

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _ask(self, operation: Op[Answer]) -> Answer:
        now, key, is_write = time.monotonic(), operation._key, operation._is_write
        lane, length = self._classify(operation, now)
        engines, is_small = self._engines(), lane == _SMALL_READS or lane == _SMALL_WRITES
        writes = engines.writes.get(key, 0) if is_write else 0
        if _HOT_KEY_WRITES <= writes and lane != _BULK_WRITES:
            lane = _HOT_WRITES
        engine = engines.enter(self, lane, now)
        try:
            if is_write:
                engines.writes[key] = writes + 1
            self._tend(engine.channel, now, 1)
            run = reply = None
            if not is_small or (_CROWD_CALLS < engine.users and not is_write):
                run = self._plan(operation, lane, length, now, engine.is_crowded(length))
            elif lane == _SMALL_WRITES and engine.is_full(length):
                run = self._plan(operation, lane, length, now, True)
            if run is not None and await engine.transfer(run):
                reply = run.final_reply(self, operation)
            if reply is None:
                operation, reply = await engine.ask(operation, run, is_small or not is_write, now)
        finally:
            if is_write:
                writes = engines.writes.pop(key, 1) - 1
                if writes:
                    engines.writes[key] = writes
            engine.leave()
        return self._conclude(operation, reply, lane, length)

    async def _ask_many(self, operations: Iterable[Op[Answer]]) -> List[Answer]:
        return _results(await self._run_many(_ManyOperations(self, operations)))

    async def _run_many(self, many: "_Many") -> _Outcome:
        engine = self._engines().enter(self, many.lane, many.started_at)
        try:
            self._tend(engine.channel, many.started_at, many.count)
            if many.run is not None and many.run.commands:
                await engine.transfer(many.run)
            return many.outcome(None if many.is_settled() else await engine.ask_many(many))
        finally:
            engine.leave()

    def _engines(self) -> "_Engines":
        # Importing it takes longer than all the rest of this module, which blocking programs should not pay for.
        import asyncio

        loop = asyncio.get_running_loop()
        engines: Optional[_Engines] = getattr(self._per_thread, "engines", None)
        if engines is None or engines.loop is not loop or engines.forks != len(_FORKS):
            engines = self._per_thread.engines = _Engines(loop)
        return engines
