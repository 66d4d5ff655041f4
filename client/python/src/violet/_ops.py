# SPDX-License-Identifier: MIT OR Apache-2.0
"""Operations: checks their arguments, and turns replies into results."""

import binascii
import datetime
import functools
import math
import re
import struct
import warnings
from typing import (
    Any,
    Callable,
    Dict,
    Generic,
    Iterable,
    List,
    Mapping,
    Optional,
    Sequence,
    TYPE_CHECKING,
    Tuple,
    Union,
)

from ._constants import (
    Answer,
    CONFLICT,
    ITEM_KEY_BYTES_MAX,
    KEY_BYTES_MAX,
    LARGE_VALUE_BYTES_MAX,
    Pairs,
    SCAN_INCOMPLETE,
    Text,
    Ttl,
    VALUE_BYTES_MAX,
    _CHECKSUM,
    _CONTEXT_BYTES_MAX,
    _GET,
    _GET_SIBLINGS,
    _HAS_INITIAL,
    _HAS_TTL,
    _ID_BYTES,
    _ITEM,
    _ITEM_REPLY,
    _ITEM_REQUEST,
    _OMITTED,
    _ONE_BYTE,
    _Outcome,
    _PUT,
    _PUT_WITH_CONTEXT,
    _REMOVE,
    _SCAN,
    _TTL_MAX,
)
from ._results import (
    Cas,
    CasResult,
    Item,
    LengthError,
    NumberLost,
    Refused,
    ScanIncomplete,
    ScanPage,
    Siblings,
    SomeFailed,
    Status,
    VioletError,
    _GET_VERB,
    _ScanUnknown,
    _Verb,
    _bytes,
)
from ._servers import _Server
from ._wire import _BareValue, _Reply, _envelope, _malformed, _payload, _slice, _varint

if TYPE_CHECKING:
    from ._datagrams import _Flight


class Op(Generic[Answer]):
    """An entry of `batch`. Each static method checks the arguments of the `Client` method that has its name."""

    __slots__ = ("_command", "_key", "_value", "_conclude", "_fallback", "_is_write")

    def __init__(
        self,
        command: int,
        key: bytes,
        value: Optional[bytes],
        conclude: Callable[["_Reply"], Answer],
        fallback: int = 0,
    ) -> None:
        self._command, self._key, self._value, self._conclude = command, key, value, conclude
        # The plain command that replaces this item command at a server that takes no items; 0 if there is none.
        self._fallback = fallback
        if command == _ITEM and value:
            self._is_write = value[0] != _GET_VERB
        else:
            self._is_write = command not in (_GET, _GET_SIBLINGS, _SCAN)

    @staticmethod
    def get(key: Text) -> "Op[Optional[bytes]]":
        key = _key(key, ITEM_KEY_BYTES_MAX)
        return Op(_ITEM, key, _GET_HEADS[len(key)] + key, _item_value, _GET if len(key) <= KEY_BYTES_MAX else 0)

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
        return Op(_ITEM, key, _REMOVE_HEADS[len(key)] + key, _was_there, _REMOVE if len(key) <= KEY_BYTES_MAX else 0)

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
        return _Request(self)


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
    # Overload replies after which it went to the next server without a pause.
    skipped_pauses = 0
    send_by = math.inf
    is_alone = False
    # It is a write with an attempt that timed out.
    may_have_executed = False
    # An earlier flight carried its bytes and was not refused, so a refusal now does not tell its outcome.
    is_in_doubt = False
    # The server that did not answer its last batch.
    silent_batch_server: Optional[_Server] = None
    batch_timeouts = 0
    first_sent_at = last_sent_at = 0.0
    # The socket from which it last left.
    socket: Any = None
    # The replica to try first.
    route: Optional[_Server] = None
    # It is a write that exceeds a datagram, so it travels in a batch in pieces even when alone.
    needs_pieces = False
    # The ID of such a batch that has just timed out. The retry reuses it, so that a late refusal counts.
    batch_id = b""
    is_streamed = False
    # Datagrams can carry it, but it takes a stream that is ready: a write only if it has not left yet.
    prefers_stream = False
    # Attempts on streams, and those of them that are known not to have been executed.
    streamed = too_late = 0
    # Those that another call's interrupt has ended. They do not count toward the limit.
    interrupted = 0
    # It travels in IP fragments, because neither pieces nor a stream can carry it.
    has_fallen_back = False
    # It was resent early because the server list changed.
    was_redirected = False

    def __init__(self, operation: Op[Any]) -> None:
        self.command, self.key, self.value = operation._command, operation._key, operation._value
        self.conclude, self.fallback, self.is_write = operation._conclude, operation._fallback, operation._is_write

    def operation(self) -> Op[Any]:
        """What it is now, because it can become a plain command."""
        return Op(self.command, self.key, self.value, self.conclude, self.fallback)

    def become_plain(self) -> None:
        self.command, self.value, self.fallback, self.prefers_stream = self.fallback, None, 0, False
        self.conclude = _was_there if self.is_write else _value

    def may_take_stream(self) -> bool:
        return self.prefers_stream and not (self.is_write and self.sent)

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


def _key(text: Text, bytes_max: int = KEY_BYTES_MAX) -> bytes:
    key = text.encode() if type(text) is str else _bytes(text)
    if not 1 <= len(key) <= bytes_max:
        raise _wrong_key_length(len(key), bytes_max)
    return key


def _wrong_key_length(length: int, bytes_max: int) -> LengthError:
    return LengthError("the key has %d bytes; 1 to %d are allowed" % (length, bytes_max))


def _keys(texts: Iterable[Text]) -> List[bytes]:
    if isinstance(texts, (str, bytes, bytearray, memoryview)):
        raise TypeError("this takes a list of keys, not one key")
    keys = [text.encode() if type(text) is str else _bytes(text) for text in texts]
    for length in sorted(set(map(len, keys))):
        if not 1 <= length <= ITEM_KEY_BYTES_MAX:
            raise _wrong_key_length(length, ITEM_KEY_BYTES_MAX)
    return keys


def _pairs(values: Pairs) -> Iterable[Tuple[Text, Text]]:
    if isinstance(values, Mapping):
        return values.items()
    pairs = list(values)
    # A text of two characters would unpack as a pair.
    if any(issubclass(kind, (str, bytes, bytearray, memoryview)) for kind in set(map(type, pairs))):
        raise TypeError("this takes a mapping or (key, value) pairs")
    return pairs


def _outcome(result_at: Callable[[int], Any], count: int) -> _Outcome:
    results: List[Any] = []
    errors: Dict[int, VioletError] = {}
    for place in range(count):
        try:
            results.append(result_at(place))
        except VioletError as error:
            results.append(None)
            errors[place] = error
    return results, errors


def _results(outcome: _Outcome) -> List[Any]:
    results, errors = outcome
    if errors:
        raise SomeFailed(results, errors)
    return results


def _results_or_errors(outcome: _Outcome) -> List[Any]:
    results, errors = outcome
    return [errors.get(place, result) for place, result in enumerate(results)]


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
    return (reply.value or b"") if not reply.status or _was_there(reply) else None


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


def _heads(verb: _Verb) -> List[bytes]:
    """What precedes the key in an item command without other arguments, by the length of the key."""
    return [_ITEM_REQUEST.pack(verb, 0, length, 0, 0, 0, 0, 0) for length in range(ITEM_KEY_BYTES_MAX + 1)]


_GET_HEADS, _REMOVE_HEADS = _heads(_Verb.GET), _heads(_Verb.REMOVE)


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


def _item(reply: _Reply) -> Item:
    _succeed(reply)
    if reply.value is None or len(reply.value) < _ITEM_REPLY.size:
        raise _malformed(reply)
    token, ttl_ms, flags = _ITEM_REPLY.unpack_from(reply.value)
    return Item(reply.value[_ITEM_REPLY.size :], flags, token, ttl_ms / 1000 if ttl_ms else None)


def _found_item(reply: _Reply) -> Optional[Item]:
    return _item(reply) if _was_there(reply) else None


def _item_value(reply: _Reply) -> Optional[bytes]:
    if isinstance(reply, _BareValue):
        return _value(reply)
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


@functools.lru_cache(maxsize=None)
def _read_template(key_bytes: int) -> Tuple[bytes, bytes, bytes, int]:
    """For a batched read: the bytes before its ID, before its payload and before its key; and its length."""
    read = Op.get(bytes(key_bytes))
    payload = _payload(read._command, None, read._value)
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
