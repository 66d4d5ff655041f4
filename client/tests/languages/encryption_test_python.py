"""Encryption in violet.py: `violet cluster … -- python3 -m unittest encryption_test_python`.

It needs `cryptography`. The nodes have client-encryption=require, and `client.key` and `read-only.key` beside
their server list. Without nodes, only the scripted tests run.
"""

import asyncio
import copy
import os
import pickle
import struct
import subprocess
import sys
import unittest
import warnings
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from encryption_fakes import (
    MAGIC,
    EncryptedStreamNode,
    OpaqueNetwork,
    Proxy,
    challenge,
    decrypt,
    encrypt,
    encrypting,
    is_hello,
    nonces,
)
from python_fakes import StreamNode, greeting
from test_python_cluster import LENGTHS, WAITS
from test_violet import KEY, KEY_FILE, PATIENT, SERVERS, hit, id_of, reply, violet

LARGE = bytes(59_001)
PLANTED = b"planted-secret"


def flipped(data: bytes, place: int) -> bytes:
    return data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :]


def in_child(check: Callable[[], bool]) -> int:
    """Runs a check in a forked process, and returns its wait status: 0 if the check held."""
    with warnings.catch_warnings():
        # Python warns about a fork beside the threads of the fakes.
        warnings.simplefilter("ignore", DeprecationWarning)
        child = os.fork()
    if child == 0:
        status = 1
        try:
            status = 0 if check() else 1
        finally:
            os._exit(status)
    return os.waitpid(child, 0)[1]


class Case(unittest.TestCase):
    def assert_refused(self, status: int, text: str, call: Callable, *arguments: object) -> None:
        with self.assertRaisesRegex(violet.Refused, text) as raised:
            call(*arguments)
        self.assertEqual(raised.exception.status, status)

    def assert_unique(self, values: list[bytes]) -> None:
        self.assertEqual(len(set(values)), len(values))


class Vectors(Case):
    """The examples of docs/reference/extensions.md."""

    def setUp(self):
        self.secret = violet._Secret(KEY)
        patch = mock.patch("os.urandom", lambda _: bytes(range(0x10, 0x20)))
        patch.start()
        self.addCleanup(patch.stop)

    def test_datagrams(self):
        self.assertEqual(self.secret.key_id.hex(), "c6517bc1f846bb9b")
        session = violet._EncryptedSession(self.secret, b"\x03" * 16, None, 0.0)
        self.assertEqual(
            session.encrypt(b"request", 0.002).hex(),
            "f55641757468060310111213141516172a18191a1b1c1d1e1f03030303030303030303030303030303"
            "00000001000000020fdfd414543aca08c83c664e8ccbda4e4960b7214b9b46",
        )
        answer = "f55641757468060510111213141516172a000000013d584e4783531a703dd8bc8e9e9d3d114f6bcd73c8"
        self.assertEqual(session.decrypt(bytes.fromhex(answer)), b"reply")

    def test_streams(self):
        with mock.patch("socket.socket"):
            client = violet.Client("127.0.0.1:1", client_key=KEY, encrypt=True)
            stream = violet._Stream(client, client._servers[0], 0.0)
        stream.on_greeting(greeting(0x31)[:9] + b"\x03" * 16)
        opening = "ffffffffab7a0f600c5413fc8bec89f0e796c8fc101112131415161718191a1b1c1d1e1f"
        self.assertEqual(stream.output, b"VltS" + bytes.fromhex(opening))
        response = bytes.fromhex("05000000efe17cad9d766dbb0d32be7f5a33939d36e18d1826")
        self.assertEqual(stream.decrypt(stream.reply_cipher, response), b"reply")


class Construction(Case):
    def test_encryption_needs_a_key(self):
        for kind in (violet.Client, violet.AsyncClient):
            self.assertRaisesRegex(violet.ClientKeyError, "needs a client key", kind, "127.0.0.1:1", encrypt=True)

    def test_only_encryption_needs_the_package(self):
        program = (
            "import sys; sys.modules['cryptography'] = None; import violet\n"
            "violet.Client('127.0.0.1:1', client_key=16 * 'k'); print('constructed')\n"
            "violet.Client('127.0.0.1:1', client_key=16 * 'k', encrypt=True)"
        )
        command = [sys.executable, "-B", "-c", program]
        done = subprocess.run(command, cwd=violet.__file__.rpartition(os.sep)[0], capture_output=True, text=True)
        self.assertEqual(done.stdout, "constructed\n")
        self.assertIn("ImportError: encryption needs the cryptography package", done.stderr)


class Datagrams(Case):
    """Against a scripted node, in virtual time."""

    def setUp(self):
        self.network = OpaqueNetwork(self, {1: encrypting})
        self.client = violet.Client("127.0.0.1:1", violet.WAITS, client_key=KEY, encrypt=True)

    def tearDown(self):
        self.assert_unique(nonces(self.network.sent))
        self.assertTrue(all(datagram.startswith(MAGIC) or is_hello(datagram) for datagram in self.network.sent))

    def answer_once(self, script: Callable[[bytes], list[bytes]]) -> None:
        """Scripts the answer to the next encrypted request."""

        def node(datagram):
            if is_hello(datagram):
                return encrypting(datagram)
            self.network.nodes[1] = encrypting
            return script(datagram)

        self.network.nodes[1] = node

    def transcript(self) -> str:
        """`h` for a hello, and the number of its session for a request."""
        sessions = list(dict.fromkeys(nonce[:41] for nonce in nonces(self.network.sent)))
        return "".join("h" if is_hello(sent) else str(sessions.index(sent[:41])) for sent in self.network.sent)

    def session(self):
        return self.client._idle[0].grants["127.0.0.1", 1]

    def test_a_session_is_renewed_after_a_minute_and_before_its_counter_overflows(self):
        self.assertEqual([self.client.get("k"), self.client.get("k")], [b"v", b"v"])
        self.network.now += 60
        self.client.get("k")
        self.session().counter = 0xFFFF_FFFE
        self.assertEqual([self.client.get("k"), self.client.get("k")], [b"v", b"v"])
        self.assertEqual(self.transcript(), "h00h11h2")
        self.assertEqual(len(self.client._idle[0].sessions), 2)

    def test_altered_truncated_replayed_reflected_and_plaintext_replies_are_ignored(self):
        self.client.get("k")
        replayed = encrypt(self.network.sent[-1], reply(decrypt(self.network.sent[-1]), value=b"old"))

        def script(datagram):
            request = decrypt(datagram)
            wrong = encrypt(datagram, reply(request, value=b"wrong"))
            altered = [flipped(wrong, place) for place in range(len(wrong))]
            truncated = [wrong[:length] for length in range(len(wrong))]
            plaintext = [reply(request, status, b"forged") for status in (0, 1, 3, 5, 7, 0x30, 0x31, 0x40)]
            reflected = [datagram, MAGIC + b"\x05" + datagram[8:]]
            return [*altered, *truncated, *plaintext, *reflected, replayed, *encrypting(datagram)]

        self.answer_once(script)
        self.assertEqual([self.client.get("k"), self.client.get("k")], [b"v", b"v"])
        self.assertEqual(self.transcript(), "h000")

    def test_a_plaintext_result_is_ignored_after_a_hello_and_inside_a_reset(self):
        self.network.nodes[1] = lambda hello: [reply(hello, value=b"forged")]
        self.assertRaises(violet.TimedOut, self.client.get, "k")
        self.answer_once(lambda datagram: [datagram[:16] + b"\x38" + reply(decrypt(datagram), value=b"forged")])
        self.assertEqual(self.client.get("k"), b"v")

    def test_duplicated_refusals_neither_restart_the_session_nor_fail_the_call(self):
        self.network.nodes[1] = lambda datagram: encrypting(datagram) * 10
        self.assertEqual(self.client.get("k"), b"v")
        self.assertEqual(self.transcript(), "h0")

    def test_plaintext_ends_no_write_that_has_left(self) -> None:
        for code in (5, *range(0x30, 0x3A)):
            self.answer_once(lambda sent, code=code: [sent[:16] + b"\x38", *[reply(decrypt(sent), code)] * 3])
            self.assertEqual(self.client.set("k", "v"), 7)
        self.network.nodes[1] = lambda sent: [reply(sent, 0x34) if is_hello(sent) else sent[:16] + b"\x38"]
        self.assertRaisesRegex(violet.TimedOut, "wrong client key", self.client.set, "k", "v")
        self.assert_refused(0x34, "wrong client key", self.client.set, "k", "v")

    def test_an_encrypted_refusal_ends_a_write_unless_an_attempt_was_unanswered(self) -> None:
        self.client.get("k")
        for code, lost, error in [(0x33, 0, violet.Refused), (0x33, 1, violet.TimedOut), (0x37, 1, violet.Refused)]:
            self.network.sent.clear()
            self.network.nodes[1] = lambda sent, code=code, lost=lost: (
                [encrypt(sent, reply(decrypt(sent), code, bytes(16)))] if self.network.sent[lost:] else []
            )
            self.assertRaises(error, self.client.set, "k", "v")

    def test_a_reset_with_a_cookie_is_retried_at_once_under_new_keys(self):
        self.answer_once(lambda datagram: [datagram[:16] + b"\x38" + challenge(decrypt(datagram))] * 2)
        self.client.put("k", "v")
        self.assertEqual(self.transcript(), "h011")
        self.assertEqual(len({decrypt(datagram) for datagram in self.network.sent[1:]}), 1)
        self.assertLess(self.network.now, 0.01)

    def test_a_bare_reset_leads_to_a_hello(self):
        for code in (b"\x38", b"\x05"):
            self.answer_once(lambda datagram, code=code: [datagram[:16] + code])
            self.assertEqual(self.client.get("k"), b"v")
        self.assertEqual(self.transcript(), "h0h11h2")

    def test_a_late_reply_of_the_previous_session_counts(self):
        def script(datagram):
            reset = datagram[:16] + b"\x38" + challenge(decrypt(datagram))
            return [reset, encrypt(datagram, hit(decrypt(datagram), b"late"))]

        self.answer_once(script)
        self.assertEqual(self.client.get("k"), b"late")

    def test_a_write_keeps_its_id_after_an_overload(self):
        self.answer_once(lambda datagram: [encrypt(datagram, reply(decrypt(datagram), 3))])
        self.client.put("k", "v")
        _, first, second = self.network.sent
        self.assertEqual(id_of(decrypt(first)), id_of(decrypt(second)))

    def test_an_interrupted_call_repeats_no_nonce(self):
        self.answer_once(mock.Mock(side_effect=KeyboardInterrupt))
        self.assertRaises(KeyboardInterrupt, self.client.get, "k")
        self.assertEqual(self.client.get("k"), b"v")
        self.assertEqual(self.transcript(), "h00")

    def test_a_copy_shares_the_counters_or_fails(self):
        self.client.get("k")
        self.assertEqual([copy.copy(self.client).get("k"), self.client.get("k")], [b"v", b"v"])
        self.assertEqual(self.transcript(), "h000")
        for duplicate in (copy.deepcopy, pickle.dumps):
            self.assertRaises((TypeError, pickle.PicklingError), duplicate, self.client)

    def test_a_child_with_the_pid_of_its_parent_opens_a_new_session(self):
        self.client.get("k")
        inherited = self.session()

        def check():
            self.assertRaisesRegex(violet.VioletError, "forked", inherited.encrypt, b"", 0.0)
            return self.client.get("k") == b"v" and self.transcript() == "h0h1"

        with mock.patch("os.getpid", return_value=os.getpid()):
            self.assertEqual(in_child(check), 0)

    def test_a_node_that_cannot_encrypt_gets_only_hellos(self):
        for status, cookie in [(5, None), (0x30, bytes(16)), (0x31, bytes(16)), (0x39, None)]:
            self.network.nodes[1] = lambda hello, status=status, cookie=cookie: [reply(hello, status, cookie)]
            self.assert_refused(0x39, "cannot encrypt", self.client.put, "k", "v")
            self.assertRaisesRegex(violet.SomeFailed, "2 of 2.*cannot encrypt", self.client.get_many, ["a", "b"])
        self.assertEqual(set(self.transcript()), {"h"})


class Streams(Case):
    """Against scripted nodes on real sockets."""

    def client(self, node: StreamNode) -> violet.Client:
        client = violet.Client([node.address], PATIENT, client_key=KEY, encrypt=True)
        self.addCleanup(client.close)
        return client

    def test_a_node_that_cannot_encrypt_gets_no_request(self):
        node = StreamNode(self, hello=greeting(0))
        self.assert_refused(0x39, "cannot encrypt", self.client(node).set, "k", LARGE)
        self.assertEqual(node.frames + node.udp.received, [])

    def test_a_bad_response_ends_the_stream_and_the_write_is_retried(self):
        attacks = {
            "altered": lambda _, responses: flipped(responses[-1], 40),
            "replayed": lambda _, responses: responses[0],
            "reflected": lambda frame, _: frame.wire,
            "plaintext": lambda frame, _: struct.pack("<I16sBQ28x", 37, frame.id, 0, 8),
        }
        for name, attack in attacks.items():
            node = EncryptedStreamNode(self)
            node.script = lambda responses, node=node, attack=attack: (
                attack(node.frames[-1], responses) if len(node.frames) == 2 else responses[-1]
            )
            client = self.client(node)
            self.assertEqual([client.set("k", LARGE), client.set("k", LARGE)], [7, 7], name)
            self.assertEqual([node.frames[1].id, node.connections], [node.frames[2].id, 2], name)


@unittest.skipUnless(SERVERS, "no cluster: VIOLET_SERVERS is not set")
class Cluster(Case):
    def setUp(self):
        with violet.Client(SERVERS) as client:
            self.proxy = Proxy(self, client._servers[0].address)
        self.prefix = PLANTED + os.urandom(4).hex().encode()

    def tearDown(self):
        self.assert_unique(nonces(self.proxy.requests))
        self.assertEqual(self.proxy.wire().count(PLANTED), 0)

    def client(self, kind: type = violet.Client, **options: object):
        """Returns a client that talks to one node through the proxy."""
        client = kind([self.proxy.address], WAITS, **{"client_key_file": KEY_FILE, "encrypt": True, **options})
        self.addCleanup(client._close)
        return client

    def sessions(self) -> int:
        return len({nonce[:41] for nonce in nonces(self.proxy.requests)})

    def test_values_of_all_lengths_travel_encrypted(self):
        values = {self.prefix + b"%d" % length: (PLANTED * length)[:length] for length in LENGTHS}
        for limit in (None, 1_232):
            client = self.client(datagram_bytes=limit)
            client.set_many(values, ttl=3_600)
            self.assertTrue([client.get(key) for key in values] == [*values.values()])
            self.assertTrue(client.get_many(values) == [*values.values()])
            self.assertEqual(set(client.scan(self.prefix)), set(values))
            self.assertEqual(client.remove_many(values), [True] * len(values))
        client.put_with_context(self.prefix, PLANTED, b"")
        self.assertEqual(client.get_siblings(self.prefix).values, [PLANTED])
        self.assertLess(4 << 20, sum(map(len, self.proxy.streams)))

    def test_no_datagram_exceeds_the_limit(self):
        for limit in (512, 1_232):
            client, lengths = self.client(datagram_bytes=limit), [*range(40), *range(limit - 200, limit)]
            client._link.streams_from = float("inf")
            values = {self.prefix + b"%d" % length: bytes(length) for length in lengths}
            client.set_many(values, ttl=3_600)
            self.assertTrue(client.get_many(values) == [client.get(key) for key in values] == [*values.values()])
            self.assertEqual(set(client.scan(self.prefix)), set(values))
            client.remove_many(values)
            # The client allows for the longest envelope.
            self.assertIn(max(map(len, self.proxy.requests)), range(limit - 8, limit + 1))
            self.assertLessEqual(max(map(len, self.proxy.replies)), limit)

    def test_a_renewal_and_both_kinds_of_reset_reveal_nothing(self):
        client = self.client()
        client.set(self.prefix, PLANTED)
        client._idle[0].grants[self.proxy.address].received_at -= 60
        self.assertEqual(client.get(self.prefix), PLANTED)
        self.assertLessEqual(2, self.sessions())

        # The node cannot decrypt this session's requests.
        altered = self.proxy.requests[-1][:41]
        self.proxy.alter_request = lambda datagram: flipped(datagram, 50) if datagram[:41] == altered else datagram
        self.assertEqual(client.get(self.prefix), PLANTED)
        self.assertIn(altered[:16] + b"\x38", self.proxy.replies)

        # The node decrypts this session's requests, but did not issue its cookie.
        self.proxy.alter_reply = lambda datagram: datagram if datagram.startswith(MAGIC) else challenge(datagram)
        self.assertEqual(self.client().increment(self.prefix + b"n", initial=5), 5)
        self.assertTrue(any(reset.startswith(MAGIC + b"\x03") and reset[17:] for reset in self.proxy.replies))

    def test_a_wrong_key_is_refused(self):
        client = self.client(client_key_file=None, client_key=KEY)
        for value in (PLANTED, LARGE):
            self.assert_refused(0x34, "wrong client key", client.set, self.prefix, value)

    def test_a_client_that_does_not_encrypt_is_told_to(self):
        client = self.client(encrypt=False)
        for value in (b"v", LARGE):
            self.assert_refused(0x38, "pass encrypt=True", client.set, "k", value)
        self.assertRaisesRegex(violet.SomeFailed, "2 of 2.*pass encrypt=True", client.get_many, ["a", "b"])

    def test_a_read_only_key_reads_and_does_not_write(self):
        small, large = self.prefix + b"small", self.prefix + b"large"
        self.client().set_many({small: PLANTED, large: LARGE})
        client = self.client(client_key_file=KEY_FILE.with_name("read-only.key"))
        for value in (b"v", LARGE):
            self.assert_refused(0x37, "read-only", client.set, small, value)
        refused, value = client.batch([violet.Op.remove(large), violet.Op.get(small)])
        self.assertEqual([refused.status, value], [0x37, PLANTED])
        self.assertTrue(client.get(large) == LARGE)

    def test_parent_and_child_share_no_keys(self):
        client, value = self.client(), PLANTED * 5_000
        client.set(self.prefix, value)
        self.assertTrue(client.get(self.prefix) == value)
        self.assertEqual(in_child(lambda: client.touch(self.prefix, None) and client.get(self.prefix) == value), 0)
        with mock.patch("os.getpid", return_value=os.getpid()):
            self.assertEqual(in_child(lambda: client.get(self.prefix) == value), 0)
        self.assertTrue(client.get(self.prefix) == value)
        self.assertLessEqual(2, self.sessions())

    def test_threads_share_a_client(self):
        client = self.client()
        with ThreadPoolExecutor(8) as pool:
            counts = pool.map(lambda _: client.increment(self.prefix, initial=1), range(200))
            self.assertEqual(sorted(counts), list(range(1, 201)))

    def test_asyncio(self):
        values = {self.prefix + b"%d" % count: PLANTED * count for count in (*range(20), 5_000, 70_000)}

        async def run():
            async with self.client(violet.AsyncClient) as client:
                await asyncio.gather(*(client.set(key, value, ttl=3_600) for key, value in values.items()))
                return await client.get_many(values), {key async for key in client.scan(self.prefix)}

        self.assertTrue(asyncio.run(run()) == ([*values.values()], set(values)))

    def test_the_placement_and_probes_are_encrypted(self):
        sent, encode = [], violet._EncryptedChannel.encode

        def record(*arguments):
            sent.append(encode(*arguments))
            return sent[-1]

        with violet.Client(SERVERS) as client:
            first = client.servers[0]
        client = violet.Client(first, client_key_file=KEY_FILE, encrypt=True)
        with client, mock.patch.object(violet._EncryptedChannel, "encode", record):
            # The members that are not listed count as silent until they have answered a probe.
            for _ in range(100_000):
                client.put(self.prefix + os.urandom(1), PLANTED)
                if client._router.placement and not client._silent and len(client._idle[0].grants) == 3:
                    break
            else:
                self.fail("the client did not route")
        self.assertTrue(all(datagram.startswith(MAGIC) or is_hello(datagram) for datagram in sent))

    def test_the_command_line(self):
        def run(*arguments, **environment):
            options = ["--servers", "{}:{}".format(*self.proxy.address), "--client-key-file", KEY_FILE]
            command = [sys.executable, "-B", violet.__file__, *options, *arguments]
            done = subprocess.run(command, capture_output=True, env={**os.environ, "VIOLET_ENCRYPT": "", **environment})
            return done.returncode, done.stdout

        self.assertEqual(run("--encrypt", "put", self.prefix, PLANTED), (0, b""))
        self.assertEqual(run("get", self.prefix, VIOLET_ENCRYPT="1"), (0, PLANTED))
        self.assertEqual(run("get", "k"), (4, b""))
