# SPDX-License-Identifier: MIT OR Apache-2.0
"""A UDP socket with its cookies and sessions."""

import collections
import contextlib
import errno
import math
import os
import select
import socket
import struct
import time
from typing import Any, Deque, Dict, List, Optional, Set, TYPE_CHECKING, Tuple

from ._constants import (
    _CANNOT_ENCRYPT,
    _CLIENT_KEY_REQUIRED,
    _CLIENT_KIND,
    _CLUSTER_MAGIC,
    _COOKIE_BYTES,
    _COOKIE_USED_FOR,
    _COUNTER_MAX,
    _DATAGRAM_BYTES_MAX,
    _ENCRYPTION_REQUIRED,
    _HELLO,
    _ID_BYTES,
    _OLD_SOCKETS_MAX,
    _OLD_SOCKET_READ_FOR,
    _PAUSE,
    _PLAIN_MAGIC,
    _POLL_INTERVAL,
    _POLL_INTERVAL_MAX,
    _READ_ID,
    _READ_MAGIC,
    _REFUSALS,
    _REPLY_KIND,
    _SEALING_KIND,
    _SEAL_MAGIC,
    _SESSION_IDLE_MAX,
    _SEEN_COOKIES_MAX,
    _SOCKET_BUFFER_BYTES,
    _SOURCE_UNVERIFIED,
    _WINDOW_BYTES_MAX,
)
from ._crypto import _Cipher, _Secret, _key_id, _process, _seal
from ._results import Status, _is_interrupt
from ._servers import _Server
from ._wire import _AuthenticRefusal, _Reply, _decode_reply, _decode_wrong_cluster, _envelope, _payload, _sender_name

if TYPE_CHECKING:
    from ._routing import _Download


class _Channel:
    """A socket with its cookies. One call or engine uses it at a time, so no counter is shared."""

    def __init__(self, family: int, client_key: Optional[bytes], open_nodes: Set[Any]) -> None:
        self.process = _process()
        self.family = family
        # It makes the IDs of reads unique without a system call for each.
        self.read_number = int.from_bytes(os.urandom(8), "big") >> 1
        self.client_key, self.open_nodes = client_key, open_nodes
        # The payload of a hello; empty without a key.
        self.hello = b"" if client_key is None else _payload(_HELLO, None, _SEALING_KIND + _key_id(client_key))
        self.grants: Dict[Any, _Grant] = {}
        self.seen_cookies: Deque[bytes] = collections.deque(maxlen=_SEEN_COOKIES_MAX)
        # For an engine: the cost of all flights, and a decaying maximum of reply sizes.
        self.in_flight_bytes = self.reply_bytes = 0
        # Requests that no call waits for. Whichever call has this channel reads their replies.
        self.probes: Dict[bytes, _Server] = {}
        self.download: Optional[_Download] = None
        # When the last call ended, and when one last began after a gap in which nothing read the socket.
        self.paused_at = self.resumed_at = -math.inf
        # The sockets that it has replaced, oldest first, and until when they are read.
        self.old_sockets: Dict[socket.socket, float] = {}
        self.open()

    def open(self) -> None:
        # The attempts in a row in which the socket has received nothing, and when the last of them ended.
        self.silent_attempts, self.counted_at = 0, -math.inf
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
        # A socket with a timeout makes a further system call before each send. That of gevent must wait by itself.
        poller = select.poll() if hasattr(select, "poll") and type(self.socket).__module__ == "socket" else None
        if poller is not None:
            poller.register(self.socket, select.POLLIN)
        self.poller = poller

    def close(self) -> None:
        self.socket.close()

    def next_read_id(self, packet_bytes: int) -> bytes:
        self.read_number += 1
        return _READ_ID.pack(_READ_MAGIC if packet_bytes else _PLAIN_MAGIC, packet_bytes, self.read_number)

    def sockets(self) -> List[socket.socket]:
        return [*self.old_sockets, self.socket]

    def on_silence(self, sent_at: float, now: float) -> None:
        """Counts an attempt that has timed out. Concurrent ones count once."""
        if self.counted_at <= sent_at:
            self.silent_attempts, self.counted_at = self.silent_attempts + 1, now

    def replace_socket(self, now: float, kept_max: int = _OLD_SOCKETS_MAX) -> None:
        """Moves to a new port. Retries from the old one keep a stale entry of a NAT or load balancer alive."""
        old, poller = self.socket, self.poller
        try:
            self.open()
        except BaseException as error:
            # Without a free descriptor or port, the old socket is better than none.
            new, self.socket, self.poller = self.socket, old, poller
            if new is not old:
                new.close()
            if not isinstance(error, OSError) or _is_interrupt(error):
                raise
            return
        old.settimeout(0.0)
        self.old_sockets[old] = now + _OLD_SOCKET_READ_FOR
        self.close_old_sockets(now, kept_max)

    def close_old_sockets(self, now: float, kept_max: int = _OLD_SOCKETS_MAX) -> None:
        for old, until in list(self.old_sockets.items()):
            if until <= now or kept_max < len(self.old_sockets):
                del self.old_sockets[old]
                old.close()

    def resume(self, now: float) -> None:
        if self.paused_at + _PAUSE < now:
            self.resumed_at = now

    def is_usable(self, family: int) -> bool:
        # A forked process must not read its parent's replies, or repeat its IDs and counters.
        return self.process == _process() and self.family == family

    def receive(self, timeout: float) -> Optional[Tuple[bytes, Any]]:
        """The next datagram and its sender; None if none arrives in time."""
        if self.old_sockets:
            ready, timeout = _wait([udp.fileno() for udp in self.sockets()], [], timeout), 0.0
            for old in self.old_sockets:
                if old.fileno() in ready:
                    return _receive(old)
        if self.poller is not None:
            if timeout and not self.poller.poll(timeout * 1000):
                return None
        elif timeout != self.socket.gettimeout():
            self.socket.settimeout(timeout)
        received = _receive(self.socket)
        if received is not None:
            self.silent_attempts = 0
        return received

    def send(self, datagram: bytes, server: _Server, now: float, tag: bytes, via: Any = None) -> None:
        """Sends a datagram, sealed if the server has issued a cookie. `via` may name an old socket."""
        if server.family != self.family:
            # A name has moved to the other family. The next call opens a socket for it.
            raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
        if self.grants or self.hello:
            datagram = self.encode(datagram, server, now)
        if tag:
            datagram = b"%b%b\x2a%b" % (_CLUSTER_MAGIC, tag, datagram)
        (via if via in self.old_sockets else self.socket).sendto(datagram, server.address)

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
        return _decode_reply(datagram, _sender_name(sender)) or _decode_wrong_cluster(datagram)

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


def _receive(udp: socket.socket) -> Optional[Tuple[bytes, Any]]:
    try:
        return udp.recvfrom(_DATAGRAM_BYTES_MAX)
    except OSError as error:
        if _is_interrupt(error):
            raise
        # A timeout, or Windows reports an ICMP error.
        return None


class _Grant:
    """A node's cookie, and the key to seal with if the node asked for one."""

    def __init__(self, cookie: bytes, key: Optional[bytes], received_at: float) -> None:
        self.cookie, self.key, self.received_at = cookie, key, received_at
        self.counter = 0


class _EncryptedChannel(_Channel):
    """A channel that sends only hellos and ciphertext. Its grants are the current encrypted sessions."""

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
            # A server that does not know the hello answers like this.
            return None if self.current(sender, time.perf_counter()) else reply._replace(status=_CANNOT_ENCRYPT)
        return reply if reply is not None and reply.status in _REFUSALS else _decode_wrong_cluster(datagram)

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
        self.id, self.address, self.used_at = unique[:8], address, time.time()
        self.prefix = _SEAL_MAGIC + _CLIENT_KIND + self.id + b"\x2a" + unique[8:] + cookie
        self.requests, self.replies = _Cipher(secret, b"request" + self.prefix), _Cipher(secret, b"reply" + self.prefix)

    def is_usable(self, now: float) -> bool:
        is_current = now - self.received_at < _COOKIE_USED_FOR and self.counter < _COUNTER_MAX
        return is_current and abs(time.time() - self.used_at) < _SESSION_IDLE_MAX and not self.requests.is_inherited()

    def encrypt(self, request: bytes, now: float) -> bytes:
        # The counter steps first, so an interrupt can skip a nonce but not repeat one.
        self.counter += 1
        self.used_at = time.time()
        header = self.prefix + struct.pack(">II", self.counter, max(int((now - self.received_at) * 1000), 0))
        return header + self.requests.encrypt(self.counter, header, request)

    def decrypt(self, reply: bytes) -> Optional[bytes]:
        return self.replies.decrypt(int.from_bytes(reply[17:21], "big"), reply[:21], reply[21:])


def _poll_interval(waited: float) -> float:
    """On an overloaded host, frequent checks by many waiting calls would take the time that their replies need."""
    return min(max(waited / 2, _POLL_INTERVAL), _POLL_INTERVAL_MAX)


def _wait(readers: List[int], writers: List[int], timeout: float) -> List[int]:
    """Blocks until one of these descriptors is ready, and returns those that are. All writers are readers too."""
    if not hasattr(select, "poll"):
        # Windows reports a failed connection as an exception.
        return [ready for kind in select.select(readers, writers, writers, timeout) for ready in kind]
    poll = select.poll()
    for descriptor in readers:
        poll.register(descriptor, select.POLLIN | select.POLLOUT if descriptor in writers else select.POLLIN)
    return list(dict(poll.poll(timeout * 1000)))
