"""A load through violet.py or redis-py, or through their Django backends. bench.py describes the protocol.

Usage: python_load.py violet|peer SERVERS [django-]VERB VALUE_BYTES CALLERS
The verbs are get, get_many, set, set_many, incr, lock, shared-lock, fill and asyncio.
"""

import asyncio
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, NamedTuple

import redis
import redis.asyncio
from django.core.cache.backends.redis import RedisCache

import violet
from violet_django import VioletCache

KEYS = 100
TTL = 3600
ERRORS = (violet.VioletError, redis.RedisError)
#: One in so many awaits is a write.
WRITE_INTERVAL = 10


class Library(NamedTuple):
    get: Callable[[str], bytes | None]
    get_many: Callable[[list[str]], list[bytes | None]]
    set_many: Callable[[dict[str, bytes]], object]
    get_or_set: Callable[[str, Callable[[], bytes]], bytes]
    delete: Callable[[str], object]
    #: Only the Django backends get these two, and only the others have locks.
    set: Callable[[str, object], object] | None = None
    incr: Callable[[str], int] | None = None
    lock: Callable[[str], AbstractContextManager[object]] | None = None


def open_library(is_violet: bool, servers: str, is_django: bool) -> Library:
    if is_django:
        options = {"TIMEOUT": TTL}
        cache = VioletCache(servers.split(","), options) if is_violet else RedisCache(f"redis://{servers}", options)
        calls = cache.set_many, cache.get_or_set, cache.delete, cache.set, cache.incr
        return Library(cache.get, lambda keys: [*cache.get_many(keys).values()], *calls)
    if is_violet:
        client = violet.Client(servers)
        calls = partial(client.set_many, ttl=TTL), partial(client.get_or_set, ttl=TTL), client.remove
        return Library(client.get, client.get_many, *calls, lock=partial(client.lock, ttl=TTL))
    peer = redis.Redis.from_url(f"redis://{servers}")
    lock = partial(peer.lock, timeout=TTL)

    def set_many(values: dict[str, bytes]) -> None:
        # MSET takes no TTL.
        pipeline = peer.pipeline(transaction=False)
        for key, value in values.items():
            pipeline.set(key, value, ex=TTL)
        pipeline.execute()

    def get_or_set(key: str, compute: Callable[[], bytes]) -> bytes:
        """The usual recipe for one recomputer."""
        if (value := peer.get(key)) is None:
            with lock(f"lock:{key}"):
                if (value := peer.get(key)) is None:
                    peer.set(key, value := compute(), ex=TTL)
        return value

    return Library(peer.get, peer.mget, set_many, get_or_set, peer.delete, lock=lock)


def choose_call(library: Library, verb: str, items: dict[str, bytes]) -> Callable[[str, bytes], object]:
    """The checked call of a verb, for one key and its value."""
    keys, values = list(items), list(items.values())

    def get(key: str, value: bytes) -> None:
        assert library.get(key) == value

    def get_many(*_: object) -> None:
        assert library.get_many(keys) == values

    def fill(key: str, value: bytes) -> None:
        assert library.delete(key)
        assert library.get_or_set(key, lambda: value) == value

    def lock(key: str, _: bytes) -> None:
        with library.lock(f"lock:{key}" if verb == "lock" else "lock"):
            pass

    return {
        "get": get,
        "get_many": get_many,
        "set": library.set,
        "set_many": lambda *_: library.set_many(items),
        "incr": lambda key, _: library.incr(key),
        "lock": lock,
        "shared-lock": lock,
        "fill": fill,
    }[verb]


def call_until(
    library: Library, verb: str, items: dict[str, bytes], ramp_end: float, end: float, first: int
) -> Counter[str]:
    call, entries, calls, failed, steady = choose_call(library, verb, items), list(items.items()), 0, 0, 0
    while time.monotonic() < end:
        calls += 1
        try:
            call(*entries[(first + calls) % KEYS])
            steady += ramp_end <= time.monotonic() < end
        except ERRORS:
            failed += 1
    per_call = KEYS if verb.endswith("_many") else 1
    return Counter(succeeded=(calls - failed) * per_call, failed=failed, steady=steady * per_call)


async def await_until(client: Any, items: dict[str, bytes], end: float, first: int) -> Counter[str]:
    expiry = {"ttl" if isinstance(client, violet.AsyncClient) else "ex": TTL}
    entries, calls, failed = list(items.items()), 0, 0
    while time.monotonic() < end:
        calls += 1
        key, value = entries[(61 * first + calls) % len(entries)]
        try:
            if (first // 2 + calls) % WRITE_INTERVAL == 0:
                await client.set(key, value, **expiry)
            else:
                assert await client.get(key) == value
        except ERRORS:
            failed += 1
    return Counter(succeeded=calls - failed, failed=failed)


async def serve(is_violet: bool, servers: str, style: str, value_bytes: int, callers: int) -> None:
    verb = style.removeprefix("django-")
    library = open_library(is_violet, servers, verb != style)
    # Concurrent writers get more keys, so that they rarely meet on one.
    numbers = range(10 * KEYS if verb == "asyncio" else KEYS)
    items = {f"shop:catalogue:page:{number:024}": b"%*d" % (value_bytes, number) for number in numbers}
    library.set_many(dict.fromkeys(items, 0) if verb == "incr" else items)
    if verb == "asyncio":
        client = violet.AsyncClient(servers) if is_violet else redis.asyncio.Redis.from_url(f"redis://{servers}")
    with ThreadPoolExecutor(callers) as pool:
        while line := await asyncio.to_thread(sys.stdin.readline):
            started = time.monotonic()
            ramp_end, end = started + float(line) / 3, started + float(line)
            if verb == "asyncio":
                counts = await asyncio.gather(*(await_until(client, items, end, first) for first in range(callers)))
            else:
                counts = list(pool.map(partial(call_until, library, verb, items, ramp_end, end), range(callers)))
            total = sum(counts, Counter())
            seconds = time.monotonic() - started
            if callers > 1 and total["steady"]:
                # Report the steady rate: the link idles while the last threads wait for TCP retransmissions.
                seconds = (end - ramp_end) * total["succeeded"] / total["steady"]
            print(total["succeeded"], total["failed"], seconds, flush=True)


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[1] == "violet", *sys.argv[2:4], *map(int, sys.argv[4:])))
