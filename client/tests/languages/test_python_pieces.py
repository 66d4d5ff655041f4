"""Batches that violet.py sends in pieces, in virtual time unless they are sealed."""

import unittest

from python_fakes import Joiner, Network, fields, succeed, without_pieces
from test_violet import PATIENT, Server, batch_reply, reply, unsealed, violet

PUT, BATCH, ITEM, PIECE = 1, 0x29, 0x2B, 0x2E
# Three pieces.
VALUE = b"v" * 3_000
# Two pieces, or two batches.
VALUES = dict.fromkeys("abcd", b"v" * 400)


class Pieces(unittest.TestCase):
    def start(self, *scripts, datagram_bytes=1_232, **options):
        """Returns a client that tries these nodes in order."""
        self.network = Network(self, dict(enumerate(scripts, 1)))
        servers = [("127.0.0.1", port) for port in self.network.nodes]
        client = violet.Client(servers, datagram_bytes=datagram_bytes, routing=False, **options)
        client._turns = lambda: client._servers
        return client

    def commands(self, call, *arguments):
        """Makes a call, and returns the commands that it sent, without probes."""
        start = len(self.network.sent)
        call(*arguments)
        return [sent.command for sent in self.network.sent[start:] if sent.command != violet._IS_ALIVE]

    def test_a_mixed_call_is_one_batch(self):
        node, op = Joiner(), violet.Op
        operations = [op.get("a"), op.set("b", VALUE), op.put("c", VALUE), op.remove("d")]
        self.assertEqual(self.start(node).batch(operations), [b"v", 7, None, True])
        self.assertEqual((len(node.batches), len(self.network.sent)), (1, 6))

    def test_limits_of_bytes_pieces_and_requests(self):
        for limit, count in [(512, 24), (1_232, 30)]:
            node = Joiner()
            client = self.start(node, datagram_bytes=limit)
            client.set("k" * 250, bytes(16_384))
            client.set_many({str(number): bytes(1_000) for number in range(32)})
            self.assertEqual(client.get_many(map(str, range(100))), [b"v"] * 100)
            self.assertEqual([*map(len, node.batches)], [1, count, 32 - count, 64, 36])
            self.assertLessEqual(max(len(sent.datagram) for sent in self.network.sent) + violet._SEAL_BYTES, limit)

    def test_small_batches_lone_puts_and_loopback_need_no_pieces(self):
        client = self.start(succeed)
        self.assertEqual(self.commands(client.remove_many, VALUES), [BATCH])
        self.assertEqual(self.commands(client.put, "k", VALUE), [PUT])
        client = self.start(succeed, datagram_bytes=None)
        self.assertEqual(self.commands(client.set_many, dict.fromkeys("abc", VALUE)), [BATCH, ITEM])

    def test_refused_pieces_are_resent_once(self):
        node = Joiner()
        server = Server(lambda one: [reply(one, 0x30, bytes(16))] if unsealed(one) == one else node(unsealed(one)))
        with server, violet.Client([server.address], PATIENT) as client:
            client._list([one._replace(is_loopback=False) for one in client._servers])
            self.assertEqual(client.set("k", VALUE), 7)
        self.assertEqual(len(server.received), 2 * 3)
        self.assertLessEqual(max(map(len, server.received)), 1_232)

    def test_a_retry_fills_the_gaps(self):
        node = Joiner()
        client = self.start(lambda one: [] if len(self.network.sent) in (2, 4) else node(one), waits=violet.WAITS)
        self.assertEqual(self.commands(client.set, "k", VALUE), [PIECE] * 6)
        self.assertEqual(len(node.batches), 1)

    def test_batches_fit_a_datagram_for_a_while_after_a_lost_piece(self):
        for waits, retries in [(None, [BATCH] * 2), (violet.WAITS, [ITEM] * 4)]:
            node = Joiner()
            client = self.start(lambda one, node=node: node(one) if self.network.sent[1:] else [], waits=waits)
            self.assertEqual(self.commands(client.set_many, VALUES), [PIECE] * 2 + retries)
            self.network.now += 9
            self.assertEqual(self.commands(client.set_many, {**VALUES, "e": VALUE}), [BATCH] * 2 + [PIECE] * 3)
            self.network.now += 1
            self.assertEqual(self.commands(client.set_many, VALUES), [PIECE] * 2)

    def test_an_item_passes_silent_overloaded_and_slow_nodes(self):
        for script in (lambda _: [], lambda one: [reply(one, 3, wait=5)], lambda one: [batch_reply(one, [(0, b"")])]):
            bad, good = Joiner(script), Joiner()
            self.assertEqual(set(self.commands(self.start(bad, good, deadline=0.5).set, "k", VALUE)), {PIECE})
            self.assertEqual(good.batches, bad.batches[:1])
            self.assertLessEqual(len(bad.batches), 8)

    def test_an_omitted_reply_costs_no_attempt(self):
        node = Joiner(lambda one: succeed(one) if node.batches[1:] else [batch_reply(one, [(0, b"")])])
        self.assertEqual(self.start(node, waits=PATIENT).set("k", VALUE), 7)

    def test_a_refusal_counts_after_its_timeout(self):
        client = self.start(lambda one: [reply(one, 0x33)], waits=(0.1,) * 5)
        self.network.rtt = 0.15
        self.assertRaises(violet.Refused, client.set, "k", VALUE)

    def test_a_rejection_turns_off_only_pieces_and_only_for_a_while(self):
        for code in (5, 0x21):
            client = self.start(lambda one, code=code: [reply(one, code)] if fields(one)[1] == PIECE else succeed(one))
            for seconds, pieces in [(0, 3), (29, 0), (1, 3)]:
                self.network.now += seconds
                self.assertEqual(self.commands(client.get_many, map(str, range(40))), [PIECE] * pieces + [BATCH] * 3)
            self.assertLess(self.network.now, 30.01)

    def test_a_write_that_may_have_executed_never_moves_to_a_stream(self):
        silent = Joiner(lambda _: [])
        self.assertEqual(self.start(silent, without_pieces).set("k", VALUE), 7)
        self.assertEqual([self.network.sent[-1].datagram], silent.batches[0])

    def test_puts_reach_a_server_that_ignores_or_refuses_batches(self):
        for other in (lambda _: [], lambda one: [reply(one, 5)]):
            client = self.start(lambda one, other=other: succeed(one) if fields(one)[1] == PUT else other(one))
            self.assertEqual(self.commands(client.put_many, {**VALUES, "e": VALUE}).count(PUT), 5)
