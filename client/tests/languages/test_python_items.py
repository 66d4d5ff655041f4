"""`get` and `remove` as item commands in violet.py: their fallback, refusing nodes, and stalled writes."""

import itertools
import struct
import unittest
from collections.abc import Callable
from unittest import mock

from python_fakes import Network, StreamNode, fields, response, succeed
from test_violet import PATIENT, batch_reply, batched, id_of, reply, violet

Script = Callable[[bytes], list[bytes]]
GET, REMOVE, BATCH, ITEM = 2, 3, 0x29, 0x2B
ONE, THREE = "127.0.0.1:1", "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3"
KEYS = [str(number) for number in range(200)]


def refusing_items(code: int) -> Script:
    """A node that answers each item command with this code, also in a batch, and serves the other commands."""

    def script(request: bytes) -> list[bytes]:
        requests = batched(request)
        if requests:
            return [batch_reply(request, enumerate(script(one)[0] for one in requests))]
        return [reply(request, code)] if fields(request)[1] == ITEM else succeed(request)

    return script


def course_server() -> Script:
    """It has only the course's commands, and caches its replies by ID."""
    cache: dict[bytes, list[bytes]] = {}
    return lambda one: cache.setdefault(id_of(one), succeed(one) if fields(one)[1] < 9 else [reply(one, 5)])


def requests_of(network: Network) -> list[tuple[int, int, bytes]]:
    """The port, command and ID of each read or remove that was sent, alone or in a batch."""
    sent = [(sent.port, one) for sent in network.sent for one in batched(sent.datagram) or [sent.datagram]]
    return [(port, fields(one)[1], id_of(one)) for port, one in sent if fields(one)[1] in (GET, REMOVE, ITEM)]


class Case(unittest.TestCase):
    def check_calls(self, client: violet.Client) -> None:
        self.assertEqual([client.get("k"), client.remove("k")], [b"v", True])
        self.assertEqual([client.get_many(KEYS), client.remove_many(KEYS)], [[b"v"] * 200, [True] * 200])
        self.assertEqual(client.batch([violet.Op.remove("k"), violet.Op.get("k")]), [True, b"v"])


class Fallback(Case):
    def test_a_server_without_items_gets_plain_commands_only_while_it_says_so(self) -> None:
        for script in (course_server(), refusing_items(5)):
            network, client = Network(self, {1: script}), violet.Client(ONE)
            self.check_calls(client)
            commands = [command for _, command, _ in requests_of(network)]
            self.assertEqual([commands.count(GET), commands.count(REMOVE)], [202, 202])
            network.nodes[1], network.sent = succeed, []
            self.check_calls(client)
            self.assertEqual({command for _, command, _ in requests_of(network)}, {ITEM})

    def test_the_other_servers_still_get_item_commands(self) -> None:
        network = Network(self, {1: refusing_items(5), 2: succeed, 3: succeed})
        client = violet.Client(THREE)
        for _ in range(10):
            self.check_calls(client)
        self.assertEqual({port for port, command, _ in requests_of(network) if command != ITEM}, {1})

    def test_no_other_failure_and_no_long_key_falls_back(self) -> None:
        cases = [(refusing_items(code), "k") for code in (3, 4, 6, 0x21, violet.NOT_ACTIVATED)]
        for script, key in [*cases, (lambda _: [], "k"), (course_server(), "k" * 33)]:
            network, client = Network(self, {1: script}), violet.Client(ONE)
            for call, argument in [(client.get, key), (client.remove, key), (client.get_many, [key, key])]:
                self.assertRaises(violet.VioletError, call, argument)
            self.assertEqual({command for _, command, _ in requests_of(network)}, {ITEM})

    def test_a_cached_overload_reply_is_avoided_with_a_new_id(self) -> None:
        def script(request: bytes) -> list[bytes]:
            is_first = id_of(request) == id_of(network.sent[0].datagram)
            return [reply(request, 3, wait=10)] if is_first else server(request)

        for name in ("get", "remove"):
            server, network = course_server(), Network(self, {1: script})
            self.assertTrue(getattr(violet.Client(ONE), name)("k"))


class Refusals(Case):
    def test_a_refusal_costs_no_pause_and_keeps_the_id(self) -> None:
        for waits, _ in itertools.product([None, violet.WAITS], range(3)):
            network = Network(self, {1: refusing_items(3), 2: refusing_items(3), 3: succeed})
            for _ in range(5):
                self.check_calls(violet.Client(THREE, waits))
            self.assertLess(network.now, 0.2)
            served = {id for port, _, id in requests_of(network) if port == 3}
            self.assertEqual({id for _, _, id in requests_of(network)}, served)

    def test_later_calls_avoid_the_node(self) -> None:
        network = Network(self, {1: refusing_items(3), 2: refusing_items(3), 3: succeed})
        client = violet.Client(THREE)
        for _ in range(200):
            client.remove("k")
        self.assertLessEqual(len(network.ports(ITEM)), 200 + 4)

    def test_a_call_that_all_nodes_refuse_pauses_and_fails(self) -> None:
        network = Network(self, dict.fromkeys([1, 2, 3], refusing_items(3)))
        self.assertRaises(violet.Overloaded, violet.Client(THREE).remove, "k")
        self.assertEqual([round(network.now), len(network.ports(ITEM))], [5, 13])

    def test_the_final_error_names_the_missing_members(self) -> None:
        def refuse(request: bytes) -> list[bytes]:
            return [reply(request, 3, b"no majority\x1b without n2")] if fields(request)[1] == ITEM else []

        Network(self, {1: refuse})
        for servers, deadline, kind in [(ONE, None, violet.Overloaded), (THREE, 1, violet.TimedOut)]:
            with self.assertRaisesRegex(kind, "127.0.0.1:1 refuses items: no majority without n2; `violet-client"):
                violet.Client(servers, deadline=deadline).remove("k")

    def test_a_stream_names_the_missing_members_too(self) -> None:
        cause = b"no majority without n2"
        node = StreamNode(self, lambda frame: struct.pack("<I16sB", 17 + len(cause), frame.id, 3) + cause)
        client = violet.Client([node.address], deadline=1)
        with client, self.assertRaisesRegex(violet.VioletError, "refuses items: no majority without n2"):
            client.set("k", bytes(70_000))

    def test_a_streamed_write_moves_on_without_a_pause(self) -> None:
        nodes = [StreamNode(self, lambda frame: response(frame, 3)) for _ in range(2)] + [StreamNode(self)]
        # A pause would exceed the deadline.
        client = violet.Client([node.address for node in nodes], PATIENT, deadline=15)
        with client, mock.patch.object(violet._RANDOM, "random", return_value=0.0):
            self.assertEqual([client.set("k", bytes(70_000)) for _ in range(3)], [7] * 3)
        self.assertEqual([len(nodes[0].frames), len(nodes[2].frames)], [1, 3])
        self.assertEqual(nodes[0].frames[0].id, nodes[2].frames[0].id)


class Stall(unittest.TestCase):
    def stall(self, network: Network, until: float) -> None:
        """Makes the nodes hold a write for up to 2 s, and a batch for up to 1 s."""

        def deliver(answers: list[bytes], sender: tuple[str, int]) -> None:
            limit = {ITEM: 2, BATCH: 1}.get(network.sent[-1].command)
            delay = max(until - network.now, 0) if limit else 0
            if delay <= (limit or 0):
                with mock.patch.object(network, "rtt", network.rtt + delay):
                    Network.deliver(network, answers, sender)

        network.deliver = deliver

    def test_the_default_schedule_adds_nothing_to_a_stall_after_a_crash(self) -> None:
        for seconds, count, dead, deadline in itertools.product([1.4, 1.9], [1, 200], [1, 2, 3], [None, 5]):
            network = Network(self, dict.fromkeys([1, 2, 3], succeed))
            client = violet.Client(THREE, deadline=deadline)
            client.remove_many(["a", "b"])
            del network.nodes[dead]
            self.stall(network, until := network.now + seconds)
            self.assertEqual(client.remove_many(KEYS[:count]), [True] * count)
            self.assertLess(network.now - until, 0.05, (seconds, count, dead, deadline))
