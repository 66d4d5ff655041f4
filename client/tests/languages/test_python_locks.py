"""Locks and `get_or_set` against real nodes: `violet cluster … -- python3 -m unittest test_python_locks`."""

import asyncio
import math
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from test_python_cluster import WAITS
from test_violet import KEY_FILE, SERVERS, violet


class Faulty(violet.Client):
    """Each write takes the next of `faults`: "lost" times out unsent, "mute" after its execution, "slow" is late,
    and "interrupted" raises KeyboardInterrupt after its execution."""

    def __init__(self):
        super().__init__(SERVERS, WAITS, client_key_file=KEY_FILE)
        self.faults, self.is_down = [], False

    def _ask(self, operation):
        fault = self.faults.pop(0) if operation._is_write and self.faults else None
        if fault == "lost" or self.is_down:
            raise violet.TimedOut("lost")
        result = super()._ask(operation)
        if fault == "mute":
            raise violet.TimedOut("mute")
        if fault == "interrupted":
            raise KeyboardInterrupt
        if fault == "slow":
            time.sleep(2)
        return result


@unittest.skipUnless(SERVERS, "no cluster: VIOLET_SERVERS is not set")
class Locks(unittest.TestCase):
    def setUp(self):
        self.client, self.key = Faulty(), uuid.uuid4().hex

    def tearDown(self):
        # A cleanup that outlived its test would advance the virtual clock of a later one.
        self.client.is_down, self.client.faults = False, []
        self.client.close()
        for cleanup in list(violet._CLEANUP_THREADS):
            cleanup.join()

    def test_holders_exclude_each_other(self):
        def add_one(_):
            with self.client.lock(self.key, ttl=600, timeout=None):
                self.client.set(self.key + "n", str(int(self.client.get(self.key + "n") or 0) + 1))

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(add_one, range(40)))
        self.assertEqual(self.client.get_many([self.key, self.key + "n"]), [None, b"40"])

    def test_unanswered_writes_are_resolved(self):
        for fault in "mute", "lost":
            self.client.faults = [fault]
            lock = self.client.lock(self.key, ttl=600, timeout=0 if fault == "mute" else 600)
            self.client.faults = [fault]
            lock.extend(6_000)
            self.assertGreater(self.client.get_item(self.key).ttl, 3_000)
            self.client.faults = [fault]
            lock.release()
            self.assertIsNone(self.client.get(self.key))

    def test_a_slow_add_is_renewed(self):
        self.client.faults = ["slow", None]
        with self.client.lock(self.key, ttl=600):
            self.assertEqual(self.client.faults, [])

    def test_writes_that_never_succeed_end_in_a_timeout(self):
        with self.client.lock(self.key, ttl=600) as lock:
            self.client.faults = ["lost"] * 9
            self.assertRaises(violet.TimedOut, lock.extend)
            self.assertEqual(self.client.faults, ["lost"])

    def test_another_holder_is_left_alone(self):
        for fault in None, "lost":
            lock = self.client.lock(self.key + str(fault))
            self.client.set(self.key + str(fault), "other")
            self.client.faults = [fault]
            self.assertRaises(violet.LockLost, lock.extend)
            self.assertRaises(violet.LockLost, lock.release)
            self.assertRaises(violet.LockTimeout, self.client.lock, self.key + str(fault), ttl=30, timeout=0.01)
            self.assertEqual(self.client.get(self.key + str(fault)), b"other")

    def test_a_block_reports_a_lost_lock_unless_it_has_failed_itself(self):
        with self.assertRaises(violet.LockLost), self.client.lock(self.key):
            self.client.remove(self.key)
        with self.assertRaises(KeyError), self.client.lock(self.key) as lock:
            self.client.remove(self.key)
            raise KeyError
        self.assertRaises(RuntimeError, lock.__enter__)

    def test_a_lock_that_expires_during_its_release_was_not_lost(self):
        lock = self.client.lock(self.key, ttl=600)
        self.client.remove(self.key)
        with mock.patch.object(violet, "time", wraps=time) as clock:
            self.client._ask = lambda _: setattr(clock.perf_counter, "return_value", math.inf)
            lock.release()
            self.assertEqual(clock.perf_counter(), math.inf)

    def test_an_outage_fails_the_acquisition_but_not_the_release(self):
        with self.client.lock(self.key, ttl=600):
            self.client.is_down = True
        self.assertRaises(violet.TimedOut, self.client.lock, self.key, ttl=30, timeout=0.01)
        self.assertRaises(violet.TimedOut, self.client.ping)

    def await_removal(self):
        give_up_at = time.monotonic() + 60
        while self.client.get(self.key) is not None:
            self.assertLess(time.monotonic(), give_up_at)
            time.sleep(0.01)

    def test_a_lock_that_an_interrupt_or_an_outage_leaves_behind_is_removed(self):
        self.client.faults = ["interrupted"]
        self.assertRaises(KeyboardInterrupt, self.client.lock, self.key, ttl=600)
        self.await_removal()
        with self.client.lock(self.key, ttl=600):
            self.client.is_down = True
        self.client.is_down = False
        self.await_removal()

    def test_a_release_follows_the_extension_of_another_thread(self):
        lock = self.client.lock(self.key, ttl=600)
        item = self.client.get_item(self.key)
        self.client.cas(self.key, item.value, item.token, ttl=600)
        lock.release()
        self.assertIsNone(self.client.get(self.key))
        self.assertRaises(violet.LockLost, lock.extend)

    def test_a_cancelled_task_leaves_no_lock(self):
        class Cancelled(violet.AsyncClient):
            async def _ask(self, operation):
                result = await super()._ask(operation)
                if operation._is_write and writes.pop():
                    raise asyncio.CancelledError
                return result

        async def run():
            async with Cancelled(SERVERS, WAITS, client_key_file=KEY_FILE) as client:
                with self.assertRaises(asyncio.CancelledError):
                    await client.lock(self.key, ttl=600)
                await asyncio.get_running_loop().run_in_executor(None, self.await_removal)

        writes = [False] * 8 + [True]
        asyncio.run(run())

    def test_hundreds_of_cancelled_waiters_leave_no_lock(self):
        class Cancelled(violet.AsyncClient):
            async def _ask(self, operation):
                result = await super()._ask(operation)
                if asyncio.current_task() in waiters:
                    raise asyncio.CancelledError
                return result

        async def run():
            async with Cancelled(SERVERS, WAITS, client_key_file=KEY_FILE) as client:
                for count in 300, 1:
                    waiters.extend(asyncio.ensure_future(client.lock(self.key, ttl=600)) for _ in range(count))
                    await asyncio.wait(waiters)
                    await asyncio.get_running_loop().run_in_executor(None, self.await_removal)

        waiters = []
        asyncio.run(run())

    def test_a_waiter_computes_by_itself_after_its_timeout(self):
        def hold_turn():
            return self.client.get_or_set(self.key, lambda: "waiter", timeout=0.1)

        self.assertEqual(self.client.get_or_set(self.key, hold_turn, timeout=10**6), b"waiter")
        self.assertLessEqual(self.client.get_item(self.key).ttl, 300)

    def test_bad_durations_are_refused(self):
        for arguments in (
            {"ttl": None},
            {"ttl": 0},
            {"ttl": "1"},
            {"timeout": -1},
            {"timeout": 600},
            {"timeout": math.nan},
        ):
            self.assertRaises(ValueError, self.client.lock, self.key, **arguments)
        self.assertRaises(ValueError, self.client.get_or_set, self.key, self.fail, ttl=0)

    def test_one_caller_computes(self):
        calls, key = [], self.key.ljust(250, "k")

        def compute():
            calls.append(time.sleep(0.1))
            return "value"

        with ThreadPoolExecutor(8) as pool:
            values = set(pool.map(lambda _: self.client.get_or_set(key, compute, ttl=600, timeout=600), range(8)))
        self.assertEqual((values, len(calls)), ({b"value"}, 1))
        self.assertIsNotNone(self.client.get_item(key).ttl)

    def test_a_failed_or_dead_recomputer_is_replaced(self):
        self.assertRaises(ZeroDivisionError, self.client.get_or_set, self.key, lambda: 1 / 0, timeout=10**6)

        def stall():
            return self.client.get_or_set(self.key, lambda: "successor") + b" is kept"

        self.assertEqual(self.client.get_or_set(self.key, stall, timeout=0.2), b"successor")

    def test_the_async_client_has_the_same_calls(self):
        calls = []

        async def compute():
            calls.append(await asyncio.sleep(0.1))
            return b""

        async def run():
            async with violet.AsyncClient(SERVERS, WAITS, client_key_file=KEY_FILE) as client:
                self.assertTrue(await client.ping())
                async with client.lock(self.key, ttl=600) as lock:
                    await lock.extend()
                    with self.assertRaises(violet.LockTimeout):
                        await client.lock(self.key, ttl=30, timeout=0.01)
                await (await client.lock(self.key, timeout=0)).release()
                values = await asyncio.gather(*(client.get_or_set(self.key, compute, timeout=600) for _ in range(8)))
                self.assertEqual((set(values), len(calls)), ({b""}, 1))
                self.assertEqual(await client.get_or_set(self.key + "f", lambda: "plain"), b"plain")

        asyncio.run(run())
