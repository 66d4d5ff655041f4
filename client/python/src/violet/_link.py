# SPDX-License-Identifier: MIT OR Apache-2.0
"""Estimates of value lengths and RTTs, and the retry schedule."""

import functools
import math
import os
import time
from typing import Dict, Set, Tuple

from ._constants import (
    WAITS,
    _ATTEMPT_SHARE,
    _BULK_READS,
    _DISTANCE_INTERVAL,
    _DISTANCE_WAIT_MAX,
    _FIRST_WAIT_MIN,
    _GUESSED_READS,
    _GUESSES_MAX,
    _ID_BYTES,
    _KNOWN_LENGTHS_MAX,
    _LOCAL_RTT_MAX,
    _PAGE_BYTES_MAX,
    _PAGE_BYTES_MIN,
    _PAGE_REDUCED_FOR,
    _READS,
    _RTT_TIMEOUT_MAX,
    _SLOW_ATTEMPT_SHARE,
    _SMALL_READS,
    _STREAM_RETRY_INTERVAL,
    _STREAM_SILENCE_MAX,
    _TURN_BYTES,
    _WAIT_MAX,
    _WAIT_MIN,
)
from ._routing import _about
from ._runtime import _queue_event


class _Lengths:
    """Predicts the lengths of values, so that a read starts on the right transport. Racing threads may lose one."""

    def __init__(self) -> None:
        # By the hash of a key: the lengths above a datagram, and the other keys. A full table is cleared.
        self.known: Dict[int, int] = {}
        self.short: Set[int] = set()
        # The length that an unknown key is assumed to have, until so many more have had short values.
        self.guess = self.guesses = 0
        # The same for the mean of a `get_many`.
        self.mean = 0

    def classify(self, key: bytes) -> Tuple[int, int]:
        """The lane of a read, and the expected length."""
        length = self.known.get(hash(key))
        if length:
            return _READS if length <= _TURN_BYTES else _BULK_READS, length
        return (_GUESSED_READS, self.guess) if 0 < self.guesses and hash(key) not in self.short else (_SMALL_READS, 0)

    def record(self, key: bytes, length: int) -> None:
        """`length` is 0 for a value that fits a datagram."""
        is_new = hash(key) not in self.known and hash(key) not in self.short
        if not length:
            self.guesses -= is_new
            self.known.pop(hash(key), None)
            return self.record_short(key)
        if is_new and length <= _TURN_BYTES:
            # A node sends no datagrams of a much longer value, so asking for that by UDP wastes little.
            self.guess, self.guesses = length, _GUESSES_MAX
        self.short.discard(hash(key))
        self.store(hash(key), length)

    def record_short(self, key: bytes) -> None:
        if _KNOWN_LENGTHS_MAX <= len(self.short):
            self.short.clear()
        self.short.add(hash(key))

    def mean_of_many(self, first_key: bytes) -> int:
        return self.known.get(~hash(first_key), self.mean)

    def record_many(self, first_key: bytes, mean: int) -> None:
        if ~hash(first_key) not in self.known:
            self.mean = mean
        self.store(~hash(first_key), mean)

    def store(self, digest: int, length: int) -> None:
        if _KNOWN_LENGTHS_MAX <= len(self.known) and digest not in self.known:
            self.known.clear()
        self.known[digest] = length


# Retries


class _Link:
    """What a client has learned about its path to the cluster. Racing threads may lose a sample."""

    def __init__(self, timeout: float) -> None:
        # Estimated from round-trip times, as in TCP.
        self.timeout = timeout
        self.mean = self.deviation = 0.0
        # It follows shorter samples at once, and longer ones slowly; 0 while there is none.
        self.least_rtt = 0.0
        # A recent RTT was local, so longer ones are probably due to queues.
        self.local_until = -math.inf
        # Retries give no samples, so the next call sends a probe along: its ID, and when it left.
        self.is_rtt_unclear = False
        self.probe_id, self.timed_at = b"", -math.inf
        # Recently, datagrams have vanished twice in a row; pieces were lost; calls have overlapped on a stream.
        self.narrow_until = self.lossy_until = self.crowded_until = -math.inf
        # When a stream last delivered anything, and when a call last gave up waiting for one to open.
        self.stream_heard_at = self.stream_missed_at = -math.inf
        # When streams may be tried next for what pieces can carry.
        self.streams_from = -math.inf
        # When a reused stream last fell silent. A firewall that forgot it has forgotten those idle since then too.
        self.forgotten_at = -math.inf
        # The page size of scans after the last loss, and until when it applies.
        self.reduced_page_bytes, self.page_reduced_until = 0, -math.inf

    def page_bytes(self, now: float) -> int:
        return self.reduced_page_bytes if now < self.page_reduced_until else _PAGE_BYTES_MAX

    def on_page_lost(self, now: float) -> None:
        self.reduced_page_bytes = max(self.page_bytes(now) // 2, _PAGE_BYTES_MIN)
        self.page_reduced_until = now + _PAGE_REDUCED_FOR

    def avoid_streams(self, now: float, cause: str) -> None:
        if self.streams_from <= now:
            _queue_event("falling back to UDP: %s", cause)
        self.streams_from = now + _STREAM_RETRY_INTERVAL

    def add(self, seconds: float) -> None:
        if seconds <= _LOCAL_RTT_MAX:
            self.local_until = time.perf_counter() + _DISTANCE_INTERVAL
        elif not self.mean and _WAIT_MIN < seconds:
            # The timeouts so far were too short for this distance, and no sign of loss.
            self.lossy_until = -math.inf
        mean, least = self.mean or seconds, self.least_rtt or seconds
        self.deviation += (abs(seconds - mean) - self.deviation) / 4
        self.mean = mean + (seconds - mean) / 8
        self.timeout = 1.25 * self.mean + 4 * self.deviation
        self.least_rtt = seconds if seconds <= least else least + min(seconds - least, least + _LOCAL_RTT_MAX) / 8

    def is_steady(self) -> bool:
        """Whether the RTT looks like distance. The delays of a busy host or link vary, or are longer."""
        return 0 < self.deviation < self.least_rtt / 16 and self.least_rtt < _DISTANCE_WAIT_MAX

    def wait_min(self) -> float:
        """No reply can be expected sooner."""
        return min(1.2 * self.least_rtt, _WAIT_MAX)

    def on_retried(self, since_first: float, since_last: float) -> bool:
        """Notes a reply that may belong to any attempt. Returns whether it is taken for that to the last.

        Behind a firewall only retries are answered, and longer timeouts would leave no room for them.
        """
        self.is_rtt_unclear = True
        if self.least_rtt and self.least_rtt / 2 <= since_last <= _about(self.least_rtt):
            return True
        self.timeout = max(self.timeout, 1.25 * since_first)
        return False

    def new_probe(self, now: float) -> bytes:
        self.probe_id, self.timed_at, self.is_rtt_unclear = os.urandom(_ID_BYTES), now, False
        return self.probe_id

    def on_reply(self, id: bytes, resumed_at: float) -> bool:
        """Returns whether this is the ID of the probe. Its reply is a sample, unless it has waited in the socket."""
        if id != self.probe_id:
            return False
        self.probe_id = b""
        if resumed_at <= self.timed_at:
            self.least_rtt = time.perf_counter() - self.timed_at
            self.add(self.least_rtt)
        return True

    def has_stream(self) -> bool:
        """Whether streams have worked just now."""
        return max(self.stream_missed_at, time.perf_counter() - _STREAM_SILENCE_MAX) < self.stream_heard_at


@functools.lru_cache(maxsize=256)
def _schedule(timeout_centiseconds: int, floor_ms: int, deadline: float) -> Tuple[float, ...]:
    """The timeouts of all attempts. They last as long as WAITS, or beyond the deadline."""
    timeout, share = min(timeout_centiseconds / 100, _RTT_TIMEOUT_MAX), deadline * _ATTEMPT_SHARE
    floor = floor_ms / 1000
    first = max(min(_FIRST_WAIT_MIN, share), min(timeout, deadline * _SLOW_ATTEMPT_SHARE), floor)
    waits, wait = [first, max(min(max(timeout, _WAIT_MIN), share), floor)], first
    while sum(waits) < min(sum(WAITS), 2 * deadline):
        waits.append(max(min(wait, share, _WAIT_MAX), floor))
        wait *= 2
    waits[-1] -= max(sum(waits) - sum(WAITS), 0.0)
    return tuple(waits)
