# SPDX-License-Identifier: MIT OR Apache-2.0
"""A client of Violet in one file. It needs Python 3.8 or later, and `cryptography` only for `encrypt=True`.

    import violet

    with violet.Client("127.0.0.1:4410,127.0.0.1:4411") as client:
        client.set("greeting", "hello", ttl=60)
        client.get("greeting")      # b"hello", and None for a key that does not exist
        client.remove("greeting")   # True, and False for a key that does not exist
        client.increment("visits", initial=1)

A request without a reply is retried under the same ID, so that the cluster executes it once: first at the same
server, which gets through NAT, and then at the others. A client is safe to share between threads and across a fork.
`AsyncClient` has the same methods for asyncio.

As a program:  python3 violet.py --servers LIST get KEY
"""

import argparse
import binascii
import collections
import contextlib
import datetime
import enum
import errno
import functools
import hmac
import ipaddress
import math
import os
import random
import re
import selectors
import socket
import struct
import sys
import threading
import time
import warnings
from typing import (
    Any,
    AsyncIterator,
    Callable,
    Deque,
    Dict,
    Generic,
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
    "AsyncClient",
    "CONFLICT",
    "Cas",
    "CasResult",
    "Client",
    "ClientKeyError",
    "Closed",
    "ITEM_KEY_BYTES_MAX",
    "ITEM_VALUE_BYTES_MAX",
    "Item",
    "KEY_BYTES_MAX",
    "LARGE_VALUE_BYTES_MAX",
    "LengthError",
    "NOT_ACTIVATED",
    "NoStream",
    "NumberLost",
    "Op",
    "Overloaded",
    "Refused",
    "SCAN_DISABLED",
    "SCAN_INCOMPLETE",
    "ScanIncomplete",
    "ScanPage",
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
# The limit on a stream. Those above apply to plain commands, and to item commands in a datagram.
LARGE_VALUE_BYTES_MAX = 1 << 20

# The values of `Refused.status` that only item commands cause.
CONFLICT, NOT_ACTIVATED = 0x40, 0x41
# Those that only a scan causes.
SCAN_DISABLED, SCAN_INCOMPLETE = 0x42, 0x43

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
# How often a waiting call checks for new addresses and for `close`.
_POLL_INTERVAL = 0.05
# How often a thread that waits for sockets checks what other threads have done with its streams.
_SHARED_POLL_INTERVAL = 0.005

# The shortest first timeout. A node relays its reply only to a second copy that comes at least 80 ms after the first.
_FIRST_WAIT_MIN = 0.09
# The bounds of later timeouts, and the most that measured round trips can ask for.
_WAIT_MIN, _WAIT_MAX, _RTT_TIMEOUT_MAX = 0.05, 2.0, 1.0
# The share of a deadline for one attempt, and for a first attempt on a path that is known to be slow.
_ATTEMPT_SHARE, _SLOW_ATTEMPT_SHARE = 0.18, 0.4
# Without explicit waits, so many batches time out before their requests are sent alone; more once the cluster has
# answered a batch, because single requests would multiply the load of nodes that are only slow.
_BATCH_ATTEMPTS_MAX, _PROVEN_BATCH_ATTEMPTS_MAX = 3, 8
# Seconds between rounds of probes to silent servers, and the probes in a round.
_PROBE_INTERVAL, _PROBES_MAX = 1.0, 16
# Running calls of an AsyncClient in one event loop. Each needs a timer and a client session; further ones wait.
_ASYNC_CALLS_MAX = 128
# The UDP sockets that a client keeps between calls, and the further channels that keep only their cookies and sessions.
_IDLE_SOCKETS_MAX, _PARKED_CHANNELS_MAX = 8, 256

# Seconds up to which an RTT is local. It allows for the scheduling delays of busy hosts.
_LOCAL_RTT_MAX = 0.01
# The slow samples that must agree to make a server far, and those in a row that it takes for a near server.
_SAMPLES_MIN, _SAMPLES_MAX = 3, 8
# Seconds between rounds of distance probes; and between those to one server, while it is uncertain and otherwise.
_ROUND_INTERVAL, _RECHECK_INTERVAL, _DISTANCE_INTERVAL = 0.1, 1.0, 10.0
# A gap between calls that distorts a sample, and the time to read the replies that arrived in it.
_PAUSE = 0.003
# The longest timeout that distances can ask for.
_DISTANCE_WAIT_MAX = 0.6
# Failover leaves the nearest site after so many servers, because all of it may be down.
_NEAR_ATTEMPTS = 2

# A short-lived client does not fetch the placement.
_ROUTE_AFTER_REQUESTS = 64
# Seconds until the placement is fetched again, after a success and otherwise.
_PLACEMENT_INTERVAL, _PLACEMENT_RETRY_INTERVAL = 30.0, 5.0
# 4,096 members, and 65,536 partitions with 16 replicas.
_PLACEMENT_BYTES_MAX = 8 + 4_096 * 19 + (32 << 16)
# BLAKE3 in Python costs as much as several hops, so a long key is hashed only after so many single calls.
_HASH_AFTER_USES = 8
# A call with fewer requests per member is not routed, because that would only split its batches.
_ROUTED_BATCH_REQUESTS_MIN = 16
# The long keys whose hashes or uses are remembered. A full table is cleared.
_LONG_KEYS_MAX = 8_192

_STREAM_MAGIC = b"VltS"
# Magic, code, longest value and nonce.
_GREETING = struct.Struct("<4sBI16s")
_STREAM_REPLY_BYTES_MAX = LARGE_VALUE_BYTES_MAX + 320
# The code for an attempt that could not start in time, and was not executed.
_TOO_LATE = 0x44
# Seconds within which all attempts of a streamed write must start, or the only attempt of a slow upload.
_START_WITHIN, _SLOW_START_WITHIN = 5.0, 120.0
# Seconds for which a stream is reused after its last reply, and after its greeting: `start_by_ms` has 32 bits.
_STREAM_IDLE_MAX, _STREAM_AGE_MAX = 60.0, 86_400.0
# Seconds without progress after which a stream is replaced. A node answers a request within 3 s.
_STREAM_SILENCE_MAX = 3.5
# A stream is also replaced if it owes more replies than this that no call waits for.
_ABANDONED_REPLIES_MAX = 16
# Once every stream has so many calls, a client opens another, up to the limits per node and in all.
_CALLS_PER_STREAM, _NODE_STREAMS_MAX, _POOL_STREAMS_MAX = 4, 4, 8
# Seconds without a greeting before values fall back to datagrams, which covers one lost SYN; and for how long they do.
_STREAM_OPEN_WAIT, _STREAM_RETRY_INTERVAL = 1.5, 10.0
# A stream takes no further request while so many, or so many bytes for each of its first calls, are unanswered.
_STREAM_REQUESTS_MAX, _STREAM_WINDOW_BYTES = 64, 256 << 10
# The streams of one call, and the attempts of one request on them.
_STREAMS_MAX, _STREAM_ATTEMPTS_MAX = 8, 10
# A stream's timeout allows for sending and replicating its values at this rate.
_STREAM_BYTES_PER_SECOND = 1 << 20

_PUT, _GET, _REMOVE, _BATCH, _BATCH_PIECE = 1, 2, 3, 0x29, 0x2E
_PUT_WITH_CONTEXT, _GET_SIBLINGS, _ITEM = 0x25, 0x26, 0x2B
_IS_ALIVE, _GET_PLACEMENT, _SCAN, _HELLO = 6, 0x28, 0x2C, 0x2D
# The key of a scan that asks for the unreachable members. Earlier releases ignore it.
_SCAN_REPORT_KEY = b"unreachable"
_ID_BYTES = 16
_DATAGRAM_BYTES_MAX = 65_507

# Seconds for which a node waits for the replies of a batch before it omits them.
_BATCH_REPLY_WAIT = 1.0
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
# The most that a batch or a piece adds to its entries, and that an entry of its reply adds to the value.
_BATCH_OVERHEAD_BYTES, _REPLY_OVERHEAD_BYTES = 45, 49
# The most that a datagram adds to an item command.
_ITEM_OVERHEAD_BYTES = 37
# How Violet starts the payload of a reply with a value, and writes that of a miss, up to the tag of the checksum.
_HIT, _MISS = b"\x08\x00\x12", b"\x08\x01\x19"
_SHORTEST_REPLY_BYTES = 31
_CHECKSUM = struct.Struct("<Q")
_ONE_BYTE = [bytes([number]) for number in range(0x80)]
# Checksum and length of the whole entry, and offset.
_PIECE = struct.Struct("<IHH")
# Incomplete entries that a call keeps. The oldest is dropped, and its request is retried.
_PARTIALS_MAX = 64
# The shortest gap after a piece of a reply that counts as the loss of the others, in seconds.
_PIECE_GAP_MIN = 0.01
# Seconds without batches after a server answered only single requests. It may just have been starting.
_BATCH_RETRY_INTERVAL = 10.0
# Checksum and length of the whole batch, index and count.
_REQUEST_PIECE = struct.Struct("<IHBB")
# The limits of a batch in pieces, and of an item's value that uses pieces instead of a stream.
_PIECES_MAX, _PIECED_BATCH_BYTES_MAX, _PIECED_VALUE_BYTES_MAX = 64, 32 << 10, 16 << 10
# Seconds without pieces after a server rejected them, and of one-datagram batches for a server where they timed out.
_PIECES_RETRY_INTERVAL, _LOSSY_FOR = 30.0, 10.0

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
# Timeouts lower that limit as far as this, so that writes do not outlast `_RESEND_AGE_MAX` in the queues of slow nodes.
_PENDING_MIN = 128
# The lag in a session ID has 16 bits.
_LAG_MAX = 0xFFFF
# Datagrams that are read before overdue timers run, so that a flood cannot block them.
_DRAIN_MAX = 1_024

_SESSION_MAGIC = b"\xf5VS"
_SPLIT_MAGIC = b"\xf5VBtch"
_READ_MAGIC = b"\xf5VRead"
_SEAL_MAGIC = b"\xf5VAuth\x06"
_SEAL_BYTES = 49
# What encryption adds to a request, in place of a seal.
_ENCRYPTION_BYTES = 65
_TAG_BYTES = 16
# The byte after the magic number: an encrypted request under a client key, or its reset; and an encrypted reply.
_CLIENT_KIND, _REPLY_KIND = b"\x03", b"\x05"
# The kind of a hello from a client that seals with a client key.
_SEALING_KIND = b"\x01"
_COUNTER_MAX = 0xFFFF_FFFF
_COOKIE_BYTES = 16
# Seconds for which a cookie is used: half the time for which a node accepts it.
_COOKIE_USED_FOR = 60.0
# The recent cookies that a channel recognises, so that a late duplicate does not restart one's counter.
_SEEN_COOKIES_MAX = 256
# Immediate resends of one attempt: with a new cookie, or after its reply was omitted or lost a piece.
_CHALLENGES_MAX = 3
_CLIENT_KEY_BYTES_MIN, _CLIENT_KEY_BYTES_MAX = 16, 4_096
_SOURCE_UNVERIFIED, _CLIENT_KEY_REQUIRED = 0x30, 0x31
_READ_ONLY, _ENCRYPTION_REQUIRED, _CANNOT_ENCRYPT = 0x37, 0x38, 0x39
# The status codes of access control.
_REFUSALS = {
    _SOURCE_UNVERIFIED: "the source address is not verified (verify-source)",
    _CLIENT_KEY_REQUIRED: "the client key is required (client-key-file)",
    0x32: "the cluster key is required (admin-commands=key)",
    0x33: "the source address is not in allow-clients",
    0x34: "wrong client key",
    0x35: "wrong cluster key",
    0x36: "the command is disabled (admin-commands=off, or WIPEOUT in strict mode)",
    _READ_ONLY: "the key is read-only",
    _ENCRYPTION_REQUIRED: "encryption is required (client-encryption=require); pass encrypt=True, or --encrypt",
    _CANNOT_ENCRYPT: "the node cannot encrypt: it has no client-key-file, or runs a release without encryption",
}

_UNFOUNDED = ". If the cluster is new, too few of its seeds have started: start a majority, or set bootstrap-expect"
_EXPLANATIONS = {
    **_REFUSALS,
    CONFLICT: "conflict: the key has siblings, or a counter's value is not a number",
    NOT_ACTIVATED: "record format 2 is not active; run `violet-client activate`, or set format=2" + _UNFOUNDED,
    SCAN_DISABLED: "scans are not allowed; set scan=on on the nodes" + _UNFOUNDED,
    SCAN_INCOMPLETE: "the scan cannot be completed, because some keys may be on no reachable node",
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
Ttl = Union[None, float, datetime.timedelta]
Answer = TypeVar("Answer")
Pairs = Union[Mapping[Any, Text], Iterable[Tuple[Text, Text]]]
_AnyCall = TypeVar("_AnyCall", bound="_Call")
# The default of an argument for which None means something else.
_OMITTED: Any = object()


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
_HIT_OR_MISS = (Status.SUCCESS, Status.NO_SUCH_KEY)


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


# For the hot path: looking up a member of an enum is slow before Python 3.12.
_GET_VERB, _SUCCESS, _OVERLOAD = _Verb.GET, Status.SUCCESS, Status.OVERLOAD


class Item(NamedTuple):
    """A value and its metadata. Each new value gets a new `token`. `ttl` is the seconds left, or None for no expiry."""

    value: bytes
    flags: int
    token: int
    ttl: Optional[float]


class Cas(enum.Enum):
    """How a compare-and-set ended."""

    STORED = "stored"
    CHANGED = "changed"
    MISSING = "missing"


class CasResult(NamedTuple):
    """The result of `cas`. It is true, and has the new token, only if the value was stored."""

    outcome: Cas
    token: Optional[int] = None

    def __bool__(self) -> bool:
        return self.outcome is Cas.STORED


class ScanPage(NamedTuple):
    """A part of a scan, which may have no keys.

    `unreachable` has the "IP:PORT" of the members that did not answer. Behind a network partition they may have
    further keys. It is None if the node runs an earlier release, which does not tell.
    """

    keys: List[bytes]
    unreachable: Optional[List[str]]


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


class Closed(VioletError, ValueError):
    """The client is closed. If that happened during the call, the request may have been executed."""


class NoStream(VioletError):
    """Never raised, and kept for programs that catch it. A call that gets no stream raises TimedOut."""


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


class ScanIncomplete(Refused):
    """Some keys may be on no reachable node. `unreachable` is as in `ScanPage`."""

    unreachable: Optional[List[str]] = None

    def __str__(self) -> str:
        return super().__str__() + ("; unreachable: " + ", ".join(self.unreachable) if self.unreachable else "")


class _ScanUnknown(Refused):
    def __str__(self) -> str:
        return super().__str__() + "; a node of the cluster has no scan, so upgrade it"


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


class Op(Generic[Answer]):
    """An entry of `batch`. Each static method checks the arguments of the `Client` method that has its name."""

    __slots__ = ("_command", "_key", "_value", "_conclude")

    def __init__(
        self, command: int, key: bytes, value: Optional[bytes], conclude: Callable[["_Reply"], Answer]
    ) -> None:
        self._command, self._key, self._value, self._conclude = command, key, value, conclude

    @staticmethod
    def get(key: Text) -> "Op[Optional[bytes]]":
        key = _key(key, ITEM_KEY_BYTES_MAX)
        if len(key) <= KEY_BYTES_MAX:
            return Op(_GET, key, None, _value)
        return Op(_ITEM, key, _item_get_head(len(key)) + key, _item_value)

    @staticmethod
    def get_item(key: Text) -> "Op[Optional[Item]]":
        return _item_op(_Verb.GET, _found_item, key)

    @staticmethod
    def set(key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> "Op[int]":
        return _item_op(_Verb.SET, _new_token, key, value, ttl=ttl, flags=flags)

    @staticmethod
    def add(key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> "Op[Optional[int]]":
        return _item_op(_Verb.ADD, _token_if_added, key, value, ttl=ttl, flags=flags)

    @staticmethod
    def replace(key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> "Op[Optional[int]]":
        return _item_op(_Verb.REPLACE, _token_if_replaced, key, value, ttl=ttl, flags=flags)

    @staticmethod
    def cas(key: Text, value: Text, token: int, *, ttl: Ttl = None, flags: int = 0) -> "Op[CasResult]":
        return _item_op(_Verb.SET, _cas_result, key, value, ttl=ttl, flags=flags, token=_token(token))

    @staticmethod
    def touch(key: Text, ttl: Ttl) -> "Op[bool]":
        return _item_op(_Verb.TOUCH, _was_there, key, ttl=ttl)

    @staticmethod
    def increment(
        key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Ttl = None
    ) -> "Op[Optional[int]]":
        return _item_op(_Verb.INCREMENT, _number, key, ttl=ttl, delta=delta, initial=initial)

    @staticmethod
    def decrement(
        key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Ttl = None
    ) -> "Op[Optional[int]]":
        return _item_op(_Verb.DECREMENT, _number, key, ttl=ttl, delta=delta, initial=initial)

    @staticmethod
    def remove(key: Text) -> "Op[bool]":
        key = _key(key, ITEM_KEY_BYTES_MAX)
        if len(key) <= KEY_BYTES_MAX:
            return Op(_REMOVE, key, None, _was_there)
        return _item_op(_Verb.REMOVE, _was_there, key)

    @staticmethod
    def remove_item(key: Text, token: int = _OMITTED) -> "Op[bool]":
        return _remove_item_op(key, token)

    @staticmethod
    def put(key: Text, value: Text) -> "Op[None]":
        key, value = _key(key, ITEM_KEY_BYTES_MAX), _bytes(value)
        if len(key) <= KEY_BYTES_MAX and len(value) <= VALUE_BYTES_MAX:
            return Op(_PUT, key, value, _succeed)
        return _item_op(_Verb.SET, _succeed, key, value)

    def _request(self) -> "_Request":
        return _Request(self._command, self._key, self._value, self._conclude)


class _BaseClient:
    """What the calls of a client share: its options, its sockets, and what it knows about the servers."""

    def __init__(
        self,
        servers: Union[str, "os.PathLike[str]", Iterable[Union[str, Address]]],
        waits: Optional[Sequence[float]] = None,
        *,
        client_key_file: Union[None, str, "os.PathLike[str]"] = None,
        client_key: Optional[Text] = None,
        deadline: Optional[float] = None,
        datagram_bytes: Optional[int] = None,
        routing: bool = True,
        encrypt: bool = False,
    ) -> None:
        self._is_adaptive = waits is None
        self._waits = WAITS if waits is None else tuple(waits)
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
        self._secret = _Secret(self._client_key) if encrypt else None
        # The addresses that answered a hello without asking for a key.
        self._open_nodes: Set[Any] = set()
        self._hosts = _find_hosts(servers)
        # A lookup replaces this list, and never changes it in place.
        self._servers = _in_one_family(_servers_of(self._hosts))
        self._has_names = any(host.is_name() for host in self._hosts)
        self._refresh_from = -math.inf
        self._lookup: Optional[threading.Thread] = None
        # When batches may be tried next; never if the servers reject them.
        self._batches_from = -math.inf
        # The same for item commands in batches, for pieces, and for streams where a datagram would do.
        self._item_batches_from = self._pieces_from = self._streams_from = -math.inf
        # The cluster has answered an item command, so `get` starts with one, which can return a longer value.
        self._has_items = False
        # It has answered a batch, if only late.
        self._has_batches = False
        # Until when an address gets one-datagram batches. A timeout replaces this table, and never changes it in place.
        self._lossy: Dict[Any, float] = {}
        self._round_trips = _RoundTrips(min(WAITS[0], self._deadline * _ATTEMPT_SHARE))
        self._distances = _Distances()
        self._router = _Router() if routing and self._is_adaptive else None
        self._probe_from = self._answered_at = -math.inf
        self._per_thread = threading.local()
        # Addresses of servers that did not reply, and until when they are asked after the others.
        self._silent: Dict[Any, float] = {}
        # A blocking call or an engine takes a channel and puts it back. That needs no lock, which a fork could copy.
        self._idle: List[_Channel] = []
        self._parked: Deque[_Channel] = collections.deque(maxlen=_PARKED_CHANNELS_MAX)
        # By process, because a forked one must use neither the streams nor the lock of its parent.
        self._pools: Dict[Tuple[int, int], _StreamPool] = {}
        self._is_closed = False

    @property
    def servers(self) -> List[str]:
        """The servers that have an address, as HOST:PORT."""
        return [str(server) for server in self._servers]

    def _close(self) -> None:
        self._is_closed = True
        self._stream_pool().close()
        while True:
            try:
                idle = self._idle.pop()
            except IndexError:
                return
            idle.close()

    def _take_channel(self) -> "_Channel":
        if self._is_closed:
            raise Closed("the client is closed")
        while True:
            try:
                channel = self._idle.pop()
            except IndexError:
                return self._open_channel()
            if channel.is_usable(self._servers[0].family):
                return channel
            channel.close()
            self._close_inherited_streams()

    def _open_channel(self) -> "_Channel":
        family = self._servers[0].family
        with contextlib.suppress(IndexError):
            channel = self._parked.pop()
            if channel.is_usable(family):
                channel.open()
                return channel
        if self._secret is not None:
            return _EncryptedChannel(family, self._secret)
        return _Channel(family, self._client_key, self._open_nodes)

    def _put_channel(self, channel: "_Channel") -> None:
        self._idle.append(channel)
        if self._is_closed:
            self._close()
        elif _IDLE_SOCKETS_MAX < len(self._idle):
            with contextlib.suppress(IndexError):
                oldest = self._idle.pop(0)
                oldest.close()
                if oldest.download is not None and self._router is not None:
                    oldest.download, self._router.fetch_from = None, -math.inf
                self._parked.append(oldest)

    def _stream_pool(self) -> "_StreamPool":
        pool = self._pools.get(_process())
        if pool is None:
            self._close_inherited_streams()
            pool = self._pools.setdefault(_process(), _StreamPool())
        return pool

    def _close_inherited_streams(self) -> None:
        for process, pool in self._pools.copy().items():
            if process != _process() and self._pools.pop(process, None) is not None:
                for stream in pool.streams:
                    stream.socket.close()

    def _turns(self) -> List["_Server"]:
        """The servers by distance, from a random one on among equals, and the silent ones last.

        Unlisted members take over while all listed servers are silent. Otherwise `_with_learned` adds them to a retry.
        """
        servers = self._servers
        start = int(random.random() * len(servers))
        servers = servers[start:] + servers[:start]
        if self._silent or self._distances.far:
            now = time.monotonic()
            answering = [server for server in servers if self._silent.get(server.address, 0.0) <= now]
            if not answering:
                answering = [member for member in self._with_learned([]) if member.address not in self._silent]
                servers = self._with_learned(servers)
            # Otherwise the server after a silent one would get its share too.
            random.shuffle(answering)
            if self._distances.far:
                answering = self._distances.sort(answering + self._nearer_member(answering))
            return list(dict.fromkeys(answering + servers))
        return servers

    def _members(self) -> List["_Server"]:
        return self._router.members if self._router else []

    def _with_learned(self, servers: Sequence["_Server"]) -> List["_Server"]:
        """These servers, and then the other members that have ever answered this client, with the silent ones last."""
        excluded = {server.address for server in servers}.union(self._router.unproven if self._router else ())
        learned = [member for member in self._members() if member.address not in excluded]
        return [*servers, *sorted(learned, key=lambda member: (member.address in self._silent, random.random()))]

    def _is_refusal_final(self, server: "_Server") -> bool:
        """Whether a server's refusal stands. That of an unlisted member does only if no listed server answers."""
        if self._router is None or server in self._servers:
            return True
        return all(listed.address in self._silent for listed in self._servers)

    def _nearer_member(self, listed: List["_Server"]) -> List["_Server"]:
        """One of the nearest members, if all these servers are far."""
        if not all(map(self._distances.of, listed)):
            return []
        nearest = self._distances.nearest([one for one in self._members() if one.address not in self._silent])
        return [random.choice(nearest)] if nearest else []

    def _current_waits(self, has_write: bool) -> Tuple[float, ...]:
        if self._is_adaptive:
            wait_min = self._distances.write_wait_min if has_write else self._distances.read_wait_min
            timeout = self._round_trips.timeout
            return _schedule(round((timeout if wait_min < timeout else wait_min) * 100), self._deadline)
        return self._waits

    def _suspect(self, server: "_Server", now: float) -> None:
        """Asks a server last: until it answers a probe or, with explicit waits, for a while."""
        if self._router and self._router.unproven and server.address not in self._silent:
            # The members are needed now, and their answers to the last probes may be in another call's socket.
            self._probe_from = -math.inf
        self._silent[server.address] = math.inf if self._is_adaptive else now + _SILENT_FOR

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


class Client(_BaseClient):
    """A client of a cluster.

    `servers` is the path of a file with a HOST:PORT a line, as `violet cluster` writes it, or the text
    "HOST:PORT,HOST:PORT", or a list of "HOST:PORT" or (host, port). A host without an address is left out, with a
    warning. `waits` are the seconds for which a reply is awaited after each attempt. Without them, timeouts
    follow the measured RTT and the deadline, and requests go to their key's replicas unless `routing` is false.

    A host name stands for all of its addresses. After a timeout, names are resolved again on a background thread.

    Nodes with a client-key-file need its path as `client_key_file`, or its contents as `client_key`. `deadline` is a
    hard limit on each call, in seconds. `datagram_bytes` limits datagrams, replies included (512 to 59,000); the
    default is 1,232, which needs no IP fragments, and 8,192 on loopback.

    `encrypt=True` encrypts all requests and replies under the client key, and never falls back to plaintext.

    Keys and values are bytes, or text that is sent as UTF-8. A key has 1 to 250 bytes, and a value up to 1 MiB.

    `get`, `put`, `remove` and their `_many` forms work on any server with keys of up to 32 bytes and values of up to
    10,000. Longer ones and the item methods need record format 2. A `ttl` is seconds or a timedelta, and None means no
    expiry. `flags` are 32 bits stored with the value, as in memcached. Conditional writes, `touch` and counters always
    fail on a key that `put_with_context` wrote.

    Every call raises a VioletError when it has no result.
    """

    def get(self, key: Text) -> Optional[bytes]:
        """Returns the value of a key, None when there is no such key."""
        return self._ask(_item_get_op(key) if self._has_items else Op.get(key))

    def put(self, key: Text, value: Text) -> None:
        """Stores a value under a key, in place of what is there."""
        self._ask(Op.put(key, value))

    def remove(self, key: Text) -> bool:
        """Removes a key. Returns whether it was there."""
        return self._ask(Op.remove(key))

    def get_many(self, keys: Iterable[Text]) -> List[Optional[bytes]]:
        """Returns the values of many keys in their order, None for a key that does not exist.

        This and the next three methods send many requests in one batch. Each is executed by itself, and those
        for the same key in the order given. They raise SomeFailed when some have no result.
        """
        return self._run(_ReadCall, _keys(keys)).results()

    def set_many(self, values: Pairs, *, ttl: Ttl = None, flags: int = 0) -> List[int]:
        """Stores many items: a dict, or pairs of a key and its value. Returns their tokens."""
        return self._ask_many(Op.set(key, value, ttl=ttl, flags=flags) for key, value in _pairs(values))

    def put_many(self, values: Union[Mapping[Text, Text], Iterable[Tuple[Text, Text]]]) -> None:
        """Stores many values: a dict, or pairs of a key and its value."""
        self._ask_many(Op.put(key, value) for key, value in _pairs(values))

    def remove_many(self, keys: Iterable[Text]) -> List[bool]:
        """Removes many keys. Returns for each whether it was there."""
        return self._ask_many(map(Op.remove, _keys(keys)))

    def batch(self, operations: Iterable[Op[Any]]) -> List[Any]:
        """Runs any mix of operations, and returns the result or the VioletError of each.

        It is not atomic. Operations on the same key run in the order given.
        """
        return self._run(_Call, _requests(operations)).results_or_errors()

    def scan(self, prefix: Text = b"") -> Iterator[bytes]:
        """Yields every key with this prefix that exists throughout the scan, in no order and possibly twice.

        Each page is one call, with its own deadline.
        """
        for page in self.scan_pages(prefix):
            yield from page.keys

    def scan_pages(self, prefix: Text = b"") -> Iterator[ScanPage]:
        """Yields the pages of `scan`, each with the unreachable members that could have further keys."""
        cursor = b""
        while True:
            cursor, page = self._ask(_scan_op(prefix, cursor))
            yield page
            if not cursor:
                return

    def get_item(self, key: Text) -> Optional[Item]:
        """Returns a value with its flags, token and remaining TTL, or None if the key does not exist."""
        return self._ask(Op.get_item(key))

    def set(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> int:
        """Stores an item and returns its token."""
        return self._ask(Op.set(key, value, ttl=ttl, flags=flags))

    def add(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> Optional[int]:
        """Stores an item unless the key exists. Returns its token, or None if nothing was stored."""
        return self._ask(Op.add(key, value, ttl=ttl, flags=flags))

    def replace(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> Optional[int]:
        """Stores an item if the key exists. Returns its token, or None if nothing was stored."""
        return self._ask(Op.replace(key, value, ttl=ttl, flags=flags))

    def cas(self, key: Text, value: Text, token: int, *, ttl: Ttl = None, flags: int = 0) -> CasResult:
        """Stores an item if the key still has this token. The result tells a changed key from a missing one."""
        return self._ask(Op.cas(key, value, token, ttl=ttl, flags=flags))

    def compare_and_set(
        self, key: Text, value: Text, token: int, *, ttl: Ttl = None, flags: int = 0
    ) -> Optional[int]:
        """Stores an item if the key still has this token. Returns the new token, or None if nothing was stored."""
        return self.cas(key, value, token, ttl=ttl, flags=flags).token

    def remove_item(self, key: Text, token: int = _OMITTED) -> bool:
        """Removes an item; with a token, only if it still has that token. Returns whether it was removed.

        A token of None, which a failed `add` returns, is deprecated: it warns, and removes unconditionally.
        """
        return self._ask(_remove_item_op(key, token))

    def touch(self, key: Text, ttl: Ttl) -> bool:
        """Gives an item a new TTL and keeps its token. Returns whether it exists."""
        return self._ask(Op.touch(key, ttl))

    def increment(
        self, key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Ttl = None
    ) -> Optional[int]:
        """Adds to a decimal number, modulo 2**64, and returns the result.

        A missing key is created with `initial` and `ttl`, and `delta` is not applied. Without `initial` it stays
        missing, and the result is None. An existing key keeps its expiry.

        Raises Refused with the status CONFLICT if the value is not a number, and NumberLost if only the result is lost.
        """
        return self._ask(Op.increment(key, delta, initial=initial, ttl=ttl))

    def decrement(
        self, key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Ttl = None
    ) -> Optional[int]:
        """As `increment`, but subtracts, and stops at 0."""
        return self._ask(Op.decrement(key, delta, initial=initial, ttl=ttl))

    def get_siblings(self, key: Text) -> Siblings:
        """Returns the concurrent values of a key, which are none if it does not exist, and their context."""
        return self._ask(Op(_GET_SIBLINGS, _key(key), None, _found_siblings))

    def put_with_context(self, key: Text, value: Text, context: bytes) -> bytes:
        """Replaces the values that `context` covers, and keeps the others as siblings. An empty context covers none.

        Returns a context for this write alone, which may be empty after a retry. The value and the context together
        have at most 9,998 bytes.
        """
        return self._ask(_put_with_context_op(key, value, context))

    def close(self) -> None:
        """Closes the sockets, and ends running calls with Closed. A closed client can send nothing more."""
        self._close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _ask(self, operation: Op[Answer]) -> Answer:
        request = operation._request()
        self._run(_Call, [request])
        answer: Answer = request.conclude(request.result())
        return answer

    def _ask_many(self, operations: Iterable[Op[Answer]]) -> List[Answer]:
        return self._run(_Call, _requests(operations)).results()

    def _run(self, kind: Callable[..., _AnyCall], work: List[Any]) -> _AnyCall:
        """Runs a call until each request has its reply or an error."""
        call = kind(self, self._take_channel(), work)
        try:
            while call.unfinished:
                timeout = call.advance()
                if not call.unfinished:
                    break
                if call.streams is None:
                    call.receive(timeout)
                else:
                    call.streams.block(timeout)
                    call.poll()
        finally:
            call.end()
            self._put_channel(call.channel)
        return call


class AsyncClient(_BaseClient):
    """A client for asyncio, with the arguments and methods of `Client`. A cancelled write may still be executed.

    The constructor blocks while it reads files and resolves names. The event loop must have `add_reader`.
    """

    async def get(self, key: Text) -> Optional[bytes]:
        return await self._ask(_item_get_op(key) if self._has_items else Op.get(key))

    async def put(self, key: Text, value: Text) -> None:
        await self._ask(Op.put(key, value))

    async def remove(self, key: Text) -> bool:
        return await self._ask(Op.remove(key))

    async def get_many(self, keys: Iterable[Text]) -> List[Optional[bytes]]:
        return (await self._run(_ReadCall, _keys(keys))).results()

    async def set_many(self, values: Pairs, *, ttl: Ttl = None, flags: int = 0) -> List[int]:
        return await self._ask_many(Op.set(key, value, ttl=ttl, flags=flags) for key, value in _pairs(values))

    async def put_many(self, values: Pairs) -> None:
        await self._ask_many(Op.put(key, value) for key, value in _pairs(values))

    async def remove_many(self, keys: Iterable[Text]) -> List[bool]:
        return await self._ask_many(map(Op.remove, _keys(keys)))

    async def batch(self, operations: Iterable[Op[Any]]) -> List[Any]:
        return (await self._run(_Call, _requests(operations))).results_or_errors()

    async def scan(self, prefix: Text = b"") -> AsyncIterator[bytes]:
        async for page in self.scan_pages(prefix):
            for key in page.keys:
                yield key

    async def scan_pages(self, prefix: Text = b"") -> AsyncIterator[ScanPage]:
        cursor = b""
        while True:
            cursor, page = await self._ask(_scan_op(prefix, cursor))
            yield page
            if not cursor:
                return

    async def get_item(self, key: Text) -> Optional[Item]:
        return await self._ask(Op.get_item(key))

    async def set(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> int:
        return await self._ask(Op.set(key, value, ttl=ttl, flags=flags))

    async def add(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> Optional[int]:
        return await self._ask(Op.add(key, value, ttl=ttl, flags=flags))

    async def replace(self, key: Text, value: Text, *, ttl: Ttl = None, flags: int = 0) -> Optional[int]:
        return await self._ask(Op.replace(key, value, ttl=ttl, flags=flags))

    async def cas(
        self, key: Text, value: Text, token: int, *, ttl: Ttl = None, flags: int = 0
    ) -> CasResult:
        return await self._ask(Op.cas(key, value, token, ttl=ttl, flags=flags))

    async def compare_and_set(
        self, key: Text, value: Text, token: int, *, ttl: Ttl = None, flags: int = 0
    ) -> Optional[int]:
        return (await self.cas(key, value, token, ttl=ttl, flags=flags)).token

    async def remove_item(self, key: Text, token: int = _OMITTED) -> bool:
        return await self._ask(_remove_item_op(key, token))

    async def touch(self, key: Text, ttl: Ttl) -> bool:
        return await self._ask(Op.touch(key, ttl))

    async def increment(
        self, key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Ttl = None
    ) -> Optional[int]:
        return await self._ask(Op.increment(key, delta, initial=initial, ttl=ttl))

    async def decrement(
        self, key: Text, delta: int = 1, *, initial: Optional[int] = None, ttl: Ttl = None
    ) -> Optional[int]:
        return await self._ask(Op.decrement(key, delta, initial=initial, ttl=ttl))

    async def get_siblings(self, key: Text) -> Siblings:
        return await self._ask(Op(_GET_SIBLINGS, _key(key), None, _found_siblings))

    async def put_with_context(self, key: Text, value: Text, context: bytes) -> bytes:
        return await self._ask(_put_with_context_op(key, value, context))

    async def close(self) -> None:
        self._close()

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _ask(self, operation: Op[Answer]) -> Answer:
        request = operation._request()
        await self._run(_Call, [request])
        answer: Answer = request.conclude(request.result())
        return answer

    async def _ask_many(self, operations: Iterable[Op[Answer]]) -> List[Answer]:
        return (await self._run(_Call, _requests(operations))).results()

    async def _run(self, kind: Callable[..., _AnyCall], work: List[Any]) -> _AnyCall:
        # Importing it takes longer than all the rest of this module, which blocking programs should not pay for.
        import asyncio

        loop = asyncio.get_running_loop()
        engine: Optional[_Engine] = getattr(self._per_thread, "engine", None)
        if engine is None or engine.loop is not loop or not engine.channel.is_usable(self._servers[0].family):
            engine = self._per_thread.engine = _Engine(self._take_channel(), loop)
        engine.users += 1
        try:
            return await engine.run(kind, self, work)
        finally:
            engine.users -= 1
            if not engine.users:
                engine.stop()
                self._put_channel(engine.channel)


class _Engine:
    """Runs the concurrent calls of a client in one event loop, on one channel and within one window.

    It reads the socket and passes each reply to the call that sent its ID. It stops with its last call, so an idle
    client holds nothing of the loop.
    """

    def __init__(self, channel: "_Channel", loop: Any) -> None:
        self.channel, self.loop, self.thread = channel, loop, threading.get_ident()
        # All calls, those that may run, and the futures of the others in the order of their deadlines.
        self.users = self.running = 0
        self.queue: Deque[Any] = collections.deque()
        # The IDs that each running call has sent, and the reverse.
        self.calls: Dict[_Call, List[bytes]] = {}
        self.owners: Dict[bytes, _Call] = {}
        # The future that each waiting call awaits.
        self.sleepers: Dict[_Call, Any] = {}
        # An ordered set of the calls that wait for the window, and the one whose turn it is.
        self.blocked: Dict[_Call, None] = {}
        self.sender: Optional[_Call] = None
        loop.add_reader(channel.socket.fileno(), self.on_readable)

    def stop(self) -> None:
        loop, self.loop = self.loop, None
        loop.remove_reader(self.channel.socket.fileno())

    async def run(self, kind: Callable[..., _AnyCall], client: _BaseClient, work: List[Any]) -> _AnyCall:
        queued_at = time.monotonic()
        if self.running < _ASYNC_CALLS_MAX:
            self.running += 1
        else:
            await self.wait_in_queue()
        try:
            call = kind(client, self.channel, work)
            self.attach(call)
            try:
                call.backdate(queued_at)
                while call.unfinished:
                    timeout = call.advance()
                    self.unblock()
                    if call.unfinished:
                        await self.wait(call, timeout)
                        if call.streams is not None:
                            call.streams.poll()
            finally:
                self.detach(call)
            return call
        finally:
            self.admit_next()

    async def wait_in_queue(self) -> None:
        admitted = self.loop.create_future()
        self.queue.append(admitted)
        try:
            await admitted
        except BaseException:
            if admitted.done() and not admitted.cancelled():
                self.admit_next()
            raise

    def admit_next(self) -> None:
        while self.queue and not self.loop.is_closed():
            admitted = self.queue.popleft()
            if not admitted.done():
                admitted.set_result(None)
                return
        self.running -= 1

    def attach(self, call: "_Call") -> None:
        sessions = self.channel.spare_sessions
        call.engine, call.session = self, sessions.pop() if sessions else _Session()
        if len(call.requests) == 1:
            call.reply_bytes = call.reply_bytes or self.channel.reply_bytes
        self.calls[call] = []

    def detach(self, call: "_Call") -> None:
        for id in self.calls.pop(call):
            self.owners.pop(id, None)
        self.blocked.pop(call, None)
        self.channel.spare_sessions.append(call.session)
        if not call.has_write:
            self.channel.reply_bytes = max(call.reply_bytes, self.channel.reply_bytes * 15 // 16)
        call.end()
        if not self.loop.is_closed():
            self.unblock()

    def claim(self, call: "_Call", id: bytes) -> None:
        self.owners[id] = call
        self.calls[call].append(id)

    def may_send(self, call: "_Call") -> bool:
        """Whether a call may start a flight now. If not, it gets in line."""
        if self.has_room() and (not self.blocked or call is self.sender):
            return True
        self.blocked[call] = None
        # Its retry schedule does not run while it waits.
        call.patience = call.full_patience()
        return False

    def has_room(self) -> bool:
        # The kernel's bookkeeping takes the other half.
        return self.channel.in_flight_bytes < self.channel.buffer_bytes // 2

    def unblock(self) -> None:
        while self.blocked and self.has_room():
            call = self.sender = next(iter(self.blocked))
            del self.blocked[call]
            sleeper = self.sleepers.get(call)
            is_wanted = not call.client._is_closed and not (sleeper is not None and sleeper.cancelled())
            if is_wanted and call.unfinished and time.monotonic() < call.deadline:
                call.transmit()
            self.wake(call)
        self.sender = None

    def on_readable(self) -> None:
        for _ in range(_DRAIN_MAX):
            received = self.channel.receive(0.0)
            if received is None:
                break
            reply = self.channel.decode(*received)
            if reply is None or not self.calls:
                continue
            # The pieces of a long reply have the other magic number, and any call can take the reply to a probe.
            call = self.owners.get(reply.id) or self.owners.get(_read_id_of(reply.id)) or next(iter(self.calls))
            call.on_reply(reply, received[1])
            self.wake(call)
            if self.users == 1 and not call.unfinished:
                break

    async def wait(self, call: "_Call", timeout: float) -> None:
        loop, interests = self.loop, call.streams.interests() if call.streams else {}
        woken = self.sleepers[call] = loop.create_future()
        timer = loop.call_later(timeout, self.wake, call)
        try:
            for descriptor, events in interests.items():
                loop.add_reader(descriptor, self.wake, call)
                if events & selectors.EVENT_WRITE:
                    loop.add_writer(descriptor, self.wake, call)
            await woken
        finally:
            del self.sleepers[call]
            timer.cancel()
            for descriptor, events in interests.items():
                loop.remove_reader(descriptor)
                if events & selectors.EVENT_WRITE:
                    loop.remove_writer(descriptor)

    def wake(self, call: "_Call") -> None:
        woken = self.sleepers.get(call)
        if woken is not None and not woken.done():
            woken.set_result(None)

    def wake_from_any_thread(self, call: "_Call") -> None:
        # The loop may have been closed with this call pending.
        with contextlib.suppress(RuntimeError):
            if self.thread == threading.get_ident():
                self.wake(call)
            else:
                self.loop.call_soon_threadsafe(self.wake, call)


class _RoundTrips:
    """Estimates a timeout from round-trip times, as TCP does. Racing threads may lose a sample."""

    def __init__(self, timeout: float) -> None:
        self.timeout = timeout
        self.mean = self.deviation = 0.0

    def add(self, seconds: float) -> None:
        mean = self.mean or seconds
        self.deviation += (abs(seconds - mean) - self.deviation) / 4
        self.mean = mean + (seconds - mean) / 8
        self.timeout = 1.25 * self.mean + 4 * self.deviation

    def back_off(self, seconds: float) -> None:
        """Notes a reply that may belong to any attempt. The timeout covers it until the next sample."""
        self.timeout = max(self.timeout, 1.25 * seconds)


@functools.lru_cache(maxsize=256)
def _schedule(timeout_centiseconds: int, deadline: float) -> Tuple[float, ...]:
    """The timeouts of all attempts. They last as long as WAITS, or beyond the deadline."""
    timeout, share = min(timeout_centiseconds / 100, _RTT_TIMEOUT_MAX), deadline * _ATTEMPT_SHARE
    first = max(min(_FIRST_WAIT_MIN, share), min(timeout, deadline * _SLOW_ATTEMPT_SHARE))
    waits, wait = [first, min(max(timeout, _WAIT_MIN), share)], first
    while sum(waits) < min(sum(WAITS), 2 * deadline):
        waits.append(min(wait, share, _WAIT_MAX))
        wait *= 2
    waits[-1] -= max(sum(waits) - sum(WAITS), 0.0)
    return tuple(waits)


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
    """A socket with its session and its cookies. One call or engine uses it at a time, so no counter is shared."""

    # The most that `send` adds to a datagram.
    overhead_bytes = _SEAL_BYTES

    def __init__(self, family: int, client_key: Optional[bytes], open_nodes: Set[Any]) -> None:
        self.process = _process()
        self.family = family
        self.session = _Session()
        self.client_key, self.open_nodes = client_key, open_nodes
        # The payload of a hello; empty without a key.
        self.hello = b"" if client_key is None else _payload(_HELLO, None, _SEALING_KIND + _key_id(client_key))
        self.grants: Dict[Any, _Grant] = {}
        self.seen_cookies: Deque[bytes] = collections.deque(maxlen=_SEEN_COOKIES_MAX)
        # For an engine: the sessions of ended calls, the cost of all flights, and a decaying maximum of reply sizes.
        self.spare_sessions: List[_Session] = []
        self.in_flight_bytes = self.reply_bytes = 0
        # Requests that no call waits for. Whichever call has this channel reads their replies.
        self.probes: Dict[bytes, _Server] = {}
        self.download: Optional[_Download] = None
        # When the last call ended, and when one last began after a gap in which nothing read the socket.
        self.paused_at = self.resumed_at = -math.inf
        self.open()

    def open(self) -> None:
        # It is not connected, because any member may reply.
        self.socket = socket.socket(self.family, socket.SOCK_DGRAM)
        if self.family == socket.AF_INET6:
            with contextlib.suppress(OSError):
                self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            for size in _SOCKET_BUFFER_BYTES:
                with contextlib.suppress(OSError):
                    self.socket.setsockopt(socket.SOL_SOCKET, option, size)
                    break
        self.socket.bind(("", 0))
        self.socket.settimeout(0.0)
        self.buffer_bytes = self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
        # The kernel's bookkeeping can take three times as much of the buffer as the data.
        self.window_bytes = min(self.buffer_bytes // 4, _WINDOW_BYTES_MAX)

    def close(self) -> None:
        self.socket.close()

    def is_usable(self, family: int) -> bool:
        # A forked process must not read its parent's replies, or repeat its IDs and counters.
        return self.process == _process() and self.family == family

    def receive(self, timeout: float) -> Optional[Tuple[bytes, Any]]:
        """The next datagram and its sender; None if none arrives in time."""
        if timeout != self.socket.gettimeout():
            self.socket.settimeout(timeout)
        try:
            return self.socket.recvfrom(_DATAGRAM_BYTES_MAX)
        except OSError as error:
            if _is_interrupt(error):
                raise
            # A timeout, or Windows reports an ICMP error.
            return None

    def send(self, datagram: bytes, server: _Server, now: float) -> None:
        """Sends a datagram, sealed if the server has issued a cookie."""
        if server.family != self.family:
            # A name has moved to the other family. The next call opens a socket for it.
            raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
        self.socket.sendto(self.encode(datagram, server, now), server.address)

    def current(self, address: Any, now: float) -> Optional["_Grant"]:
        grant = self.grants.get(address)
        return grant if grant is not None and now - grant.received_at < _COOKIE_USED_FOR else None

    def needs_hello(self, address: Any, now: float) -> bool:
        """Whether a client with a key must hold its requests back, because the node might refuse plaintext."""
        grant = self.grants.get(address)
        if grant is not None and now - grant.received_at < _COOKIE_USED_FOR and grant.counter < _COUNTER_MAX:
            return False
        self.grants.pop(address, None)
        return address not in self.open_nodes

    def forget(self, address: Any) -> None:
        """Starts over with a node that has refused this client."""
        self.grants.pop(address, None)
        self.open_nodes.discard(address)

    def encode(self, datagram: bytes, server: _Server, now: float) -> bytes:
        grant = self.grants.get(server.address)
        if grant is not None and now - grant.received_at < _COOKIE_USED_FOR:
            grant.counter += 1
            # The caller may have read the clock before the cookie arrived.
            age_ms = max(int((now - grant.received_at) * 1000), 0)
            datagram = _seal(grant.key, grant.counter, age_ms, grant.cookie, datagram)
        return datagram

    def decode(self, datagram: bytes, sender: Any) -> Optional["_Reply"]:
        if len(datagram) == _ID_BYTES + 1 and datagram.startswith(_SEAL_MAGIC):
            # "Unknown command" from a node without access control.
            self.grants.pop(sender, None)
            return None
        return _decode_reply(datagram, _sender_name(sender))

    def accept(self, refusal: "_Reply", server: _Server, now: float) -> bool:
        """Keeps the cookie of a refusal if this client has the proof that it asks for. Returns whether to resend."""
        key = self.client_key if refusal.status == _CLIENT_KEY_REQUIRED else None
        cookie = refusal.value or b""
        if len(cookie) != _COOKIE_BYTES or (key is None and refusal.status != _SOURCE_UNVERIFIED):
            return False
        self.open_nodes.discard(server.address)
        # A duplicated refusal must not reset the counter.
        if self.current(server.address, now) is None or cookie not in self.seen_cookies:
            self.seen_cookies.append(cookie)
            self.grants[server.address] = _Grant(cookie, key, now)
        return True


class _Grant:
    """A node's cookie, and the key to seal with if the node asked for one."""

    def __init__(self, cookie: bytes, key: Optional[bytes], received_at: float) -> None:
        self.cookie, self.key, self.received_at = cookie, key, received_at
        self.counter = 0


class _EncryptedChannel(_Channel):
    """A channel that sends only hellos and ciphertext. Its grants are the current encrypted sessions."""

    overhead_bytes = _ENCRYPTION_BYTES

    def __init__(self, family: int, secret: "_Secret") -> None:
        super().__init__(family, None, set())
        self.secret, self.hello = secret, _payload(_HELLO, None, _CLIENT_KIND + secret.key_id)
        # By session ID, oldest first: the last two sessions of each node, whose replies are accepted.
        self.sessions: Dict[bytes, _EncryptedSession] = {}

    def current(self, address: Any, now: float) -> Optional["_EncryptedSession"]:
        session = self.grants.get(address)
        return session if isinstance(session, _EncryptedSession) and session.is_usable(now) else None

    def forget(self, address: Any) -> None:
        """Keeps the session, which only a reset ends."""

    def encode(self, datagram: bytes, server: _Server, now: float) -> bytes:
        session = self.current(server.address, now)
        if session is None:
            # The hello has the request's ID, so its refusal answers a probe or restarts a download.
            return _envelope(datagram[2 : 2 + _ID_BYTES], self.hello)
        return session.encrypt(datagram, now)

    def decode(self, datagram: bytes, sender: Any) -> Optional["_Reply"]:
        """Returns an authentic reply, or a refusal. Those are the only plaintext that is accepted."""
        if datagram.startswith(_SEAL_MAGIC):
            kind, session, code = datagram[7:8], self.sessions.get(datagram[8:16]), datagram[16:17]
            if session is not None and kind == _REPLY_KIND:
                plaintext = session.decrypt(datagram)
                reply = None if plaintext is None else _decode_reply(plaintext, _sender_name(sender))
                return _AuthenticRefusal(*reply) if reply is not None and reply.status in _REFUSALS else reply
            # The code 0x2a marks a reflected request. Any other marks a reset, which a refusal may follow.
            if session is None or kind != _CLIENT_KIND or code in (b"", b"\x2a"):
                return None
            if self.grants.get(session.address) is session:
                del self.grants[session.address]
            datagram = datagram[17:] if code[0] == _ENCRYPTION_REQUIRED else b""
        reply = _decode_reply(datagram, _sender_name(sender))
        if reply is not None and reply.status in (Status.UNKNOWN_COMMAND, _SOURCE_UNVERIFIED, _CLIENT_KEY_REQUIRED):
            # An older node answers a hello like this.
            return None if self.current(sender, time.monotonic()) else reply._replace(status=_CANNOT_ENCRYPT)
        return reply if reply is not None and reply.status in _REFUSALS else None

    def accept(self, refusal: "_Reply", server: _Server, now: float) -> bool:
        cookie = refusal.value or b""
        if refusal.status != _ENCRYPTION_REQUIRED or len(cookie) != _COOKIE_BYTES:
            return False
        if self.current(server.address, now) is None:
            earlier = [old for old in self.sessions.values() if old.address == server.address]
            # A node that has left would otherwise keep its sessions for ever.
            expired = [old for old in self.sessions.values() if old.received_at + 3 * _COOKIE_USED_FOR < now]
            for old in earlier[:-1] + expired:
                self.sessions.pop(old.id, None)
            session = _EncryptedSession(self.secret, cookie, server.address, now)
            self.sessions[session.id] = session
            self.grants[server.address] = session
        return True


class _EncryptedSession(_Grant):
    """The keys for one cookie. They derive from new random bytes too, so a replayed cookie repeats no key."""

    def __init__(self, secret: "_Secret", cookie: bytes, address: Any, now: float) -> None:
        super().__init__(cookie, None, now)
        unique = os.urandom(16)
        self.id, self.address = unique[:8], address
        self.prefix = _SEAL_MAGIC + _CLIENT_KIND + self.id + b"\x2a" + unique[8:] + cookie
        self.requests, self.replies = _Cipher(secret, b"request" + self.prefix), _Cipher(secret, b"reply" + self.prefix)

    def is_usable(self, now: float) -> bool:
        is_current = now - self.received_at < _COOKIE_USED_FOR and self.counter < _COUNTER_MAX
        return is_current and not self.requests.is_inherited()

    def encrypt(self, request: bytes, now: float) -> bytes:
        # The counter steps first, so an interrupt can skip a nonce but not repeat one.
        self.counter += 1
        header = self.prefix + struct.pack(">II", self.counter, max(int((now - self.received_at) * 1000), 0))
        return header + self.requests.encrypt(self.counter, header, request)

    def decrypt(self, reply: bytes) -> Optional[bytes]:
        return self.replies.decrypt(int.from_bytes(reply[17:21], "big"), reply[:21], reply[21:])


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


class _AuthenticRefusal(_Reply):
    """A refusal that arrived encrypted."""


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
    # An earlier flight carried its bytes and was not refused, so a refusal now does not tell its outcome.
    is_in_doubt = False
    # The server that did not answer its last batch.
    silent_batch_server: Optional[_Server] = None
    batch_timeouts = 0
    first_sent_at = 0.0
    # The replica to try first.
    route: Optional[_Server] = None
    # It is an item write that exceeds a datagram, so it travels in a batch in pieces even when alone.
    needs_pieces = False
    # The ID of such a batch that has just timed out. The retry reuses it, so that a late refusal counts.
    batch_id = b""
    is_streamed = False
    # Attempts on streams, and those of them that are known not to have been executed.
    streamed = too_late = 0
    # It travels in IP fragments, because neither pieces nor a stream can carry it.
    has_fallen_back = False
    # It was resent early because the server list changed.
    was_redirected = False
    # It is a read that has changed its command or transport.
    was_restarted = False

    def __init__(self, command: int, key: bytes, value: Optional[bytes], conclude: Callable[[_Reply], Any]) -> None:
        self.command, self.key, self.value, self.conclude = command, key, value, conclude
        if command == _ITEM and value:
            self.is_write = value[0] != _GET_VERB
        else:
            self.is_write = command not in (_GET, _GET_SIBLINGS, _SCAN)

    def item_value_bytes(self) -> int:
        return len(self.value or b"") - _ITEM_REQUEST.size - len(self.key)

    def server(self) -> _Server:
        return self.servers[self.turn % len(self.servers)]

    def result(self) -> _Reply:
        if isinstance(self.answer, _Reply):
            return self.answer
        assert self.answer is not None, "the call has ended"
        # Many requests can share one error, whose traceback must not grow with each.
        raise self.answer.with_traceback(None)


class _Flight:
    """One attempt: a datagram, or its pieces, awaiting replies. It is retried as a batch if it has several requests."""

    # The servers that got a hello in its place, and the last one that got its own bytes.
    held_for: Tuple[_Server, ...] = ()
    left_to: Optional[_Server] = None
    # A copy before the last one may have been executed.
    is_in_doubt = False
    # The code and sender of a plaintext refusal, which counts if a resend draws it again.
    refusal: Optional[Tuple[int, _Server]] = None
    # When the missing pieces of its reply count as lost.
    pieces_due_at = math.inf

    def __init__(self, id: bytes, requests: List[_Request], server: _Server, wait: float) -> None:
        self.id, self.requests, self.server, self.wait = id, requests, server, wait
        self.datagrams: List[bytes] = []
        # The value of a batch in pieces; empty for any other flight.
        self.pieced = b""
        self.cost = 0
        self.send_by = math.inf
        self.is_batch = 1 < len(requests)
        self.unanswered = len(requests)
        self.challenges = 0
        self.sent_at = 0.0


class _Call:
    """Runs requests through a sliding window.

    A request waits in the queue, leaves in a flight, and returns to the front of the queue if that times out. Replies
    are matched by the request's own ID, so a late one still counts.

    Both clients drive it alike: `advance`, wait for replies and handle them, and at last `end`.
    """

    # The engine that reads its channel, if that is shared.
    engine: Optional[_Engine] = None
    # The current limit of unanswered requests.
    pending_max = _PENDING_MAX
    # The server and first sending time of each unanswered hello, by ID. This table is replaced, not changed in place.
    hellos: Mapping[bytes, Tuple[_Server, float]] = {}
    # The last refusal, for the message of a timeout.
    last_refusal: Optional[Refused] = None

    def __init__(self, client: _BaseClient, channel: _Channel, requests: List[_Request]) -> None:
        self.client, self.channel, self.requests = client, channel, requests
        self.session, self.has_write = channel.session, False
        self.streams: Optional[_Streams] = None
        self.pieces: Dict[Tuple[int, int], Dict[int, bytes]] = {}
        self.unfinished = len(requests)
        self.queue: Deque[_Request] = collections.deque()
        # Requests with an ID and no answer; and all writes with an ID, from the oldest of those on.
        self.pending: Dict[bytes, _Request] = {}
        self.unacknowledged: Deque[_Request] = collections.deque()
        self.flights: Dict[bytes, _Flight] = {}
        # Requests that wait for an overloaded server, and until when.
        self.paused: Dict[_Request, float] = {}
        # Servers that have missed a retry as well.
        self.unresponsive: Set[Any] = set()
        # The client's list as this call last saw it.
        self.servers = client._servers
        # The longest datagram that needs no IP fragments; 0 on loopback, where any will do.
        self.packet_bytes = client._datagram_bytes
        for server in self.servers:
            if not server.is_loopback:
                self.packet_bytes = client._datagram_bytes or _NETWORK_DATAGRAM_BYTES
                break
        # The list has names, and nothing was answered since the last timeout.
        self.is_stalled = False
        self.in_flight_bytes = 0
        self.window_bytes = channel.window_bytes
        # A decaying maximum of the size of a reply; 0 while it is unknown.
        self.reply_bytes = 0
        self.has_batch_reply = False
        self.overloaded_server = ""
        self.send_error: Optional[OSError] = None
        # No flight or pause ends before this.
        self.timer = math.inf
        self.answered_at = time.monotonic()
        self.deadline = self.answered_at + client._deadline
        if channel.paused_at + _PAUSE < self.answered_at and not channel.in_flight_bytes:
            channel.resumed_at = self.answered_at
        # The time for one batch and one retry schedule. A lone request ends by itself.
        self.patience = self.full_patience() if 1 < len(requests) else math.inf
        if len(requests) == 1 and not requests[0].is_write:
            self.queue.append(requests[0])
        elif requests:
            self.enqueue(requests)
        self.waits = client._current_waits(self.has_write)
        if client._router is not None:
            client._router.route(self)

    def full_patience(self) -> float:
        return self.client._waits[0] + sum(self.client._waits)

    def enqueue(self, requests: List[_Request]) -> None:
        """Queues the first request of each key that is written, and all others. Selects the transport of writes."""
        writes = [request for request in requests if request.is_write]
        self.has_write = bool(writes)
        written = {request.key for request in writes}
        last: Dict[bytes, _Request] = {}
        for request in requests:
            if request.key in last and request.key in written:
                last[request.key].successor = request
            else:
                self.queue.append(request)
            last[request.key] = request
        if len(writes) == len(requests):
            self.reply_bytes = _REPLY_OVERHEAD_BYTES
        room = (self.packet_bytes or math.inf) - self.channel.overhead_bytes - _ITEM_OVERHEAD_BYTES
        for request in writes:
            if request.command == _ITEM:
                if room < len(request.value or b""):
                    request.needs_pieces = request.item_value_bytes() <= _PIECED_VALUE_BYTES_MAX
                    request.is_streamed = not request.needs_pieces
                if ITEM_VALUE_BYTES_MAX < request.item_value_bytes():
                    request.is_streamed = True
                    streams = self.use_streams()
                    streams.unchecked_bytes = max(streams.unchecked_bytes, request.item_value_bytes())

    def use_streams(self) -> "_Streams":
        if self.streams is None:
            self.streams, self.patience = _Streams(self), self.full_patience()
        return self.streams

    def backdate(self, queued_at: float) -> None:
        """Counts the time for which the call waited to start, so that a long queue fails together in an outage."""
        self.deadline = queued_at + self.client._deadline
        if max(queued_at, self.client._answered_at) + self.full_patience() < self.answered_at:
            self.abandon(TimedOut("no server replied to earlier calls for %g s" % self.full_patience()))

    def advance(self) -> float:
        """Runs the timers and sends what it can. Returns the seconds until it must be called again."""
        client, now = self.client, time.monotonic()
        if client._is_closed:
            raise Closed("the client is closed")
        if self.timer <= now or self.deadline <= now or self.answered_at + self.patience <= now:
            # Replies that have already arrived are read before any timer runs, in case this process was paused.
            self.poll()
            if self.deadline <= now:
                self.abandon(TimedOut("no reply within the deadline of %g s%s" % (client._deadline, self.cause())))
            elif self.answered_at + self.patience <= now:
                self.abandon(self.outage())
            if not self.unfinished:
                return 0.0
            self.on_timer(now)
        if self.servers is not client._servers:
            self.on_new_servers()
        if self.is_stalled:
            client._refresh(now)
        if client._silent and client._is_adaptive and client._probe_from <= now:
            self.probe(now)
        if client._distances.round_at <= now:
            for server in client._distances.start_round(now, self.servers + client._members()):
                self.send_probe(client._distances.new_probe(time.monotonic(), server), server, now)
        if self.streams is None or not self.streams.unchecked_bytes:
            self.transmit()
        if self.streams is not None and self.streams.pool.run(self.streams.advance):
            return 0.0
        timeout = min(self.timer, self.deadline, self.answered_at + self.patience) - time.monotonic()
        return _POLL_INTERVAL if _POLL_INTERVAL < timeout else max(timeout, 0.001)

    def poll(self) -> None:
        """Handles what the sockets have, without waiting."""
        if self.engine is not None:
            self.engine.on_readable()
        else:
            for _ in range(_DRAIN_MAX):
                if not self.unfinished or not self.receive(0.0):
                    break
        if self.streams is not None:
            self.streams.poll()

    def end(self) -> None:
        """Gives back its share of the streams and the channel, also after an interrupt."""
        self.channel.in_flight_bytes -= self.in_flight_bytes
        self.channel.paused_at = self.answered_at
        if self.streams is not None:
            self.streams.end()
            self.streams = None

    def conclude(self) -> Tuple[List[Any], Dict[int, VioletError]]:
        """The results and errors, as in SomeFailed."""
        results: List[Any] = []
        errors: Dict[int, VioletError] = {}
        for place, request in enumerate(self.requests):
            try:
                results.append(request.conclude(request.result()))
            except VioletError as error:
                results.append(None)
                errors[place] = error
        return results, errors

    def results(self) -> List[Any]:
        results, errors = self.conclude()
        if errors:
            raise SomeFailed(results, errors)
        return results

    def results_or_errors(self) -> List[Any]:
        results, errors = self.conclude()
        return [errors.get(place, result) for place, result in enumerate(results)]

    def probe(self, now: float) -> None:
        """Asks silent servers whether they are alive, without waiting for them."""
        client = self.client
        client._probe_from = now + _PROBE_INTERVAL
        silent = [server for server in {*self.servers, *client._members()} if server.address in client._silent]
        # Late replies to the previous round still count, so a server keeps its ID.
        ids = {server: id for id, server in self.channel.probes.items()}
        chosen = random.sample(silent, min(len(silent), _PROBES_MAX))
        self.channel.probes = {ids.get(server) or os.urandom(_ID_BYTES): server for server in chosen}
        for id, server in self.channel.probes.items():
            self.send_probe(id, server, now)

    def send_probe(self, id: bytes, server: _Server, now: float) -> None:
        with contextlib.suppress(OSError):
            self.channel.send(_envelope(id, _payload(_IS_ALIVE)), server, now)

    def on_new_servers(self) -> None:
        """Moves pending requests to the new list. Those that wait for a removed or silent server are resent now."""
        old, self.servers = {server.address for server in self.servers}, self.client._servers
        new = {server.address for server in self.servers}
        for address in old - new:
            self.client._silent.pop(address, None)
            self.channel.grants.pop(address, None)
        turns = self.client._turns()
        for request in reversed(list(self.pending.values())):
            request.servers, request.turn, request.silent_batch_server = turns, 0, None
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
            elif not first.id and self.pending and not self.has_room():
                return
            elif first.needs_pieces and time.monotonic() < self.client._pieces_from:
                # Nodes deduplicate by a request's bytes, so one that may have executed must not move to a stream.
                first.needs_pieces, first.is_streamed = False, first.sent == 0
                first.has_fallen_back = first.is_alone = not first.is_streamed
            elif first.is_streamed:
                self.start(self.queue.popleft())
                self.use_streams().add(first)
            elif self.engine is None or self.engine.may_send(self):
                self.launch(self.select())
            else:
                return

    def has_room(self) -> bool:
        """Whether a whole batch of new requests may start. Starting fewer would shrink the batches."""
        pending_max = self.pending_max if self.has_batch_reply else min(self.pending_max, _FIRST_PENDING_MAX)
        return _BATCH_REQUESTS_MAX <= min(pending_max - len(self.pending), _LAG_MAX - len(self.unacknowledged))

    def select(self) -> List[_Request]:
        """Takes the requests for one flight off the queue, and chooses their server."""
        first = self.queue.popleft()
        has_room = bool(self.queue) and self.has_room()
        self.start(first)
        first.servers = first.servers or self.turns(first.route)
        if first.turn:
            first.servers = self.client._with_learned(first.servers)
        if self.unresponsive:
            for turn in range(first.turn, first.turn + len(first.servers)):
                if first.servers[turn % len(first.servers)].address not in self.unresponsive:
                    first.turn = turn
                    break
        selected, now = [first], time.monotonic()
        if not self.queue or not self.is_batchable(first, now) or now < self.client._batches_from:
            return selected
        room = self.batch_bytes_max(first.server(), is_retry=0 < first.batch_timeouts) - 2 - len(first.datagram)
        count_max = self.batch_requests_max()
        while self.queue and len(selected) < count_max:
            request = self.queue[0]
            if request.answer is not None or not self.is_batchable(request, now) or not (request.id or has_room):
                break
            if request.route is not first.route or request.batch_timeouts != first.batch_timeouts:
                break
            self.start(request)
            room -= 2 + len(request.datagram)
            if room < 0:
                break
            request.servers, request.turn = first.servers, first.turn
            selected.append(self.queue.popleft())
        return selected

    def turns(self, route: Optional[_Server]) -> List[_Server]:
        """The servers to try. All listed ones follow a replica, so an unreachable replica fails no request."""
        turns = self.client._turns()
        if route is None or route.address in self.client._silent:
            return turns
        return [route] + [server for server in turns if server.address != route.address]

    def is_batchable(self, request: _Request, now: float) -> bool:
        if request.is_alone or request.is_streamed or request.send_by < now:
            return False
        return request.command != _ITEM or self.client._item_batches_from <= now

    def batch_requests_max(self) -> int:
        return min(_BATCH_REQUESTS_MAX, min(_BATCH_BYTES_MAX, self.window_bytes) // max(self.reply_bytes, 1))

    def batch_bytes_max(self, server: _Server, is_retry: bool) -> int:
        """The longest value of a batch. A lost piece delays all its requests, so after a timeout it fits a datagram."""
        limit = self.datagram_bytes(server)
        room, pieces_from = self.room(limit), max(self.client._pieces_from, self.client._lossy.get(server.address, 0.0))
        if is_retry or limit != self.packet_bytes or time.monotonic() < pieces_from:
            return room
        return max(room, min(_PIECES_MAX * room, _PIECED_BATCH_BYTES_MAX))

    def room(self, datagram_bytes: int) -> int:
        """The bytes of entries in a batch or a piece. The seal is always allowed for, because a refusal may add it."""
        return datagram_bytes - self.channel.overhead_bytes - _BATCH_OVERHEAD_BYTES

    def datagram_bytes(self, server: _Server) -> int:
        default = _LOOPBACK_DATAGRAM_BYTES if server.is_loopback else _NETWORK_DATAGRAM_BYTES
        return self.client._datagram_bytes or default

    def start(self, request: _Request) -> None:
        """Gives a request its ID, unless it has one."""
        if request.id:
            return
        if request.is_write:
            self.identify(request, self.session.next_id(len(self.unacknowledged)))
            self.unacknowledged.append(request)
        else:
            self.identify(request, os.urandom(_ID_BYTES) if request.command == _GET_SIBLINGS else self.read_id())

    def read_id(self) -> bytes:
        return _limited_id(_READ_MAGIC, self.packet_bytes) if self.packet_bytes else os.urandom(_ID_BYTES)

    def identify(self, request: _Request, id: bytes) -> None:
        self.pending.pop(request.id, None)
        self.pending[id] = request
        request.id = id
        if not request.is_streamed:
            # An item's key, or a scan's prefix, is inside the value field.
            key = None if request.command == _ITEM else _SCAN_REPORT_KEY if request.command == _SCAN else request.key
            request.datagram = _envelope(id, _payload(request.command, key, request.value))

    def wait(self, attempt: int) -> float:
        return self.waits[attempt] if attempt < len(self.waits) else self.waits[-1]

    def launch(self, requests: List[_Request]) -> None:
        first = requests[0]
        flight, now = _Flight(first.id, requests, first.server(), self.wait(first.timeouts)), time.monotonic()
        if flight.is_batch or first.needs_pieces:
            self.pack(flight, _batch_value(requests), first.batch_id)
            first.batch_id = b""
        else:
            flight.datagrams = [first.datagram]
        if flight.is_batch and first.batch_timeouts:
            # A batch skips the second attempt, which is there for NAT.
            flight.wait = self.wait(first.batch_timeouts + 1)
        for request in requests:
            request.flight = flight
            request.sent += 1
            if request.sent == 1:
                request.first_sent_at = now
            if request.is_write:
                request.send_by = request.first_sent_at + _RESEND_AGE_MAX
                flight.send_by = min(flight.send_by, request.send_by)
        self.dispatch(flight)
        if first.timeouts:
            self.send_copies(flight, first)

    def pack(self, flight: _Flight, value: bytes, id: bytes = b"") -> None:
        """Gives a flight the datagrams of a batch, under a new ID by default."""
        limit = self.datagram_bytes(flight.server)
        flight.id = id or _limited_id(_SPLIT_MAGIC, limit)
        if flight.is_batch and len(value) <= self.room(limit):
            flight.datagrams = [_batch_datagram(flight.id, value)]
        else:
            flight.pieced, flight.datagrams = value, _piece_datagrams(flight.id, value, self.room(self.packet_bytes))

    def dispatch(self, flight: _Flight) -> None:
        """Charges a new flight to the window, and sends it."""
        reply_bytes = min(flight.unanswered * (self.reply_bytes or VALUE_BYTES_MAX), _BATCH_BYTES_MAX)
        count = len(flight.datagrams)
        flight.cost = max(count * len(flight.datagrams[0]), reply_bytes) + count * _DATAGRAM_OVERHEAD_BYTES
        self.in_flight_bytes += flight.cost
        self.channel.in_flight_bytes += flight.cost
        self.flights[flight.id] = flight
        self.send(flight, flight.server)

    def send_copies(self, flight: _Flight, first: _Request) -> None:
        # The previous server got the request only once. It relays the reply to a second copy, which gets through NAT.
        if 2 < first.timeouts and 0 < first.turn and 1 < len(first.servers) and first.flight is flight:
            self.send(flight, first.servers[(first.turn - 1) % len(first.servers)])
        # A schedule of two attempts would otherwise never reach a second server, and a slow path too late.
        is_slow = self.client._is_adaptive and self.client._deadline * _ATTEMPT_SHARE < self.waits[0]
        is_hurried = len(self.waits) == 2 or is_slow
        if is_hurried and first.timeouts == 1 and 1 < len(first.servers) and first.flight is flight:
            first.turn += 1
            self.send(flight, first.server())

    def send(self, flight: _Flight, server: _Server) -> None:
        """Sends a flight's datagrams unless it has a write that is too old, and starts its timer."""
        flight.sent_at = now = time.monotonic()
        if now + flight.wait < self.timer:
            self.timer = now + flight.wait
        if self.engine is not None:
            self.engine.claim(self, flight.id)
        try:
            if flight.send_by < now:
                return
            if self.channel.hello and self.channel.needs_hello(server.address, now):
                return self.send_hello(flight, server, now)
            if flight.left_to is not None and flight.left_to != server:
                flight.is_in_doubt = True
            for datagram in flight.datagrams:
                self.channel.send(datagram, server, now)
                flight.left_to = server
        except OSError as error:
            if _is_interrupt(error):
                raise
            if error.errno != errno.EMSGSIZE:
                # Treat it as packet loss: the next attempt may succeed.
                self.send_error = error
            elif flight.is_batch:
                self.requeue(self.remaining(flight), is_alone=True)
            else:
                why = "cannot send %d bytes to %s: %s" % (len(flight.datagrams[0]), server, error.strerror)
                self.finish(flight.requests[0], VioletError(why))

    def send_hello(self, flight: _Flight, server: _Server, now: float) -> None:
        """Sends a hello in place of a flight. Those to one server share an ID, so that a late answer counts."""
        id = next((id for id, (asked, _) in self.hellos.items() if asked == server), None)
        if id is None:
            id = os.urandom(_ID_BYTES)
            self.hellos = {**self.hellos, id: (server, now)}
            if self.engine is not None:
                self.engine.claim(self, id)
        flight.held_for += (server,)
        self.channel.send(_envelope(id, self.channel.hello), server, now)

    def resend(self, flight: _Flight, server: _Server) -> None:
        """Repeats a refused flight within the same attempt."""
        if flight.pieced:
            # Each piece is refused. A new ID makes this call ignore the other refusals.
            del self.flights[flight.id]
            self.pack(flight, flight.pieced)
            self.flights[flight.id] = flight
        self.send(flight, server)

    def receive(self, timeout: float) -> bool:
        """Handles one datagram. Returns False if none arrived in time."""
        received = self.channel.receive(timeout)
        if received is None:
            return False
        datagram, sender = received
        reply = self.channel.decode(datagram, sender)
        if reply is not None:
            self.on_reply(reply, sender)
        return True

    def on_reply(self, reply: _Reply, sender: Any) -> None:
        flight, request = self.flights.get(reply.id), self.pending.get(reply.id)
        if flight is None and self.on_background_reply(reply):
            return
        if flight is not None and flight.is_batch:
            self.client._round_trips.add(time.monotonic() - flight.sent_at)
            self.client._distances.on_answer(flight.server, flight.sent_at, flight.send_by < math.inf, True)
        if self.client._silent or self.unresponsive:
            self.on_sign_of_life(sender, flight, request)
        if reply.status in _REFUSALS:
            if flight is not None:
                self.on_refusal(flight, reply, sender)
        elif request is not None:
            self.on_single_reply(request, reply)
        elif reply.id.startswith(_SPLIT_MAGIC):
            self.on_batch_reply(flight, reply)

    def on_sign_of_life(self, sender: Any, flight: Optional[_Flight], request: Optional[_Request]) -> None:
        # Any member may reply on behalf of the server that was asked.
        for address in [sender, flight.server.address] if flight and flight.is_batch else [sender]:
            self.unresponsive.discard(address)
            if self.client._is_adaptive and (flight is None or flight.server.address != address):
                # Its replies arrive, but requests may not reach it. A probe will tell.
                continue
            # A server that needed a retry stays last. Behind NAT, this favours those that relay replies already.
            if request is None or request.timeouts == 0:
                self.client._silent.pop(address, None)

    def on_background_reply(self, reply: _Reply) -> bool:
        """Handles the reply to a hello or a probe, or a page of the placement. Returns False for any other."""
        if reply.id in self.hellos:
            self.on_hello_reply(reply)
            return True
        router, download = self.client._router, self.channel.download
        if router is not None and download is not None and download.id == reply.id:
            router.on_page(self, download, reply)
            return True
        if self.client._distances.on_reply(reply.id, self.channel.resumed_at):
            return True
        server = self.channel.probes.pop(reply.id, None)
        if server is not None and reply.status != Status.OVERLOAD:
            self.client._silent.pop(server.address, None)
            if router is not None:
                router.unproven.discard(server.address)
        return server is not None

    def on_hello_reply(self, reply: _Reply) -> None:
        (server, asked_at), now = self.hellos[reply.id], time.monotonic()
        self.hellos = {id: hello for id, hello in self.hellos.items() if id != reply.id}
        self.unresponsive.discard(server.address)
        is_refused = reply.status in _REFUSALS and not self.channel.accept(reply, server, now)
        if reply.status not in _REFUSALS and reply.status != Status.OVERLOAD:
            self.channel.open_nodes.add(server.address)
        # On a slow path, a premature timeout would turn the refusal of a write into an unknown outcome.
        wait_min = min(1.5 * (now - asked_at), _RTT_TIMEOUT_MAX, self.client._deadline * _SLOW_ATTEMPT_SHARE)
        for flight in [flight for flight in self.flights.values() if server in flight.held_for]:
            flight.held_for = tuple(other for other in flight.held_for if other != server)
            if is_refused:
                self.on_final_refusal(flight, reply, server)
            elif reply.status == Status.OVERLOAD:
                for request in self.remaining(flight):
                    self.on_overload(request, reply)
            else:
                flight.wait = max(flight.wait, wait_min)
                self.send(flight, server)

    def on_refusal(self, flight: _Flight, refusal: _Reply, sender: Any) -> None:
        # The refusal may be for an earlier attempt, and a host with several addresses may reply from another one.
        known = self.client._servers + self.client._members()
        server = next((server for server in known if server.address == sender), flight.server)
        if not self.channel.accept(refusal, server, time.monotonic()):
            return self.on_final_refusal(flight, refusal, server)
        if self.client._secret is not None and flight.left_to is not None:
            # Anyone can forge a reset.
            flight.is_in_doubt = True
        if flight.challenges < _CHALLENGES_MAX:
            flight.challenges += 1
            self.resend(flight, server)
        else:
            # Duplicates of a challenge must not fail the request. Its timer is still running.
            self.last_refusal = Refused(refusal.server, refusal.status)

    def on_final_refusal(self, flight: _Flight, refusal: _Reply, server: _Server) -> None:
        """Ends the requests that a refusal settles. Writes that may have been executed wait for their timer."""
        encrypts, requests = self.client._secret is not None, self.remaining(flight)
        if encrypts and refusal.status == _ENCRYPTION_REQUIRED:
            return
        has_write = any(request.is_write for request in requests)
        if has_write and self.channel.hello and not encrypts and flight.left_to and flight.refusal is None:
            flight.refusal = (refusal.status, server)
            self.resend(flight, server)
            # Until the node has answered that, other requests must not leave without a hello.
            self.channel.open_nodes.discard(server.address)
            return
        if refusal.status != _READ_ONLY:
            self.channel.forget(server.address)
        is_credible = isinstance(refusal, _AuthenticRefusal) or flight.refusal == (refusal.status, server)
        is_unexecuted = flight.left_to is None or (is_credible and flight.left_to == server and not flight.is_in_doubt)
        is_conclusive = not self.channel.hello or (is_credible and refusal.status == _READ_ONLY)
        self.last_refusal = Refused(refusal.server, refusal.status)
        if not self.client._is_refusal_final(server):
            if is_unexecuted:
                flight.left_to = None
            self.unresponsive.add(server.address)
            return self.on_flight_timeout(flight, time.monotonic())
        for request in requests:
            if is_conclusive or not request.is_write or (is_unexecuted and not request.is_in_doubt):
                self.finish(request, refusal)

    def on_single_reply(self, request: _Request, reply: _Reply) -> None:
        if reply.status == _OVERLOAD:
            return self.on_overload(request, reply)
        if request.silent_batch_server and request.silent_batch_server == request.server() and not self.has_batch_reply:
            self.client._has_batches = False
            self.client._batches_from = max(self.client._batches_from, time.monotonic() + _BATCH_RETRY_INTERVAL)
        self.on_answer(request, reply)

    def measure(self, request: _Request) -> None:
        if request.timeouts or request.batch_timeouts:
            self.client._round_trips.back_off(time.monotonic() - request.first_sent_at)
        elif request.flight is not None and not request.flight.is_batch:
            self.client._round_trips.add(time.monotonic() - request.flight.sent_at)

    def on_answer(self, request: _Request, reply: _Reply) -> None:
        if request.sent and not (request.flight and request.flight.is_batch and request.sent == 1):
            self.client._distances.on_answer(
                request.server(), request.first_sent_at, request.is_write, request.sent == 1
            )
        # A page of a scan takes several round trips between members.
        if request.command != _SCAN:
            self.measure(request)
        if reply.status in _HIT_OR_MISS:
            if request.command == _ITEM:
                self.client._has_items = True
        elif reply.status == Status.INVALID_VALUE and not request.is_write and request.command in (_GET, _ITEM):
            return self.escalate(request)
        elif reply.status in (Status.UNKNOWN_COMMAND, NOT_ACTIVATED) and request.command == _ITEM:
            self.client._has_items = False
            if request.conclude is _item_value and len(request.key) <= KEY_BYTES_MAX and not request.was_restarted:
                request.command, request.value, request.conclude = _GET, None, _value
                return self.restart(request)
        self.finish(request, reply)

    def escalate(self, request: _Request) -> None:
        """Repeats a read whose value was too long: a plain GET as an item command, and that on a stream."""
        if request.command == _GET:
            request.command, request.conclude = _ITEM, _item_value
            request.value = _item_get_head(len(request.key)) + request.key
        else:
            request.is_streamed = self.client._has_items = True
        self.restart(request)

    def restart(self, request: _Request) -> None:
        """Sends a read again in its new form."""
        self.answered_at, request.was_restarted = time.monotonic(), True
        request.sent = request.timeouts = request.batch_timeouts = 0
        # Without a flight, it is already queued or paused.
        if request.flight is not None:
            self.requeue([request], is_alone=True)
        self.identify(request, self.read_id())

    def on_batch_reply(self, flight: Optional[_Flight], whole: _Reply) -> None:
        """Handles a batch reply, or one part of it. `flight` is None if it has timed out."""
        if flight is not None and flight.pieced and whole.status not in (Status.SUCCESS, Status.OVERLOAD):
            return self.on_pieces_rejected(flight)
        if flight is not None and not flight.is_batch and whole.status == Status.OVERLOAD:
            return self.on_overload(flight.requests[0], whole)
        entries = _batched_replies(whole.value or b"", self.pieces) if whole.status == Status.SUCCESS else []
        if 1 < len(entries):
            self.client._has_batches, self.client._batches_from = True, -math.inf
        # A part may hold nothing but a piece.
        if entries or whole.status != Status.SUCCESS or not whole.value:
            self.on_entries(flight, whole, entries, self.unfinished)
        else:
            self.on_reply_piece(_read_id_of(whole.id))

    def on_reply_piece(self, read_id: bytes) -> None:
        """Pieces leave a node together, so a lone read waits only one more round trip for the next."""
        flight, now = self.flights.get(read_id), time.monotonic()
        if flight is not None and flight.challenges < _CHALLENGES_MAX:
            flight.pieces_due_at = now + max(now - flight.sent_at, _PIECE_GAP_MIN)
            self.timer = min(self.timer, flight.pieces_due_at)

    def on_pieces_rejected(self, flight: _Flight) -> None:
        self.client._pieces_from = time.monotonic() + _PIECES_RETRY_INTERVAL
        requests = self.remaining(flight)
        for request in requests:
            if request.sent == 1:
                # Its only attempt was not executed.
                request.sent, request.send_by = 0, math.inf
        if not flight.is_in_doubt:
            flight.left_to = None
        self.requeue(requests, is_alone=False)

    def on_entries(
        self, flight: Optional[_Flight], whole: _Reply, entries: List[Tuple[int, bytes]], unfinished: int
    ) -> None:
        """Handles the entries of a batch reply. `unfinished` is the count from before that reply."""
        for _, datagram in entries:
            reply = _decode_reply(datagram, whole.server)
            if reply is not None and reply.id in self.pending:
                request = self.pending[reply.id]
                self.has_batch_reply, self.client._batches_from = True, -math.inf
                if reply.status == Status.OVERLOAD:
                    self.on_overload(request, reply)
                elif reply.status == Status.UNKNOWN_COMMAND and request.command == _ITEM:
                    # The node takes item commands only alone. This one counts as omitted.
                    self.client._item_batches_from = time.monotonic() + _BATCH_RETRY_INTERVAL
                else:
                    self.on_answer(request, reply)
        if self.has_write and flight is not None and not flight.requests[0].batch_timeouts:
            self.pending_max = min(self.pending_max + (len(entries) + 1) // 2, _PENDING_MAX)
        if flight is None or not flight.unanswered:
            return
        if whole.status == Status.UNKNOWN_COMMAND:
            self.client._batches_from = math.inf
        if flight.is_batch:
            places = {place for place, _ in entries} or range(len(flight.requests))
            omitted = [one for place, one in enumerate(flight.requests) if place in places and one.flight is flight]
            # Without progress, another batch could loop forever, unless the node was only too slow.
            was_slow = bool(entries) and flight.sent_at + _BATCH_REPLY_WAIT <= time.monotonic()
            self.requeue(omitted, is_alone=unfinished == self.unfinished and not was_slow)
        elif flight.challenges < _CHALLENGES_MAX:
            # A node waits only 1 s for the replies of a batch. A lone request asks again within the same timeout.
            flight.challenges += 1
            flight.is_in_doubt = True
            flight.requests[0].sent += 1
            flight.wait -= time.monotonic() - flight.sent_at
            self.send(flight, flight.server)

    def on_overload(self, request: _Request, reply: _Reply) -> None:
        if request.flight is None:
            # A retry is already scheduled.
            return
        self.overloaded_server = reply.server
        wait_ms = _UNNAMED_WAIT_MS if reply.overload_wait_ms is None else reply.overload_wait_ms
        pause = min(wait_ms / 1000, _OVERLOAD_WAIT_MAX)
        request.servers = self.client._with_learned(request.servers)
        if self.client._is_adaptive and request.pauses + 1 < len(request.servers):
            # The next server has not asked for a pause, and must be reached before the deadline.
            pause = min(pause, self.client._deadline * _ATTEMPT_SHARE)
        until = time.monotonic() + pause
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
            # that another server may have executed, and an encrypted request, whose reply came from Violet.
            keeps_id = self.has_batch_reply or request.may_have_executed or self.client._secret is not None
            if not keeps_id and request.command in (_PUT, _GET, _REMOVE):
                self.identify(request, os.urandom(_ID_BYTES) if request.is_write else self.read_id())
            self.requeue([request], is_alone=request.is_alone or not self.has_batch_reply)
        for flight in [flight for flight in self.flights.values() if flight.pieces_due_at <= now]:
            flight.challenges, flight.pieces_due_at = flight.challenges + 1, math.inf
            self.send(flight, flight.server)
        expired = [flight for flight in self.flights.values() if flight.sent_at + flight.wait <= now]
        if expired:
            self.window_bytes = min(max(self.window_bytes // 2, _WINDOW_BYTES_MIN), self.channel.window_bytes)
            if self.has_write:
                self.pending_max = max(self.pending_max // 2, _PENDING_MIN)
            if self.patience < math.inf:
                # A long call uses what it has measured.
                self.waits = self.client._current_waits(self.has_write)
        for flight in reversed(expired):
            if flight.pieced:
                lossy = {address: until for address, until in self.client._lossy.items() if now < until}
                self.client._lossy = {**lossy, flight.server.address: now + _LOSSY_FOR}
                if not flight.is_batch:
                    flight.requests[0].batch_id = flight.id
            self.on_flight_timeout(flight, now)
        if expired and self.has_write and self.has_batch_reply:
            self.sort_retries()
        ends = [min(flight.sent_at + flight.wait, flight.pieces_due_at) for flight in self.flights.values()]
        self.timer = min([*ends, *self.paused.values()], default=math.inf)

    def sort_retries(self) -> None:
        """Puts the retries with the fewest attempts first, so that a narrow window does not repeat only a few."""
        retries = []
        while self.queue and self.queue[0].sent:
            request = self.queue.popleft()
            if request.answer is None:
                retries.append(request)
        self.queue.extendleft(reversed(sorted(retries, key=lambda request: request.sent)))

    def on_flight_timeout(self, flight: _Flight, now: float) -> None:
        self.client._suspect(flight.server, now)
        self.is_stalled = self.client._has_names
        requests = self.remaining(flight)
        self.requeue(requests, is_alone=True)
        for request in requests:
            request.may_have_executed = request.is_write
        if flight.is_batch:
            attempts_max = _PROVEN_BATCH_ATTEMPTS_MAX if self.client._has_batches else _BATCH_ATTEMPTS_MAX
            for request in requests:
                request.batch_timeouts += 1
                if self.client._is_adaptive and request.batch_timeouts < attempts_max:
                    request.is_alone, request.turn = False, request.turn + 1
                elif not flight.pieced:
                    request.silent_batch_server = flight.server
            return
        [request] = requests
        request.timeouts += 1
        if request.has_fallen_back and min(3, len(self.waits)) <= request.timeouts:
            # One dead server does not explain this. The path may drop fragments, so the next call tries a stream again.
            self.client._streams_from = -math.inf
        if len(self.waits) <= request.timeouts or request.send_by < now:
            self.finish(request, self.timed_out(request))
        elif 1 < request.timeouts:
            # The first retry went to the same server, which then relays the reply itself: that gets through NAT.
            self.unresponsive.add(flight.server.address)
            request.turn += 1

    def remaining(self, flight: _Flight) -> List[_Request]:
        return [request for request in flight.requests if request.flight is flight]

    def requeue(self, requests: List[_Request], is_alone: bool) -> None:
        for request in reversed(requests):
            self.detach(request)
            request.is_alone = is_alone
            self.queue.appendleft(request)

    def detach(self, request: _Request) -> None:
        """Takes a request out of its flight. The last one ends the flight."""
        flight, request.flight = request.flight, None
        if flight is not None:
            if flight.left_to is not None and request.answer is None:
                request.is_in_doubt = True
            flight.unanswered -= 1
            if flight.unanswered == 0:
                del self.flights[flight.id]
                self.in_flight_bytes -= flight.cost
                self.channel.in_flight_bytes -= flight.cost

    def on_progress(self, value_bytes: int, transferred_bytes: int) -> None:
        """Notes an answer with a value of this length, and widens the window."""
        self.client._answered_at = self.answered_at = time.monotonic()
        self.overloaded_server, self.is_stalled = "", False
        decayed, latest = self.reply_bytes - self.reply_bytes // 16, _REPLY_OVERHEAD_BYTES + value_bytes
        self.reply_bytes = latest if decayed < latest else decayed
        if self.window_bytes < self.channel.window_bytes:
            self.window_bytes = min(self.window_bytes + transferred_bytes // 4, self.channel.window_bytes)

    def finish(self, request: _Request, answer: Union[_Reply, VioletError]) -> None:
        if isinstance(answer, _Reply):
            value_bytes = 0 if request.is_streamed else len(answer.value or b"")
            self.on_progress(value_bytes, len(request.datagram) + _REPLY_OVERHEAD_BYTES + value_bytes)
        request.answer, request.datagram = answer, b""
        self.detach(request)
        self.paused.pop(request, None)
        del self.pending[request.id]
        self.unfinished -= 1
        while self.unacknowledged and self.unacknowledged[0].answer is not None:
            self.unacknowledged.popleft()
        if request.successor is not None:
            self.queue.append(request.successor)

    def cause(self) -> str:
        """What may explain a timeout, as the end of its message."""
        cause = self.streams.failure if self.streams is not None and self.streams.failure else self.send_error
        if not cause and self.last_refusal is not None:
            return " (the outcome is unknown; %s)" % self.last_refusal
        return " (%s)" % cause if cause else ""

    def timed_out(self, request: _Request) -> TimedOut:
        asked = ", ".join(str(server) for server in request.servers[: request.turn + 1])
        times = "1 attempt" if request.sent == 1 else "%d attempts" % request.sent
        error = TimedOut("no reply from %s after %s%s" % (asked, times, self.cause()))
        error.__cause__ = self.send_error
        return error

    def outage(self) -> VioletError:
        if self.overloaded_server:
            return Overloaded("%s is overloaded" % self.overloaded_server)
        return TimedOut("no server replied for %g s%s" % (self.patience, self.cause()))

    def abandon(self, error: VioletError) -> None:
        for request in self.requests:
            if request.answer is None:
                request.answer = error
        self.unfinished = 0
        self.pending.clear()
        self.flights.clear()


class _ReadGroup(_Flight):
    """A batch of reads that have no request objects yet."""

    def __init__(self, places: Dict[bytes, int], turns: List[_Server], wait: float) -> None:
        super().__init__(b"", [], turns[0], wait)
        self.is_batch, self.unanswered = True, len(places)
        self.servers = turns
        self.ids = list(places)
        # For the ID of each unanswered read, the place of its key in the call.
        self.places = places


class _ReadCall(_Call):
    """A `get_many`. An object per key would take most of its time, so it sends groups and stores their values directly.

    After anything but a hit or a miss, the rest of a group become ordinary requests with the same IDs.
    """

    def __init__(self, client: _BaseClient, channel: _Channel, keys: List[bytes]) -> None:
        if client._router is not None:
            client._router.requests += len(keys)
        super().__init__(client, channel, [])
        self.keys, self.unfinished = keys, len(keys)
        self.values: List[Optional[bytes]] = [None] * len(keys)
        self.errors: Dict[int, VioletError] = {}
        # The place of each of `requests`, and of the first key that is in no group or request.
        self.places: List[int] = []
        self.next_place = 0
        if 1 < len(keys):
            self.patience = self.full_patience()

    def transmit(self) -> None:
        super().transmit()
        while self.next_place < len(self.keys) and not self.queue and self.has_room():
            if _FLIGHTS_MAX <= len(self.flights) or self.window_bytes <= self.in_flight_bytes:
                return
            if self.engine is not None and not self.engine.may_send(self):
                return
            count = min(self.batch_requests_max(), len(self.keys) - self.next_place)
            if 1 < count and max(self.client._batches_from, self.client._item_batches_from) <= time.monotonic():
                self.launch_group(count)
            else:
                self.queue_keys(_BATCH_REQUESTS_MAX)
                super().transmit()

    def queue_keys(self, count_max: int) -> None:
        start, self.next_place = self.next_place, min(self.next_place + count_max, len(self.keys))
        self.queue.extend(map(self.request_for, range(start, self.next_place)))

    def request_for(self, place: int) -> _Request:
        self.places.append(place)
        self.requests.append(Op.get(self.keys[place])._request())
        return self.requests[-1]

    def launch_group(self, count_max: int) -> None:
        servers, start = self.client._turns(), self.next_place
        room = self.batch_bytes_max(servers[0], is_retry=False)
        ids, entries = _read_entries(self.read_id()[:-1], self.keys[start : start + count_max], room)
        self.next_place += len(ids)
        group = _ReadGroup(dict(zip(ids, range(start, self.next_place))), servers, self.waits[0])
        self.pack(group, entries)
        self.dispatch(group)

    def on_entries(
        self, flight: Optional[_Flight], whole: _Reply, entries: List[Tuple[int, bytes]], unfinished: int
    ) -> None:
        if isinstance(flight, _ReadGroup) and flight.places and entries:
            entry_bytes = max(len(entries[0][1]), len(whole.value or b"") // len(entries))
            entries = self.store_values(flight, entries)
            answered = flight.unanswered - len(flight.places)
            if answered:
                flight.unanswered -= answered
                self.unfinished -= answered
                self.has_batch_reply = True
                self.on_progress(entry_bytes, entry_bytes * answered)
            if not flight.places:
                del self.flights[flight.id]
                self.in_flight_bytes -= flight.cost
                self.channel.in_flight_bytes -= flight.cost
            if not entries:
                return
        self.expand(flight)
        super().on_entries(flight, whole, entries, unfinished)

    def store_values(self, group: _ReadGroup, entries: List[Tuple[int, bytes]]) -> List[Tuple[int, bytes]]:
        """Takes the hits and misses that are encoded as Violet does. Returns the other entries.

        The checksum of the batch reply has covered them.
        """
        places, keys, values, others = group.places, self.keys, self.values, []
        item_head_bytes = _ITEM_REPLY.size
        for index, entry in entries:
            id = entry[2:18]
            if id in places and _SHORTEST_REPLY_BYTES <= len(entry):
                at = 20 if entry[19] < 0x80 else 21
                head = entry[at : at + 3]
                if head == _HIT:
                    length, at = entry[at + 3], at + 4
                    if 0x80 <= length:
                        length, at = length - 0x80 + (entry[at] << 7), at + 1
                    place = places.pop(id)
                    start = at if len(keys[place]) <= KEY_BYTES_MAX else at + item_head_bytes
                    values[place] = entry[start : at + length]
                    continue
                if head == _MISS:
                    del places[id]
                    continue
            others.append((index, entry))
        return others

    def expand(self, flight: Optional[_Flight]) -> None:
        """Makes a group an ordinary flight."""
        if not isinstance(flight, _ReadGroup) or not flight.places:
            return
        # It keeps the others at their places in the batch.
        answered = _Request(_GET, b"", None, _value)
        for id in flight.ids:
            request = answered
            if id in flight.places:
                request = self.request_for(flight.places.pop(id))
                request.flight, request.servers = flight, flight.servers
                request.sent, request.first_sent_at = 1, flight.sent_at
                self.identify(request, id)
            flight.requests.append(request)

    def remaining(self, flight: _Flight) -> List[_Request]:
        self.expand(flight)
        return super().remaining(flight)

    def abandon(self, error: VioletError) -> None:
        for flight in self.flights.values():
            self.expand(flight)
        self.errors = dict.fromkeys(range(self.next_place, len(self.keys)), error)
        super().abandon(error)

    def conclude(self) -> Tuple[List[Any], Dict[int, VioletError]]:
        results, errors = super().conclude()
        for place, result in zip(self.places, results):
            self.values[place] = result
        self.errors.update((self.places[index], error) for index, error in errors.items())
        return self.values, dict(sorted(self.errors.items()))


# Streams


# The error of a stream while its state is being changed. After an interrupt it could otherwise repeat bytes or a nonce.
_INTERRUPTED = EOFError("another call was interrupted")


class _Attempt(NamedTuple):
    """A request on a stream that awaits its reply. `end` is the count of the stream's bytes up to its last one."""

    id: bytes
    command_bytes: int
    first_sent_at: float
    end: int


class _Stream:
    """A non-blocking TCP connection to one node: its handshake, framing and signatures.

    Calls share it under the lock of its pool. The first of them watches the socket, and passes replies to the others.
    """

    def __init__(self, server: _Server, client_key: Optional[bytes], secret: Optional["_Secret"], now: float) -> None:
        self.server, self.client_key, self.secret = server, client_key, secret
        # With a secret, the greeting yields a key per direction. The nonces are `frames` and `decrypted`.
        self.request_cipher: Optional[_Cipher] = None
        self.reply_cipher: Optional[_Cipher] = None
        self.decrypted = 0
        self.input, self.output = bytearray(), bytearray(_STREAM_MAGIC)
        # Unanswered requests, oldest first, and the bytes of their commands.
        self.attempts: Deque[_Attempt] = collections.deque()
        self.request_bytes = self.sent_bytes = 0
        # Its calls in the order in which they came, and by ID those that still want a reply.
        self.users: List[_Streams] = []
        self.owners: Dict[bytes, _Streams] = {}
        # When a call last left it unused, and why it has ended.
        self.kept_at: Optional[float] = None
        self.error: Optional[Exception] = None
        self.nonce = b""
        self.value_bytes_max = self.frames = 0
        self.greeted_at = self.progress_at = now
        self.is_connected = self.is_ready = self.is_stalled = False
        self.socket = socket.socket(server.family, socket.SOCK_STREAM)
        self.socket.setblocking(False)
        with contextlib.suppress(OSError, AttributeError):
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if server.family == socket.AF_INET6:
                self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            # A long queue in the kernel would hide the progress of a slow upload.
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, _STREAM_WINDOW_BYTES // 4)
        try:
            with contextlib.suppress(BlockingIOError):
                self.socket.connect(server.address)
        except BaseException:
            self.socket.close()
            raise

    def is_idle(self) -> bool:
        return self.is_ready and not self.attempts

    def is_spent(self, now: float) -> bool:
        """Whether further calls need another stream."""
        if self.error is not None or _ABANDONED_REPLIES_MAX < len(self.attempts) - len(self.owners):
            return True
        if _STREAM_AGE_MAX < now - self.greeted_at:
            return True
        # A call may allow a large request more time, so silence counts only once no call does.
        is_suspect = not self.is_idle() and (self.is_stalled or not self.users)
        return (_STREAM_SILENCE_MAX if is_suspect else _STREAM_IDLE_MAX) < now - self.progress_at

    def has_room(self) -> bool:
        if not self.is_ready or self.is_stalled or self.error is not None:
            return False
        window_bytes = _STREAM_WINDOW_BYTES * min(len(self.users), _CALLS_PER_STREAM)
        return len(self.attempts) < _STREAM_REQUESTS_MAX and self.request_bytes < window_bytes

    def next_sender(self, now: float) -> Optional["_Streams"]:
        """The call that has waited longest to send."""
        waiting = [one for one in self.users if one.waiting and one.paused_until <= now and one.ready() is self]
        return min(waiting, key=lambda user: user.fed_at, default=None)

    def wake_all(self) -> None:
        for user in self.users:
            user.wake()

    def pump(self, now: float, reads: bool) -> None:
        """Transfers what the socket allows, and delivers the replies."""
        if self.error is not None:
            return
        state = (self.is_ready, self.is_stalled)
        # This stays if an interrupt comes between a transfer and its bookkeeping.
        self.error = _INTERRUPTED
        try:
            self.transfer(now, reads)
            for reply in self.replies():
                owner = self.owners.pop(reply.id, None)
                if owner is not None:
                    owner.inbox.append((self, reply))
                    owner.wake()
            self.error = None
        except (OSError, EOFError, Refused) as error:
            if isinstance(error, OSError) and _is_interrupt(error):
                raise
            self.error = error.with_traceback(None)
        if self.error is not None or state != (self.is_ready, self.is_stalled):
            self.wake_all()

    def push(self, user: "_Streams", request: _Request, start_by: float, now: float) -> None:
        if not self.attempts:
            self.progress_at = now
        command, self.error = request.value or b"", _INTERRUPTED
        # The node sent its greeting before `greeted_at`, so its deadline is no later than this one.
        start_by_ms = max(int((start_by - self.greeted_at) * 1000), 0)
        self.push_frame(request.id + struct.pack("<I", start_by_ms) + command)
        end = self.sent_bytes + len(self.output)
        self.attempts.append(_Attempt(request.id, len(command), request.first_sent_at, end))
        self.request_bytes += len(command)
        self.owners[request.id], self.error = user, None

    def push_frame(self, body: bytes) -> None:
        mac = bytes(16)
        if self.request_cipher is not None:
            encrypted = self.request_cipher.encrypt(self.frames, struct.pack("<I", len(body)), body)
            body, mac = encrypted[:-_TAG_BYTES], encrypted[-_TAG_BYTES:]
        elif self.client_key is not None:
            signed = _STREAM_MAGIC + self.nonce + struct.pack("<Q", self.frames) + body
            mac = hmac.digest(self.client_key, signed, "sha256")[:16]
        self.frames += 1
        self.output += struct.pack("<I", len(body)) + mac
        self.output += body

    def transfer(self, now: float, reads: bool) -> None:
        """Writes and reads what the socket allows. Raises OSError or EOFError if the stream has ended."""
        try:
            if self.output:
                with contextlib.suppress(BlockingIOError):
                    count = self.socket.send(self.output[:_STREAM_WINDOW_BYTES])
                    del self.output[:count]
                    # The kernel takes the small requests of later calls even if the path is dead.
                    if not self.attempts or self.sent_bytes < self.attempts[0].end:
                        self.progress_at = now
                    self.is_connected, self.sent_bytes = True, self.sent_bytes + count
            if not reads:
                return
            received = self.socket.recv(_STREAM_WINDOW_BYTES)
        except OSError as error:
            # Systems other than Linux report a connection in progress as not connected.
            if isinstance(error, BlockingIOError) or (error.errno == errno.ENOTCONN and not self.is_connected):
                return
            if not isinstance(error, (ConnectionResetError, BrokenPipeError)):
                raise
            received = b""
        if not received:
            raise EOFError("the node closed the connection")
        self.input += received
        self.progress_at, self.is_stalled = now, False

    def replies(self) -> Iterator[_Reply]:
        """The complete replies. Raises Refused if the node rejects the stream, and OSError if it is no stream."""
        if not self.nonce and _GREETING.size <= len(self.input):
            self.on_greeting()
        while self.nonce and 4 <= len(self.input):
            length = int.from_bytes(self.input[:4], "little")
            if not _ID_BYTES < length <= _STREAM_REPLY_BYTES_MAX:
                raise OSError(errno.EPROTO, "malformed reply")
            if self.reply_cipher is not None and self.is_ready and not self.decrypt(self.reply_cipher, length):
                return
            if len(self.input) < 4 + length:
                return
            id, code, value = struct.unpack_from("<16sB%ds" % (length - _ID_BYTES - 1), self.input, 4)
            del self.input[: 4 + length]
            status = _STATUSES.get(code, code)
            if self.attempts and self.attempts[0].id == id:
                self.request_bytes -= self.attempts.popleft().command_bytes
                yield _Reply(id, status, value, None, self.server.name)
            elif status == Status.MALFORMED and self.secret is not None and not self.is_ready:
                # An older node takes the opening for a request of excessive length.
                raise Refused(self.server.name, _CANNOT_ENCRYPT)
            elif status != Status.SUCCESS:
                raise Refused(self.server.name, status)
            elif self.is_ready:
                raise OSError(errno.EPROTO, "malformed reply")
            else:
                self.is_ready = True

    def decrypt(self, cipher: "_Cipher", length: int) -> bool:
        """Replaces the tag and ciphertext of the first reply with its plaintext. Returns False if it is incomplete."""
        start = 4 + _TAG_BYTES
        if len(self.input) < start + length:
            return False
        encrypted = bytes(self.input[start : start + length] + self.input[4:start])
        plaintext = cipher.decrypt(self.decrypted, bytes(self.input[:4]), encrypted)
        if plaintext is None:
            raise OSError(errno.EPROTO, "a reply failed authentication")
        self.decrypted += 1
        self.input[4 : start + length] = plaintext
        return True

    def push_opening(self, secret: "_Secret", greeting: bytes) -> None:
        unique, length = os.urandom(16), b"\xff" * 4
        self.request_cipher = _Cipher(secret, b"stream request" + greeting + unique)
        self.reply_cipher = _Cipher(secret, b"stream reply" + greeting + unique)
        self.frames = 1
        self.output += length + self.request_cipher.encrypt(0, length, b"") + unique

    def on_greeting(self) -> None:
        greeting = bytes(self.input[: _GREETING.size])
        magic, code, self.value_bytes_max, nonce = _GREETING.unpack(greeting)
        if magic != _STREAM_MAGIC:
            raise OSError(errno.EPROTO, "malformed greeting")
        del self.input[: _GREETING.size]
        self.nonce, self.greeted_at = nonce, time.monotonic()
        if self.secret is not None and code == _CLIENT_KEY_REQUIRED:
            self.push_opening(self.secret, greeting)
        elif self.secret is not None and code == Status.SUCCESS:
            raise Refused(self.server.name, _CANNOT_ENCRYPT)
        elif code == Status.SUCCESS:
            self.client_key, self.is_ready = None, True
        elif code == _CLIENT_KEY_REQUIRED and self.client_key is not None:
            self.push_frame(b"")
        else:
            raise Refused(self.server.name, _STATUSES.get(code, code))


class _StreamPool:
    """The streams of a client in one process. One lock guards them all, and no call waits while it holds that."""

    def __init__(self) -> None:
        self.streams: List[_Stream] = []
        self.lock = threading.RLock()
        self.is_closed = False
        # The thread with the lock is using the streams, so a signal handler that gets the lock too must not.
        self.is_busy = False

    def run(self, step: Callable[[float], Answer]) -> Answer:
        """Calls `step` with the lock and the time."""
        with self.lock:
            was_busy = self.is_busy
            try:
                self.is_busy = True
                return step(time.monotonic())
            finally:
                self.is_busy = was_busy

    def for_new_call(self) -> "_StreamPool":
        """This pool or, for a call from a signal handler that has interrupted its use, one that keeps nothing."""
        with self.lock:
            if not self.is_busy:
                return self
        private = _StreamPool()
        private.is_closed = True
        return private

    def usable(self, now: float) -> List[_Stream]:
        """Catches up with the unused streams, and returns all that take calls, the best first."""
        for stream in self.streams:
            if stream.users or stream.kept_at is None:
                continue
            # The deadlines of writes count from the greeting, so reading that late would shorten them.
            if stream.kept_at + (_STREAM_IDLE_MAX if stream.nonce else _START_WITHIN / 2) < now:
                stream.error = EOFError("unused for too long")
            stream.pump(now, reads=True)
        self.trim(now)
        usable = [stream for stream in self.streams if not stream.is_spent(now)]
        return sorted(usable, key=lambda one: (one.is_stalled, len(one.users), not one.is_idle(), -one.progress_at))

    def trim(self, now: float) -> None:
        """Closes the unused streams that are spent or in excess. A call may be waiting for the socket of any other."""
        for stream in sorted(self.streams, key=lambda stream: stream.progress_at):
            if stream.users:
                continue
            to_node = sum(other.server.address == stream.server.address for other in self.streams)
            is_excess = _POOL_STREAMS_MAX < len(self.streams) or _NODE_STREAMS_MAX < to_node
            if self.is_closed or is_excess or stream.is_spent(now):
                self.streams = [other for other in self.streams if other is not stream]
                stream.socket.close()

    def close(self) -> None:
        self.is_closed = True
        self.run(self.trim)


class _Streams:
    """Pipelines the large requests of a call on one of the client's streams.

    If that stalls, its requests are repeated on a stream to another server. The call stays on both, so late replies
    count. Other calls only fill its inbox and wake it.
    """

    def __init__(self, call: _Call) -> None:
        self.call, self.client = call, call.client
        self.pool = self.client._stream_pool().for_new_call()
        # The streams that it uses, each with the end of its last attempt; and those whose stall it has handled.
        self.open: Dict[_Stream, int] = {}
        self.stalled: Set[_Stream] = set()
        self.inbox: Deque[Tuple[_Stream, _Reply]] = collections.deque()
        # A blocking call waits to acquire this, and `wake` releases it.
        self.signal = threading.Lock()
        self.fed_at = time.monotonic()
        # An ordered set of the requests that need an attempt.
        self.waiting: Dict[_Request, None] = {}
        # The call's longest value. Nothing is sent until a greeting allows it.
        self.unchecked_bytes = 0
        # The addresses tried in this round, and the rounds in which all failed.
        self.tried: Set[Any] = set()
        self.rounds = 0
        self.paused_until = -math.inf
        self.fall_back_at = math.inf
        self.failure = ""

    def wake(self) -> None:
        if self.call.engine is not None:
            self.call.engine.wake_from_any_thread(self.call)
        elif self.signal.locked():
            self.signal.release()

    def interests(self) -> Dict[int, int]:
        """The file descriptors that this call watches for all of their users, with their selector events."""
        return {
            stream.socket.fileno(): selectors.EVENT_READ | (selectors.EVENT_WRITE if stream.output else 0)
            for stream in self.open
            if stream.users[0] is self
        }

    def block(self, timeout: float) -> None:
        """Blocks the thread until this call may have something to do."""
        interests, channel = self.interests(), self.call.channel
        for stream in self.open:
            # The watching thread does not see output that was added during its wait.
            if stream.sent_bytes < self.open[stream]:
                interests.setdefault(stream.socket.fileno(), selectors.EVENT_WRITE)
        if self.open and not interests and not self.call.flights:
            self.signal.acquire(timeout=timeout)
            channel.resumed_at = time.monotonic()
        elif not self.inbox:
            if any(1 < len(stream.users) for stream in self.open):
                timeout = min(timeout, _SHARED_POLL_INTERVAL)
            with selectors.DefaultSelector() as selector:
                for descriptor, events in {**interests, channel.socket.fileno(): selectors.EVENT_READ}.items():
                    selector.register(descriptor, events)
                selector.select(timeout)

    def is_preferred(self, server: _Server) -> bool:
        """Whether a server is still known and answering, and none is much nearer."""
        distances = self.client._distances
        if time.monotonic() < self.client._silent.get(server.address, 0.0):
            return False
        if distances.of(server) and server not in distances.nearest([server, self.client._turns()[0]]):
            return False
        return server in self.call.servers or server in self.client._members()

    def add(self, request: _Request) -> None:
        if time.monotonic() < self.client._streams_from and request.is_write and self.fits_datagram(request):
            self.fall_back(request)
        else:
            self.waiting[request] = None

    def advance(self, now: float) -> bool:
        """Opens streams and hands them requests. Returns whether the call has something new to send."""
        call, queued, unfinished = self.call, len(self.call.queue), self.call.unfinished
        for stream in self.open:
            if self.stalls_at(stream) <= now:
                # The call that watches the socket may not have run.
                stream.pump(now, reads=True)
                if self.stalls_at(stream) <= now:
                    stream.is_stalled = True
                    stream.wake_all()
        self.on_changes(now)
        if call.unfinished and self.has_work() and self.paused_until <= now:
            if self.ready() is None:
                self.seek(now)
            ready = self.ready()
            if ready is not None and self.unchecked_bytes:
                if ready.value_bytes_max < self.unchecked_bytes:
                    raise _too_long(self.unchecked_bytes, ready)
                self.unchecked_bytes = 0
                return True
            if ready is not None:
                self.feed(ready, now)
        for stream in self.open:
            self.pass_turn(stream, now)
        timers = [self.paused_until, self.fall_back_at, *map(self.stalls_at, self.open)]
        call.timer = min([call.timer, *(timer for timer in timers if now < timer)])
        return queued < len(call.queue) or call.unfinished < unfinished or any(one.error for one in self.open)

    def ready(self) -> Optional[_Stream]:
        return next((stream for stream in self.open if stream.is_ready and not stream.is_stalled), None)

    def pass_turn(self, stream: _Stream, now: float) -> None:
        sender = stream.next_sender(now) if stream.has_room() else None
        if sender is not None and sender is not self:
            sender.wake()

    def requests_on(self, stream: _Stream) -> List[_Request]:
        pending = self.call.pending
        return [pending[id] for id, owner in stream.owners.items() if owner is self and id in pending]

    def has_work(self) -> bool:
        return bool(self.waiting or self.unchecked_bytes)

    def stalls_at(self, stream: _Stream) -> float:
        if stream.is_stalled or stream.is_idle():
            return math.inf
        # Each further stream waits longer, so that a slow cluster does not get many copies.
        wait = self.call.wait(len(self.open) if 1 < len(self.open) else 0)
        if stream.attempts:
            # The length of the replies is unknown.
            wait += max(stream.request_bytes, _STREAM_WINDOW_BYTES) / _STREAM_BYTES_PER_SECOND
            # A slow transfer has longer gaps, and a second copy would slow it further.
            wait += max(stream.progress_at - max(stream.attempts[0].first_sent_at, stream.kept_at or 0.0), 0.0) / 2
        return stream.progress_at + min(wait, self.client._deadline * _SLOW_ATTEMPT_SHARE)

    def seek(self, now: float) -> None:
        """Joins a stream to the next server, unless a handshake is making progress."""
        self.fall_back_at = min(self.fall_back_at, now + min(_STREAM_OPEN_WAIT, self.client._deadline / 2))
        if self.fall_back_at <= now:
            self.on_unavailable(now)
        if not self.has_work() or not all(stream.is_stalled for stream in self.open):
            return
        usable = self.pool.usable(now)
        # A server whose stream is spent gets another: a firewall may have dropped only that connection.
        joined = {stream.server.address for stream in self.open if stream in usable}
        self.tried |= joined
        for server, stream in self.choices(usable):
            if server.address not in self.tried and len(self.open) < _STREAMS_MAX:
                self.tried.add(server.address)
                try:
                    if not self.join(stream or self.connect(server, now)).is_stalled:
                        return
                    joined.add(server.address)
                except OSError as error:
                    if _is_interrupt(error):
                        raise
                    self.on_failure(server, str(error), now)
        if not self.open and not any(stream.is_ready for stream in usable):
            self.on_unavailable(now)
        if self.tried != joined and self.has_work():
            self.paused_until = now + self.call.wait(self.rounds)
            self.rounds += 1
        self.tried.clear()

    def choices(self, usable: List[_Stream]) -> Iterator[Tuple[_Server, Optional[_Stream]]]:
        """The servers to try in order, each with the stream to share, or None for a new one."""
        is_full = _POOL_STREAMS_MAX <= len(usable)
        for stream in usable:
            if (is_full or len(stream.users) < _CALLS_PER_STREAM) and not stream.is_stalled:
                if self.is_preferred(stream.server):
                    yield stream.server, stream
        for server in self.client._with_learned(self.client._turns()):
            streams = [stream for stream in usable if stream.server.address == server.address]
            is_crowded = all(_CALLS_PER_STREAM <= len(stream.users) for stream in streams)
            needs_new = not streams or (is_crowded and not is_full and len(streams) < _NODE_STREAMS_MAX)
            yield server, None if needs_new else streams[0]

    def connect(self, server: _Server, now: float) -> _Stream:
        stream = _Stream(server, self.client._client_key, self.client._secret, now)
        self.pool.streams.append(stream)
        return stream

    def join(self, stream: _Stream) -> _Stream:
        self.open[stream] = 0
        stream.users.append(self)
        if stream.is_stalled:
            self.stalled.add(stream)
            self.failure = "TCP stream to %s: timed out" % stream.server.name
        return stream

    def leave(self, stream: _Stream, now: float) -> None:
        """Stops using a stream, which discards the replies that it still owes this call."""
        stream.owners = {id: owner for id, owner in stream.owners.items() if owner is not self}
        stream.users = [user for user in stream.users if user is not self]
        del self.open[stream]
        self.stalled.discard(stream)
        if stream.users:
            stream.users[0].wake()
            self.pass_turn(stream, now)
        else:
            stream.kept_at = now
            self.pool.trim(now)

    def on_unavailable(self, now: float) -> None:
        """Sends what fits as datagrams. The rest keeps trying."""
        if any(stream.is_ready for stream in self.open):
            return
        self.client._streams_from = now + _STREAM_RETRY_INTERVAL
        for request in list(self.waiting):
            if self.fits_datagram(request):
                self.fall_back(request)

    def fits_datagram(self, request: _Request) -> bool:
        if request.streamed or request.has_fallen_back:
            return False
        # A read that was limited or batched may have failed for its last few bytes.
        return request.item_value_bytes() <= ITEM_VALUE_BYTES_MAX

    def fall_back(self, request: _Request) -> None:
        self.waiting.pop(request, None)
        request.is_streamed, request.has_fallen_back = False, True
        self.call.identify(request, request.id if request.is_write else os.urandom(_ID_BYTES))
        self.call.requeue([request], is_alone=True)

    def feed(self, stream: _Stream, now: float) -> None:
        self.fall_back_at, self.client._streams_from = math.inf, -math.inf
        # A call that does not take its turn, such as one in a stopped event loop, must not hold up the others.
        is_neglected = stream.is_idle() and stream.progress_at + _POLL_INTERVAL < now
        if not stream.has_room() or not (is_neglected or stream.next_sender(now) is self):
            return
        self.fed_at = now
        while self.waiting and stream.has_room():
            request = next(iter(self.waiting))
            del self.waiting[request]
            if request.id in stream.owners:
                continue
            start_by = self.start_by(request, now)
            if start_by is not None and request.item_value_bytes() <= stream.value_bytes_max:
                request.streamed += 1
                if request.streamed == 1:
                    request.first_sent_at = now
                stream.push(self, request, start_by, now)
                self.open[stream] = stream.attempts[-1].end
            elif not request.streamed:
                self.finish(request, _too_long(request.item_value_bytes(), stream))
            elif not any(request.id in other.owners for other in self.open):
                self.finish(request, TimedOut("no result, and no further attempt is allowed" + self.call.cause()))
        stream.pump(now, reads=False)
        if stream.output:
            stream.users[0].wake()

    def start_by(self, request: _Request, now: float) -> Optional[float]:
        """Sets and returns the time by which the next attempt must start; None if there must be none."""
        if request.streamed == _STREAM_ATTEMPTS_MAX:
            return None
        if not request.is_write:
            return now + _SLOW_START_WITHIN
        if not request.streamed:
            request.send_by = now + _START_WITHIN
        elif request.too_late == request.streamed and -math.inf < request.send_by:
            # No attempt was executed, so a last one may take its time.
            request.send_by = -math.inf
            return now + _SLOW_START_WITHIN
        return request.send_by if now < request.send_by else None

    def poll(self) -> None:
        self.pool.run(self.transfer)

    def transfer(self, now: float) -> None:
        for stream in self.open:
            # Reading would leave the watching call asleep, so others do that only if it seems to be suspended.
            stream.pump(now, reads=stream.users[0] is self or stream.progress_at + _POLL_INTERVAL <= now)
        self.on_changes(now)

    def on_changes(self, now: float) -> None:
        """Handles the replies, failures and stalls of its streams, whichever call noticed them."""
        while self.inbox:
            stream, reply = self.inbox.popleft()
            if reply.id in self.call.pending:
                self.on_reply(stream, self.call.pending[reply.id], reply, now)
        for stream in list(self.open):
            if stream.error is not None:
                self.on_broken(stream, stream.error, now)
            elif stream.is_stalled:
                if stream not in self.stalled:
                    self.stalled.add(stream)
                    self.on_failure(stream.server, "timed out", now)
                    self.retry(self.requests_on(stream))
            elif stream in self.stalled:
                self.stalled.remove(stream)
                self.paused_until = -math.inf
            if stream.attempts and (self.waiting or self in stream.owners.values()) and stream.error is None:
                self.call.answered_at = max(self.call.answered_at, stream.progress_at)

    def on_reply(self, stream: _Stream, request: _Request, reply: _Reply, now: float) -> None:
        is_in_doubt = request.is_write and (request.is_in_doubt or request.too_late + 1 < request.streamed)
        if reply.status == _TOO_LATE:
            request.too_late += 1
            self.on_failure(stream.server, "the request arrived too late", now)
            self.retry([request])
        elif reply.status == Status.OVERLOAD:
            self.back_off(stream, request, "overloaded", now)
        elif reply.status in _REFUSALS and reply.status != _READ_ONLY and is_in_doubt and self.client._client_key:
            self.back_off(stream, request, _REFUSALS[reply.status], now)
        else:
            self.client._silent.pop(stream.server.address, None)
            # The duration of a transfer does not show whether its server is near.
            self.client._distances.start_probing()
            self.client._has_items |= reply.status in _HIT_OR_MISS
            self.failure, self.paused_until = "", -math.inf
            self.finish(request, reply)

    def back_off(self, stream: _Stream, request: _Request, why: str, now: float) -> None:
        self.on_failure(stream.server, why, now)
        self.paused_until = now + self.call.wait(request.streamed)
        self.retry([request])
        # Each such reply can take 3 s, which must not multiply the call's patience.
        if request.first_sent_at + self.call.patience < now:
            request.streamed = _STREAM_ATTEMPTS_MAX
        if stream in self.open and not self.requests_on(stream):
            # This moves the next attempt to another server.
            self.leave(stream, now)

    def on_broken(self, stream: _Stream, error: Exception, now: float) -> None:
        self.retry(self.requests_on(stream))
        reconnects = stream.kept_at is not None or error is _INTERRUPTED
        self.leave(stream, now)
        if reconnects:
            self.tried.discard(stream.server.address)
            if isinstance(error, EOFError):
                # A node may close a kept stream at any time, so this says nothing about the node.
                return
        self.on_failure(stream.server, str(error), now)
        if isinstance(error, Refused) and error.status in _REFUSALS and self.client._is_refusal_final(stream.server):
            # Other threads raise theirs at the same time.
            refusal = Refused(error.server, error.status)
            if self.unchecked_bytes:
                self.call.abandon(refusal)
            for request in list(self.waiting):
                if not request.is_write or not (request.streamed or request.is_in_doubt):
                    self.finish(request, refusal)

    def on_failure(self, server: _Server, why: str, now: float) -> None:
        self.failure = "TCP stream to %s: %s" % (server, why)
        self.client._suspect(server, now)
        self.call.is_stalled = self.client._has_names
        if self.client._is_adaptive:
            # If only TCP is blocked, the fallback then knows which servers are alive.
            self.call.probe(now)

    def retry(self, requests: Iterable[_Request]) -> None:
        """Puts requests first, because their time is running."""
        self.waiting = {**{request: None for request in requests if request.answer is None}, **self.waiting}

    def finish(self, request: _Request, answer: Union[_Reply, VioletError]) -> None:
        self.waiting.pop(request, None)
        self.call.finish(request, answer)

    def end(self) -> None:
        for stream in list(self.open):
            self.pool.run(functools.partial(self.leave, stream))


def _too_long(value_bytes: int, stream: _Stream) -> LengthError:
    allowed = "at most %d are allowed by %s" % (stream.value_bytes_max, stream.server)
    return LengthError("the value has %d bytes; %s" % (value_bytes, allowed))


def _is_interrupt(error: OSError) -> bool:
    """Whether a signal handler raised this, typically as a TimeoutError, and not the socket."""
    return error.errno is None and error.args != ("timed out",)


# Routing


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
    """The pages of a placement so far, and the ID of the request for the next."""

    def __init__(self, server: _Server) -> None:
        self.server = server
        self.id = self.version = self.table = b""
        self.has_members = False
        self.challenges = 0

    def request_page(self, call: _Call) -> None:
        call.channel.download = self
        self.id = _limited_id(_SPLIT_MAGIC, call.datagram_bytes(self.server))
        datagram = _envelope(self.id, _payload(_GET_PLACEMENT, struct.pack("<I", len(self.table))))
        with contextlib.suppress(OSError):
            call.channel.send(datagram, self.server, time.monotonic())


class _Path:
    """The measurements of one server."""

    def __init__(self) -> None:
        self.samples: Tuple[float, ...] = ()
        self.probe_at = self.probed_at = -math.inf
        # The ID of the unanswered probe.
        self.probe_id = b""
        # None until the samples are conclusive.
        self.distance: Optional[float] = None

    def record(self, rtt: float, was_unread: bool) -> float:
        """Returns the time until the next probe. A reply that waited in the socket can only shorten the distance."""
        if was_unread and (self.distance or _LOCAL_RTT_MAX) < rtt:
            return _RECHECK_INTERVAL if self.distance is None else _DISTANCE_INTERVAL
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
        took = time.monotonic() - sent_at
        if is_write:
            self.writes = (took, *self.writes[: _SAMPLES_MAX - 1])
        if _LOCAL_RTT_MAX < took:
            self.start_probing()
            self.update_waits()
        elif was_sent_once:
            path = self.paths[server.address]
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

    def new_probe(self, now: float, server: _Server) -> bytes:
        """Returns the ID of a probe that leaves now."""
        path, id = self.paths[server.address], os.urandom(_ID_BYTES)
        is_silent = self.probes.pop(path.probe_id, None) is not None
        path.probe_at = now + (_DISTANCE_INTERVAL if is_silent else _RECHECK_INTERVAL)
        path.probe_id, path.probed_at, self.probes[id] = id, now, path
        return id

    def on_reply(self, id: bytes, resumed_at: float) -> bool:
        """Takes a sample if this is the ID of a probe, and returns whether it is. A refusal is as good as a success."""
        path = self.probes.pop(id, None)
        if path is None:
            return False
        now, path.probe_id = time.monotonic(), b""
        was_unread = path.probed_at < resumed_at and now < resumed_at + _PAUSE
        path.probe_at = now + path.record(now - path.probed_at, was_unread)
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
        # The cluster's members, and the addresses of the unlisted ones that have never answered a probe.
        self.members: List[_Server] = []
        self.unproven: Set[Any] = set()

    def route(self, call: _Call) -> None:
        """Gives the queued requests of a new call their routes, and puts those with the same route together."""
        self.requests += len(call.queue)
        if self.fetch_from <= call.answered_at and _ROUTE_AFTER_REQUESTS < self.requests:
            self.fetch_from = call.answered_at + _PLACEMENT_RETRY_INTERVAL
            _Download(call.client._turns()[0]).request_page(call)
        placement = self.placement
        if placement is None:
            return
        if len(call.queue) == 1:
            call.queue[0].route = self.replica(call.client, placement, call.queue[0], is_single=True)
        elif _ROUTED_BATCH_REQUESTS_MIN * len(placement.members) <= len(call.queue):
            groups: Dict[Optional[_Server], List[_Request]] = collections.defaultdict(list)
            for request in call.queue:
                request.route = self.replica(call.client, placement, request, is_single=False)
                groups[request.route].append(request)
            call.queue = collections.deque(request for group in groups.values() for request in group)

    def replica(
        self, client: _BaseClient, placement: _Placement, request: _Request, is_single: bool
    ) -> Optional[_Server]:
        """A nearest replica, which for a write is preferably the coordinator. None leaves the choice to the list."""
        if not request.is_write:
            # Nodes forward batched reads for less than their hashes cost here.
            if not is_single or request.command == _SCAN or placement.is_fully_replicated:
                return None
        key = request.key
        key_hash = _xxh3(key) if len(key) <= KEY_BYTES_MAX else self.hashes.get(key)
        if key_hash is None:
            if is_single:
                self.count_use(key)
            return None
        replicas = placement.replicas_of(key_hash)
        if client._distances.far:
            return self.near_replica(client, [placement.members[index] for index in replicas], request.is_write)
        return placement.members[replicas[0 if request.is_write else int(random.random() * len(replicas))]]

    def near_replica(self, client: _BaseClient, replicas: List[Optional[_Server]], is_write: bool) -> Optional[_Server]:
        distances = client._distances
        nearest = distances.nearest([one for one in replicas if one and one.address not in client._silent])
        if not nearest:
            return None
        if not is_write:
            return random.choice(nearest)
        if distances.of(nearest[0]):
            listed = [server for server in client._servers if server.address not in client._silent]
            return next((server for server in distances.nearest(nearest + listed) if server in nearest), None)
        return nearest[0]

    def count_use(self, key: bytes) -> None:
        uses = self.uses.pop(key, 0) + 1
        table = self.uses if uses < _HASH_AFTER_USES else self.hashes
        if _LONG_KEYS_MAX <= len(table):
            table.clear()
        table[key] = uses if table is self.uses else _xxh3(_blake3(key))

    def on_page(self, call: _Call, download: _Download, reply: _Reply) -> None:
        call.channel.download, page, now = None, reply.value or b"", time.monotonic()
        if reply.status in _REFUSALS:
            download.challenges += 1
            if download.challenges <= _CHALLENGES_MAX and call.channel.accept(reply, download.server, now):
                download.request_page(call)
            return
        if reply.status != Status.SUCCESS or len(page) <= 16:
            return
        version, table_bytes, offset = struct.unpack_from("<8sII", page)
        if offset != len(download.table) or download.version not in (b"", version):
            return
        if _PLACEMENT_BYTES_MAX < table_bytes:
            return
        download.version, download.table = version, download.table + page[16:]
        if not download.has_members:
            # Failover needs only the first pages, and the call may end before the others arrive.
            with contextlib.suppress(ValueError, struct.error):
                self.learn(_member_list(download.table, call.servers), call.client)
                download.has_members = True
        if len(download.table) < table_bytes:
            return download.request_page(call)
        self.fetch_from = now + _PLACEMENT_INTERVAL
        with contextlib.suppress(ValueError, struct.error):
            self.placement = _Placement(download.table, call.servers) if 1 < len(self.members) else None

    def learn(self, reported: List[Tuple[Optional[_Server], bool]], client: _BaseClient) -> None:
        listed = {server.address for server in client._servers}
        old = {member.address for member in self.members} - listed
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
        self.members = members
        if new != old:
            self.placement, client._probe_from = None, -math.inf
        for address in old - new:
            client._silent.pop(address, None)


_MASK_32, _MASK_64 = (1 << 32) - 1, (1 << 64) - 1
# The start of XXH3's default secret, as 64-bit words.
_XXH3_SECRET: Tuple[int, ...] = struct.unpack(
    "<7Q",
    bytes.fromhex(
        "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671f"
        "cb79e64eccc0e578825ad07dccff7221b8084674f743248e"
    ),
)
_BLAKE3_IV = (0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19)
_BLAKE3_PERMUTATION = (2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8)
_BLAKE3_COLUMNS = ((0, 4, 8, 12), (1, 5, 9, 13), (2, 6, 10, 14), (3, 7, 11, 15))
_BLAKE3_DIAGONALS = ((0, 5, 10, 15), (1, 6, 11, 12), (2, 7, 8, 13), (3, 4, 9, 14))
_BLAKE3_CHUNK_START, _BLAKE3_CHUNK_END_AND_ROOT = 1, 2 | 8


def _xxh3(key: bytes) -> int:
    """XXH3-64 with seed 0, of 1 to 32 bytes."""
    length, secret = len(key), _XXH3_SECRET
    if length <= 3:
        mixed = key[0] << 16 | key[length >> 1] << 24 | key[-1] | length << 8
        mixed = (mixed ^ (secret[0] ^ secret[0] >> 32) & _MASK_32) * 0xC2B2AE3D27D4EB4F & _MASK_64
        mixed = (mixed ^ mixed >> 29) * 0x165667B19E3779F9 & _MASK_64
        return mixed ^ mixed >> 32
    if length <= 8:
        mixed = int.from_bytes(key[-4:] + key[:4], "little") ^ secret[1] ^ secret[2]
        mixed ^= (mixed << 49 | mixed >> 15) ^ (mixed << 24 | mixed >> 40)
        mixed = mixed * 0x9FB21C651E98DF25 & _MASK_64
        mixed = (mixed ^ (mixed >> 35) + length) * 0x9FB21C651E98DF25 & _MASK_64
        return mixed ^ mixed >> 28
    if length <= 16:
        low = int.from_bytes(key[:8], "little") ^ secret[3] ^ secret[4]
        high = int.from_bytes(key[-8:], "little") ^ secret[5] ^ secret[6]
        product = low * high
        mixed = length + int.from_bytes(low.to_bytes(8, "little"), "big") + high + (product ^ product >> 64)
    else:
        words = struct.unpack("<4Q", key[:16] + key[-16:])
        front, back = (words[0] ^ secret[0]) * (words[1] ^ secret[1]), (words[2] ^ secret[2]) * (words[3] ^ secret[3])
        mixed = length * 0x9E3779B185EBCA87 + (front ^ front >> 64) + (back ^ back >> 64)
    mixed &= _MASK_64
    mixed = (mixed ^ mixed >> 37) * 0x165667919E3779F9 & _MASK_64
    return mixed ^ mixed >> 32


def _blake3(name: bytes) -> bytes:
    """BLAKE3 of one chunk: 1 to 1,024 bytes."""
    chain: Sequence[int] = _BLAKE3_IV
    for at in range(0, len(name), 64):
        block = name[at : at + 64]
        flags = (_BLAKE3_CHUNK_START if at == 0 else 0) | (_BLAKE3_CHUNK_END_AND_ROOT if len(name) <= at + 64 else 0)
        state = [*chain, *_BLAKE3_IV[:4], 0, 0, len(block), flags]
        words: Sequence[int] = struct.unpack("<16I", block.ljust(64, b"\0"))
        for _ in range(7):
            _blake3_round(state, iter(words))
            words = [words[index] for index in _BLAKE3_PERMUTATION]
        chain = [low ^ high for low, high in zip(state, state[8:])]
    return struct.pack("<8I", *chain)


def _blake3_round(state: List[int], words: Iterator[int]) -> None:
    for i, j, k, m in _BLAKE3_COLUMNS + _BLAKE3_DIAGONALS:
        a, b, c, d = state[i], state[j], state[k], state[m]
        for d_rotation, b_rotation in ((16, 12), (8, 7)):
            # The multiplication puts two copies of a word side by side, so that a shift rotates it.
            a = (a + b + next(words)) & _MASK_32
            d = (d ^ a) * 0x1_0000_0001 >> d_rotation & _MASK_32
            c = (c + d) & _MASK_32
            b = (b ^ c) * 0x1_0000_0001 >> b_rotation & _MASK_32
        state[i], state[j], state[k], state[m] = a, b, c, d


# Arguments and results


def _bytes(text: Text) -> bytes:
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, (bytes, bytearray, memoryview)):
        return bytes(text)
    raise TypeError("keys and values are str or bytes, not %s" % type(text).__name__)


def _key(text: Text, bytes_max: int = KEY_BYTES_MAX) -> bytes:
    key = text.encode() if type(text) is str else _bytes(text)
    if not 1 <= len(key) <= bytes_max:
        raise LengthError("the key has %d bytes; 1 to %d are allowed" % (len(key), bytes_max))
    return key


def _keys(texts: Iterable[Text]) -> List[bytes]:
    if isinstance(texts, (str, bytes, bytearray, memoryview)):
        raise TypeError("this takes a list of keys, not one key")
    keys = [text.encode() if type(text) is str else _bytes(text) for text in texts]
    if keys:
        _key(min(keys, key=len), ITEM_KEY_BYTES_MAX)
        _key(max(keys, key=len), ITEM_KEY_BYTES_MAX)
    return keys


def _pairs(values: Pairs) -> Iterable[Tuple[Text, Text]]:
    return values.items() if isinstance(values, Mapping) else values


def _requests(operations: Iterable[Op[Any]]) -> List[_Request]:
    requests = []
    for operation in operations:
        if not isinstance(operation, Op):
            raise TypeError("a batch takes operations such as Op.get(key), not %s" % type(operation).__name__)
        requests.append(operation._request())
    return requests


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


def _item_op(
    verb: _Verb,
    conclude: Callable[[_Reply], Answer],
    key: Text,
    value: Text = b"",
    *,
    ttl: Ttl = None,
    flags: int = 0,
    token: int = 0,
    delta: int = 0,
    initial: Optional[int] = None,
) -> Op[Answer]:
    key, value = _key(key, ITEM_KEY_BYTES_MAX), _checked_value(value, LARGE_VALUE_BYTES_MAX)
    head = _ITEM_REQUEST.pack(
        verb,
        (0 if initial is None else _HAS_INITIAL) | (0 if ttl is None else _HAS_TTL),
        len(key),
        _unsigned("flags", flags, 32),
        0 if ttl is None else _ttl_ms(ttl),
        token,
        _unsigned("delta", delta, 64),
        0 if initial is None else _unsigned("initial", initial, 64),
    )
    return Op(_ITEM, key, head + key + value, conclude)


def _ttl_ms(ttl: Union[float, datetime.timedelta]) -> int:
    seconds = ttl.total_seconds() if isinstance(ttl, datetime.timedelta) else ttl
    try:
        if 0 < seconds <= _TTL_MAX:
            return math.ceil(seconds * 1000)
    except TypeError:
        raise TypeError("ttl is a number of seconds, a timedelta or None, not %s" % type(ttl).__name__) from None
    raise ValueError("ttl is %r; it must be positive and at most %d seconds, or None" % (ttl, _TTL_MAX))


def _remove_item_op(key: Text, token: Optional[int]) -> Op[bool]:
    if token is None:
        # Python hides a DeprecationWarning by default, and this call may be releasing another owner's lock.
        warnings.warn(
            "remove_item(key, None) is deprecated: it removes the item whoever owns it. "
            "Check the result of add() first, or omit the token to remove unconditionally",
            FutureWarning,
            stacklevel=3,
        )
    return _item_op(_Verb.REMOVE, _has_matched, key, token=0 if token is None or token is _OMITTED else _token(token))


@functools.lru_cache(maxsize=None)
def _item_get_head(key_bytes: int) -> bytes:
    return _ITEM_REQUEST.pack(_Verb.GET, 0, key_bytes, 0, 0, 0, 0, 0)


def _item_get_op(text: Text) -> Op[Optional[bytes]]:
    key = _key(text, ITEM_KEY_BYTES_MAX)
    return Op(_ITEM, key, _item_get_head(len(key)) + key, _item_value)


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


def _found_item(reply: _Reply) -> Optional[Item]:
    return _item(reply) if _was_there(reply) else None


def _item_value(reply: _Reply) -> Optional[bytes]:
    if not reply.status and reply.value and _ITEM_REPLY.size <= len(reply.value):
        return reply.value[_ITEM_REPLY.size :]
    return _item(reply).value if _was_there(reply) else None


def _new_token(reply: _Reply) -> int:
    if not reply.status and reply.value and _ITEM_REPLY.size <= len(reply.value):
        return int.from_bytes(reply.value[:8], "little")
    return _item(reply).token


def _token_if_added(reply: _Reply) -> Optional[int]:
    return None if reply.status == CONFLICT else _new_token(reply)


def _token_if_replaced(reply: _Reply) -> Optional[int]:
    return _new_token(reply) if _was_there(reply) else None


def _cas_result(reply: _Reply) -> CasResult:
    if reply.status == CONFLICT:
        return CasResult(Cas.CHANGED)
    return CasResult(Cas.STORED, _new_token(reply)) if _was_there(reply) else CasResult(Cas.MISSING)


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


def _found_siblings(reply: _Reply) -> Siblings:
    return _siblings(reply) if _was_there(reply) else Siblings([], b"")


def _put_with_context_op(key: Text, value: Text, context: bytes) -> Op[bytes]:
    context = _checked_value(context, _CONTEXT_BYTES_MAX, "context")
    value = _checked_value(value, VALUE_BYTES_MAX - 2 - len(context))
    return Op(_PUT_WITH_CONTEXT, _key(key), struct.pack("<H", len(context)) + context + value, _new_context)


def _new_context(reply: _Reply) -> bytes:
    _succeed(reply)
    return _siblings(reply).context if reply.value else b""


# Scans


def _scan_op(prefix: Text, cursor: bytes) -> Op[Tuple[bytes, ScanPage]]:
    return Op(_SCAN, b"", bytes([len(cursor)]) + cursor + _checked_value(prefix, ITEM_KEY_BYTES_MAX, "prefix"), _page)


def _page(reply: _Reply) -> Tuple[bytes, ScanPage]:
    """The next cursor, which is empty at the end, and the page."""
    if reply.status == SCAN_INCOMPLETE:
        raise ScanIncomplete(reply.server, reply.status)
    if reply.status == Status.UNKNOWN_COMMAND:
        raise _ScanUnknown(reply.server, reply.status)
    _succeed(reply)
    value, at, fields = reply.value or b"", 0, []
    while at < len(value):
        fields.append(value[at + 1 : at + 1 + value[at]])
        at += 1 + value[at]
    if not fields or at != len(value):
        raise _malformed(reply)
    if b"" not in fields[1:]:
        return fields[0], ScanPage(fields[1:], None)
    end = fields.index(b"", 1)
    report = fields[end + 1 :]
    if not report or len(report[0]) != 1:
        raise _malformed(reply)
    unreachable = [member.decode(errors="replace") for member in report[1:]]
    if report[0][0]:
        error = ScanIncomplete(reply.server, SCAN_INCOMPLETE)
        error.unreachable = unreachable
        raise error
    return fields[0], ScanPage(fields[1:end], unreachable)


# Many requests in one datagram


def _limited_id(magic: bytes, datagram_bytes: int) -> bytes:
    return magic + struct.pack(">H", datagram_bytes) + os.urandom(8)


def _read_id_of(id: bytes) -> bytes:
    """The ID of the lone read whose reply arrives in pieces under this one."""
    return _READ_MAGIC + id[len(_SPLIT_MAGIC) :]


def _batch_datagram(id: bytes, value: bytes) -> bytes:
    return _envelope(id, _payload(_BATCH, b"pieces", value))


def _piece_datagrams(id: bytes, value: bytes, room: int) -> List[bytes]:
    """Cuts the value of a batch into the fewest equal pieces of at most `room` bytes."""
    count = math.ceil(len(value) / room)
    length, checksum, datagrams = math.ceil(len(value) / count), binascii.crc32(value), []
    for index in range(count):
        head = _REQUEST_PIECE.pack(checksum, len(value), index, count)
        part = value[index * length : (index + 1) * length].ljust(length, b"\0")
        datagrams.append(_envelope(id, _payload(_BATCH_PIECE, None, head + part)))
    return datagrams


@functools.lru_cache(maxsize=None)
def _read_template(key_bytes: int) -> Tuple[bytes, bytes, bytes, int]:
    """For a batched read: the bytes before its ID, before its payload and before its key; and its length."""
    read = Op.get(bytes(key_bytes))
    payload = _payload(read._command, None if read._value else read._key, read._value)
    length = len(_envelope(bytes(_ID_BYTES), payload))
    return struct.pack("<H", length) + b"\x0a\x10", b"\x12" + _varint(len(payload)), payload[:-key_bytes], 2 + length


def _read_entries(id_prefix: bytes, keys: List[bytes], room: int) -> Tuple[List[bytes], bytes]:
    """The IDs and the batch value for reads of as many of these keys as fit."""
    ids: List[bytes] = []
    parts: List[bytes] = []
    crc32, pack, key_bytes = binascii.crc32, _CHECKSUM.pack, 0
    for number, key in zip(_ONE_BYTE, keys):
        if len(key) != key_bytes:
            key_bytes = len(key)
            before_id, before_payload, before_key, length = _read_template(key_bytes)
        room -= length
        if room < 0:
            break
        id, payload = id_prefix + number, before_key + key
        ids.append(id)
        parts += (before_id, id, before_payload, payload, b"\x19", pack(crc32(id + payload)))
    return ids, b"".join(parts)


def _batch_value(requests: List[_Request]) -> bytes:
    return b"".join(struct.pack("<H", len(request.datagram)) + request.datagram for request in requests)


def _batched_replies(value: bytes, pieces: Dict[Tuple[int, int], Dict[int, bytes]]) -> List[Tuple[int, bytes]]:
    """The replies of a batch with the places of their requests. Omitted ones are empty; 0xFF starts padding."""
    replies, at, last = [], 0, len(value) - 3
    while at <= last:
        place, start = value[at], at + 3
        at = start + value[at + 1] + 256 * value[at + 2]
        if place < 0x80:
            replies.append((place, value[start:at]))
        elif place == 0xFF:
            break
        else:
            whole = _join_piece(value[start:at], pieces)
            if whole is not None:
                replies.append((place - 0x80, whole))
    return replies


def _join_piece(piece: bytes, pieces: Dict[Tuple[int, int], Dict[int, bytes]]) -> Optional[bytes]:
    """Files a piece under its entry's checksum and length, and its offset. Returns the entry once it is complete."""
    if len(piece) <= _PIECE.size:
        return None
    checksum, length, offset = _PIECE.unpack_from(piece)
    parts = pieces.setdefault((checksum, length), {})
    if _PARTIALS_MAX < len(pieces):
        del pieces[next(iter(pieces))]
    # Different attempts may cut an entry differently.
    parts[offset] = max(piece[_PIECE.size :], parts.get(offset, b""), key=len)
    if sum(map(len, parts.values())) < length:
        return None
    whole = bytearray()
    for offset, part in sorted(parts.items()):
        if len(whole) < offset:
            return None
        whole[offset : offset + len(part)] = part
    if len(whole) < length:
        return None
    del pieces[checksum, length]
    return bytes(whole) if binascii.crc32(whole) == checksum else None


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


# Encryption


class _Secret:
    """The client key, and the cipher for the keys that derive from it."""

    def __init__(self, client_key: Optional[bytes]) -> None:
        if client_key is None:
            raise ClientKeyError("encryption needs a client key")
        try:
            from cryptography.exceptions import InvalidTag
            from cryptography.hazmat.primitives.ciphers.aead import AESGCM
        except ImportError as error:
            advice = "pip install cryptography, or install violet-client[encryption]"
            raise ImportError("encryption needs the cryptography package; " + advice) from error
        self.aes_gcm, self.invalid_tag = AESGCM, InvalidTag
        self.client_key, self.key_id = client_key, _key_id(client_key)


def _derive(client_key: bytes, info: bytes) -> bytes:
    """32 bytes of HKDF-SHA-256."""
    return hmac.digest(hmac.digest(b"violet client encryption 1", client_key, "sha256"), info + b"\x01", "sha256")


def _key_id(client_key: bytes) -> bytes:
    return _derive(client_key, b"key id")[:8]


# Its length differs in a forked process even if that has the PID of an ancestor, by reuse or in a new namespace.
_FORKS: List[None] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _FORKS.append(None))


def _process() -> Tuple[int, int]:
    return os.getpid(), len(_FORKS)


class _Cipher:
    """An AES-256-GCM key. Only the process that derived it encrypts with it, because a fork copies the counters."""

    def __init__(self, secret: _Secret, info: bytes) -> None:
        self.process = _process()
        self.aes_gcm, self.invalid_tag = secret.aes_gcm(_derive(secret.client_key, info)), secret.invalid_tag

    def is_inherited(self) -> bool:
        return self.process != _process()

    def encrypt(self, nonce: int, associated: bytes, plaintext: bytes) -> bytes:
        """Returns the ciphertext, followed by the tag."""
        if self.is_inherited():
            raise VioletError("the process forked during an encrypted call, which only the parent can continue")
        return self.aes_gcm.encrypt(nonce.to_bytes(12, "big"), plaintext, associated)

    def decrypt(self, nonce: int, associated: bytes, encrypted: bytes) -> Optional[bytes]:
        try:
            return self.aes_gcm.decrypt(nonce.to_bytes(12, "big"), encrypted, associated)
        except self.invalid_tag:
            return None


# Datagrams: ../proto/violet.proto describes them.


def _payload(command: int, key: Optional[bytes] = None, value: Optional[bytes] = None) -> bytes:
    if command == _ITEM and key is None and value is not None:
        return b"\x08%c\x1a%b%b" % (command, _varint(len(value)), value)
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
    checksum = _CHECKSUM.pack(binascii.crc32(payload, binascii.crc32(id)))
    return b"".join((b"\x0a", _ONE_BYTE[len(id)], id, b"\x12", _varint(len(payload)), payload, b"\x19", checksum))


def _varint(number: int) -> bytes:
    """A number as protobuf writes it: seven bits a byte, the lowest first."""
    if number < 0x80:
        return _ONE_BYTE[number]
    if number < 0x4000:
        return bytes((number & 0x7F | 0x80, number >> 7))
    out = bytearray()
    while 0x80 <= number:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


# A success with a value, as Violet encodes it. The groups are the ID and the lengths of the payload and of the value.
_HIT_HEAD = re.compile(b"\x0a\x10(.{16})\x12([\x80-\xff]?[\0-\x7f])\x08\0\x12([\x80-\xff]?[\0-\x7f])", re.DOTALL)


def _decode_hit(datagram: bytes, server: str) -> Optional[_Reply]:
    """A shortcut for the most common reply; None for any other."""
    head = _HIT_HEAD.match(datagram)
    if head is None:
        return None
    id, payload_length, value_length = head.groups()
    payload = datagram[head.end(2) : -9]
    # The version 0 follows the value.
    value, tail = datagram[head.end() : -11], b"\x20\x00\x19" + _CHECKSUM.pack(binascii.crc32(id + payload))
    if datagram.endswith(tail) and payload_length == _varint(len(payload)) and value_length == _varint(len(value)):
        return _Reply(id, _SUCCESS, value, None, server)
    return None


@functools.lru_cache(maxsize=1_024)
def _sender_name(sender: Tuple[Any, ...]) -> str:
    return _joined(sender[0].replace("::ffff:", ""), sender[1])


def _decode_reply(datagram: bytes, server: str = "") -> Optional[_Reply]:
    """Reads a reply; None when the datagram is damaged or something else."""
    hit = _decode_hit(datagram, server)
    if hit is not None:
        return hit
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
    encrypt = os.environ.get("VIOLET_ENCRYPT", "").lower() not in ("", "0", "f", "false", "n", "no", "off")
    encrypt_help = "encrypt requests and replies under the client key [VIOLET_ENCRYPT]"
    parser.add_argument("--encrypt", action="store_true", default=encrypt, help=encrypt_help)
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
        key_file, encrypt = arguments.client_key_file, arguments.encrypt
        with Client(arguments.servers, client_key_file=key_file, deadline=deadline, encrypt=encrypt) as client:
            if arguments.command == "put":
                given = arguments.value
                client.put(key, sys.stdin.buffer.read() if given is None else os.fsencode(given))
                return 0
            found = client.remove(key) if arguments.command == "remove" else client.get(key)
    except (VioletError, ImportError) as error:
        print("violet.py: %s" % error, file=sys.stderr)
        return 2 if isinstance(error, (ValueError, ImportError)) else 4 if isinstance(error, Refused) else 3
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
