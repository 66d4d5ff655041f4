# SPDX-License-Identifier: MIT OR Apache-2.0
"""A client of Violet in one file. It needs Python 3.8 or later and nothing else.

    import violet

    with violet.Client("127.0.0.1:4410,127.0.0.1:4411") as client:
        client.put("greeting", "hello")
        client.get("greeting")      # b"hello", and None for a key that does not exist
        client.remove("greeting")   # True, and False for a key that does not exist
        client.set("session", "data", ttl=60)
        client.increment("visits", initial=1)

A request without a reply is retried under the same ID, so that the cluster executes it once: first at the same
server, which gets through NAT, and then at the others. A client is safe to share between threads and across a fork.

As a program:  python3 violet.py --servers LIST get KEY
"""

import argparse
import binascii
import collections
import contextlib
import enum
import errno
import hmac
import ipaddress
import math
import os
import random
import re
import socket
import struct
import sys
import threading
import time
import warnings
from typing import (
    Any,
    Callable,
    Deque,
    Dict,
    Iterable,
    Iterator,
    List,
    Mapping,
    NamedTuple,
    Optional,
    Sequence,
    Set,
    Tuple,
    TypeVar,
    Union,
)

__all__ = [
    "CONFLICT",
    "Client",
    "ClientKeyError",
    "ITEM_KEY_BYTES_MAX",
    "ITEM_VALUE_BYTES_MAX",
    "Item",
    "KEY_BYTES_MAX",
    "LengthError",
    "NOT_ACTIVATED",
    "NumberLost",
    "Overloaded",
    "Refused",
    "ServersError",
    "Siblings",
    "SomeFailed",
    "Status",
    "TimedOut",
    "VALUE_BYTES_MAX",
    "VioletError",
]

KEY_BYTES_MAX = 32
VALUE_BYTES_MAX = 10_000
ITEM_KEY_BYTES_MAX = 250
ITEM_VALUE_BYTES_MAX = 59_000

# The values of `Refused.status` that only item commands cause.
CONFLICT, NOT_ACTIVATED = 0x40, 0x41

# Seconds for which a reply is awaited after each attempt. As many attempts as waits.
WAITS = (0.15, 0.45, 1.35, 2.5, 2.0)
# The longest pause that an overloaded server can impose, in seconds.
_OVERLOAD_WAIT_MAX = 5.0
# Milliseconds to wait for one that does not say for how long, such as a node that starts with its data.
_UNNAMED_WAIT_MS = 500
# How often a request starts over after such a pause.
_OVERLOAD_ROUNDS_MAX = 10
# For so many seconds a server that did not reply is asked after the others, unless it is heard again.
_SILENT_FOR = 10.0
# A write is never resent more than so many seconds after its first attempt. Nodes deduplicate for 10 s, and a request
# can spend 2 s in their queues.
_RESEND_AGE_MAX = 7.6
# The shortest time between two rounds of host name lookups, in seconds. A long list gets 0.05 s per entry.
_REFRESH_INTERVAL, _REFRESH_INTERVAL_PER_HOST = 1.0, 0.05
# How often a call that waits for a silent server checks for new addresses.
_REFRESH_POLL_INTERVAL = 0.05

_PUT, _GET, _REMOVE, _BATCH = 1, 2, 3, 0x29
_PUT_WITH_CONTEXT, _GET_SIBLINGS, _ITEM = 0x25, 0x26, 0x2B
_ID_BYTES = 16
_DATAGRAM_BYTES_MAX = 65_507

# Servers take no more requests in one batch.
_BATCH_REQUESTS_MAX = 64
# The limit of servers on a batch, and on all parts of its reply together.
_BATCH_BYTES_MAX = 59_000
# Servers do not split replies into smaller datagrams.
_BATCH_BYTES_MIN = 512
# Fits the smallest IPv6 MTU, so it needs no IP fragments.
_NETWORK_DATAGRAM_BYTES = 1_232
# Below macOS's default limit of 9,216 bytes.
_LOOPBACK_DATAGRAM_BYTES = 8_192
# The most that a batch adds to its entries, and that an entry of its reply adds to the value.
_BATCH_OVERHEAD_BYTES, _REPLY_OVERHEAD_BYTES = 37, 49
# Seconds without batches after a server answered only single requests. It may just have been starting.
_BATCH_RETRY_INTERVAL = 10.0

# Socket buffer sizes to ask for. Some systems refuse a size that Linux would cap.
_SOCKET_BUFFER_BYTES = (1 << 20, 1 << 16)
# The bounds of the congestion window. The upper one fits a node's receive buffer at Linux's default limit.
_WINDOW_BYTES_MIN, _WINDOW_BYTES_MAX = 32 << 10, 128 << 10
# About what the kernel charges a socket buffer per datagram, beyond the payload.
_DATAGRAM_OVERHEAD_BYTES = 1_024
# Unanswered datagrams of one call. Course servers have short queues.
_FLIGHTS_MAX = 64
# Unanswered requests of one call, before and after a batch was answered. All may have to be resent alone in time.
_FIRST_PENDING_MAX, _PENDING_MAX = 256, 1_024
# The lag in a session ID has 16 bits.
_LAG_MAX = 0xFFFF
# Datagrams that are read before overdue timers run, so that a flood cannot block them.
_DRAIN_MAX = 1_024

_SESSION_MAGIC = b"\xf5VS"
_SPLIT_MAGIC = b"\xf5VBtch"
_SEAL_MAGIC = b"\xf5VAuth\x06"
_SEAL_BYTES = 49
_COOKIE_BYTES = 16
# Seconds for which a cookie is used: half the time for which a node accepts it.
_COOKIE_USED_FOR = 60.0
# Immediate resends of one attempt with a new cookie.
_CHALLENGES_MAX = 3
_CLIENT_KEY_BYTES_MIN, _CLIENT_KEY_BYTES_MAX = 16, 4_096
_SOURCE_UNVERIFIED, _CLIENT_KEY_REQUIRED = 0x30, 0x31
# The status codes of access control.
_REFUSALS = {
    _SOURCE_UNVERIFIED: "the source address is not verified (verify-source)",
    _CLIENT_KEY_REQUIRED: "the client key is required (client-key-file)",
    0x32: "the cluster key is required (admin-commands=key)",
    0x33: "the source address is not in allow-clients",
    0x34: "wrong client key",
    0x35: "wrong cluster key",
    0x36: "the command is disabled (admin-commands=off, or WIPEOUT in strict mode)",
}

_EXPLANATIONS = {
    **_REFUSALS,
    CONFLICT: "conflict: the key has siblings, or a counter's value is not a number",
    NOT_ACTIVATED: "record format 2 is not active; run `violet-client activate`, or set format=2",
}

# Verb, options, key length, flags, TTL in milliseconds, token, delta and initial value.
_ITEM_REQUEST = struct.Struct("<BBBIQQQQ")
# Token, TTL in milliseconds and flags.
_ITEM_REPLY = struct.Struct("<QQI")
# The options of an item command.
_HAS_INITIAL, _HAS_TTL = 1, 2
# 1,000 years, in seconds.
_TTL_MAX = 365_000 * 86_400
_CONTEXT_BYTES_MAX = 1_000

# The port of all servers in a file that names none.
_DEFAULT_PORT = 4410
_LIST_BYTES_MAX = 4 << 20

Text = Union[str, bytes, bytearray, memoryview]
Address = Tuple[str, int]
Answer = TypeVar("Answer")


class Status(enum.IntEnum):
    """How a server says that a request ended."""

    SUCCESS = 0
    NO_SUCH_KEY = 1
    OUT_OF_SPACE = 2
    OVERLOAD = 3
    INTERNAL_FAILURE = 4
    UNKNOWN_COMMAND = 5
    INVALID_KEY = 6
    INVALID_VALUE = 7
    MALFORMED = 0x21


_STATUSES = {int(status): status for status in Status}


class _Verb(enum.IntEnum):
    """What an item command does."""

    GET = 0
    SET = 1
    ADD = 2
    REPLACE = 3
    REMOVE = 6
    TOUCH = 7
    INCREMENT = 8
    DECREMENT = 9


class Item(NamedTuple):
    """A value and its metadata. Each new value gets a new `token`. `ttl` is the seconds left, or None for no expiry."""

    value: bytes
    flags: int
    token: int
    ttl: Optional[float]


class Siblings(NamedTuple):
    """The concurrent values of a key, newest first, and the context with which a write replaces them."""

    values: List[bytes]
    context: bytes


class VioletError(Exception):
    """What all errors of this module are."""


class ServersError(VioletError, ValueError):
    """The list of servers has none, cannot be read, or has a line that is no server."""


class ClientKeyError(VioletError, ValueError):
    """The client key cannot be read, or is too short or too long."""


class LengthError(VioletError, ValueError):
    """A key or a value has a length that no server takes. Nothing was sent."""


class TimedOut(VioletError):
    """No server replied. Whether the request was executed is not known."""


class Overloaded(VioletError):
    """The servers asked to wait more often than a client does, or not to come back."""


class Refused(VioletError):
    """A server answered with an error: `status` is a `Status`, or a number that has no name here."""

    def __init__(self, server: str, status: int) -> None:
        super().__init__(server, status)
        self.server = server
        self.status = status

    def __str__(self) -> str:
        status = self.status
        name = status.name.lower().replace("_", " ") if isinstance(status, Status) else "code %d" % status
        return "%s answered: %s" % (self.server, _EXPLANATIONS.get(status, name))


class NumberLost(VioletError):
    """A counter was changed, but its new value was lost. Repeating the call would count twice."""


class SomeFailed(VioletError):
    """Of many keys some have no result.

    `errors` has their errors by their places in what was asked for, counted from 0. `results` has all results, and
    None in those places.
    """

    def __init__(self, results: List[Any], errors: Dict[int, VioletError]) -> None:
        super().__init__(results, errors)
        self.results = results
        self.errors = errors

    def __str__(self) -> str:
        place = min(self.errors)
        failed = "%d of %d keys failed" % (len(self.errors), len(self.results))
        return "%s; number %d: %s" % (failed, place + 1, self.errors[place])


class Client:
    """A client of a cluster.

    `servers` is the path of a file with a HOST:PORT a line, as `violet cluster` writes it, or the text
    "HOST:PORT,HOST:PORT", or a list of "HOST:PORT" or (host, port). A host without an address is left out, with a
    warning. `waits` are the seconds for which a reply is awaited after each attempt.

    A host name stands for all of its addresses. After a timeout, names are resolved again on a background thread.

    Nodes with a client-key-file need its path as `client_key_file`, or its contents as `client_key`. `deadline` is a
    hard limit on each call, in seconds. `datagram_bytes` limits batches and their replies (512 to 59,000); the default
    is 1,232, which needs no IP fragments, and 8,192 on loopback.

    Keys and values are bytes, or text that is sent as UTF-8. A key has 1 to 32 bytes, a value 0 to 10,000.

    The item methods, `get_item` to `decrement`, need record format 2. They take keys of up to 250 bytes and values of
    up to 59,000; a key of up to 32 bytes is the same as for `get` and `put`. A `ttl` is in seconds, and None means no
    expiry. `flags` are 32 bits stored with the value, as in memcached. Conditional writes, `touch` and counters always
    fail on a key that `put_with_context` wrote.

    Every call raises LengthError, TimedOut, Overloaded or Refused when it has no result.
    """

    def __init__(
        self,
        servers: Union[str, "os.PathLike[str]", Iterable[Union[str, Address]]],
        waits: Sequence[float] = WAITS,
        *,
        client_key_file: Union[None, str, "os.PathLike[str]"] = None,
        client_key: Optional[Text] = None,
        deadline: Optional[float] = None,
        datagram_bytes: Optional[int] = None,
    ) -> None:
        self._waits = tuple(waits)
        if not self._waits:
            raise ValueError("waits is empty; give one timeout per attempt")
        if deadline is not None and not 0 < deadline:
            raise ValueError("deadline is %r; it must be a positive number of seconds" % deadline)
        if datagram_bytes is not None and datagram_bytes not in range(_BATCH_BYTES_MIN, _BATCH_BYTES_MAX + 1):
            allowed = "allowed: %d to %d" % (_BATCH_BYTES_MIN, _BATCH_BYTES_MAX)
            raise ValueError("datagram_bytes is %r; %s" % (datagram_bytes, allowed))
        self._deadline = deadline or math.inf
        self._datagram_bytes = int(datagram_bytes or 0)
        self._client_key = _client_key(client_key_file, client_key)
        self._hosts = _find_hosts(servers)
        # A lookup replaces this list, and never changes it in place.
        self._servers = _in_one_family(_servers_of(self._hosts))
        self._has_names = any(host.is_name() for host in self._hosts)
        self._refresh_from = -math.inf
        self._lookup: Optional[threading.Thread] = None
        # When batches may be tried next; never if the servers reject them.
        self._batches_from = -math.inf
        # Addresses of servers that did not reply, and until when they are asked after the others.
        self._silent: Dict[Any, float] = {}
        # Each call takes a channel and puts it back. No lock is needed, so none can be left held by a fork.
        self._idle: List[_Channel] = []
        self._is_closed = False

    @property
    def servers(self) -> List[str]:
        """The servers that have an address, as HOST:PORT."""
        return [str(server) for server in self._servers]

    def get(self, key: Text) -> Optional[bytes]:
        """Returns the value of a key, None when there is no such key."""
        return _value(self._ask(_Request(_GET, _key(key))))

    def put(self, key: Text, value: Text) -> None:
        """Stores a value under a key, in place of what is there."""
        _succeed(self._ask(_Request(_PUT, _key(key), _checked_value(value))))

    def remove(self, key: Text) -> bool:
        """Removes a key. Returns whether it was there."""
        return _was_there(self._ask(_Request(_REMOVE, _key(key))))

    def get_many(self, keys: Iterable[Text]) -> List[Optional[bytes]]:
        """Returns the values of many keys in their order, None for a key that does not exist.

        This and the next two methods send many requests in one datagram. Each is executed by itself, and those
        for the same key in the order given. They raise SomeFailed when some have no result.
        """
        return self._ask_many([_Request(_GET, key) for key in _keys(keys)], _value)

    def put_many(self, values: Union[Mapping[Text, Text], Iterable[Tuple[Text, Text]]]) -> None:
        """Stores many values: a dict, or pairs of a key and its value."""
        pairs = values.items() if isinstance(values, Mapping) else values
        requests = [_Request(_PUT, _key(key), _checked_value(value)) for key, value in pairs]
        self._ask_many(requests, _succeed)

    def remove_many(self, keys: Iterable[Text]) -> List[bool]:
        """Removes many keys. Returns for each whether it was there."""
        return self._ask_many([_Request(_REMOVE, key) for key in _keys(keys)], _was_there)

    def get_item(self, key: Text) -> Optional[Item]:
        """Returns a value with its flags, token and remaining TTL, or None if the key does not exist."""
        reply = self._ask(_item_request(_Verb.GET, key))
        return _item(reply) if _was_there(reply) else None

    def set(self, key: Text, value: Text, *, ttl: Optional[float] = None, flags: int = 0) -> int:
        """Stores an item and returns its token."""
        return _item(self._ask(_item_request(_Verb.SET, key, value, ttl=ttl, flags=flags))).token

    def add(self, key: Text, value: Text, *, ttl: Optional[float] = None, flags: int = 0) -> Optional[int]:
        """Stores an item unless the key exists. Returns its token, or None if nothing was stored."""
        reply = self._ask(_item_request(_Verb.ADD, key, value, ttl=ttl, flags=flags))
        return None if reply.status == CONFLICT else _item(reply).token

    def replace(self, key: Text, value: Text, *, ttl: Optional[float] = None, flags: int = 0) -> Optional[int]:
        """Stores an item if the key exists. Returns its token, or None if nothing was stored."""
        reply = self._ask(_item_request(_Verb.REPLACE, key, value, ttl=ttl, flags=flags))
        return _item(reply).token if _was_there(reply) else None

    def compare_and_set(
        self, key: Text, value: Text, token: int, *, ttl: Optional[float] = None, flags: int = 0
    ) -> Optional[int]:
        """Stores an item if the key still has this token. Returns the new token, or None if nothing was stored."""
        reply = self._ask(_item_request(_Verb.SET, key, value, ttl=ttl, flags=flags, token=_token(token)))
        return _item(reply).token if _has_matched(reply) else None

    def remove_item(self, key: Text, token: Optional[int] = None) -> bool:
        """Removes an item; with a token, only if it still has that token. Returns whether it was removed."""
        return _has_matched(self._ask(_item_request(_Verb.REMOVE, key, token=0 if token is None else _token(token))))

    def touch(self, key: Text, ttl: Optional[float]) -> bool:
        """Gives an item a new TTL and keeps its token. Returns whether it exists."""
        return _was_there(self._ask(_item_request(_Verb.TOUCH, key, ttl=ttl)))

    def increment(
        self, key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Optional[float] = None
    ) -> Optional[int]:
        """Adds to a decimal number, modulo 2**64, and returns the result.

        A missing key is created with `initial` and `ttl`, and `delta` is not applied. Without `initial` it stays
        missing, and the result is None. An existing key keeps its expiry.

        Raises Refused with the status CONFLICT if the value is not a number, and NumberLost if only the result is lost.
        """
        return _number(self._ask(_item_request(_Verb.INCREMENT, key, ttl=ttl, delta=delta, initial=initial)))

    def decrement(
        self, key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Optional[float] = None
    ) -> Optional[int]:
        """As `increment`, but subtracts, and stops at 0."""
        return _number(self._ask(_item_request(_Verb.DECREMENT, key, ttl=ttl, delta=delta, initial=initial)))

    def get_siblings(self, key: Text) -> Siblings:
        """Returns the concurrent values of a key, which are none if it does not exist, and their context."""
        reply = self._ask(_Request(_GET_SIBLINGS, _key(key)))
        return _siblings(reply) if _was_there(reply) else Siblings([], b"")

    def put_with_context(self, key: Text, value: Text, context: bytes) -> bytes:
        """Replaces the values that `context` covers, and keeps the others as siblings. An empty context covers none.

        Returns a context for this write alone, which may be empty after a retry. The value and the context together
        have at most 9,998 bytes.
        """
        context = _checked_value(context, _CONTEXT_BYTES_MAX, "context")
        value = _checked_value(value, VALUE_BYTES_MAX - 2 - len(context))
        reply = self._ask(_Request(_PUT_WITH_CONTEXT, _key(key), struct.pack("<H", len(context)) + context + value))
        _succeed(reply)
        return _siblings(reply).context if reply.value else b""

    def close(self) -> None:
        """Closes the sockets. A closed client can send nothing more."""
        self._is_closed = True
        while True:
            try:
                idle = self._idle.pop()
            except IndexError:
                return
            idle.socket.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _ask(self, request: "_Request") -> "_Reply":
        self._run([request])
        return request.result()

    def _ask_many(self, requests: List["_Request"], conclude: Callable[["_Reply"], Answer]) -> List[Answer]:
        if requests:
            self._run(requests)
        results: List[Any] = []
        errors: Dict[int, VioletError] = {}
        for place, request in enumerate(requests):
            try:
                results.append(conclude(request.result()))
            except VioletError as error:
                results.append(None)
                errors[place] = error
        if errors:
            raise SomeFailed(results, errors)
        return results

    def _run(self, requests: List["_Request"]) -> None:
        """Gives each request its reply or an error."""
        channel = self._take_channel()
        try:
            _Call(self, channel, requests).run()
        finally:
            self._idle.append(channel)
            if self._is_closed:
                self.close()

    def _take_channel(self) -> "_Channel":
        if self._is_closed:
            raise ValueError("the client is closed")
        while True:
            try:
                channel = self._idle.pop()
            except IndexError:
                return _Channel(self._servers[0].family, self._client_key)
            if channel.process == os.getpid() and channel.family == self._servers[0].family:
                return channel
            # A forked process must not read its parent's replies, or repeat its IDs and counters.
            channel.socket.close()

    def _turns(self) -> List["_Server"]:
        """The servers in random order, the silent ones last."""
        servers = random.sample(self._servers, len(self._servers))
        now = time.monotonic()
        return sorted(servers, key=lambda server: now < self._silent.get(server.address, 0.0))

    def _refresh(self, now: float) -> None:
        """Starts a round of lookups, unless one is running or the last began too recently."""
        if not self._has_names or now < self._refresh_from or (self._lookup is not None and self._lookup.is_alive()):
            return
        self._refresh_from = now + max(_REFRESH_INTERVAL, _REFRESH_INTERVAL_PER_HOST * len(self._hosts))
        self._lookup = lookup = threading.Thread(target=self._resolve_again, name="violet-lookup", daemon=True)
        # If no thread can start, the next round tries again.
        with contextlib.suppress(RuntimeError):
            lookup.start()

    def _resolve_again(self) -> None:
        for host in self._hosts:
            if host.is_name():
                # A name whose lookup fails keeps its addresses.
                with contextlib.suppress(OSError, UnicodeError):
                    host.look_up()
        servers = _in_one_family(_servers_of(self._hosts))
        if servers != self._servers:
            self._servers = servers


class _Host:
    """An entry of the list, and its addresses at the last successful lookup."""

    def __init__(self, name: str, host: str, port: int) -> None:
        self.name, self.host, self.port = name, host, port
        self.servers: List[_Server] = []

    def is_name(self) -> bool:
        return ":" not in self.host and not _NUMERIC.fullmatch(self.host)

    def look_up(self) -> None:
        # The IDNA codec turns other digits into ASCII ones, which the resolver could read as octal.
        if not self.host.isascii() and _NUMERIC.fullmatch(self.host.encode("idna").decode()):
            raise UnicodeError("the address is not ASCII")
        found = socket.getaddrinfo(self.host, self.port, type=socket.SOCK_DGRAM)
        # `localhost` is often both, and servers mostly listen on IPv4.
        family = socket.AF_INET if any(one[0] == socket.AF_INET for one in found) else socket.AF_INET6
        addresses = {ipaddress.ip_address(str(one[4][0]).split("%")[0]): one[4] for one in found if one[0] == family}
        if not addresses:
            raise OSError("the host has no address")
        self.servers = [
            _Server(self.name if len(addresses) == 1 else _joined(str(ip), self.port), family, address, ip.is_loopback)
            for ip, address in sorted(addresses.items())
        ]


class _Server(NamedTuple):
    """One server of the list."""

    name: str
    family: int
    address: Tuple[Any, ...]
    is_loopback: bool

    def __str__(self) -> str:
        return self.name


class _Channel:
    """A socket with its session and its cookies. One call uses it at a time, so no counter is shared."""

    def __init__(self, family: int, client_key: Optional[bytes]) -> None:
        self.process = os.getpid()
        self.family = family
        self.session = _Session()
        self.client_key = client_key
        self.grants: Dict[Any, _Grant] = {}
        # It is not connected, because any member may reply.
        self.socket = socket.socket(family, socket.SOCK_DGRAM)
        if family == socket.AF_INET6:
            with contextlib.suppress(OSError):
                self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            for size in _SOCKET_BUFFER_BYTES:
                with contextlib.suppress(OSError):
                    self.socket.setsockopt(socket.SOL_SOCKET, option, size)
                    break
        self.socket.bind(("", 0))
        # The kernel's bookkeeping can take three times as much of the buffer as the data.
        self.window_bytes = min(self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) // 4, _WINDOW_BYTES_MAX)

    def send(self, datagram: bytes, server: _Server, now: float) -> None:
        """Sends a datagram, sealed if the server has issued a cookie."""
        if server.family != self.family:
            # A name has moved to the other family. The next call opens a socket for it.
            raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
        grant = self.grants.get(server.address)
        if grant is not None and now - grant.received_at < _COOKIE_USED_FOR:
            grant.counter += 1
            datagram = _seal(grant.key, grant.counter, int((now - grant.received_at) * 1000), grant.cookie, datagram)
        self.socket.sendto(datagram, server.address)

    def accept(self, refusal: "_Reply", server: _Server, now: float) -> bool:
        """Keeps the cookie of a refusal if this client has the proof that it asks for. Returns whether to resend."""
        key = self.client_key if refusal.status == _CLIENT_KEY_REQUIRED else None
        cookie = refusal.value or b""
        if len(cookie) != _COOKIE_BYTES or (key is None and refusal.status != _SOURCE_UNVERIFIED):
            self.grants.pop(server.address, None)
            return False
        grant = self.grants.get(server.address)
        # A duplicated refusal must not reset the counter.
        if grant is None or grant.cookie != cookie:
            self.grants[server.address] = _Grant(cookie, key, now)
        return True


class _Grant:
    """A node's cookie, and the key to seal with if the node asked for one."""

    def __init__(self, cookie: bytes, key: Optional[bytes], received_at: float) -> None:
        self.cookie, self.key, self.received_at = cookie, key, received_at
        self.counter = 0


class _Session:
    """Numbers writes, so that each ID acknowledges earlier replies and nodes can free their completion records."""

    def __init__(self) -> None:
        self.prefix = b""
        # A new session starts whenever this is 0.
        self.sequence = 0

    def next_id(self, lag: int) -> bytes:
        """The next ID. The `lag` requests before it may still be retried."""
        if self.sequence == 0:
            self.prefix = _SESSION_MAGIC + os.urandom(7)
        id = self.prefix + struct.pack(">IH", self.sequence, min(lag, self.sequence))
        self.sequence = (self.sequence + 1) & 0xFFFF_FFFF
        return id


class _Reply(NamedTuple):
    """A reply, and the server that sent it."""

    id: bytes
    status: int = Status.SUCCESS
    value: Optional[bytes] = None
    overload_wait_ms: Optional[int] = None
    server: str = ""


class _Request:
    """A request for one key. It keeps its ID in and out of batches, so that it is executed once."""

    # These defaults are class attributes to keep a million queued requests small.
    id = b""
    datagram = b""
    answer: Union[None, _Reply, VioletError] = None
    # The next write of the same key, which waits for this one.
    successor: Optional["_Request"] = None
    flight: Optional["_Flight"] = None
    # The servers in the order in which they are tried, and the index of the current one.
    servers: Sequence[_Server] = ()
    turn = 0
    # Timeouts since it was first sent alone, or since the last overload pause.
    timeouts = 0
    sent = 0
    pauses = 0
    send_by = math.inf
    is_alone = False
    # It is a write with an attempt that timed out.
    may_have_executed = False
    was_in_silent_batch = False
    # It was resent early because the server list changed.
    was_redirected = False

    def __init__(self, command: int, key: bytes, value: Optional[bytes] = None) -> None:
        self.command, self.key, self.value = command, key, value

    def is_write(self) -> bool:
        if self.command == _ITEM and self.value:
            return self.value[0] != _Verb.GET
        return self.command not in (_GET, _GET_SIBLINGS)

    def server(self) -> _Server:
        return self.servers[self.turn % len(self.servers)]

    def result(self) -> _Reply:
        if isinstance(self.answer, _Reply):
            return self.answer
        assert self.answer is not None, "the call has ended"
        # Many requests can share one error, whose traceback must not grow with each.
        raise self.answer.with_traceback(None)


class _Flight:
    """One attempt: a datagram that awaits replies. It is a batch if it has several requests."""

    def __init__(self, id: bytes, datagram: bytes, requests: List[_Request], wait: float, cost: int) -> None:
        self.id, self.datagram, self.requests, self.wait, self.cost = id, datagram, requests, wait, cost
        self.server = requests[0].server()
        self.is_batch = 1 < len(requests)
        self.unanswered = len(requests)
        self.challenges = 0
        self.sent_at = 0.0

    def remaining(self) -> List[_Request]:
        return [request for request in self.requests if request.flight is self]


class _Call:
    """Runs requests of one command through a sliding window.

    A request waits in the queue, leaves in a flight, and returns to the front of the queue if that times out. Replies
    are matched by the request's own ID, so a late one still counts.
    """

    def __init__(self, client: Client, channel: _Channel, requests: List[_Request]) -> None:
        self.client, self.channel, self.requests = client, channel, requests
        self.is_write = requests[0].is_write()
        self.unfinished = len(requests)
        self.queue: Deque[_Request] = collections.deque()
        # Requests with an ID and no answer; and all with an ID, from the oldest of those on.
        self.pending: Dict[bytes, _Request] = {}
        self.unacknowledged: Deque[_Request] = collections.deque()
        self.flights: Dict[bytes, _Flight] = {}
        # Requests that wait for an overloaded server, and until when.
        self.paused: Dict[_Request, float] = {}
        # Servers that have missed a retry as well.
        self.unresponsive: Set[Any] = set()
        # The client's list as this call last saw it.
        self.servers = client._servers
        # The list has names, and nothing was answered since the last timeout.
        self.is_stalled = False
        self.in_flight_bytes = 0
        self.window_bytes = channel.window_bytes
        # A decaying maximum of the size of a reply; 0 while it is unknown.
        self.reply_bytes = _REPLY_OVERHEAD_BYTES if self.is_write else 0
        self.has_batch_reply = False
        self.overloaded_server = ""
        self.send_error: Optional[OSError] = None
        # No flight or pause ends before this.
        self.timer = math.inf
        self.answered_at = time.monotonic()
        self.deadline = self.answered_at + client._deadline
        # The time for one batch and one retry schedule. A lone request ends by itself.
        self.patience = client._waits[0] + sum(client._waits) if 1 < len(requests) else math.inf
        last: Dict[bytes, _Request] = {}
        for request in requests:
            if self.is_write and request.key in last:
                last[request.key].successor = request
            else:
                self.queue.append(request)
            last[request.key] = request

    def run(self) -> None:
        while self.unfinished:
            now = time.monotonic()
            if self.deadline <= now:
                return self.abandon(TimedOut("no reply within the deadline of %g s" % self.client._deadline))
            if self.answered_at + self.patience <= now:
                return self.abandon(self.outage())
            if self.timer <= now:
                self.on_timer(now)
            if self.servers is not self.client._servers:
                self.on_new_servers()
            if self.is_stalled:
                self.client._refresh(now)
            self.transmit()
            # Replies that have already arrived are read before any timer runs, in case this process was paused.
            for _ in range(_DRAIN_MAX):
                due = min(self.timer, self.deadline, self.answered_at + self.patience)
                if self.is_stalled:
                    due = min(due, now + _REFRESH_POLL_INTERVAL)
                if not self.unfinished or not self.receive(due):
                    break
                if not min(self.timer, self.answered_at + self.patience) <= time.monotonic() < self.deadline:
                    break

    def on_new_servers(self) -> None:
        """Moves pending requests to the new list. Those that wait for a removed or silent server are resent now."""
        old, self.servers = {server.address for server in self.servers}, self.client._servers
        new = {server.address for server in self.servers}
        for address in old - new:
            self.client._silent.pop(address, None)
            self.channel.grants.pop(address, None)
        turns = self.client._turns()
        for request in reversed(list(self.pending.values())):
            request.servers, request.turn, request.was_in_silent_batch = turns, 0, False
            flight = request.flight
            # Resending restarts the timer, so a list that keeps changing could prevent the timeout.
            if flight is not None and not request.was_redirected and not new <= old:
                if flight.server.address not in new or 0 < request.timeouts:
                    request.was_redirected = True
                    self.requeue([request], request.is_alone)

    def transmit(self) -> None:
        """Sends queued requests while the window has room."""
        while self.queue and len(self.flights) < _FLIGHTS_MAX and self.in_flight_bytes < self.window_bytes:
            first = self.queue[0]
            if first.answer is not None:
                self.queue.popleft()
            elif first.send_by < time.monotonic():
                self.finish(first, self.timed_out(first))
            elif first.id or self.has_room():
                self.launch(self.select())
            else:
                return

    def has_room(self) -> bool:
        """Whether a whole batch of new requests may start. Starting fewer would shrink the batches."""
        pending_max = _PENDING_MAX if self.has_batch_reply else _FIRST_PENDING_MAX
        return _BATCH_REQUESTS_MAX <= min(pending_max - len(self.pending), _LAG_MAX - len(self.unacknowledged))

    def select(self) -> List[_Request]:
        """Takes the requests for one datagram off the queue, and chooses their server."""
        has_room, now = self.has_room(), time.monotonic()
        first = self.queue.popleft()
        self.start(first)
        first.servers = first.servers or self.client._turns()
        for turn in range(first.turn, first.turn + len(first.servers)):
            if first.servers[turn % len(first.servers)].address not in self.unresponsive:
                first.turn = turn
                break
        selected = [first]
        if first.is_alone or now < self.client._batches_from:
            return selected
        # The seal is always allowed for, because a refused batch is resent as it is.
        room = self.datagram_bytes(first.server()) - _SEAL_BYTES - _BATCH_OVERHEAD_BYTES - 2 - len(first.datagram)
        count_max = min(_BATCH_REQUESTS_MAX, min(_BATCH_BYTES_MAX, self.window_bytes) // max(self.reply_bytes, 1))
        while self.queue and len(selected) < count_max:
            request = self.queue[0]
            if request.answer is not None or request.is_alone or request.send_by < now or not (request.id or has_room):
                break
            self.start(request)
            room -= 2 + len(request.datagram)
            if room < 0:
                break
            request.servers, request.turn = first.servers, first.turn
            selected.append(self.queue.popleft())
        return selected

    def datagram_bytes(self, server: _Server) -> int:
        default = _LOOPBACK_DATAGRAM_BYTES if server.is_loopback else _NETWORK_DATAGRAM_BYTES
        return self.client._datagram_bytes or default

    def start(self, request: _Request) -> None:
        """Gives a request its ID, unless it has one."""
        if not request.id:
            lag = len(self.unacknowledged)
            self.identify(request, self.channel.session.next_id(lag) if self.is_write else os.urandom(_ID_BYTES))
            self.unacknowledged.append(request)

    def identify(self, request: _Request, id: bytes) -> None:
        self.pending.pop(request.id, None)
        self.pending[id] = request
        request.id = id
        # An item's key is inside the value field.
        key = None if request.command == _ITEM else request.key
        request.datagram = _envelope(id, _payload(request.command, key, request.value))

    def launch(self, requests: List[_Request]) -> None:
        first, waits = requests[0], self.client._waits
        id, datagram = first.id, first.datagram
        if 1 < len(requests):
            id = _SPLIT_MAGIC + struct.pack(">H", self.datagram_bytes(first.server())) + os.urandom(8)
            datagram = _envelope(id, _payload(_BATCH, value=_batch_value(requests)))
        reply_bytes = min(len(requests) * (self.reply_bytes or VALUE_BYTES_MAX), _BATCH_BYTES_MAX)
        cost = max(len(datagram), reply_bytes) + _DATAGRAM_OVERHEAD_BYTES
        flight = self.flights[id] = _Flight(id, datagram, requests, waits[first.timeouts], cost)
        self.in_flight_bytes += cost
        now = time.monotonic()
        for request in requests:
            request.flight = flight
            request.sent += 1
            if self.is_write and request.sent == 1:
                request.send_by = now + _RESEND_AGE_MAX
        self.send(flight, flight.server)
        # The previous server got the request only once. It relays the reply to a second copy, which gets through NAT.
        if 2 < first.timeouts and 0 < first.turn and 1 < len(first.servers) and first.flight is flight:
            self.send(flight, first.servers[(first.turn - 1) % len(first.servers)])
        # A schedule of two attempts would otherwise never reach a second server.
        if len(waits) == 2 and first.timeouts == 1 and 1 < len(first.servers) and first.flight is flight:
            first.turn += 1
            self.send(flight, first.server())

    def send(self, flight: _Flight, server: _Server) -> None:
        """Sends a flight's datagram unless it has a write that is too old, and starts its timer."""
        send_by = min(request.send_by for request in flight.requests)
        flight.sent_at = now = time.monotonic()
        self.timer = min(self.timer, now + flight.wait)
        try:
            if now <= send_by:
                self.channel.send(flight.datagram, server, now)
        except OSError as error:
            if error.errno != errno.EMSGSIZE:
                # Treat it as packet loss: the next attempt may succeed.
                self.send_error = error
            elif flight.is_batch:
                self.requeue(flight.remaining(), is_alone=True)
            else:
                why = "cannot send %d bytes to %s: %s" % (len(flight.datagram), server, error.strerror)
                self.finish(flight.requests[0], VioletError(why))

    def receive(self, until: float) -> bool:
        """Handles one datagram. Returns False if none arrived in time."""
        self.channel.socket.settimeout(min(max(until - time.monotonic(), 0.001), 60.0))
        try:
            datagram, sender = self.channel.socket.recvfrom(_DATAGRAM_BYTES_MAX)
        except OSError:
            # A timeout, or Windows reports an ICMP error.
            return False
        if len(datagram) == _ID_BYTES + 1 and datagram.startswith(_SEAL_MAGIC):
            # "Unknown command" from a node without access control.
            self.channel.grants.pop(sender, None)
            return True
        reply = _decode_reply(datagram, _joined(sender[0].replace("::ffff:", ""), sender[1]))
        if reply is None:
            return True
        flight, request = self.flights.get(reply.id), self.pending.get(reply.id)
        # Any member may reply on behalf of the server that was asked.
        for address in [sender, flight.server.address] if flight and flight.is_batch else [sender]:
            self.unresponsive.discard(address)
            # A server that needed a retry stays last. Behind NAT, this favours those that relay replies already.
            if request is None or request.timeouts == 0:
                self.client._silent.pop(address, None)
        if reply.status in _REFUSALS:
            if flight is not None:
                self.on_refusal(flight, reply, sender)
        elif request is not None:
            self.on_single_reply(request, reply)
        elif reply.id.startswith(_SPLIT_MAGIC):
            self.on_batch_reply(flight, reply)
        return True

    def on_refusal(self, flight: _Flight, refusal: _Reply, sender: Any) -> None:
        # The refusal may be for an earlier attempt, and a host with several addresses may reply from another one.
        server = next((server for server in self.client._servers if server.address == sender), flight.server)
        if flight.challenges < _CHALLENGES_MAX and self.channel.accept(refusal, server, time.monotonic()):
            flight.challenges += 1
            self.send(flight, server)
        else:
            for request in flight.remaining():
                self.finish(request, refusal)

    def on_single_reply(self, request: _Request, reply: _Reply) -> None:
        if reply.status == Status.OVERLOAD:
            return self.on_overload(request, reply)
        if request.was_in_silent_batch and request.turn == 0 and not self.has_batch_reply:
            self.client._batches_from = max(self.client._batches_from, time.monotonic() + _BATCH_RETRY_INTERVAL)
        self.finish(request, reply)

    def on_batch_reply(self, flight: Optional[_Flight], whole: _Reply) -> None:
        """Handles a batch reply, or one part of it. `flight` is None if it has timed out."""
        entries = list(_batched_replies(whole.value or b"")) if whole.status == Status.SUCCESS else []
        unfinished = self.unfinished
        for _, datagram in entries:
            reply = _decode_reply(datagram, whole.server)
            if reply is not None and reply.id in self.pending:
                self.has_batch_reply, self.client._batches_from = True, -math.inf
                if reply.status == Status.OVERLOAD:
                    self.on_overload(self.pending[reply.id], reply)
                else:
                    self.finish(self.pending[reply.id], reply)
        if whole.status == Status.UNKNOWN_COMMAND:
            self.client._batches_from = math.inf
        if flight is not None:
            places = {place for place, _ in entries} or range(len(flight.requests))
            omitted = [one for place, one in enumerate(flight.requests) if place in places and one.flight is flight]
            # Without progress, another batch could loop forever.
            self.requeue(omitted, is_alone=unfinished == self.unfinished)

    def on_overload(self, request: _Request, reply: _Reply) -> None:
        if request.flight is None:
            # A retry is already scheduled.
            return
        self.overloaded_server = reply.server
        wait_ms = _UNNAMED_WAIT_MS if reply.overload_wait_ms is None else reply.overload_wait_ms
        until = time.monotonic() + min(wait_ms / 1000, _OVERLOAD_WAIT_MAX)
        if wait_ms < 0 or request.pauses == _OVERLOAD_ROUNDS_MAX or request.send_by < until:
            return self.finish(request, Overloaded("%s is overloaded" % reply.server))
        self.detach(request)
        request.pauses += 1
        self.paused[request] = until
        self.timer = min(self.timer, until)

    def on_timer(self, now: float) -> None:
        for request in [request for request, until in self.paused.items() if until <= now]:
            del self.paused[request]
            request.turn, request.timeouts = request.turn + 1, 0
            # Servers other than Violet may have cached the overload reply under the old ID. They have only
            # these three commands; any other keeps its ID, because a new one could execute it twice. So does a write
            # that another server may have executed.
            if not (self.has_batch_reply or request.may_have_executed) and request.command in (_PUT, _GET, _REMOVE):
                self.identify(request, os.urandom(_ID_BYTES))
            self.requeue([request], is_alone=True)
        expired = [flight for flight in self.flights.values() if flight.sent_at + flight.wait <= now]
        if expired:
            self.window_bytes = min(max(self.window_bytes // 2, _WINDOW_BYTES_MIN), self.channel.window_bytes)
        for flight in reversed(expired):
            self.on_flight_timeout(flight, now)
        ends = [flight.sent_at + flight.wait for flight in self.flights.values()]
        self.timer = min([*ends, *self.paused.values()], default=math.inf)

    def on_flight_timeout(self, flight: _Flight, now: float) -> None:
        self.client._silent[flight.server.address] = now + _SILENT_FOR
        self.is_stalled = self.client._has_names
        requests = flight.remaining()
        self.requeue(requests, is_alone=True)
        for request in requests:
            request.may_have_executed = self.is_write
        if flight.is_batch:
            for request in requests:
                request.was_in_silent_batch = True
            return
        [request] = requests
        request.timeouts += 1
        if request.timeouts == len(self.client._waits) or request.send_by < now:
            self.finish(request, self.timed_out(request))
        elif 1 < request.timeouts:
            # The first retry went to the same server, which then relays the reply itself: that gets through NAT.
            self.unresponsive.add(flight.server.address)
            request.turn += 1

    def requeue(self, requests: List[_Request], is_alone: bool) -> None:
        for request in reversed(requests):
            self.detach(request)
            request.is_alone = is_alone
            self.queue.appendleft(request)

    def detach(self, request: _Request) -> None:
        """Takes a request out of its flight. The last one ends the flight."""
        flight, request.flight = request.flight, None
        if flight is not None:
            flight.unanswered -= 1
            if flight.unanswered == 0:
                del self.flights[flight.id]
                self.in_flight_bytes -= flight.cost

    def finish(self, request: _Request, answer: Union[_Reply, VioletError]) -> None:
        if isinstance(answer, _Reply):
            self.answered_at, self.overloaded_server = time.monotonic(), ""
            self.is_stalled = False
            reply_bytes = _REPLY_OVERHEAD_BYTES + len(answer.value or b"")
            self.reply_bytes = max(self.reply_bytes - self.reply_bytes // 16, reply_bytes)
            growth = (len(request.datagram) + reply_bytes) // 4
            self.window_bytes = min(self.window_bytes + growth, self.channel.window_bytes)
        self.detach(request)
        self.paused.pop(request, None)
        del self.pending[request.id]
        request.answer, request.datagram = answer, b""
        self.unfinished -= 1
        while self.unacknowledged and self.unacknowledged[0].answer is not None:
            self.unacknowledged.popleft()
        if request.successor is not None:
            self.queue.append(request.successor)

    def timed_out(self, request: _Request) -> TimedOut:
        asked = ", ".join(str(server) for server in request.servers[: request.turn + 1])
        times = "1 attempt" if request.sent == 1 else "%d attempts" % request.sent
        why = "" if self.send_error is None else " (%s)" % self.send_error
        error = TimedOut("no reply from %s after %s%s" % (asked, times, why))
        error.__cause__ = self.send_error
        return error

    def outage(self) -> VioletError:
        if self.overloaded_server:
            return Overloaded("%s is overloaded" % self.overloaded_server)
        why = "" if self.send_error is None else " (%s)" % self.send_error
        return TimedOut("no server replied for %g s%s" % (self.patience, why))

    def abandon(self, error: VioletError) -> None:
        for request in self.requests:
            if request.answer is None:
                request.answer = error


def _bytes(text: Text) -> bytes:
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, (bytes, bytearray, memoryview)):
        return bytes(text)
    raise TypeError("keys and values are str or bytes, not %s" % type(text).__name__)


def _key(text: Text, bytes_max: int = KEY_BYTES_MAX) -> bytes:
    key = _bytes(text)
    if not 1 <= len(key) <= bytes_max:
        raise LengthError("the key has %d bytes; 1 to %d are allowed" % (len(key), bytes_max))
    return key


def _keys(texts: Iterable[Text]) -> List[bytes]:
    if isinstance(texts, (str, bytes, bytearray, memoryview)):
        raise TypeError("this takes a list of keys, not one key")
    return [_key(text) for text in texts]


def _checked_value(text: Text, bytes_max: int = VALUE_BYTES_MAX, what: str = "value") -> bytes:
    value = _bytes(text)
    if bytes_max < len(value):
        raise LengthError("the %s has %d bytes; at most %d are allowed" % (what, len(value), bytes_max))
    return value


def _succeed(reply: _Reply) -> None:
    if reply.status != Status.SUCCESS:
        raise Refused(reply.server, reply.status)


def _was_there(reply: _Reply) -> bool:
    if reply.status == Status.NO_SUCH_KEY:
        return False
    _succeed(reply)
    return True


def _value(reply: _Reply) -> Optional[bytes]:
    # Some servers leave an empty value out.
    return (reply.value or b"") if _was_there(reply) else None


# Items and siblings


def _item_request(
    verb: _Verb,
    key: Text,
    value: Text = b"",
    *,
    ttl: Optional[float] = None,
    flags: int = 0,
    token: int = 0,
    delta: int = 0,
    initial: Optional[int] = None,
) -> _Request:
    key, value = _key(key, ITEM_KEY_BYTES_MAX), _checked_value(value, ITEM_VALUE_BYTES_MAX)
    if ttl is not None and not 0 < ttl <= _TTL_MAX:
        raise ValueError("ttl is %r; it must be positive and at most %d seconds, or None" % (ttl, _TTL_MAX))
    head = _ITEM_REQUEST.pack(
        verb,
        (0 if initial is None else _HAS_INITIAL) | (0 if ttl is None else _HAS_TTL),
        len(key),
        _unsigned("flags", flags, 32),
        0 if ttl is None else math.ceil(ttl * 1000),
        token,
        _unsigned("delta", delta, 64),
        0 if initial is None else _unsigned("initial", initial, 64),
    )
    return _Request(_ITEM, key, head + key + value)


def _unsigned(name: str, number: int, bits: int) -> int:
    if not isinstance(number, int):
        raise TypeError("%s is an int, not %s" % (name, type(number).__name__))
    if not 0 <= number < 1 << bits:
        raise ValueError("%s is %d; allowed: 0 to 2**%d - 1" % (name, number, bits))
    return number


def _token(token: int) -> int:
    # On the wire, 0 would make the write unconditional.
    if _unsigned("token", token, 64) == 0:
        raise ValueError("token is 0, which no item has")
    return token


def _has_matched(reply: _Reply) -> bool:
    return reply.status != CONFLICT and _was_there(reply)


def _malformed(reply: _Reply) -> VioletError:
    return VioletError("%s sent a malformed reply" % reply.server)


def _item(reply: _Reply) -> Item:
    _succeed(reply)
    if reply.value is None or len(reply.value) < _ITEM_REPLY.size:
        raise _malformed(reply)
    token, ttl_ms, flags = _ITEM_REPLY.unpack_from(reply.value)
    return Item(reply.value[_ITEM_REPLY.size :], flags, token, ttl_ms / 1000 if ttl_ms else None)


def _number(reply: _Reply) -> Optional[int]:
    if not _was_there(reply):
        return None
    digits = _item(reply).value if reply.value else b""
    if not digits:
        raise NumberLost("%s applied the change, but the counter's new value was lost" % reply.server)
    if not re.fullmatch(b"[0-9]{1,20}", digits):
        raise _malformed(reply)
    return int(digits)


def _siblings(reply: _Reply) -> Siblings:
    field, values = reply.value or b"", []
    try:
        context = _slice(field, 2, struct.unpack_from("<H", field)[0])
        at = 2 + len(context) + 1
        for _ in range(field[at - 1]):
            # A value follows its length and its version, which this client does not use.
            values.append(_slice(field, at + 6, struct.unpack_from("<H", field, at)[0]))
            at += 6 + len(values[-1])
    except (ValueError, IndexError, struct.error):
        raise _malformed(reply) from None
    return Siblings(values, context)


# Many requests in one datagram


def _batch_value(requests: List[_Request]) -> bytes:
    return b"".join(struct.pack("<H", len(request.datagram)) + request.datagram for request in requests)


def _batched_replies(value: bytes) -> Iterator[Tuple[int, bytes]]:
    """The replies of a batch with the places of their requests. Omitted ones are empty; 0xFF starts padding."""
    at = 0
    while at + 3 <= len(value) and value[at] != 0xFF:
        place, length = struct.unpack_from("<BH", value, at)
        yield place, value[at + 3 : at + 3 + length]
        at += 3 + length


# Access control


def _client_key(path: Union[None, str, "os.PathLike[str]"], contents: Optional[Text]) -> Optional[bytes]:
    """The key in a file or in its contents, without a UTF-8 byte order mark and trailing whitespace."""
    place = ""
    if path is not None:
        if contents is not None:
            raise ClientKeyError("give client_key_file or client_key, not both")
        place = _shown(os.fsdecode(path)) + ": "
        try:
            contents = _read(path, 2 * _CLIENT_KEY_BYTES_MAX)
        except OSError as error:
            raise ClientKeyError("cannot read client key %s%s" % (place, error.strerror)) from error
    if contents is None:
        return None
    key = re.sub(b"^\xef\xbb\xbf", b"", _bytes(contents)).rstrip(b" \t\n\f\r")
    if not _CLIENT_KEY_BYTES_MIN <= len(key) <= _CLIENT_KEY_BYTES_MAX:
        allowed = "allowed: %d to %d" % (_CLIENT_KEY_BYTES_MIN, _CLIENT_KEY_BYTES_MAX)
        raise ClientKeyError("%sthe client key has %d bytes; %s" % (place, len(key), allowed))
    return key


def _seal(key: Optional[bytes], counter: int, age_ms: int, cookie: bytes, request: bytes) -> bytes:
    """Prefixes a request with the header that proves its source address and, if given, the client key."""
    header = _SEAL_MAGIC + struct.pack(">BIIB", key is not None, counter, age_ms, 0x2A) + cookie
    mac = bytes(16) if key is None else hmac.digest(key, header + request, "sha256")[:16]
    return header + mac + request


# Datagrams: ../proto/violet.proto describes them.


def _payload(command: int, key: Optional[bytes] = None, value: Optional[bytes] = None) -> bytes:
    payload = b"\x08" + _varint(command)
    if key is not None:
        payload += b"\x12" + _varint(len(key)) + key
    if value is not None:
        payload += b"\x1a" + _varint(len(value)) + value
    if command == _PUT:
        # The version, which this client does not use.
        payload += b"\x20\x00"
    return payload


def _envelope(id: bytes, payload: bytes) -> bytes:
    checksum = struct.pack("<Q", binascii.crc32(payload, binascii.crc32(id)))
    return b"\x0a" + _varint(len(id)) + id + b"\x12" + _varint(len(payload)) + payload + b"\x19" + checksum


def _varint(number: int) -> bytes:
    """A number as protobuf writes it: seven bits a byte, the lowest first."""
    out = bytearray()
    while 0x80 <= number:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def _decode_reply(datagram: bytes, server: str = "") -> Optional[_Reply]:
    """Reads a reply; None when the datagram is damaged or something else."""
    try:
        envelope = _fields(datagram)
        id, payload, checksum = envelope.get(1), envelope.get(2, b""), envelope.get(3, 0)
        if not isinstance(id, bytes) or not isinstance(payload, bytes):
            return None
        if binascii.crc32(payload, binascii.crc32(id)) != checksum:
            return None
        fields = _fields(payload)
    except (ValueError, IndexError, struct.error):
        return None
    code, value, wait = fields.get(1, 0), fields.get(2), fields.get(5)
    if not isinstance(code, int) or isinstance(value, int) or isinstance(wait, bytes):
        return None
    code &= 0xFFFF_FFFF
    if wait is not None:
        # It has 32 bits and a sign.
        wait = (wait + 0x8000_0000) % 0x1_0000_0000 - 0x8000_0000
    return _Reply(id, _STATUSES.get(code, code), value, wait, server)


def _fields(message: bytes) -> Dict[int, Union[int, bytes]]:
    """The fields of a protobuf message by their numbers. The last of a number counts."""
    fields: Dict[int, Union[int, bytes]] = {}
    content: Union[int, bytes]
    at = 0
    while at < len(message):
        tag, at = _read_varint(message, at)
        kind = tag & 7
        if kind == 0:
            content, at = _read_varint(message, at)
        elif kind in (1, 5):
            length = 8 if kind == 1 else 4
            content = int.from_bytes(_slice(message, at, length), "little")
            at += length
        elif kind == 2:
            length, at = _read_varint(message, at)
            content = _slice(message, at, length)
            at += length
        else:
            raise ValueError("no field of the protocol has this type")
        fields[tag >> 3] = content
    return fields


def _read_varint(message: bytes, at: int) -> Tuple[int, int]:
    """A number, and where the next byte is."""
    number = 0
    for place in range(10):
        byte = message[at + place]
        number |= (byte & 0x7F) << 7 * place
        if byte < 0x80:
            return number & 0xFFFF_FFFF_FFFF_FFFF, at + place + 1
    raise ValueError("a number has at most 10 bytes")


def _slice(message: bytes, at: int, length: int) -> bytes:
    if len(message) < at + length:
        raise ValueError("the message ends too early")
    return message[at : at + length]


# Lists of servers


# Unicode's White_Space. Python's \s has four more characters.
_SPACES = re.compile(r"[^\S\x1c-\x1f]+")
# What a resolver may take for an IPv4 address in decimal, octal, hex or short form.
_NUMERIC = re.compile(r"([0-9]*|0[xX][0-9a-fA-F]*)(\.([0-9]*|0[xX][0-9a-fA-F]*))*")


def _find_hosts(given: object) -> List[_Host]:
    hosts: List[_Host] = []
    unknown: List[str] = []
    for place, name, entry in _entries(given):
        hosts.append(_Host(name, *_parted(entry, place)))
        try:
            hosts[-1].look_up()
        except (OSError, UnicodeError) as error:
            unknown.append("%s: cannot look up the host: %s" % (place, _shown(str(error))))
    if len(unknown) == len(hosts):
        raise ServersError(unknown[0] if unknown else "the server list is empty")
    for text in unknown:
        warnings.warn("left out: " + text, stacklevel=3)
    return hosts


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
        text = data[: len(data) & ~1].decode("utf-16") if is_utf16 else data.decode("utf-8-sig", "replace")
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
    if not colon:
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
    return canonical, int(digits)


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


def _shown(text: str) -> str:
    """Escapes the characters that would control a terminal."""
    controls = "[\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"
    return re.sub(controls, lambda found: "\\u{%x}" % ord(found.group()), text)


def _joined(host: str, port: int) -> str:
    return "[%s]:%s" % (host, port) if ":" in host else "%s:%s" % (host, port)


def _main() -> int:
    parser = argparse.ArgumentParser(
        description="Asks a cluster of Violet for a key.",
        epilog="Exit codes: 0 done, 1 no such key, 2 a mistake in what was given, 3 no answer, 4 refused.",
    )
    servers = os.environ.get("VIOLET_SERVERS", "")
    parser.add_argument("--servers", default=servers, help="a file, or HOST:PORT,HOST:PORT [VIOLET_SERVERS]")
    key_file = os.environ.get("VIOLET_CLIENT_KEY_FILE") or None
    key_help = "the key for nodes that have a client-key-file [VIOLET_CLIENT_KEY_FILE]"
    parser.add_argument("--client-key-file", default=key_file, metavar="FILE", help=key_help)
    parser.add_argument("--deadline-ms", type=int, metavar="N", help="hard time limit of the call, in milliseconds")
    parser.add_argument("command", choices=["get", "put", "remove"])
    parser.add_argument("key")
    parser.add_argument("value", nargs="?", help="for put; from standard input if it is not given")
    arguments = parser.parse_args()
    if not arguments.servers:
        parser.error("name the servers with --servers or in VIOLET_SERVERS")
    if arguments.value is not None and arguments.command != "put":
        parser.error("only put takes a value")
    if arguments.deadline_ms is not None and not 1 <= arguments.deadline_ms <= 86_400_000:
        parser.error("--deadline-ms takes 1 to 86400000")
    reads_value = arguments.command == "put" and arguments.value is None
    if 1 < [arguments.servers, arguments.client_key_file].count("-") + reads_value:
        parser.error("standard input can be read only once")
    deadline = arguments.deadline_ms and arguments.deadline_ms / 1000
    # Python would show the line of this file as well, which tells whoever uses a shell nothing.
    warnings.formatwarning = lambda message, *_, **__: "violet.py: %s\n" % message  # type: ignore[assignment]
    # The bytes as they were given, also those that are no text.
    key = os.fsencode(arguments.key)
    try:
        with Client(arguments.servers, client_key_file=arguments.client_key_file, deadline=deadline) as client:
            if arguments.command == "put":
                given = arguments.value
                client.put(key, sys.stdin.buffer.read() if given is None else os.fsencode(given))
                return 0
            found = client.remove(key) if arguments.command == "remove" else client.get(key)
    except VioletError as error:
        print("violet.py: %s" % error, file=sys.stderr)
        return 2 if isinstance(error, ValueError) else 4 if isinstance(error, Refused) else 3
    if found is None or found is False:
        print("violet.py: no such key", file=sys.stderr)
        return 1
    return _write(found) if isinstance(found, bytes) else 0


def _write(value: bytes) -> int:
    """Writes a value to standard output. Returns the exit code."""
    try:
        sys.stdout.buffer.write(value + b"\n" if sys.stdout.isatty() else value)
        sys.stdout.buffer.flush()
    except OSError as error:
        # Python tries to write the rest when it ends, and would complain then.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        # A reader that has gone away wants no more, which is no failure.
        if not isinstance(error, BrokenPipeError):
            print("violet.py: cannot write to standard output: %s" % error.strerror, file=sys.stderr)
            return 2
    return 0


if __name__ == "__main__":
    sys.exit(_main())
