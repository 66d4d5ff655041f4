"""A client of Violet in one file. It needs Python 3.8 or later and nothing else.

    import violet

    with violet.Client("127.0.0.1:4410,127.0.0.1:4411") as client:
        client.put("greeting", "hello")
        client.get("greeting")      # b"hello", and None for a key that does not exist
        client.remove("greeting")   # True, and False for a key that does not exist

A request that gets no reply is sent again, to another server each time and with the same id, so that the
cluster executes it once. Any number of threads may use one client at the same time.

As a program:  python3 violet.py --servers LIST get KEY
"""

import argparse
import binascii
import contextlib
import enum
import os
import random
import socket
import struct
import sys
import time
import warnings
from typing import (
    Any,
    Callable,
    Dict,
    Iterable,
    Iterator,
    List,
    Mapping,
    NamedTuple,
    Optional,
    Sequence,
    Tuple,
    TypeVar,
    Union,
)

__all__ = [
    "Client",
    "KEY_BYTES_MAX",
    "LengthError",
    "Overloaded",
    "Refused",
    "ServersError",
    "SomeFailed",
    "Status",
    "TimedOut",
    "VALUE_BYTES_MAX",
    "VioletError",
]

KEY_BYTES_MAX = 32
VALUE_BYTES_MAX = 10_000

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

_PUT, _GET, _REMOVE, _BATCH = 1, 2, 3, 0x29
_ID_BYTES = 16
_DATAGRAM_BYTES_MAX = 65_507

# Servers take no more requests in one batch.
_BATCH_REQUESTS_MAX = 64
# A batch that would be longer takes no more requests: it would save little, and one lost packet loses all of
# them. Servers take 59,000 bytes, so a value of any length fits.
_BATCH_BYTES_WANTED = 8 * 1024
# How often a batch is sent. Servers of other kinds may be silent about it.
_BATCH_ATTEMPTS = 2
# Batches under way at once. Each reply may have 59,000 bytes, and a socket's buffer has room for three.
_BATCHES_MAX = 3
# Single requests under way at once.
_SINGLES_MAX = 64
# Requests that complete before the next ones start. This bounds the 16-bit lag in their session IDs.
_WINDOW = 4096

_SESSION_MAGIC = b"\xf5VS"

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


class VioletError(Exception):
    """What all errors of this module are."""


class ServersError(VioletError, ValueError):
    """The list of servers has none, cannot be read, or has a line that is no server."""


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
        return "%s answered: %s" % (self.server, name)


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

    Keys and values are bytes, or text that is sent as UTF-8. A key has 1 to 32 bytes, a value 0 to 10,000.

    Every call raises LengthError, TimedOut, Overloaded or Refused when it has no result.
    """

    def __init__(
        self,
        servers: Union[str, "os.PathLike[str]", Iterable[Union[str, Address]]],
        waits: Sequence[float] = WAITS,
    ) -> None:
        self._servers = _find_servers(servers)
        self._waits = tuple(waits)
        self._takes_batches = True
        # Addresses of servers that did not reply, and until when they are asked after the others.
        self._silent: Dict[Any, float] = {}
        # Each call takes a socket for itself and puts it back, so threads do not wait for each other.
        self._idle: List[_Socket] = []
        self._is_closed = False
        # Sessions that no call is using.
        self._sessions: List[_Session] = []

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
        with self._in_session([request]):
            [call] = self._send([(request.id, request.payload())], self._waits)
        return call.result()

    @contextlib.contextmanager
    def _in_session(self, requests: List["_Request"]) -> Iterator[None]:
        """Gives writes the IDs of a session that no other thread uses until the block ends."""
        if requests[0].command == _GET:
            yield
            return
        try:
            session = self._sessions.pop()
        except IndexError:
            session = _Session()
        if session.process != os.getpid() or 1 << 32 < session.sequence + len(requests):
            session = _Session()
        for lag, request in enumerate(requests):
            request.id = session.prefix + struct.pack(">IH", session.sequence + lag, lag)
        session.sequence += len(requests)
        try:
            yield
        finally:
            self._sessions.append(session)

    def _ask_window(self, requests: List["_Request"]) -> bool:
        """Completes requests. Returns False early if no server replies."""
        while self._takes_batches:
            some = _next_of_each_key(requests)
            if len(some) < 2 or not self._ask_in_batches(some):
                break
        while True:
            some = _next_of_each_key(requests)
            if not some:
                return True
            if not self._ask_one_by_one(some):
                return False

    def _ask_many(self, requests: List["_Request"], conclude: Callable[["_Reply"], Answer]) -> List[Answer]:
        for start in range(0, len(requests), _WINDOW):
            window = requests[start : start + _WINDOW]
            with self._in_session(window):
                if not self._ask_window(window) and not any(isinstance(one.answer, _Reply) for one in window):
                    # In an outage, each further window would wait as long again.
                    break
        for request in requests:
            request.answer = request.answer or TimedOut("no server replied")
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

    def _ask_in_batches(self, requests: List["_Request"]) -> bool:
        """Sends requests in batches. Returns whether any of them was answered."""
        batches = _pack(requests)
        for start in range(0, len(batches), _BATCHES_MAX):
            some = batches[start : start + _BATCHES_MAX]
            wanted = [(os.urandom(_ID_BYTES), _payload(_BATCH, value=_batch_value(batch))) for batch in some]
            for batch, call in zip(some, self._send(wanted, self._waits[:_BATCH_ATTEMPTS])):
                if call.reply is None:
                    continue
                if call.reply.status == Status.UNKNOWN_COMMAND:
                    self._takes_batches = False
                for place, datagram in _batched_replies(call.reply.value or b""):
                    reply = _decode_reply(datagram)
                    if reply is None or len(batch) <= place or reply.id != batch[place].id:
                        continue
                    # An overloaded server is asked again for this request alone, which can wait as it wants.
                    if reply.status != Status.OVERLOAD:
                        batch[place].answer = reply._replace(server=call.reply.server)
        return any(request.answer for request in requests)

    def _ask_one_by_one(self, requests: List["_Request"]) -> bool:
        """Sends each request alone, many at a time, and goes on while there are replies. Returns whether there were."""
        for start in range(0, len(requests), _SINGLES_MAX):
            some = requests[start : start + _SINGLES_MAX]
            wanted = [(request.id, request.payload()) for request in some]
            for request, call in zip(some, self._send(wanted, self._waits)):
                try:
                    request.answer = call.result()
                except VioletError as error:
                    request.answer = error
            if all(isinstance(request.answer, TimedOut) for request in some):
                return False
        return True

    def _send(self, wanted: List[Tuple[bytes, bytes]], waits: Sequence[float]) -> List["_Call"]:
        """Sends payloads with their ids, all at the same time, and returns when each has a reply or none in time.

        For each the servers take turns in an order of its own.
        """
        # One socket reaches either IPv4 or IPv6 servers.
        family = random.choice(self._servers).family
        calls = [_Call(self._turns(family), id, payload, waits, self._silent) for id, payload in wanted]
        own = self._take_socket(family)
        try:
            self._run(calls, own.socket)
        finally:
            self._idle.append(own)
            if self._is_closed:
                self.close()
        return calls

    def _turns(self, family: int) -> List["_Server"]:
        """Servers in random order, those that were silent at the end."""
        servers = [server for server in self._servers if server.family == family]
        random.shuffle(servers)
        now = time.monotonic()
        return sorted(servers, key=lambda server: now < self._silent.get(server.address, 0.0))

    def _run(self, calls: List["_Call"], socket: socket.socket) -> None:
        while True:
            now = time.monotonic()
            for call in calls:
                call.advance(now, socket)
            under_way = [call for call in calls if not call.is_done]
            if not under_way:
                return
            wait = min(call.due for call in under_way) - time.monotonic()
            socket.settimeout(max(wait, 0.001))
            try:
                datagram, sender = socket.recvfrom(_DATAGRAM_BYTES_MAX)
            except OSError:
                # Nothing came in time, or the network says that a server is not there.
                continue
            reply = _decode_reply(datagram)
            if reply is None:
                continue
            self._silent.pop(sender, None)
            # Any member may answer, so the id alone tells which call a reply belongs to.
            reply = reply._replace(server=_joined(sender[0], sender[1]))
            for call in under_way:
                if call.id == reply.id:
                    call.take(reply, time.monotonic())

    def _take_socket(self, family: int) -> "_Socket":
        if self._is_closed:
            raise ValueError("the client is closed")
        try:
            idle = self._idle.pop()
        except IndexError:
            return _Socket(family)
        if idle.family == family and idle.process == os.getpid():
            return idle
        # A process that was forked must not read the replies of its parent.
        idle.socket.close()
        return _Socket(family)


class _Server(NamedTuple):
    """One server of the list."""

    name: str
    family: int
    address: Tuple[Any, ...]

    def __str__(self) -> str:
        return self.name


class _Socket:
    """A socket that hears any member, because it is connected to none."""

    def __init__(self, family: int) -> None:
        self.family = family
        self.process = os.getpid()
        self.socket = socket.socket(family, socket.SOCK_DGRAM)
        self.socket.bind(("", 0))


class _Session:
    """Numbers writes, so that each ID acknowledges earlier replies and nodes can free their completion records."""

    def __init__(self) -> None:
        self.process = os.getpid()
        self.prefix = _SESSION_MAGIC + os.urandom(7)
        self.sequence = 0


class _Reply(NamedTuple):
    """A reply, and the server that sent it."""

    id: bytes
    status: int = Status.SUCCESS
    value: Optional[bytes] = None
    overload_wait_ms: Optional[int] = None
    server: str = ""


class _Request:
    """A request for one key. Its id stays the same however it travels, so that it is executed once."""

    def __init__(self, command: int, key: bytes, value: Optional[bytes] = None) -> None:
        self.command, self.key, self.value = command, key, value
        self.id = os.urandom(_ID_BYTES)
        # What came of it, when it is one of many.
        self.answer: Union[None, _Reply, VioletError] = None

    def payload(self) -> bytes:
        return _payload(self.command, self.key, self.value)

    def result(self) -> _Reply:
        if isinstance(self.answer, _Reply):
            return self.answer
        assert self.answer is not None, "all requests have been asked"
        raise self.answer


class _Call:
    """A request that is under way, with its repeats."""

    def __init__(
        self,
        servers: List[_Server],
        id: bytes,
        payload: bytes,
        waits: Sequence[float],
        silent: Dict[Any, float],
    ) -> None:
        self.servers = servers
        self.id = id
        self.due = 0.0
        self.is_done = False
        self.reply: Optional[_Reply] = None
        self._payload = payload
        self._datagram = _envelope(id, payload)
        self._waits = waits
        self._silent = silent
        self._attempt = 0
        self._sent = 0
        self._is_pausing = False
        self._pauses = 0
        self._error: Optional[VioletError] = None
        self._failure: Optional[OSError] = None

    def advance(self, now: float, socket: socket.socket) -> None:
        """Sends the next attempt when it is due. The call ends when there is none."""
        if self.is_done or now < self.due:
            return
        if self._is_pausing:
            # The old id has its answer: "overloaded".
            self._is_pausing = False
            self.id = os.urandom(_ID_BYTES)
            self._datagram = _envelope(self.id, self._payload)
            self._attempt = 0
        elif 0 < self._sent:
            self._silent[self._server().address] = now + _SILENT_FOR
        if self._attempt == len(self._waits):
            self.is_done = True
            return
        self._sent += 1
        try:
            socket.sendto(self._datagram, self._server().address)
        except OSError as failure:
            # As good as lost; the next attempt sees to it.
            self._failure = failure
        self.due = now + self._waits[self._attempt]
        self._attempt += 1

    def _server(self) -> _Server:
        """The server that was asked last."""
        return self.servers[(self._sent - 1) % len(self.servers)]

    def take(self, reply: _Reply, now: float) -> None:
        """Takes a reply to this request."""
        wait_ms = _UNNAMED_WAIT_MS if reply.overload_wait_ms is None else reply.overload_wait_ms
        if reply.status != Status.OVERLOAD:
            self.reply = reply
            self.is_done = True
        elif self._is_pausing:
            # Another copy of what it waits for already.
            return
        elif wait_ms < 0 or self._pauses == _OVERLOAD_ROUNDS_MAX:
            self._error = Overloaded("%s is overloaded" % reply.server)
            self.is_done = True
        else:
            self._is_pausing = True
            self._pauses += 1
            self.due = now + min(wait_ms / 1000, _OVERLOAD_WAIT_MAX)

    def result(self) -> _Reply:
        """Returns the reply, or raises what kept it away."""
        if self.reply is not None:
            return self.reply
        if self._error is not None:
            raise self._error
        asked = ", ".join(str(server) for server in self.servers[: self._sent])
        times = "1 attempt" if self._sent == 1 else "%d attempts" % self._sent
        why = "" if self._failure is None else " (%s)" % self._failure
        raise TimedOut("no reply from %s after %s%s" % (asked, times, why)) from self._failure


def _bytes(text: Text) -> bytes:
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, (bytes, bytearray, memoryview)):
        return bytes(text)
    raise TypeError("keys and values are str or bytes, not %s" % type(text).__name__)


def _key(text: Text) -> bytes:
    key = _bytes(text)
    if not 1 <= len(key) <= KEY_BYTES_MAX:
        raise LengthError("the key has %d bytes; 1 to %d are allowed" % (len(key), KEY_BYTES_MAX))
    return key


def _keys(texts: Iterable[Text]) -> List[bytes]:
    if isinstance(texts, (str, bytes, bytearray, memoryview)):
        raise TypeError("this takes a list of keys, not one key")
    return [_key(text) for text in texts]


def _checked_value(text: Text) -> bytes:
    value = _bytes(text)
    if VALUE_BYTES_MAX < len(value):
        raise LengthError("the value has %d bytes; at most %d are allowed" % (len(value), VALUE_BYTES_MAX))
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


# Many requests in one datagram


def _next_of_each_key(requests: List[_Request]) -> List[_Request]:
    """The first request without an answer for each key. Others for the same key wait for that answer."""
    first: Dict[bytes, _Request] = {}
    for request in requests:
        if request.answer is None:
            first.setdefault(request.key, request)
    return list(first.values())


def _pack(requests: List[_Request]) -> List[List[_Request]]:
    """Puts requests into batches."""
    batches: List[List[_Request]] = []
    length = 0
    for request in requests:
        added = len(request.payload())
        if not batches or _BATCH_REQUESTS_MAX <= len(batches[-1]) or _BATCH_BYTES_WANTED < length + added:
            batches.append([])
            length = 0
        batches[-1].append(request)
        length += added
    return batches


def _batch_value(requests: List[_Request]) -> bytes:
    datagrams = [_envelope(request.id, request.payload()) for request in requests]
    return b"".join(struct.pack("<H", len(datagram)) + datagram for datagram in datagrams)


def _batched_replies(value: bytes) -> Iterator[Tuple[int, bytes]]:
    """The replies of a batch with the places of their requests. Those that were left out are empty."""
    at = 0
    while at + 3 <= len(value):
        place, length = struct.unpack_from("<BH", value, at)
        yield place, value[at + 3 : at + 3 + length]
        at += 3 + length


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


def _decode_reply(datagram: bytes) -> Optional[_Reply]:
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
    return _Reply(id, _STATUSES.get(code, code), value, wait)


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


def _find_servers(given: object) -> List[_Server]:
    servers: List[_Server] = []
    unknown: List[str] = []
    for place, entry in _entries(given):
        host, port = _parted(entry, place)
        try:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
        except (OSError, UnicodeError) as error:
            unknown.append("%s: cannot look up the host: %s" % (place, error))
            continue
        # `localhost` is often both, and servers mostly listen on IPv4.
        family, _, _, _, address = min(found, key=lambda one: one[0] != socket.AF_INET)
        servers.append(_Server(entry, family, address))
    if not servers:
        raise ServersError(unknown[0] if unknown else "the server list is empty")
    for text in unknown:
        warnings.warn("left out: " + text, stacklevel=3)
    return servers


def _entries(given: object) -> Iterator[Tuple[str, str]]:
    """Each HOST:PORT of a list, behind a description of where it stands."""
    if isinstance(given, os.PathLike) or isinstance(given, str) and os.path.exists(given):
        yield from _lines(os.fspath(given))
        return
    if isinstance(given, str):
        if given and ":" not in given:
            raise ServersError('"%s" is neither an existing file nor HOST:PORT' % given)
        given = given.split(",")
    for one in given:  # type: ignore[attr-defined]
        entry = one.strip() if isinstance(one, str) else _joined(*one)
        if entry:
            yield 'server "%s"' % entry, entry


def _lines(path: str) -> Iterator[Tuple[str, str]]:
    try:
        # What is no UTF-8 can only be in a comment, or is an error of its line.
        with open(path, encoding="utf-8-sig", errors="replace") as file:
            lines = file.read().split("\n")
    except OSError as error:
        raise ServersError("cannot read server list %s: %s" % (path, error.strerror)) from error
    for number, line in enumerate(lines, 1):
        columns = line.split("#")[0].split()
        if not columns:
            continue
        place = '%s line %d: "%s"' % (path, number, line.strip())
        # The second column names the site of a server.
        if 2 < len(columns) or ":" in "".join(columns[1:]):
            raise ServersError(place + ": write one HOST:PORT and at most one SITE (without a colon)")
        yield place, columns[0]


def _parted(entry: str, place: str) -> Tuple[str, int]:
    """Takes HOST:PORT apart."""
    host, colon, port = entry.rpartition(":")
    if not colon:
        raise ServersError(place + ": no port; write HOST:PORT")
    if not (port.isascii() and port.isdigit() and 1 <= int(port) <= 65_535):
        raise ServersError('%s: port "%s" is not a number from 1 to 65535' % (place, port))
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ServersError(place + ": an IPv6 address needs brackets: [ADDRESS]:PORT")
    if not host or len(host.split()) != 1:
        raise ServersError(place + ": no host; write HOST:PORT")
    return host, int(port)


def _joined(host: str, port: int) -> str:
    return "[%s]:%s" % (host, port) if ":" in host else "%s:%s" % (host, port)


def _main() -> int:
    parser = argparse.ArgumentParser(
        description="Asks a cluster of Violet for a key.",
        epilog="Exit codes: 0 done, 1 no such key, 2 a mistake in what was given, 3 no answer, 4 refused.",
    )
    servers = os.environ.get("VIOLET_SERVERS", "")
    parser.add_argument("--servers", default=servers, help="a file, or HOST:PORT,HOST:PORT [VIOLET_SERVERS]")
    parser.add_argument("command", choices=["get", "put", "remove"])
    parser.add_argument("key")
    parser.add_argument("value", nargs="?", help="for put; from standard input if it is not given")
    arguments = parser.parse_args()
    if not arguments.servers:
        parser.error("name the servers with --servers or in VIOLET_SERVERS")
    if arguments.value is not None and arguments.command != "put":
        parser.error("only put takes a value")
    # Python would show the line of this file as well, which tells whoever uses a shell nothing.
    warnings.formatwarning = lambda message, *_, **__: "violet.py: %s\n" % message  # type: ignore[assignment]
    # The bytes as they were given, also those that are no text.
    key = os.fsencode(arguments.key)
    try:
        with Client(arguments.servers) as client:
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
