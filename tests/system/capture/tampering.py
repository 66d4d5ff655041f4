"""Sends recorded datagrams to a locked-down cluster again. They must change nothing, and be counted."""

import collections
import signal
import time
from collections.abc import Iterator
from dataclasses import replace

from harness.launcher import Failed
from upgrade.keyed import KeyedCluster

from .traffic import SMALL_BYTES, Planted
from .wire import Packet, Wire

# So many datagrams of each path are sent, the most recent ones.
SAMPLE = 40
GOSSIP_SECONDS, COUNT_SECONDS = 3, 5
# The counters that may account for a datagram.
LATE_FRAME = "peer_replayed peer_stale peer_misaddressed peer_unknown gossip_rejected"
COUNTERS = {
    "replayed": {"request": "dropped_replayed", "frame": LATE_FRAME, "gossip": LATE_FRAME},
    "altered": {"request": "refused_wrong_key", "frame": "peer_forged", "gossip": "peer_forged"},
    "reflected": {"reply": "refused_plaintext", "frame": "peer_forged", "gossip": "peer_forged"},
    "plaintext": {"request": "refused_plaintext"},
    "relabelled": {"frame": "peer_plaintext", "gossip": "peer_plaintext"},
    "after restart": {"request": "dropped_replayed", "frame": LATE_FRAME, "gossip": LATE_FRAME},
}
ENCRYPTED_REQUEST, ENCRYPTED_REPLY = b"\xf5VAuth\x06\x03", b"\xf5VAuth\x06\x05"


def is_encrypted(packet: Packet) -> bool:
    """Whether a datagram is an encrypted frame, request or reply."""
    if packet.path in ("frame", "gossip"):
        return packet.payload[4] >= 0x80
    return packet.payload.startswith((ENCRYPTED_REQUEST, ENCRYPTED_REPLY))


def flip_bit(packet: Packet, number: int) -> Packet:
    """Changes one of the last 16 bytes, which are ciphertext or tag."""
    payload = bytearray(packet.payload)
    payload[-1 - number % 16] ^= 1 << number % 8
    return replace(packet, payload=bytes(payload))


def label_as_plaintext(packet: Packet) -> Packet:
    """Clears the bit in a frame's version that says it is encrypted."""
    payload = bytearray(packet.payload)
    payload[4] &= 0x7F
    return replace(packet, payload=bytes(payload))


class Tampering:
    """`plaintext` was recorded from unencrypted clients of a cluster with the same addresses and keys."""

    def __init__(self, cluster: KeyedCluster, wire: Wire, plaintext: list[Packet], plaintext_keys: list[str]) -> None:
        self.cluster, self.wire, self.plaintext = cluster, wire, plaintext
        self.receiver = cluster.nodes[0]
        self.values: dict[str, bytes | None] = dict.fromkeys(plaintext_keys)
        self.packets: list[Packet] = []
        self.planted = Planted(SAMPLE, SMALL_BYTES)

    def run(self) -> Iterator[tuple[str, str, int, collections.Counter[str]]]:
        """Yields each case, its path, the number of datagrams, and the growth of the counters that may count them."""
        members, recorded = self._members(), self._record()
        for case, counters in COUNTERS.items():
            if case == "after restart":
                self.cluster.stop(signal.SIGTERM, self.receiver)
                self.cluster.start(self.receiver)
                self.cluster.settle()
            before = self.cluster.counters()
            for path, names in counters.items():
                packets = self._select(case, path, self.plaintext if case == "plaintext" else recorded)
                yield case, path, len(packets), self._send(packets, names.split())
            self._check_values(case)
            growth = self.cluster.counters() - before
            if self._members() != members or growth["members_lost"] or growth["layout_changes"]:
                raise Failed(f"{case}: the membership has changed")
        self.packets += self.wire.take()

    def _record(self) -> list[Packet]:
        """Records writes through two nodes, and then overwrites or removes their keys."""
        self.packets += self.wire.take()
        time.sleep(GOSSIP_SECONDS)
        for node in self.cluster.nodes[1], self.receiver:
            with self.cluster.connect([node], routing=False) as client:
                for key, value in self.planted.pairs.items():
                    client.put(key, value)
        recorded = self.wire.take()
        self.packets += recorded
        keys = [*self.planted.pairs]
        with self.cluster.connect(self.cluster.nodes) as client:
            client.put_many((key, b"newer") for key in keys[::2])
            client.remove_many(keys[1::2])
        self.values |= dict.fromkeys(keys[::2], b"newer") | dict.fromkeys(keys[1::2])
        return recorded

    def _select(self, case: str, path: str, recorded: list[Packet]) -> list[Packet]:
        packets = [
            packet for packet in recorded if packet.path == path and is_encrypted(packet) != (case == "plaintext")
        ]
        if case == "reflected":
            packets = [replace(packet, source=packet.target, target=packet.source) for packet in packets]
        if case == "after restart":
            packets = [packet for packet in packets if packet.target[0] == self.receiver.host]
        if case == "relabelled":
            packets = [label_as_plaintext(packet) for packet in packets]
        packets = [packet for packet in packets if packet.target[1] == self.receiver.port][-SAMPLE:]
        return [flip_bit(packet, n) for n, packet in enumerate(packets)] if case == "altered" else packets

    def _send(self, packets: list[Packet], names: list[str]) -> collections.Counter[str]:
        before = self.cluster.counters()
        for packet in packets:
            self.wire.send(packet)
            time.sleep(0.002)
        deadline = time.monotonic() + COUNT_SECONDS
        while True:
            growth = self.cluster.counters() - before
            counted = collections.Counter({name: growth[name] for name in names if growth[name]})
            if counted.total() >= len(packets) or deadline < time.monotonic():
                self.cluster.journal.note(f"{len(packets)} datagrams: {dict(growth)}")
                return counted
            time.sleep(0.2)

    def _check_values(self, case: str) -> None:
        for node in self.cluster.nodes:
            with self.cluster.connect([node], routing=False) as client:
                if client.get_many(self.values) != [*self.values.values()]:
                    raise Failed(f"{case}: a value has changed, as read through {node.name}")

    def _members(self) -> list[list[str]]:
        return [sorted(self.cluster.client("list", node=node).stdout.splitlines()) for node in self.cluster.nodes]
