"""Sends marked keys and values over each path of a cluster, and records the packets of each phase."""

import json
import math
import os
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import violet
from harness.launcher import WAIT_SECONDS, Failed
from upgrade.keyed import KeyedCluster

from .wire import Packet, Wire

SMALL_BYTES, FRAGMENTED_BYTES, LARGE_BYTES = 100, 8_000, 200_000
# The node that is asked must lack one of a phase's random keys, or no read is forwarded.
KEYS = 40


def prefer_streams(client: violet.Client, is_preferred: bool) -> None:
    """Fixes the client's choice of transport. It otherwise follows the measured RTT, and so the host's load."""
    client._link.streams_from = -math.inf if is_preferred else math.inf
    client._link.local_until = math.inf


class Planted:
    """Keys that share one random marker, with values that repeat another."""

    def __init__(self, count: int, size: int) -> None:
        key, value = os.urandom(8).hex(), os.urandom(8).hex()
        self.key, self.value = key.encode(), value.encode()
        self.pairs = {f"{key}:{number}": (self.value * size)[:size] for number in range(count)}


@dataclass(frozen=True)
class Phase:
    """Its markers travel on each of its `paths`. In the control, its `packets` must show them on those of clients."""

    name: str
    markers: list[bytes]
    paths: list[str]
    packets: list[Packet]


def expect(holds: bool, what: str) -> None:
    """Fails unless an operation had the right result."""
    if not holds:
        raise Failed(f"wrong result: {what}")


class Traffic:
    """Starts a cluster, and runs the phases."""

    def __init__(self, cluster: KeyedCluster, wire: Wire, is_locked: bool) -> None:
        self.cluster, self.wire, self.is_locked = cluster, wire, is_locked
        self.phases: list[Phase] = []
        self.small = Planted(60, SMALL_BYTES)
        # Also those between the phases.
        self.packets: list[Packet] = []
        self._password, self._certificate = os.urandom(8).hex(), cluster.directory / "node.pem"

    def run(self) -> None:
        """Leaves the cluster running."""
        self._start()
        cluster, small = self.cluster, self.small
        # Without routing, the node that is asked must forward most requests.
        with cluster.connect(cluster.nodes[:1], routing=False) as client:
            # In these modes one node serves a read, and sends an unencrypted reply straight to the client.
            read_paths = "reply" if cluster.mode.linearizable else "reply frame"
            sizes = [("small", small, "request frame", read_paths)]
            sizes += [("fragmented", Planted(KEYS, FRAGMENTED_BYTES), "request frame", read_paths)]
            if cluster.mode.value_bytes_max >= LARGE_BYTES:
                sizes += [("large", Planted(KEYS, LARGE_BYTES), "stream bulk", "stream bulk")]
            for name, planted, write_paths, read_paths in sizes:
                prefer_streams(client, name == "large")
                with self._phase(f"{name} writes", write_paths, planted.key, planted.value):
                    for key, value in planted.pairs.items():
                        (client.put if name == "small" else client.set)(key, value)
                with self._phase(f"{name} reads", read_paths, planted.value):
                    items = map(client.get_item, planted.pairs)
                    expect([item and item.value for item in items] == [*planted.pairs.values()], f"{name} reads")
            batch = Planted(60, SMALL_BYTES)
            prefer_streams(client, False)
            with self._phase("batch writes", "request frame", batch.key, batch.value):
                client.put_many(batch.pairs.items())
            # A new client opens no stream before it knows that the servers are Violet's.
            with cluster.connect(cluster.nodes[:1]) as new, self._phase("batch reads", "reply frame", batch.value):
                expect(new.get_many(batch.pairs) == [*batch.pairs.values()], "batch reads")
            if cluster.mode.value_bytes_max >= LARGE_BYTES:
                prefer_streams(client, True)
                with self._phase("streamed batch", "stream frame", batch.value):
                    expect(client.get_many(batch.pairs) == [*batch.pairs.values()], "streamed batch")
            with self._phase("scan", "reply frame", batch.key):
                expect({key.decode() for key in client.scan(batch.key[:4])} >= {*batch.pairs}, "scan")
        self._use_command_line()
        self._use_memcached()
        with self._phase("join", "bulk", small.key, small.value):
            cluster.nodes = [*cluster.nodes, cluster.new_node()]
            cluster.start(cluster.nodes[-1])
            cluster.settle()
        self._back_up(small)

    def _start(self) -> None:
        cluster = self.cluster
        users, key = cluster.new_key("users"), cluster.directory / "node.key"
        users.write_text(f"app:{self._password}\n")
        # On loopback, nodes fragment frames only when told to.
        cluster.settings.update(admin_commands="key", verify_source="on", scan="on", cut_frames="always")
        cluster.settings.update(memcached_auth_file=users, memcached_tls="off")
        if self.is_locked:
            request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=node -addext subjectAltName=DNS:node"
            subprocess.run(
                [*request.split(), "-keyout", key, "-out", self._certificate], check=True, capture_output=True
            )
            cluster.settings.update(tls_cert_file=self._certificate, tls_key_file=key, memcached_tls="require")
            cluster.settings.update(client_encryption="require")
            # Otherwise recordings are dropped for their age, and never reach the replay protection.
            cluster.settings.update(stale_after_ms=60_000, patience_ms=60_000)
            cluster.clients_encrypt = True
        cluster.start(*cluster.nodes)
        cluster.settle()

    def _use_command_line(self) -> None:
        planted = Planted(1, SMALL_BYTES)
        [(key, value)] = planted.pairs.items()
        with self._phase("violet-client", "request", planted.key, planted.value):
            self.cluster.client("put", key, value.decode())
            expect(self.cluster.client("get", key).stdout.strip() == value.decode(), "violet-client get")

    def _use_memcached(self) -> None:
        planted, node, login = Planted(10, SMALL_BYTES), self.cluster.nodes[0], f"app {self._password}".encode()
        with self._phase("memcached", "memcached", planted.key, planted.value, self._password.encode()):
            connection = socket.create_connection((node.host, node.port + 1), WAIT_SECONDS)
            if self.is_locked:
                tls = ssl.create_default_context(cafile=self._certificate)
                connection = tls.wrap_socket(connection, server_hostname="node")
            with connection, connection.makefile("rb") as replies:
                for key, value in [("login", login), *planted.pairs.items()]:
                    connection.sendall(b"set %b 0 0 %d\r\n%b\r\n" % (key.encode(), len(value), value))
                    expect(replies.readline() == b"STORED\r\n", "memcached set")
                for key, value in planted.pairs.items():
                    connection.sendall(f"get {key}\r\n".encode())
                    expect(replies.readline().startswith(b"VALUE"), "memcached get")
                    expect(replies.readline() + replies.readline() == value + b"\r\nEND\r\n", "memcached get")

    def _back_up(self, stored: Planted) -> None:
        directory, loaded = self.cluster.directory, Planted(20, SMALL_BYTES)
        with self._phase("dump", "bulk", stored.key, stored.value):
            expect(self._tool("dump").count(stored.key.decode()) == len(stored.pairs), "dump")
        lines = [json.dumps({"key": key, "value": value.decode()}) + "\n" for key, value in loaded.pairs.items()]
        (directory / "load.jsonl").write_text("".join(lines))
        with self._phase("load", "bulk", loaded.key, loaded.value):
            self._tool("load", str(directory / "load.jsonl"))
            with self.cluster.connect(self.cluster.nodes) as client:
                expect(client.get_many(loaded.pairs) == [*loaded.pairs.values()], "load")
        with self._phase("snapshot", "bulk", stored.key, stored.value):
            self._tool("snapshot", str(directory / "snapshot"))
        contents = self._tool("dump", "--snapshot", str(directory / "snapshot"))
        expect(contents.count(stored.key.decode()) == len(stored.pairs), "snapshot")

    def _tool(self, *words: str) -> str:
        return self.cluster.client(*words).stdout

    @contextmanager
    def _phase(self, name: str, paths: str, *markers: bytes) -> Iterator[None]:
        self.cluster.journal.note(name)
        self.packets += self.wire.take()
        yield
        self.phases.append(Phase(name, [*markers], paths.split(), self.wire.take()))
        self.packets += self.phases[-1].packets
