"""Starts, watches and stops local servers, and runs violet-client against them.

No process inherits a VIOLET_ variable, so the caller's shell cannot change a tool's settings.
"""

import argparse
import fcntl
import os
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

# The bound on a start, a stop, a recovery and a command of violet-client.
WAIT_SECONDS = 120
# How much of a process's output an error message quotes.
QUOTED_CHARACTERS = 500
# The exit status of violet-client when no server has answered.
CLIENT_TIMED_OUT = 3

Command = Sequence[str | Path]


class Failed(Exception):
    """The run cannot go on."""


class TooSlow(Failed):
    """A wait has timed out, which a busy host can cause."""


class Process:
    """A server that appends its output to a log file. As a context manager, it is killed at the end."""

    def __init__(self, name: str, command: Command, log: Path) -> None:
        self.name, self._log = name, log
        with log.open("ab") as file:
            self._log_start = file.tell()
            self._child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=_environment()
            )
        self.pid = self._child.pid

    def __enter__(self) -> "Process":
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def output(self) -> str:
        """What it has logged, without the output of earlier processes in the same file."""
        return self._log.read_bytes()[self._log_start :].decode(errors="replace")

    def cpu_seconds(self) -> float:
        """The CPU time of all its threads."""
        threads = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9

    def check_running(self) -> None:
        """Fails if it has exited."""
        if (status := self._child.poll()) is not None:
            raise Failed(f"{self.name} exited with status {status}: {_tail(self.output())}")

    def wait_until_ready(self, is_ready: Callable[[], bool], seconds: float = WAIT_SECONDS) -> None:
        """Polls a condition, and fails as soon as the process exits."""

        def runs_and_is_ready() -> bool:
            self.check_running()
            return is_ready()

        try:
            wait_for(f"{self.name} to start", runs_and_is_ready, seconds)
        except TooSlow as error:
            raise TooSlow(f"{error}: {_tail(self.output())}") from None

    def send_signal(self, number: signal.Signals) -> None:
        """Does nothing if it has exited."""
        self._child.send_signal(number)

    def wait(self, seconds: float = WAIT_SECONDS) -> int:
        """Returns its exit status, which is the negated number of a signal that has killed it."""
        try:
            return self._child.wait(seconds)
        except subprocess.TimeoutExpired:
            raise TooSlow(f"{self.name} did not exit within {seconds} s") from None

    def stop(self, seconds: float = WAIT_SECONDS) -> None:
        """Sends SIGTERM and waits. If that times out, it kills the process and fails."""
        with self:
            self.send_signal(signal.SIGTERM)
            self.wait(seconds)

    def kill(self) -> None:
        """Sends SIGKILL and waits."""
        self._child.kill()
        self._child.wait()


def serve_command(violet: Path | str, address: str, seeds: Sequence[str] = (), **settings: object) -> list[str]:
    """The command of a node. `memory_mib=64` becomes `--memory-mib=64`."""
    if seeds:
        settings["servers"] = ",".join(seeds)
    flags = [f"--{name.replace('_', '-')}={value}" for name, value in settings.items()]
    return [str(violet), "serve", f"--listen={address}", *flags]


def run_client(
    client: Path, servers: Sequence[str], *words: str, key_file: Path | None = None, stdin: str = "", check: bool = True
) -> subprocess.CompletedProcess[str]:
    """Runs violet-client. With `check`, it must succeed."""
    key = ["--cluster-key-file", str(key_file)] if key_file else []
    command = [str(client), "--servers", ",".join(servers), *key, *words]
    try:
        done = subprocess.run(
            command, input=stdin, capture_output=True, text=True, env=_environment(), timeout=WAIT_SECONDS
        )
    except subprocess.TimeoutExpired as error:
        raise TooSlow(str(error)) from None
    if check and done.returncode != 0:
        failure = TooSlow if done.returncode == CLIENT_TIMED_OUT else Failed
        raise failure(f"violet-client {words[0]} exited with status {done.returncode}: {_tail(done.stderr)}")
    return done


def wait_for(what: str, holds: Callable[[], bool], seconds: float = WAIT_SECONDS, every: float = 0.1) -> None:
    """Polls a condition."""
    deadline = time.monotonic() + seconds
    while not holds():
        if deadline < time.monotonic():
            raise TooSlow(f"timed out after {seconds} s waiting for {what}")
        time.sleep(every)


def lock_directory(parser: argparse.ArgumentParser, directory: Path, tool: str) -> None:
    """Creates a directory and locks it until this process exits. It is a usage error if another run has the lock."""
    directory.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(directory, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        parser.error(f"another {tool} is running in {directory}")


def executable(text: str) -> Path:
    """Parses the path of a program on the command line."""
    if not (Path(text).is_file() and os.access(text, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return Path(text).resolve()


def _environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("VIOLET_")}


def _tail(output: str) -> str:
    return output.strip()[-QUOTED_CHARACTERS:]
