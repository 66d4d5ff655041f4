"""A Django cache backend on Violet's native client, which fails over between nodes by itself.

    CACHES = {"default": {"BACKEND": "violet_django.VioletCache", "LOCATION": "10.0.0.1:4410,10.0.0.2:4410"}}

LOCATION is a string or list of HOST:PORT, or the path of a server file. OPTIONS are the keyword arguments of
`violet.Client`, in either case. A call that has no result raises a `violet.VioletError`.

Signed 64-bit integers are stored as Violet's decimal counters, in two's complement, so that one atomic increment
modulo 2**64 serves both directions. All other values are pickled.
"""

# Django is not a dependency of the client, and has no type annotations.
# mypy: disable-error-code="import-not-found, import-untyped", allow-subclassing-any, no-warn-return-any

from __future__ import annotations

import hashlib
import operator
import os
import pickle
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

import violet

__all__ = ["VioletCache"]

#: Django discards a session whose read fails, so the default outlasts a failover by far.
_DEADLINE_SECONDS = 5.0
#: The longest TTL that the client accepts: 1,000 years.
_TTL_SECONDS_MAX = 365_000 * 86_400
#: Fixed, so that applications on different Python versions can share a cache.
_PICKLE_PROTOCOL = 5
#: Counters wrap around here, and the upper half stands for negative numbers.
_COUNTER_MODULUS = 1 << 64
#: Django's options for backends that evict by themselves.
_IGNORED_OPTIONS = ("max_entries", "cull_frequency")

#: One client per configuration. Django creates a cache object per thread or task and closes it after each request,
#: while a client must live on to remember RTTs and dead nodes. Clients are safe across threads and forks.
_clients: dict[str, violet.Client] = {}


class VioletCache(BaseCache):
    """The keys of one KEY_PREFIX in a cluster. `close()` leaves the shared client open."""

    def __init__(self, location: str | os.PathLike[str] | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        options = {name.lower(): value for name, value in params.get("OPTIONS", {}).items()}
        self._options = {name: value for name, value in options.items() if name not in _IGNORED_OPTIONS}
        self._options.setdefault("deadline", _DEADLINE_SECONDS)
        self._location = location.replace(";", ",") if isinstance(location, str) and ":" in location else location
        self._configuration = repr((self._location, sorted(self._options.items())))
        # With a fixed length, no namespace contains another, whatever KEY_PREFIX and KEY_FUNCTION are.
        self._namespace = b"django:%s:" % _digest(str(self.key_prefix).encode())[:12]

    @property
    def client(self) -> violet.Client:
        """The shared client; do not close it. It is created on first use, so `manage.py check` needs no cluster."""
        if self._configuration not in _clients:
            try:
                client = violet.Client(self._location, **self._options)
            except (TypeError, ValueError) as error:
                raise ImproperlyConfigured(f"VioletCache cannot use its LOCATION or OPTIONS: {error}") from error
            # A lock could be left held by a fork, so threads race and the losers discard their clients.
            if _clients.setdefault(self._configuration, client) is not client:
                client.close()
        return _clients[self._configuration]

    def get_backend_timeout(self, timeout: float | None = DEFAULT_TIMEOUT) -> float | None:
        """The TTL in seconds: 0 if the value expires at once, and None if it never does."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else min(max(seconds, 0), _TTL_SECONDS_MAX)

    def get(self, key: object, default: Any = None, version: int | None = None) -> Any:
        """Returns the value, or `default` for a missing key."""
        stored = self.client.get(self._item_key(key, version))
        return default if stored is None else _decode(stored)

    def set(self, key: object, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        """Stores a value. One above 1 MiB deletes the outdated value, and raises `violet.LengthError`."""
        item_key, ttl = self._item_key(key, version), self.get_backend_timeout(timeout)
        if ttl == 0:
            self.client.remove(item_key)
            return
        try:
            self.client.set(item_key, _encode(value), ttl=ttl)
        except violet.LengthError:
            self.client.remove(item_key)
            raise

    def add(self, key: object, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Stores a value only if the key is missing, and returns whether it was."""
        item_key, ttl = self._item_key(key, version), self.get_backend_timeout(timeout)
        if ttl == 0:
            return self.client.get(item_key) is None
        return self.client.add(item_key, _encode(value), ttl=ttl) is not None

    def touch(self, key: object, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Replaces the TTL, and returns whether the key existed."""
        item_key, ttl = self._item_key(key, version), self.get_backend_timeout(timeout)
        return self.client.remove(item_key) if ttl == 0 else self.client.touch(item_key, ttl)

    def delete(self, key: object, version: int | None = None) -> bool:
        """Removes a key, and returns whether it existed."""
        return self.client.remove(self._item_key(key, version))

    def incr(self, key: object, delta: int = 1, version: int | None = None) -> int:
        """Adds atomically and keeps the TTL. A missing key is a ValueError, and a non-integer a TypeError."""
        try:
            counter = self.client.increment(self._item_key(key, version), operator.index(delta) % _COUNTER_MODULUS)
        except violet.Refused as error:
            if error.status == violet.CONFLICT:
                raise TypeError(f"the cached value of {key!r} is not a 64-bit integer") from error
            raise
        if counter is None:
            raise ValueError(f"the cache has no key {key!r}")
        return _signed(counter)

    def get_many(self, keys: Iterable[object], version: int | None = None) -> dict[Any, Any]:
        """Returns the keys that exist, with their values."""
        keys = list(keys)
        values = self.client.get_many([self._item_key(key, version) for key in keys])
        return {key: _decode(stored) for key, stored in zip(keys, values) if stored is not None}

    def set_many(
        self, data: Mapping[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """As `set` for each entry, but returns the keys that failed instead of raising their errors."""
        ttl = self.get_backend_timeout(timeout)
        operations: list[violet.Op[Any]] = []
        too_long = set()
        for key, value in data.items():
            item_key, stored = self._item_key(key, version), _encode(value)
            if len(stored) > violet.LARGE_VALUE_BYTES_MAX:
                too_long.add(key)
            is_removed = ttl == 0 or key in too_long
            operations.append(violet.Op.remove(item_key) if is_removed else violet.Op.set(item_key, stored, ttl=ttl))
        results = zip(data, self.client.batch(operations))
        return [key for key, result in results if key in too_long or isinstance(result, violet.VioletError)]

    def delete_many(self, keys: Iterable[object], version: int | None = None) -> None:
        """Removes the keys in batches."""
        self.client.remove_many([self._item_key(key, version) for key in keys])

    def clear(self) -> None:
        """Removes the keys of this KEY_PREFIX in all versions, and no others. The nodes must allow scans."""
        for page in self.client.scan_pages(self._namespace):
            self.client.remove_many(page.keys)

    # The other async methods are inherited. These four would lose increments or take one round trip per key.

    async def aincr(self, key: object, delta: int = 1, version: int | None = None) -> int:
        """Runs `incr` outside the event loop."""
        return await sync_to_async(self.incr)(key, delta, version)

    async def aget_many(self, keys: Iterable[object], version: int | None = None) -> dict[Any, Any]:
        """Runs `get_many` outside the event loop."""
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Runs `set_many` outside the event loop."""
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[object], version: int | None = None) -> None:
        """Runs `delete_many` outside the event loop."""
        await sync_to_async(self.delete_many)(keys, version)

    def _item_key(self, key: object, version: int | None) -> bytes:
        """The key in the cluster. Only those that end in a digest have the maximum length, so none can collide."""
        whole = self._namespace + str(self.make_and_validate_key(key, version)).encode(errors="surrogatepass")
        if len(whole) < violet.ITEM_KEY_BYTES_MAX:
            return whole
        digest = _digest(whole)
        return whole[: violet.ITEM_KEY_BYTES_MAX - len(digest)] + digest


def _digest(data: bytes) -> bytes:
    return hashlib.sha256(data).hexdigest().encode()


def _signed(counter: int) -> int:
    return counter if counter < _COUNTER_MODULUS // 2 else counter - _COUNTER_MODULUS


def _encode(value: object) -> bytes:
    # Booleans and enums must keep their types.
    if type(value) is int and _signed(value % _COUNTER_MODULUS) == value:
        return b"%d" % (value % _COUNTER_MODULUS)
    return pickle.dumps(value, _PICKLE_PROTOCOL)


def _decode(stored: bytes) -> Any:
    return _signed(int(stored)) if stored.isdigit() else pickle.loads(stored)
