"""Checks with Python's memcached clients. Arguments: the name of a check, and one or more HOST:PORT."""

import os
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version
from unittest import TestCase

import meta_memcache
import pylibmc
from pymemcache.client.base import Client

CLIENTS, INCREMENTS = 16, 1_000
LONG_KEY = "k" * 250

equal = TestCase().assertEqual


def check_pymemcache(address: str) -> str:
    client = Client(address)
    # Most writes of this client are `noreply`, so each is checked by a read.
    client.set_many({"pym": b"b", LONG_KEY: b""})
    client.add("pym", b"ignored")
    client.append("pym", b"c")
    client.prepend("pym", b"a")
    client.replace("pym-missing", b"ignored")
    equal(client.get_many(["pym", LONG_KEY, "pym-missing"]), {"pym": b"abc", LONG_KEY: b""})
    _, token = client.gets("pym")
    equal([client.cas("pym", b"5", token), client.cas("pym", b"6", token)], [True, False])
    equal([client.incr("pym", 2), client.decr("pym", 9), client.incr("pym-missing", 1)], [7, 0, None])
    client.delete(LONG_KEY)
    client.touch("pym", 1)
    time.sleep(2)
    equal(client.get_many(["pym", LONG_KEY]), {})
    return version("pymemcache")


def check_pylibmc(address: str) -> str:
    for binary in (False, True):
        client = pylibmc.Client([address], binary=binary)
        # The client records the type of a value in its flags.
        values = {"text": "é", "number": 5, "object": {"a": [1]}, LONG_KEY: b"\0\r\n"}
        equal(client.set_multi(values), [])
        equal(client.get_multi([*values, "missing"]), values)
        equal([client.add("text", "x"), client.append("text", "!"), client.get("text")], [False, True, "é!"])
        equal([client.incr("number", 2), client.decr("number", 9), client.touch("number", 60)], [7, 0, True])
        equal([client.delete("text"), client.delete("text"), client.get("text")], [True, False, None])
    return f"{version('pylibmc')}, text and binary"


def connect_meta_memcache(address: str) -> meta_memcache.CacheClient:
    host, port = address.split(":")
    servers = [meta_memcache.ServerAddress(host=host, port=int(port))]
    return meta_memcache.CacheClient.cache_client_from_servers(servers, meta_memcache.connection_pool_factory_builder())


def check_meta_memcache(address: str) -> str:
    client = connect_meta_memcache(address)
    values = {"meta": {"a": [1]}, "meta with spaces é": "text"}
    equal([client.set(key, value, ttl=60) for key, value in values.items()], [True, True])
    equal(list(client.multi_get([*values, "meta-missing"]).values()), [*values.values(), None])
    equal([client.refill("meta", "ignored", ttl=60), client.get("meta", touch_ttl=90)], [False, values["meta"]])
    equal([client.delta_initialize_and_get("meta-count", 2, 5, 60) for _ in range(2)], [5, 7])
    equal([client.touch("meta", 60), client.delete("meta"), client.get("meta")], [True, True, None])
    return version("meta-memcache")


def check_meta_memcache_cas(address: str) -> str:
    client = connect_meta_memcache(address)
    client.set("meta-cas", "old", ttl=60)
    _, token = client.get_cas("meta-cas")
    if token is None:
        sys.exit("the client has dropped the token, so its write would be unconditional; it takes at most 32 bits")
    equal([client.set("meta-cas", value, ttl=60, cas_token=token) for value in ("new", "stale")], [True, False])
    return version("meta-memcache")


def check_meta_memcache_leases(*addresses: str) -> str:
    clients = [connect_meta_memcache(address) for address in addresses]
    first, key = clients[0], "meta-lease"
    lease = meta_memcache.LeasePolicy(miss_retries=100, miss_retry_wait=0.05)
    stale = meta_memcache.StalePolicy(mark_stale_on_deletion_ttl=60, mark_stale_on_cas_mismatch=True)

    def fill(client: meta_memcache.CacheClient) -> object:
        value, token = client.get_or_lease_cas(key, lease)
        if value is None:
            equal(client.set(key, "value", ttl=20, cas_token=token), True)
        return value

    def has_one_winner(read: Callable[[meta_memcache.CacheClient], object], others: str) -> None:
        with ThreadPoolExecutor(len(clients)) as pool:
            equal(Counter(pool.map(read, clients)), {None: 1, others: len(clients) - 1})

    has_one_winner(fill, "value")
    has_one_winner(lambda client: client.get(key, recache_policy=meta_memcache.RecachePolicy(ttl=30)), "value")
    _, old_token = first.get_cas(key)
    equal(first.delete(key, stale_policy=stale), True)
    has_one_winner(lambda client: client.get(key), "value")
    first.set(key, "fresh", ttl=60)
    equal(first.set(key, "late", ttl=60, cas_token=old_token, stale_policy=stale), True)
    has_one_winner(lambda client: client.get(key), "late")
    return "one winner of a miss, a recache and a stale item"


def check_statistics(address: str) -> str:
    client = Client(address)
    # The Prometheus exporter reports a server as down if one of these is missing.
    equal({b"cmd_set", b"cas_hits", b"cas_misses", b"cas_badval"} - client.stats().keys(), set())
    equal(client.stats("settings")[b"tcpport"], int(address.split(":")[1]))
    equal([b"items:1:number" in client.stats("items"), client.stats("slabs")], [True, {b"active_slabs": 0}])
    return "what the Prometheus exporter needs"


def check_large_value(*addresses: str) -> str:
    clients = [Client(address) for address in addresses]
    for writer in clients:
        value = os.urandom(1 << 20)
        equal(writer.set("large", value, noreply=False), True)
        equal([reader.get("large") == value for reader in clients], [True] * len(clients))
    return "written and read through each"


def check_increments(*addresses: str) -> str:
    def count(number: int) -> list[int]:
        client = Client(addresses[number % len(addresses)])
        return [client.incr("counter", 1) for _ in range(INCREMENTS)]

    Client(addresses[0]).set("counter", b"0", noreply=False)
    with ThreadPoolExecutor(CLIENTS) as pool:
        results = {result for results in pool.map(count, range(CLIENTS)) for result in results}
    total = CLIENTS * INCREMENTS
    equal([int(Client(address).get("counter")) for address in addresses], [total] * len(addresses))
    equal(results, set(range(1, total + 1)))
    return f"{CLIENTS} clients x {INCREMENTS:,} = {total:,}, each result once"


CHECKS = {
    "pymemcache": check_pymemcache,
    "pylibmc": check_pylibmc,
    "meta-memcache": check_meta_memcache,
    "meta-memcache CAS": check_meta_memcache_cas,
    "leases": check_meta_memcache_leases,
    "stats": check_statistics,
    "large_value": check_large_value,
    "increments": check_increments,
}

if __name__ == "__main__":
    print(CHECKS[sys.argv[1]](*sys.argv[2:]))
