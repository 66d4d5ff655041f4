"""Tests of python/violet.py and proto/violet.proto. languages.rs runs them; by hand: python3 test_violet.py

Vectors and scripted servers need nothing. `violet cluster … -- python3 test_violet.py` asks a real
cluster, too, and kills its first node.
"""

import ast
import contextlib
import errno
import os
import pickle
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import ContextManager, Dict, NamedTuple, Optional
from unittest import mock

HERE = Path(__file__).resolve().parent
CLIENT = HERE.parent.parent
sys.dont_write_bytecode = True
sys.path.insert(0, str(CLIENT / "python"))
import violet  # noqa: E402

SERVERS = os.environ.pop("VIOLET_SERVERS", None)
# The real nodes require this key, if it exists.
KEY_FILE = Path(SERVERS).with_name("client.key") if SERVERS else None
KEY_FILE = KEY_FILE if KEY_FILE and KEY_FILE.exists() else None
KEY = b"0123456789abcdef"
# Waits so long that a busy machine does not reach them, where a test is not about them.
PATIENT = (20.0,)


def unhex(text):
    """Bytes as vectors.txt writes them."""
    out = b""
    for word in filter(None, re.split("[ +]", text)):
        digits, _, times = word.partition("*")
        out += bytes.fromhex(digits) * int(times or 1)
    return out


class Vector(NamedTuple):
    """A datagram of vectors.txt that is a request in protobuf, and the reply to it."""

    name: str
    request: bytes
    # Whether writers of the protocol write the same bytes.
    is_exact: bool
    command: str
    meaning: Dict[str, str]
    response: Optional[bytes]
    status: str
    answer: Dict[str, str]


def vectors():
    found = []
    for block in (HERE.parent / "vectors.txt").read_text().split("\n\n"):
        lines = [line.partition(" ") for line in block.splitlines() if not line.startswith("#")]
        fields = {name: rest for name, _, rest in lines}
        means = fields.get("means", "").split()
        is_exact = means[:1] == ["exactly"]
        means = means[is_exact:]
        if means[:1] != ["protobuf"] or means[1] == "rejected":
            continue
        answers = [word for word in fields.get("answers", "").split() if word != "read-only"]
        response = unhex(fields["response"]) if answers else None
        values = [dict(word.split("=", 1) for word in words if "=" in word) for words in (means, answers)]
        status = answers[0] if answers else ""
        request = unhex(fields["request"])
        found.append(Vector(fields["vector"], request, is_exact, means[1], values[0], response, status, values[1]))
    return found


class Vectors(unittest.TestCase):
    def test_requests_are_byte_for_byte_right(self):
        commands = {"put": violet._PUT, "get": violet._GET, "remove": violet._REMOVE}
        count = 0
        for vector in vectors():
            meaning = vector.meaning
            # This client stores no versions.
            if vector.is_exact and vector.command in commands and meaning.get("version", "0") == "0":
                value = unhex(meaning["value"]) if "value" in meaning else None
                payload = violet._payload(commands[vector.command], unhex(meaning["key"]), value)
                self.assertEqual(violet._envelope(vector.request[2:18], payload), vector.request, vector.name)
                count += 1
        self.assertGreater(count, 30)

    def test_replies_say_what_they_should(self):
        replies = [vector for vector in vectors() if vector.response is not None]
        for name, _, _, _, _, response, status, answer in replies:
            reply = violet._decode_reply(response)
            known = isinstance(reply.status, violet.Status)
            found = reply.status.name.lower().replace("_", "-") if known else "other-%d" % reply.status
            self.assertEqual(found, status, name)
            self.assertEqual(reply.value or b"", unhex(answer.get("value", "")), name)
            self.assertEqual(reply.overload_wait_ms, int(answer["wait"]) if "wait" in answer else None, name)
            self.assertIn(b"\x0a\x10" + reply.id, response, name)
        self.assertGreater(len(replies), 80)

    def test_a_damaged_reply_is_none(self):
        for name, response in [(vector.name, vector.response) for vector in vectors() if vector.response]:
            whole = violet._decode_reply(response)
            for place in [*range(min(len(response), 60)), len(response) - 1]:
                for bit in (1, 0x80):
                    damaged = bytearray(response)
                    damaged[place] ^= bit
                    # Damage outside what the checksum covers may leave the reply as it was.
                    self.assertIn(violet._decode_reply(bytes(damaged)), (None, whole), name)
                self.assertIn(violet._decode_reply(response[:place]), (None, whole), name)


@unittest.skipUnless(shutil.which("protoc"), "protoc is not installed")
class Schema(unittest.TestCase):
    """What protoc reads with violet.proto is what the vectors say."""

    def decoded(self, message, datagram):
        command = ["protoc", "--proto_path", str(CLIENT / "proto"), "--decode=violet." + message, "violet.proto"]
        text = subprocess.run(command, input=datagram, stdout=subprocess.PIPE, check=True).stdout.decode()
        # A field that the schema does not know has a number in place of a name.
        fields = dict(line.split(": ", 1) for line in text.splitlines() if re.match("[a-zA-Z]+: ", line))
        return {name: ast.literal_eval("b" + text) if text[0] == '"' else text for name, text in fields.items()}

    def both(self, vector):
        """The request and the reply of a vector."""
        request = self.decoded("KVRequest", self.decoded("Msg", vector.request)["payload"])
        if vector.response is None:
            return request, None
        # Some servers leave an empty payload out.
        return request, self.decoded("KVResponse", self.decoded("Msg", vector.response).get("payload", b""))

    def test_messages_mean_what_they_should(self):
        exact = [vector for vector in vectors() if vector.is_exact]
        self.assertGreater(len(exact), 60)
        with ThreadPoolExecutor(4) as pool:
            found = list(pool.map(self.both, exact))
        for (name, _, _, command, meaning, _, status, answer), (request, reply) in zip(exact, found):
            if command != "unknown":
                self.assertEqual(request["command"], "COMMAND_" + command.upper().replace("-", "_"), name)
            self.assertEqual(request.get("version", "0"), meaning.get("version", "0"), name)
            if "key" in meaning:
                self.assertEqual(request["key"], unhex(meaning["key"]), name)
            if command == "put":
                self.assertEqual(request["value"], unhex(meaning["value"]), name)
            if reply is None:
                continue
            # A number without a name stays a number.
            wanted = status[6:] if status.startswith("other-") else "STATUS_" + status.upper().replace("-", "_")
            self.assertEqual(reply.get("errCode", "STATUS_SUCCESS"), wanted, name)
            self.assertEqual(reply.get("value", b""), unhex(answer.get("value", "")), name)
            for field, word in [("pid", "pid"), ("overloadWaitTime", "wait"), ("membershipCount", "count")]:
                self.assertEqual(reply.get(field), answer.get(word), name)

    def test_numbers_are_those_of_the_client(self):
        text = (CLIENT / "proto" / "violet.proto").read_text()
        statuses = {name: int(number, 0) for name, number in re.findall(r"  STATUS_(\w+) = (\w+);", text)}
        self.assertEqual(statuses, {status.name: int(status) for status in violet.Status})
        self.assertIn("COMMAND_BATCH = 0x%x;" % violet._BATCH, text)


class Server:
    """A server that answers each datagram with those that `script` returns for it."""

    def __init__(self, script):
        self.script = script
        self.received = []
        # It owns the TCP port too, so that the client's streams are refused and reach no other program.
        while True:
            self.socket, self.tcp = socket.socket(type=socket.SOCK_DGRAM), socket.socket()
            self.tcp.bind(("127.0.0.1", 0))
            self.address = self.tcp.getsockname()
            try:
                self.socket.bind(self.address)
                break
            except OSError:
                self.socket.close()
                self.tcp.close()
        # Replies leave by this one.
        self.voice = self.socket
        self.thread = threading.Thread(target=self.serve)

    def serve(self):
        while True:
            datagram, sender = self.socket.recvfrom(65_536)
            if sender == self.address:
                return
            self.received.append(datagram)
            for reply in self.script(datagram):
                self.voice.sendto(reply, sender)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.socket.sendto(b"end", self.address)
        self.thread.join()
        self.socket.close()
        self.tcp.close()


def id_of(datagram):
    return datagram[2:18]


def hit(datagram: bytes, value: bytes = b"") -> bytes:
    """The reply to an item command that reads this value."""
    return reply(datagram, value=bytes(20) + value)


def reply(datagram, status=0, value=None, wait=None):
    """A reply to a request."""
    payload = b"\x08" + violet._varint(status)
    if value is not None:
        payload += b"\x12" + violet._varint(len(value)) + value
    if wait is not None:
        payload += b"\x28" + violet._varint(wait % (1 << 64))
    return violet._envelope(id_of(datagram), payload)


def batched(datagram):
    """The requests of a batch; None when it is none."""
    fields = violet._fields(violet._fields(datagram)[2])
    if fields[1] != violet._BATCH:
        return None
    value, at, requests = fields[3], 0, []
    while at < len(value):
        (length,) = struct.unpack_from("<H", value, at)
        requests.append(value[at + 2 : at + 2 + length])
        at += 2 + length
    return requests


def batch_reply(datagram, replies):
    """The reply to a batch with these replies, each with its place."""
    parts = [struct.pack("<BH", place, len(one)) + one for place, one in replies]
    return reply(datagram, value=b"".join(parts))


def unsealed(datagram: bytes) -> bytes:
    return datagram[49:] if datagram.startswith(b"\xf5VAuth") else datagram


def verifying(datagram: bytes) -> list:
    """The script of a node with verify-source that splits batch replies into one padded part per request."""
    request = unsealed(datagram)
    if request == datagram:
        return [reply(request, 0x30, os.urandom(16))]
    entries = [struct.pack("<BH", place, 31) + reply(one) for place, one in enumerate(batched(request) or [])]
    return [reply(request, value=entry + b"\xff" * 5) for entry in entries] or [hit(request)]


class Scripted(unittest.TestCase):
    def client(self, *servers, waits=PATIENT, **options):
        client = violet.Client([server.address for server in servers], waits, **options)
        self.addCleanup(client.close)
        return client

    def test_damaged_and_foreign_replies_are_passed_over(self):
        def script(request):
            right = hit(request, b"right")
            damaged = bytearray(right)
            damaged[24] ^= 1
            foreign = reply(b"\x0a\x10" + bytes(16), value=b"foreign")
            return [b"", b"\x00", b"\xff" * 2000, right[:-1], right[:20], bytes(damaged), foreign, right, right]

        with Server(script) as server:
            client = self.client(server)
            # The second time there is a late copy of the first reply.
            self.assertEqual([client.get("a"), client.get("b")], [b"right", b"right"])
            self.assertEqual(len(server.received), 2)

    def test_the_seal_is_that_of_the_protocol_page(self) -> None:
        example = "f5564175746806 01 00000001 00000002 2a 03*16 ce7c7dd61cd960ad53de4239f0564076 72657175657374"
        self.assertEqual(violet._seal(KEY, 1, 2, b"\x03" * 16, b"request"), unhex(example))

    def test_final_refusals_name_their_cause(self) -> None:
        for status, key, cause in [
            (0x31, None, "client key is required"),
            (0x33, KEY, "allow-clients"),
            (0x34, KEY, "wrong client key"),
        ]:
            with Server(lambda request: [reply(unsealed(request), status, bytes(16))]) as server:
                self.assertRaisesRegex(violet.Refused, cause, self.client(server, client_key=key).get, "key")
                self.assertEqual(len(server.received), 1)

    def test_a_cookie_is_dropped_when_it_is_old_or_unsupported(self) -> None:
        with Server(verifying) as server:
            client = self.client(server)
            client.get("key")
            client._idle[0].grants[server.address].received_at -= 60
            client.get("key")
            server.script = lambda request: [request[:16] + b"\x05"] * (request[0] == 0xF5) + [hit(unsealed(request))]
            client.get("key")
            client.get("key")
            self.assertEqual([request[0] == 0xF5 for request in server.received], [0, 1, 0, 1, 1, 0])

    def test_editors_do_not_change_a_key_and_its_length_is_bounded(self) -> None:
        self.assertEqual(violet._client_key(None, b"\xef\xbb\xbf " + KEY + b"\v \t\f\r\n"), b" " + KEY + b"\v")
        self.assertEqual(violet._client_key(None, "x" * 4096), b"x" * 4096)
        for path, key, why in [
            (None, KEY[1:], "has 15 bytes; allowed: 16 to 4096"),
            (None, bytes(4097), "has 4097 bytes"),
            ("no-such-file", None, "cannot read client key no-such-file"),
            (__file__, None, "size limit"),
            (__file__, KEY, "not both"),
        ]:
            self.assertRaisesRegex(violet.ClientKeyError, why, violet._client_key, path, key)

    def test_sealed_batches_need_no_fragments_off_loopback(self) -> None:
        with Server(verifying) as server:
            client = self.client(server)
            client._list([one._replace(is_loopback=False) for one in client._servers])
            client._pieces_from = float("inf")
            self.assertEqual(client.remove_many(map(str, range(100))), [True] * 100)
            self.assertEqual(len(server.received), 2 * 8)
            self.assertLessEqual(max(map(len, server.received)), 1232)
            self.assertEqual(id_of(server.received[0])[:8], b"\xf5VBtch" + struct.pack(">H", 1232))
            for options in [{"datagram_bytes": 511}, {"datagram_bytes": 59_001}, {"deadline": 0}, {"waits": ()}]:
                self.assertRaises(ValueError, self.client, server, **options)

    def test_the_window_follows_the_receive_buffer(self) -> None:
        sent = []
        with mock.patch.object(violet._Channel, "send", lambda _, datagram, *rest: sent.append(datagram)):
            for granted, expected in [(1 << 16, 2), (1 << 22, 12)]:
                sent.clear()
                with mock.patch.object(socket.socket, "getsockopt", return_value=granted):
                    with violet.Client("127.0.0.1:1") as client:
                        channel = client._take_channel()
                requests = [violet.Op.put(bytes([key]), bytes(10_000))._request() for key in range(50)]
                call = violet._Call(client, channel, requests, violet._WRITES, 0.0)
                call.session = violet._Session()
                call.transmit()
                channel.socket.close()
                self.assertEqual(len(sent), expected)

    def test_a_datagram_that_the_system_refuses_fails_at_once(self) -> None:
        with mock.patch.object(violet._Channel, "send", side_effect=OSError(errno.EMSGSIZE, "too long")) as send:
            with violet.Client("127.0.0.1:1", PATIENT) as client:
                self.assertRaisesRegex(violet.SomeFailed, "cannot send .*: too long", client.get_many, ["a", "b"])
            self.assertEqual(send.call_count, 3)

    def test_a_mixed_list_fails_over_between_address_families(self) -> None:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as silent, Server(lambda one: [hit(one)]) as server:
            try:
                silent.bind(("::1", 0))
            except OSError:
                self.skipTest("no IPv6 loopback")
            with violet.Client([silent.getsockname()[:2], server.address], (0.01, 20.0)) as client:
                client._turns = lambda: client._servers
                client.get("key")

    def test_any_member_may_answer(self):
        with contextlib.closing(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as another:
            with Server(lambda request: [hit(request, b"from another")]) as server:
                server.voice = another
                self.assertEqual(self.client(server).get("key"), b"from another")

    def test_a_server_that_names_no_time_is_asked_again_soon(self):
        answers = iter([(3, b""), (0, bytes(20) + b"now")])

        def script(request):
            status, value = next(answers)
            return [reply(request, status, value=value)]

        with Server(script) as server:
            self.assertEqual(self.client(server).get("key"), b"now")

    def test_a_write_gets_a_new_id_after_overload(self) -> None:
        with Server(lambda request: [reply(request, 3, wait=0)]) as server:
            self.assertRaises(violet.Overloaded, self.client(server).put, "key", "value")
            self.assertEqual(len(set(server.received)), 11)

    def test_session_ids_acknowledge_earlier_replies(self) -> None:
        ids = []

        def script(request: bytes) -> list:
            requests = batched(request)
            ids.extend(struct.unpack(">10sIH", id_of(one)) for one in requests or [request])
            return [batch_reply(request, enumerate(map(reply, requests))) if requests else reply(request)]

        with Server(script) as server:
            self.client(server).remove_many(str(number) for number in range(4098))
        session = b"\xf5VS" + ids[0][0][3:]
        self.assertEqual([id[:2] for id in ids], [(session, number) for number in range(4098)])
        # The lag covers the request's own batch, and no more than the window.
        self.assertTrue(all(number % 64 <= lag < 1024 for _, number, lag in ids))

    def test_the_window_slides_past_an_unanswered_request_without_acknowledging_it(self) -> None:
        ids = []

        def script(request: bytes) -> list:
            requests = batched(request) or [request]
            ids.extend(struct.unpack(">10sIH", id_of(one))[1:] for one in requests)
            replies = [reply(one) for one in requests]
            if len(server.received) == 1:
                held.append(replies[0])
                return [batch_reply(request, list(enumerate(replies))[1:])]
            return replies + (held if len(ids) == 2000 else [])

        held: list = []
        with Server(script) as server:
            self.client(server).remove_many(map(str, range(2000)))
        self.assertEqual(ids, [(number, number) for number in range(2000)])

    def test_a_wrap_a_concurrent_call_and_a_fork_get_new_sessions(self) -> None:
        with Server(lambda request: [reply(request)]) as server:
            client = self.client(server)
            client.remove("first")
            client._resources().sessions.spare[0].sequence = (1 << 32) - 1
            client.remove("last")
            client.remove("wrapped")
            client._resources().sessions.take(())
            client.remove("concurrent")
            with mock.patch("os.getpid", return_value=0):
                client.remove("forked")
            sessions = [id_of(request)[:10] for request in server.received]
            self.assertEqual([sessions.index(session) for session in sessions], [0, 0, 2, 3, 4])

    def test_overload_has_an_end(self):
        with Server(lambda request: [reply(request, 3, wait=0)]) as server:
            with self.assertRaises(violet.Overloaded):
                self.client(server).get("key")
            self.assertEqual(len(server.received), 11)
        with Server(lambda request: [reply(request, 3, wait=-1)]) as server:
            with self.assertRaises(violet.Overloaded):
                self.client(server).get("key")
            self.assertEqual(len(server.received), 1)

    def test_a_refusal_has_its_status(self):
        for status, name in [(2, "out of space"), (0x21, "malformed"), (77, "code 77")]:
            with Server(lambda request: [reply(request, status)]) as server:
                with self.assertRaisesRegex(violet.Refused, "answered: %s$" % name) as raised:
                    self.client(server).put("key", "value")
                self.assertEqual(raised.exception.status, status)
                # Processes of a pool hand errors over so.
                self.assertEqual(str(pickle.loads(pickle.dumps(raised.exception))), str(raised.exception))

    def test_what_a_batch_leaves_out_is_asked_for_again_with_the_same_id(self):
        batches = []

        def script(request):
            requests = batched(request)
            if requests is None:
                return [hit(request, b"alone")]
            batches.append([id_of(one) for one in requests])
            if len(batches) == 1:
                foreign = reply(b"\x0a\x10" + bytes(16))
                replies = [(1, reply(requests[1], 1)), (0, b""), (2, foreign), (9, foreign)]
            else:
                replies = [(0, hit(requests[0], b"later")), (1, reply(requests[1], 3, wait=1))]
            return [batch_reply(request, replies)]

        with Server(script) as server:
            self.assertEqual(self.client(server).get_many(["a", "b", "c"]), [b"later", None, b"alone"])
            self.assertEqual(batches[1], [batches[0][0], batches[0][2]])
            self.assertEqual(id_of(server.received[2]), batches[0][2])

    def test_a_server_that_knows_no_batches_is_asked_one_by_one(self):
        def script(request):
            return [reply(request, 0 if batched(request) is None else 5)]

        with Server(script) as server:
            client = self.client(server)
            self.assertEqual(client.remove_many(["a", "b"]), [True, True])
            client.put_many([("a", "1"), ("b", "2"), ("a", "3")])
            self.assertEqual(len(server.received), 1 + 2 + 3)
            self.assertIn(b"3", server.received[-1])

    def test_wrong_lengths_and_types_are_not_sent(self):
        with Server(lambda request: [reply(request)]) as server:
            client = self.client(server)
            for key in ["", b"", "x" * 251, "é" * 126]:
                for call in (client.get, client.remove, lambda key: client.put(key, "value")):
                    self.assertRaises(violet.LengthError, call, key)
                self.assertRaises(violet.LengthError, client.get_many, ["good", key])
            self.assertRaises(violet.LengthError, client.put, "key", bytes(1_048_577))
            self.assertRaises(violet.LengthError, client.put_many, {"good": b"", "key": bytes(1_048_577)})
            self.assertRaises(TypeError, client.get, 7)
            self.assertRaises(TypeError, client.put, "key", None)
            self.assertRaises(TypeError, client.get_many, "key")
            for call in (client.put_many, client.set_many):
                self.assertRaises(TypeError, call, [("good", "value"), "xy"])
            self.assertEqual(client.get_many([]), [])
            client.close()
            self.assertRaises(ValueError, client.get, "key")
            self.assertEqual(server.received, [])

    def test_an_item_command_has_the_layout_of_the_protocol(self) -> None:
        with Server(lambda request: [reply(request, value=unhex("05 00*7 dc05 00*6 ff*4 3432"))]) as server:
            client = self.client(server)
            self.assertEqual(client.compare_and_set("k", "v", 9, ttl=0.0001, flags=3), 5)
            self.assertEqual(client.decrement("k", 2, initial=0), 42)
            self.assertEqual(client.get_item("k"), (b"42", 0xFFFF_FFFF, 5, 1.5))
            fields = ["010201 03000000 01 00*7 09 00*23 6b76", "090101 00*20 02 00*15 6b", "000001 00*36 6b"]
            sent = [violet._fields(violet._fields(request)[2]) for request in server.received]
            self.assertEqual(sent, [{1: 0x2B, 3: unhex(field)} for field in fields])

    def test_items_and_siblings_keep_their_id_after_overload(self) -> None:
        with Server(lambda request: [reply(request, 3, wait=0)]) as server:
            self.assertRaises(violet.Overloaded, self.client(server).increment, "key")
            self.assertRaises(violet.Overloaded, self.client(server).put_with_context, "key", "value", b"")
            self.assertEqual((len(server.received), len(set(server.received))), (22, 2))

    def test_item_replies_without_a_result(self) -> None:
        with Server(lambda request: [reply(request)]) as server:
            client = self.client(server)
            self.assertEqual([client.touch("key", 1), client.remove_item("key", 1)], [True, True])
            self.assertRaisesRegex(violet.NumberLost, "applied the change", client.increment, "key")
            for call in (client.get_item, client.get_siblings):
                self.assertRaisesRegex(violet.VioletError, "malformed reply", call, "key")
            for status, cause in [(0x40, "not a number"), (5, "unknown command")]:
                server.script = lambda request: [reply(request, status)]
                self.assertRaisesRegex(violet.Refused, cause, client.increment, "key")

    def test_wrong_item_arguments_are_not_sent(self) -> None:
        with Server(lambda request: [reply(request)]) as server:
            client = self.client(server)
            for key, value in [("", ""), ("x" * 251, ""), ("key", bytes(1_048_577))]:
                self.assertRaises(violet.LengthError, client.set, key, value)
            for value, context in [(b"", bytes(1_001)), (bytes(9_998), b"c")]:
                self.assertRaises(violet.LengthError, client.put_with_context, "key", value, context)
            for ttl in (0, -1, float("inf"), float("nan")):
                self.assertRaises(ValueError, client.touch, "key", ttl)
            self.assertRaises(ValueError, client.set, "key", "", flags=1 << 32)
            self.assertRaises(ValueError, client.increment, "key", -1)
            self.assertRaises(ValueError, client.remove_item, "key", 0)
            self.assertRaises(TypeError, client.compare_and_set, "key", "", None)
            self.assertEqual(server.received, [])

    def test_the_command_line_says_when_it_cannot_write(self):
        def get(server, output):
            servers = "%s:%d" % server.address
            command = [sys.executable, str(CLIENT / "python" / "violet.py"), "--servers", servers, "get", "key"]
            done = subprocess.run(command, stdout=output, stderr=subprocess.PIPE)
            return done.returncode, done.stderr

        for length in [1, 10_000]:
            with Server(lambda request: [hit(request, bytes(length))]) as server:
                if os.path.exists("/dev/full"):
                    with open("/dev/full", "wb") as full:
                        code, said = get(server, full)
                    # With 1 there would be no such key.
                    self.assertEqual(code, 2)
                    self.assertRegex(said, b"^violet.py: cannot write to standard output: [^\n]+\n$")
                reader, writer = os.pipe()
                os.close(reader)
                with open(writer, "wb") as left:
                    self.assertEqual(get(server, left), (0, b""))


def resolving(*answers: object) -> ContextManager[mock.Mock]:
    """Replaces the resolver. Each lookup gets the next list of addresses, or raises the next error."""

    def result(answer: object) -> object:
        if not isinstance(answer, list):
            return answer
        return [(socket.AF_INET6 if ":" in one[0] else socket.AF_INET, 0, 0, "", one) for one in answer]

    return mock.patch.object(socket, "getaddrinfo", side_effect=[result(answer) for answer in answers])


class Names(unittest.TestCase):
    def test_a_name_stands_for_all_its_addresses_of_one_family(self) -> None:
        with resolving([("127.0.0.10", 1), ("::1", 1, 0, 0), ("127.0.0.9", 1), ("127.0.0.9", 1)]):
            self.assertEqual(violet.Client("violet:1").servers, ["127.0.0.9:1", "127.0.0.10:1"])

    def test_a_name_stands_for_ipv6_if_only_that_answers_and_then_keeps_it(self) -> None:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as node:
            try:
                node.bind(("::1", 0))
            except OSError:
                self.skipTest("this host has no IPv6")
            probes = []

            def answer(_: float) -> None:
                probe, sender = node.recvfrom(512)
                probes.append(probe)
                node.sendto(b"answer", sender)

            # The node answers while the client sleeps, and the clock stands still until it has.
            clock = mock.patch.object(violet.time, "perf_counter", lambda: max(len(probes) - 1, 0) + len(probes) / 5)
            both = [("127.0.0.1", 1), node.getsockname()]
            with resolving(both, both):
                with clock, mock.patch.object(violet.time, "sleep", answer):
                    client = violet.Client("violet:1")
                client._resolve_again()
            self.assertEqual([server.address for server in client._servers], [node.getsockname()])
            self.assertEqual(probes[0][16], 6, "a server of the raw format reads IS_ALIVE too")

    def test_a_call_follows_a_name_to_a_new_address(self) -> None:
        for keys in (["a"], ["a", "b"]):
            with Server(lambda _: []) as old, Server(verifying) as new, resolving([old.address], [new.address]):
                with violet.Client("violet:1", (0.01, 60.0), deadline=30.0) as client:
                    self.assertEqual(client.remove_many(keys), [True] * len(keys))
            first = old.received[0]
            self.assertLessEqual(set(batched(first) or [first]), set(new.received))

    def test_lookups_are_rate_limited_and_a_failed_one_keeps_the_addresses(self) -> None:
        with resolving([("127.0.0.1", 1)], socket.gaierror(), [("127.0.0.2", 1)]):
            client = violet.Client("violet:1")
            for now, expected in [(0.0, "127.0.0.1"), (0.5, "127.0.0.1"), (1.0, "127.0.0.2")]:
                client._refresh(now)
                client._lookup.join()
                self.assertEqual([server.address[0] for server in client._servers], [expected])


class Lists(unittest.TestCase):
    def servers(self, text):
        """The servers of a file with these bytes."""
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder) / "servers.txt"
            path.write_bytes(text)
            with violet.Client(path) as client, violet.Client(str(path)) as same:
                self.assertEqual(client.servers, same.servers)
                return client.servers

    def test_the_shared_cases(self) -> None:
        cases = [line.split(" | ") for line in (HERE / "server_lists.txt").read_text().splitlines() if " | " in line]
        for form, escaped, expected in [*cases, ("utf-8", "#" * ((4 << 20) + 1), "error: size limit")]:
            text = re.sub(r"<(\w+)>", lambda found: chr(int(found[1], 16)), escaped)
            with self.subTest(escaped[:60]), tempfile.TemporaryDirectory() as folder, warnings.catch_warnings():
                warnings.simplefilter("ignore")
                path = Path(folder) / "servers.txt"
                path.write_bytes(b"" if form == "inline" else text.encode(form))
                given = text if form == "inline" else path
                if expected.startswith("error: "):
                    self.assertRaisesRegex(violet.ServersError, re.escape(expected[7:]), violet.Client, given)
                else:
                    servers = violet._servers_of(violet._find_hosts(given))
                    found = [violet._joined(*server.address[:2]) for server in servers]
                    self.assertEqual(" ".join(found), expected)

    def test_lists_of_all_kinds(self):
        texts, pairs = ["127.0.0.1:1", "localhost:2"], [("127.0.0.1", 1), ("localhost", 2)]
        for given in ["127.0.0.1:1, localhost:2,", texts, pairs]:
            with violet.Client(given) as client:
                self.assertEqual(client.servers, ["127.0.0.1:1", "localhost:2"])

    def test_a_name_without_an_address_is_left_out_and_named(self):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            self.assertEqual(self.servers(b"gone.invalid:1\n127.0.0.1:2"), ["127.0.0.1:2"])
        self.assertRegex(str(caught[0].message), 'servers.txt line 1: "gone.invalid:1": cannot look up the host')
        self.assertEqual(caught[0].filename, __file__)
        self.assertRaisesRegex(violet.ServersError, "cannot look up the host", violet.Client, "gone.invalid:1")

    def test_the_command_line_names_it_in_one_line(self):
        program = [sys.executable, str(CLIENT / "python" / "violet.py")]
        # The key is too long, so nobody is asked.
        command = [*program, "--servers", "127.0.0.1:9,gone.invalid:1", "get", "x" * 251]
        done = subprocess.run(command, stderr=subprocess.PIPE)
        left_out, why = done.stderr.decode().splitlines()
        self.assertRegex(left_out, '^violet.py: left out: server "gone.invalid:1": cannot look up the host')
        self.assertRegex(why, "^violet.py: the key has 251 bytes")

    def test_what_is_no_list_is_named(self):
        self.assertRaisesRegex(violet.ServersError, "neither an existing file", violet.Client, "no-such-file")
        for nobody in ["", []]:
            self.assertRaisesRegex(violet.ServersError, "the server list is empty", violet.Client, nobody)
        self.assertRaisesRegex(violet.ServersError, "cannot read", violet.Client, Path("no-such-file"))


@unittest.skipUnless(SERVERS, "no cluster: VIOLET_SERVERS is not set")
class Cluster(unittest.TestCase):
    """Real nodes. The parts run in this order, because the last one kills a node."""

    def test_it_goes_on_when_a_node_is_killed(self):
        self.access_control()
        self.values_and_keys_of_all_kinds()
        self.many_keys()
        self.the_command_line()
        self.items()
        self.counters()
        self.siblings()
        self.a_node_is_killed()

    def setUp(self):
        # Many times as patient as usual: on a busy machine nodes stand aside.
        self.client = violet.Client(SERVERS, violet.WAITS + (5.0,) * 8, client_key_file=KEY_FILE)
        self.addCleanup(self.client.close)

    def access_control(self) -> None:
        for key, cause in [(None, "client key is required"), (KEY, "wrong client key")] if KEY_FILE else []:
            with violet.Client(SERVERS, self.client._waits, client_key=key) as client:
                self.assertRaisesRegex(violet.Refused, cause, client.put, "k", "refused")
                self.assertRaisesRegex(violet.SomeFailed, cause, client.put_many, {"k": "refused", "l": ""})

    def values_and_keys_of_all_kinds(self):
        keys = ["k", "schlüssel 鍵 🔑", b"\x00\xff\n", "x" * 32, b"\x00" * 32]
        values = ["text é", b"", bytes(range(256)), b"\xff" * 10_000, bytearray(b"array")]
        for key, value in zip(keys, values):
            self.assertIsNone(self.client.get(key))
            self.client.put(key, value)
            self.assertEqual(self.client.get(key), value.encode() if isinstance(value, str) else value)
        self.assertEqual(self.client.get("schlüssel 鍵 🔑".encode()), b"")
        for key in keys:
            self.assertEqual([self.client.remove(key), self.client.remove(key)], [True, False])
            self.assertIsNone(self.client.get(key))

    def many_keys(self):
        values = {"many %d" % number: bytes([number % 256]) * (number * 9) for number in range(1000)}
        self.client.put_many(values)
        self.client.put_many([("twice", "first"), ("many 0", b""), ("twice", "last")])
        self.assertEqual(self.client.get_many([*values, "none", "twice"]), [*values.values(), None, b"last"])
        self.assertEqual(self.client.remove_many(["twice", "none", "twice"]), [True, False, False])
        # It knew batches, or the test was about something else.
        self.assertLess(self.client._batches_from, float("inf"))

    def items(self) -> None:
        client = self.client
        for key, value in [("item", b""), ("n" * 250, b"\xff" * 59_000)]:
            self.assertEqual([client.get_item(key), client.replace(key, ""), client.touch(key, 1)], [None, None, False])
            first = client.add(key, value, flags=0xFFFF_FFFF)
            self.assertIsNone(client.add(key, "again"))
            self.assertEqual(client.get_item(key), (value, 0xFFFF_FFFF, first, None))
            second = client.compare_and_set(key, "second", first, ttl=3600)
            self.assertEqual([client.compare_and_set(key, "", first), client.remove_item(key, first)], [None, False])
            self.assertTrue(3000 < client.get_item(key).ttl < 3700)
            self.assertTrue(client.touch(key, None))
            self.assertEqual(client.get_item(key), (b"second", 0, second, None))
            self.assertTrue(client.remove_item(key, client.replace(key, "third")))
            self.assertEqual([client.compare_and_set(key, "", second), client.remove_item(key)], [None, False])
        for key in ("shared", "s" * 32):
            client.put(key, "plain")
            self.assertTrue(client.compare_and_set(key, "item", client.get_item(key).token))
            self.assertEqual(client.get(key), b"item")

    def counters(self) -> None:
        client = self.client
        self.assertIsNone(client.increment("count"))
        self.assertEqual([client.increment("count", 2, initial=5, ttl=3600) for _ in range(2)], [5, 7])
        self.assertEqual([client.decrement("count", 9), client.increment("count", (1 << 64) - 1)], [0, (1 << 64) - 1])
        self.assertIsNotNone(client.get_item("count").ttl)
        client.set("count", "text")
        self.assertRaisesRegex(violet.Refused, "not a number", client.increment, "count")

    def siblings(self) -> None:
        client = self.client
        self.assertEqual(client.get_siblings("cart"), ([], b""))
        for value in ("bread", ""):
            client.put_with_context("cart", value, b"")
        values, context = client.get_siblings("cart")
        self.assertEqual(sorted(values), [b"", b"bread"])
        client.put_with_context("cart", "merged", context)
        self.assertEqual(client.get_siblings("cart").values, [b"merged"])

    def the_command_line(self):
        def run(*arguments, given=b""):
            command = [sys.executable, str(CLIENT / "python" / "violet.py"), "--servers", SERVERS, *arguments]
            command += ["--client-key-file", str(KEY_FILE)] if KEY_FILE else []
            done = subprocess.run(command, input=given, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
            return done.returncode, done.stdout

        self.assertEqual(run("put", "from a shell", given=b"a\n\xff"), (0, b""))
        self.assertEqual(run("get", "from a shell"), (0, b"a\n\xff"))
        self.assertEqual(run("remove", "from a shell"), (0, b""))
        self.assertEqual(run("get", "from a shell"), (1, b""))
        self.assertEqual(run("get", "x" * 251), (2, b""))

    def a_node_is_killed(self):
        rounds = threading.Barrier(5, timeout=120)

        def work(thread):
            for number in range(600):
                if number == 100:
                    # All threads are at work when the node dies.
                    rounds.wait()
                key, value = "%d %d" % (thread, number % 50), "value %d" % number
                self.client.put(key, value)
                self.assertEqual(self.client.get(key), value.encode())

        with ThreadPoolExecutor(4) as pool:
            workers = [pool.submit(work, thread) for thread in range(4)]
            rounds.wait()
            pid = int(Path(SERVERS).with_name("pids.txt").read_text().split()[0])
            os.kill(pid, signal.SIGKILL)
            for worker in workers:
                worker.result()
        self.client.put_many({"after %d" % number: "value" for number in range(200)})
        self.assertEqual(self.client.get_many("after %d" % number for number in range(200)), [b"value"] * 200)
        self.assertEqual(self.client.get("3 49"), b"value 599")


if __name__ == "__main__":
    unittest.main()
