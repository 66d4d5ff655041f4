"""Failover, routing, batches and scans of violet.py, in virtual time."""

import binascii
import itertools
import struct
import unittest
from unittest import mock

from python_fakes import STORED, Network, fields, key_of, succeed
from test_violet import batch_reply, batched, id_of, reply, violet

ONE, THREE = "127.0.0.1:1", "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3"
KEYS = [f"{number:0{10 + number % 40}}" for number in range(200)]


class Failover(unittest.TestCase):
    def test_a_new_client_reaches_the_only_live_node_with_time_to_spare(self):
        network = Network(self, {2: succeed})
        calls = [("get", "k"), ("remove", "k"), ("get_many", KEYS), ("remove_many", KEYS)]
        for deadline, (name, argument), _ in itertools.product([0.1, 0.5], calls, range(8)):
            start = network.now
            getattr(violet.Client(THREE, deadline=deadline), name)(argument)
            self.assertLess(network.now - start, 0.7 * deadline)

    def test_a_dead_node_gets_only_probes_until_it_answers_one(self):
        network = Network(self, {1: succeed, 2: succeed})
        client = violet.Client(THREE, deadline=0.5)
        for _ in range(100):
            client.get("k")
            network.now += 1
        self.assertEqual(network.ports(violet._ITEM).count(3), 2)
        network.nodes[3] = succeed
        for _ in range(30):
            client.get("k")
        self.assertGreater(network.ports(violet._ITEM).count(3), 2)

    def test_a_round_of_probes_is_limited(self):
        network = Network(self, {1: succeed})
        client = violet.Client([("127.0.0.1", port) for port in range(1, 40)])
        for server in client._servers[1:]:
            client._suspect(server, 0)
        client.get("k")
        client.get("k")
        self.assertEqual(len(network.ports(violet._IS_ALIVE)), violet._PROBES_MAX)

    def test_a_paused_client_probes_with_a_cookie_that_is_newer_than_its_timer(self):
        network, sealed = Network(self, {}), []
        network.rtt = 0.01

        def challenge(request):
            return [reply(request, 0x30, bytes(16))] if fields(request)[1] == violet._ITEM else []

        def send(datagram, address):
            if datagram.startswith(violet._SEAL_MAGIC):
                network.nodes[1], datagram = succeed, datagram[violet._SEAL_BYTES :]
                sealed.append(fields(datagram)[1])
            Network.sendto(network, datagram, address)

        def receive(limit):
            if network.socket.timeout:
                # The process pauses. The first attempt is lost, and the challenge of the second waits in the socket.
                network.now += violet._PROBE_INTERVAL + 0.01
                network.nodes.setdefault(1, challenge)
                raise TimeoutError("timed out")
            network.now += 0.002
            return Network.recvfrom(network, limit)

        network.sendto, network.recvfrom = send, receive
        self.assertEqual(violet.Client(ONE).get("k"), b"v")
        self.assertIn(violet._IS_ALIVE, sealed)

    def test_late_replies_count_and_lengthen_the_timeout(self):
        network = Network(self, dict.fromkeys([1, 2, 3], succeed))
        network.rtt = 0.4
        for name, argument in [("get", "k"), ("get_many", KEYS[:9])]:
            call, start = getattr(violet.Client(THREE), name), network.now
            call(argument)
            self.assertAlmostEqual(network.now - start, 0.4)
            network.sent.clear()
            call(argument)
            self.assertEqual(len(network.ports(violet._ITEM) + network.ports(violet._BATCH)), 1)

    def test_a_node_gets_a_second_copy_late_enough_to_relay_it_and_the_patience_stays(self):
        network = Network(self, dict.fromkeys([1, 2, 3], succeed))
        client = violet.Client(THREE)
        client.get("k")
        network.nodes, network.sent = {}, []
        self.assertRaises(violet.TimedOut, client.get, "k")
        first, second, *_ = [sent for sent in network.sent if sent.command == violet._ITEM]
        self.assertEqual(first.port, second.port)
        self.assertTrue(0.08 < second.at - first.at < 0.1)
        self.assertAlmostEqual(network.now, sum(violet.WAITS), delta=0.02)

    def test_a_starting_node_does_not_use_up_the_deadline(self):
        Network(self, {**dict.fromkeys([1, 2], lambda request: [reply(request, 3)]), 3: succeed})
        self.assertEqual({violet.Client(THREE, deadline=0.5).get("k") for _ in range(10)}, {b"v"})

    def test_a_server_that_ignores_batches_gets_single_requests(self):
        network = Network(self, {1: lambda request: [] if batched(request) else succeed(request)})
        client = violet.Client(ONE, deadline=0.5)
        self.assertEqual([client.get_many(["a", "b"]) for _ in range(2)], [[b"v", b"v"]] * 2)
        self.assertEqual(len(network.ports(violet._BATCH)), violet._BATCH_ATTEMPTS_MAX)


def member_of(*ports):
    """The script of a member of a cluster in which member N alone holds partition N of two."""
    members = b"".join(bytes(10) + b"\xff\xff\x7f\0\0\x01" + struct.pack("<HB", port, 1) for port in ports)
    table = struct.pack("<BBBBHH", 1, 1, 1, 1, 2, 0) + members + struct.pack("<HH", 0, 1)

    def script(request):
        if fields(request)[1] != violet._GET_PLACEMENT:
            return succeed(request)
        offset = int.from_bytes(fields(request)[2], "little")
        return [reply(request, value=struct.pack("<QII", 9, len(table), offset) + table[offset : offset + 20])]

    return script


class Routing(unittest.TestCase):
    def warm_client(self, **options):
        """Returns a client that has often written a key of partition 1."""
        client = violet.Client(ONE, deadline=0.5, **options)
        for _ in range(100):
            client.put(b"\0", "v")
        return client

    def test_hashes_are_those_of_the_reference_libraries(self):
        for length, expected in {
            1: 0xC44BDFF4074EECDB,
            3: 0x5F4299FC161C9CBB,
            4: 0x60DAB036A58211F2,
            8: 0x3A1C2D7C85AF88F8,
            9: 0xE9612598145BB9DC,
            16: 0x8355E3A6F61770DB,
            17: 0x9EF341A99DE37328,
            32: 0x3523581FE96E4C05,
            33: 0x5A13AEF968A3FF13,
            64: 0xAEF2D5636BB5F413,
            65: 0xF33C627C9E1DEDEE,
            250: 0x881D51C2E4706E5B,
        }.items():
            key = bytes(range(length))
            self.assertEqual(violet._xxh3(key if length <= 32 else violet._blake3([key])[0]), expected, length)

    def test_short_keys_and_frequent_long_ones_go_to_their_member(self):
        network = Network(self, {1: member_of(1, 2), 2: succeed})
        client = self.warm_client()
        self.assertEqual(network.ports(violet._PUT)[-1], 2)
        for _ in range(violet._HASH_AFTER_USES + 1):
            client.get(bytes(range(64)))
        self.assertEqual(network.ports(violet._ITEM), [1] * violet._HASH_AFTER_USES + [2])
        network.sent.clear()
        client.remove_many(map(str, range(100)))
        partitions = [{violet._xxh3(key_of(one)) >> 63 for one in batched(sent.datagram)} for sent in network.sent]
        self.assertEqual(partitions, [{sent.port - 1} for sent in network.sent])

    def test_a_member_that_dies_or_refuses_fails_no_call(self):
        for script in (lambda _: [], lambda request: [reply(request, 0x33)]):
            network = Network(self, {1: member_of(1, 2), 2: succeed})
            client = self.warm_client()
            network.nodes[2] = script
            self.assertEqual(client.get(b"\0"), b"v")
            self.assertEqual(set(network.ports(violet._ITEM)), {1, 2})

    def test_a_learned_member_replaces_a_listed_node_that_has_died_or_left(self) -> None:
        def calls() -> None:
            self.assertEqual([client.get("k" * 40), client.get_many(["a", "b"])], [b"v", [b"v"] * 2])
            client.put_many(dict.fromkeys(KEYS, "v"))

        for members in [(1, 2), (3, 2)]:
            network = Network(self, {1: member_of(1, 2), 2: member_of(*members)})
            client = self.warm_client()
            del network.nodes[1]
            calls()
            for _ in range(5):
                start = network.now = network.now + violet._PLACEMENT_INTERVAL
                calls()
                self.assertLess(network.now - start, 0.05)
            self.assertIn(2, network.ports(violet._GET_PLACEMENT))

    def test_bulk_reads_learn_the_members(self) -> None:
        network = Network(self, {1: member_of(1, 2), 2: succeed})
        client = violet.Client(ONE, deadline=0.5)
        for _ in range(3):
            client.get_many(KEYS)
        del network.nodes[1]
        self.assertEqual(client.get("k"), b"v")

    def test_unreachable_members_get_no_requests(self):
        network = Network(self, {1: member_of(1, 2)})
        self.warm_client()
        self.assertEqual((set(network.ports(violet._PUT)), network.ports(violet._IS_ALIVE)), ({1}, [2]))

    def test_nothing_is_sent_past_a_load_balancer_or_without_routing(self):
        network = Network(self, {1: member_of(1, 2), 2: succeed})
        self.warm_client(routing=False)
        self.warm_client(waits=violet.WAITS)
        with mock.patch.object(violet, "_PLACEMENT_BYTES_MAX", 49):
            self.warm_client()
        network.nodes[1] = member_of(3, 2)
        self.warm_client()
        self.assertEqual({sent.port for sent in network.sent}, {1})

    def test_the_table_of_long_keys_is_limited(self):
        router = violet._Router()
        for number in range(violet._LONG_KEYS_MAX + 1):
            router.hash(b"%040d" % number, 1)
        self.assertEqual(len(router.uses), 1)


def piece(whole, start, end):
    return struct.pack("<IHH", binascii.crc32(whole), len(whole), start) + whole[start:end]


class Commands(unittest.TestCase):
    def test_only_a_put_within_the_course_limits_is_a_plain_command(self):
        network = Network(self, {1: succeed})
        client = violet.Client(ONE)
        for key in ("k" * 32, "k" * 33):
            self.assertEqual([client.put(key, bytes(10_000)), client.get(key), client.remove(key)], [None, b"v", True])
        client.put("k", bytes(10_001))
        self.assertEqual([sent.command for sent in network.sent], [1] + [violet._ITEM] * 6)

    def test_a_long_value_is_read_in_overlapping_pieces(self):
        def script(request):
            whole, batch = reply(request, value=STORED + value), request.replace(b"VRead", b"VBtch")
            cuts = [(800, 2_000), (0, 400), (0, 400), (0, 100), (300, 800)]
            return [batch_reply(batch, [(0x80, piece(whole, *cut))]) for cut in cuts]

        value, network = bytes(range(256)) * 4, Network(self, {1: script})
        self.assertEqual(violet.Client(ONE, datagram_bytes=600).get("k"), value)
        self.assertEqual([id_of(sent.datagram)[:8] for sent in network.sent], [b"\xf5VRead\x02\x58"])

    def test_a_lost_piece_of_a_reply_costs_no_timeout(self) -> None:
        def script(request: bytes) -> list[bytes]:
            whole, batch = reply(request, value=STORED + bytes(800)), request.replace(b"VRead", b"VBtch")
            return [batch_reply(batch, [(0x80, piece(whole, *cuts.pop()))])]

        cuts, network = [(0, 500), (500, 1_000)], Network(self, {1: script})
        self.assertEqual(violet.Client(ONE, datagram_bytes=600).get("k"), bytes(800))
        self.assertLess(network.now, 0.02)

    def test_excess_incomplete_entries_evict_the_oldest(self):
        pieces, entries = {}, [bytes([number, 0]) for number in range(violet._PARTIALS_MAX + 1)]
        for entry in entries:
            violet._join_piece(piece(entry, 0, 1), pieces)
        self.assertEqual([violet._join_piece(piece(entries[at], 1, 2), pieces) for at in (1, 0)], [entries[1], None])

    def test_a_scan_follows_its_cursor_through_empty_pages(self):
        pages = {b"\0p": b"\1x\2p1\2p2", b"\1xp": b"\1y", b"\1yp": b"\0\2p3"}
        Network(self, {1: lambda request: [reply(request, value=pages[fields(request)[3]])]})
        self.assertEqual(list(violet.Client(ONE).scan("p")), [b"p1", b"p2", b"p3"])

    def test_each_timeout_halves_the_pages_of_a_scan_for_a_while(self):
        sizes = []

        def node(request):
            if fields(request)[1] != violet._SCAN:
                return succeed(request)
            sizes.append(fields(request)[4])
            return [reply(request, value=b"\0\1a")] if sizes[-1] < 20_000 else []

        network, client = Network(self, {1: node}), violet.Client(ONE)
        for pause in (0, 0, violet._PAGE_REDUCED_FOR):
            network.now += pause
            self.assertEqual(list(client.scan()), [b"a"])
        self.assertEqual([size for size, _ in itertools.groupby(sizes)], [49_152, 24_576, 12_288] * 2)

    def test_scan_pages_name_the_unreachable_members(self):
        replies = {b"\0": b"\1x\1a\0\1\0\3h:1", b"\1x": b"\1y\1b", b"\1y": b"\0\0\1\1\3h:2"}

        def node(request):
            self.assertEqual(fields(request)[2], b"unreachable")
            return [reply(request, value=replies[fields(request)[3]])]

        Network(self, {1: node})
        pages = violet.Client(ONE).scan_pages()
        self.assertEqual([next(pages), next(pages)], [([b"a"], ["h:1"]), ([b"b"], None)])
        with self.assertRaisesRegex(violet.Refused, "unreachable: h:2") as raised:
            next(pages)
        self.assertEqual((raised.exception.status, raised.exception.unreachable), (violet.SCAN_INCOMPLETE, ["h:2"]))

    def test_a_failed_scan_names_its_cause(self):
        network, client = Network(self, {}), violet.Client(ONE)
        self.assertRaises(violet.LengthError, list, client.scan("p" * 251))
        for status, cause in [(5, "has no scan"), (0x42, "scan=on"), (0x43, "cannot be completed"), (0, "malformed")]:
            network.nodes[1] = lambda request, status=status: [reply(request, status, b"\0\5ab")]
            self.assertRaisesRegex(violet.VioletError, cause, list, client.scan())
