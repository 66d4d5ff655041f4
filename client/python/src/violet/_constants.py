# SPDX-License-Identifier: MIT OR Apache-2.0
"""Limits, timers, protocol constants and type aliases."""

import datetime
import struct
from typing import Any, Dict, Iterable, List, Mapping, TYPE_CHECKING, Tuple, TypeVar, Union

if TYPE_CHECKING:
    from ._results import VioletError

KEY_BYTES_MAX = 32
VALUE_BYTES_MAX = 10_000
ITEM_KEY_BYTES_MAX = 250
ITEM_VALUE_BYTES_MAX = 59_000
# The limit on a stream. Those above apply to plain commands, and to item commands in a datagram.
LARGE_VALUE_BYTES_MAX = 1 << 20

# The value of `Refused.status` that only item commands cause.
CONFLICT = 0x40
# Reserved. No node sends it.
NOT_ACTIVATED = 0x41
# Those that only a scan causes.
SCAN_DISABLED, SCAN_INCOMPLETE = 0x42, 0x43

# Seconds for which a reply is awaited after each attempt. As many attempts as waits.
WAITS = (0.15, 0.45, 1.35, 2.5, 2.0)
# The most that an error repeats of the cause of an item refusal. No node sends more.
_CAUSE_BYTES_MAX = 400
# The longest pause that an overloaded server can impose, in seconds.
_OVERLOAD_WAIT_MAX = 5.0
# Milliseconds to wait for one that does not say for how long, such as a node that starts with its data.
_UNNAMED_WAIT_MS = 500
# How often a request starts over after such a pause.
_OVERLOAD_ROUNDS_MAX = 10
# For so many seconds a server that did not reply is asked after the others, unless it is heard again.
_SILENT_FOR = 10.0
# Seconds of delay in its own process, such as a blocked event loop, that a call without a deadline makes up for.
_EXCUSED_MAX = 30.0
# A write is never resent more than so many seconds after its first attempt. Nodes deduplicate for 10 s, and a request
# can spend 2 s in their queues.
_RESEND_AGE_MAX = 7.6
# The shortest time between two rounds of host name lookups, in seconds. A long list gets 0.05 s per entry.
_REFRESH_INTERVAL, _REFRESH_INTERVAL_PER_HOST = 1.0, 0.05
# Seconds after which names are looked up again without a timeout, because their addresses may have new owners.
_LOOKUP_INTERVAL = 30.0
# After so many seconds without a call, calls wait for an expired lookup, at most so long.
_LOOKUP_IDLE, _LOOKUP_WAIT = 1.0, 0.25
# In an outage: the seconds between rounds of probes, the probes in a round, and how long a call may wait for them.
_OUTAGE_PROBE_INTERVAL, _OUTAGE_PROBES_MAX, _OUTAGE_PROBE_WAIT = 0.25, 8, 0.05
# The share of a deadline for either wait.
_HOLD_SHARE = 0.25
# The events that wait to be logged. The oldest is dropped.
_EVENTS_MAX = 256
# How often a waiting call checks for new addresses and for `close`; less often once it has waited for long.
_POLL_INTERVAL, _POLL_INTERVAL_MAX = 0.05, 0.5
# How often a thread that waits for sockets checks what other threads have done with its streams.
_SHARED_POLL_INTERVAL = 0.005
# Beside so many blocking calls in the process, further ones start one by one. It is at most `_SHARED_SLOTS`, or new
# calls on streams would take the CPU time of those that wait for a socket.
_UNPACED_CALLS_MAX = 64
# Beyond so many calls on a stream, each adds these seconds between the checks of those that do not watch its socket.
_POLLING_CALLS_MAX, _POLL_INTERVAL_PER_CALL = 32, 0.002

# The shortest first timeout.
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
# Silent attempts after which datagrams fit any path, and after which they leave from a new socket.
_NARROW_AFTER, _NEW_SOCKET_AFTER = 2, 3
# Seconds for which datagrams then stay small, and for which a path counts as lossy or crowded.
_NARROW_FOR, _LOSSY_FOR = 30.0, 10.0
# The replaced sockets that a channel still reads, and the seconds for which it does if it is never idle.
_OLD_SOCKETS_MAX, _OLD_SOCKET_READ_FOR = 4, 10.0
# The calls of one lane and event loop that send datagrams or retry. Further ones wait.
_ASYNC_CALLS_MAX = 128
# Further places for reads of values that were short, because the others may turn out to be long and slow.
_SHORT_READS_RESERVE = 16
# Beside so many calls of their lane, awaited reads share packets on a stream.
_CROWD_CALLS = 4
# Beside so many unfinished writes of its key, an awaited write takes the lane of hot keys.
_HOT_KEY_WRITES = 4
# The UDP sockets that a client keeps between calls, and the further channels that keep only their cookies and sessions.
_IDLE_SOCKETS_MAX, _PARKED_CHANNELS_MAX = 8, 256
# A blocking call gets a UDP socket while fewer calls of its client have one, or fewer of its lane.
_SHARED_SLOTS, _LANE_SLOTS = 64, 8
# The client sessions that are kept for any call; those kept for the keys of abandoned writes; and those keys.
_SPARE_SESSIONS_MAX, _ABANDONED_SESSIONS_MAX, _ABANDONED_KEYS_MAX = 1_024, 256, 4_096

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

# Seconds after a quick reply in which small calls stay with one server, for its warm caches, and reads are not timed.
_ROUTINE_FOR = 0.005
# The members that reads prefer in that time, if not all have every key.
_ROUTINE_MEMBERS = 8

# A short-lived client does not fetch the placement.
_ROUTE_AFTER_REQUESTS = 64
# Seconds until the placement is fetched again, after a success and otherwise.
_PLACEMENT_INTERVAL, _PLACEMENT_RETRY_INTERVAL = 30.0, 5.0
# 4,096 members, and 65,536 partitions with 16 replicas.
_PLACEMENT_BYTES_MAX = 8 + 4_096 * 19 + (32 << 16)
# BLAKE3 in Python costs as much as several hops, so a long key is hashed only after so many single calls.
_HASH_AFTER_USES = 8
# A read counts once more for so many bytes, because its hop costs more.
_BYTES_PER_USE = 8 << 10
# The fewest and the most long keys that are hashed together, which is much cheaper for each.
_HASHED_TOGETHER_MIN, _HASHED_TOGETHER_MAX = 8, 512
# A `get_many` is split among replicas if its values have this mean length, into parts of at least so many bytes.
_ROUTED_VALUE_BYTES_MIN, _PART_BYTES_MIN = 1 << 10, 16 << 10
# A call with fewer requests per member is not routed, because that would only split its batches.
_ROUTED_BATCH_REQUESTS_MIN = 16
# The keys whose hashes, uses or replicas are remembered. A full table is cleared.
_LONG_KEYS_MAX = 8_192

_STREAM_MAGIC = b"VltS"
# Magic, code, longest value and nonce.
_GREETING = struct.Struct("<4sBI16s")
# Length, an unused MAC, ID and `start_by_ms` of a request; and length, ID and code of a reply.
_REQUEST_HEAD, _REPLY_HEAD = struct.Struct("<I16x16sI"), struct.Struct("<I16sB")
_REPLY_HEAD_BYTES = _REPLY_HEAD.size
# Replies come in order, and nodes do not deduplicate reads. So they all have this ID, and no deadline.
_STREAM_READ_ID, _NO_START_BY = b"\xff" * 16, 0xFFFF_FFFF
# The head of a reply with its ID and code as one field, and that field for a hit.
_HIT_HEAD, _STREAM_HIT = struct.Struct("<I17s"), _STREAM_READ_ID + b"\0"
_STREAM_REPLY_BYTES_MAX = LARGE_VALUE_BYTES_MAX + 320
# The code for an attempt that could not start in time, and was not executed.
_TOO_LATE = 0x44
# Seconds within which all attempts of a streamed write must start, or the only attempt of a slow upload.
_START_WITHIN, _SLOW_START_WITHIN = 5.0, 120.0
# Seconds for which a stream is reused after its last reply, and after its greeting: `start_by_ms` has 32 bits.
_STREAM_IDLE_MAX, _STREAM_AGE_MAX = 60.0, 86_400.0
# Seconds without progress after which a stream is replaced. A node answers a request within 3 s.
_STREAM_SILENCE_MAX = 3.5
# It is also replaced if it owes more replies than this that no call waits for, the oldest for so many seconds.
_ABANDONED_REPLIES_MAX, _ABANDONED_AGE_MAX = 16, 2.5
# Once every stream of a lane has so many calls, a client opens another, up to the limits per lane and in all.
_CALLS_PER_STREAM, _LANE_STREAMS_MAX, _POOL_STREAMS_MAX = 4, 2, 32
# With so many streams it opens no further one to save a hop, which leaves room for the other lanes.
_ROUTED_STREAMS_MAX = 24
# The streams that only wait for their last replies. The oldest is closed.
_DRAINING_STREAMS_MAX = 8
# Seconds without a greeting before values fall back to datagrams, which covers one lost SYN; and for how long they do.
_STREAM_OPEN_WAIT, _STREAM_RETRY_INTERVAL = 1.5, 10.0
# The seconds, and the share of a deadline, for which requests that need no IP fragments wait for a first greeting.
_STREAM_GRACE, _STREAM_GRACE_SHARE = 0.1, 0.1
# Seconds for which a call without a deadline keeps asking nodes that have no room for its stream.
_STREAM_FULL_WAIT_MAX = 30.0
# A stream sends no further request while so many, or so many bytes, are unanswered.
_STREAM_REQUESTS_MAX, _STREAM_WINDOW_BYTES = 1_024, 4 << 20
# It starts with fewer bytes, because all that it owes is requested twice if it stalls.
_FIRST_STREAM_WINDOW_BYTES = 256 << 10
# It allows fewer bytes while replies take longer than so many seconds, or half the deadline, but not in its first RTTs.
_STREAM_DELAY_MAX, _SLOW_START_ROUND_TRIPS = 1.0, 16
# The RTTs that a cold stream needs for what one burst of datagrams carries.
_COLD_STREAM_ROUND_TRIPS = 4
# What one call sends on a stream before the next has its turn. A longer call is bulk.
_TURN_BYTES = 64 << 10
# The most of one read from a stream. From 128 KiB on, the allocator would map new pages for each.
_RECEIVE_BYTES = 120 << 10
# The TCP segment that fits the smallest IPv6 MTU, so that streams do not depend on path MTU discovery.
_SEGMENT_BYTES_MAX = 1_220
# The keys whose value lengths are remembered; and the short values of other keys after which those use UDP again.
_KNOWN_LENGTHS_MAX, _GUESSES_MAX = 8_192, 32
# The streams of one call, and the attempts of one request on them.
_STREAMS_MAX, _STREAM_ATTEMPTS_MAX = 8, 10
# So many of those go to another server without a pause after a refusal. The others must outlast a brief outage.
_STREAM_PROMPT_RETRIES_MAX = 3
# A stream's timeout allows for sending and replicating its values at this rate.
_STREAM_BYTES_PER_SECOND = 1 << 20
# The least that it allows for them, in seconds, which covers one TCP retransmission.
_STREAM_TRANSFER_WAIT_MIN = 0.25

# Lanes. Calls of different lanes share no stream, window or queue, so they never wait for each other.
_SMALL_READS, _GUESSED_READS, _READS, _BULK_READS, _SMALL_WRITES, _HOT_WRITES, _WRITES, _BULK_WRITES = range(8)

_PUT, _GET, _REMOVE, _BATCH, _BATCH_PIECE = 1, 2, 3, 0x29, 0x2E
_PUT_WITH_CONTEXT, _GET_SIBLINGS, _ITEM = 0x25, 0x26, 0x2B
_IS_ALIVE, _GET_PLACEMENT, _SCAN, _HELLO = 6, 0x28, 0x2C, 0x2D
# The bytes of names in a page of a scan. A loss halves them, until there was none for so many seconds.
_PAGE_BYTES_MIN, _PAGE_BYTES_MAX, _PAGE_REDUCED_FOR = 7_680, 48 << 10, 30.0
# The key of a scan that asks for the unreachable members.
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
# The limits of a batch in pieces, and of an item's value that uses pieces while there is no stream.
_PIECES_MAX, _PIECED_BATCH_BYTES_MAX, _PIECED_VALUE_BYTES_MAX = 64, 32 << 10, 16 << 10
# Seconds without pieces after a server rejected them.
_PIECES_RETRY_INTERVAL = 30.0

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
# Seconds without use after which a session ends. The process may have been restored from a snapshot, like other copies.
_SESSION_IDLE_MAX = 10.0
# The lag in a session ID has 16 bits.
_LAG_MAX = 0xFFFF
# Datagrams that are read before overdue timers run, so that a flood cannot block them.
_DRAIN_MAX = 1_024

_SESSION_MAGIC = b"\xf5VS"
# Magic and session, sequence and lag.
_SESSION_ID = struct.Struct(">10sIH")
# In strict mode, an ID with a lower sequence number retires no other.
_TRACKED_SEQUENCE_MIN = 16
_SPLIT_MAGIC = b"\xf5VBtch"
_READ_MAGIC = b"\xf5VRead"
# Magic, datagram limit and a unique number.
_READ_ID = struct.Struct(">6sHQ")
# It asks for nothing but what all these do: that a node relays the reply to any retry.
_PLAIN_MAGIC = b"\xf5VP"
_CLUSTER_MAGIC = b"\xf5VClus\x06\x00"
# The length of a cluster tag, of its header, and of its part that ends the nonce of a greeting.
_CLUSTER_TAG_BYTES, _CLUSTER_HEADER_BYTES, _CLUSTER_MARK_BYTES = 8, 17, 4
# The offset in the placement that stands for the tag, and the code with which another cluster refuses it.
_CLUSTER_TAG_OFFSET, _WRONG_CLUSTER = 0xFFFF_FFFF, 0x45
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
    _CANNOT_ENCRYPT: "the node cannot encrypt: it has no client-key-file",
}

_UNFOUNDED = ". If the cluster is new, too few of its seeds have started: start a majority, or set bootstrap-expect"
_EXPLANATIONS = {
    **_REFUSALS,
    CONFLICT: "conflict: the key has siblings or no room for more, or a counter's value is not a number",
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
# The results and errors of a multi-key call, as in SomeFailed.
_Outcome = Tuple[List[Any], Dict[int, "VioletError"]]
# The pieces of incomplete replies, by what identifies each, and by offset.
_Partials = Dict[Tuple[object, int], Dict[int, bytes]]
# The default of an argument for which None means something else.
_OMITTED: Any = object()
