"""Uses an upgraded cluster through the libraries and the command line of the previous release."""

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
        """Fails unless each client reads back what it has written, and the backups restore it."""
        servers = ",".join(node.address for node in cluster.nodes)
        for language, adapter in self._adapters.items():
            for flavour in "blocking", "async":
                name = f"{language}-{flavour}"
                cluster.journal.note(f"the previous release's client {name}")
                calls = _calls(name, cluster.mode.value_bytes_max, can_scan)
                _converse(name, [*adapter, flavour, servers, f"deadline_ms={WAIT_SECONDS * 1000}"], calls)
        cluster.journal.note("the previous release's command line")
        CommandLine(self.client, cluster).check()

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
    """The previous release's violet-client, and the values that it has written."""

    def __init__(self, client: Path, cluster: Cluster) -> None:
        self._client, self._cluster = client, cluster
        self._values = {f"rust:{number}": f"value {number}" for number in range(KEYS)}
        self._values |= {"rust:".ljust(250, "k"): "long", "rust:large": "v" * cluster.mode.value_bytes_max}

    def check(self) -> None:
        """Writes its keys. Each kind of backup must then bring them back after they are removed."""
        lines = "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in self._values.items())
        self._run("set-many", "--ttl=1d", stdin=lines)
        self._run("--zero-hop", "put", "rust:plain", "plain")
        self._run("incr", "rust:counter", "--initial=41")
        self._run("incr", "rust:counter")
        self._values |= {"rust:plain": "plain", "rust:counter": "42"}
        self._expect(self._values, "its writes")
        self._run("top", "--once")

        # The load's keys must not be loaded, so the header and the trailer are left out too.
        dump = [line for line in self._run("dump").splitlines() if line.startswith('{"key":"rust:')]
        self._restores("load", "--missing", stdin="\n".join(dump))
        if self._cluster.mode.has_snapshots:
            snapshot = self._cluster.directory / "data" / "snapshot"
            self._run("snapshot", str(snapshot))
            self._restores("restore", str(snapshot), "--merge", "--missing", "--prefix=rust:")

    def _restores(self, *words: str, stdin: str = "") -> None:
        self._run("remove-many", *self._values)
        self._expect({}, "remove-many")
        self._run(*words, stdin=stdin)
        self._expect(self._values, words[0])
        if not self._run("ttl", "rust:0").strip().isdigit():
            raise Failed(f"the previous release's {words[0]} has lost a TTL")

    def _expect(self, values: dict[str, str], after: str) -> None:
        gets = "".join(json.dumps({"op": "get", "key": key}) + "\n" for key in self._values)
        # It exits with 1 if a key is missing.
        results = [json.loads(line) for line in self._run("batch", stdin=gets, check=bool(values)).splitlines()]
        found = {it["key"]: it.get("value", it["outcome"]) for it in results}
        if wrong := [key for key in self._values if found.get(key) != values.get(key, "no such key")]:
            raise Failed(f"after {after}, the previous release reads {len(wrong)} keys wrongly: {wrong[:5]}")

    def _run(self, *words: str, stdin: str = "", check: bool = True) -> str:
        servers, key = [node.address for node in self._cluster.nodes], self._cluster.cluster_key
        return run_client(self._client, servers, *words, key_file=key, stdin=stdin, check=check).stdout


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
