"""Starts, stops and observes the nodes of one mode."""

import json
import os
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.launcher import WAIT_SECONDS, Failed, Process, TooSlow, run_client, serve_command

from .journal import Journal
from .modes import Mode

NODES = 5


@dataclass(frozen=True)
class Setup:
    """The options of a run."""

    violet: Path
    client: Path
    directory: Path
    port: int
    minutes: float
    seed: int


@dataclass(frozen=True)
class Node:
    """A data directory at an address. Its memcached port follows `port`."""

    name: str
    host: str
    port: int

    @property
    def address(self) -> str:
        """HOST:PORT."""
        return f"{self.host}:{self.port}"


class Cluster:
    """The processes of one mode. They share a port number, and no two ever have the same loopback address."""

    def __init__(self, setup: Setup, mode: Mode, journal: Journal) -> None:
        self.setup, self.mode, self.journal, self.directory = setup, mode, journal, setup.directory
        self.processes: dict[str, Process] = {}
        # From the start of a node until the cluster has settled.
        self.is_starting = False
        self._hosts = 0
        # The writers watch this list, so it is replaced and never changed in place.
        self.nodes = [self.new_node() for _ in range(NODES)]
        self.cluster_key = self.directory / "cluster.key"
        self.cluster_key.touch(0o600)
        self.cluster_key.write_text(os.urandom(16).hex())

    def new_node(self, name: str = "") -> Node:
        """An unused address, for a new node or for the one with this name."""
        self._hosts += 1
        high, low = divmod(self._hosts, 250)
        return Node(name or f"node-{self._hosts}", f"127.0.{high}.{low + 1}", self.setup.port)

    def data(self, node: Node) -> Path:
        """A node's data directory."""
        return self.directory / "data" / node.name

    def start(self, *nodes: Node) -> None:
        """Starts processes, with all members as seeds."""
        self.is_starting = True
        for node in nodes:
            self.journal.note(f"starting {node.name} on {node.address}")
            command = serve_command(
                self.setup.violet,
                node.address,
                [seed.address for seed in self.nodes],
                bootstrap_expect=NODES,
                data=self.data(node),
                cluster_key_file=self.cluster_key,
                memory_mib=self.mode.memory_mib,
                memcached=f"{node.host}:{node.port + 1}",
            )
            command += self.mode.flags.split()
            self.processes[node.name] = Process(node.name, command, self.directory / f"{node.name}.log")

    def stop(self, how: signal.Signals | None, *nodes: Node) -> None:
        """Sends a signal, if any, to all these nodes, and then waits for them to exit."""
        self.check_running(but=nodes if how is None else ())
        if how is not None:
            self.journal.note(f"{how.name} to {', '.join(node.name for node in nodes)}")
            for node in nodes:
                self.processes[node.name].send_signal(how)
        for node in nodes:
            status = self.processes[node.name].wait()
            del self.processes[node.name]
            if status != (-signal.SIGKILL if how == signal.SIGKILL else 0):
                raise Failed(f"{node.name} stopped with status {status}")

    def close(self) -> None:
        """Kills all processes."""
        for process in self.processes.values():
            process.send_signal(signal.SIGKILL)
        for process in self.processes.values():
            process.kill()

    def check_running(self, but: tuple[Node, ...] = ()) -> None:
        """Fails if a node has exited by itself."""
        for name, process in self.processes.items():
            if all(name != node.name for node in but):
                process.check_running()

    def client(self, *words: str, node: Node | None = None, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs violet-client against a node, by default the first."""
        servers = [(node or self.nodes[0]).address]
        return run_client(self.setup.client, servers, *words, key_file=self.cluster_key, check=check)

    def stats(self, node: Node) -> Any:
        """A node's statistics."""
        return json.loads(self.client("stats", node=node).stdout.partition(" ")[2])

    def settle(self) -> None:
        """Waits until all members are alive and the cluster is settled, as docs/operations.md describes."""
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            self.check_running()
            report = self.client("--json", "top", "--once", check=False).stdout
            top = json.loads(report.partition("\n")[0] or "{}")
            if top.get("settled") and top["members_alive"] == len(self.nodes):
                self.is_starting = False
                return
            if deadline < time.monotonic():
                (self.directory / "unsettled.json").write_text(report)
                raise TooSlow(f"the cluster did not settle within {WAIT_SECONDS} s; see unsettled.json")
            time.sleep(0.5)
