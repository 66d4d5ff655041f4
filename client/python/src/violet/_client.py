# SPDX-License-Identifier: MIT OR Apache-2.0
"""The blocking client and the asyncio client."""

import time
from typing import Any, AsyncIterator, Awaitable, Callable, Iterable, Iterator, List, Mapping, Optional, Tuple, Union

from ._aio import _Engines
from ._base import _BaseClient
from ._blocking import _Caller
from ._calls import _Many, _ManyOperations, _ManyReads
from ._constants import (
    Answer,
    Pairs,
    Text,
    Ttl,
    _BULK_WRITES,
    _CROWD_CALLS,
    _GET_SIBLINGS,
    _HOT_KEY_WRITES,
    _HOT_WRITES,
    _OMITTED,
    _Outcome,
    _SMALL_READS,
    _SMALL_WRITES,
)
from ._crypto import _FORKS
from ._lock import (
    _LOCK_TIMEOUT,
    _LOCK_TTL,
    AsyncLock,
    Lock,
    _await_lease,
    _await_steps,
    _Lease,
    _Recomputation,
    _run_lease,
    _run_steps,
)
from ._ops import (
    Op,
    _found_siblings,
    _key,
    _keys,
    _pairs,
    _put_with_context_op,
    _remove_item_op,
    _results,
    _results_or_errors,
    _scan_op,
)
from ._results import CasResult, Item, ScanPage, Siblings, TimedOut, _NoSocket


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

    With `fail_fast=True`, calls raise TimedOut at once while all servers are known to be down, until one answers a
    probe. The logger "violet" reports suspected servers, broken streams and fallbacks at the level INFO.

    Keys and values are bytes, or text that is sent as UTF-8. A key has 1 to 250 bytes, and a value up to 1 MiB.

    `get`, `put`, `remove` and their `_many` forms work on a course server with keys of up to 32 bytes and values of up
    to 10,000. Longer ones and the item methods need Violet. A `ttl` is seconds or a timedelta, and None means no
    expiry. `flags` are 32 bits stored with the value, as in memcached. Conditional writes, `touch` and counters always
    fail on a key that `put_with_context` wrote.

    Every call raises a VioletError when it has no result.
    """

    def get(self, key: Text) -> Optional[bytes]:
        """Returns the value of a key, None when there is no such key."""
        return self._ask(Op.get(key))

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

    def lock(self, key: Text, *, ttl: Ttl = _LOCK_TTL, timeout: Ttl = _LOCK_TIMEOUT) -> Lock:
        """Takes the lock with this key, and holds it for at least `ttl`: `with client.lock("lock:report") as lock:`.

        Raises LockTimeout if it is not free within `timeout`, which is checked between calls. 0 means one attempt, and
        None no limit. Waiters are served in no order, and the lock is not reentrant. With `AsyncClient`, use
        `async with` or `await`. A positive `timeout` needs a `ttl`, because in redis-py it is the lifetime.
        """
        lease = _Lease(key, ttl, timeout)
        # An interrupt after the acquisition would leave the lock behind, so nothing follows that.
        lock = Lock(self, lease)
        _run_lease(self, lease, lease.acquire())
        return lock

    def get_or_set(self, key: Text, compute: Callable[[], Text], *, ttl: Ttl = 300, timeout: Ttl = 10) -> bytes:
        """Returns the value of a key. If it is missing, one caller of all processes stores `compute()` with `ttl`.

        The others wait for it. If `compute` raises an exception, the next one computes at once. A caller that has
        waited for `timeout` computes by itself. With `AsyncClient`, `compute` may return an awaitable.
        """
        turn = _Recomputation(key, ttl, timeout)
        if (value := self.get(key)) is not None:
            return value
        marker = turn.marker()
        try:
            value = _run_lease(self, marker, turn.take_turn(marker))
            return _run_steps(self, turn.store(compute())) if value is None else value
        finally:
            if not marker.is_released:
                _run_lease(self, marker, turn.end(marker))

    def ping(self) -> bool:
        """Returns True if the cluster answers a read, and raises a VioletError if not."""
        self.get("violet:ping")
        return True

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
        caller = _Caller(self, time.perf_counter())
        answer: Answer = caller.run(caller.ask, operation)
        return answer

    def _ask_many(self, operations: Iterable[Op[Answer]]) -> List[Answer]:
        return _results(self._run_many(_ManyOperations(self, operations)))

    def _run_many(self, many: "_Many") -> _Outcome:
        caller = _Caller(self, many.started_at)
        return caller.run(caller.ask_many, many)


class AsyncClient(_BaseClient):
    """A client for asyncio, with the arguments and methods of `Client`. A cancelled write may still be executed.

    The constructor blocks while it reads files and resolves names. The event loop must have `add_reader`.
    """

    async def get(self, key: Text) -> Optional[bytes]:
        return await self._ask(Op.get(key))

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

    def lock(self, key: Text, *, ttl: Ttl = _LOCK_TTL, timeout: Ttl = _LOCK_TIMEOUT) -> AsyncLock:
        return AsyncLock(self, _Lease(key, ttl, timeout))

    async def get_or_set(
        self, key: Text, compute: Callable[[], Union[Text, Awaitable[Text]]], *, ttl: Ttl = 300, timeout: Ttl = 10
    ) -> bytes:
        turn = _Recomputation(key, ttl, timeout)
        if (value := await self.get(key)) is not None:
            return value
        marker = turn.marker()
        try:
            value = await _await_lease(self, marker, turn.take_turn(marker))
            if value is not None:
                return value
            computed = compute()
            return await _await_steps(self, turn.store(await computed if isinstance(computed, Awaitable) else computed))
        finally:
            if not marker.is_released:
                await _await_lease(self, marker, turn.end(marker))

    async def ping(self) -> bool:
        await self.get("violet:ping")
        return True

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
        now, key, is_write = time.perf_counter(), operation._key, operation._is_write
        if self._may_hold:
            await self._hold(now)
        lane, length = self._classify(operation, now)
        engines, is_small = self._engines(), lane == _SMALL_READS or lane == _SMALL_WRITES
        writes = engines.writes.get(key, 0) if is_write else 0
        if _HOT_KEY_WRITES <= writes and lane != _BULK_WRITES:
            lane = _HOT_WRITES
        engine = engines.enter(self, lane, now)
        session = engine.early_session((key,)) if is_write else None
        run = reply = None
        try:
            if is_write:
                engines.writes[key] = writes + 1
            self._tend(engine.channel, now, 1)
            if not is_small or (_CROWD_CALLS < engine.users and not is_write):
                run = self._plan(operation, lane, length, now, engine.is_crowded(length))
            elif lane == _SMALL_WRITES and engine.is_full(length):
                run = self._plan(operation, lane, length, now, True)
            if run is not None and session is not None:
                run.number(session)
            if run is not None and await engine.transfer(run):
                reply = run.final_reply(self, operation)
            if reply is None:
                operation, reply = await engine.ask(operation, session, run, is_small or not is_write, now)
        finally:
            if run is not None:
                run.is_abandoned = True
            if session is not None:
                engine.sessions.put(session, (key,) if reply is None else ())
            if is_write:
                writes = engines.writes.pop(key, 1) - 1
                if writes:
                    engines.writes[key] = writes
            engine.leave()
        return self._conclude(operation, reply, lane, length)

    async def _ask_many(self, operations: Iterable[Op[Answer]]) -> List[Answer]:
        return _results(await self._run_many(_ManyOperations(self, operations)))

    async def _run_many(self, many: "_Many") -> _Outcome:
        try:
            if self._may_hold:
                await self._hold(many.started_at)
            engine = self._engines().enter(self, many.lane, many.started_at)
        except (TimedOut, _NoSocket) as error:
            return many.failure(error)
        session, unsettled = engine.early_session(many.written) if many.written else None, many.written
        try:
            self._tend(engine.channel, many.started_at, many.count)
            if many.run is not None and session is not None:
                many.run.number(session)
            await engine.transfer_all(many.first_attempts())
            call = None if many.is_settled() else await engine.ask_many(many, session)
            if call is None or not call.has_timed_out:
                unsettled = ()
            return many.outcome(call)
        finally:
            if many.run is not None:
                many.run.is_abandoned = True
            if session is not None:
                engine.sessions.put(session, unsettled)
            engine.leave()

    async def _hold(self, now: float) -> None:
        for seconds in self._holds(now):
            import asyncio

            await asyncio.sleep(seconds)

    def _engines(self) -> "_Engines":
        # Importing it takes longer than all the rest of this module, which blocking programs should not pay for.
        import asyncio

        loop = asyncio.get_running_loop()
        engines: Optional[_Engines] = getattr(self._per_thread, "engines", None)
        if engines is None or engines.loop is not loop or engines.forks != len(_FORKS):
            engines = self._per_thread.engines = _Engines(loop)
        return engines
