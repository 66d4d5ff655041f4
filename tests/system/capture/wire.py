"""A private network namespace, and the capture and injection of its packets."""

import ctypes
import os
import select
import socket
import struct
import subprocess
import threading
from dataclasses import dataclass

from harness.launcher import Failed

CLONE_NEWNET = 0x4000_0000
ETH_P_ALL, ETH_P_IP = 0x0003, 0x0800
SOL_PACKET, PACKET_STATISTICS, PACKET_IGNORE_OUTGOING, SO_RCVBUFFORCE = 263, 6, 23, 33
TCP_SYN = 0x02
BUFFER_BYTES = 256 << 20
# More than any packet, also with segmentation offload.
PACKET_BYTES_MAX = 1 << 19
# Clients send from this address, and no node has it.
CLIENT_HOST = "127.0.0.1"
# The nodes' service port. The memcached port follows it.
PORT = 31000

Address = tuple[str, int]


@dataclass(frozen=True)
class Packet:
    """`path` is request, reply, frame or gossip for UDP, stream, memcached or bulk for TCP, and otherwise other."""

    path: str
    payload: bytes
    source: Address = ("", 0)
    target: Address = ("", 0)


class Wire:
    """Moves this process into a new network namespace, and records every packet there. It must precede all threads."""

    def __init__(self) -> None:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        self._packets: list[Packet] = []
        self._connections: dict[frozenset[Address], str] = {}
        self._lock, self._buffer = threading.Lock(), memoryview(bytearray(PACKET_BYTES_MAX))
        self._raw = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
        self._tap = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL))
        self._tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
        # Loopback shows each packet in both directions.
        self._tap.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
        threading.Thread(target=self._record, daemon=True).start()

    def take(self) -> list[Packet]:
        """The packets since the previous call. Fails if the kernel has dropped any."""
        with self._lock:
            self._drain()
            packets, self._packets = self._packets, []
        _, dropped = struct.unpack("II", self._tap.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
        if dropped:
            raise Failed(f"the capture has lost {dropped} packets")
        return packets

    def send(self, packet: Packet) -> None:
        """Sends a datagram with the packet's source address, which nodes compare with the sender's."""
        (source, source_port), (target, target_port) = packet.source, packet.target
        # The kernel fills in the IP length and checksum. A UDP checksum is optional.
        ip = struct.pack("!B7xBB2x", 0x45, 64, socket.IPPROTO_UDP) + socket.inet_aton(source) + socket.inet_aton(target)
        udp = struct.pack("!HHH2x", source_port, target_port, 8 + len(packet.payload))
        self._raw.sendto(ip + udp + packet.payload, (target, 0))

    def _record(self) -> None:
        while select.select([self._tap], [], []):
            with self._lock:
                self._drain()

    def _drain(self) -> None:
        while True:
            try:
                size, (_, protocol, *_) = self._tap.recvfrom_into(self._buffer, 0, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return
            data = bytes(self._buffer[:size])
            self._packets.append(self._parse(data) if protocol == ETH_P_IP else Packet("other", data))

    def _parse(self, ip: bytes) -> Packet:
        protocol, body = ip[9], ip[(ip[0] & 15) * 4 :]
        is_later_fragment = int.from_bytes(ip[6:8], "big") & 0x1FFF
        if protocol not in (socket.IPPROTO_UDP, socket.IPPROTO_TCP) or is_later_fragment:
            return Packet("other", ip)
        source, target = zip(map(socket.inet_ntoa, (ip[12:16], ip[16:20])), struct.unpack("!HH", body[:4]), strict=True)
        if protocol == socket.IPPROTO_UDP:
            lane = "gossip" if body[8:12] == b"VltG" else "frame"
            # A starting node tests its sockets with datagrams that are no frames.
            lane = lane if body[8:].startswith(b"Vlt") and len(body) > 12 else "other"
            path = "request" if source[0] == CLIENT_HOST else "reply" if target[0] == CLIENT_HOST else lane
            return Packet(path, body[8:], source, target)
        payload, connection = body[(body[12] >> 4) * 4 :], frozenset((source, target))
        if not payload:
            if body[13] & TCP_SYN:
                self._connections.pop(connection, None)
            return Packet("other", payload)
        # The first bytes of a connection tell its kind.
        path = "memcached" if target[1] == PORT + 1 else "stream" if payload.startswith(b"VltS") else "bulk"
        return Packet(self._connections.setdefault(connection, path), payload, source, target)
