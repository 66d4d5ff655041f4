"""Runs checks in parallel, each in its own process group, and never twice."""

import contextlib
import os
import resource
import signal
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Generator
from dataclasses import dataclass

from .checks import Check, Lane

#: Checks that run at once in the waiting lane.
WAITING_MAX = 6
#: A check gets this long between SIGTERM and SIGKILL.
STOP_SECONDS = 5


@dataclass(frozen=True)
class Outcome:
    check: Check
    has_passed: bool
    seconds: float
    #: Of the check's process and the children that it waited for.
    cpu_seconds: float
    output: str


def cpu_seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class Running:
    def __init__(self, check: Check, is_idle: bool) -> None:
        self.check, self.is_idle, self.started_at = check, is_idle, time.monotonic()
        self.cpu_seconds = 0.0
        self.output = tempfile.TemporaryFile()  # noqa: SIM115
        self.process = subprocess.Popen(
            check.command,
            shell=True,
            cwd=check.directory,
            stdin=subprocess.DEVNULL,
            stdout=self.output,
            stderr=self.output,
            preexec_fn=self.prepare_child,
        )

    def prepare_child(self) -> None:
        # Not a new session: the kernel compares priorities only within one.
        os.setpgid(0, 0)
        if self.is_idle:
            try:
                os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
            except OSError:
                os.nice(19)

    def seconds(self) -> float:
        return time.monotonic() - self.started_at

    def has_ended(self) -> bool:
        # The kernel adds a child's CPU time to the total when `poll` reaps it.
        before = cpu_seconds_of_children()
        has_ended = self.process.poll() is not None
        self.cpu_seconds += cpu_seconds_of_children() - before
        return has_ended

    def end(self) -> Outcome:
        """Stops the check if it still runs, and whatever it has left in its process group."""
        status = self.process.poll()
        for number in signal.SIGTERM, signal.SIGKILL:
            with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(self.process.pid, number)
                self.process.wait(STOP_SECONDS)
        with self.output:
            self.output.seek(0)
            text = self.output.read().decode(errors="replace")
        ending = "timed out" if status is None else f"exit status {status}"
        return Outcome(self.check, status == 0, self.seconds(), self.cpu_seconds, text + ending)


def run(checks: list[Check], timeout: float) -> Generator[Outcome, None, None]:
    """Yields the outcomes as they come. Closing the generator stops the checks that run."""
    queues = {lane: deque(check for check in checks if check.lane is lane) for lane in Lane}
    running: list[Running] = []
    last_real_time_at = time.monotonic()

    def has_timed_out(one: Running) -> bool:
        # The real-time checks can starve an idle one, so its time counts from their end.
        since = max(one.started_at, last_real_time_at) if one.is_idle else one.started_at
        return timeout < time.monotonic() - since

    def count(lane: Lane) -> int:
        return sum(one.check.lane is lane for one in running)

    def fill(lane: Lane, limit: int) -> None:
        # Without a real-time check to protect, idle priority would only let other programs starve it.
        is_idle = lane is Lane.COMPUTING and count(lane) < len(running)
        while queues[lane] and count(lane) < limit:
            running.append(Running(queues[lane].popleft(), is_idle))

    try:
        while running or any(queues.values()):
            fill(Lane.EXCLUSIVE, 1)
            fill(Lane.WAITING, 0 if count(Lane.EXCLUSIVE) else WAITING_MAX)
            fill(Lane.COMPUTING, len(os.sched_getaffinity(0)))
            time.sleep(0.01)
            if count(Lane.COMPUTING) < len(running):
                last_real_time_at = time.monotonic()
            for one in [one for one in running if one.has_ended() or has_timed_out(one)]:
                running.remove(one)
                yield one.end()
    finally:
        for one in running:
            one.end()
