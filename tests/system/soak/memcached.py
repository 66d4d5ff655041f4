"""A minimal client of the memcached text protocol."""

import socket

from harness.checker import Violation


class Memcached:
    """One connection, opened on demand. OSError means that the outcome of a command is unknown."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._address = address
        self._socket: socket.socket | None = None

    def close(self) -> None:
        """Closes the connection. The next command opens another."""
        if self._socket is not None:
            self._reader.close()
            self._socket.close()
            self._socket = None

    def set(self, key: str, value: bytes, ttl: int) -> None:
        """Stores a value. A TTL of 0 means no expiry."""
        self._ask(f"set {key} 0 {ttl} {len(value)}\r\n".encode() + value, b"STORED")

    def delete(self, key: str) -> None:
        """Removes a key."""
        self._ask(f"delete {key}".encode(), b"DELETED", b"NOT_FOUND")

    def flush_all(self) -> None:
        """Erases all keys of the cluster."""
        self._ask(b"flush_all", b"OK")

    def get(self, key: str) -> bytes | None:
        """Reads a value."""
        line = self._ask(f"get {key}".encode(), b"END", f"VALUE {key} 0 ".encode())
        if line.startswith(b"END"):
            return None
        trailer = b"\r\nEND\r\n"
        size = int(line.split()[3]) + len(trailer)
        data = self._reader.read(size)
        if len(data) < size:
            raise ConnectionError("the node closed the connection within a value")
        if not data.endswith(trailer):
            raise Violation(f"unexpected reply: the value of {key} ends with {data[-20:]!r}")
        return data[: -len(trailer)]

    def _ask(self, command: bytes, *expected: bytes) -> bytes:
        if self._socket is None:
            self._socket = socket.create_connection(self._address, timeout=8)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._reader = self._socket.makefile("rb")
        self._socket.sendall(command + b"\r\n")
        line = self._reader.readline()
        is_refusal = b"out of memory" in line or b"too large" in line
        if not line.endswith(b"\n") or (line.startswith(b"SERVER_ERROR") and not is_refusal):
            raise ConnectionError(line.decode(errors="replace").strip() or "the node closed the connection")
        if not line.startswith(expected):
            raise Violation(f"unexpected reply: {line!r} to {command.splitlines()[0]!r}")
        return line
