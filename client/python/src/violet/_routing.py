# SPDX-License-Identifier: MIT OR Apache-2.0
"""Chooses servers by placement and distance."""

from __future__ import annotations

import collections
import itertools
import contextlib
import ipaddress
import math
import os
import socket
import struct
import time
from typing import Any, Collection, Dict, FrozenSet, List, Optional, Set, TYPE_CHECKING, Tuple

from ._channel import _Channel
from ._constants import (
    KEY_BYTES_MAX,
    _BYTES_PER_USE,
    _CHALLENGES_MAX,
    _CLUSTER_TAG_BYTES,
    _CLUSTER_TAG_OFFSET,
    _DISTANCE_INTERVAL,
    _DISTANCE_WAIT_MAX,
    _GET_PLACEMENT,
    _HASHED_TOGETHER_MAX,
    _HASHED_TOGETHER_MIN,
    _HASH_AFTER_USES,
    _ID_BYTES,
    _LOCAL_RTT_MAX,
    _LONG_KEYS_MAX,
    _LOOPBACK_DATAGRAM_BYTES,
    _NEAR_ATTEMPTS,
    _NETWORK_DATAGRAM_BYTES,
    _PART_BYTES_MIN,
    _PAUSE,
    _PLACEMENT_BYTES_MAX,
    _PLACEMENT_INTERVAL,
    _PLACEMENT_RETRY_INTERVAL,
    _PROBES_MAX,
    _RECHECK_INTERVAL,
    _REFUSALS,
    _ROUND_INTERVAL,
    _ROUTED_BATCH_REQUESTS_MIN,
    _ROUTED_STREAMS_MAX,
    _ROUTED_VALUE_BYTES_MIN,
    _ROUTINE_MEMBERS,
    _SAMPLES_MAX,
    _SAMPLES_MIN,
    _SCAN,
    _SPLIT_MAGIC,
)
from ._hashes import _blake3, _xxh3
from ._ops import _Request
from ._results import Status, _joined
from ._runtime import _RANDOM
from ._servers import _Server
from ._wire import _Reply, _limited_id, _payload, _slice

if TYPE_CHECKING:
    from ._base import _BaseClient
    from ._datagrams import _Call


# Routing

# A replica is as good as the best one if it has this share of its keys.
_COVER_SHARE_MIN = 0.7
# With at most this many members, counting their keys costs more than it saves.
_COVERED_IN_ORDER_MAX = 8


class _Placement:
    """A partition table. Raises ValueError or struct.error for a malformed one."""

    def __init__(self, table: bytes, listed: List[_Server]) -> None:
        layout, hash_kind, self.partitions_log2, self.replicas, count = struct.unpack_from("<BBBBH", table)
        if (layout, hash_kind) != (1, 1) or 16 < self.partitions_log2:
            raise ValueError("unknown layout")
        end = 8 + 19 * count
        self.indices: Tuple[int, ...] = struct.unpack("<%dH" % (self.replicas << self.partitions_log2), table[end:])
        if count <= max(self.indices):
            raise ValueError("no such member")
        # None for a member that is down, or that the client's sockets cannot address.
        self.members = [member if is_alive else None for member, is_alive in _member_list(table, listed)]
        self.is_fully_replicated = count <= self.replicas
        self.servers = {member.address: member for member in self.members if member}
        self.in_own_order = _RANDOM.sample(list(self.servers.values()), len(self.servers))
        # The addresses of the live replicas of recent keys, and of each set of members.
        self.of_key: Dict[bytes, FrozenSet[Any]] = {}
        self.of_indices: Dict[Tuple[int, ...], FrozenSet[Any]] = {}
        # The members that small reads prefer for the moment, in order.
        self.routine: List[_Server] = []

    def renew_routine(self) -> None:
        if not self.is_fully_replicated:
            self.routine = list(filter(None, _RANDOM.sample(self.members, min(len(self.members), _ROUTINE_MEMBERS))))

    def locate(self, key: bytes, key_hash: int) -> FrozenSet[Any]:
        """Finds and remembers the addresses of a key's live replicas."""
        if _LONG_KEYS_MAX <= len(self.of_key):
            self.of_key.clear()
            self.of_indices.clear()
        indices = self.replicas_of(key_hash)
        addresses = self.of_indices.get(indices)
        if addresses is None:
            members = [self.members[index] for index in indices]
            addresses = self.of_indices[indices] = frozenset(member.address for member in members if member)
        self.of_key[key] = addresses
        return addresses

    def replicas_of(self, key_hash: int) -> Tuple[int, ...]:
        start = (key_hash >> 64 - self.partitions_log2) * self.replicas
        return self.indices[start : start + self.replicas]


def _member_list(table: bytes, listed: List[_Server]) -> List[Tuple[Optional[_Server], bool]]:
    """The members at the start of a placement, and whether each is alive. Raises as `_Placement` does."""
    layout, count = struct.unpack_from("<B3xH", table)
    if layout != 1:
        raise ValueError("unknown layout")
    known, members = {server.address: server for server in listed}, []
    for ip, port, is_alive in struct.iter_unpack("<16sH?", _slice(table, 8, 19 * count)):
        member = _member(ipaddress.IPv6Address(ip), port, listed[0].family)
        members.append((None if member is None else known.get(member.address, member), is_alive))
    return members


def _member(ip: ipaddress.IPv6Address, port: int, family: int) -> Optional[_Server]:
    plain = ip.ipv4_mapped or ip
    name = _joined(str(plain), port)
    if family == socket.AF_INET6:
        return _Server(name, family, (socket.inet_ntop(family, ip.packed), port, 0, 0), plain.is_loopback)
    return _Server(name, family, (str(plain), port), plain.is_loopback) if ip.ipv4_mapped else None


class _Download:
    """The cluster's tag and the pages of its placement, as far as one server has sent them."""

    def __init__(self, server: _Server, now: float) -> None:
        self.server, self.started_at = server, now
        # What each unanswered request asks for, by its ID.
        self.offsets: Dict[bytes, int] = {}
        self.tag = self.version = self.table = b""
        self.table_bytes = self.challenges = 0
        self.has_members = False

    def request(self, client: _BaseClient, channel: _Channel, offset: int) -> None:
        default = _LOOPBACK_DATAGRAM_BYTES if self.server.is_loopback else _NETWORK_DATAGRAM_BYTES
        id = _limited_id(_SPLIT_MAGIC, client._packet_bytes(time.perf_counter()) or default)
        self.offsets[id] = offset
        client._send_background(channel, id, self.server, _payload(_GET_PLACEMENT, struct.pack("<I", offset)))

    def add(self, asked: int, reply: _Reply) -> bool:
        """Takes the tag or the next page. Returns False if the reply has neither."""
        value = reply.value or b""
        if asked == _CLUSTER_TAG_OFFSET:
            if reply.status == Status.SUCCESS and len(value) == _CLUSTER_TAG_BYTES:
                self.tag = value
            return bool(self.tag)
        if reply.status != Status.SUCCESS or len(value) <= 16:
            return False
        version, table_bytes, offset = struct.unpack_from("<8sII", value)
        if offset != len(self.table) or self.version not in (b"", version) or _PLACEMENT_BYTES_MAX < table_bytes:
            return False
        self.version, self.table_bytes, self.table = version, table_bytes, self.table + value[16:]
        return True


class _Path:
    """The measurements of one server."""

    def __init__(self) -> None:
        self.samples: Tuple[float, ...] = ()
        self.probe_at = self.probed_at = -math.inf
        # The ID of the unanswered probe.
        self.probe_id = b""
        # None until the samples are conclusive.
        self.distance: Optional[float] = None
        # The last reply to a probe arrived between calls, and gave no sample.
        self.has_missed_sample = False
        # The unanswered probe left together with a request.
        self.is_probed_with_call = False

    def record(self, rtt: float, was_unread: bool) -> float:
        """Returns the time until the next probe. A reply that waited in the socket can only shorten the distance."""
        self.has_missed_sample = was_unread and (self.distance or _LOCAL_RTT_MAX) < rtt
        if self.has_missed_sample:
            is_settled = self.distance is not None and self.samples[0] <= _about(self.distance)
            return _DISTANCE_INTERVAL if is_settled else _RECHECK_INTERVAL
        self.samples = samples = (rtt, *self.samples[: _SAMPLES_MAX - 1])
        least, is_full = min(samples), len(samples) == _SAMPLES_MAX
        if least <= _LOCAL_RTT_MAX or _SAMPLES_MIN <= sum(sample <= least * 9 / 8 for sample in samples):
            self.distance = least
        elif self.distance is None:
            return _RECHECK_INTERVAL if is_full else 0.0
        else:
            self.distance = min(self.distance, rtt)
        is_settled = rtt <= _LOCAL_RTT_MAX or (is_full and rtt <= _about(self.distance))
        return _DISTANCE_INTERVAL if is_settled else _RECHECK_INTERVAL


class _Distances:
    """Learns which servers are far away. Racing threads may lose a sample.

    A server's distance is the least RTT of its recent probes, if several agree on it: queueing delays vary.
    The reply to an operation may include WAN time behind the server, so it counts only if it is too fast for that.
    Probing starts with the first slow reply, and never on loopback. A server is near until it is measured to be far.
    """

    def __init__(self) -> None:
        self.paths: Dict[Any, _Path] = collections.defaultdict(_Path)
        self.probes: Dict[bytes, _Path] = {}
        # The RTT of each address that is not about as near as the nearest. A round replaces this table.
        self.far: Dict[Any, float] = {}
        # The latency of recent writes, which reveals distant replicas that the client does not contact.
        self.writes: Tuple[float, ...] = ()
        # The shortest timeouts that let a near server consult the farthest: once for a read, and twice for a write.
        self.read_wait_min = self.write_wait_min = 0.0
        self.round_at = math.inf

    def of(self, server: _Server) -> float:
        """The RTT to a far server; 0 for a near one."""
        return self.far.get(server.address, 0.0)

    def nearest(self, servers: List[_Server]) -> List[_Server]:
        rtts = list(map(self.of, servers))
        limit = _about(min(rtts, default=0.0))
        return [server for server, rtt in zip(servers, rtts) if rtt <= limit]

    def sort(self, servers: List[_Server]) -> List[_Server]:
        """The order for failover. Equally near servers keep theirs."""
        near = self.nearest(servers)
        excluded = set(near)
        far = sorted((server for server in servers if server not in excluded), key=self.of)
        return near[:_NEAR_ATTEMPTS] + far[:1] + near[_NEAR_ATTEMPTS:] + far[1:]

    def on_answer(self, server: _Server, sent_at: float, is_write: bool, was_sent_once: bool) -> None:
        if server.is_loopback:
            return
        took = time.perf_counter() - sent_at
        if is_write:
            self.writes = (took, *self.writes[: _SAMPLES_MAX - 1])
        if _LOCAL_RTT_MAX < took:
            self.start_probing()
            self.update_waits()
        elif was_sent_once:
            path = self.paths[server.address]
            # One sample a round shows that it is near.
            is_due = path.probe_at < sent_at + _DISTANCE_INTERVAL - _ROUND_INTERVAL
            if is_due or not path.samples or _LOCAL_RTT_MAX < path.samples[0]:
                path.probe_at = sent_at + path.record(took, False)

    def update_waits(self) -> None:
        farthest, writes = max(self.far.values(), default=0.0), sorted(self.writes)
        span = max(farthest, writes[(len(writes) - 1) // 2] if writes else 0.0)
        self.write_wait_min = min(3 * span, _DISTANCE_WAIT_MAX)
        self.read_wait_min = min(1.5 * (span if _SAMPLES_MIN <= len(writes) else farthest), _DISTANCE_WAIT_MAX)

    def start_probing(self) -> None:
        if self.round_at == math.inf:
            self.round_at = -math.inf

    def start_round(self, now: float, servers: List[_Server]) -> List[_Server]:
        """Decides which servers are far, and returns those to probe now."""
        self.round_at = now + _ROUND_INTERVAL
        known = {server.address: server for server in servers}
        paths = {address: self.paths[address] for address in known}
        self.paths = collections.defaultdict(_Path, paths)
        self.probes = {path.probe_id: path for path in paths.values() if path.probe_id}
        measured = {address: path.distance for address, path in paths.items() if path.distance is not None}
        limit = _about(min(measured.values(), default=0.0))
        self.far = {address: rtt for address, rtt in measured.items() if limit < rtt}
        self.update_waits()
        if len(known) < 2 or all(server.is_loopback for server in servers):
            return []
        due = [server for address, server in known.items() if paths[address].probe_at <= now]
        return sorted(due, key=lambda server: paths[server.address].probe_at)[:_PROBES_MAX]

    def needs_probe_with_call(self, server: _Server) -> bool:
        """Whether to probe a server just before a request to it. A mostly idle client then sees the reply arrive."""
        path = self.paths.get(server.address)
        return path is not None and path.has_missed_sample and not path.probe_id

    def new_probe(self, now: float, server: _Server, with_call: bool = False) -> bytes:
        """Returns the ID of a probe that leaves now."""
        path, id = self.paths[server.address], os.urandom(_ID_BYTES)
        is_silent = self.probes.pop(path.probe_id, None) is not None
        path.probe_at = now + (_DISTANCE_INTERVAL if is_silent else _RECHECK_INTERVAL)
        path.probe_id, path.probed_at, self.probes[id] = id, now, path
        path.is_probed_with_call = with_call
        return id

    def on_reply(self, id: bytes, channel: _Channel) -> bool:
        """Takes a sample if this is the ID of a probe, and returns whether it is. A refusal is as good as a success."""
        path = self.probes.pop(id, None)
        if path is None:
            return False
        now, path.probe_id = time.perf_counter(), b""
        rtt, awaited = now - path.probed_at, channel.paused_at - path.probed_at
        was_unread = path.probed_at < channel.resumed_at and now < channel.resumed_at + _PAUSE
        if was_unread and path.is_probed_with_call and _about(path.distance or 0.0) < awaited:
            # The call failed over before any reply, so only this lower bound can show that the server is far.
            rtt, was_unread = awaited, False
        path.probe_at = now + path.record(rtt, was_unread)
        return True


def _about(rtt: float) -> float:
    """The longest RTT that is about as near as this one."""
    return 1.5 * rtt + _LOCAL_RTT_MAX


class _Router:
    """Saves requests a hop where that costs less than the hop. No call waits for the placement."""

    def __init__(self) -> None:
        self.placement: Optional[_Placement] = None
        self.requests = 0
        self.fetch_from = -math.inf
        self.hashes: Dict[bytes, int] = {}
        self.uses: Dict[bytes, int] = {}
        # The cluster's members, their addresses, and the unlisted ones that must first answer a probe.
        self.members: List[_Server] = []
        self.addresses: Set[Any] = set()
        self.unproven: Set[Any] = set()
        # The tag of that cluster, and how often an address has refused it.
        self.tag = b""
        self.wrong_clusters = 0
        # The version and bytes of the last complete placement.
        self.version = self.table = b""

    def route(self, call: _Call) -> None:
        """Gives the queued requests of a new call their routes, and puts those with the same route together."""
        placement = self.placement
        if placement is None:
            return
        if len(call.queue) == 1:
            [request] = call.queue
            if request.command != _SCAN:
                request.route = self.replica(call.client, request.key, request.is_write)
        elif _ROUTED_BATCH_REQUESTS_MIN * len(placement.members) <= len(call.queue):
            groups: Dict[Optional[_Server], List[_Request]] = collections.defaultdict(list)
            for request in call.queue:
                # Nodes forward batched reads for less than their hashes cost here.
                if request.is_write:
                    request.route = self.replica(call.client, request.key, is_write=True, is_single=False)
                groups[request.route].append(request)
            call.queue = collections.deque(request for group in groups.values() for request in group)

    def replica(self, client: _BaseClient, key: bytes, is_write: bool, is_single: bool = True) -> Optional[_Server]:
        """A nearest replica, which for a write is preferably the coordinator. None leaves the choice to the list."""
        placement = self.placement
        if placement is None or (placement.is_fully_replicated and not is_write):
            return None
        if not is_write and not client._distances.far:
            addresses = placement.of_key.get(key) or self.replicas(key, 0, placement)
            for member in placement.routine if time.perf_counter() < client._routine_until else ():
                if member.address in addresses:
                    return member
            return placement.servers[_RANDOM.choice(sorted(addresses))] if addresses else None
        key_hash = self.hash(key, int(is_single))
        if key_hash is None:
            return None
        replicas = placement.replicas_of(key_hash)
        if client._distances.far:
            return self.near_replica(client, [placement.members[index] for index in replicas], is_write)
        return placement.members[replicas[0]]

    def replicas(self, key: bytes, value_bytes: int, placement: _Placement) -> FrozenSet[Any]:
        """The addresses at which a read needs no hop; none while its key is not worth hashing."""
        addresses = placement.of_key.get(key)
        if addresses is not None:
            return addresses
        key_hash = self.hash(key, 1 + value_bytes // _BYTES_PER_USE)
        return frozenset() if key_hash is None else placement.locate(key, key_hash)

    def replicas_of_many(self, keys: List[bytes], value_bytes: int, placement: _Placement) -> List[FrozenSet[Any]]:
        with contextlib.suppress(KeyError):
            return list(map(placement.of_key.__getitem__, keys))
        found: List[FrozenSet[Any]] = []
        for start in range(0, len(keys), _HASHED_TOGETHER_MAX):
            some = keys[start : start + _HASHED_TOGETHER_MAX]
            by_blocks: Dict[int, List[bytes]] = collections.defaultdict(list)
            for key in some:
                # For a short value, even this hash pays off only if the key returns.
                is_worthwhile = _BYTES_PER_USE <= value_bytes or key in self.uses
                if is_worthwhile and KEY_BYTES_MAX < len(key) and key not in self.hashes:
                    by_blocks[(len(key) - 1) // 64].append(key)
            for group in by_blocks.values():
                if _HASHED_TOGETHER_MIN <= len(group):
                    self.store_hashes(group)
            found += [self.replicas(key, value_bytes, placement) for key in some]
        return found

    def split(self, client: _BaseClient, keys: List[bytes], value_bytes: int) -> Dict[Any, List[int]]:
        """The places of the keys to read at each address. It uses few replicas, and first those that have a stream."""
        placement = self.placement
        if placement is None or placement.is_fully_replicated or value_bytes < _ROUTED_VALUE_BYTES_MIN:
            return {}
        groups: Dict[FrozenSet[Any], List[int]] = collections.defaultdict(list)
        for place, addresses in enumerate(self.replicas_of_many(keys, value_bytes, placement)):
            groups[addresses].append(place)
        parts = self.cover(client, placement, groups)
        rest = [place for places in groups.values() for place in places]
        for address in sorted(parts, key=lambda address: len(parts[address])):
            if len(parts) == 1 or _PART_BYTES_MIN <= len(parts[address]) * value_bytes:
                parts[address] += rest
                break
            rest += parts.pop(address)
        return parts

    def cover(
        self, client: _BaseClient, placement: _Placement, groups: Dict[FrozenSet[Any], List[int]]
    ) -> Dict[Any, List[int]]:
        """Repeatedly moves groups out of `groups` to a replica that has nearly most of them.

        Each client prefers the replicas in its own random order. It thus keeps to the same few, whose streams stay warm.
        """
        now, parts = time.perf_counter(), {}
        connected = {one.server.address for one in client._stream_pool().streams}
        is_small = len(placement.servers) <= _COVERED_IN_ORDER_MAX
        for is_connected in (True, False):
            choices = [one for one in placement.in_own_order if (one.address in connected) == is_connected]
            choices = [one.address for one in choices if groups and client._is_preferred(one, now)]
            while groups and choices:
                best = choices[0]
                if not is_small:
                    held = collections.Counter(itertools.chain.from_iterable(groups))
                    enough = _COVER_SHARE_MIN * max(map(held.__getitem__, choices))
                    best = next(address for address in choices if enough <= held[address])
                choices.remove(best)
                taken = [addresses for addresses in groups if best in addresses]
                if taken and (is_connected or len(connected) < _ROUTED_STREAMS_MAX):
                    connected.add(best)
                    parts[best] = list(itertools.chain.from_iterable(map(groups.pop, taken)))
        return parts

    def choose(self, client: _BaseClient, addresses: Collection[Any], now: float) -> Optional[_Server]:
        """One of these replicas that is near and answering."""
        placement = self.placement
        known = [placement.servers.get(address) for address in addresses] if placement else []
        preferred = [server for server in known if server and client._is_preferred(server, now)]
        return _RANDOM.choice(preferred) if preferred else None

    def near_replica(self, client: _BaseClient, replicas: List[Optional[_Server]], is_write: bool) -> Optional[_Server]:
        distances = client._distances
        nearest = distances.nearest([one for one in replicas if one and one.address not in client._silent])
        if not nearest:
            return None
        if not is_write:
            return _RANDOM.choice(nearest)
        if distances.of(nearest[0]):
            listed = [server for server in client._servers if server.address not in client._silent]
            return next((server for server in distances.nearest(nearest + listed) if server in nearest), None)
        return nearest[0]

    def hash(self, key: bytes, uses: int) -> Optional[int]:
        """The hash of a key; None for a long one that has had too few uses, which this counts."""
        if len(key) <= KEY_BYTES_MAX:
            return _xxh3(key)
        key_hash = self.hashes.get(key)
        if key_hash is None and uses:
            uses += self.uses.pop(key, 0)
            if _LONG_KEYS_MAX <= len(self.uses):
                self.uses.clear()
            if uses < _HASH_AFTER_USES:
                self.uses[key] = uses
            else:
                self.store_hashes([key])
        return key_hash

    def store_hashes(self, keys: List[bytes]) -> None:
        if _LONG_KEYS_MAX < len(self.hashes) + len(keys):
            self.hashes.clear()
        self.hashes.update(zip(keys, map(_xxh3, _blake3(keys))))

    def fetch(self, client: _BaseClient, channel: _Channel, now: float) -> None:
        """Asks for the tag and the placement: a listed server if one answers, because those define the cluster."""
        self.fetch_from, turns = now + _PLACEMENT_RETRY_INTERVAL, client._turns()
        listed = [one for one in turns if one.address in client._listed and one.address not in client._silent]
        download = channel.download = _Download((listed or turns)[0], now)
        download.request(client, channel, _CLUSTER_TAG_OFFSET)
        download.request(client, channel, 0)

    def on_reply(self, client: _BaseClient, channel: _Channel, download: _Download, reply: _Reply) -> None:
        offset, now = download.offsets.pop(reply.id), time.perf_counter()
        if reply.status in _REFUSALS:
            download.challenges += 1
            if download.challenges <= 2 * _CHALLENGES_MAX and channel.accept(reply, download.server, now):
                download.request(client, channel, offset)
        elif not download.add(offset, reply) or not client._may_use(download.server):
            download.offsets.clear()
        elif not download.offsets and download.tag:
            self.on_page(client, channel, download)
        if not download.offsets:
            channel.download = None

    def on_page(self, client: _BaseClient, channel: _Channel, download: _Download) -> None:
        if not download.has_members:
            # Failover needs only the first pages, and the call may end before the others arrive.
            with contextlib.suppress(ValueError, struct.error):
                self.on_members(client, download, _member_list(download.table, client._servers))
        if download.has_members and (download.version, download.table_bytes) == (self.version, len(self.table)):
            download.table += self.table[len(download.table) :]
        if len(download.table) < download.table_bytes:
            return download.request(client, channel, len(download.table))
        self.version, self.table = download.version, download.table
        self.fetch_from = download.started_at + _PLACEMENT_INTERVAL
        with contextlib.suppress(ValueError, struct.error):
            self.placement = _Placement(download.table, client._servers) if 1 < len(self.members) else None

    def on_members(
        self, client: _BaseClient, download: _Download, reported: List[Tuple[Optional[_Server], bool]]
    ) -> None:
        download.has_members = True
        if download.server.address in client._listed and download.tag != self.tag:
            self.learn([], client)
            self.placement, self.version = None, b""
        self.tag = download.tag
        self.learn(reported, client)

    def on_wrong_cluster(self, client: _BaseClient, address: Any) -> None:
        """Stops using an address until it answers a tagged probe. Anyone can send a refusal, so that is all it does."""
        if address in self.addresses and address not in client._listed and address not in self.unproven:
            self.unproven.add(address)
            client._silent[address], self.fetch_from = math.inf, -math.inf
            self.wrong_clusters += 1

    def learn(self, reported: List[Tuple[Optional[_Server], bool]], client: _BaseClient) -> None:
        listed = client._listed
        old = self.addresses - listed
        proven = listed | (old - self.unproven)
        # A member that is down may be back before the next placement, as in a rolling restart.
        members = [member for member, is_alive in reported if member and (is_alive or member.address in proven)]
        if proven.isdisjoint(member.address for member in members):
            # Behind NAT or a load balancer no member is listed, and their addresses may be those of strangers.
            members = []
        new = {member.address for member in members} - listed
        # A member that is not listed gets no request until it has answered a probe.
        client._silent.update(dict.fromkeys(new - proven, math.inf))
        self.unproven = new - proven
        self.members, self.addresses = members, {member.address for member in members}
        if new != old:
            self.placement, client._probe_from = None, -math.inf
        for address in old - new:
            client._silent.pop(address, None)
