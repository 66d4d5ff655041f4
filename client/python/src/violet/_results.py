# SPDX-License-Identifier: MIT OR Apache-2.0
"""The results and errors of calls."""

import enum
import re
from typing import Any, Dict, List, NamedTuple, Optional

from ._constants import CONFLICT, Text, _EXPLANATIONS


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
# The codes that end a request whatever came before.
_FINAL = frozenset((0, 1, 2, CONFLICT))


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
    further keys. It is None if the reply does not tell.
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
    """The servers kept shedding the request, or lack the members that an item needs."""


class Closed(VioletError, ValueError):
    """The client is closed. If that happened during the call, the request may have been executed."""


class _NoSocket(VioletError, OSError):
    """The process has no free descriptor or port."""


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
        return super().__str__() + "; the server has no scan"


class NumberLost(VioletError):
    """A counter was changed, but its new value was lost. Repeating the call would count twice."""


class LockTimeout(VioletError):
    """Another holder had the lock until the timeout."""


class LockLost(VioletError):
    """The lock has expired or was removed, so another holder may have had it."""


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


def _is_interrupt(error: OSError) -> bool:
    """Whether a signal handler raised this, typically as a TimeoutError, and not the socket."""
    return error.errno is None and error.args != ("timed out",)


# Arguments and results


def _bytes(text: Text) -> bytes:
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, (bytes, bytearray, memoryview)):
        return bytes(text)
    raise TypeError("keys and values are str or bytes, not %s" % type(text).__name__)


def _shown(text: str) -> str:
    """Escapes the characters that would control a terminal."""
    controls = "[\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"
    return re.sub(controls, lambda found: "\\u{%x}" % ord(found.group()), text)


def _joined(host: str, port: int) -> str:
    return "[%s]:%s" % (host, port) if ":" in host else "%s:%s" % (host, port)
