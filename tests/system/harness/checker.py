"""Decides whether a reply is one that docs/internals/failure-model.md allows. It does no I/O and reads no clock."""

import math
import threading
from dataclasses import dataclass

# An item may be readable for so long after its expiry.
EXPIRY_LAG_SECONDS = 0.1
# Expiry is stored in whole milliseconds, on the nodes' estimate of each other's clocks.
CLOCK_ERROR_SECONDS = 0.01


class Violation(Exception):
    """A broken promise."""


@dataclass(frozen=True, kw_only=True)
class Promises:
    """What differs between the clusters that are checked."""

    linearizable: bool = False
    evicts: bool = False
    # A write without a reply may still overtake the writes that start within so many seconds after it.
    in_doubt_seconds: float = 0


@dataclass(eq=False)
class Write:
    """A write, or a removal if `size` is None. It takes effect between `start` and `end`, or never."""

    number: int
    size: int | None
    start: float = 0.0
    end: float = math.inf
    ttl: float = math.inf


class Register:
    """The states that a key may have. One thread writes and reads the key; another may check a snapshot."""

    def __init__(self, key: str, promises: Promises) -> None:
        self.key, self.promises, self.writes = key, promises, 0
        self._current = Write(0, None)
        self._in_doubt: list[Write] = []
        self._since_snapshot: list[Write] | None = None
        self._lock = threading.Lock()

    @classmethod
    def preloaded(cls, key: str, size: int) -> "Register":
        """A key whose `initial_value` was acknowledged before any other request, in a cluster that does not evict."""
        register = cls(key, Promises())
        register._current = Write(0, size, end=0)
        return register

    def value(self, write: Write) -> bytes:
        """The value of a write: its key and number, repeated."""
        return _value(self.key, write.number, write.size or 0)

    def begin(self, size: int | None, now: float, ttl: float = math.inf) -> Write:
        """Records a write before it is sent."""
        with self._lock:
            self.writes += 1
            write = Write(self.writes, size, now, ttl=ttl)
            self._in_doubt.append(write)
            if self._since_snapshot is not None:
                self._since_snapshot.append(write)
            return write

    def finish(self, write: Write, now: float, acknowledged: bool) -> None:
        """Records the outcome of a write."""
        with self._lock:
            write.end = now if acknowledged else now + self.promises.in_doubt_seconds
            if acknowledged:
                self._current = write
                self._in_doubt = [other for other in self._in_doubt if other is not write and write.start < other.end]

    def check_read(self, value: bytes | None, start: float, end: float, must_expire: bool = True) -> None:
        """Checks the result of a read that ran from `start` to `end`."""
        with self._lock:
            write = self._explain([self._current, *self._in_doubt], value, end)
            overdue = start - (write.end + write.ttl)
            if value is not None and must_expire and overdue > EXPIRY_LAG_SECONDS + CLOCK_ERROR_SECONDS:
                raise Violation(f"late expiry: {self.key} was readable {overdue:.3f} s after {write} expired")
            if self.promises.linearizable and value is None:
                self._current = Write(write.number, None)
            elif self.promises.linearizable:
                self._current = write
                self._in_doubt = [other for other in self._in_doubt if other is not write]

    def begin_snapshot(self) -> None:
        """A snapshot that starts now must hold the present state or a later one."""
        with self._lock:
            self._since_snapshot = [self._current, *self._in_doubt]

    def check_snapshot(self, value: bytes | None, end: float) -> None:
        """Checks the key's value in a snapshot that ended at `end`. It may include expired items."""
        with self._lock:
            allowed, self._since_snapshot = self._since_snapshot or [], None
            self._explain(allowed, value, end)

    def _explain(self, allowed: list[Write], value: bytes | None, end: float) -> Write:
        """Finds the write that accounts for a result. `allowed` begins with the last one known to be applied."""
        for write in allowed:
            if value is None:
                if write.size is None or self.promises.evicts or write.start + write.ttl - CLOCK_ERROR_SECONDS <= end:
                    return write
            elif write.size is not None and value == self.value(write):
                return write
        if value is None:
            kind = "lost write" if allowed[0].ttl == math.inf else "early expiry"
            raise Violation(f"{kind}: {self.key} is missing at {end:.3f}; allowed: {allowed}")
        number = value.partition(b"@")[0]
        is_ours = number.isdigit() and len(number) < 20 and value == self.value(Write(int(number), len(value)))
        if not is_ours or any(write.size is not None and write.number == int(number) for write in allowed):
            kind = "wrong value"
        else:
            kind = "resurrected key" if allowed[0].size is None else "stale read"
        raise Violation(f"{kind}: {self.key} has {value[:24]!r} ({len(value)} bytes) at {end:.3f}; allowed: {allowed}")


class Counter:
    """A counter that starts at 1 and grows by 1. Several threads may share it in a linearizable mode."""

    def __init__(self, key: str, promises: Promises) -> None:
        self.key, self.promises = key, promises
        self.attempted = 0
        # The least value that the counter can have now.
        self.floor = 0
        self._numbers: set[int] = set()
        self._lock = threading.Lock()

    def begin(self) -> int:
        """Records an increment before it is sent. Returns the floor, which its result must exceed."""
        with self._lock:
            self.attempted += 1
            return self.floor

    def check_increment(self, number: int | None, floor: int) -> None:
        """Checks the result of an increment."""
        with self._lock:
            if number in self._numbers:
                raise Violation(f"duplicate number: {self.key} returned {number} twice")
            if number is None or not floor < number <= self.attempted:
                raise Violation(f"wrong count: {self.key} returned {number}; allowed: {floor + 1} to {self.attempted}")
            self._numbers.add(number)
            self.floor = max(self.floor, number)

    def check_read(self, value: bytes | None, floor: int) -> None:
        """Checks a value whose read began when the counter was at least `floor`."""
        if value is None and (self.promises.evicts or floor == 0):
            return
        if value is None or not value.isdigit() or not floor <= int(value) <= self.attempted:
            raise Violation(f"wrong count: {self.key} is {value!r}; allowed: {floor} to {self.attempted}")


def initial_value(key: str, size: int) -> bytes:
    """The value with which a tool fills a key for `Register.preloaded`."""
    return _value(key, 0, size)


def _value(key: str, number: int, size: int) -> bytes:
    unit = f"{number}@{key};".encode()
    size = max(size, len(unit))
    return (unit * (size // len(unit) + 1))[:size]
