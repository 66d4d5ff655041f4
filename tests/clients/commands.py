"""Random memcached commands for the differential test.

They avoid what "Differences from memcached" in docs/reference/memcached-commands.md lists, with a comment in
each such place.
"""

import base64
import itertools
import random
import struct
from collections.abc import Callable
from dataclasses import dataclass

#: TTLs are multiples of this many seconds, so the time that a run takes does not matter.
TTL_UNIT = 10_000
#: Chosen tokens start here, above those that either server makes up for the meta protocol.
CHOSEN_MIN = 10**12
#: The release whose meta protocol Violet follows. An older one gets only the flags that have not changed since 1.6.18.
REFERENCE = (1, 6, 45)

# Counters: they have keys of their own, keep their length and have no leases.
COUNTERS = [f"count{number}" for number in range(4)]
# Tokens: only these keys get chosen ones, which are not ordered against the others.
CHOSEN = [f"chosen{number}" for number in range(3)]
VALUES = [*(f"key{number}" for number in range(6)), "n" * 33, "n" * 250]
KEYS = COUNTERS + CHOSEN + VALUES

HEADER = struct.Struct(">BBHBBHIIQ")
GETS, GATS, TOUCH, NO_OP = (0x00, 0x09, 0x0C, 0x0D), (0x1D, 0x1E, 0x23, 0x24), 0x1C, 0x0A
STORES, APPENDS = (0x01, 0x02, 0x03, 0x11, 0x12, 0x13), (0x0E, 0x0F, 0x19, 0x1A)
DELETES, COUNTS = (0x04, 0x14), (0x05, 0x06, 0x15, 0x16)
NO_CREATION = 0xFFFFFFFF


@dataclass
class Command:
    key: str
    #: Takes the last token that the server has shown for the key.
    encode: Callable[[int], bytes]


def packet(opcode: int, extras: bytes = b"", key: str = "", value: str = "", token: int = 0) -> bytes:
    body = extras + key.encode() + value.encode()
    return HEADER.pack(0x80, opcode, len(key), len(extras), 0, 0, len(body), len(body), token) + body


class Generator:
    def __init__(self, seed: int, version: tuple[int, ...]) -> None:
        self.random = random.Random(seed)
        self.is_recent = version >= REFERENCE
        # Earlier releases search past a counter of 2**63 or more for a minus sign, and then fail at random.
        self.counter_max = 2**64 - 1 if version >= (1, 6, 22) else 2**63 - 1
        self.chosen_tokens = itertools.count(CHOSEN_MIN)

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def ttl(self) -> int:
        return -1 if self.chance(0.1) else self.random.randrange(4) * TTL_UNIT

    def client_flags(self) -> int:
        return self.random.choice([0, 1, 77, 2**32 - 1])

    def number(self) -> int:
        return self.random.randrange(400_000, 600_000)

    def value(self, key: str) -> str:
        if key in COUNTERS:
            return str(self.number())
        if self.chance(0.005):
            return "L" * self.random.choice([2_000, 20_000, 70_000])
        return "".join(self.random.choices("abcdef", k=self.random.randrange(8)))

    def text(self, key: str) -> Command:
        kinds = [self.classic_read, self.classic_write, self.classic_write, self.mg, self.mg, self.ms, self.md, self.ma]
        lines = self.counter_limits() if self.chance(0.01) else self.random.choice(kinds)(key)
        return Command(key, lambda token: f"{lines}\r\n".replace("TOKEN", str(token)).encode())

    def counter_limits(self) -> str:
        value, delta = (self.random.choice([0, 1, 9, 2**63 - 1]) for _ in range(2))
        start = str(self.random.choice([value, self.counter_max - value]))
        return f"set limit 0 0 {len(start)}\r\n{start}\r\n{self.random.choice(['incr', 'decr'])} limit {delta}"

    def classic_read(self, key: str) -> str:
        verb = self.random.choice(["get", "gets", f"gat {self.ttl()}", f"gats {self.ttl()}"])
        return " ".join([verb, key, *self.random.choices(KEYS, k=self.random.randrange(3))])

    def classic_write(self, key: str) -> str:
        verbs = ["set", "set", "add", "replace", "cas", "delete", "touch", "incr", "decr"]
        verb = self.random.choice(verbs if key in COUNTERS else [*verbs, "append", "prepend"])
        end = " noreply" if self.chance(0.15) else ""
        if verb == "delete":
            return f"delete {key}{end}"
        if verb in ("touch", "incr", "decr"):
            return f"{verb} {key} {self.ttl() if verb == 'touch' else self.random.randrange(100)}{end}"
        value, token = self.value(key), " TOKEN" if verb == "cas" else ""
        end = end or (" extra" if self.chance(0.05) else "")
        return f"{verb} {key} {self.client_flags()} {self.ttl()} {len(value)}{token}{end}\r\n{value}"

    def flags(self, key: str, usual: str, recent: str) -> list[str]:
        """Some of these flags and of those that all commands have, in any order."""
        recent += " k Oopaque" + (f" E{next(self.chosen_tokens)}" if key in CHOSEN else "")
        flags = [flag for flag in f"{usual} {recent if self.is_recent else ''}".split() if self.chance(0.3)]
        self.random.shuffle(flags)
        # Meta flags: `t` of an item that the command expires, or between `N` and `T`.
        if "t" in flags and any(flag.endswith("-1") for flag in flags):
            flags.remove("t")
        if {"N", "T"} <= {flag[0] for flag in flags}:
            flags.sort(key=lambda flag: flag == "t")
        return flags

    def meta(self, verb: str, key: str, arguments: list[str]) -> str:
        # Meta flags: memcached remembers that a key was stored with `b`.
        if verb == "md" and len(key) < 100 and self.chance(0.2):
            key, arguments = base64.b64encode(key.encode()).decode(), [*arguments, "b"]
        return " ".join([verb, key, *arguments])

    def mg(self, key: str) -> str:
        recache = self.random.randrange(4) * TTL_UNIT + TTL_UNIT // 2
        leases = "" if key in COUNTERS else f"N{self.ttl()} R{recache}"
        return self.meta("mg", key, self.flags(key, f"c f q s t u v T{self.ttl()} {leases}", "CTOKEN"))

    def ms(self, key: str) -> str:
        mode, value = self.random.choice("SER" if key in COUNTERS else "SERAPAP"), self.value(key)
        usual = f"c q CTOKEN F{self.client_flags()} M{mode} T{self.ttl()} {'I' if key in VALUES else ''}"
        return self.meta("ms", key, [str(len(value)), *self.flags(key, usual, f"s N{self.ttl()}")]) + f"\r\n{value}"

    def md(self, key: str) -> str:
        flags = self.flags(key, f"q CTOKEN T{self.ttl()}", "" if key in COUNTERS else "x F5")
        return self.meta("md", key, [*flags, "I"] if key not in COUNTERS and self.chance(0.6) else flags)

    def ma(self, key: str) -> str:
        usual = f"c t v D{self.random.randrange(100)} M{self.random.choice('ID+-')} T{self.ttl()}"
        # Counters: a value that is no number gets no token.
        flags = self.flags(key, usual + (f" CTOKEN N{self.ttl()}" if key in COUNTERS else ""), "q")
        # Meta flags: `t` of `ma` is the TTL after the command.
        return self.meta("ma", key, [f"J{self.number()}", *sorted(flags, key=lambda flag: flag == "t")])

    def binary(self, key: str) -> Command:
        groups = [GETS, GATS, (TOUCH,), STORES, STORES, DELETES, COUNTS, COUNTS if key in COUNTERS else APPENDS]
        opcode = self.random.choice(self.random.choice(groups))
        ttl, extras, value = max(self.ttl(), 0), b"", self.value(key) if opcode in STORES + APPENDS else ""
        has_token = opcode not in (*GETS, *GATS, TOUCH) and self.chance(0.3)
        if opcode in STORES:
            extras = struct.pack(">II", self.client_flags(), ttl)
        elif opcode in (*GATS, TOUCH):
            extras = struct.pack(">I", ttl)
        elif opcode in COUNTS:
            creation = ttl if key in COUNTERS and self.chance(0.5) else NO_CREATION
            extras = struct.pack(">QQI", self.random.randrange(100), self.number(), creation)
            has_token = has_token and key in COUNTERS
        return Command(key, lambda token: packet(opcode, extras, key, value, token if has_token else 0))
