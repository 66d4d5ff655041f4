"""Starts the servers of the library benchmark. Each function returns once its servers are ready."""

import contextlib
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from network import NETWORK, SERVER_HOST

START_SECONDS_MAX = 30
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


class Servers(NamedTuple):
    addresses: str
    pids: list[int]
    #: What the command-line tools need.
    environment: dict[str, str]


@contextlib.contextmanager
def running(*command: str | Path, **options: Any) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def await_reply(port: int, request: bytes, expected: bytes) -> None:
    end = time.monotonic() + START_SECONDS_MAX
    while time.monotonic() < end:
        with contextlib.suppress(OSError), socket.create_connection((SERVER_HOST, port), 1) as connection:
            connection.sendall(request)
            if any(line.startswith(expected) for line in connection.makefile("rb")):
                return
        time.sleep(0.1)
    raise TimeoutError(f"the server on port {port} did not become ready")


def start_violet(stack: contextlib.ExitStack, binary: Path, nodes: int) -> Servers:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    command = (binary, "cluster", f"--nodes={nodes}", f"--host={SERVER_HOST}", "--port=4410", f"--dir={folder}")
    cluster = stack.enter_context(running(*command, f"--set=allow-clients={NETWORK}", stdout=subprocess.PIPE))
    # It then stops its nodes, which frees the ports for the next row.
    stack.callback(cluster.wait)
    stack.callback(cluster.terminate)
    if not any("Ctrl-C stops it" in line for line in cluster.stdout):
        raise ChildProcessError("the nodes did not start")
    pids = [int(pid) for pid in (folder / "pids.txt").read_text().split()]
    tools = {"VIOLET_SERVERS": str(folder / "servers.txt"), "PATH": f"{binary.parent}:{os.environ['PATH']}"}
    return Servers(",".join(f"{SERVER_HOST}:{4410 + node}" for node in range(nodes)), pids, tools)


def start_redis(stack: contextlib.ExitStack) -> Servers:
    pids = []
    for port in (6379, 6380, 6381):
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        flags = f"--bind {SERVER_HOST} --port {port} --protected-mode no --repl-diskless-sync-delay 0".split()
        role = [] if port == 6379 else ["--replicaof", SERVER_HOST, "6379"]
        pids.append(stack.enter_context(running("redis-server", *flags, *role, "--save", "", cwd=folder, **QUIET)).pid)
        await_reply(port, b"INFO replication\r\nQUIT\r\n", b"master_link_status:up" if role else b"role:master")
    return Servers(f"{SERVER_HOST}:6379", pids, {"REDIS_URL": f"redis://{SERVER_HOST}:6379"})


def start_memcached(stack: contextlib.ExitStack) -> Servers:
    process = stack.enter_context(running("memcached", "-u", "root", "-l", SERVER_HOST, "-m", "160", **QUIET))
    await_reply(11211, b"version\r\n", b"VERSION")
    return Servers(f"{SERVER_HOST}:11211", [process.pid], {})
