"""Fakes for the tests of violet.py: a UDP network in virtual time, and a node with scripted streams."""

import contextlib
import heapq
import random
import socket
import struct
import threading
import types
import zlib
from typing import NamedTuple
from unittest import mock

from test_violet import Server, batch_reply, batched, id_of, reply, unsealed, violet

# An item reply with the token 7.
STORED = struct.pack("<QQI", 7, 0, 0)


def fields(datagram):
    return violet._fields(violet._fields(datagram)[2])


def succeed(datagram):
    """The script of a healthy node, in which every key has the value "v"."""
    requests = batched(datagram)
    if requests:
        return [batch_reply(datagram, enumerate(succeed(one)[0] for one in requests))]
    return [reply(datagram, value=STORED + b"v" if fields(datagram)[1] == violet._ITEM else b"v")]


def without_pieces(datagram):
    """The script of a node of an earlier release."""
    return [reply(datagram, 5)] if fields(datagram)[1] == 0x2E else succeed(datagram)


class Joiner:
    """The script of a node that joins pieces. It passes their batches, and all other datagrams, to `script`."""

    def __init__(self, script=succeed):
        self.script, self.partials, self.batches = script, {}, []

    def __call__(self, datagram):
        if fields(datagram)[1] != 0x2E:
            return self.script(datagram)
        piece = fields(datagram)[3]
        checksum, total, index, count = struct.unpack_from("<IHBB", piece)
        assert index < count <= 64 and len(piece) - 8 == -(-total // count) and not fields(datagram).get(2)
        parts = self.partials.setdefault((checksum, total, count), {})
        parts[index] = piece[8:]
        if len(parts) < count:
            return []
        value = b"".join(parts.pop(index) for index in range(count))
        assert zlib.crc32(value[:total]) == checksum and not any(value[total:])
        batch = violet._batch_datagram(id_of(datagram), value[:total])
        self.batches.append(batched(batch))
        return self.script(batch)


class Sent(NamedTuple):
    at: float
    port: int
    command: int
    datagram: bytes


class Network:
    """Replaces the client's clock and UDP sockets. `nodes` has a script per port; other ports are silent."""

    def __init__(self, test, nodes):
        self.nodes, self.now, self.rtt = nodes, 0.0, 0.001
        self.sent, self.replies = [], []
        clock = types.SimpleNamespace(monotonic=lambda: self.now)
        sockets = types.SimpleNamespace(**{**vars(socket), "socket": lambda *_: self})
        patch = mock.patch.multiple(violet, time=clock, socket=sockets, random=random.Random(1))
        patch.start()
        test.addCleanup(patch.stop)

    def ports(self, command):
        return [sent.port for sent in self.sent if sent.command == command]

    def sendto(self, datagram, address):
        self.sent.append(Sent(self.now, address[1], fields(unsealed(datagram))[1], datagram))
        for index, answer in enumerate(self.nodes.get(address[1], lambda _: [])(datagram)):
            heapq.heappush(self.replies, (self.now + self.rtt, len(self.sent), index, answer, address))

    def recvfrom(self, _):
        if not self.replies or self.now + self.timeout < self.replies[0][0]:
            self.now += self.timeout
            raise TimeoutError("timed out")
        at, _, _, datagram, sender = heapq.heappop(self.replies)
        self.now = max(self.now, at)
        return datagram, sender

    def settimeout(self, timeout):
        self.timeout = timeout

    def gettimeout(self):
        return self.timeout

    def getsockopt(self, *_):
        return 1 << 20

    def ignore(self, *_):
        pass

    setsockopt = bind = close = ignore


class Frame(NamedTuple):
    id: bytes
    start_by_ms: int
    command: bytes


def greeting(code=0, limit=1 << 20):
    return struct.pack("<4sBI16s", b"VltS", code, limit, bytes(16))


WELCOME = greeting()


def response(frame, code=0):
    return struct.pack("<I16sB", 37, frame.id, code) + STORED


class StreamNode:
    """Sends `hello`, and then what `script` returns for each frame. None closes the connection instead."""

    def __init__(self, test, script=response, hello=WELCOME):
        self.script, self.hello = script, hello
        self.frames, self.connections = [], 0
        while True:
            self.udp = Server(Joiner())
            try:
                self.listener = socket.create_server(self.udp.address)
                break
            except OSError:
                self.udp.socket.close()
        self.address = self.udp.__enter__().address
        threading.Thread(target=self.accept, daemon=True).start()
        test.addCleanup(self.udp.__exit__)
        test.addCleanup(self.listener.close)
        test.addCleanup(self.listener.shutdown, socket.SHUT_RDWR)

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self.listener.accept()
                self.connections += 1
                threading.Thread(target=self.serve, args=[connection], daemon=True).start()

    def serve(self, connection):
        with contextlib.suppress(OSError, struct.error), connection, connection.makefile("rb") as reader:
            reader.read(4)
            answer = self.hello
            while answer is not None:
                connection.sendall(answer)
                length, id, start_by_ms = struct.unpack("<I16x16sI", reader.read(40))
                frame = Frame(id, start_by_ms, reader.read(length - 20))
                self.frames.append(frame)
                answer = self.script(frame)
