"""Runs the nodes of one recording."""

import functools
import json
import signal
import subprocess
import time
from pathlib import Path
from typing import Any

from harness.launcher import Failed, Process, run_client, serve_command, wait_for

from .modes import MODES, Mode

#: Many times the log's fsync interval.
FSYNC_SECONDS = 2
#: A node deduplicates the retries of a write for 10 s.
TIMEOUT_MS = 9_000


class Release:
    """The two programs of a release."""

    def __init__(self, violet: Path, client: Path) -> None:
        self.violet, self.client = violet, client
        self.version = subprocess.check_output([violet, "--version"], text=True).split()[1]


class Cluster:
    """Nodes by number, with their files in one directory. As a context manager, it kills them at the end."""

    def __init__(self, release: Release, mode: Mode, directory: Path, port: int) -> None:
        self.release, self.mode, self.directory, self._port = release, mode, directory, port
        self._processes: dict[int, Process] = {}

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        for process in self._processes.values():
            process.kill()
            if error is not None:
                print(f"The log of {self.mode.name}, {process.name}:\n{process.output()}")

    def name(self, node: int) -> str:
        """The name of a node's data directory."""
        return f"node-{node}"

    def address(self, node: int) -> str:
        """An address that nothing else uses, because whoever opens the recording contacts it."""
        return f"127.86.{MODES.index(self.mode)}.{node + 1}:{self._port}"

    def settings(self, node: int) -> dict[str, str]:
        """A node's settings, without its addresses and paths. In a cluster, the second node has its own ID."""
        settings = {"memory_mib": 64, "durability": "buffered", **self.mode.settings}
        settings |= {"node_id": "second"} if node == 1 else {}
        return {name.replace("_", "-"): str(it) for name, it in settings.items()}

    def running(self) -> list[int]:
        """The nodes that were started and not stopped."""
        return sorted(self._processes)

    def start(self, *nodes: int) -> None:
        """Starts these nodes as each other's seeds, and waits until they have settled."""
        for node in nodes:
            name, seeds = self.name(node), [self.address(seed) for seed in nodes]
            settings = self.settings(node) | {"data": str(self.directory / name)}
            command = serve_command(self.release.violet, self.address(node), seeds, **settings)
            self._processes[node] = Process(name, command, self.directory / f"{name}.log")
        for process in self._processes.values():
            process.wait_until_ready(functools.partial(lambda it: "violet: ready on" in it.output(), process))
        self.settle()

    def settle(self) -> None:
        """Waits until the running nodes are the live members, and no data is moving."""

        def is_settled() -> bool:
            top = json.loads(self.client("--json", "top", "--once", check=False).stdout.partition("\n")[0] or "{}")
            return bool(top.get("settled")) and top["members_alive"] == count

        count = len(self._processes)
        wait_for("the cluster to settle", is_settled, every=1)

    def stop(self, how: signal.Signals | None, *nodes: int) -> None:
        """Sends a signal, if any, to these nodes once their logs are fsynced, and waits for them to exit."""
        time.sleep(FSYNC_SECONDS)
        if how is not None:
            for node in nodes:
                self._processes[node].send_signal(how)
        for node in nodes:
            if (status := self._processes[node].wait()) != (-signal.SIGKILL if how == signal.SIGKILL else 0):
                raise Failed(f"{self.name(node)} stopped with status {status}")
            del self._processes[node]

    def kill(self, node: int) -> None:
        """Kills a node at once."""
        self._processes.pop(node).kill()

    def client(
        self, *words: str, node: int = 0, stdin: str = "", check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Runs the release's violet-client against a node."""
        words = (*words, f"--timeout-ms={TIMEOUT_MS}")
        return run_client(self.release.client, [self.address(node)], *words, stdin=stdin, check=check)

    def stats(self, node: int) -> Any:
        """A node's statistics."""
        return json.loads(self.client("stats", node=node).stdout.partition(" ")[2])
