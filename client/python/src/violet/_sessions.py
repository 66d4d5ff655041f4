# SPDX-License-Identifier: MIT OR Apache-2.0
"""Client sessions, which number the writes on both transports."""

import collections
import contextlib
import os
import time
from typing import Deque, Dict, List, Sequence

from ._constants import (
    _ABANDONED_KEYS_MAX,
    _ABANDONED_SESSIONS_MAX,
    _COUNTER_MAX,
    _SESSION_ID,
    _SESSION_IDLE_MAX,
    _SESSION_MAGIC,
    _SPARE_SESSIONS_MAX,
    _TRACKED_SEQUENCE_MIN,
)


class _Session:
    """Numbers writes, so that each ID acknowledges earlier replies and nodes can free their completion records."""

    def __init__(self) -> None:
        self.prefix = b""
        # A new session starts whenever this is 0.
        self.sequence = 0
        # By the system time, because the monotonic clock of a restored VM continues where it stopped.
        self.used_at = 0.0

    def reserve(self, count: int) -> int:
        """Takes so many consecutive numbers, and returns the first."""
        now = time.time()
        is_idle = abs(now - self.used_at) >= _SESSION_IDLE_MAX
        if self.sequence == 0 or self.sequence + count - 1 > _COUNTER_MAX or is_idle:
            self.prefix, self.sequence = _SESSION_MAGIC + os.urandom(7), 0
        self.used_at = now
        self.sequence += count
        return self.sequence - count

    def next_id(self, lag: int) -> bytes:
        """The next ID. The `lag` requests before it may still be retried."""
        sequence = self.reserve(1)
        return _SESSION_ID.pack(self.prefix, sequence, min(lag, sequence))


class _Sessions:
    """Lends a session to each call that writes. Every step is atomic, so threads need no lock.

    The session of an abandoned write is kept for the next write of its key. That one's ID then retires the abandoned
    ID, so the node can drop a copy that is still in the network.
    """

    def __init__(self) -> None:
        self.spare: Deque[_Session] = collections.deque(maxlen=_SPARE_SESSIONS_MAX)
        # The keys of one call share a list, which is empty once its session has been taken.
        self.abandoned: Dict[bytes, List[_Session]] = {}
        # Those lists, oldest first. Nodes track a limited number of sessions, so the oldest is used again.
        self.kept: Deque[List[_Session]] = collections.deque()

    def take(self, keys: Sequence[bytes]) -> _Session:
        if self.abandoned:
            for key in filter(self.abandoned.__contains__, keys):
                with contextlib.suppress(LookupError):
                    return self.abandoned.pop(key).pop()
        try:
            return self.spare.pop()
        except IndexError:
            return _Session()

    def put(self, session: _Session, abandoned_keys: Sequence[bytes]) -> None:
        if not 0 < len(abandoned_keys) <= _ABANDONED_KEYS_MAX:
            self.spare.append(session)
            return
        if len(self.abandoned) + len(abandoned_keys) > _ABANDONED_KEYS_MAX:
            self.abandoned.clear()
        if 0 < session.sequence < _TRACKED_SEQUENCE_MIN:
            session.sequence = _TRACKED_SEQUENCE_MIN
        shared = [session]
        self.abandoned.update(dict.fromkeys(abandoned_keys, shared))
        self.kept.append(shared)
        if len(self.kept) > _ABANDONED_SESSIONS_MAX:
            with contextlib.suppress(IndexError):
                self.spare.append(self.kept.popleft().pop())
