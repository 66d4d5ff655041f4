"""How violet.py chooses among nodes at different distances, in virtual time."""

import struct
import unittest
from collections.abc import Callable

from python_fakes import Joiner, Network, fields, succeed
from test_violet import reply, violet

KEYS = [str(number) for number in range(100)]
# Of the members on ports 1 to 4, the first three hold the only partition.
MEMBERS = b"".join(bytes(10) + b"\xff\xff\xc0\0\x02\x01" + struct.pack("<HB", port, 1) for port in (1, 2, 3, 4))
TABLE = struct.pack("<BBBBHH", 1, 1, 0, 3, 4, 0) + MEMBERS + struct.pack("<3H", 0, 1, 2)


class Sites(unittest.TestCase):
    def start(self, *ports: int, routing: bool = True) -> None:
        self.network = Network(self, {port: self.node(port) for port in (1, 2, 3, 4)})
        self.client = violet.Client([("192.0.2.1", port) for port in ports], routing=routing)
        self.write_seconds = 0.0

    def node(self, port: int) -> Callable[[bytes], list[bytes]]:
        def script(request: bytes) -> list[bytes]:
            command = fields(request)[1]
            self.network.rtt = self.rtts_ms[port - 1] / 1000 + (self.write_seconds if command == violet._PUT else 0)
            if command == violet._GET_PLACEMENT:
                return [reply(request, value=struct.pack("<QII", 9, len(TABLE), 0) + TABLE)]
            return succeed(request)

        return Joiner(script)

    def check(self, rtts_ms: list[int], reads: set[int], writes: set[int]) -> None:
        self.rtts_ms = rtts_ms
        # Replies to probes also arrive between these calls.
        for key in KEYS * 6:
            self.client.get(key)
            self.network.now += 0.05
        self.network.sent.clear()
        for key in KEYS:
            self.client.get(key)
            self.client.put(key, "v")
        self.assertEqual([set(self.network.ports(command)) for command in (violet._ITEM, violet._PUT)], [reads, writes])

    def test_calls_follow_the_nearest_nodes_through_route_changes_and_failures(self) -> None:
        self.start(1, 2, 3, 4)
        self.write_seconds = 0.16
        self.check([160, 1, 2, 1], {2, 3}, {2})
        self.check([1, 160, 70, 1], {1}, {1})
        del self.network.nodes[1]
        self.check([1, 160, 70, 1], {3}, {4})
        self.network.nodes[1] = self.node(1)
        self.check([1, 160, 70, 1], {1}, {1})

    def test_a_mostly_idle_client_avoids_a_node_that_is_farther_than_its_timeouts(self) -> None:
        for seed, (rtt_ms, pause) in enumerate([(160, 0.05), (160, 0.5), (300, 0.05), (300, 0.5)]):
            with self.subTest(rtt_ms=rtt_ms, pause=pause):
                self.start(1, 2, 3, 4)
                self.rtts_ms = [rtt_ms, 1, 2, 1]
                violet._RANDOM.seed(seed)
                for key in KEYS * 3:
                    self.client.get(key)
                    self.network.now += pause
                self.assertNotIn(1, self.network.ports(violet._ITEM)[-100:])

    def test_batches_use_the_nearest_node_also_if_it_is_not_listed(self) -> None:
        for ports, routing in [((1, 2, 3), False), ((1,), True)]:
            self.start(*ports, routing=routing)
            self.check([70, 1, 160, 160], {2}, {2})
            # The member that holds no key counts as near until a batch has gone there.
            for _ in range(40):
                self.client.get_many(KEYS)
                self.network.now += 0.5
            self.network.sent.clear()
            self.client.get_many(KEYS)
            self.client.remove_many(KEYS)
            self.assertEqual({sent.port for sent in self.network.sent if sent.command != violet._IS_ALIVE}, {2})

    def test_varying_delays_make_no_node_far(self) -> None:
        self.start(1, 2)
        for rtt_ms in (60, 20, 45, 80, 30, 70):
            self.rtts_ms = [rtt_ms, 1, 1, 1]
            self.network.now += 1
            while self.client.get("k") and self.network.sent[-1].port != 1:
                self.assertFalse(self.client._distances.far)

    def test_a_lan_gets_no_probes(self) -> None:
        self.start(1, 2, 3, 4)
        self.check([8, 1, 3, 1], {1, 2, 3}, {1})
        self.assertFalse(any(path.probed_at >= 0 for path in self.client._distances.paths.values()))

    def test_local_reads_do_not_shorten_the_timeout_of_writes(self) -> None:
        self.start(1, routing=False)
        self.write_seconds = 0.16
        self.check([1], {1}, {1})
        self.write_seconds = 0.4
        self.check([1], {1}, {1})
        self.assertEqual(len(self.network.ports(violet._PUT)), len(KEYS))
