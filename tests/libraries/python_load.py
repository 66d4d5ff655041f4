"""A load through violet.py or redis-py, or through their Django backends. bench.py describes the protocol.

Usage: python_load.py violet|peer SERVERS [django-]get|get_many|set_many|asyncio VALUE_BYTES CALLERS
"""

import asyncio
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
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


def open_library(is_violet: bool, servers: str, is_django: bool) -> Library:
    if is_django:
        cache = VioletCache(servers.split(","), {}) if is_violet else RedisCache(f"redis://{servers}", {})
        return Library(cache.get, lambda keys: [*cache.get_many(keys).values()], partial(cache.set_many, timeout=TTL))
    if is_violet:
        client = violet.Client(servers)
        return Library(client.get, client.get_many, partial(client.set_many, ttl=TTL))
    peer = redis.Redis.from_url(f"redis://{servers}")

    def set_many(values: dict[str, bytes]) -> None:
        # MSET takes no TTL.
        pipeline = peer.pipeline(transaction=False)
        for key, value in values.items():
            pipeline.set(key, value, ex=TTL)
        pipeline.execute()

    return Library(peer.get, peer.mget, set_many)


def call_until(
    library: Library, verb: str, items: dict[str, bytes], ramp_end: float, end: float, first: int
) -> Counter[str]:
    keys, values, calls, failed, steady = list(items), list(items.values()), 0, 0, 0
    while time.monotonic() < end:
        calls += 1
        try:
            if verb == "get":
                place = (first + calls) % KEYS
                assert library.get(keys[place]) == values[place]
            elif verb == "get_many":
                assert library.get_many(keys) == values
            else:
                library.set_many(items)
            steady += ramp_end <= time.monotonic() < end
        except ERRORS:
            failed += 1
    per_call = 1 if verb == "get" else KEYS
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
    library.set_many(items)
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
