"""Compares violet.py on one node with redis-py, without hiredis, on one Redis: UUID keys, in interleaved rounds."""

import argparse
import contextlib
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path
from typing import NamedTuple

import redis

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "python"))
import violet  # noqa: E402

VALUES = {str(uuid.uuid4()): os.urandom(100) for _ in range(1_000)}
KEYS = list(VALUES)


class Sample(NamedTuple):
    """Seconds per key."""

    wall: float
    cpu: float


@contextlib.contextmanager
def running(*command):
    with tempfile.TemporaryDirectory() as folder:
        process = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            yield
        finally:
            process.kill()
            process.wait()


def load(store):
    """Stores the values as soon as the server has started."""
    deadline = time.monotonic() + 20
    while time.monotonic() < deadline:
        with contextlib.suppress(violet.VioletError, redis.ConnectionError):
            return store(VALUES)
        time.sleep(0.1)
    return store(VALUES)


def measure(read, repeats):
    wall, cpu = time.perf_counter(), time.process_time()
    for _ in range(repeats):
        values = read(KEYS)
    count = repeats * len(KEYS)
    sample = Sample((time.perf_counter() - wall) / count, (time.process_time() - cpu) / count)
    assert values == list(VALUES.values())
    return sample


def compare(name, ours, theirs, rounds, repeats):
    samples = {ours: [], theirs: []}
    for number in range(rounds):
        for read in (ours, theirs) if number % 2 else (theirs, ours):
            samples[read].append(measure(read, repeats))
    ratios = [other.wall / own.wall for own, other in zip(*samples.values(), strict=True)]
    rates = [f"{1 / statistics.median(one.wall for one in side):,.0f}" for side in samples.values()]
    costs = [f"{1e6 * statistics.median(one.cpu for one in side):.1f}" for side in samples.values()]
    ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    print("|", " | ".join([name, *rates, ratio, *costs]), "|")


def executable(name):
    path = shutil.which(name)
    if path is None:
        raise argparse.ArgumentTypeError(f"{name} is not an executable")
    return Path(path).absolute()


def one_by_one(client):
    return lambda keys: [client.get(key) for key in keys]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--violet", type=executable, required=True, help="the server's binary")
    parser.add_argument("--redis", type=executable, default="redis-server", help="the binary of Redis")
    parser.add_argument("--port", type=int, default=29410, help="Violet's port; Redis takes the next")
    parser.add_argument("--rounds", type=int, default=21)
    given = parser.parse_args()
    if given.rounds < 1:
        parser.error("--rounds must be positive")
    if redis.utils.HIREDIS_AVAILABLE:
        parser.error("hiredis is installed; use an environment without it")
    address = f"127.0.0.1:{given.port}"
    with (
        running(given.violet, "serve", f"--listen={address}"),
        running(given.redis, "--bind", "127.0.0.1", "--port", str(given.port + 1), "--save", ""),
        violet.Client(address) as ours,
        redis.Redis("127.0.0.1", given.port + 1) as theirs,
    ):
        load(ours.set_many)
        load(theirs.mset)
        print(f"Python {sys.version.split()[0]}, redis-py {redis.__version__}, medians of {given.rounds} rounds\n")
        print("| Read | violet.py keys/s | redis-py keys/s | Ratio | violet.py CPU µs/key | redis-py CPU µs/key |")
        print("|---|---:|---:|---:|---:|---:|")
        compare("Single gets", one_by_one(ours), one_by_one(theirs), given.rounds, 1)
        compare("1,000 keys", ours.get_many, theirs.mget, given.rounds, 20)


if __name__ == "__main__":
    main()
