"""Checks that two violet binaries behave alike in the simulator: equal trace hashes and scenario transcripts.

Exits with 1 if a run differs or gives no result, and prints the command that shows the first differing event.
"""

import argparse
import hashlib
import os
import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SCENARIOS = Path(__file__).resolve().parent.parent / "src/sim/scenarios"
MODES = {
    "default": ["--consistency", "available"],
    "strict": ["--consistency", "strict"],
    "backups": ["--backups", "2"],
}
MODES |= {f"{name}-items": [*flags, "--items"] for name, flags in MODES.items()}
# A run that has panicked reports the hash 0.
TRACE = re.compile(r", (trace (?!0{16})[0-9a-f]{16})$", re.MULTILINE)
# The result of a run that holds threads, which a release build refuses.
NEEDS_TEST_BUILD = "needs a test build"


class NoResultError(Exception):
    """A run has printed no trace hash or transcript."""


class Simulator:
    """`violet sim` of one binary. Runs are deterministic, so results are cached by the contents of their inputs."""

    def __init__(self, binary: Path, cache: Path | None, timeout: int) -> None:
        self.command = [str(binary.absolute()), "sim"]
        self.digest = hashlib.sha256(binary.read_bytes()).digest()
        self.cache = cache
        self.timeout = timeout

    def profiles(self) -> list[str]:
        usage = subprocess.run([*self.command, "--help"], capture_output=True, text=True).stdout
        listed = re.search(r"--profile <.*?\[possible\s+values:(.*?)\]", usage, re.DOTALL)
        if not listed:
            raise NoResultError(f"{shlex.join(self.command)} --help lists no profiles")
        return listed[1].replace(",", " ").split()

    def result(self, flags: list[str]) -> str:
        if self.cache is None:
            return self.run(flags)
        given = Path(flags[1]).read_bytes() if is_scenario(flags) else shlex.join(flags).encode()
        file = self.cache / hashlib.sha256(self.digest + given).hexdigest()
        if not file.exists():
            self.cache.mkdir(parents=True, exist_ok=True)
            partial = file.with_suffix(f".{os.getpid()}")
            partial.write_text(self.run(flags))
            partial.replace(file)
        return file.read_text()

    def run(self, flags: list[str]) -> str:
        command = [*self.command, *flags]
        try:
            done = subprocess.run(command, capture_output=True, text=True, timeout=self.timeout)
        except subprocess.TimeoutExpired:
            raise NoResultError(f"{shlex.join(command)} still ran after {self.timeout} s") from None
        if done.returncode == 2 and NEEDS_TEST_BUILD in done.stderr:
            return NEEDS_TEST_BUILD
        if is_scenario(flags):
            if done.returncode == 0 and done.stdout:
                return done.stdout
        elif trace := TRACE.search(done.stdout):
            return f"{trace[1]}, status {done.returncode}"
        raise NoResultError(f"{shlex.join(command)} exited with {done.returncode}: {done.stderr.strip()[-300:]}")


def is_scenario(flags: list[str]) -> bool:
    return flags[0] == "--script"


def compare(old: Simulator, new: Simulator, flags: list[str]) -> str | None:
    """Describes how a run differs, if it does, or returns `NEEDS_TEST_BUILD`."""
    try:
        before, after = old.result(flags), new.result(flags)
    except NoResultError as error:
        return f"NO RESULT: {error}"
    if NEEDS_TEST_BUILD in (before, after):
        return NEEDS_TEST_BUILD
    if before == after:
        return None
    summary = flags[1] if is_scenario(flags) else f"{before} became {after}"
    verbose = flags if is_scenario(flags) else [*flags, "--trace"]
    outputs = " ".join(f"<({shlex.join(simulator.command + verbose)})" for simulator in (old, new))
    return f"DIFFERS: {summary}\n  diff -U5 {outputs} | head -n 30"


def select(names: str | None, known: list[str]) -> list[str]:
    selected = known if names is None else names.split(",")
    if unknown := [name for name in selected if name not in known]:
        raise ValueError(f"{unknown[0]!r} is not one of {', '.join(known)}")
    return selected


def plan(options: argparse.Namespace, profiles: list[str]) -> list[list[str]]:
    """The flags of each run."""
    runs = []
    for profile in select(options.profiles, profiles):
        for mode in select(options.modes, list(MODES)):
            # A seed also draws the cluster size and the features, so each combination gets seeds of its own.
            offset = 1_000 * (profiles.index(profile) * len(MODES) + list(MODES).index(mode))
            flags = ["--profile", profile, *MODES[mode], "--seconds", str(options.seconds)]
            runs += [["--seed", str(offset + options.seed + seed), *flags] for seed in range(options.seeds)]
    if options.scenarios != "none":
        files = sorted(SCENARIOS.glob(f"{options.scenarios}.txt"))
        if not files:
            raise ValueError(f"no scenario matches {options.scenarios!r}")
        runs += [["--script", str(file)] for file in files]
    if not runs:
        raise ValueError("no run is selected")
    return runs


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path)
    parser.add_argument("new", type=Path)
    parser.add_argument("--seeds", type=int, default=1, help="runs per profile and mode; may be 0 (default: 1)")
    parser.add_argument("--seed", type=int, default=1, help="shifts all seeds (default: 1)")
    parser.add_argument("--seconds", type=int, default=10, help="virtual time with faults (default: 10)")
    parser.add_argument("--profiles", help="comma-separated (default: all of the old binary)")
    parser.add_argument("--modes", help=f"comma-separated (default: {','.join(MODES)})")
    parser.add_argument("--scenarios", default="*", help="a pattern such as 'strict_*', or 'none' (default: all)")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="parallel runs (default: one per core)")
    parser.add_argument("--timeout", type=int, default=1800, help="seconds until a run counts as hung (default: 1800)")
    parser.add_argument("--cache", type=Path, help="directory that keeps results, so that no binary repeats a run")
    options = parser.parse_args()
    try:
        old, new = (Simulator(binary, options.cache, options.timeout) for binary in (options.old, options.new))
        runs = plan(options, old.profiles())
        pool = ThreadPoolExecutor(options.jobs)
    except (OSError, ValueError, NoResultError) as error:
        parser.error(str(error))
    failures = skipped = 0
    with pool:
        for failure in filter(None, pool.map(lambda flags: compare(old, new, flags), runs)):
            if failure == NEEDS_TEST_BUILD:
                skipped += 1
            else:
                print(failure, flush=True)
                failures += 1
    if skipped:
        print(f"skipped: {skipped} runs hold threads, which needs two test builds")
    compared = len(runs) - skipped
    print(f"{compared - failures} of {compared} runs are identical")
    return 1 if failures or not compared else 0


if __name__ == "__main__":
    sys.exit(main())
