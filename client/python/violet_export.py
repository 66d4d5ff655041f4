#!/usr/bin/env python3
# SPDX-License-Identifier: MIT OR Apache-2.0
"""Writes the keys of Redis or memcached to standard output as a dump, for `violet-client load`.

It only reads. Each key that Violet cannot store is named on standard error.

Exit codes: 0 all keys were exported; 1 some were left out; 2 invalid arguments; 3 the export failed, and the dump has
no trailer; 141 the pipe was closed.
"""

from __future__ import annotations

import argparse
import binascii
import collections
import importlib
import itertools
import json.encoder
import os
import re
import socket
import sys
import tempfile
import time
from typing import Any, BinaryIO, Iterable, Iterator
from urllib.parse import unquote_to_bytes, urlsplit

KEY_BYTES_MAX = 250
VALUE_BYTES_MAX = 1 << 20
#: Keys per round trip.
PAGE_KEYS = 500
#: Seconds for which a server may stay silent.
TIMEOUT = 30
#: A line's `written` precedes its read by this many nanoseconds, in case this host's clock is ahead of the cluster's.
SKEW_NANOS = 1_000_000_000
#: By this ID, `load --as-of` knows that `written` tells when the line was read.
WRITER = "8000000000000000"


class ExportError(Exception):
    """The export cannot go on."""


class Dump:
    """The output, and the count of what it lacks."""

    def __init__(self, out: BinaryIO) -> None:
        self.out, self.keys = out, 0
        self.left_out: collections.Counter[str] = collections.Counter()
        self.read_at = 0
        self.header = b'{"violet_dump":1}\n'

    def begin_page(self) -> None:
        """Precedes the requests for some keys. TTLs count from here, so that none is extended."""
        self.out.write(self.header)
        self.header = b""
        self.out.flush()
        self.read_at = time.time_ns()

    def add(self, key: bytes, value: bytes, flags: int, ttl_ms: int | None) -> None:
        if not 1 <= len(key) <= KEY_BYTES_MAX:
            self.leave_out(key, f"key that is empty or above {KEY_BYTES_MAX} bytes")
        elif len(value) > VALUE_BYTES_MAX:
            self.leave_out(key, "value above 1 MiB")
        else:
            version = f',"version":{flags}' if flags else ""
            expires = "" if ttl_ms is None else f',"expires":{self.read_at // 1_000_000 + ttl_ms}'
            rest = f'{version}{expires},"written":"{self.read_at - SKEW_NANOS}.{WRITER}"'.encode()
            self.out.write(b"{%s,%s%s}\n" % (field(b"key", key), field(b"value", value), rest))
            self.keys += 1

    def leave_out(self, key: bytes, kind: str) -> None:
        self.left_out[kind] += 1
        say(f"left out {repr(key[: 2 * KEY_BYTES_MAX])[1:]}: {kind}")

    def end(self) -> int:
        """Returns the exit code."""
        self.out.write(self.header + b'{"end":true,"keys":%d,"unread_partitions":0}\n' % self.keys)
        self.out.flush()
        kinds = ", ".join(f"{kind}: {count:,}" for kind, count in self.left_out.most_common())
        say(f"{self.keys:,} keys exported" + (f"; {sum(self.left_out.values()):,} left out ({kinds})" if kinds else ""))
        return 1 if kinds else 0


def field(name: bytes, data: bytes) -> bytes:
    try:
        return b'"%s":%s' % (name, json.encoder.encode_basestring_ascii(data.decode()).encode())
    except UnicodeDecodeError:
        return b'"%s_hex":"%s"' % (name, binascii.hexlify(data))


def say(text: str) -> None:
    print(f"violet-export: {text}", file=sys.stderr)


def library(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        raise ExportError(
            f"this needs the Python package {name}: pip install {name}, or apt install python3-{name}"
        ) from None


def pages(keys: Iterable[bytes]) -> Iterator[list[bytes]]:
    remaining = iter(keys)
    while page := list(itertools.islice(remaining, PAGE_KEYS)):
        yield page


def export_redis(url: str, pattern: str | None, dump: Dump) -> None:
    redis = library("redis")
    options = {"socket_timeout": TIMEOUT, "password": os.environ.get("REDISCLI_AUTH")}
    try:
        client = redis.Redis.from_url(url, **options)
        is_cluster = bool(client.info("cluster").get("cluster_enabled"))
        if is_cluster:
            cluster = redis.RedisCluster.from_url(url, **options)
            servers = [cluster.get_redis_connection(node) for node in cluster.get_primaries()]
        else:
            servers, own = [client], f"db{client.connection_pool.connection_kwargs.get('db', 0)}"
            for name, counts in client.info("keyspace").items():
                if name != own:
                    say(f"reading only {own}; {name} has {counts['keys']:,} keys")
        for server in map(redis.Redis.client, servers):
            for keys in pages(server.scan_iter(match=pattern, count=PAGE_KEYS)):
                export_redis_page(server, is_cluster, keys, dump)
        if pattern and "*" not in pattern and not dump.keys:
            say("--match is a pattern, so end a prefix with '*'")
    except (redis.RedisError, redis.exceptions.RedisClusterException, ValueError) as error:
        raise ExportError(f"Redis: {error}") from None


def ask_each(server: Any, command: bytes, keys: list[bytes]) -> list[Any]:
    """Pipelines one command for many keys, at a quarter of the cost of redis-py's `Pipeline`."""
    if not keys:
        return []
    head = b"*2\r\n$%d\r\n%s\r\n" % (len(command), command)
    server.connection.send_packed_command([b"".join([b"%s$%d\r\n%s\r\n" % (head, len(key), key) for key in keys])])
    return [server.connection.read_response() for _ in keys]


def export_redis_page(server: Any, is_cluster: bool, keys: list[bytes], dump: Dump) -> None:
    dump.begin_page()
    # A cluster takes only the keys of one slot in an MGET, which returns nothing for a key of another type.
    values = [value for (value,) in ask_each(server, b"MGET", keys)] if is_cluster else server.mget(keys)
    found = {key: value for key, value in zip(keys, values) if value is not None}
    for (key, value), ttl_ms in zip(found.items(), ask_each(server, b"PTTL", list(found))):
        if ttl_ms != -2:
            dump.add(key, value, 0, None if ttl_ms == -1 else ttl_ms)
    others = [key for key in keys if key not in found]
    for key, kind in zip(others, ask_each(server, b"TYPE", others)):
        if kind not in (b"none", b"string"):
            dump.leave_out(key, kind.decode())


def export_memcached(server: tuple[str, int], dump: Dump) -> None:
    pymemcache = library("pymemcache")
    client = pymemcache.Client(
        server,
        deserializer=lambda _, value, flags: (value, flags),
        connect_timeout=TIMEOUT,
        timeout=TIMEOUT,
        allow_unicode_keys=True,
    )
    try:
        # pymemcache has no commands for listing keys or reading TTLs. Memcached's crawler stalls while its listing
        # is unread, so that goes to a file first.
        with socket.create_connection(server, TIMEOUT) as connection, tempfile.TemporaryFile() as listing:
            replies = connection.makefile("rb")
            connection.sendall(b"lru_crawler metadump hash\r\n")
            # Recent versions begin the listing with OK.
            while (line := replies.readline()).startswith((b"key=", b"OK\r\n")):
                if line.startswith(b"key="):
                    listing.write(line.split()[0][4:] + b"\n")
            if line != b"END\r\n":
                raise ExportError(
                    f"listing the keys needs memcached 1.6.9 or later and an idle LRU crawler, but it sent {line!r}"
                )
            listing.seek(0)
            for keys in pages(readable_keys(listing, dump)):
                dump.begin_page()
                found = client.get_many(keys)
                connection.sendall(b"".join(b"mg %s t u\r\n" % key for key in found))
                for key, (value, flags) in found.items():
                    add_memcached_item(key, value, flags, replies.readline(), dump)
    except (pymemcache.MemcacheError, OSError, ExportError) as error:
        # If the output has failed instead, so does this.
        dump.out.flush()
        raise ExportError(f"memcached at {server[0]}:{server[1]}: {str(error) or type(error).__name__}") from None


def readable_keys(listing: Iterable[bytes], dump: Dump) -> Iterator[bytes]:
    for line in listing:
        key = unquote_to_bytes(line.rstrip())
        if key.split() == [key] and b"\0" not in key:
            yield key
        else:
            dump.leave_out(key, "key that the text protocol cannot name")


def add_memcached_item(key: bytes, value: bytes, flags: int, reply: bytes, dump: Dump) -> None:
    if reply.startswith(b"HD t"):
        seconds = int(reply[4:])
        dump.add(key, value, flags, None if seconds == -1 else 1000 * seconds)
    elif reply != b"EN\r\n":
        raise ExportError(f"it answered a request for a TTL with {reply!r}")


def address(text: str) -> tuple[str, int]:
    parts = urlsplit("//" + text)
    if not parts.hostname or parts.netloc != text:
        raise ValueError(text)
    return parts.hostname, parts.port or 11211


def redis_url(text: str) -> str:
    """redis-py would read database 0 in place of a malformed one."""
    if not re.fullmatch(r"unix://.+|rediss?://[^/?]+(/\d*)?(\?.*)?", text):
        raise argparse.ArgumentTypeError("expected redis://HOST:PORT/NUMBER, rediss://HOST:PORT/NUMBER or unix://PATH")
    return text


def main() -> int:
    parser = argparse.ArgumentParser(
        "violet-export", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    sources = parser.add_subparsers(dest="source", required=True)
    redis = sources.add_parser("redis", help="the strings of one database of Redis, Valkey or Redis Cluster")
    redis.add_argument(
        "url",
        type=redis_url,
        help="redis://HOST:PORT/DB, rediss://… or unix://PATH; REDISCLI_AUTH can hold the password",
    )
    redis.add_argument("--match", metavar="PATTERN", help="only keys that match this pattern, as in SCAN")
    memcached = sources.add_parser("memcached", help="the items of memcached servers")
    memcached.add_argument("servers", nargs="+", type=address, metavar="HOST:PORT")
    arguments = parser.parse_args()
    try:
        with open(sys.stdout.fileno(), "wb", 1 << 20, closefd=False) as out:
            dump = Dump(out)
            if arguments.source == "redis":
                export_redis(arguments.url, arguments.match, dump)
            else:
                for server in arguments.servers:
                    export_memcached(server, dump)
            return dump.end()
    except BrokenPipeError:
        return 141
    except (ExportError, OSError, KeyboardInterrupt) as error:
        say(f"the export is incomplete: {str(error) or 'interrupted'}")
        return 3


if __name__ == "__main__":
    sys.exit(main())
