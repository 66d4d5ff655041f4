"""The training load for profile-guided optimisation (`make pgo`).

The compiler optimises code that this load never runs for size, so it covers each mode and entry point. Course
requests get the most time, because they gain the most. Throughput does not matter, so the host may be busy.
"""

import argparse
import contextlib
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import violet

#: The node count, the seconds of each course load, and the settings.
CLUSTERS = [
    (8, 8, ""),
    (3, 1, "data=DIR durability=buffered cut-frames=always"),
    (1, 1, "data=DIR workers=4 values=disk durability=sync"),
    (3, 1, "data=DIR durability=buffered consistency=strict"),
    (3, 1, "data=DIR replicas=1 backups=2"),
]
MEMCACHED_OFFSET = 10
START_SECONDS_MAX = 120
STOP_SECONDS_MAX = 60
VALUE_BYTES = [100, 100, 400, 1000, 4000]


@contextlib.contextmanager
def cluster(program: Path, ports: range, settings: str, profiles: Path) -> Iterator[str]:
    """Yields the server list. A node writes its profile when it exits."""
    servers = ",".join(f"127.0.0.1:{port}" for port in ports)
    environment = {"LLVM_PROFILE_FILE": f"{profiles}/%m.profraw"}
    with contextlib.ExitStack() as stack:
        directory, nodes = stack.enter_context(tempfile.TemporaryDirectory(dir=profiles)), []
        for port in ports:
            own = f"listen=127.0.0.1:{port} memcached=127.0.0.1:{port + MEMCACHED_OFFSET} servers={servers}"
            named = dict(it.split("=") for it in f"workers=1 {own} {settings}".split())
            flags = [f"--{name}={value.replace('DIR', str(port))}" for name, value in named.items()]
            log = stack.enter_context((profiles / f"{port}.log").open("w"))
            command = [str(program), "serve", *flags]
            node = subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log)
            nodes.append(stack.enter_context(node))
            stack.callback(node.kill)
        await_writes(ports, nodes)
        yield servers
        for node in nodes:
            node.terminate()
        if any([node.wait(STOP_SECONDS_MAX) for node in nodes]):
            raise OSError("a node has failed")


def await_writes(ports: range, nodes: list[subprocess.Popen[bytes]]) -> None:
    deadline, waiting = time.monotonic() + START_SECONDS_MAX, list(ports)
    # A node whose port is taken exits meanwhile, so nothing is sent to the program that has the port.
    time.sleep(2)
    while waiting:
        if deadline < time.monotonic() or any(node.poll() is not None for node in nodes):
            raise OSError("the nodes did not start")
        with contextlib.suppress(violet.VioletError), violet.Client(f"127.0.0.1:{waiting[-1]}") as client:
            client.set("ready", "yes")
            waiting.pop()
        time.sleep(0.1)


def send_datagrams(testclient: Path, servers: str, seconds: int) -> None:
    load = [str(testclient), "load", f"--servers={servers}", "--warm-up=0", "--keys=1000", "--waits-ms=500,2000,4000"]
    for options in [
        f"--seconds={seconds} --clients=16 --format=raw",
        f"--seconds={seconds} --clients=64 --mix=get:50,put:45,remove:5 --value-bytes=1-1000",
        "--seconds=1 --clients=256 --format=raw --batch=32 --route=zero-hop --ids=session",
    ]:
        subprocess.run([*load, *options.split()], check=True, stdout=subprocess.DEVNULL)


def name(draws: random.Random) -> str:
    return f"training:catalogue:page:{draws.randrange(3000):020}"


def call_library(servers: str, draws: random.Random) -> None:
    with violet.Client(servers) as client:
        for _ in range(150):
            client.set_many({name(draws): bytes(draws.choice(VALUE_BYTES)) for _ in range(16)}, ttl=60)
            client.get_many([name(draws) for _ in range(64)])
            for size in VALUE_BYTES:
                client.set(name(draws), bytes(size), ttl=60)
                client.get(name(draws))


def send_memcached(port: int, draws: random.Random, pipelines: int) -> None:
    def command() -> bytes:
        key, size = name(draws).encode(), draws.choice(VALUE_BYTES)
        store = b"set %b 0 60 %d\r\n%b\r\n" % (key, size, bytes(size))
        commands = [b"get %b\r\n" % key, store, b"delete %b\r\n" % key, b"ma counter N0\r\n"]
        return draws.choices(commands, [75, 23, 1, 1])[0]

    with socket.create_connection(("127.0.0.1", port), 60) as connection, connection.makefile("rb") as replies:
        for _ in range(pipelines):
            connection.sendall(b"".join(command() for _ in range(16)) + b"mn\r\n")
            if b"MN\r\n" not in replies:
                raise OSError("a node has closed its memcached connection")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--violet", type=Path, required=True, help="an instrumented node")
    parser.add_argument("--testclient", type=Path, required=True)
    parser.add_argument("--profiles", type=Path, required=True, help="the directory for raw profiles and logs")
    parser.add_argument("--port", type=int, required=True, help=f"the first of {2 * MEMCACHED_OFFSET} ports")
    arguments, draws = parser.parse_args(), random.Random(1)
    for variable in [it for it in os.environ if it.startswith("VIOLET_")]:
        del os.environ[variable]
    arguments.profiles.mkdir(parents=True, exist_ok=True)
    for count, seconds, settings in CLUSTERS:
        print(f"training: nodes={count} {settings}", flush=True)
        ports = range(arguments.port, arguments.port + count)
        try:
            with cluster(arguments.violet.resolve(), ports, settings, arguments.profiles.resolve()) as servers:
                send_datagrams(arguments.testclient, servers, seconds)
                call_library(servers, draws)
                send_memcached(ports[0] + MEMCACHED_OFFSET, draws, pipelines=2000)
        except (OSError, subprocess.SubprocessError, violet.VioletError) as error:
            sys.exit(f"training: {error}; the nodes' logs are in {arguments.profiles}")


if __name__ == "__main__":
    main()
