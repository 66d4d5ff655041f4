"""The threads that run beside the profiles: clients that verify every reply, and a meter of memory."""

import os
import threading
import time
from pathlib import Path

import violet

# Linux counts the RSS in /proc/PID/statm in pages.
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
# A child process lives for tens of milliseconds at least.
POLL_SECONDS = 0.002
# The keys of one round of a client, and the sizes of their values. The largest is served by glibc's allocator.
VALUE_BYTES = [100] * 30 + [2_000, 20_000]


class Load(threading.Thread):
    """Writes new keys and reads them back until it is stopped or a request fails."""

    def __init__(self, address: str, name: str, stop: threading.Event) -> None:
        super().__init__(name=name, daemon=True)
        self._address, self._stop_event = address, stop
        self.requests = 0
        self.failure = ""

    def run(self) -> None:
        try:
            with violet.Client(self._address) as client:
                while not self._stop_event.is_set() and not self.failure:
                    self._round(client)
        except (violet.VioletError, OSError) as error:
            self.failure = f"a request failed: {error!r}"

    def _round(self, client: violet.Client) -> None:
        values = {f"{self.name}-{self.requests}-{index}": os.urandom(size) for index, size in enumerate(VALUE_BYTES)}
        client.set_many(values)
        for key, found in zip(values, client.get_many(values), strict=True):
            # A full cache may evict any key.
            if found is not None and found != values[key]:
                self.failure = f"{key} has a wrong value"
        self.requests += 2 * len(values)


class Memory(threading.Thread):
    """Finds the peak RSS of a process and of its children."""

    def __init__(self, pid: int, stop: threading.Event) -> None:
        super().__init__(daemon=True)
        self._process, self._stop_event = Path(f"/proc/{pid}"), stop
        self.child_peak_bytes = 0
        self.total_peak_bytes = 0
        self.children: set[str] = set()

    def run(self) -> None:
        while not self._stop_event.is_set():
            try:
                self._poll()
            except OSError:
                # A thread or a child has just exited. The main thread notices if the node has.
                time.sleep(POLL_SECONDS)

    def _poll(self) -> None:
        children_bytes = 0
        for pid in [pid for file in self._process.glob("task/*/children") for pid in file.read_text().split()]:
            child = Path("/proc", pid)
            # Until its exec is complete, a child shares its parent's memory and reports that.
            if (child / "cmdline").read_bytes() != (self._process / "cmdline").read_bytes():
                self.children.add(pid)
                children_bytes += peak_bytes(child)
        rss_bytes = int((self._process / "statm").read_text().split()[1]) * PAGE_BYTES
        self.child_peak_bytes = max(self.child_peak_bytes, children_bytes)
        self.total_peak_bytes = max(self.total_peak_bytes, rss_bytes + children_bytes)
        time.sleep(POLL_SECONDS)


def peak_bytes(process: Path) -> int:
    """The peak RSS that the kernel has recorded for /proc/PID, or 0 if the process is exiting."""
    lines = (process / "status").read_text().splitlines()
    return sum(int(line.split()[1]) << 10 for line in lines if line.startswith("VmHWM:"))
