"""How violet.py keeps its requests from another cluster at a learned address."""

import socket
import unittest
from unittest import mock

from python_fakes import TAG, Joiner, Network, StreamNode, greeting, succeed
from test_python_datagrams import ONE, member_of
from test_python_streams import LARGE, Case
from test_violet import reply, violet

# A key of the member on port 2.
KEY = b"\0"


class Datagrams(unittest.TestCase):
    def start(self, **options: int) -> None:
        self.network = Network(self, dict.fromkeys([1, 2], Joiner(member_of(1, 2))))
        self.client = violet.Client(ONE, **options)
        self.assertEqual(self.puts(100)[-1], 2)

    def puts(self, count: int, pause: float = 0.0) -> list[int]:
        """The ports that get the attempts."""
        self.network.sent.clear()
        for _ in range(count):
            self.network.now += pause
            self.client.put(KEY, "v")
        return self.network.ports(violet._PUT)

    def test_only_learned_addresses_get_the_tag_and_it_fits_the_limit(self) -> None:
        self.start(datagram_bytes=600)
        for length in range(400, 600):
            self.client.set(KEY, bytes(length))
        self.assertEqual({(sent.port, sent.tag) for sent in self.network.sent}, {(1, b""), (2, TAG)})
        self.assertLessEqual(max(len(sent.datagram) for sent in self.network.sent) + violet._SEAL_BYTES + 17, 600)

    def test_a_refusal_moves_the_write_at_once_and_ends_the_use_of_the_address(self) -> None:
        for tag in (b"stranger", b""):
            self.start()
            self.network.tags[2], start = tag, self.network.now
            self.assertEqual(self.puts(1), [2, 1])
            self.assertLess(self.network.now - start, 0.01)
            self.assertEqual(set(self.puts(100, pause=0.5)), {1})
            self.network.tags[2] = TAG
            self.assertEqual(self.puts(5, pause=0.5)[-1], 2)

    def test_no_address_is_learned_without_a_tag(self) -> None:
        for tag in (b"short", b""):
            self.network, self.client = Network(self, {1: member_of(1, 2), 2: succeed}), violet.Client(ONE)
            self.network.tags[1] = tag
            self.puts(200)
            self.assertEqual({sent.port for sent in self.network.sent}, {1})

    def test_the_listed_server_decides_which_cluster_is_meant(self) -> None:
        self.start()
        self.network.tags[1] = b"replaced"
        self.puts(40, pause=1)
        self.assertEqual(set(self.puts(10)), {1})

    def test_a_member_that_refuses_access_fails_no_call_while_another_answers(self) -> None:
        self.start()
        members = [self.client._servers[0]._replace(address=("127.0.0.1", port)) for port in (1, 2, 3)]
        self.client._router.learn([(member, True) for member in members], self.client)
        self.network.nodes[3] = succeed
        self.puts(2)
        self.network.nodes = {2: lambda one: [reply(one, 0x33)], 3: succeed}
        self.assertIn(2, self.puts(20))

    def test_an_address_that_a_name_no_longer_gives_is_not_used(self) -> None:
        self.network, port = Network(self, dict.fromkeys([1, 2], succeed)), 1
        violet.socket.getaddrinfo = lambda *_, **__: [(socket.AF_INET, 0, 0, "", ("127.0.0.1", port))]
        self.client, port = violet.Client("cluster.invalid:1"), 2
        self.puts(1, pause=violet._LOOKUP_INTERVAL)
        self.client._lookup.join()
        self.assertEqual(self.puts(2), [2, 2])


class Streams(Case):
    def test_a_greeting_without_the_tag_gets_nothing(self) -> None:
        stranger, member = StreamNode(self, hello=greeting(tag=b"stranger")), StreamNode(self)
        client = self.client(stranger, member)
        with mock.patch.object(client, "_tag_for", return_value=TAG):
            self.assertEqual([client.set("k", LARGE), stranger.connections, stranger.frames], [7, 1, []])
