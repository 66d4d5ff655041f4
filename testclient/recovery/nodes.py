"""Starts and observes local nodes for the recovery benchmark."""

import json
import os
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

GET, GET_STATS, LOCATE = 0x02, 0x23, 0x27
# The requests that are in flight at once.
WINDOW = 50


class Failed(Exception):
    """The run cannot go on."""


@dataclass(frozen=True)
class Event:
    """A line of a node's log."""

    at: float
    name: str
    text: str


def wait_for(what: str, holds: Callable[[], bool], seconds: float = 120, every: float = 0.1) -> None:
    """Polls a condition."""
    deadline = time.monotonic() + seconds
    while not holds():
        if deadline < time.monotonic():
            raise Failed(f"timed out after {seconds} s waiting for {what}")
        time.sleep(every)


class Node:
    """One process, with its files in its own directory."""

    def __init__(self, violet: Path, directory: Path, port: int, seeds: list[int], flags: list[str]) -> None:
        directory.mkdir(parents=True)
        self.port, self.address, self.log = port, f"127.0.0.1:{port}", directory / "log"
        servers = ",".join(f"127.0.0.1:{seed}" for seed in seeds)
        command = [str(violet.resolve()), "serve", "--listen", self.address, "--servers", servers, "--log", "json"]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command + flags, cwd=directory, stdout=subprocess.DEVNULL, stderr=log)

    def kill(self) -> None:
        """Sends SIGKILL, and waits for the end."""
        self.process.kill()
        self.process.wait()

    def ask(self, command: int, keys: list[bytes]) -> list[bytes | None]:
        """Sends a request in the raw format for each key, without retries. Returns the values of those that succeed."""
        if self.process.poll() is not None:
            raise Failed(f"{self.address} has exited: {self.log.read_text()[-500:]}")
        ids = [b"\0" + os.urandom(15) for _ in keys]
        replies: dict[bytes, bytes | None] = {}
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp, suppress(TimeoutError):
            udp.settimeout(0.5)
            for number in range(len(keys) + WINDOW):
                if number < len(keys):
                    udp.sendto(ids[number] + bytes([command]) + keys[number], ("127.0.0.1", self.port))
                while len(replies) <= number - WINDOW:
                    reply = udp.recv(65_536)
                    replies[reply[:16]] = reply[19:] if reply[16] == 0 else None
        return [replies.get(request) for request in ids]

    def stats(self) -> Any:
        """Its statistics; `None` if it does not answer."""
        return json.loads(self.ask(GET_STATS, [b""])[0] or "null")

    def is_settled(self, members: int) -> bool:
        """Whether it sees so many members, and has nothing to copy."""
        stats = self.stats()
        return bool(stats and stats["members_alive"] == members and stats["repair"]["unsettled"] == 0)

    def events(self, since: float) -> list[Event]:
        """What it has logged from a Unix time on."""
        lines = (json.loads(line) for line in self.log.read_text().splitlines() if line[:1] + line[-1:] == "{}")
        events = (Event(_unix_time(line["time"]), line["event"], line["text"]) for line in lines)
        return [event for event in events if since - 0.001 <= event.at]

    def cpu_seconds(self) -> float:
        """The CPU time of all its threads."""
        threads = Path(f"/proc/{self.process.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def _unix_time(text: str) -> float:
    return datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()
