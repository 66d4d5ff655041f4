"""The record of one mode's run: a timeline on disk, and the reasons why it has not passed."""

import threading
import time
from datetime import datetime, timezone
from pathlib import Path

FAILURES_MAX = 100
# The host is busy if a sleeping thread woke so many seconds late once, or lost this share of its time.
DELAY_SECONDS_MAX, DELAY_SHARE_MAX = 1.0, 0.1


class Journal:
    """Collects failures and doubts from all threads, and measures scheduling delays."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.failures: list[str] = []
        self.doubts: list[str] = []
        self.delays: list[tuple[float, float]] = []

    def note(self, text: str) -> str:
        """Adds a line to the timeline, with the time as in the nodes' logs and as in the checker's messages."""
        line = f"{datetime.now(timezone.utc).isoformat(timespec='milliseconds')} {time.monotonic():.3f} {text}"
        with self._path.open("a") as file:
            print(line, file=file)
        return line

    def fail(self, text: str) -> None:
        """Records a broken promise."""
        if len(self.failures) < FAILURES_MAX:
            self.failures.append(self.note(f"FAILED {text}"))

    def miss_deadline(self, text: str, since: float) -> None:
        """Records a wait that began at `since` and timed out. That is a failure unless the host was busy."""
        delays = [delay for at, delay in self.delays if since <= at]
        text += f" ({sum(delays):.1f} s of scheduling delays)"
        if max(delays, default=0) > DELAY_SECONDS_MAX or sum(delays) > DELAY_SHARE_MAX * (time.monotonic() - since):
            self.doubts.append(self.note(text))
        else:
            self.fail(text)

    def measure_delays(self, stop: threading.Event) -> None:
        """Records how late this thread wakes up."""
        before = time.monotonic()
        while not stop.wait(0.1):
            now = time.monotonic()
            delay, before = now - before - 0.1, now
            if delay > 0.01:
                self.delays.append((now, delay))
