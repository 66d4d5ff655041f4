"""Fakes for the tests of violet.py: a UDP network in virtual time, and a node with scripted streams."""

import contextlib
import errno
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
TAG, TAG_MAGIC = b"our tag!", b"\xf5VClus\x06\x00"


def fields(datagram):
    return violet._fields(violet._fields(datagram)[2])


def key_of(datagram: bytes) -> bytes:
    """The key of an item command."""
    command = fields(datagram)[3]
    return command[39 : 39 + command[2]]


def succeed(datagram):
    """The script of a healthy node, in which every key has the value "v"."""
    requests = batched(datagram)
    if requests:
        return [batch_reply(datagram, enumerate(succeed(one)[0] for one in requests))]
    return [reply(datagram, value=STORED + b"v" if fields(datagram)[1] == violet._ITEM else b"v")]


def without_pieces(datagram):
    """The script of a server that refuses pieces."""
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
    tag: bytes
    source: "Socket"


class Socket:
    """A UDP socket of a `Network`, with the replies that are on their way to it."""

    def __init__(self, network: "Network") -> None:
        self.network, self.replies, self.timeout, self.is_closed = network, [], 0.0, False

    def sendto(self, datagram: bytes, address: tuple[str, int]) -> None:
        self.network.socket = self
        self.network.sendto(datagram, address)

    def recvfrom(self, limit: int) -> tuple[bytes, tuple[str, int]]:
        self.network.socket = self
        return self.network.recvfrom(limit)

    def fileno(self) -> int:
        return self.network.sockets.index(self)

    def settimeout(self, timeout: float) -> None:
        self.timeout = timeout

    def gettimeout(self) -> float:
        return self.timeout

    def getsockopt(self, *_: object) -> int:
        return 1 << 20

    def close(self) -> None:
        self.is_closed = True

    def ignore(self, *_: object) -> None:
        pass

    setsockopt = bind = ignore


class Network:
    """Replaces the client's clock and sockets, and refuses TCP. `nodes` has a script per port; others are silent.

    A node has the cluster tag that `tags` gives its port, or else `TAG`. With an empty one it knows no tags.
    """

    def __init__(self, test, nodes):
        self.nodes, self.now, self.rtt = nodes, 0.0, 0.001
        self.sent, self.sockets, self.tags = [], [], {}
        clock = types.SimpleNamespace(perf_counter=lambda: self.now, sleep=lambda seconds: self.wait([], [], seconds))
        clock.time = clock.perf_counter
        sockets = types.SimpleNamespace(**{**vars(socket), "socket": self.open})
        patch = mock.patch.multiple(violet, time=clock, socket=sockets, _wait=self.wait, _RANDOM=random.Random(1))
        patch.start()
        test.addCleanup(patch.stop)

    def ports(self, command):
        return [sent.port for sent in self.sent if sent.command == command]

    def open(self, _: int, kind: int) -> Socket:
        if kind == socket.SOCK_STREAM:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "refused")
        self.sockets.append(Socket(self))
        return self.sockets[-1]

    def sendto(self, datagram, address):
        tag, datagram = (datagram[8:16], datagram[17:]) if datagram.startswith(TAG_MAGIC) else (b"", datagram)
        port, request = address[1], fields(unsealed(datagram))
        self.sent.append(Sent(self.now, port, request[1], datagram, tag, self.socket))
        if port not in self.nodes:
            return
        own_tag = self.tags.get(port, TAG)
        if tag and tag != own_tag:
            answers = [TAG_MAGIC + tag + (b"\x45" if own_tag else b"\x05")]
        elif request[1] == violet._GET_PLACEMENT and request[2] == b"\xff" * 4:
            answers = [reply(datagram, value=own_tag) if own_tag else reply(datagram, 0x21)]
        else:
            answers = self.nodes[port](datagram)
        self.deliver(answers, address)

    def deliver(self, answers: list[bytes], sender: tuple[str, int]) -> None:
        for index, answer in enumerate(answers):
            heapq.heappush(self.socket.replies, (self.now + self.rtt, len(self.sent), index, answer, sender))

    def wait(self, readers: list[int], _: list[int], timeout: float) -> list[int]:
        due = {reader: self.sockets[reader].replies[0][0] for reader in readers if self.sockets[reader].replies}
        self.now = max(self.now, min([self.now + timeout, *due.values()]))
        return [reader for reader, at in due.items() if at <= self.now]

    def recvfrom(self, _):
        replies, timeout = self.socket.replies, self.socket.timeout
        if not replies or self.now + timeout < replies[0][0]:
            self.now += timeout
            raise TimeoutError("timed out")
        at, _, _, datagram, sender = heapq.heappop(replies)
        self.now = max(self.now, at)
        return datagram, sender


class Frame(NamedTuple):
    id: bytes
    start_by_ms: int
    command: bytes


def greeting(code=0, limit=1 << 20, tag=TAG):
    return struct.pack("<4sBI16s", b"VltS", code, limit, bytes(12) + tag[:4])


WELCOME = greeting()


def response(frame, code=0, value=b"v"):
    value = b"" if frame.command[0] else value
    return struct.pack("<I16sB", 37 + len(value), frame.id, code) + STORED + value


class StreamNode:
    """Sends `hello`, and then what `script` returns for each frame. None closes the connection instead."""

    def __init__(self, test, script=response, hello=WELCOME):
        self.script, self.hello = script, hello
        self.frames, self.connections = [], 0
        self.udp = Server(Joiner())
        self.listener = self.udp.tcp
        self.listener.listen()
        self.address = self.udp.__enter__().address
        threading.Thread(target=self.accept, daemon=True).start()
        test.addCleanup(self.udp.__exit__)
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
