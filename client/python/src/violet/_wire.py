# SPDX-License-Identifier: MIT OR Apache-2.0
"""Encodes and decodes datagrams."""

import binascii
import functools
import math
import os
import struct
from typing import Any, Callable, Dict, List, NamedTuple, Optional, Tuple, Union

from ._constants import (
    _BATCH,
    _BATCH_PIECE,
    _CHECKSUM,
    _CLUSTER_MAGIC,
    _HIT,
    _ID_BYTES,
    _ITEM,
    _ONE_BYTE,
    _PARTIALS_MAX,
    _PIECE,
    _PLAIN_MAGIC,
    _PUT,
    _Partials,
    _READ_MAGIC,
    _REQUEST_PIECE,
    _SHORTEST_REPLY_BYTES,
    _SPLIT_MAGIC,
    _WRONG_CLUSTER,
)
from ._results import Status, VioletError, _STATUSES, _SUCCESS, _joined


class _Reply(NamedTuple):
    """A reply, and the server that sent it."""

    id: bytes
    status: int = Status.SUCCESS
    value: Optional[bytes] = None
    overload_wait_ms: Optional[int] = None
    server: str = ""


# For the hot path: the constructor of a named tuple is written in Python.
_new_tuple: Callable[[Any, Any], _Reply] = tuple.__new__


class _BareValue(_Reply):
    """The reply to a read on a stream, without the item's metadata. That saves a copy of the value."""


class _AuthenticRefusal(_Reply):
    """A refusal that arrived encrypted."""


def _malformed(reply: _Reply) -> VioletError:
    return VioletError("%s sent a malformed reply" % reply.server)


# Many requests in one datagram


def _limited_id(magic: bytes, datagram_bytes: int) -> bytes:
    return magic + struct.pack(">H", datagram_bytes) + os.urandom(8)


def _plain_id() -> bytes:
    return _PLAIN_MAGIC + os.urandom(_ID_BYTES - len(_PLAIN_MAGIC))


def _read_id(packet_bytes: int) -> bytes:
    """A new ID for a read whose reply comes in datagrams of this size; 0 sets no limit."""
    return _limited_id(_READ_MAGIC, packet_bytes) if packet_bytes else _plain_id()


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


def _batched_replies(value: bytes, pieces: _Partials, read_id: bytes) -> List[Tuple[int, bytes]]:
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
            whole = _join_piece(value[start:at], pieces, read_id)
            if whole is not None:
                replies.append((place - 0x80, whole))
    return replies


def _join_piece(piece: bytes, pieces: _Partials, read_id: bytes = b"") -> Optional[bytes]:
    """Files a piece under its entry's checksum and length, and its offset. Returns the entry once it is complete.

    The ID of a lone read replaces the checksum. A TTL changes that in each attempt, but only the first and last piece.
    """
    if len(piece) <= _PIECE.size:
        return None
    checksum, length, offset = _PIECE.unpack_from(piece)
    parts = pieces.setdefault((read_id or checksum, length), {})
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
    if len(whole) < length or binascii.crc32(whole) != checksum:
        return None
    del pieces[read_id or checksum, length]
    return bytes(whole)


# Datagrams: ../proto/violet.proto describes them.


def _payload(command: int, key: Optional[bytes] = None, value: Optional[bytes] = None, version: int = 0) -> bytes:
    if command == _ITEM and key is None and value is not None:
        return b"\x08%c\x1a%b%b" % (command, _varint(len(value)), value)
    payload = b"\x08" + _varint(command)
    if key is not None:
        payload += b"\x12" + _varint(len(key)) + key
    if value is not None:
        payload += b"\x1a" + _varint(len(value)) + value
    if command == _PUT or version:
        payload += b"\x20" + _varint(version)
    return payload


def _envelope(id: bytes, payload: bytes) -> bytes:
    checksum = _CHECKSUM.pack(binascii.crc32(payload, binascii.crc32(id)))
    return b"".join((b"\x0a", _ONE_BYTE[len(id)], id, b"\x12", _varint(len(payload)), payload, b"\x19", checksum))


def _item_datagram(id: bytes, command: bytes) -> bytes:
    """A shortcut for the envelope of a short item command."""
    if 0x80 <= len(command) + 4:
        return _envelope(id, _payload(_ITEM, None, command))
    payload = b"\x08%c\x1a%c%b" % (_ITEM, len(command), command)
    return b"\x0a\x10%b\x12%c%b\x19%b" % (id, len(payload), payload, _CHECKSUM.pack(binascii.crc32(id + payload)))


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


@functools.lru_cache(maxsize=2_048)
def _hit_head(datagram_bytes: int) -> Tuple[bytes, int, int]:
    """What is between the ID and the value in a success of this length, as Violet encodes it, or nothing; and
    where the payload and the value start.
    """
    for head_bytes in range(6, 11):
        value_bytes = datagram_bytes - 2 - _ID_BYTES - head_bytes - 11
        before_value = _HIT + _varint(max(value_bytes, 0))
        head = b"\x12" + _varint(len(before_value) + max(value_bytes, 0) + 2) + before_value
        if 0 <= value_bytes and len(head) == head_bytes:
            return head, 18 + len(head) - len(before_value), 18 + len(head)
    return b"", 0, 0


def _decode_common(datagram: bytes, server: str) -> Optional[_Reply]:
    """A shortcut for a success with a value, and for a bare status; None for any other reply."""
    id = datagram[2:18]
    if len(datagram) == _SHORTEST_REPLY_BYTES:
        code = datagram[21] & 0x7F
        is_bare = datagram == _envelope(id, b"\x08" + _ONE_BYTE[code])
        return _Reply(id, _STATUSES.get(code, code), None, None, server) if is_bare else None
    head, payload_at, value_at = _hit_head(len(datagram))
    if datagram[:value_at] != b"\x0a\x10" + id + head:
        return None
    # The version 0 follows the value.
    if datagram[-11:] == b"\x20\x00\x19" + _CHECKSUM.pack(binascii.crc32(id + datagram[payload_at:-9])):
        return _new_tuple(_Reply, (id, _SUCCESS, datagram[value_at:-11], None, server))
    return None


def _decode_wrong_cluster(datagram: bytes) -> Optional[_Reply]:
    """The refusal of a tag, with the header as its ID. A course server gives it another code, and 0x2a is an echo."""
    if datagram.startswith(_CLUSTER_MAGIC) and datagram[_ID_BYTES : _ID_BYTES + 1] not in (b"", b"\x2a"):
        return _Reply(datagram[:_ID_BYTES], _WRONG_CLUSTER)
    return None


@functools.lru_cache(maxsize=1_024)
def _sender_name(sender: Tuple[Any, ...]) -> str:
    return _joined(sender[0].replace("::ffff:", ""), sender[1])


def _decode_reply(datagram: bytes, server: str = "") -> Optional[_Reply]:
    """Reads a reply; None when the datagram is damaged or something else."""
    common = _decode_common(datagram, server)
    if common is not None:
        return common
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
