"""Measures a recovery with real processes, the default mode's partition copy, and this machine's disk and loopback."""

import json
import os
import shutil
import signal
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path

from harness.checker import Register, initial_value
from harness.launcher import Failed, run_client, wait_for

from .nodes import GET, LOCATE, NO_SUCH_KEY, SUCCESS, Node

VALUE_BYTES = 1_000
KEYS_PER_CALL = 50_000
# About so many keys of the dead master are read at once, without retries. All keys are verified later.
SAMPLE_KEYS = 3_000
# Each phase of the timeline begins at the first of one event, and ends at the last of another.
PHASES = {
    "detect": ("kill", "recovery-begun"),
    "fence": ("recovery-begun", "recovery-fenced"),
    "assign": ("recovery-fenced", "recovery-reading"),
    "read": ("recovery-reading", "recovery-replayed"),
    "replay": ("recovery-reading", "recovery-durable"),
    "claim": ("recovery-durable", "recovery-done"),
    "re-replicate": ("rereplication-begun", "rereplication-done"),
}


@dataclass(frozen=True)
class Setup:
    """What all clusters of a run have in common."""

    violet: Path
    directory: Path
    port: int
    nodes: int
    megabytes: int
    overwrites_percent: int = 0
    """Overwritten values in the log, per 100 live keys."""
    deletes_percent: int = 0
    """Deleted keys in the log, per 100 live keys."""

    def start(self, stack: ExitStack, number: int, seeds: int, has_backups: bool = False) -> Node:
        """Starts a node, which the stack kills and deletes."""
        directory, ports = self.directory / f"node-{number}", [self.port + seed for seed in range(seeds)]
        shutil.rmtree(directory, ignore_errors=True)
        settings = {"data": directory / "data", "replicas": 1, "backups": 2} if has_backups else {}
        memory_mib = max(160, 2 * self.megabytes)
        node = Node(self.violet, directory, self.port + number, ports, memory_mib=memory_mib, **settings)
        stack.callback(shutil.rmtree, directory / "data", ignore_errors=True)
        stack.enter_context(node.process)
        return node


@dataclass(frozen=True)
class Recovery:
    """The result of one run. Times are in seconds after the kill."""

    seconds: float
    """When the last survivor had taken over its partitions."""
    sample_seconds: float
    """When a client had then read `sample_keys` of the dead master's keys."""
    sample_keys: int
    recovered_bytes: int
    log_bytes: int
    """The length of the dead master's log, with the garbage that its cleaner had left."""
    verified_keys: int
    verified_deletes: int
    cpu_ns_per_byte: float
    segments: int
    segment_reads: int
    timeline: dict[str, dict[str, tuple[float, float]]]


def _key(number: int) -> str:
    # Of full length, so that both wire formats name the same key.
    return f"key-{number:028}"


def _check(key: str, value: bytes | None) -> None:
    now = time.monotonic()
    Register.preloaded(key, VALUE_BYTES).check_read(value, now, now)


def _calls(count: int, start: int = 0) -> Iterator[list[str]]:
    for first in range(0, count, KEYS_PER_CALL):
        yield [_key(start + number) for number in range(first, min(count, first + KEYS_PER_CALL))]


def _client(setup: Setup, nodes: list[Node], command: list[str], records: list[dict[str, str]]) -> str:
    client, lines = setup.violet.with_name("violet-client"), "".join(f"{json.dumps(record)}\n" for record in records)
    return run_client(client, [node.address for node in nodes], *command, stdin=lines).stdout


def _fill(setup: Setup, nodes: list[Node], count: int) -> None:
    for keys in _calls(count):
        records = [{"key": key, "value": initial_value(key, VALUE_BYTES).decode()} for key in keys]
        _client(setup, nodes, ["put-many"], records)


def _put_garbage(setup: Setup, nodes: list[Node], keys: list[str]) -> None:
    _client(setup, nodes, ["put-many"], [{"key": key, "value": "x" * VALUE_BYTES} for key in keys])


def _fill_with_garbage(setup: Setup, nodes: list[Node], count: int, deletes: int) -> None:
    """Leaves the same keys as `_fill`. The deleted keys are numbered after them."""
    rounds, rest = divmod(count * setup.overwrites_percent // 100, count)
    for keys in chain.from_iterable(map(_calls, [count] * rounds + [rest])):
        _put_garbage(setup, nodes, keys)
    for keys in _calls(deletes, count):
        _put_garbage(setup, nodes, keys)
        _client(setup, nodes, ["remove-many", "--file", "-"], [{"key": key} for key in keys])
    _fill(setup, nodes, count)


def _verify_deleted(node: Node, keys: list[str]) -> None:
    def are_answered() -> bool:
        nonlocal keys
        statuses = [None if reply is None else reply[0] for reply in node.exchange(GET, keys)]
        if SUCCESS in statuses:
            raise Failed(f"the deleted key {keys[statuses.index(SUCCESS)]} has returned")
        keys = [key for key, status in zip(keys, statuses, strict=True) if status != NO_SUCH_KEY]
        return not keys

    wait_for("the reads of the deleted keys", are_answered)


def _verify(setup: Setup, nodes: list[Node], keys: list[str]) -> None:
    lines = _client(setup, nodes, ["get-many", "--file", "-"], [{"key": key} for key in keys]).splitlines()
    for key, record in zip(keys, map(json.loads, lines), strict=True):
        value = record.get("value") if record.get("key") == key else None
        _check(key, None if value is None else value.encode())


def _sample(master: Node, count: int) -> list[str]:
    keys = [_key(number) for number in range(count)]
    places = zip(keys, master.ask(LOCATE, keys), strict=True)
    return [key for key, place in places if (place or b"").startswith(f"{master.address} ".encode())]


def _timeline(node: Node, killed_at: float) -> dict[str, tuple[float, float]]:
    times: dict[str, list[float]] = {"kill": [0.0]}
    for event in node.events(killed_at):
        times.setdefault(event.name, []).append(round(event.at - killed_at, 3))
    return {name: (times[a][0], times[b][-1]) for name, (a, b) in PHASES.items() if a in times and b in times}


def recovery(setup: Setup) -> Recovery:
    """Fills a cluster, kills a master, and verifies every key."""
    with ExitStack() as stack:
        nodes = [setup.start(stack, number, setup.nodes, has_backups=True) for number in range(setup.nodes)]
        wait_for("the cluster to start", lambda: all(node.is_settled(setup.nodes) for node in nodes))
        count, (*survivors, master) = setup.nodes * setup.megabytes * 1_000_000 // VALUE_BYTES, nodes
        deletes = count * setup.deletes_percent // 100
        _fill_with_garbage(setup, nodes, count, deletes)
        sample, before = _sample(master, min(count, setup.nodes * SAMPLE_KEYS)), master.stats()
        cpu_before, killed_at = sum(node.process.cpu_seconds() for node in survivors), time.time()
        master.process.send_signal(signal.SIGKILL)

        def has_logged(node: Node, name: str) -> bool:
            return any(event.name == name for event in node.events(killed_at))

        for node in survivors:
            wait_for("the recovery", partial(has_logged, node, "recovery-done"), every=0.01)
        seconds = time.time() - killed_at
        cpu_seconds = sum(node.process.cpu_seconds() for node in survivors) - cpu_before
        values = survivors[0].ask(GET, sample)
        if not sample or None in values:
            raise Failed("some keys of the dead master are not readable after its recovery")
        sample_seconds = time.time() - killed_at
        for key, value in zip(sample, values, strict=True):
            _check(key, value)
        wait_for("re-replication", lambda: all(has_logged(node, "rereplication-done") for node in survivors))
        for keys in _calls(count):
            _verify(setup, survivors, keys)
        for keys in _calls(deletes, count):
            _verify_deleted(survivors[0], keys)
        after, recovered_bytes = [node.stats() for node in survivors], before["memory"]["payload_bytes"]
        if any(stats["counters"]["logs_ended"] for stats in after):
            raise Failed("a running node was declared dead; the machine is too busy for this run")
        return Recovery(
            seconds=round(seconds, 3),
            sample_seconds=round(sample_seconds, 3),
            sample_keys=len(sample),
            recovered_bytes=recovered_bytes,
            log_bytes=before["strict"]["backups"]["log_bytes"],
            verified_keys=count,
            verified_deletes=deletes,
            cpu_ns_per_byte=round(cpu_seconds * 1e9 / recovered_bytes, 2),
            segments=before["strict"]["backups"]["segments"],
            segment_reads=sum(stats["strict"]["backups"]["segments_read"] for stats in after),
            timeline={node.address: _timeline(node, killed_at) for node in survivors},
        )


def pull_cpu_ns_per_byte(setup: Setup) -> float:
    """The CPU time of both ends while a node in the default mode, without a log, copies as much data from another."""
    with ExitStack() as stack:
        source = setup.start(stack, 0, 1)
        wait_for("the source to start", lambda: source.is_settled(1))
        _fill(setup, [source], setup.megabytes * 1_000_000 // VALUE_BYTES)
        memory, cpu_before = source.stats()["memory"], source.process.cpu_seconds()
        target = setup.start(stack, 1, 1)
        wait_for("the copy", lambda: (target.stats() or {}).get("memory", {}).get("keys") == memory["keys"])
        cpu_seconds = source.process.cpu_seconds() + target.process.cpu_seconds() - cpu_before
        return round(cpu_seconds * 1e9 / int(memory["payload_bytes"]), 2)


def machine_ns_per_byte(directory: Path) -> dict[str, float]:
    """The cost of writing with an fsync per 8 MiB, of reading without the page cache, and of TCP over loopback."""
    block, blocks, path = os.urandom(8 << 20), 32, directory / "disk-test"
    times = [time.perf_counter()]
    with path.open("w+b", buffering=0) as file:
        path.unlink()
        for _ in range(blocks):
            file.write(block)
            os.fdatasync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        times.append(time.perf_counter())
        buffer = bytearray(block)
        for number in range(blocks):
            os.preadv(file.fileno(), [buffer], number * len(block))
        times.append(time.perf_counter())
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as sender:
        thread = threading.Thread(target=sender.sendall, args=[block * blocks])
        with server.accept()[0] as receiver:
            begun = time.perf_counter()
            thread.start()
            for _ in range(blocks):
                receiver.recv_into(buffer, 0, socket.MSG_WAITALL)
        thread.join()
    seconds = {"write": times[1] - times[0], "read": times[2] - times[1], "link": time.perf_counter() - begun}
    return {name: round(value * 1e9 / (blocks * len(block)), 3) for name, value in seconds.items()}
