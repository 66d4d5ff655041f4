"""Runs the steps that have not passed on this source tree, and prints the verdicts of all."""

import argparse
import fcntl
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

from .process import Processes
from .record import Record, fingerprint
from .steps import STEPS, Step, Verdict, judge, missing

USAGE = "%(prog)s [STEPS=a,b] [FULL=1] [KEEP=1] [DIR=path]"
MAKE = [os.environ.get("MAKE", "make"), "--no-print-directory"]
INCOMPLETE_STATUS = 3
INTERRUPTED_STATUS = 130


class Check:
    """One invocation of the release check."""

    def __init__(self, record: Record, directory: Path, is_full: bool) -> None:
        self.record, self.directory, self.is_full = record, directory, is_full
        self.processes = Processes()

    def run(self, steps: list[Step]) -> None:
        try:
            for step in steps:
                self.run_step(step)
                if self.record.get("build")[0] == Verdict.FAILED:
                    break
                if step.name == "build":
                    self.start_builds(steps)
        finally:
            self.processes.stop()

    def start_builds(self, steps: list[Step]) -> None:
        """Compiles for the later steps while the earlier ones mostly wait.

        A build that fails here fails again in its step, and is reported there.
        """
        for step in steps:
            if step.builds and not missing(step.needs) and self.build_command(step) not in self.processes.queued():
                log = self.directory / f"{step.builds}.log"
                print(f"== {step.builds}: in the background, output in {log}", flush=True)
                self.processes.enqueue(self.build_command(step), log)

    def build_command(self, step: Step) -> list[str]:
        return [*MAKE, step.builds]

    def run_step(self, step: Step) -> None:
        if tools := missing(step.needs):
            return self.record.set(step.name, Verdict.SKIPPED, 0, f"needs {tools}")
        started = time.monotonic()
        if self.build_command(step) in self.processes.queued():
            print(f"== {step.name}: waiting for {step.builds}", flush=True)
            self.processes.await_queued(self.build_command(step))
        log = self.directory / f"{step.name}.log"
        print(f"== {step.name}: output in {log}", flush=True)
        # `build` has just passed, and would only wait for the lock that Cargo holds in the background.
        is_built = ["--old-file=build"] if self.processes.queued() else []
        run = self.processes.run([*MAKE, *is_built, *step.arguments(self.is_full)], log)
        verdict, reason = judge(step, run, log.read_text(errors="replace"))
        if fingerprint() != self.record.tree:
            sys.exit(f"the source tree changed during {step.name}, so its verdict ({verdict.value}) is not recorded")
        seconds = time.monotonic() - started
        self.record.set(step.name, verdict, seconds, reason)
        print(f"== {step.name}: {verdict.value} in {seconds:.0f} s {reason}".rstrip(), flush=True)
        return None


def report(record: Record, steps: list[Step]) -> Counter[Verdict]:
    print(f"\n{'step':28}{'verdict':10}{'seconds':>8}")
    for step in steps:
        verdict, seconds, reason = record.get(step.name)
        print(f"{step.name:28}{verdict.value:10}{seconds:8}  {reason}".rstrip())
    counts = Counter(record.get(step.name)[0] for step in steps)
    minutes = sum(record.get(step.name)[1] for step in steps) / 60
    print(", ".join(f"{counts[verdict]} {verdict.value.lower()}" for verdict in Verdict), f"({minutes:.0f} minutes)")
    return counts


def main() -> int:
    parser = argparse.ArgumentParser("make test-long", usage=USAGE, description=__doc__)
    parser.add_argument("--dir", type=Path, required=True, help="for the logs and verdicts.json")
    parser.add_argument("--steps", default="", help="runs only these steps; a word that names no step is a prefix")
    parser.add_argument("--full", action="store_true", help="runs every step, without time budgets")
    parser.add_argument("--keep", action="store_true", help="keeps the passes of an earlier source tree")
    options = parser.parse_args()
    names = [step.name for step in STEPS]
    defaults = [step.name for step in STEPS if options.full or step.brief is not None]
    chosen: set[str] = set()
    for word in options.steps.replace(",", " ").split():
        matches = [word] if word in names else [name for name in defaults if name.startswith(word)]
        if not matches:
            parser.error(f"no step of this check starts with '{word}'; the names are {', '.join(names)}")
        chosen.update(matches)
    steps = [step for step in STEPS if step.name in defaults or step.name in chosen]
    chosen = chosen or set(names)
    try:
        options.dir.mkdir(parents=True, exist_ok=True)
        fcntl.flock(os.open(options.dir, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
        record = Record(options.dir / "verdicts.json", fingerprint(), options.keep)
    except BlockingIOError:
        parser.error(f"another release check is running in {options.dir}")
    except (OSError, subprocess.CalledProcessError) as error:
        parser.error(f"needs a git checkout and a writable {options.dir}: {error}")

    # A handler, unlike an ignored signal, is not inherited, so the steps can always be interrupted.
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    pending = [step for step in steps if step.name in chosen and record.get(step.name)[0] != Verdict.PASSED]
    try:
        Check(record, options.dir, options.full).run(pending)
    except KeyboardInterrupt:
        report(record, steps)
        print("interrupted; the same command resumes")
        return INTERRUPTED_STATUS
    counts = report(record, steps)
    if counts[Verdict.FAILED]:
        return 1
    return 0 if counts[Verdict.PASSED] == len(steps) else INCOMPLETE_STATUS


if __name__ == "__main__":
    sys.exit(main())
