"""Starts and observes local nodes for the recovery benchmark."""

import json
import os
import socket
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from harness.launcher import Process, serve_command

GET, GET_STATS, LOCATE = 0x02, 0x23, 0x27
SUCCESS, NO_SUCH_KEY = 0x00, 0x01
# The requests that are in flight at once.
WINDOW = 50


@dataclass(frozen=True)
class Event:
    """A line of a node's log."""

    at: float
    name: str
    text: str


class Node:
    """One process, with its files in its own directory."""

    def __init__(self, violet: Path, directory: Path, port: int, seeds: list[int], **settings: object) -> None:
        directory.mkdir(parents=True)
        self.port, self.address = port, f"127.0.0.1:{port}"
        servers = [f"127.0.0.1:{seed}" for seed in seeds]
        command = serve_command(violet.resolve(), self.address, servers, log="json", **settings)
        self.process = Process(self.address, command, directory / "log")

    def ask(self, command: int, keys: list[str]) -> list[bytes | None]:
        """Like `exchange`, but returns the values of the requests that succeed."""
        return [reply[1] if reply and reply[0] == SUCCESS else None for reply in self.exchange(command, keys)]

    def exchange(self, command: int, keys: list[str]) -> list[tuple[int, bytes] | None]:
        """Sends a request in the raw format for each key, without retries. Returns each reply's status and value."""
        self.process.check_running()
        ids = [b"\0" + os.urandom(15) for _ in keys]
        replies: dict[bytes, tuple[int, bytes]] = {}
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp, suppress(TimeoutError):
            udp.settimeout(0.5)
            for number in range(len(keys) + WINDOW):
                if number < len(keys):
                    udp.sendto(ids[number] + bytes([command]) + keys[number].encode(), ("127.0.0.1", self.port))
                while len(replies) <= number - WINDOW:
                    reply = udp.recv(65_536)
                    replies[reply[:16]] = reply[16], reply[19:]
        return [replies.get(request) for request in ids]

    def stats(self) -> Any:
        """Its statistics; `None` if it does not answer."""
        return json.loads(self.ask(GET_STATS, [""])[0] or "null")

    def is_settled(self, members: int) -> bool:
        """Whether it sees so many members, and has nothing to copy."""
        stats = self.stats()
        return bool(stats and stats["members_alive"] == members and stats["repair"]["unsettled"] == 0)

    def events(self, since: float) -> list[Event]:
        """What it has logged from a Unix time on."""
        lines = (json.loads(line) for line in self.process.output().splitlines() if line[:1] + line[-1:] == "{}")
        events = (Event(_unix_time(line["time"]), line["event"], line["text"]) for line in lines)
        return [event for event in events if since - 0.001 <= event.at]


def _unix_time(text: str) -> float:
    return datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()
