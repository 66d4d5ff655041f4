# SPDX-License-Identifier: MIT OR Apache-2.0
"""Parses server lists and resolves their host names."""

import contextlib
import errno
import ipaddress
import os
import re
import socket
import sys
import warnings
from typing import Any, Dict, Iterator, List, NamedTuple, Optional, Tuple, Union

from ._constants import _DEFAULT_PORT, _LIST_BYTES_MAX
from ._probes import _answering_family
from ._results import ServersError, _joined, _shown


class _Host:
    """An entry of the list, and its addresses at the last successful lookup."""

    def __init__(self, name: str, host: str, port: int) -> None:
        self.name, self.host, self.port = name, host, port
        self.by_family: Dict[int, List[_Server]] = {}
        # The family to use if it has both. Until that is known, IPv4 is used.
        self.family: Optional[int] = None
        self.is_failing = False

    def is_name(self) -> bool:
        return ":" not in self.host and not _NUMERIC.fullmatch(self.host)

    def look_up(self) -> None:
        # The IDNA codec turns other digits into ASCII ones, which the resolver could read as octal.
        if not self.host.isascii() and _NUMERIC.fullmatch(self.host.encode("idna").decode()):
            raise UnicodeError("the address is not ASCII")
        found = socket.getaddrinfo(self.host, self.port, type=socket.SOCK_DGRAM)
        by_family = {family: self._servers_in(found, family) for family in (socket.AF_INET, socket.AF_INET6)}
        if not any(by_family.values()):
            raise OSError("the host has no address")
        self.by_family = {family: servers for family, servers in by_family.items() if servers}

    def _servers_in(self, found: List[Any], family: int) -> List["_Server"]:
        addresses = {ipaddress.ip_address(str(one[4][0]).split("%")[0]): one[4] for one in found if one[0] == family}
        return [
            _Server(self.name if len(addresses) == 1 else _joined(str(ip), self.port), family, address, ip.is_loopback)
            for ip, address in sorted(addresses.items())
        ]

    @property
    def servers(self) -> List["_Server"]:
        return self.by_family.get(self.family or socket.AF_INET) or next(iter(self.by_family.values()), [])


class _Server(NamedTuple):
    """One server of the list."""

    name: str
    family: int
    address: Tuple[Any, ...]
    is_loopback: bool

    def __str__(self) -> str:
        return self.name


# Lists of servers


# Unicode's White_Space. Python's \s has four more characters.
_SPACES = re.compile(r"[^\S\x1c-\x1f]+")
# What a resolver may take for an IPv4 address in decimal, octal, hex or short form.
_NUMERIC = re.compile(r"([0-9]*|0[xX][0-9a-fA-F]*)(\.([0-9]*|0[xX][0-9a-fA-F]*))*")


def _find_hosts(given: object) -> List[_Host]:
    hosts: List[_Host] = []
    unknown: List[str] = []
    cause: Optional[Exception] = None
    for place, name, entry in _entries(given):
        hosts.append(_Host(name, *_parted(entry, place)))
        try:
            hosts[-1].look_up()
        except (OSError, UnicodeError) as error:
            cause = error
            unknown.append("%s: cannot look up the host: %s" % (place, _shown(str(error))))
    if len(unknown) == len(hosts):
        raise ServersError(unknown[0] if unknown else "the server list is empty") from cause
    for text in unknown:
        warnings.warn("left out: " + text, stacklevel=3)
    _choose_family(hosts)
    return hosts


def _choose_family(hosts: List[_Host]) -> None:
    """Sets the family of the names that have both. A name keeps the one on which a server has answered."""
    undecided = [host for host in hosts if host.family is None and len(host.by_family) == 2]
    if undecided:
        ipv4, ipv6 = (
            [server.address for host in undecided for server in host.by_family[family]]
            for family in (socket.AF_INET, socket.AF_INET6)
        )
        answering = _answering_family(ipv4, ipv6)
        for host in undecided:
            host.family = answering


def _servers_of(hosts: List[_Host]) -> List[_Server]:
    """One server per address. A name yields only those that no IP address and no earlier name provides."""
    listed = {server.address for host in hosts if not host.is_name() for server in host.servers}
    servers: List[_Server] = []
    for host in hosts:
        kept = [server for server in host.servers if not host.is_name() or server.address not in listed]
        listed.update(server.address for server in kept)
        servers += kept
    return servers


def _in_one_family(servers: List[_Server]) -> List[_Server]:
    """Maps the IPv4 addresses of a mixed list to IPv6, so that one socket reaches all servers."""
    ipv4 = [server for server in servers if server.family == socket.AF_INET]
    if len(ipv4) == len(servers):
        return servers
    mapped = {one: ("::ffff:" + one.address[0], one.address[1], 0, 0) for one in ipv4}
    return [one._replace(family=socket.AF_INET6, address=mapped.get(one, one.address)) for one in servers]


def _entries(given: object) -> Iterator[Tuple[str, str, str]]:
    """For each server of a list: where it is written, its name as written, and its HOST:PORT."""
    if isinstance(given, os.PathLike) or isinstance(given, str) and (given == "-" or os.path.exists(given)):
        yield from _lines(os.fspath(given))
        return
    if isinstance(given, str):
        if given and ":" not in given:
            raise ServersError('"%s" is neither an existing file nor HOST:PORT' % _shown(given))
        given = given.split(",")
    for one in given:  # type: ignore[attr-defined]
        entry = one.strip() if isinstance(one, str) else _joined(*one)
        if entry:
            yield 'server "%s"' % _shown(entry), entry, entry


def _lines(path: str) -> Iterator[Tuple[str, str, str]]:
    try:
        data = _read(path, _LIST_BYTES_MAX)
        is_utf16 = data[:2] in (b"\xff\xfe", b"\xfe\xff")
        # Invalid UTF-8 is harmless in a comment, and an error of its line elsewhere.
        text = data.decode("utf-16") if is_utf16 else data.decode("utf-8-sig", "replace")
    except (OSError, UnicodeError) as error:
        why = error.strerror if isinstance(error, OSError) else "invalid UTF-16; save the file as UTF-8"
        raise ServersError("cannot read server list %s: %s" % (_shown(path), why)) from error
    lines = re.split("\r\n|\r|\n", text)
    rows = [[column for column in _SPACES.split(line.split("#")[0]) if column] for line in lines]
    if not any(rows):
        raise ServersError("server list %s has no servers in it" % _shown(path))
    # One line without a port among others is a mistake.
    port = "" if any(":" in column for columns in rows for column in columns) else ":%d" % _DEFAULT_PORT
    for number, (line, columns) in enumerate(zip(lines, rows), 1):
        if not columns:
            continue
        place = _shown('%s line %d: "%s"' % (path, number, line.strip()))
        # The second column names the site of a server.
        if 2 < len(columns) or ":" in "".join(columns[1:]):
            raise ServersError(place + ": write one HOST:PORT and at most one SITE (without a colon)")
        yield place, columns[0], columns[0] + port


def _parted(entry: str, place: str) -> Tuple[str, int]:
    """Splits HOST:PORT."""
    host, colon, port = entry.rpartition(":")
    if not colon or entry.endswith("]"):
        raise ServersError(place + ": no port; write HOST:PORT")
    digits = port.lstrip("0")
    if not re.fullmatch("[0-9]{1,5}", digits) or 65_535 < int(digits):
        raise ServersError('%s: port "%s" is not a number from 1 to 65535' % (place, _shown(port)))
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ServersError(place + ": an IPv6 address needs brackets: [ADDRESS]:PORT")
    if not host or _SPACES.search(host):
        raise ServersError(place + ": no host; write one HOST:PORT")
    canonical = _canonical_host(host)
    if canonical is None:
        advice = "write a name, or an IPv4 address as four decimal numbers"
        raise ServersError('%s: "%s" is not a valid host; %s' % (place, _shown(host), advice))
    return _unicast_host(canonical, place), int(digits)


def _unicast_host(host: str, place: str) -> str:
    """Refuses an IP address that names no single machine, and unmaps an IPv4-mapped one."""
    address, zone, _ = host.partition("%")
    try:
        ip = ipaddress.ip_address(address)
    except ValueError:
        return host
    ip = getattr(ip, "ipv4_mapped", None) or ip
    if ip.is_multicast or str(ip) == "255.255.255.255":
        raise ServersError(place + ": a multicast or broadcast address is no server; write the address of one node")
    if ip.version == 6 and ip.is_link_local and not zone:
        raise ServersError(place + ": a link-local address needs a zone: [ADDRESS%INTERFACE]:PORT")
    return str(ip) if ip.version == 4 and not zone else host


def _canonical_host(host: str) -> Optional[str]:
    """Drops the leading zeros of an IPv4 address, which a resolver reads as octal. None for other numeric forms."""
    if _shown(host) != host:
        return None
    # An IPv6 address may end in an IPv4 one.
    prefix, colon, tail = host.rpartition(":")
    if not _NUMERIC.fullmatch(tail) or (colon and "." not in tail):
        return host
    if not re.fullmatch(r"[0-9]{1,3}(\.[0-9]{1,3}){3}", tail):
        return None
    octets = [int(part) for part in tail.split(".")]
    if 255 < max(octets) or (octets[0] == 0 and any(octets)):
        return None
    return prefix + colon + ".".join(map(str, octets))


def _read(path: Union[str, "os.PathLike[str]"], bytes_max: int) -> bytes:
    """Reads a file of limited size; "-" is standard input."""
    with contextlib.nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb") as file:
        data = file.read(bytes_max + 1)
    if bytes_max < len(data):
        raise OSError(errno.EFBIG, "exceeds the size limit of %d KiB" % (bytes_max >> 10))
    return data
