# SPDX-License-Identifier: MIT OR Apache-2.0
"""Locks, and the turn to recompute a cached value. Their steps are generators, which both clients run."""

import contextlib
import hashlib
import math
import os
import threading
import time
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Generator, Optional, Set, Union

from ._constants import ITEM_KEY_BYTES_MAX, Answer, Text, Ttl
from ._ops import Op, _key, _ttl_ms
from ._results import LockLost, LockTimeout, Overloaded, TimedOut, VioletError, _bytes
from ._runtime import _RANDOM

if TYPE_CHECKING:
    from ._client import AsyncClient, Client

# Yields an operation to execute, or seconds to sleep.
_Steps = Generator[Union[Op[Any], float], Any, Answer]

# A write that ends with one of these may have been executed.
_UNANSWERED = (TimedOut, Overloaded)
# A lock is stored with this much more than its TTL, to cover the time until the reply. A slower write is repeated
# with twice as much.
_LOCK_ALLOWANCE = 0.1
# The most writes for one renewal or release.
_LOCK_WRITES_MAX = 8
# The bounds of the pause between two attempts of a waiter.
_POLL_MIN, _POLL_MAX = 0.002, 0.05
# The defaults of `lock`. They are recognised by their identity.
_LOCK_TTL, _LOCK_TIMEOUT = timedelta(seconds=30), timedelta(seconds=60)
# A cleanup looks for so long for an unanswered add that executes late, and pauses at most so long between its reads.
_LATE_ADD_MAX, _CLEANUP_PAUSE_MAX = 2.0, 0.5
# An interrupted caller waits so long for its cleanup, because its process may be about to end.
_CLEANUP_WAIT = 0.05
# The running cleanups. Threads are limited, and further locks are left to their TTL.
_CLEANUP_THREADS: Set[threading.Thread] = set()
_CLEANUP_THREADS_MAX = 256
_CLEANUP_TASKS: Set[Any] = set()


def _pauses(longest: float = _POLL_MAX) -> Generator[float, None, None]:
    pause = _POLL_MIN
    while True:
        yield _RANDOM.uniform(pause / 2, pause)
        pause = min(2 * pause, longest)


def _required_seconds(name: str, duration: Ttl) -> float:
    if duration is None:
        raise ValueError(f"{name} is required, because it frees the key if this process dies")
    try:
        return _ttl_ms(duration) / 1000
    except (TypeError, ValueError):
        raise ValueError(f"{name} is {duration!r}; it must be a positive number of seconds, or a timedelta") from None


class _Lease:
    """One acquisition of a lock. Its random value tells whether an unanswered write was executed.

    Any step may be the last, because the caller can be interrupted there. Several threads may extend and release at
    once, so `token` is only a guess, and a write that fails with it is followed by a read.
    """

    def __init__(self, key: Text, ttl: Ttl, timeout: Ttl) -> None:
        self.key, self.ttl = _key(key, ITEM_KEY_BYTES_MAX), _required_seconds("ttl", ttl)
        self.timeout = math.inf if timeout is None else _required_seconds("timeout", timeout) if timeout else 0.0
        if ttl is _LOCK_TTL and timeout and timeout is not _LOCK_TIMEOUT:
            raise ValueError("unlike in redis-py, timeout limits only the wait; also pass ttl, the lock's lifetime")
        self.owner = os.urandom(16).hex().encode()
        self.token: Optional[int] = None
        # It is certainly held until the first time, and no write of it outlasts the second.
        self.held_until = self.stored_until = -math.inf
        # The adds that may yet execute, or have done so unnoticed.
        self.open_adds = 0
        self.is_used = self.is_released = False

    def use(self) -> None:
        if self.is_used or self.is_released:
            raise RuntimeError("this lock was used already; call lock() for each use")
        self.is_used = True

    def acquire(self) -> _Steps[None]:
        give_up_at = time.perf_counter() + self.timeout
        for pause in _pauses():
            error: VioletError
            try:
                if (yield from self.renew(self.ttl, may_add=True)):
                    return
                error = LockTimeout(f"the lock was not free within {self.timeout:g} s")
            except _UNANSWERED as unanswered:
                error = unanswered
            left = give_up_at - time.perf_counter()
            if left <= 0:
                raise error
            yield min(pause, left)

    def extend(self, ttl: Ttl) -> _Steps[None]:
        if not (yield from self.renew(self.ttl if ttl is None else _required_seconds("ttl", ttl), may_add=False)):
            raise LockLost("the lock has expired, or was removed or released")

    def release(self) -> _Steps[None]:
        self.is_released, was_valid, may_have_held = True, time.perf_counter() < self.held_until, False
        token = self.token
        try:
            for _ in range(_LOCK_WRITES_MAX):
                if token is None:
                    self.token = None
                    break
                try:
                    if (yield Op.remove_item(self.key, token)):
                        self.token = None
                        return
                except _UNANSWERED:
                    may_have_held = True
                token = yield from self.find_token()
        except _UNANSWERED:
            may_have_held = True
        # It may also have expired while the removal was under way.
        if not (was_valid and (may_have_held or self.held_until <= time.perf_counter())):
            raise LockLost("the lock had expired or was removed before its release")

    def renew(self, ttl: float, may_add: bool) -> _Steps[bool]:
        """Returns whether the lock is now held for at least `ttl`."""
        allowance, token = _LOCK_ALLOWANCE, self.token
        for _ in range(_LOCK_WRITES_MAX):
            if not may_add and (token is None or self.is_released):
                return False
            started = time.perf_counter()
            self.held_until = min(self.held_until, started + ttl)
            self.stored_until = max(self.stored_until, started + ttl + allowance)
            written = yield from self.write(token, ttl + allowance)
            if written is None:
                is_new = token is None
                token = (yield from self.find_token()) if self.open_adds or not is_new else None
                if may_add:
                    self.token, self.open_adds = token, self.open_adds - (is_new and token is not None)
                if token is None:
                    return False
                continue
            self.token, self.held_until, token = written, started + ttl + allowance, written
            if time.perf_counter() - started <= allowance:
                return True
            allowance *= 2
        raise TimedOut("the writes of the lock were too slow")

    def write(self, token: Optional[int], ttl: float) -> _Steps[Optional[int]]:
        """Returns the new token, unless the write has failed its condition or was not answered."""
        written: Optional[int] = None
        with contextlib.suppress(*_UNANSWERED):
            if token is not None:
                written = (yield Op.cas(self.key, self.owner, token, ttl=ttl)).token
            else:
                self.open_adds += 1
                written = yield Op.add(self.key, self.owner, ttl=ttl)
                self.token, self.open_adds = written, self.open_adds - 1
        return written

    def find_token(self) -> _Steps[Optional[int]]:
        item = yield Op.get_item(self.key)
        return item.token if item is not None and item.value == self.owner else None

    def needs_cleanup(self) -> bool:
        """Whether a lock that nobody holds may be stored, after a release or a failed acquisition."""
        return self.token is not None or self.open_adds > 0

    def clean_up(self) -> _Steps[None]:
        """Removes such a lock as soon as the cluster answers."""
        self.is_released, late_until = True, time.perf_counter() + _LATE_ADD_MAX
        # Any other error, such as that of a closed client, is final.
        with contextlib.suppress(VioletError):
            for pause in _pauses(_CLEANUP_PAUSE_MAX):
                with contextlib.suppress(*_UNANSWERED):
                    started, token = time.perf_counter(), (yield from self.find_token())
                    if token is None:
                        self.token = None
                    elif (yield Op.remove_item(self.key, token)):
                        self.token, self.open_adds = None, self.open_adds - (self.token is None)
                    else:
                        continue
                    if not self.needs_cleanup() or late_until <= started:
                        return
                if self.stored_until + _LATE_ADD_MAX <= time.perf_counter():
                    return
                yield pause


class Lock:
    """A held lock; see `Client.lock`. The end of a `with` block releases it."""

    def __init__(self, client: "Client", lease: _Lease) -> None:
        self._client, self._lease = client, lease

    def extend(self, ttl: Ttl = None) -> None:
        """Holds the lock for `ttl` from now, by default for its original TTL. Raises LockLost if it is not held."""
        _run_steps(self._client, self._lease.extend(ttl))

    def release(self) -> None:
        """Frees the lock, in the background if no server answers now. Raises LockLost if it was not held."""
        if not self._lease.is_released:
            _run_lease(self._client, self._lease, self._lease.release())

    def __enter__(self) -> "Lock":
        self._lease.use()
        return self

    def __exit__(self, _: object, error: Optional[BaseException], __: object) -> None:
        try:
            self.release()
        except VioletError:
            # The block's own exception must reach the caller.
            if error is None:
                raise
        except BaseException:
            # An interrupt has come before the release began.
            if not self._lease.is_released:
                _start_cleanup(self._client, self._lease, _CLEANUP_WAIT)
            raise


class AsyncLock:
    """A `Lock` for asyncio, which `async with` or `await` acquires."""

    def __init__(self, client: "AsyncClient", lease: _Lease) -> None:
        self._client, self._lease = client, lease

    async def extend(self, ttl: Ttl = None) -> None:
        """As `Lock.extend`."""
        await _await_steps(self._client, self._lease.extend(ttl))

    async def release(self) -> None:
        """As `Lock.release`."""
        if not self._lease.is_released:
            await _await_lease(self._client, self._lease, self._lease.release())

    def __await__(self) -> Generator[Any, None, "AsyncLock"]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> "AsyncLock":
        self._lease.use()
        await _await_lease(self._client, self._lease, self._lease.acquire())
        return self

    async def __aexit__(self, _: object, error: Optional[BaseException], __: object) -> None:
        with contextlib.suppress(*([] if error is None else [VioletError])):
            await self.release()


class _Recomputation:
    """One caller's part in `get_or_set`. The caller that adds the key's marker computes, and the others poll."""

    def __init__(self, key: Text, ttl: Ttl, timeout: Ttl) -> None:
        self.key, self.timeout = _key(key, ITEM_KEY_BYTES_MAX), _required_seconds("timeout", timeout)
        self.ttl = None if ttl is None else _required_seconds("ttl", ttl)
        self.give_up_at = time.perf_counter() + self.timeout

    def marker(self) -> _Lease:
        """It ends early enough that the next recomputer notices within the timeout."""
        key = "violet:recompute:" + hashlib.sha256(self.key).hexdigest()[:32]
        return _Lease(key, max(self.timeout - 3 * _POLL_MAX - _LOCK_ALLOWANCE, self.timeout / 4), 0)

    def take_turn(self, marker: _Lease) -> _Steps[Optional[bytes]]:
        """Follows a miss. Returns the value, or None when this caller has the marker or has waited long enough."""
        for pause in _pauses():
            has_marker = yield from marker.renew(marker.ttl, may_add=True)
            if not has_marker:
                yield pause
            # With the marker, this read sees what the previous recomputer has stored.
            value: Optional[bytes] = yield Op.get(self.key)
            if value is not None or has_marker or self.give_up_at <= time.perf_counter():
                break
        return value

    def store(self, value: Text) -> _Steps[bytes]:
        """A value that was written during the computation may be newer, so it is kept."""
        is_stored = (yield Op.add(self.key, value, ttl=self.ttl)) is not None
        other: Optional[bytes] = None if is_stored else (yield Op.get(self.key))
        return _bytes(value) if other is None else other

    def end(self, marker: _Lease) -> _Steps[None]:
        with contextlib.suppress(VioletError):
            yield from marker.release()


def _run_lease(client: "Client", lease: _Lease, steps: _Steps[Answer]) -> Answer:
    """Runs steps that take or release a lock. If they leave it behind, a thread removes it."""
    try:
        answer = _run_steps(client, steps)
    except BaseException as error:
        _start_cleanup(client, lease, 0 if isinstance(error, VioletError) else _CLEANUP_WAIT)
        raise
    if lease.is_released:
        _start_cleanup(client, lease, 0)
    return answer


def _start_cleanup(client: "Client", lease: _Lease, wait: float) -> None:
    def clean_up() -> None:
        try:
            _run_steps(client, lease.clean_up())
        finally:
            _CLEANUP_THREADS.discard(thread)

    lease.is_released = True
    if lease.needs_cleanup() and len(_CLEANUP_THREADS) < _CLEANUP_THREADS_MAX:
        thread = threading.Thread(target=clean_up, name="violet-lock-cleanup", daemon=True)
        _CLEANUP_THREADS.add(thread)
        # No thread starts while the interpreter ends.
        with contextlib.suppress(RuntimeError):
            thread.start()
            thread.join(wait)


async def _await_lease(client: "AsyncClient", lease: _Lease, steps: _Steps[Answer]) -> Answer:
    """As `_run_lease`, with a task."""
    import asyncio

    def start_cleanup() -> "Set[asyncio.Task[None]]":
        lease.is_released = True
        if not lease.needs_cleanup():
            return set()
        task = asyncio.ensure_future(_await_steps(client, lease.clean_up()))
        _CLEANUP_TASKS.add(task)
        task.add_done_callback(_CLEANUP_TASKS.discard)
        return {task}

    try:
        answer = await _await_steps(client, steps)
    except (Exception, KeyboardInterrupt, asyncio.CancelledError) as error:
        if (cleanup := start_cleanup()) and isinstance(error, asyncio.CancelledError):
            await asyncio.wait(cleanup, timeout=_CLEANUP_WAIT)
        raise
    if lease.is_released:
        start_cleanup()
    return answer


def _run_steps(client: "Client", steps: _Steps[Answer]) -> Answer:
    try:
        step = next(steps)
        while True:
            try:
                result = client._ask(step) if isinstance(step, Op) else time.sleep(step)  # type: ignore[func-returns-value]
            except VioletError as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as end:
        answer: Answer = end.value
        return answer


async def _await_steps(client: "AsyncClient", steps: _Steps[Answer]) -> Answer:
    import asyncio

    try:
        step = next(steps)
        while True:
            try:
                result = await (client._ask(step) if isinstance(step, Op) else asyncio.sleep(step))
            except VioletError as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as end:
        answer: Answer = end.value
        return answer
