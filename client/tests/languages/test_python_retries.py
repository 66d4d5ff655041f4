"""The retry timers and deadlines of violet.py, in virtual time."""

import unittest
from unittest import mock

from python_fakes import Network, succeed
from test_violet import PATIENT, batched, hit, id_of, reply, violet

ONE, TWO, THREE = "127.0.0.1:1", "127.0.0.1:1,127.0.0.1:2", "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3"


def datagrams(network, port=None):
    return [sent.datagram for sent in network.sent if port in (None, sent.port)]


class Retries(unittest.TestCase):
    def test_the_first_retry_goes_to_the_same_server(self):
        network = Network(self, {})
        for waits, expected in [((0.001,) * 5, [0, 0, 2, 3, 2, 0, 3]), ((0.001,) * 2, [0, 0, 2])]:
            network.sent.clear()
            self.assertRaises(violet.TimedOut, violet.Client(THREE, waits).remove, "key")
            ports = network.ports(violet._ITEM)
            self.assertEqual([ports.index(port) for port in ports], expected)
            self.assertEqual(len(set(datagrams(network))), 1)

    def test_a_silent_batch_is_followed_by_single_requests_to_the_same_server(self):
        network = Network(self, dict.fromkeys([1, 2], lambda request: [] if batched(request) else [reply(request)]))
        client = violet.Client(TWO, (0.02, 20.0, 20.0))
        client.remove_many(["a", "b"])
        self.assertEqual(len({sent.port for sent in network.sent}), 1)
        batch, *singles = datagrams(network)
        self.assertEqual(set(batched(batch)), set(singles))
        client.remove_many(["a", "b"])
        self.assertEqual(list(filter(batched, datagrams(network))), [batch])

    def test_a_write_is_not_resent_after_the_reply_window(self):
        network = Network(self, {})
        with mock.patch.object(violet, "_RESEND_AGE_MAX", 0.01):
            client = violet.Client(ONE, (0.02,) * 3)
            self.assertRaisesRegex(violet.TimedOut, "after 1 attempt", client.remove, "key")
            self.assertRaisesRegex(violet.TimedOut, "after 3 attempts", client.get, "key")
        network.sent.clear()
        network.nodes[1] = lambda request: [reply(request, 3, wait=5000)]
        with mock.patch.object(violet, "_RESEND_AGE_MAX", 4):
            self.assertRaises(violet.Overloaded, violet.Client(ONE, PATIENT).remove, "key")
            self.assertEqual(len(network.sent), 1)

    def test_a_silent_server_is_asked_last(self):
        network = Network(self, {2: succeed})
        client = violet.Client(TWO, (0.1, 20.0))
        for _ in range(50):
            client.put("key", "value")
        self.assertEqual(len(set(datagrams(network, 1))), 1)

    def test_a_server_that_answers_only_retries_is_asked_last(self):
        def behind_nat(request):
            return [reply(request)] * (datagrams(network, 1).count(request) - 1)

        network = Network(self, {1: behind_nat, 2: succeed})
        client = violet.Client(TWO, (0.1, 20.0, 20.0))
        for _ in range(60):
            client.put("key", "value")
        self.assertEqual(len(set(datagrams(network, 1))), 1)

    def test_an_overloaded_server_is_left_alone_as_long_as_it_wants(self):
        def script(request):
            return [reply(request, 3, wait=80)] * 2 if len(network.sent) == 1 else [hit(request, b"now")]

        network = Network(self, {1: script})
        self.assertEqual(violet.Client(ONE, PATIENT).get("key"), b"now")
        first, second = network.sent
        self.assertGreaterEqual(second.at - first.at, 0.08)
        self.assertNotEqual(id_of(first.datagram), id_of(second.datagram))
        self.assertEqual(first.datagram[18:-8], second.datagram[18:-8])

    def test_a_write_that_may_have_executed_keeps_its_id_after_overload(self):
        network = Network(self, {1: lambda request: [] if len(network.sent) == 1 else [reply(request, 3, wait=0)]})
        self.assertRaises(violet.Overloaded, violet.Client(ONE, (0.05, *PATIENT)).remove, "key")
        self.assertEqual(len(set(datagrams(network))), 1)

    def test_bulk_writes_outlast_a_node_that_becomes_slow(self) -> None:
        def node(request: bytes) -> list[bytes]:
            nonlocal busy_until
            busy_until = max(busy_until, network.now)
            # It drops what has been queued for 2 s.
            if network.now + 2 < busy_until:
                return []
            if network.sent[4:]:
                busy_until += datagram_seconds + 0.002 * len(batched(request) or [])
            network.rtt = busy_until - network.now + 0.001
            return succeed(request)

        for datagram_seconds in (0.02, 0.05, 0.1):
            with self.subTest(datagram_seconds):
                busy_until, network = 0.0, Network(self, {1: node})
                violet.Client(ONE).set_many(dict.fromkeys(map(str, range(2_000)), "v"))


class Deadlines(unittest.TestCase):
    def test_silence_is_a_timeout(self):
        Network(self, {})
        with self.assertRaisesRegex(violet.TimedOut, f"no reply from {ONE} after 2 attempts"):
            violet.Client(ONE, (0.01, 0.01)).get("key")
        with self.assertRaises(violet.SomeFailed) as raised:
            violet.Client(ONE, (0.01, 0.01)).get_many(map(str, range(200)))
        self.assertEqual(len(raised.exception.errors), 200)
        self.assertIsInstance(raised.exception.errors[199], violet.TimedOut)

    def test_a_call_has_one_deadline(self):
        network = Network(self, {})
        limited = violet.Client(ONE, PATIENT, deadline=0.02)
        self.assertRaisesRegex(violet.TimedOut, "deadline of 0.02 s", limited.get, "key")
        self.assertRaisesRegex(violet.SomeFailed, "deadline of 0.02 s", limited.get_many, ["a", "b"])
        with self.assertRaises(violet.SomeFailed) as raised:
            violet.Client(ONE, (0.02, 0.02)).remove_many(map(str, range(10_000)))
        self.assertEqual(str(raised.exception.errors[9_999]), "no server replied for 0.06 s")
        self.assertLess(len(network.sent), 600)

    def test_the_window_stops_before_the_lag_overflows(self):
        def script(request):
            return [reply(one) for one in batched(request) or [request] if id_of(one)[10:14] != bytes(4)]

        network = Network(self, {1: script})
        with mock.patch.object(violet, "_LAG_MAX", 128):
            client = violet.Client(ONE, PATIENT, deadline=0.1)
            self.assertRaises(violet.SomeFailed, client.remove_many, map(str, range(300)))
        self.assertEqual(sum(len(batched(request) or [request]) for request in datagrams(network)), 128)
