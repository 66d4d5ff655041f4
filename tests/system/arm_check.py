"""Runs AArch64 builds under qemu-user: in a cluster shared with native nodes, and on a native node's data directory."""

import argparse
import contextlib
import json
import random
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.launcher import Failed, Process, executable, lock_directory, run_client, serve_command

# Debian's cross toolchain puts the C library there.
EMULATOR = ["qemu-aarch64", "-L", "/usr/aarch64-linux-gnu"]
# From an empty value to an item that takes many frames.
VALUE_BYTES = [0, 1, 100, 1_500, 9_000] * 200 + [300_000] * 3
CONFORMANCE_SECONDS = 900

Values = dict[str, str]


@dataclass(frozen=True)
class Build:
    """The programs for one architecture."""

    name: str
    violet: Path
    client: Path


def emulated(program: Path, directory: Path) -> Path:
    """A script that runs a program under the emulator, so that the host needs no binfmt_misc rule."""
    script = directory / program.name
    script.write_text(f'#!/bin/sh\nexec {shlex.join([*EMULATOR, str(program)])} "$@"\n')
    script.chmod(0o755)
    return script


@dataclass(frozen=True)
class Cluster:
    """Addresses, a key and data directories, which any mix of builds can serve."""

    directory: Path
    addresses: list[str]
    key_file: Path

    @contextlib.contextmanager
    def served_by(self, builds: Sequence[Build]) -> Iterator[None]:
        """Runs one healthy node per build. Each must exit cleanly afterwards."""
        self.directory.mkdir(exist_ok=True)
        with contextlib.ExitStack() as stack:
            nodes = []
            for number, (build, address) in enumerate(zip(builds, self.addresses, strict=True)):
                data = self.directory / f"node-{number}"
                # One worker and several use different allocators.
                settings = {"data": data, "cluster_key_file": self.key_file, "workers": 1 + number % 2}
                command = serve_command(build.violet, address, self.addresses, durability="buffered", **settings)
                nodes.append(stack.enter_context(Process(f"{build.name} node", command, data.with_suffix(".log"))))
            for node in nodes:
                node.wait_until_ready(lambda: self.ask(builds[0], "health", check=False).returncode == 0)
            yield
            for node in nodes:
                node.check_running()
                node.stop()
                if status := node.wait():
                    raise Failed(f"{node.name} exited with status {status} on SIGTERM")

    def ask(self, build: Build, *words: str, stdin: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a build's client."""
        return run_client(build.client, self.addresses, *words, key_file=self.key_file, stdin=stdin, check=check)

    def write(self, build: Build) -> Values:
        """Stores new values through a build's client, and returns them."""
        values = {f"{build.name}-{at}": random.randbytes(size).hex()[:size] for at, size in enumerate(VALUE_BYTES)}
        lines = "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in values.items())
        self.ask(build, "set-many", stdin=lines)
        return values

    def verify(self, build: Build, expected: Values) -> None:
        """Fails unless a dump through a build's client has these values."""
        records = map(json.loads, self.ask(build, "dump").stdout.splitlines())
        found = {record.get("key"): record.get("value") for record in records}
        if wrong := [key for key, value in expected.items() if found.get(key) != value]:
            raise Failed(f"the {build.name} client finds {len(wrong)} keys wrong or missing, such as {wrong[0]}")


def check_shared_cluster(cluster: Cluster, native: Build, arm: Build, testclient: Path) -> None:
    """With two nodes of each architecture, every key has replicas on both."""
    with cluster.served_by([native, native, arm, arm]):
        command = [str(testclient), "check", "--servers", ",".join(cluster.addresses)]
        if subprocess.run(command, timeout=CONFORMANCE_SECONDS).returncode != 0:
            raise Failed("the conformance check did not pass")
        cluster.verify(arm, cluster.write(native))
        cluster.verify(native, cluster.write(arm))
    print("arm-check: the shared cluster passed, with the clients of both architectures")


def check_data_directory(cluster: Cluster, native: Build, arm: Build) -> None:
    """The node is alone, so that no replica can repair what it misreads."""
    values: Values = {}
    for build in native, arm, native:
        with cluster.served_by([build]):
            cluster.verify(build, values)
            values |= cluster.write(build)
    print(f"arm-check: each architecture opened the other's data directory, with {len(values):,} keys in the end")


def main() -> int:
    """Runs the command, and returns its exit status."""
    parser = argparse.ArgumentParser(prog="arm_check", description=__doc__)
    parser.add_argument("--native", type=Path, required=True, help="the directory of this host's binaries")
    parser.add_argument("--arm", type=Path, required=True, help="that of violet and violet-client for AArch64")
    parser.add_argument("--dir", type=Path, required=True, help="for the nodes' files")
    parser.add_argument("--port", type=int, default=25410, help="the first of four (default: %(default)s)")
    given, names = parser.parse_args(), ["violet", "violet-client"]
    try:
        lock_directory(parser, given.dir, "arm-check")
        directory = given.dir.resolve() / "last-run"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        native = Build("native", *(executable(given.native / name) for name in names))
        arm = Build("Arm", *(emulated(executable(given.arm / name), directory) for name in names))
        testclient = executable(given.native / "violet-testclient")
    except (OSError, argparse.ArgumentTypeError) as error:
        parser.error(str(error))
    addresses, key_file = [f"127.0.0.1:{given.port + number}" for number in range(4)], directory / "cluster.key"
    try:
        subprocess.run([arm.violet, "keygen", key_file], check=True, stdout=subprocess.DEVNULL)
        check_shared_cluster(Cluster(directory / "shared", addresses, key_file), native, arm, testclient)
        check_data_directory(Cluster(directory / "alone", addresses[:1], key_file), native, arm)
    except (Failed, subprocess.SubprocessError) as error:
        print(f"arm-check: {error}; the logs are in {directory}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        print("arm-check: interrupted", file=sys.stderr)
        sys.exit(130)
