#!/usr/bin/env python3
# SPDX-License-Identifier: MIT OR Apache-2.0
"""Writes the keys of Redis or memcached to standard output as a dump, for `violet-client load`.

It changes no key. The keys that it leaves out are counted on standard error, and ten of each kind are named.

Exit codes: 0 all keys were exported; 1 some were left out; 2 invalid arguments; 3 the export is incomplete, and the
dump has no trailer; 141 the pipe was closed.
"""

from __future__ import annotations

import argparse
import binascii
import collections
import contextlib
import hashlib
import importlib
import itertools
import json.encoder
import os
import pickle
import re
import socket
import sys
import tempfile
import time
import zlib
from typing import Any, BinaryIO, Iterable, Iterator, NamedTuple
from urllib.parse import unquote_to_bytes, urlsplit

KEY_BYTES_MAX = 250
VALUE_BYTES_MAX = 1 << 20
#: The latest expiry that Violet stores, in Unix milliseconds: the year 10889.
EXPIRES_MAX = (1 << 48) - 1
#: Keys per round trip.
PAGE_KEYS = 500
#: Memcached stops reading while its replies are unread, so the requests of one round trip must fit the socket's buffer.
MEMCACHED_PAGE_BYTES = 32 << 10
#: The bounds of the values in one reply of Redis, which counts it against `maxmemory`.
REPLY_BYTES_MIN, REPLY_BYTES_MAX = 64 << 10, 1 << 20
NAMED_PER_KIND = 10
#: Seconds for which a server may stay silent or busy.
TIMEOUT = 30
#: A line's `written` precedes its read by this many nanoseconds, in case this host's clock is ahead of the cluster's.
SKEW_NANOS = 1_000_000_000
#: By this ID, `load --as-of` knows that `written` tells when the line was read.
WRITER = "8000000000000000"
#: Django's default keys are KEY_PREFIX:VERSION:KEY.
DJANGO_VERSION = re.compile(rb"(?=:\d+:)")
#: Django's own keys show which number is the version.
DJANGO_OWN = re.compile(rb"(.*?):\d+:(django\.contrib\.sessions|views\.decorators\.cache|template\.cache)\.")
DJANGO_SESSION = b"django.contrib.sessions.cache"
#: The keys that are certainly Django's.
DJANGO_SIGN = re.compile(rb":\d+:|.*:\d+:(django\.contrib\.sessions|views\.decorators\.cache|template\.cache)\.")


class ExportError(Exception):
    """The export cannot go on."""


class LeftOut(Exception):
    """Why one key is not exported."""


class Dump:
    """The output, and the count of what it lacks."""

    def __init__(self, out: BinaryIO, arguments: argparse.Namespace) -> None:
        self.out, self.arguments, self.keys = out, arguments, 0
        self.left_out: collections.Counter[str] = collections.Counter()
        self.prefixes = KeyPrefixes()
        self.read_at = 0
        self.header = b'{"violet_dump":1}\n'

    @contextlib.contextmanager
    def page(self) -> Iterator[None]:
        """Surrounds the requests for some keys. TTLs count from its start, so that none is extended."""
        self.out.write(self.header)
        self.header, self.read_at = b"", time.time_ns()
        yield
        self.out.flush()

    def add(self, key: bytes, value: bytes, flags: int | None, ttl_ms: int | None) -> None:
        """Only memcached has `flags`."""
        try:
            name, value, flags = self.convert(key, value, flags)
        except LeftOut as reason:
            self.leave_out(key, str(reason))
            return
        version = f',"version":{flags}' if flags else ""
        expires = "" if ttl_ms is None else f',"expires":{min(self.read_at // 1_000_000 + ttl_ms, EXPIRES_MAX)}'
        rest = f'{version}{expires},"written":"{self.read_at - SKEW_NANOS}.{WRITER}"'.encode()
        self.out.write(b"{%s,%s%s}\n" % (field(b"key", name), field(b"value", value), rest))
        self.keys += 1

    def convert(self, key: bytes, value: bytes, flags: int | None) -> tuple[bytes, bytes, int | None]:
        arguments = self.arguments
        if arguments.django:
            value, flags = django_value(key, value, flags), None
            key = django_key(key, self.prefixes.of(key) if arguments.key_prefix is None else arguments.key_prefix)
        elif not arguments.as_is and DJANGO_SIGN.match(key):
            raise ExportError(
                f"{shown(key)} is a key of Django's cache, which violet_django would not find; pass --django, "
                "or --as-is if Django will use the memcached port"
            )
        else:
            key = arguments.prefix + key
        if not 1 <= len(key) <= KEY_BYTES_MAX:
            raise LeftOut(f"key that is empty or above {KEY_BYTES_MAX} bytes")
        if len(value) > VALUE_BYTES_MAX:
            raise LeftOut("value above 1 MiB")
        return key, value, flags

    def leave_out(self, key: bytes, kind: str) -> None:
        self.left_out[kind] += 1
        if self.left_out[kind] <= NAMED_PER_KIND:
            say(f"left out {shown(key)}: {kind}")

    def end(self) -> int:
        """Returns the exit code."""
        if self.arguments.django and self.left_out and not self.keys:
            raise ExportError("Django could read none of these keys")
        self.prefixes.check()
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


def shown(key: bytes) -> str:
    return repr(key[: 2 * KEY_BYTES_MAX])[1:]


def say(text: str) -> None:
    print(f"violet-export: {text}", file=sys.stderr)


# Django. This program runs without the client, so it repeats the keys and values of violet_django.


class KeyPrefixes:
    """Finds the KEY_PREFIX of each key. It may contain a number between colons, and so may the rest of the key."""

    def __init__(self) -> None:
        self.certain = {b""}
        self.guessed: dict[bytes, bytes] = {}

    def of(self, key: bytes) -> bytes:
        own = DJANGO_OWN.match(key)
        candidates = [own[1]] if own else [key[: version.start()] for version in DJANGO_VERSION.finditer(key)]
        if not candidates and DJANGO_SESSION in key:
            raise ExportError(f"{shown(key)} does not show its KEY_PREFIX; pass --key-prefix")
        if not candidates:
            raise LeftOut("not a key of Django's cache")
        if len(candidates) == 1:
            self.certain.add(candidates[0])
        prefix = next((prefix for prefix in candidates if prefix in self.certain), candidates[0])
        if prefix not in self.certain:
            self.guessed.setdefault(prefix, key)
        return prefix

    def check(self) -> None:
        """Fails unless another key has confirmed each guess."""
        for prefix, key in self.guessed.items():
            if prefix not in self.certain:
                raise ExportError(f"the KEY_PREFIX of {shown(key)} is ambiguous; pass --key-prefix")


def django_key(key: bytes, prefix: bytes) -> bytes:
    whole = b"django:%s:%s" % (hashlib.sha256(prefix).hexdigest()[:12].encode(), key)
    if len(whole) < KEY_BYTES_MAX:
        return whole
    digest = hashlib.sha256(whole).hexdigest().encode()
    return whole[: KEY_BYTES_MAX - len(digest)] + digest


def django_value(key: bytes, value: bytes, flags: int | None) -> bytes:
    """Converts a value without unpickling it. The flags are those of pymemcache and pylibmc."""
    pickled, integers, compressed, text = 1, (2, 4), 8, 16
    with contextlib.suppress(ValueError, zlib.error):
        if flags is None:
            if value.startswith((b"\x78", b"\x1f\x8b")):
                value = zlib.decompress(value, zlib.MAX_WBITS | 32)
            flags = pickled if value.startswith(b"\x80") and value.endswith(b".") else integers[0]
        elif flags & compressed:
            value, flags = zlib.decompress(value), flags & ~compressed
        if flags == pickled:
            return value
        if flags in integers:
            number = int(value)
            return b"%d" % (number % (1 << 64)) if -(1 << 63) <= number < 1 << 63 else pickle.dumps(number, 4)
        if flags in (0, text):
            return pickle.dumps(value.decode() if flags else value, 4)
    if DJANGO_SESSION in key:
        raise ExportError(f"Django could not read the session {shown(key)}: only pickles, also with zlib or gzip, move")
    raise LeftOut("neither a pickle nor an integer")


# Redis


class Primary:
    """One connection to a primary. It never reconnects, because a cursor means nothing to another process."""

    def __init__(self, redis: Any, client: Any) -> None:
        self.error = redis.ResponseError
        self.client = client.client()
        self.connection = self.client.connection
        self.name = getattr(self.connection, "path", None) or f"{self.connection.host}:{self.connection.port}"
        info = self.info(b"default")
        self.is_cluster = info.get("cluster_enabled") == "1"
        self.identity, self.slots = self.read_identity()
        self.reply_bytes = REPLY_BYTES_MAX
        if maxmemory := int(info.get("maxmemory", 0)):
            self.reply_bytes = min(max((maxmemory - int(info["used_memory"])) // 8, REPLY_BYTES_MIN), REPLY_BYTES_MAX)
        own = f"db{self.connection.db}"
        for name, counts in info.items():
            if re.fullmatch(r"db\d+", name) and name != own:
                say(f"reading only {own}; {name} has {int(counts[5:].split(',')[0]):,} keys")
        # Since Redis 7.2, this keeps the export from making cold keys look used.
        with contextlib.suppress(self.error):
            self.ask(b"CLIENT", b"NO-TOUCH", b"ON")

    def ask(self, *words: bytes) -> Any:
        self.connection.send_command(*words)
        return self.connection.read_response()

    def ask_each(self, command: bytes, keys: list[bytes]) -> list[Any]:
        """Pipelines one command for many keys, at a quarter of the cost of redis-py's `Pipeline`.

        A key of another type gets None.
        """
        head, replies = b"*2\r\n$%d\r\n%s\r\n" % (len(command), command), []
        if keys:
            self.connection.send_packed_command([b"".join([b"%s$%d\r\n%s\r\n" % (head, len(it), it) for it in keys])])
        for _ in keys:
            try:
                replies.append(self.connection.read_response())
            except self.error as error:
                if not str(error).startswith("WRONGTYPE"):
                    raise ExportError(f"{self.name}: {type(error).__name__}: {error}") from None
                replies.append(None)
        return replies

    def info(self, section: bytes) -> dict[str, str]:
        lines = self.ask(b"INFO", section).decode(errors="replace").splitlines()
        return {name: value for name, _, value in (line.partition(":") for line in lines)}

    def read_role(self) -> str | None:
        """Fails unless it is a primary. Returns what changes with each promotion."""
        info = self.info(b"replication")
        if info.get("role") != "master":
            raise ExportError(f"{self.name} is no primary, so it may lack writes and deletes; export from the primary")
        return info.get("master_replid2")

    def read_identity(self) -> tuple[tuple[Any, ...], int]:
        """What changes with a restart, a failover, a SWAPDB or a reshard, and the number of its slots."""
        swaps = self.info(b"commandstats").get("cmdstat_swapdb", "").split(",")[0]
        identity, slots = (self.read_role(), self.info(b"server").get("run_id"), swaps), 0
        if not self.is_cluster:
            return identity, slots
        lines = (line.split() for line in self.ask(b"CLUSTER", b"NODES").decode().splitlines())
        epoch, _, *ranges = next(words[6:] for words in lines if "myself" in words[2])
        for text in ranges:
            if text.startswith("["):
                raise ExportError(f"{self.name} is moving the slot {text}; export again when the reshard has ended")
            first, _, last = text.partition("-")
            slots += int(last or first) - int(first) + 1
        return (*identity, epoch, ranges), slots

    def check_unchanged(self) -> None:
        if self.read_identity()[0] != self.identity:
            raise ExportError(f"{self.name} has had a restart, a failover, a SWAPDB or a reshard; export again")

    def scan(self, pattern: bytes) -> Iterator[bytes]:
        cursor = b"0"
        while True:
            cursor, keys = self.ask(b"SCAN", cursor, b"MATCH", pattern, b"COUNT", b"%d" % PAGE_KEYS)
            yield from keys
            if cursor == b"0":
                return

    def export(self, pattern: bytes, dump: Dump) -> None:
        remaining = self.scan(pattern)
        while keys := list(itertools.islice(remaining, PAGE_KEYS)):
            strings: list[bytes] = []
            others, reply_bytes = [], 0
            for key, length in zip(keys, self.ask_each(b"STRLEN", keys)):
                if length is None:
                    others.append(key)
                elif length > VALUE_BYTES_MAX:
                    dump.leave_out(key, "value above 1 MiB")
                elif strings and self.reply_bytes < reply_bytes + length:
                    self.export_strings(strings, dump)
                    strings, reply_bytes = [key], length
                else:
                    strings.append(key)
                    reply_bytes += length
            if strings:
                self.export_strings(strings, dump)
            for key, kind in zip(others, self.ask_each(b"TYPE", others)):
                if kind not in (b"none", b"string"):
                    dump.leave_out(key, kind.decode())

    def export_strings(self, keys: list[bytes], dump: Dump) -> None:
        with dump.page():
            # A cluster takes only the keys of one slot in an MGET.
            values = self.ask_each(b"GET", keys) if self.is_cluster else self.ask(b"MGET", *keys)
            ttls = self.ask_each(b"PTTL", keys)
            # The lines are loaded at once, so they must not come from a server that has become a replica.
            self.read_role()
            for key, value, ttl_ms in zip(keys, values, ttls):
                if value is not None and ttl_ms != -2:
                    dump.add(key, value, None, None if ttl_ms == -1 else ttl_ms)


def export_redis(url: str, pattern: bytes, dump: Dump) -> None:
    try:
        redis = importlib.import_module("redis")
    except ImportError:
        raise ExportError(
            "this needs the Python package redis: pip install redis, or apt install python3-redis"
        ) from None
    options = {"socket_timeout": TIMEOUT, "password": os.environ.get("REDISCLI_AUTH")}
    url = re.sub(r"(?<=[?&])(decode_responses|health_check_interval)=[^&]*", "", url)
    try:
        client = redis.Redis.from_url(url, **options)
        clients = [client]
        if client.info("cluster").get("cluster_enabled"):
            cluster = redis.RedisCluster.from_url(url, **options)
            clients = [cluster.get_redis_connection(node) for node in cluster.get_primaries()]
        primaries = [Primary(redis, one) for one in clients]
        if primaries[0].is_cluster and sum(primary.slots for primary in primaries) != 16_384:
            raise ExportError("the primaries do not have each slot once; export again when the cluster is whole")
        for primary in primaries:
            primary.export(pattern, dump)
        for primary in primaries:
            primary.check_unchanged()
        if b"*" not in pattern and not dump.keys:
            say("--match is a pattern, so end a prefix with '*'")
    except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
        needs_login = isinstance(error, redis.AuthenticationError) or "authenticated" in str(error).lower()
        if needs_login and not options["password"] and "@" not in url:
            raise ExportError("Redis needs a password; put it into REDISCLI_AUTH") from None
        raise ExportError(f"Redis: {error}") from None


# Memcached


class Copy(NamedTuple):
    """An item on one server."""

    value: bytes
    flags: int
    is_stale: bool
    #: In seconds; None if it never expires.
    ttl: int | None


class Memcached:
    """One connection to a server of a pool, and the keys that it had."""

    def __init__(self, address: tuple[str, int]) -> None:
        self.name = f"memcached at {address[0]}:{address[1]}"
        # The crawler stalls while its listing is unread, so that goes to a file first.
        self.listing = tempfile.TemporaryFile()  # noqa: SIM115
        with self.naming_errors():
            self.connection = socket.create_connection(address, TIMEOUT)
            self.replies = self.connection.makefile("rb")
            give_up_at = time.monotonic() + TIMEOUT
            while (line := self.list_keys()).startswith(b"BUSY") and time.monotonic() < give_up_at:
                time.sleep(0.1)
            if line != b"END\r\n":
                raise ExportError(
                    f"listing the keys needs memcached 1.6.9 or later and an idle LRU crawler, but it sent {line!r}"
                )

    @contextlib.contextmanager
    def naming_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, ExportError) as error:
            raise ExportError(f"{self.name}: {error}") from None

    def list_keys(self) -> bytes:
        """Returns the line that ends the listing."""
        self.connection.sendall(b"lru_crawler metadump hash\r\n")
        # Recent versions begin the listing with OK.
        while (line := self.replies.readline()).startswith((b"key=", b"OK\r\n")):
            if line.startswith(b"key="):
                self.listing.write(line.split()[0][4:] + b"\n")
        return line

    def listed(self) -> Iterator[bytes]:
        self.listing.seek(0)
        return (unquote_to_bytes(line.rstrip()) for line in self.listing)

    def read(self, keys: list[bytes]) -> dict[bytes, Copy]:
        """The items that exist. Reading them does not make them look used."""
        found, claimed = {}, []
        with self.naming_errors():
            self.connection.sendall(b"".join([b"mg %s v f t c u\r\n" % key for key in keys]))
            for key in keys:
                if (line := self.replies.readline()) == b"EN\r\n":
                    continue
                if not line.startswith(b"VA "):
                    raise ExportError(f"it answered a read with {line!r}" if line else "it has closed the connection")
                _, length, *words = line.split()
                flags, value = {word[:1]: word[1:] for word in words}, self.replies.read(int(length) + 2)
                if len(value) < int(length) + 2:
                    raise ExportError("it has closed the connection")
                ttl = None if flags[b"t"] == b"-1" else int(flags[b"t"])
                found[key] = Copy(value[:-2], int(flags[b"f"]), b"X" in flags, ttl)
                if b"W" in flags:
                    claimed.append(b"md %s I C%s\r\n" % (key, flags[b"c"]))
            # The first reader of an invalidated item must recompute it. This passes that duty on to the next.
            self.connection.sendall(b"".join(claimed))
            for _ in claimed:
                self.replies.readline()
        return found


def export_memcached(addresses: list[tuple[str, int]], dump: Dump) -> None:
    """A pool that has changed has outdated copies, and only the application knows which copy it reads."""
    servers = [Memcached(address) for address in dict.fromkeys(addresses)]
    # For the hash of each key, a bit for each server that has it.
    holders: dict[int, int] = {}
    for index, server in enumerate(servers if len(servers) > 1 else []):
        for key in server.listed():
            holders[hash(key)] = holders.get(hash(key), 0) | 1 << index
    for index, server in enumerate(servers):
        own = (key for key in server.listed() if not holders.get(hash(key), 0) % (1 << index))
        for keys in memcached_pages(own, dump):
            with dump.page():
                found, differing = server.read(keys), set()
                for place, other in enumerate(servers[index + 1 :], index + 1):
                    shared = [key for key in keys if holders[hash(key)] >> place & 1]
                    copies = other.read(shared)
                    for key in shared:
                        first, second = found.get(key), copies.get(key)
                        if (first and first[:3]) != (second and second[:3]):
                            differing.add(key)
                        elif first and second and second.ttl is not None and not 0 <= (first.ttl or -1) < second.ttl:
                            found[key] = second
                for key in keys:
                    if key in differing:
                        dump.leave_out(key, "copies that differ between servers")
                    elif (copy := found.get(key)) and copy.is_stale:
                        dump.leave_out(key, "invalidated item")
                    elif copy:
                        dump.add(key, copy.value, copy.flags, None if copy.ttl is None else 1000 * copy.ttl)


def memcached_pages(keys: Iterable[bytes], dump: Dump) -> Iterator[list[bytes]]:
    page: list[bytes] = []
    page_bytes = 0
    for key in keys:
        if key.split() != [key] or b"\0" in key:
            dump.leave_out(key, "key that the text protocol cannot name")
            continue
        page.append(key)
        page_bytes += len(b"mg  v f t c u\r\n") + len(key)
        if page_bytes >= MEMCACHED_PAGE_BYTES or len(page) == PAGE_KEYS:
            yield page
            page, page_bytes = [], 0
    if page:
        yield page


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


def parse_arguments() -> argparse.Namespace:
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
    redis.add_argument(
        "--match", type=os.fsencode, metavar="PATTERN", help="only keys that match this pattern, as in SCAN"
    )
    memcached = sources.add_parser("memcached", help="the items of memcached servers")
    memcached.add_argument("servers", nargs="+", type=address, metavar="HOST:PORT")
    for source in redis, memcached:
        source.add_argument("--prefix", type=os.fsencode, default=b"", help="put this before each key")
        django = source.add_mutually_exclusive_group()
        django.add_argument("--django", action="store_true", help="convert Django's cache for violet_django")
        django.add_argument("--as-is", action="store_true", help="copy Django's keys unchanged, for the memcached port")
        source.add_argument(
            "--key-prefix", type=os.fsencode, help="with --django: the KEY_PREFIX of all keys, if they do not show it"
        )
    arguments = parser.parse_args()
    if arguments.django and arguments.prefix:
        parser.error("Django would not find keys with a --prefix")
    if arguments.key_prefix is not None and not arguments.django:
        parser.error("--key-prefix needs --django")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    try:
        with open(sys.stdout.fileno(), "wb", 1 << 20, closefd=False) as out:
            dump = Dump(out, arguments)
            if arguments.source == "redis":
                export_redis(arguments.url, arguments.match or b"*", dump)
            else:
                export_memcached(arguments.servers, dump)
            return dump.end()
    except BrokenPipeError:
        return 141
    # Python's own status for an exception would mean that the dump is complete.
    except (Exception, KeyboardInterrupt) as error:
        say(f"the export is incomplete: {error if isinstance(error, (ExportError, OSError)) else repr(error)}")
        return 3


if __name__ == "__main__":
    sys.exit(main())
