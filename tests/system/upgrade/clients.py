"""Uses an upgraded cluster through the clients of the previous release, and backs up its nodes with the new client."""

import functools
import json
import shutil
import subprocess
import sys
import tempfile
from fnmatch import fnmatchcase
from pathlib import Path

from harness.launcher import WAIT_SECONDS, Command, Failed, TooSlow, run_client
from soak.cluster import Cluster

#: After 64 requests a client learns the members, and sends to a key's replicas.
KEYS = 80


class Previous:
    """The clients of the previous release. Its command line stands for its Rust library."""

    def __init__(self, client: Path, source: Path) -> None:
        self.client, self._source = client, source
        #: Programs that call a library for each line of input. See client/tests/conformance.
        self.adapters = source / "client/tests/languages"
        self._classes = tempfile.TemporaryDirectory()

    def check(self, cluster: Cluster, can_scan: bool) -> None:
        """Fails unless each client reads back what it has written, and its backups restore that or fail cleanly."""
        servers = ",".join(node.address for node in cluster.nodes)
        for language, adapter in self._adapters.items():
            for flavour in "blocking", "async":
                name = f"{language}-{flavour}"
                cluster.journal.note(f"the previous release's client {name}")
                calls = _calls(name, cluster.mode.value_bytes_max, can_scan)
                _converse(name, [*adapter, flavour, servers, f"deadline_ms={WAIT_SECONDS * 1000}"], calls)
        cluster.journal.note("the previous release's command line")
        CommandLine(self.client, cluster, "rust:").check_against_new_nodes()

    def check_new_snapshot(self, cluster: Cluster) -> None:
        """Fails unless the new command line can back up a cluster of the previous release, as an upgrade begins."""
        cluster.journal.note("a snapshot with the new command line")
        CommandLine(self.client, cluster, "before:").check_against_old_nodes()

    @functools.cached_property
    def _adapters(self) -> dict[str, Command]:
        adapters: dict[str, Command] = {"python": [sys.executable, "-I", "-B", self.adapters / "adapter.py"]}
        if shutil.which("javac"):
            sources = [self._source / "client/java/Violet.java", self.adapters / "Adapter.java"]
            subprocess.run(["javac", "-d", self._classes.name, *sources], check=True)
            adapters["java"] = ["java", "-cp", self._classes.name, "Adapter"]
        else:
            print("the previous release's Java client: skipped, because there is no javac", flush=True)
        return adapters


class CommandLine:
    """The previous release's violet-client, and the values that it has written under a prefix."""

    def __init__(self, client: Path, cluster: Cluster, prefix: str) -> None:
        self._old, self._new, self._cluster, self._prefix = client, cluster.setup.client, cluster, prefix
        self._values = {f"{prefix}{number}": f"value {number}" for number in range(KEYS)}
        self._values |= {prefix.ljust(250, "k"): "long", f"{prefix}large": "v" * cluster.mode.value_bytes_max}

    def check_against_old_nodes(self) -> None:
        """Both command lines must restore the new one's snapshot, because a rollback may follow."""
        self._write()
        snapshot = self._snapshot_path("new")
        self._run(self._new, "snapshot", snapshot)
        for client in self._old, self._new:
            self._remove()
            self._run(client, *self._restore_words(snapshot))
            self._expect_restored("restore")

    def check_against_new_nodes(self) -> None:
        """Reads, writes and `dump` must work. `load`, `snapshot` and `restore` may instead fail cleanly."""
        self._write()
        self._run(self._old, "top", "--once")

        # The load's keys must not be loaded, so the header and the trailer are left out too.
        dump = self._run(self._old, "dump").stdout.splitlines()
        lines = [line for line in dump if line.startswith(f'{{"key":"{self._prefix}')]
        self._restores_or_fails("load", "--missing", stdin="\n".join(lines))

        snapshot = self._snapshot_path("old")
        if not self._succeeds("snapshot", snapshot):
            if any(self._run(it, "verify", snapshot, check=False).returncode == 0 for it in (self._old, self._new)):
                raise Failed("the previous release's snapshot has failed, but its directory passes `verify`")
            snapshot = self._snapshot_path("new")
            self._run(self._new, "snapshot", snapshot)
        self._restores_or_fails(*self._restore_words(snapshot))

    def _write(self) -> None:
        lines = "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in self._values.items())
        plain, counter = f"{self._prefix}plain", f"{self._prefix}counter"
        self._run(self._old, "set-many", "--ttl=1d", stdin=lines)
        self._run(self._old, "--zero-hop", "put", plain, "plain")
        self._run(self._old, "incr", counter, "--initial=41")
        self._run(self._old, "incr", counter)
        self._values |= {plain: "plain", counter: "42"}
        self._expect(self._values, "its writes")

    def _remove(self) -> None:
        self._run(self._old, "remove-many", *self._values)
        self._expect({}, "remove-many")

    def _snapshot_path(self, taken_by: str) -> str:
        return str(self._cluster.directory / "data" / f"snapshot-{self._prefix.rstrip(':')}-{taken_by}")

    def _restore_words(self, snapshot: str) -> list[str]:
        return ["restore", snapshot, "--merge", "--missing", f"--prefix={self._prefix}"]

    def _restores_or_fails(self, *words: str, stdin: str = "") -> None:
        """If the old command fails, the new one must do the job. With `--missing`, it keeps any wrong value."""
        self._remove()
        if not self._succeeds(*words, stdin=stdin):
            self._run(self._new, *words, stdin=stdin)
        self._expect_restored(words[0])

    def _succeeds(self, *words: str, stdin: str = "") -> bool:
        """Runs an old command that may fail. It must then report an error, and not crash."""
        done = self._run(self._old, *words, stdin=stdin, check=False)
        outcome = f"the previous release's {words[0]} exited with status {done.returncode}: {done.stderr.strip()}"
        self._cluster.journal.note(outcome)
        if done.returncode < 0 or "panicked" in done.stderr or (done.returncode != 0 and not done.stderr.strip()):
            raise Failed(outcome)
        return done.returncode == 0

    def _expect_restored(self, command: str) -> None:
        self._expect(self._values, command)
        if not self._run(self._old, "ttl", f"{self._prefix}0").stdout.strip().isdigit():
            raise Failed(f"{command} has lost a TTL")

    def _expect(self, values: dict[str, str], after: str) -> None:
        gets = "".join(json.dumps({"op": "get", "key": key}) + "\n" for key in self._values)
        # It exits with 1 if a key is missing.
        lines = self._run(self._old, "batch", stdin=gets, check=bool(values)).stdout.splitlines()
        found = {it["key"]: it.get("value", it["outcome"]) for it in map(json.loads, lines)}
        if wrong := [key for key in self._values if found.get(key) != values.get(key, "no such key")]:
            raise Failed(f"after {after}, the previous release reads {len(wrong)} keys wrongly: {wrong[:5]}")

    def _run(self, client: Path, *words: str, stdin: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        servers, key = [node.address for node in self._cluster.nodes], self._cluster.cluster_key
        return run_client(client, servers, *words, key_file=key, stdin=stdin, check=check)


def _calls(name: str, value_bytes_max: int, can_scan: bool) -> list[tuple[str, str]]:
    """Requests for an adapter, each with the pattern of its reply. Keys and values are in hex."""
    keys = [f"{name}:{number}".encode().hex() for number in range(KEYS)]
    counter, long = f"{name}-counter".encode().hex(), name.ljust(250, "k").encode().hex()
    large = "5a" * value_bytes_max
    calls = [(f"set {key} {key} none", "stored *") for key in keys]
    calls += [(f"get {key}", f"value {key}") for key in keys]
    calls += [
        (f"get_many {' '.join(keys)}", " ; ".join(f"value {key}" for key in keys)),
        (f"add {keys[0]} 00 none", "exists"),
        (f"set {long} {large} 3600000", "stored *"),
        (f"get {long}", f"value {large}"),
        (f"replace {long} 01 3600000", "stored *"),
        (f"get_item {long}", "item 01 * 3??????"),
        (f"batch increment {counter} 1 41 none ; remove {long}", "number 41 ; done"),
        (f"increment {counter} 1 none none", "number 42"),
        (f"get {long}", "missing"),
    ]
    return [*calls, (f"scan {counter}", f"keys {counter}" if can_scan else "error *")]


def _converse(name: str, adapter: Command, calls: list[tuple[str, str]]) -> None:
    requests = "".join(f"{request}\n" for request, _ in calls)
    try:
        done = subprocess.run(adapter, input=requests, capture_output=True, text=True, timeout=WAIT_SECONDS)
    except subprocess.TimeoutExpired as error:
        raise TooSlow(str(error)) from None
    replies = done.stdout.splitlines()
    if done.returncode != 0 or len(replies) != len(calls):
        raise Failed(f"{name} exited with status {done.returncode} after {len(replies)} replies: {done.stderr[-500:]}")
    for (request, pattern), reply in zip(calls, replies, strict=True):
        if not (fnmatchcase(reply, pattern) if "*" in pattern else reply == pattern):
            raise Failed(f"{name} answered {request[:80]!r} with {reply[:200]!r}")
