"""A Django cache backend on Violet's native client, which fails over between nodes by itself.

    CACHES = {"default": {"BACKEND": "violet_django.VioletCache", "LOCATION": "10.0.0.1:4410,10.0.0.2:4410"}}

LOCATION is a string or list of HOST:PORT, or the path of a server file. OPTIONS are the keyword arguments of
`violet.Client`, in either case. A call that has no result raises a `violet.VioletError`. With the further option
IGNORE_EXCEPTIONS, as in django-redis, a read misses instead, and a write reports that it did nothing.

Signed 64-bit integers are stored as Violet's decimal counters, in two's complement, so that one atomic increment
modulo 2**64 serves both directions. All other values are pickled.

`DualWriteCache` writes to another backend and to Violet, while a site moves in.
"""

# Django is not a dependency of the client, and has no type annotations.
# mypy: disable-error-code="import-not-found, import-untyped", allow-subclassing-any, no-warn-return-any

from __future__ import annotations

import functools
import hashlib
import logging
import operator
import os
import pickle
import re
import socket
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Callable, TypeVar, cast
from urllib.parse import urlsplit

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

import violet

__all__ = ["DualWriteCache", "VioletCache"]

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
#: With `fail_fast`, the seconds after a failed first lookup in which calls fail without another.
_LOOKUP_PAUSE_SECONDS = 1.0
#: A slow resolver gets a pause of so many times its delay, so that it takes little of a worker's time.
_LOOKUP_PAUSE_FACTOR = 4
#: How often a dual write copies a key that keeps changing, and how often it sends a write that Violet did not answer.
_COPIES_MAX, _ATTEMPTS_MAX = 16, 3
_MISSING = object()

_LOGGER = logging.getLogger("violet.django")
_Method = TypeVar("_Method", bound=Callable[..., Any])

#: One client per configuration. Django creates a cache object per thread or task and closes it after each request,
#: while a client must live on to remember RTTs and dead nodes. Clients are safe across threads and forks.
_clients: dict[str, violet.Client] = {}
#: For a configuration whose names have never resolved: when to try again, and the last error.
_failed_lookups: dict[str, tuple[float, str]] = {}


class _LookupFailed(violet.VioletError, ImproperlyConfigured):
    """No name of LOCATION resolves, which can be an outage as well as a typo."""


def _on_ignored_error(result: object) -> Callable[[_Method], _Method]:
    """Makes a method return this result in place of an error that the cache ignores."""

    def decorate(method: _Method) -> _Method:
        @functools.wraps(method)
        def guarded(cache: VioletCache, *arguments: Any, **keywords: Any) -> Any:
            try:
                return method(cache, *arguments, **keywords)
            except violet.VioletError as error:
                cache._raise_unless_ignored(error)
                return result

        return cast(_Method, guarded)

    return decorate


class VioletCache(BaseCache):
    """The keys of one KEY_PREFIX in a cluster. `close()` leaves the shared client open."""

    def __init__(self, location: str | os.PathLike[str] | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        options = {name.lower(): value for name, value in params.get("OPTIONS", {}).items()}
        self._ignores_errors = bool(options.pop("ignore_exceptions", False))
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
            client = self._new_client()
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
        try:
            stored = self.client.get(self._item_key(key, version))
        except violet.VioletError as error:
            self._raise_unless_ignored(error)
            return default
        return default if stored is None else _decode(stored)

    @_on_ignored_error(None)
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

    @_on_ignored_error(False)
    def add(self, key: object, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Stores a value only if the key is missing, and returns whether it was."""
        item_key, ttl = self._item_key(key, version), self.get_backend_timeout(timeout)
        if ttl == 0:
            return self.client.get(item_key) is None
        return self.client.add(item_key, _encode(value), ttl=ttl) is not None

    @_on_ignored_error(False)
    def touch(self, key: object, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Replaces the TTL, and returns whether the key existed."""
        item_key, ttl = self._item_key(key, version), self.get_backend_timeout(timeout)
        return self.client.remove(item_key) if ttl == 0 else self.client.touch(item_key, ttl)

    @_on_ignored_error(False)
    def delete(self, key: object, version: int | None = None) -> bool:
        """Removes a key, and returns whether it existed."""
        return self.client.remove(self._item_key(key, version))

    @_on_ignored_error(None)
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

    def get_or_set(
        self, key: object, default: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """One caller of all processes runs a callable `default`, and the others wait up to 10 s for its value."""
        ttl = self.get_backend_timeout(timeout)
        if ttl == 0 or not callable(default):
            return super().get_or_set(key, default, timeout, version)
        computed, is_computing = _MISSING, False

        def compute() -> bytes:
            nonlocal computed, is_computing
            is_computing = True
            computed, is_computing = default(), False
            return _encode(computed)

        try:
            return _decode(self.client.get_or_set(self._item_key(key, version), compute, ttl=ttl))
        except violet.VioletError as error:
            if is_computing:
                raise
            self._raise_unless_ignored(error)
        return default() if computed is _MISSING else computed

    def get_many(self, keys: Iterable[object], version: int | None = None) -> dict[Any, Any]:
        """Returns the keys that exist, with their values."""
        keys = list(keys)
        try:
            values = self.client.get_many([self._item_key(key, version) for key in keys])
        except violet.VioletError as error:
            self._raise_unless_ignored(error)
            values = error.results if isinstance(error, violet.SomeFailed) else []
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
        try:
            results = zip(data, self.client.batch(operations))
        except violet.VioletError as error:
            self._raise_unless_ignored(error)
            return list(data)
        return [key for key, result in results if key in too_long or isinstance(result, violet.VioletError)]

    @_on_ignored_error(None)
    def delete_many(self, keys: Iterable[object], version: int | None = None) -> None:
        """Removes the keys in batches."""
        self.client.remove_many([self._item_key(key, version) for key in keys])

    @_on_ignored_error(None)
    def clear(self) -> None:
        """Removes the keys of this KEY_PREFIX in all versions, and no others. The nodes must allow scans."""
        for page in self.client.scan_pages(self._namespace):
            self.client.remove_many(page.keys)

    # The other async methods are inherited. These would lose increments, recompute in each caller, or take one round
    # trip per key.

    async def aget_or_set(
        self, key: object, default: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """Runs `get_or_set` on a thread of its own, because it may wait."""
        return await sync_to_async(self.get_or_set, thread_sensitive=False)(key, default, timeout, version)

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

    def _new_client(self) -> violet.Client:
        retry_at, message = _failed_lookups.get(self._configuration, (0.0, ""))
        started_at = time.monotonic()
        if message and started_at < retry_at:
            raise _LookupFailed(message)
        try:
            return violet.Client(self._location, **self._options)
        except (TypeError, ValueError) as error:
            message = f"VioletCache cannot use its LOCATION or OPTIONS: {error}"
            if not isinstance(error.__cause__, socket.gaierror):
                raise ImproperlyConfigured(message) from error
            if self._options.get("fail_fast"):
                now = time.monotonic()
                pause = max(_LOOKUP_PAUSE_SECONDS, _LOOKUP_PAUSE_FACTOR * (now - started_at))
                _failed_lookups[self._configuration] = now + pause, message
            raise _LookupFailed(message) from error

    def _raise_unless_ignored(self, error: violet.VioletError) -> None:
        # A value that is too long is the application's mistake, which no recovery of the cluster will end.
        if not self._ignores_errors or isinstance(error, violet.LengthError):
            raise error
        _LOGGER.debug("ignored an error: %s", error)

    def _item_key(self, key: object, version: int | None) -> bytes:
        """The key in the cluster. Only those that end in a digest have the maximum length, so none can collide."""
        whole = self._namespace + str(self.make_and_validate_key(key, version)).encode(errors="surrogatepass")
        if len(whole) < violet.ITEM_KEY_BYTES_MAX:
            return whole
        digest = _digest(whole)
        return whole[: violet.ITEM_KEY_BYTES_MAX - len(digest)] + digest


class DualWriteCache(BaseCache):
    """Writes to an old cache, which decides each result, and then copies the key to a `VioletCache`.

    OPTIONS has the aliases of both as OLD and NEW, and as READ_FROM the one that serves reads.
    """

    def __init__(self, _: object, params: dict[str, Any]) -> None:
        super().__init__(params)
        options = params.get("OPTIONS", {})
        old, new, source = (options.get(name) for name in ("OLD", "NEW", "READ_FROM"))
        if not {old, new} <= settings.CACHES.keys() or source not in (old, new):
            raise ImproperlyConfigured("DualWriteCache needs the aliases OLD and NEW, and one of them as READ_FROM")
        self._old, self._new, self._source = caches[old], caches[new], caches[source]
        self._backend, location = settings.CACHES[old]["BACKEND"].lower(), settings.CACHES[old].get("LOCATION", "")
        self._servers = re.split("[;,]", location) if isinstance(location, str) else list(location)
        if not isinstance(self._new, VioletCache) or self._old.make_key("key") != self._new.make_key("key"):
            raise ImproperlyConfigured("NEW must be a VioletCache with the KEY_PREFIX, VERSION and KEY_FUNCTION of OLD")
        if "redis" in self._backend and len(self._servers) > 1:
            raise ImproperlyConfigured("a replica's reads may be outdated; give OLD only the LOCATION of the primary")
        if getattr(self._old, "_ignore_exceptions", False) or getattr(self._old, "_options", {}).get("ignore_exc"):
            raise ImproperlyConfigured("an outage of OLD would delete keys in NEW; stop ignoring the errors of OLD")
        self.version, self.default_timeout = self._old.version, self._old.default_timeout

    def get(self, key: object, default: Any = None, version: int | None = None) -> Any:
        """Reads from READ_FROM."""
        return self._source.get(key, default, version=version)

    def get_many(self, keys: Iterable[object], version: int | None = None) -> dict[Any, Any]:
        """Reads from READ_FROM."""
        return self._source.get_many(keys, version=version)

    def set(self, key: object, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        """Stores a value in both."""
        try:
            self._old.set(key, value, self._timeout(timeout), version=version)
        except Exception:
            # Memcached removes the former value when it refuses a new one.
            self._copy(key, version, _MISSING)
            raise
        self._copy(key, version, self._timeout(timeout))

    def add(self, key: object, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Stores a value in both, if the old cache lacks the key."""
        if is_added := self._old.add(key, value, self._timeout(timeout), version=version):
            self._copy(key, version, self._timeout(timeout))
        return is_added

    def touch(self, key: object, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Replaces the TTL in both."""
        existed = self._old.touch(key, self._timeout(timeout), version=version)
        self._copy(key, version, self._timeout(timeout))
        return existed

    def incr(self, key: object, delta: int = 1, version: int | None = None) -> int:
        """Adds atomically in the old cache, and copies the result."""
        try:
            return self._old.incr(key, delta, version=version)
        finally:
            self._copy(key, version, _MISSING)

    async def aincr(self, key: object, delta: int = 1, version: int | None = None) -> int:
        """Runs `incr` outside the event loop."""
        return await sync_to_async(self.incr)(key, delta, version)

    def delete(self, key: object, version: int | None = None) -> bool:
        """Removes a key from both. Violet comes first too, so that its outage cannot leave the key only there."""
        self._write(self._new._item_key(key, version), None, None)
        existed = self._old.delete(key, version=version)
        self._copy(key, version, _MISSING)
        return bool(existed)

    def clear(self) -> None:
        """Clears both."""
        self._old.clear()
        self._new.clear()

    def _timeout(self, timeout: float | None) -> float | None:
        return self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout

    def _copy(self, key: object, version: int | None, timeout: Any) -> None:
        """Copies until a later read of the old cache finds the same. Concurrent writers thus leave both equal."""
        item_key, copied = self._new._item_key(key, version), _MISSING
        for _ in range(_COPIES_MAX):
            value = self._old.get(key, _MISSING, version=version)
            stored = None if value is _MISSING else _encode(value)
            if stored == copied:
                return
            if stored is not None and (timeout is _MISSING or copied is not _MISSING):
                timeout = self._remaining_ttl(key, version)
            self._write(item_key, stored, None if stored is None else self._new.get_backend_timeout(timeout))
            copied = stored

    def _write(self, item_key: bytes, stored: bytes | None, ttl: float | None) -> None:
        for attempts_left in reversed(range(_ATTEMPTS_MAX)):
            try:
                if stored is None or ttl == 0 or len(stored) > violet.LARGE_VALUE_BYTES_MAX:
                    self._new.client.remove(item_key)
                else:
                    self._new.client.set(item_key, stored, ttl=ttl)
                return
            except (violet.TimedOut, violet.Overloaded):
                if not attempts_left:
                    raise

    def _remaining_ttl(self, key: object, version: int | None) -> float | None:
        """Django's interface has no call for it, so this asks each kind of backend in its own way."""
        name = str(self._old.make_key(key, version=version))
        if hasattr(self._old, "ttl"):
            return self._old.ttl(key, version=version)
        if "redis" in self._backend:
            ttl_ms = self._old._cache.get_client(name, write=True).pttl(name)
            return None if ttl_ms == -1 else ttl_ms / 1000
        for server in self._servers if "memcache" in self._backend else []:
            with _connect_to_memcached(server.strip()) as connection, connection.makefile("rb") as replies:
                connection.sendall(b"mg %s t u\r\n" % name.encode())
                if found := re.match(rb"HD t(-?\d+)", replies.readline()):
                    return None if found[1] == b"-1" else int(found[1])
        return self.default_timeout


def _connect_to_memcached(server: str) -> socket.socket:
    if server.startswith(("unix:", "/")):
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(server[server.index("/") :])
        return connection
    parts = urlsplit("//" + server)
    return socket.create_connection((parts.hostname, parts.port or 11211), _DEADLINE_SECONDS)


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
