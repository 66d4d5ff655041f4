"""The upgrade and rollback of one mode."""

import collections
import shutil
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from harness.checker import Counter, Violation
from harness.launcher import Failed, TooSlow
from soak import modes
from soak.cluster import Cluster, Node, Setup
from soak.journal import Journal
from soak.load import WRITERS, Writer

from .flushes import Flushes

ITEMS = modes.Mode("items", "--memcached-flush on")
MODES = {mode.name: mode for mode in (ITEMS, *modes.MODES) if mode.name in ("items", "strict", "backups")}
# The load runs for so long before the first restart, and after each.
WARM_UP_SECONDS, PAUSE_SECONDS = 5, 1.5
# A run in which one of these counts is 0 has shown too little.
REQUIRED_COUNTS = ("plain hits", "ttl hits", "ttl misses", "memcached hits", "increments")


class Run:
    """A cluster that starts with the binary of its setup, the earlier release."""

    def __init__(self, setup: Setup, mode: modes.Mode, new: Path) -> None:
        self.mode, self.old, self.new = mode, setup.violet, new
        self.journal = Journal(setup.directory / "timeline.log")
        self.cluster = Cluster(setup, mode, self.journal)
        self.flushes = Flushes(self.cluster)
        self.writers: list[Writer] = []
        self.shared = [Counter("counter:shared", mode)] if mode.linearizable else []
        self.counts: collections.Counter[str] = collections.Counter()

    def run(self) -> None:
        """Leaves its findings in the journal. No node outlives it."""
        start, stop = time.monotonic(), threading.Event()
        threading.Thread(target=self.journal.measure_delays, args=(stop,), daemon=True).start()
        try:
            self._scenario()
        except TooSlow as error:
            self.journal.miss_deadline(str(error), start)
        except (Failed, Violation) as error:
            self.journal.fail(str(error))
        finally:
            stop.set()
            self.cluster.close()
        for writer in self.writers:
            self.counts += writer.counts
        if not self.journal.failures:
            self.journal.doubts += [f"the load had no {name}" for name in REQUIRED_COUNTS if not self.counts[name]]
            shutil.rmtree(self.cluster.directory / "data", ignore_errors=True)

    def _scenario(self) -> None:
        """Upgrades the cluster, and rolls it back."""
        cluster = self.cluster
        self._start(self.old, *cluster.nodes)
        was_new = {bool(cluster.stats(node).get("founded_with_items")) for node in cluster.nodes}
        cluster.client("activate")
        if self.mode == ITEMS:
            self._flush_mixed_cluster()
        writers = self._new_writers()
        self._roll(self.new, writers)
        if {cluster.stats(node)["founded_with_items"] for node in cluster.nodes} != was_new:
            raise Failed("the upgrade has changed whether the cluster counts as founded with items")
        if self.mode == ITEMS:
            self.flushes.flush(cluster.nodes[0])
            writers = self._new_writers()
        self._roll(self.old, writers)
        # So far a running peer could make up for whatever a data directory lacks.
        cluster.stop(signal.SIGTERM, *cluster.nodes)
        self._start(self.old, *cluster.nodes)
        self._read_all(writers)

    def _flush_mixed_cluster(self) -> None:
        """One upgraded node misses a flush, receives one and sends one. It ends with a flush on the earlier release."""
        upgraded, other = self.cluster.nodes[:2]
        self.flushes.flush(other, before=lambda: self.cluster.stop(signal.SIGTERM, upgraded))
        self._start(self.new, upgraded)
        for node in (other, upgraded):
            self.flushes.flush(node)
            self.flushes.check()
        self.cluster.stop(signal.SIGTERM, upgraded)
        self._start(self.old, upgraded)
        self.flushes.flush(other)

    def _new_writers(self) -> list[Writer]:
        """Writers of unused keys."""
        seed, first = str(self.cluster.setup.seed), len(self.writers)
        self.writers += [Writer(first + number, self.cluster, seed, self.shared) for number in range(WRITERS)]
        return self.writers[first:]

    def _roll(self, binary: Path, writers: list[Writer]) -> None:
        """Restarts each node with this binary under load, and then reads all keys."""
        stop = threading.Event()
        with ThreadPoolExecutor(WRITERS) as pool:
            try:
                loads = [pool.submit(writer.run, stop) for writer in writers]
                time.sleep(WARM_UP_SECONDS)
                for node in self.cluster.nodes:
                    self.cluster.stop(signal.SIGTERM, node)
                    self._start(binary, node)
                    time.sleep(PAUSE_SECONDS)
            finally:
                stop.set()
        for load in loads:
            load.result()
        self._read_all(writers)

    def _start(self, binary: Path, *nodes: Node) -> None:
        self.journal.note(f"using {binary}")
        self.cluster.setup = replace(self.cluster.setup, violet=binary)
        self.cluster.start(*nodes)
        self.cluster.settle()
        self.flushes.check()

    def _read_all(self, writers: list[Writer]) -> None:
        self.journal.note("reading every key through every node")
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(Writer.read_all, writers))
        self.cluster.check_running()
