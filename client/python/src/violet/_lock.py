# SPDX-License-Identifier: MIT OR Apache-2.0
"""Locks, and the turn to recompute a cached value. Their steps are generators, which both clients run."""

import contextlib
import hashlib
import math
import os
import time
from typing import TYPE_CHECKING, Any, Generator, Optional, Union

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


def _pauses() -> Generator[float, None, None]:
    pause = _POLL_MIN
    while True:
        yield _RANDOM.uniform(pause / 2, pause)
        pause = min(2 * pause, _POLL_MAX)


def _required_seconds(name: str, duration: Ttl) -> float:
    if duration is None:
        raise ValueError(f"{name} is required, because it frees the key if this process dies")
    try:
        return _ttl_ms(duration) / 1000
    except (TypeError, ValueError):
        raise ValueError(f"{name} is {duration!r}; it must be a positive number of seconds, or a timedelta") from None


class _Lease:
    """One acquisition of a lock. Its random value tells whether an unanswered write was executed."""

    def __init__(self, key: Text, ttl: Ttl, timeout: Ttl) -> None:
        self.key, self.ttl = _key(key, ITEM_KEY_BYTES_MAX), _required_seconds("ttl", ttl)
        self.timeout = math.inf if timeout is None else _required_seconds("timeout", timeout) if timeout else 0.0
        self.owner = os.urandom(16).hex().encode()
        self.token: Optional[int] = None
        self.held_until = -math.inf
        # The stored token may differ from `token`, because a write was not answered.
        self.is_in_doubt = False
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
        if self.is_released:
            return
        self.is_released, was_valid, may_have_held = True, time.perf_counter() < self.held_until, False
        try:
            for _ in range(_LOCK_WRITES_MAX):
                if self.token is None:
                    break
                try:
                    if (yield Op.remove_item(self.key, self.token)):
                        return
                except _UNANSWERED:
                    self.is_in_doubt = may_have_held = True
                yield from self.find_token()
        except _UNANSWERED:
            # The TTL frees it.
            may_have_held = True
        finally:
            self.token = None
        # It may also have expired while the removal was under way.
        if not (was_valid and (may_have_held or self.held_until <= time.perf_counter())):
            raise LockLost("the lock had expired or was removed before its release")

    def renew(self, ttl: float, may_add: bool) -> _Steps[bool]:
        """Returns whether the lock is now held for at least `ttl`."""
        if self.token is None and not may_add:
            return False
        allowance = _LOCK_ALLOWANCE
        for _ in range(_LOCK_WRITES_MAX):
            started = time.perf_counter()
            self.held_until = min(self.held_until, started + ttl)
            token = yield from self.write(ttl + allowance)
            if token is None:
                yield from self.find_token()
                if self.token is None:
                    return False
                continue
            self.token, self.held_until = token, started + ttl + allowance
            if time.perf_counter() - started <= allowance:
                return True
            allowance *= 2
        raise TimedOut("the writes of the lock were too slow")

    def write(self, ttl: float) -> _Steps[Optional[int]]:
        was_in_doubt, self.is_in_doubt = self.is_in_doubt, True
        token: Optional[int] = None
        with contextlib.suppress(*_UNANSWERED):
            if self.token is None:
                token = yield Op.add(self.key, self.owner, ttl=ttl)
            else:
                token = (yield Op.cas(self.key, self.owner, self.token, ttl=ttl)).token
            self.is_in_doubt = was_in_doubt
        return token

    def find_token(self) -> _Steps[None]:
        """Follows a write that has failed or was not answered."""
        item = (yield Op.get_item(self.key)) if self.is_in_doubt else None
        self.token = item.token if item is not None and item.value == self.owner else None


class Lock:
    """A held lock; see `Client.lock`. The end of a `with` block releases it."""

    def __init__(self, client: "Client", lease: _Lease) -> None:
        self._client, self._lease = client, lease

    def extend(self, ttl: Ttl = None) -> None:
        """Holds the lock for `ttl` from now, by default for its original TTL. Raises LockLost if it is not held."""
        _run_steps(self._client, self._lease.extend(ttl))

    def release(self) -> None:
        """Frees the lock, or leaves that to its TTL if no server answers. Raises LockLost if it was not held."""
        _run_steps(self._client, self._lease.release())

    def __enter__(self) -> "Lock":
        self._lease.use()
        return self

    def __exit__(self, _: object, error: Optional[BaseException], __: object) -> None:
        # The block's own exception must reach the caller.
        with contextlib.suppress(*([] if error is None else [VioletError])):
            self.release()


class AsyncLock:
    """A `Lock` for asyncio, which `async with` or `await` acquires."""

    def __init__(self, client: "AsyncClient", lease: _Lease) -> None:
        self._client, self._lease = client, lease

    async def extend(self, ttl: Ttl = None) -> None:
        """As `Lock.extend`."""
        await _await_steps(self._client, self._lease.extend(ttl))

    async def release(self) -> None:
        """As `Lock.release`."""
        await _await_steps(self._client, self._lease.release())

    def __await__(self) -> Generator[Any, None, "AsyncLock"]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> "AsyncLock":
        self._lease.use()
        await _await_steps(self._client, self._lease.acquire())
        return self

    async def __aexit__(self, _: object, error: Optional[BaseException], __: object) -> None:
        with contextlib.suppress(*([] if error is None else [VioletError])):
            await self.release()


class _Recomputation:
    """One caller's part in `get_or_set`. The caller that adds the key's marker computes, and the others poll."""

    def __init__(self, key: Text, ttl: Ttl, timeout: Ttl) -> None:
        self.key, self.timeout = _key(key, ITEM_KEY_BYTES_MAX), _required_seconds("timeout", timeout)
        self.ttl = None if ttl is None else _required_seconds("ttl", ttl)
        self.token: Optional[int] = None

    def marker(self) -> str:
        return "violet:recompute:" + hashlib.sha256(self.key).hexdigest()[:32]

    def find(self) -> _Steps[Optional[bytes]]:
        """Returns the value, or None when it is this caller's turn to compute it."""
        pauses = _pauses()
        while True:
            # With the marker, this read sees what the previous recomputer has stored.
            value: Optional[bytes] = yield Op.get(self.key)
            if value is not None or self.token is not None:
                return value
            # The marker ends early enough that the next recomputer and its waiters notice within the timeout.
            self.token = yield Op.add(self.marker(), b"", ttl=max(self.timeout - 3 * _POLL_MAX, self.timeout / 2))
            if self.token is None:
                yield next(pauses)

    def store(self, value: Text) -> _Steps[bytes]:
        """A value that was written during the computation may be newer, so it is kept."""
        is_stored = (yield Op.add(self.key, value, ttl=self.ttl)) is not None
        other: Optional[bytes] = None if is_stored else (yield Op.get(self.key))
        return _bytes(value) if other is None else other

    def end(self) -> _Steps[None]:
        # After a failure, the marker's TTL ends the turn.
        with contextlib.suppress(VioletError):
            if self.token is not None:
                yield Op.remove_item(self.marker(), self.token)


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
