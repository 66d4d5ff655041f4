"""Flushes a cluster, and checks that the flushed keys stay hidden."""

import time
from collections.abc import Callable
from contextlib import closing
from typing import TypeVar

from harness.launcher import WAIT_SECONDS, Failed, TooSlow
from soak.cluster import Cluster, Node
from soak.memcached import Memcached

KEYS_PER_FLUSH = 10
T = TypeVar("T")


def ask(node: Node, commands: Callable[[Memcached], T]) -> T:
    """Repeats idempotent commands until all are answered."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        try:
            with closing(Memcached((node.host, node.port + 1))) as connection:
                return commands(connection)
        except OSError as error:
            if deadline < time.monotonic():
                raise TooSlow(f"{node.name} did not answer on its memcached port: {error}") from error
            time.sleep(0.1)


class Flushes:
    """The keys that were written only to be flushed."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.keys: list[str] = []

    def flush(self, node: Node, before: Callable[[], None] = lambda: None) -> None:
        """Writes more keys, calls `before`, and flushes through this node."""
        keys = [f"flushed:{len(self.keys) + number}" for number in range(KEYS_PER_FLUSH)]

        def write(connection: Memcached) -> None:
            for key in keys:
                connection.set(key, b"flushed", 0)

        ask(node, write)
        before()
        self.cluster.journal.note(f"flush_all through {node.name}")
        ask(node, Memcached.flush_all)
        self.keys += keys

    def check(self) -> None:
        """Reads all flushed keys through each node."""
        if not self.keys:
            return
        for node in self.cluster.nodes:
            if found := ask(node, lambda connection: [key for key in self.keys if connection.get(key) is not None]):
                raise Failed(f"{len(found)} flushed keys are readable through {node.name}: {found[:5]}")
