"""Fakes for the encryption tests of violet.py: scripted nodes that encrypt, and a recording proxy for real ones."""

import contextlib
import os
import selectors
import socket
import struct
import threading
from typing import NamedTuple

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from python_fakes import STORED, Network, StreamNode, fields, greeting, succeed
from test_violet import KEY, reply

MAGIC = b"\xf5VAuth\x06"
HELLO = 0x2D


def cipher(info: bytes) -> AESGCM:
    return AESGCM(HKDF(SHA256(), 32, b"violet client encryption 1", info).derive(KEY))


def nonce(number: int) -> bytes:
    return number.to_bytes(12, "big")


def is_hello(datagram: bytes) -> bool:
    return not datagram.startswith(MAGIC) and fields(datagram)[1] == HELLO


def nonces(datagrams: list[bytes]) -> list[bytes]:
    """The prefix and counter of each encrypted request, which determine its key and nonce."""
    return [datagram[:45] for datagram in datagrams if datagram.startswith(MAGIC)]


def decrypt(request: bytes) -> bytes:
    return cipher(b"request" + request[:41]).decrypt(bytes(8) + request[41:45], request[49:], request[:49])


def encrypt(request: bytes, plaintext: bytes) -> bytes:
    """An encrypted reply in the session of a request."""
    header = MAGIC + b"\x05" + request[8:17] + os.urandom(4)
    return header + cipher(b"reply" + request[:41]).encrypt(bytes(8) + header[17:], plaintext, header)


def challenge(request: bytes) -> bytes:
    """A refusal with a cookie. It is always the same one, as if it were replayed."""
    return reply(request, 0x38, b"\x03" * 16)


def encrypting(datagram: bytes) -> list[bytes]:
    """The script of a healthy node, in which every key has the value "v"."""
    if is_hello(datagram):
        return [challenge(datagram)]
    return [encrypt(datagram, answer) for answer in succeed(decrypt(datagram))]


class OpaqueNetwork(Network):
    """A network in virtual time that does not parse what it carries."""

    def sendto(self, datagram: bytes, address: tuple[str, int]) -> None:
        self.sent.append(datagram)
        self.deliver(self.nodes[address[1]](datagram), address)


class EncryptedFrame(NamedTuple):
    wire: bytes
    id: bytes


class EncryptedStreamNode(StreamNode):
    """Answers each request with the token 7. `script` gets the responses of a stream, and returns what to send."""

    def serve(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError), connection, connection.makefile("rb") as reader:
            reader.read(4)
            connection.sendall(greeting(0x31))
            context = greeting(0x31) + reader.read(36)[20:]
            connection.sendall(struct.pack("<I17x", 17))
            requests, replies = cipher(b"stream request" + context), cipher(b"stream reply" + context)
            responses = []
            while head := reader.read(20):
                encrypted = reader.read(int.from_bytes(head[:4], "little"))
                request = requests.decrypt(nonce(len(responses) + 1), encrypted + head[4:], head[:4])
                self.frames.append(EncryptedFrame(head + encrypted, request[:16]))
                length = struct.pack("<I", 17 + len(STORED))
                encrypted = replies.encrypt(nonce(len(responses)), request[:16] + b"\0" + STORED, length)
                responses.append(length + encrypted[-16:] + encrypted[:-16])
                connection.sendall(self.script(responses))


class Proxy:
    """Relays and records the datagrams and streams for one node. The `alter_` functions may change datagrams."""

    def __init__(self, test, node: tuple[str, int]) -> None:
        self.node, self.requests, self.replies, self.streams = node, [], [], []
        self.alter_request = self.alter_reply = lambda datagram: datagram
        while True:
            self.listener, self.front = socket.create_server(("127.0.0.1", 0)), socket.socket(type=socket.SOCK_DGRAM)
            self.address = self.listener.getsockname()
            try:
                self.front.bind(self.address)
                break
            except OSError:
                self.listener.close()
                self.front.close()
        self.front.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        self.threads = [threading.Thread(target=target, daemon=True) for target in (self.relay, self.accept)]
        for thread in self.threads:
            thread.start()
        test.addCleanup(self.close)

    def wire(self) -> bytes:
        return b"".join([*self.requests, *self.replies, *map(bytes, self.streams)])

    def close(self) -> None:
        self.front.sendto(b"end", self.address)
        self.listener.shutdown(socket.SHUT_RDWR)
        for thread in self.threads:
            thread.join()
        self.front.close()
        self.listener.close()

    def relay(self) -> None:
        upstreams = {}
        with selectors.DefaultSelector() as selector, contextlib.ExitStack() as sockets:
            selector.register(self.front, selectors.EVENT_READ)
            while True:
                for ready, _ in selector.select():
                    datagram, sender = ready.fileobj.recvfrom(65_536)
                    if sender == self.address:
                        return
                    if ready.fileobj is not self.front:
                        self.replies.append(datagram)
                        self.front.sendto(self.alter_reply(datagram), ready.data)
                        continue
                    if sender not in upstreams:
                        upstreams[sender] = sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                        selector.register(upstreams[sender], selectors.EVENT_READ, sender)
                    self.requests.append(datagram)
                    upstreams[sender].sendto(self.alter_request(datagram), self.node)

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.connect, args=[self.listener.accept()[0]], daemon=True).start()

    def connect(self, client: socket.socket) -> None:
        with client, socket.create_connection(self.node) as node:
            downstream = threading.Thread(target=self.pump, args=[node, client], daemon=True)
            downstream.start()
            self.pump(client, node)
            downstream.join()

    def pump(self, source: socket.socket, sink: socket.socket) -> None:
        record = bytearray()
        self.streams.append(record)
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                record += data
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)
