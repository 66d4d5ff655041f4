"""The faults, and their seeded schedule."""

import json
import random
import shutil
import signal
import time
from collections.abc import Iterator

from harness.checker import Violation

from .cluster import Cluster, Node
from .load import Writer
from .modes import Mode

# So many nodes are spared by the repeating faults, because a restart would hide a leak.
SPARED = 2
# Longer than failure detection plus forget-after-ms, so that the others evict the node.
OUTAGE_SECONDS = 18
# The faults of one round.
REPEATING = ("kill", "outage", "move", "join", "leave", "snapshot")


def full_restart(mode: Mode) -> str:
    """The harshest stop of all nodes that loses nothing in this mode."""
    return "kill_all" if mode.survives_kill_all else "stop_all"


def schedule(seed: str) -> Iterator[str]:
    """Rounds of all repeating faults in random order. The join precedes the leave."""
    order = random.Random(seed)
    while True:
        faults = order.sample(REPEATING, len(REPEATING))
        if faults.index("join") < faults.index("leave"):
            yield from faults


class Faults:
    """One method for each fault. The caller waits for the recovery."""

    def __init__(self, cluster: Cluster, writers: list[Writer], seed: str) -> None:
        self.cluster, self.random = cluster, random.Random(seed)
        self.registers = [register for writer in writers for kind in writer.registers.values() for register in kind]
        self.counters = {counter for writer in writers for counter in writer.counters}

    def kill(self) -> None:
        """Kills a node, and restarts it before it is evicted."""
        self._crash(self.random.choice((0, 0.2, 1, 4)))

    def outage(self) -> None:
        """Kills a node, and restarts it after it is evicted."""
        self._crash(OUTAGE_SECONDS)

    def move(self) -> None:
        """Stops or kills a node, and starts its directory at a new address."""
        old = self._victim()
        new = self.cluster.new_node(old.name)
        self.cluster.stop(self.random.choice((signal.SIGTERM, signal.SIGKILL)), old)
        self.cluster.nodes = [new if node == old else node for node in self.cluster.nodes]
        self.cluster.start(new)

    def join(self) -> None:
        """Adds a node."""
        node = self.cluster.new_node()
        self.cluster.nodes = [*self.cluster.nodes, node]
        self.cluster.start(node)

    def leave(self) -> None:
        """Decommissions a node, and deletes its directory."""
        node = self._victim()
        self.cluster.journal.note(f"{node.name} leaves")
        self.cluster.client("leave", node=node)
        self.cluster.stop(None, node)
        self.cluster.nodes = [other for other in self.cluster.nodes if other != node]
        shutil.rmtree(self.cluster.data(node))

    def kill_all(self) -> None:
        """Kills all nodes, and restarts them."""
        self._restart_all(signal.SIGKILL)

    def stop_all(self) -> None:
        """Stops all nodes gracefully, and restarts them."""
        self._restart_all(signal.SIGTERM)

    def snapshot(self) -> None:
        """Takes a snapshot, and checks every key in it. `dump --snapshot` also verifies its hashes."""
        path = self.cluster.directory / f"snapshot-{time.monotonic():.0f}"
        if self._check_backup(["snapshot", str(path)], ["dump", "--snapshot", str(path)]):
            shutil.rmtree(path)

    def _victim(self) -> Node:
        return self.random.choice(self.cluster.nodes[SPARED:])

    def _crash(self, seconds: float) -> None:
        node = self._victim()
        self.cluster.stop(signal.SIGKILL, node)
        time.sleep(seconds)
        self.cluster.start(node)

    def _restart_all(self, how: signal.Signals) -> None:
        self.cluster.stop(how, *self.cluster.nodes)
        self.cluster.start(*self.random.sample(self.cluster.nodes, len(self.cluster.nodes)))

    def _check_backup(self, take: list[str], read: list[str]) -> bool:
        """Returns whether a backup holds what was acknowledged before it began, and nothing else."""
        floors = {counter: counter.floor for counter in self.counters}
        for register in self.registers:
            register.begin_snapshot()
        self.cluster.client(*take)
        end = time.monotonic()
        records = map(json.loads, self.cluster.client(*read).stdout.splitlines())
        values = {
            record["key"]: record["value"].encode() if "value" in record else bytes.fromhex(record["value_hex"])
            for record in records
            if "key" in record
        }
        try:
            for register in self.registers:
                register.check_snapshot(values.pop(register.key, None), end)
            for counter, floor in floors.items():
                counter.check_read(values.pop(counter.key, None), floor)
            if values:
                raise Violation(f"keys that were never written: {list(values)[:5]}")
        except Violation as error:
            self.cluster.journal.fail(f"{' '.join(take)}: {error}")
            return False
        return True
