"""The upgrade and rollback of one mode."""

import collections
import shutil
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import violet
from harness.checker import Counter, Violation
from harness.launcher import WAIT_SECONDS, Failed, TooSlow
from soak import modes
from soak.cluster import Cluster, Node, Setup
from soak.journal import Journal
from soak.load import WRITERS, Writer

from .clients import Previous
from .flushes import Flushes

ITEMS = modes.Mode("items", "--memcached-flush on")
# Only the previous release has the setting that founds a cluster with private key names.
PRIVATE, PRIVATE_OLD_FLAGS = modes.Mode("private", ""), "--format 1"
DISK = modes.Mode("disk", "--values disk --durability sync")
STRICT = modes.Mode("strict", "--consistency strict", linearizable=True)
SOAKED = [mode for mode in modes.MODES if mode.name in ("cache", "backups")]
MODES = {mode.name: mode for mode in (ITEMS, PRIVATE, DISK, STRICT, *SOAKED)}
# The load runs for so long before the first restart, and after each.
WARM_UP_SECONDS, PAUSE_SECONDS = 5, 1.5
# A run in which one of these counts is 0 has shown too little.
REQUIRED_COUNTS = ("plain hits", "ttl hits", "ttl misses", "memcached hits", "increments")


class Run:
    """A cluster that starts with the binary of its setup, the previous release."""

    def __init__(self, setup: Setup, mode: modes.Mode, new: Path, previous: Previous) -> None:
        self.mode, self.old, self.new, self.previous = mode, setup.violet, new, previous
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
        self.previous.check_new_snapshot(cluster)
        if self.mode == ITEMS:
            self._flush_mixed_cluster()
        writers = self._new_writers()
        self._under_load(self._upgrade, writers)
        if self.mode == ITEMS:
            self.flushes.flush(cluster.nodes[0])
            writers = self._new_writers()
        if self.mode == PRIVATE:
            self._forget_old_processes()
        self._under_load(self._roll_back, writers)
        # So far a running peer could make up for whatever a data directory lacks.
        cluster.stop(signal.SIGTERM, *cluster.nodes)
        self._start(self.old, *cluster.nodes)
        self._read_all(writers)

    def _upgrade(self) -> None:
        """Before its turn, the last node crashes and restarts with the previous release."""
        *others, last = self.cluster.nodes
        for node in others:
            self._restart(self.new, node)
        self._restart(self.old, last, signal.SIGKILL)
        self._restart(self.new, last)

    def _roll_back(self) -> None:
        """First the clients of the previous release use the upgraded cluster. A cache could evict their keys."""
        if not self.mode.evicts:
            self.previous.check(self.cluster, can_scan=self.mode != PRIVATE)
        for node in self.cluster.nodes:
            self._restart(self.old, node)

    def _flush_mixed_cluster(self) -> None:
        """One upgraded node misses a flush, receives one and sends one. It ends with a flush after its rollback."""
        upgraded, other = self.cluster.nodes[:2]
        self.flushes.flush(other, before=lambda: self.cluster.stop(signal.SIGTERM, upgraded))
        self._start(self.new, upgraded)
        for node in (other, upgraded):
            self.flushes.flush(node)
            self.flushes.check()
        self.cluster.stop(signal.SIGTERM, upgraded)
        self._start(self.old, upgraded)
        self.flushes.flush(other)

    def _forget_old_processes(self) -> None:
        """Empties a node, and restarts the whole cluster, so that no process has met the previous release."""
        cluster, emptied = self.cluster, self.cluster.nodes[0]
        cluster.stop(signal.SIGTERM, emptied)
        shutil.rmtree(cluster.data(emptied))
        self._start(self.new, emptied)
        cluster.stop(signal.SIGTERM, *cluster.nodes)
        self._start(self.new, *cluster.nodes)

    def _new_writers(self) -> list[Writer]:
        """Writers of unused keys."""
        seed, first = str(self.cluster.setup.seed), len(self.writers)
        self.writers += [Writer(first + it, self.cluster, seed, self.shared) for it in range(WRITERS)]
        return self.writers[first:]

    def _under_load(self, steps: Callable[[], None], writers: list[Writer]) -> None:
        """Takes these steps while the writers run, and then reads all their keys."""
        stop = threading.Event()
        with ThreadPoolExecutor(len(writers)) as pool:
            try:
                loads = [pool.submit(writer.run, stop) for writer in writers]
                time.sleep(WARM_UP_SECONDS)
                steps()
            finally:
                stop.set()
        for load in loads:
            load.result()
        self._read_all(writers)

    def _restart(self, binary: Path, node: Node, how: signal.Signals = signal.SIGTERM) -> None:
        self.cluster.stop(how, node)
        self._start(binary, node)
        time.sleep(PAUSE_SECONDS)

    def _start(self, binary: Path, *nodes: Node) -> None:
        self.journal.note(f"using {binary}")
        self.cluster.setup = replace(self.cluster.setup, violet=binary)
        if self.mode == PRIVATE:
            self.cluster.mode = replace(PRIVATE, flags=PRIVATE_OLD_FLAGS) if binary == self.old else PRIVATE
        self.cluster.start(*nodes)
        self.cluster.settle()
        self._check_started(nodes)

    def _check_started(self, nodes: tuple[Node, ...]) -> None:
        """Flushed keys stay hidden, and key names are private only in a cluster that was founded with format=1."""
        self.flushes.check()
        for node in nodes:
            if (lists := _lists_keys(node)) == (self.mode == PRIVATE):
                raise Failed(f"{node.name} {'lists' if lists else 'does not list'} key names")

    def _read_all(self, writers: list[Writer]) -> None:
        self.journal.note("reading every key through every node")
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(Writer.read_all, writers))
        self.cluster.check_running()


def _lists_keys(node: Node) -> bool:
    with violet.Client(node.address, deadline=WAIT_SECONDS) as client:
        try:
            list(client.scan("counter:"))
        except violet.TimedOut as error:
            raise TooSlow(f"{node.name} did not answer a scan: {error}") from error
        except violet.Refused as error:
            return isinstance(error, violet.ScanIncomplete)
    return True
