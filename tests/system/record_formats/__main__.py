"""Records a release's data directories, dumps and snapshots as OUT/RELEASE/MODE.tar.xz."""

import argparse
import json
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.launcher import Failed, executable

from .cluster import Cluster, Release
from .history import History
from .modes import MODES, Mode


def record(release: Release, mode: Mode, port: int, archive: Path) -> None:
    """Runs a cluster through the mode's history, and archives what it has left."""
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        with Cluster(release, mode, directory, port) as cluster:
            history = History(cluster)
            history.run()
            lists_keys = cluster.client("scan", check=False).returncode == 0
            files = back_up(cluster) if mode.is_backed_up else []
            cluster.stop(mode.last_signal, *cluster.running())
        nodes = {cluster.name(node): cluster.settings(node) for node in history.members}
        expected = {"nodes": nodes, "lists_keys": lists_keys, "keys": list(history.keys.values())}
        (directory / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
        pack(directory, ["expected.json", *nodes, *files], archive)


def pack(directory: Path, names: list[str], archive: Path) -> None:
    """Slots are mostly zeros, which become holes. The reserve only holds disk space."""
    (directory / "sparse").mkdir()
    subprocess.run(["cp", "-a", "--sparse=always", *names, "sparse"], cwd=directory, check=True)
    options = "--sparse --exclude=reserve --sort=name --owner=0 --group=0 --numeric-owner -cJf"
    subprocess.run(["tar", *options.split(), archive, *names], cwd=directory / "sparse", check=True)


def back_up(cluster: Cluster) -> list[str]:
    """Takes a dump and a snapshot, and returns their names."""
    (cluster.directory / "dump.jsonl").write_text(cluster.client("dump").stdout)
    cluster.client("snapshot", str(cluster.directory / "snapshot"))
    return ["dump.jsonl", "snapshot"]


def main() -> int:
    """Runs the command, and returns its exit status."""
    parser = argparse.ArgumentParser(prog="record_formats", description=__doc__)
    parser.add_argument("--violet", type=executable, required=True, help="the release's server")
    parser.add_argument("--client", type=executable, required=True, help="its violet-client")
    parser.add_argument("--out", type=Path, required=True, help="the folder of all recordings")
    parser.add_argument("--release", help="the name of its folder (default: the server's version)")
    parser.add_argument("--port", type=int, default=29410, help="of all nodes (default: %(default)s)")
    given = parser.parse_args()
    release = Release(given.violet, given.client)
    folder = given.out.resolve() / (given.release or release.version)
    folder.mkdir(parents=True, exist_ok=True)

    def attempt(mode: Mode) -> bool:
        archive = folder / f"{mode.name}.tar.xz"
        if archive.exists():
            print(f"{archive}: already recorded")
        else:
            try:
                record(release, mode, given.port, archive)
            except Failed as error:
                print(f"{archive}: FAILED: {error}")
                return False
            print(f"{archive}: {archive.stat().st_size:,} bytes")
        return True

    with ThreadPoolExecutor(len(MODES)) as pool:
        return 0 if all(list(pool.map(attempt, MODES))) else 1


if __name__ == "__main__":
    sys.exit(main())
