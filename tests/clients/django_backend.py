"""Tests what violet_django promises beyond Django's own suite.

DJANGO_SETTINGS_MODULE names the settings of a running cluster.
"""

import asyncio
import multiprocessing
import os
import socket
import tempfile
import time
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

from django.conf import settings
from django.core.cache import CacheKeyWarning, cache, caches
from django.core.exceptions import ImproperlyConfigured

import violet
from violet_django import VioletCache

DEFAULT = settings.CACHES["default"]


def configured(**changes: object) -> VioletCache:
    params = DEFAULT | changes
    return VioletCache(params["LOCATION"], params)


def only_ttl() -> float | None:
    """The TTL of the cache's single key."""
    (key,) = set(cache.client.scan("django:"))
    return cache.client.get_item(key).ttl


class Backend(unittest.TestCase):
    def tearDown(self) -> None:
        cache.clear()

    def test_forms_of_location(self) -> None:
        cache.set("key", 1)
        servers = DEFAULT["LOCATION"]
        with tempfile.TemporaryDirectory() as directory:
            file = Path(directory, "servers.txt")
            file.write_text("\n".join(servers))
            for location in (servers[0], ",".join(servers), "; ".join(servers), tuple(servers), file, str(file)):
                self.assertEqual(configured(LOCATION=location).get("key"), 1)

    def test_get_or_set_has_one_recomputer(self) -> None:
        calls = []

        def compute() -> int:
            calls.append(time.sleep(0.2))
            return -5

        with ThreadPoolExecutor(16) as pool:
            values = set(pool.map(lambda _: cache.get_or_set("key", compute), range(16)))
        self.assertEqual((values, len(calls), cache.incr("key")), ({-5}, 1, -4))

    def test_bad_settings_fail_on_first_use(self) -> None:
        for bad in (configured(LOCATION=""), configured(OPTIONS={"typo": 1}), configured(OPTIONS={"deadline": 0})):
            self.assertRaises(ImproperlyConfigured, bad.incr, "key")

    def test_an_outage_is_not_a_miss(self) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as silent:
            silent.bind(("127.0.0.1", 0))
            down = configured(LOCATION=[silent.getsockname()], OPTIONS={"DEADLINE": 0.05, "MAX_ENTRIES": 1})
            self.assertRaises(violet.TimedOut, down.get, "key")
            self.assertRaises(violet.VioletError, down.get_many, ["a", "b"])
            self.assertEqual(down.set_many({"a": 1, "b": 2}), ["a", "b"])

    def check_misses(self, down: VioletCache) -> None:
        self.assertEqual([down.get("key", 5), down.get_many(["a"]), down.get_or_set("key", 6)], [5, {}, 6])
        self.assertEqual([down.set("key", 1), down.incr("key"), down.delete_many(["a"]), down.clear()], [None] * 4)
        self.assertEqual([down.add("key", 1), down.touch("key"), down.delete("key"), "key" in down], [False] * 4)
        self.assertEqual([down.set_many({"a": 1}), asyncio.run(down.aget("key", 5))], [["a"], 5])

    def test_the_cache_recipe_turns_an_outage_into_misses(self) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as silent:
            silent.bind(("127.0.0.1", 0))
            down = configured(LOCATION=[silent.getsockname()], OPTIONS=settings.CACHES["pages"]["OPTIONS"])
            self.check_misses(down)
            self.assertRaisesRegex(violet.TimedOut, "all servers are down", down.client.get, "key")
        self.assertRaises(ImproperlyConfigured, configured(OPTIONS={"IGNORE_EXCEPTIONS": True, "typo": 1}).get, "key")

    def test_a_failed_first_lookup_is_an_outage(self) -> None:
        with mock.patch("socket.getaddrinfo", side_effect=socket.gaierror(socket.EAI_AGAIN, "no answer")) as look_up:
            for kind in (violet.VioletError, ImproperlyConfigured):
                self.assertRaises(kind, configured(LOCATION="cache.test:1").get, "key")
            with mock.patch("violet_django._LOOKUP_PAUSE_SECONDS", 600):
                self.check_misses(configured(LOCATION="cache.test:1", OPTIONS=settings.CACHES["pages"]["OPTIONS"]))
            self.assertEqual(look_up.call_count, 3)

    def test_threads_share_a_client_that_outlives_close(self) -> None:
        def request(_: int) -> violet.Client:
            cache.incr("count")
            caches.close_all()
            return cache.client

        cache.set("count", 0)
        with ThreadPoolExecutor(4) as threads:
            self.assertEqual(set(threads.map(request, range(100))), {cache.client})
        self.assertEqual(cache.get("count"), 100)

    def test_forks_count_beside_their_parent(self) -> None:
        def count() -> None:
            for _ in range(50):
                cache.incr("count")

        cache.set("count", 0)
        children = [multiprocessing.get_context("fork").Process(target=count) for _ in range(2)]
        for child in children:
            child.start()
        count()
        for child in children:
            child.join()
        self.assertEqual(cache.get("count"), 150)

    def test_async_methods(self) -> None:
        async def use() -> None:
            self.assertEqual(await cache.aset_many({"a": 0, "b": None, "c": 1}), [])
            await asyncio.gather(*(cache.adecr("a") for _ in range(50)))
            await cache.adelete_many(["c"])
            self.assertEqual(await cache.aget_many(iter("abc")), {"a": -50, "b": None})

        asyncio.run(use())

    def test_counters_are_signed_and_keep_their_ttl(self) -> None:
        cache.set("count", 1, 60)
        self.assertEqual([cache.decr("count", 3), cache.get("count"), cache.incr("count", 5)], [-2, -2, 3])
        self.assertLessEqual(only_ttl(), 61)
        cache.set("count", "1")
        self.assertRaises(TypeError, cache.incr, "count")

    def test_values_keep_their_types(self) -> None:
        for value in (True, 1.0, "1", b"1", b"", None, -1, 2**63 - 1, 2**63, -(2**63), -(2**63) - 1):
            cache.set("key", value)
            self.assertEqual(repr(cache.get("key", "missing")), repr(value))

    def test_timeouts(self) -> None:
        for past in (0, -1):
            cache.set_many(dict.fromkeys("abcd", "old"), float("inf"))
            cache.set("a", "new", past)
            cache.set_many({"b": "new"}, past)
            results = [cache.touch("c", past), cache.add("d", "new", past), cache.add("e", "new", past)]
            self.assertEqual((results, cache.get_many("abcde")), ([True, False, True], {"d": "old"}))
        cache.touch("d", None)
        self.assertIsNone(only_ttl())

    def test_long_keys_stay_distinct(self) -> None:
        warnings.simplefilter("ignore", CacheKeyWarning)
        values = {letter * length: length for letter in "ké" for length in range(200, 260)}
        cache.set_many(values)
        self.assertEqual(cache.get_many(values), values)
        cache.clear()
        self.assertEqual(cache.get_many(values), {})

    def test_large_values(self) -> None:
        large, too_large = os.urandom(1_000_000), bytes(violet.LARGE_VALUE_BYTES_MAX)
        cache.set("a", large)
        cache.add("b", large)
        self.assertTrue(cache.get("a") == cache.get("b") == large)
        self.assertRaises(violet.LengthError, cache.set, "a", too_large)
        self.assertEqual(cache.set_many({"b": too_large, "c": large}), ["b"])
        self.assertTrue(cache.get_many("abc") == {"c": large})

    def test_clear_removes_only_its_prefix(self) -> None:
        bare, other = configured(KEY_FUNCTION=lambda key, *_: key), configured(KEY_PREFIX=":1")
        self.addCleanup(other.clear)
        cache.client.set("key", "native")
        other.set("key", "other")
        bare.set("key", "bare")
        self.assertEqual(cache.set_many(dict.fromkeys(range(3000)), version=2), [])
        bare.clear()
        self.assertEqual(cache.get_many(range(3000), version=2), {})
        self.assertEqual([bare.get("key"), other.get("key"), cache.client.get("key")], [None, "other", b"native"])


if __name__ == "__main__":
    unittest.main()
