"""How a retry of violet.py changes its path, and which transport a path gets, in virtual time."""

import contextlib
import errno
import itertools
import struct
import unittest
from unittest import mock

from python_fakes import Joiner, Network, fields, succeed
from test_python_datagrams import ONE, piece
from test_violet import batch_reply, id_of, reply, violet

VALUE = bytes(3_000)


class Sizes(unittest.TestCase):
    def test_a_write_continues_in_pieces_and_later_ones_start_so_for_a_while(self) -> None:
        for name, limit in itertools.product(("set", "put"), (None, 9_000)):
            node = Joiner()
            network = Network(self, {1: lambda one, node=node: node(one) if len(one) <= 1_232 else []})
            client = violet.Client(ONE, datagram_bytes=limit)
            client.touch("k", 1)
            for pause, expected in [(0, 2), (0, 0), (violet._NARROW_FOR, 2)]:
                network.now += pause
                network.sent.clear()
                getattr(client, name)("k", VALUE)
                lost = [sent.datagram for sent in network.sent if len(sent.datagram) > 1_232]
                self.assertEqual(lost, node.batches[-1] * expected)

    def test_a_server_that_ignores_pieces_gets_the_whole_put_again(self) -> None:
        network = Network(self, {1: lambda one: succeed(one) if network.ports(violet._PUT)[2:] else []})
        violet.Client(ONE).put("k", VALUE)

    def test_a_read_asks_for_small_replies(self) -> None:
        network = Network(self, {1: lambda one: succeed(one) if id_of(one)[:8] == b"\xf5VRead\x04\xd0" else []})
        self.assertEqual([violet.Client(ONE).get("k"), len(network.ports(violet._ITEM))], [b"v", 3])

    def test_pieces_of_attempts_with_different_ttls_are_joined(self) -> None:
        def script(request: bytes) -> list[bytes]:
            attempt = len(network.sent)
            whole = reply(request, value=struct.pack("<QQI", 7, 9_000 - attempt, 0) + VALUE)
            starts = [start for start in range(0, 4_000, 1_000) if start != (1 + attempt % 2) * 1_000]
            batch = request.replace(b"VRead", b"VBtch")
            return [batch_reply(batch, [(0x80, piece(whole, start, start + 1_000))]) for start in starts]

        network = Network(self, {1: script})
        self.assertEqual(violet.Client(ONE, datagram_bytes=1_232).get_item("k"), (VALUE, 0, 7, 8.998))


class Sockets(unittest.TestCase):
    def stale_flow(self) -> Network:
        network = Network(self, {1: lambda one: [] if network.socket is network.sockets[0] else succeed(one)})
        return network

    def test_the_fourth_attempt_leaves_unchanged_from_a_new_socket(self) -> None:
        network = self.stale_flow()
        violet.Client(ONE, deadline=1).put("k", "v")
        puts = [sent for sent in network.sent if sent.command == violet._PUT]
        self.assertEqual([sent.source.fileno() for sent in puts], [0, 0, 0, 1])
        self.assertEqual(len({sent.datagram for sent in puts}), 1)
        self.assertEqual([udp.is_closed for udp in network.sockets], [True, False])

    def test_attempts_are_counted_across_calls(self) -> None:
        for options in ({"waits": (0.1,)}, {"waits": (1,), "deadline": 0.1}):
            self.stale_flow()
            client = violet.Client(ONE, **options)
            for _ in range(violet._NEW_SOCKET_AFTER):
                self.assertRaises(violet.TimedOut, client.get, "k")
            self.assertEqual(client.get("k"), b"v")

    def test_a_late_reply_to_an_old_socket_counts(self) -> None:
        network = Network(self, {1: lambda one: [] if network.sent[1:] else succeed(one)})
        network.rtt = 2
        self.assertEqual([violet.Client(ONE).get("k"), network.now, len(network.sockets)], [b"v", 2, 2])

    def test_old_sockets_are_limited_in_number_and_time(self) -> None:
        network, channel = Network(self, {}), violet.Client(ONE)._take_channel()
        for _ in range(violet._OLD_SOCKETS_MAX + 1):
            channel.replace_socket(0)
        self.assertEqual([udp for udp in network.sockets if udp.is_closed], network.sockets[:1])
        channel.close_old_sockets(violet._OLD_SOCKET_READ_FOR)
        self.assertEqual([udp for udp in network.sockets if not udp.is_closed], [channel.socket])

    def test_a_local_firewall_is_loss_and_is_named(self) -> None:
        Network(self, {}).sendto = mock.Mock(side_effect=OSError(errno.EPERM, "not permitted"))
        self.assertRaisesRegex(violet.TimedOut, "attempts .*not permitted", violet.Client(ONE).get, "k")


class Timeouts(unittest.TestCase):
    def test_replies_to_retries_do_not_lengthen_the_timeout(self) -> None:
        def behind_firewall(request: bytes) -> list[bytes]:
            is_repeat = [sent.datagram for sent in network.sent].count(request) > 1 and request[2:4] == b"\xf5V"
            return succeed(request) if is_repeat or fields(request)[1] == violet._IS_ALIVE else []

        network, client = Network(self, {1: behind_firewall}), violet.Client("192.0.2.1:1")
        for _ in range(20):
            start = network.now
            client.put("k", "v")
        self.assertLess(network.now - start, 0.1)

    def test_no_retry_comes_before_one_round_trip(self) -> None:
        network, client = Network(self, {1: succeed}), violet.Client(ONE, deadline=0.5)
        network.rtt = 0.3
        for _ in range(3):
            network.sent.clear()
            client.get("k")
        self.assertEqual(network.ports(violet._ITEM), [1])

    def test_a_pause_of_the_process_is_no_outage_unless_it_recurs(self) -> None:
        def receive(limit: int) -> tuple[bytes, tuple[str, int]]:
            if network.socket.timeout and pauses:
                network.now += pauses.pop()
                network.socket.replies.clear()
            return Network.recvfrom(network, limit)

        network = Network(self, {1: succeed})
        network.recvfrom, pauses = receive, [10]
        self.assertEqual(violet.Client(ONE).get_many(["a", "b"]), [b"v"] * 2)
        pauses = [10, violet._EXCUSED_MAX + 1]
        self.assertRaises(violet.SomeFailed, violet.Client(ONE).get_many, ["a", "b"])


class Transports(unittest.TestCase):
    def tries_stream(self, rtts: list[float], count: int = 1, far: bool = False, **options: float) -> bool:
        """Whether a write of some values does, after calls with these RTTs."""
        network, client = Network(self, {1: Joiner()}), violet.Client("192.0.2.1:1", **options)
        for network.rtt in rtts:
            client.get("k")
        client._distances.far = {"another site": 0.1} if far else {}
        refusal = OSError(errno.ECONNREFUSED, "refused")
        with mock.patch.object(violet, "_connect", side_effect=refusal) as connect:
            client.set_many(dict.fromkeys(map(str, range(count)), VALUE))
        return connect.called

    def test_only_bulk_waits_for_the_slow_start_of_a_distant_stream(self) -> None:
        self.assertTrue(self.tries_stream([0.001] * 2))
        self.assertFalse(self.tries_stream([0.05, 0.051]))
        self.assertTrue(self.tries_stream([0.05, 0.051], count=50))

    def test_the_delays_of_a_busy_host_are_no_distance_unless_time_is_short(self) -> None:
        self.assertTrue(self.tries_stream([0.02, 0.06]))
        self.assertFalse(self.tries_stream([0.04, 0.04, 0.055], deadline=0.15))

    def test_writes_that_wait_for_another_site_share_no_stream(self) -> None:
        self.assertFalse(self.tries_stream([0.001], far=True))

    def test_a_course_server_gets_no_connection(self) -> None:
        Network(self, {1: lambda one: [reply(one, 5)] if fields(one)[1] > 3 else [reply(one, value=VALUE)]})
        client = violet.Client("192.0.2.1:1")
        with mock.patch.object(violet, "_connect", side_effect=AssertionError), contextlib.closing(client):
            for _ in range(2):
                client.put_many(dict.fromkeys("abc", VALUE))
                self.assertEqual([client.get("a"), *client.get_many(["b", "c"])], [VALUE] * 3)
