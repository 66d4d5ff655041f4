"""Measures how much code the listener of a real node runs in one wakeup.

A node that shares its core finds the instruction cache cold each time, so the distinct cache lines predict its
user time better than the instructions do. One node of a cluster runs under Callgrind, which dumps its counts at
each poll, while a course client sends one request at a time to random nodes.
"""

import argparse
import contextlib
import random
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

NODES = 5
KEYS = 100
REQUESTS = 400
LINE_BYTES = 64
PAGE_BYTES = 4096
PUT, GET = 1, 2
#: The start under Callgrind, and the reply window in which a new coordinator asks about retries.
WARM_UP_SECONDS = 25
#: Callgrind slows the node down, which must not look like a fault or a long link.
SETTINGS = "workers=1 suspect-after-ms=9000 fence-after-ms=7000 hint-after-ms=2000 hedge-after-ms=1000"
BACKGROUND = ["Node::tick", "anti_entropy::"]


@dataclass
class Wakeup:
    """What one thread has run between two polls."""

    instructions: int = 0
    #: The function of each cache line, by its object file and number.
    lines: dict[tuple[str, int], str] = field(default_factory=dict)

    def pages(self) -> int:
        return len({(file, line * LINE_BYTES // PAGE_BYTES) for file, line in self.lines})

    def has_run(self, name: str) -> bool:
        return any(name in function for function in self.lines.values())


def read_dump(path: Path) -> Wakeup:
    wakeup, file, function, is_call = Wakeup(), "", "", False
    for line in path.read_text().splitlines():
        if line.startswith("ob="):
            file = line[3:]
        elif line.startswith("fn="):
            function = line[3:]
        elif line.startswith("0x") and not is_call:
            address, count = line.split()[:2]
            wakeup.instructions += int(count)
            wakeup.lines[file, int(address, 16) // LINE_BYTES] = function
        # The line after a call has the cost of the callee.
        is_call = line.startswith("calls=")
    return wakeup


@contextlib.contextmanager
def cluster(violet: Path, ports: range, dumps: Path) -> Iterator[int]:
    """Yields the process ID of the node under Callgrind."""
    options = "tool=callgrind instr-atstart=no dump-instr=yes dump-line=no compress-pos=no compress-strings=no"
    options += " separate-threads=yes dump-before=epoll_wait"
    callgrind = ["valgrind", *(f"--{it}" for it in options.split()), f"--callgrind-out-file={dumps}/dump"]
    servers = ",".join(f"127.0.0.1:{port}" for port in ports)
    serve = [str(violet), "serve", f"--servers={servers}", *(f"--{it}" for it in SETTINGS.split())]
    with contextlib.ExitStack() as stack:
        log = stack.enter_context((dumps / "log").open("w"))
        for port in ports:
            command = [*(callgrind if port == ports[-1] else []), *serve, f"--listen=127.0.0.1:{port}"]
            node = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
            stack.callback(node.kill)
        yield node.pid


def ask(port: int, command: int, key: int) -> None:
    value = struct.pack("<H100x", 100) if command == PUT else b""
    request = b"\x7f" + random.randbytes(15) + struct.pack("<BQ24x", command, key) + value
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(10)
        client.sendto(request, ("127.0.0.1", port))
        if status := client.recv(2048)[16]:
            raise OSError(f"a request got status {status}")


def measure(violet: Path, ports: range, dumps: Path) -> list[Wakeup]:
    """The wakeups in which the listener handled a request or a frame, and sent something. Timers and repair are
    left out, because their share depends on the request rate."""
    draws = random.Random(1)
    with cluster(violet, ports, dumps) as pid:
        time.sleep(WARM_UP_SECONDS)
        for key in range(KEYS):
            ask(draws.choice(ports), PUT, key)
        subprocess.run(["callgrind_control", "--instr=on", str(pid)], check=True, capture_output=True)
        for _ in range(REQUESTS):
            ask(draws.choice(ports), draws.choice([PUT, GET]), draws.randrange(KEYS))
            time.sleep(0.02)
        files = list(dumps.glob("dump.*"))
        # Callgrind answers between two dumps, so the listed files are complete before the node is killed.
        subprocess.run(["callgrind_control", "--instr=off", str(pid)], check=True, capture_output=True)
    wakeups = (it for it in map(read_dump, files) if not any(map(it.has_run, BACKGROUND)))
    return [it for it in wakeups if all(map(it.has_run, ["Listener", "recvmmsg", "sendmmsg", "requests::"]))]


def report(violet: Path, wakeups: list[Wakeup], functions: int) -> None:
    lines = statistics.mean(len(it.lines) for it in wakeups)
    print(
        f"{violet}: {lines * LINE_BYTES / 1000:.1f} KB of code in {lines:.0f} cache lines on "
        f"{statistics.mean(it.pages() for it in wakeups):.0f} pages, and "
        f"{statistics.mean(it.instructions for it in wakeups):.0f} instructions; means of {len(wakeups)} wakeups"
    )
    for function, count in Counter(name for it in wakeups for name in it.lines.values()).most_common(functions):
        print(f"{count / len(wakeups):7.1f} {function}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("violet", type=Path, nargs="+", help="release binaries with symbols")
    parser.add_argument("--port", type=int, default=14_700, help=f"the first of {NODES} ports")
    parser.add_argument("--functions", type=int, default=20, help="how many functions to list with their lines")
    arguments = parser.parse_args()
    for violet in arguments.violet:
        with tempfile.TemporaryDirectory() as dumps:
            try:
                wakeups = measure(violet, range(arguments.port, arguments.port + NODES), Path(dumps))
                report(violet, wakeups, arguments.functions)
            except (OSError, subprocess.CalledProcessError, statistics.StatisticsError) as error:
                sys.exit(f"footprint: {violet}: {error}\n{Path(dumps, 'log').read_text()[-1000:]}")


if __name__ == "__main__":
    main()
