"""Runs commands in their own process groups, and measures how busy the host was with other work meanwhile."""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36
POLL_SECONDS = 0.02
#: How long an interrupted command may clean up before it is killed.
STOP_SECONDS_MAX = 30


@dataclass(frozen=True)
class Run:
    status: int
    seconds: float
    #: The share of all CPUs that went to other processes or to the hypervisor.
    foreign_cpu: float
    #: The longest time for which this process was not scheduled, in seconds.
    longest_pause: float


def _busy_cpu_seconds() -> float:
    """Busy and stolen time of all CPUs. Zero without /proc."""
    if sys.platform != "linux":
        return 0
    user, nice, system, *_, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + steal) / os.sysconf("SC_CLK_TCK")


def _lower_priority() -> None:
    """Lets this process and its descendants use only the CPU time that nobody else wants."""
    os.nice(19)
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        # With autogroups, Linux divides the CPUs between sessions before it considers a process's priority.
        with contextlib.suppress(OSError):
            Path("/proc/self/autogroup").write_text("19")


class Processes:
    """Runs one command at a time, and a queue of others in the background."""

    def __init__(self) -> None:
        self._foreground: subprocess.Popen[bytes] | None = None
        self._background: subprocess.Popen[bytes] | None = None
        #: The background commands that have not ended, with their logs. The first one is running.
        self._queue: list[tuple[list[str], Path]] = []
        #: Of the descendants that have ended. The background commands count as foreign load.
        self._own_cpu_seconds = 0.0
        if sys.platform == "linux":
            # Orphans, such as the testbed's nodes, then stay descendants and do not count as foreign load.
            ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)

    def run(self, command: list[str], log: Path) -> Run:
        """Runs the command with its output in the log."""
        foreign, longest_pause = _busy_cpu_seconds() - self._own_cpu_seconds, 0.0
        started = polled = time.monotonic()
        self._foreground = child = _start(command, log)
        while child.returncode is None:
            self._poll()
            before, polled = polled, time.monotonic()
            longest_pause = max(longest_pause, polled - before)
        seconds = time.monotonic() - started
        foreign = _busy_cpu_seconds() - self._own_cpu_seconds - foreign
        # The kernel counts in ticks, which says little about a run of under a second.
        return Run(child.returncode, seconds, foreign / (max(seconds, 1) * (os.cpu_count() or 1)), longest_pause)

    def enqueue(self, command: list[str], log: Path) -> None:
        """Runs the command at the lowest priority, after those before it. Its exit status is ignored."""
        self._queue.append((command, log))
        self._start_next()

    def queued(self) -> list[list[str]]:
        """The background commands that have not ended."""
        return [command for command, _ in self._queue]

    def await_queued(self, command: list[str]) -> None:
        while command in self.queued():
            self._poll()

    def stop(self) -> None:
        """Interrupts the running commands as a terminal would, and then kills what is left of their groups."""
        self._queue.clear()
        groups = [child.pid for child in (self._foreground, self._background) if child and child.returncode is None]
        deadline = time.monotonic() + STOP_SECONDS_MAX
        with contextlib.suppress(KeyboardInterrupt):
            groups = _signal(groups, signal.SIGINT)
            while groups and time.monotonic() < deadline:
                self._poll()
                groups = _signal(groups, 0)
        _signal(groups, signal.SIGKILL)

    def _poll(self) -> None:
        """Waits a moment, and collects all descendants that have ended."""
        time.sleep(POLL_SECONDS)
        with contextlib.suppress(ChildProcessError):
            while (ended := os.wait4(-1, os.WNOHANG))[0]:
                pid, status, usage = ended
                if self._background and pid == self._background.pid:
                    self._background.returncode = os.waitstatus_to_exitcode(status)
                    self._background, self._queue = None, self._queue[1:]
                    continue
                self._own_cpu_seconds += usage.ru_utime + usage.ru_stime
                if self._foreground and pid == self._foreground.pid:
                    self._foreground.returncode = os.waitstatus_to_exitcode(status)
        self._start_next()

    def _start_next(self) -> None:
        if self._queue and not self._background:
            self._background = _start(*self._queue[0], _lower_priority)


def _start(command: list[str], log: Path, prepare: Callable[[], None] | None = None) -> subprocess.Popen[bytes]:
    with log.open("wb") as out:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True, preexec_fn=prepare
        )


def _signal(groups: list[int], number: int) -> list[int]:
    """Signals the process groups, and returns those that still exist."""
    existing = []
    for group in groups:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(group, number)
            existing.append(group)
    return existing
