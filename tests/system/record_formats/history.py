"""The writes and faults of a recording, and the keys that they must leave."""

import json
import signal
import time

from harness.launcher import Failed, wait_for

from .cluster import Cluster

ALL_BYTES = bytes(range(256))
#: The year 2200 in Unix milliseconds. A TTL of the command line lasts at most ten years, so this is loaded.
FAR_EXPIRY = 7_258_118_400_000
#: The exit status of violet-client for a missing key.
NO_SUCH_KEY = 1
#: Longer than receipts lag.
REPLICATED_SECONDS = 8


class History:
    """`keys` follows from the writes. Only the tokens are read from the cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.mode = cluster, cluster.mode
        #: The nodes whose directories are recorded.
        self.members = list(range(self.mode.nodes))
        #: The entries of expected.json, by key.
        self.keys: dict[bytes, dict[str, object]] = {}
        self._has_items = self.mode.item_bytes > 0

    def run(self) -> None:
        """Writes before and after a clean restart, and leaves the cluster running."""
        self.cluster.start(*self.members)
        if self.mode.name == "items":
            self._wipe_out()
        if self.mode.name == "cache":
            self._evict()
        self._write_values()
        if self._has_items:
            self._write_items()
        self.cluster.stop(signal.SIGTERM, *self.members)
        self.cluster.start(*self.members)
        self._change_values()
        if self._has_items:
            self._change_items()
        if self.mode.name == "members":
            self._lose_members()

    def _wipe_out(self) -> None:
        self._put(b"wiped", b"old")
        self.cluster.client("wipeout")
        self._expect(b"wiped")

    def _evict(self) -> None:
        """Writes more than the cache holds, which raises its eviction floor."""
        self._put(b"evicted", b"old")
        fillers = [b"filler:%d" % number for number in range(40)]
        for key in fillers:
            self._put(key, b"\0", repeat=1 << 20)
        if (done := self.cluster.client("get", "evicted", check=False)).returncode != NO_SUCH_KEY:
            raise Failed(f"the cache has not evicted its oldest key: {done.stdout}{done.stderr}")
        self._expect(b"evicted")
        for key in fillers:
            self._remove(key)

    def _write_values(self) -> None:
        for number in range(24):
            self._put(b"key:%d" % number, b"first:%d" % number, version=number)
        self._put(b"empty", b"")
        self._put(b"\0\xff\n binary", ALL_BYTES, version=-1)
        self._put(b"k" * 32, b"0123456789", repeat=1_000, version=2**31 - 1)
        self._put(b"revived", b"first")
        self._remove(b"revived")
        self.cluster.client("--format", "raw", "put", "raw", "padded")
        self._expect(b"raw".ljust(32, b"\0"), value_hex=b"padded".hex(), repeat=1, version=0)
        if not {"consistency", "backups"} & self.mode.settings.keys():
            for value in "one", "two":
                self.cluster.client("put", "siblings", value, "--context", "")
            self._expect(b"siblings", siblings=["one", "two"])

    def _change_values(self) -> None:
        for number in range(0, 24, 3):
            self._put(b"key:%d" % number, b"second:%d" % number, version=100 + number)
            self._remove(b"key:%d" % (number + 1))
        self._put(b"revived", b"second")
        self._remove(b"never")

    def _write_items(self) -> None:
        self._put(b"long" * 62 + b"\0\xff", b"a long key", version=7)
        self._put(b"removed" * 10, b"old")
        self._put(b"large", ALL_BYTES[:251], repeat=self.mode.item_bytes // 251)
        self._put(b"expired", b"old")
        self.cluster.client("put", "persisted", "old", "--ttl", "1h")
        self.cluster.client("incr", "counter", "--initial", "40")
        line = {"key": "lasting", "value": "for decades", "version": -2, "expires": FAR_EXPIRY}
        self.cluster.client("load", stdin=json.dumps(line))
        self._expect(b"lasting", value_hex=b"for decades".hex(), repeat=1, version=-2, expires=FAR_EXPIRY)

    def _change_items(self) -> None:
        self._remove(b"removed" * 10)
        self.cluster.client("put", "expired", "new", "--ttl", "1ms")
        self._expect(b"expired")
        self.cluster.client("touch", "persisted", "--no-ttl")
        self._expect(b"persisted", value_hex=b"old".hex(), repeat=1, version=0)
        self.cluster.client("incr", "counter", "2")
        self._expect(b"counter", value_hex=b"42".hex(), repeat=1, version=0)
        for key in "counter", "lasting", "persisted":
            self.keys[key.encode()]["token"] = int(self.cluster.client("get", key, "--token").stdout)

    def _lose_members(self) -> None:
        """One member leaves, one is forgotten, and one misses the last writes. Only that one's directory is kept."""
        cluster, (stale, dead, leaving) = self.cluster, self.members[2:]
        self.members = self.members[:3]
        cluster.client("leave", node=leaving)
        cluster.stop(None, leaving)
        cluster.settle()
        self._forget(dead)
        time.sleep(REPLICATED_SECONDS)
        cluster.kill(stale)
        time.sleep(REPLICATED_SECONDS)
        for number in range(2, 24, 6):
            self._put(b"key:%d" % number, b"third:%d" % number)
            self._remove(b"key:%d" % (number + 3))

    def _forget(self, node: int) -> None:
        """Deletes keys that the member stored just before it died, so that their tombstones are retained."""
        cluster, keys = self.cluster, [b"recent:%d" % number for number in range(4)]
        for key in keys:
            self._put(key, b"old")
        cluster.kill(node)
        time.sleep(REPLICATED_SECONDS)
        for key in keys:
            self._remove(key)
        wait_for("`forget`", lambda: cluster.client("forget", cluster.address(node), check=False).returncode == 0)
        cluster.settle()

        def retained() -> list[int]:
            return [cluster.stats(it)["memory"]["retained_tombstones"] for it in cluster.running()]

        wait_for("retained tombstones", lambda: set(retained()) != {0}, every=1)

    def _put(self, key: bytes, unit: bytes, repeat: int = 1, version: int = 0) -> None:
        value, file = unit * repeat, self.cluster.directory / "value"
        file.write_bytes(value)
        self.cluster.client("put", "--key-hex", key.hex(), "--file", str(file), f"--version={version}")
        self._expect(key, value_hex=unit.hex(), repeat=repeat, version=version)

    def _remove(self, key: bytes) -> None:
        done = self.cluster.client("remove", "--key-hex", key.hex(), check=False)
        if done.returncode not in (0, NO_SUCH_KEY):
            raise Failed(f"cannot remove {key!r}: {done.stderr}")
        self._expect(key)

    def _expect(self, key: bytes, **fields: object) -> None:
        """Without fields, the key must be absent."""
        self.keys[key] = {"key_hex": key.hex(), **fields}
