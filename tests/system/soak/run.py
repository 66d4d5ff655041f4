"""The soak of one mode, from the start of its cluster to its verdict."""

import collections
import shutil
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress

from harness.checker import Counter
from harness.launcher import Failed, TooSlow

from . import faults, resources
from .cluster import Cluster, Setup
from .journal import Journal
from .load import REQUESTS_PER_SECOND, WRITERS, Writer
from .modes import Mode
from .report import Result, gaps

PAUSE_SECONDS = 5
SAMPLE_SECONDS = 2


class Run:
    """Drives the load, the faults and the sampling of one mode."""

    def __init__(self, setup: Setup, mode: Mode) -> None:
        self.mode, self.seed = mode, f"{setup.seed}/{mode.name}"
        self.journal = Journal(setup.directory / "timeline.log")
        self.cluster = Cluster(setup, mode, self.journal)
        # In the other modes, two coordinators may hand out one number to concurrent increments.
        shared = [Counter("counter:shared", mode)] if mode.linearizable else []
        self.writers = [Writer(number, self.cluster, self.seed, shared) for number in range(WRITERS)]
        self.faults = faults.Faults(self.cluster, self.writers, self.seed)
        self.result = Result(mode.name, self.journal.failures, self.journal.doubts)
        self.stop_load, self.stop_sampling, self.stop_all = threading.Event(), threading.Event(), threading.Event()
        self.step_began = time.monotonic()

    def run(self) -> Result:
        """Runs the soak. No node outlives it."""
        self._spawn(self.journal.measure_delays, self.stop_all)
        try:
            self._soak()
        except TooSlow as error:
            self.journal.miss_deadline(str(error), self.step_began)
        except Failed as error:
            self.journal.fail(str(error))
        finally:
            for event in (self.stop_load, self.stop_sampling, self.stop_all):
                event.set()
            self.cluster.close()
        return self._conclude()

    def _soak(self) -> None:
        cluster, result = self.cluster, self.result
        cluster.start(*cluster.nodes)
        cluster.settle()
        start = time.monotonic()
        load = [self._spawn(writer.run, self.stop_load) for writer in self.writers]
        time.sleep(PAUSE_SECONDS)
        self._inject(faults.full_restart(self.mode))
        sampler = self._spawn(self._sample, start)
        for fault in faults.schedule(self.seed):
            if time.monotonic() - start >= cluster.setup.minutes * 60:
                break
            self._inject(fault)
        self.stop_sampling.set()
        sampler.join()
        counters = cluster.stats(cluster.nodes[0])["counters"]
        result.evicted, result.expired = counters["records_evicted"], counters["items_expired"]
        self._inject(faults.full_restart(self.mode))
        self.stop_load.set()
        result.seconds = round(time.monotonic() - start, 1)
        for thread in load:
            thread.join()
        result.rate = round(sum(writer.counts["answered"] for writer in self.writers) / result.seconds)
        self.journal.note("reading every key through every node")
        for thread in [self._spawn(writer.read_all) for writer in self.writers]:
            thread.join()
        cluster.check_running()
        self.journal.note("done")

    def _inject(self, fault: str) -> None:
        self.journal.note(f"fault: {fault}")
        self.step_began = time.monotonic()
        getattr(self.faults, fault)()
        self.cluster.settle()
        self.result.faults.setdefault(fault, []).append(round(time.monotonic() - self.step_began, 1))
        self.journal.note("settled")
        time.sleep(PAUSE_SECONDS)

    def _sample(self, start: float) -> None:
        spared = [(node, self.cluster.processes[node.name].pid) for node in self.cluster.nodes[: faults.SPARED]]
        while not self.stop_sampling.wait(SAMPLE_SECONDS):
            for node, pid in spared:
                # The main thread reports a node that has exited.
                with suppress(OSError, IndexError):
                    sample = resources.sample(pid, self.cluster.data(node), time.monotonic() - start)
                    self.result.samples.setdefault(node.name, []).append(sample)

    def _spawn(self, work: Callable[..., None], *arguments: object) -> threading.Thread:
        def guarded() -> None:
            try:
                work(*arguments)
            except Exception:
                self.journal.fail(f"error in the soak test: {traceback.format_exc()}")

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    def _conclude(self) -> Result:
        result = self.result
        result.counts = dict(sum((writer.counts.copy() for writer in self.writers), collections.Counter[str]()))
        result.longest_delay = round(max((delay for _, delay in self.journal.delays), default=0), 2)
        for name, samples in result.samples.items():
            for leak in resources.leaks(samples, self.mode.memory_mib):
                self.journal.fail(f"leak: {name}: {leak}")
        for log in sorted(self.cluster.directory.glob("node-*.log")):
            if "panic" in log.read_text(errors="replace"):
                self.journal.fail(f"{log.name} reports a panic")
        if not self.mode.survives_kill_all:
            result.notes.append("kill -9 of all nodes: not supported in this mode without loss; SIGTERM is used")
        result.doubts += gaps(result, self.mode, REQUESTS_PER_SECOND)
        if not result.failures:
            shutil.rmtree(self.cluster.directory / "data", ignore_errors=True)
        return result
