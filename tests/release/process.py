"""Runs one command in its own process group, and measures how busy the host was with other work meanwhile."""

import contextlib
import ctypes
import os
import resource
import signal
import subprocess
import sys
import time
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


def _foreign_cpu_seconds() -> float:
    """Busy and stolen time of all CPUs, minus that of the descendants that have ended. Zero without /proc."""
    if sys.platform != "linux":
        return 0
    user, nice, system, *_, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    own = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (user + nice + system + steal) / os.sysconf("SC_CLK_TCK") - own.ru_utime - own.ru_stime


def _reap(child: subprocess.Popen[bytes]) -> int | None:
    """Collects all descendants that have ended, and returns the child's status once it has one."""
    with contextlib.suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == child.pid:
                child.returncode = os.waitstatus_to_exitcode(ended[1])
    return child.returncode


def _stop(child: subprocess.Popen[bytes]) -> None:
    """Interrupts the command as a terminal would, and then kills what is left of its group."""
    deadline = time.monotonic() + STOP_SECONDS_MAX
    with contextlib.suppress(ProcessLookupError, KeyboardInterrupt):
        os.killpg(child.pid, signal.SIGINT)
        while time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
            _reap(child)
            os.killpg(child.pid, 0)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(child.pid, signal.SIGKILL)


def run(command: list[str], log: Path) -> Run:
    """Runs the command with its output in the log. On KeyboardInterrupt it stops the command first."""
    if sys.platform == "linux":
        # Orphans, such as the testbed's nodes, then stay descendants and do not count as foreign load.
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    foreign, longest_pause = _foreign_cpu_seconds(), 0.0
    started = polled = time.monotonic()
    with log.open("wb") as out:
        child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True)
    try:
        while (status := _reap(child)) is None:
            time.sleep(POLL_SECONDS)
            before, polled = polled, time.monotonic()
            longest_pause = max(longest_pause, polled - before)
    except KeyboardInterrupt:
        _stop(child)
        raise
    seconds = time.monotonic() - started
    # The kernel counts in ticks, which says little about a run of under a second.
    share = (_foreign_cpu_seconds() - foreign) / (max(seconds, 1) * (os.cpu_count() or 1))
    return Run(status, seconds, share, longest_pause)
