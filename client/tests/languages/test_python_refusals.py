"""Hellos, challenges and refusals in violet.py without encryption, in virtual time."""

import os
import unittest
from collections.abc import Callable

from python_fakes import Joiner, Network, fields, succeed
from test_violet import KEY, id_of, reply, unsealed, violet

Script = Callable[[bytes], list[bytes]]
HELLO, ITEM = 0x2D, 0x2B
# A single request, a batch, and pieces.
WRITES = [{"a": "v"}, {"a": "v", "b": "v"}, {"a": "v" * 3_000}]


def locked(script: Script, code: int = 0x31) -> Script:
    """A node that challenges whatever has no seal."""
    return lambda sent: [reply(sent, code, os.urandom(16))] if unsealed(sent) == sent else script(unsealed(sent))


def refusing(code: int) -> Script:
    return lambda sent: [reply(unsealed(sent), code, bytes(16))]


def in_turn(first: Script, later: Script) -> Script:
    scripts = iter([first])
    return lambda sent: next(scripts, later)(sent)


class Refusals(unittest.TestCase):
    def start(self, script: Script, key: bytes | None = KEY) -> violet.Client:
        self.network = Network(self, {1: script})
        return violet.Client("127.0.0.1:1", violet.WAITS, client_key=key, datagram_bytes=1_232)

    def commands(self) -> list[int]:
        return [sent.command for sent in self.network.sent]

    def check(self, client: violet.Client, values: dict[str, str], expected: type) -> None:
        results = client.batch(violet.Op.set(*pair) for pair in values.items())
        self.assertEqual([type(result) for result in results], [expected] * len(values))

    def test_a_node_that_refuses_the_hello_sees_no_request(self) -> None:
        for code in (0x34, 0x38):
            client = self.start(refusing(code))
            for values in WRITES:
                self.check(client, values, violet.Refused)
            self.assertRaises(violet.Refused, list, client.scan("prefix"))
            self.assertRaises(violet.SomeFailed, client.get_many, ["a", "b"])
            self.assertEqual(self.commands(), [HELLO] * 5)
            self.assertEqual(fields(self.network.sent[0].datagram)[3].hex(), "01c6517bc1f846bb9b")

    def test_an_open_node_gets_one_hello_until_it_refuses(self) -> None:
        for code in (0, 5, 0x21):
            client = self.start(in_turn(lambda hello, code=code: [reply(hello, code)] * 3, succeed))
            self.assertEqual([client.set("k", "v"), client.set("k", "v")], [7, 7])
            self.network.nodes[1] = refusing(0x38)
            for _ in range(2):
                self.assertRaises(violet.Refused, client.get_item, "k")
            self.assertEqual(self.commands(), [HELLO, ITEM, ITEM, ITEM, HELLO])

    def test_an_overloaded_node_is_not_taken_for_an_open_one(self) -> None:
        self.start(in_turn(refusing(3), locked(succeed))).set("k", "v")
        self.assertEqual(self.commands(), [HELLO, HELLO, ITEM])

    def test_duplicates_fail_nothing(self) -> None:
        for values in WRITES:
            for code, key in [(0x30, None), (0x31, KEY)]:
                node = locked(Joiner(), code)
                self.check(self.start(lambda sent, node=node: (node(sent) + node(sent)) * 3, key), values, int)
                seals = [sent.datagram for sent in self.network.sent if sent.datagram != unsealed(sent.datagram)]
                self.assertEqual(len({seal[8:12] + seal[17:33] for seal in seals}), len(seals))

    def test_endless_challenges_are_a_timeout_with_bounded_resends(self) -> None:
        for code, key in [(0x30, None), (0x31, KEY)]:
            self.assertRaisesRegex(violet.TimedOut, "answered", self.start(refusing(code), key).get_item, "k")
            self.assertEqual(self.commands().count(ITEM), len(violet.WAITS) * (1 + violet._CHALLENGES_MAX))

    def test_one_forged_refusal_ends_no_write(self) -> None:
        for values in WRITES:
            for code in range(0x32, 0x3A):
                self.check(self.start(locked(in_turn(refusing(code), Joiner()))), values, int)

    def test_a_repeated_refusal_is_final_after_three_round_trips(self) -> None:
        for values in reversed(WRITES):
            for rtt in (0.001, 0.5):
                client = self.start(locked(refusing(0x34)))
                self.network.rtt = rtt
                self.check(client, values, violet.Refused)
                self.assertLess(self.network.now, 3.5 * rtt)
        self.assertEqual(*[id_of(unsealed(sent.datagram)) for sent in self.network.sent[-2:]])

    def test_after_an_unanswered_attempt_only_a_read_only_key_is_final(self) -> None:
        for values in WRITES:
            for code, error in [(0x34, violet.TimedOut), (0x37, violet.Refused)]:
                node = locked(Joiner(in_turn(lambda _: [], refusing(code))))
                self.check(self.start(node), values, error)

    def test_a_lost_hello_leaves_no_doubt(self) -> None:
        for node in (refusing(0x34), locked(refusing(0x34))):
            self.check(self.start(in_turn(lambda _: [], node)), WRITES[0], violet.Refused)
