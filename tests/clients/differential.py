"""Sends the same seeded commands to memcached and to a cluster, and compares the replies.

Each round pipelines some text and meta commands, or some binary ones, through a random node. Only the tokens that a
server makes up, and the seconds that a TTL has lost, are masked.
"""

import argparse
import re
import socket
import sys

from commands import CHOSEN_MIN, HEADER, KEYS, NO_OP, TOUCH, TTL_UNIT, Command, Generator, packet

PIPELINE_MAX = 16
TIMEOUT_SECONDS = 30


class Connection:
    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def text(self, commands: bytes) -> list[str]:
        """The lines of the replies. No value may contain a line break."""
        self.socket.sendall(commands + b"mn\r\n")
        lines = []
        while (line := self.file.readline()) != b"MN\r\n":
            if not line:
                raise ConnectionError("the server has closed the connection")
            lines.append(line.decode().removesuffix("\r\n"))
        return lines

    def binary(self, commands: bytes) -> list[str]:
        self.socket.sendall(commands + packet(NO_OP))
        replies: list[str] = []
        while True:
            *fields, body_bytes, opaque, token = HEADER.unpack(self.file.read(HEADER.size))
            body, opcode = self.file.read(body_bytes), fields[1]
            if opcode == NO_OP:
                return replies
            # Retries: the reply to a touch may lack the token and flags.
            details = f"{len(body)} bytes" if opcode == TOUCH else f"token {token != 0} {body!r}"
            replies.append(f"{fields} {opaque} {details}")


class Side:
    """A server or a cluster, and the tokens that it has shown."""

    def __init__(self, addresses: list[str]) -> None:
        self.text = [Connection(address) for address in addresses]
        self.binary = [Connection(address) for address in addresses]
        self.tokens: dict[str, int] = {}
        self.text[0].text("".join(f"set {key} 0 0 0\r\n\r\n" for key in KEYS).encode())
        self.read_tokens(KEYS)
        self.text[0].text("".join(f"delete {key}\r\n" for key in KEYS).encode())

    def read_tokens(self, keys: list[str]) -> None:
        for line in self.text[0].text(f"gets {' '.join(keys)}\r\n".encode()):
            if line.startswith("VALUE "):
                _, key, _, _, token = line.split()
                self.tokens[key] = int(token)

    def run(self, commands: list[Command], is_binary: bool, node: int) -> list[str]:
        request = b"".join(command.encode(self.tokens[command.key]) for command in commands)
        if is_binary:
            return self.binary[node % len(self.binary)].binary(request)
        return [masked(line) for line in self.text[node % len(self.text)].text(request)]


def masked(line: str) -> str:
    if line.startswith("VALUE "):
        return re.sub(r"^(VALUE \S+ \d+ \d+) [1-9]\d*$", r"\1 TOKEN", line)
    line = re.sub(r" c(\d+)", lambda found: " cTOKEN" if 0 < int(found[1]) < CHOSEN_MIN else found[0], line)
    return re.sub(r" t(\d+)", lambda found: f" t{round(int(found[1]) / TTL_UNIT) * TTL_UNIT}", line)


def agree(expected: list[str], found: list[str], commands: list[Command]) -> bool:
    # Retries: the reply to an append may lack its size.
    appends = any(re.match(rb"ms .* M[AP]", command.encode(0)) for command in commands)
    return len(expected) == len(found) and all(
        ours == theirs or (appends and theirs.startswith("HD") and ours == re.sub(r" s\d+", "", theirs))
        for theirs, ours in zip(expected, found, strict=True)
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--commands", type=int, default=25_000)
    parser.add_argument("memcached", help="HOST:PORT of the control")
    parser.add_argument("nodes", nargs="+", help="HOST:PORT of each memcached port of the cluster")
    options = parser.parse_args()
    sides = [Side([options.memcached]), Side(options.nodes)]
    version = sides[0].text[0].text(b"version\r\n")[0].split()[1]
    generator = Generator(options.seed, tuple(map(int, re.findall(r"\d+", version))))
    random, done = generator.random, 0
    while done < options.commands:
        keys, is_binary, node = random.sample(KEYS, 4), generator.chance(0.25), random.randrange(len(options.nodes))
        count = min(random.randint(1, PIPELINE_MAX), options.commands - done)
        commands = [(generator.binary if is_binary else generator.text)(key) for key in random.choices(keys, k=count)]
        for side in sides:
            # The last key keeps an older token.
            side.read_tokens(keys[:-1])
        # The control gets one command at a time: its `ma` ignores `T` while an unsent reply refers to the item.
        expected = [line for command in commands for line in sides[0].run([command], is_binary, node)]
        found = sides[1].run(commands, is_binary, node)
        if not agree(expected, found, commands):
            print(f"--seed={options.seed} differs after {done:,} commands, through {options.nodes[node]}")
            sent = [repr(command.encode(sides[1].tokens[command.key])) for command in commands]
            for title, lines in (("sent", sent), ("memcached", expected), ("Violet", found)):
                print(f"{title}:", *(line[:400] for line in lines), sep="\n  ")
            return 1
        done += count
    scope = "" if generator.is_recent else ", without the meta flags of later releases"
    print(f"{done:,} commands of seed {options.seed} agree with memcached {version}{scope}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
