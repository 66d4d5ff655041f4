"""The command line. It exits with 1 if a check fails, and with 2 if the selection cannot be run."""

import argparse
import contextlib
import math
import os
import shlex
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

from . import checks, schedule, tools
from .checks import Check, Lane

#: A check that takes longer has hung, unless it is a long run.
TIMEOUT_SECONDS = 1800
#: A check that passes is listed if it takes longer, or if the selection is no larger than this.
SLOW_SECONDS = 10
LISTED_MAX = 40
#: The summary lists this many of the slowest checks.
SLOWEST_LISTED = 10
#: Variables that change what tests do, so that a repetition needs them too.
TEST_VARIABLES = ["VIOLET_SCENARIO", "VIOLET_SEED", "VIOLET_SEEDS", "VIOLET_SNAPSHOTS"]


class SelectionError(Exception):
    pass


def words_of(text: str) -> list[str]:
    return text.replace(",", " ").split()


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make test")
    parser.add_argument("--dir", type=Path, required=True, help="where the tools are installed")
    parser.add_argument("--profile", default="dev", help="Cargo's profile")
    parser.add_argument("--only", type=words_of, default=[], help="names of checks, parts of names or patterns")
    parser.add_argument("--long", action="store_true", help="include tests named *_long_run, and set no timeout")
    parser.add_argument("--require", type=words_of, default=[], help="tools that must not be missing")
    return parser.parse_args()


def select(arguments: argparse.Namespace) -> tuple[list[Check], bool]:
    """The checks to run, and whether the Rust tests among them could be built."""
    for tool in arguments.require:
        if tool not in tools.PROBES:
            raise SelectionError(f"REQUIRE names {tool}; choose from {', '.join(tools.PROBES)}")
        if not tools.is_present(tool, arguments.dir):
            raise SelectionError(f"REQUIRE names {tool}, which is missing")
    listed, is_built = list(checks.stages(arguments.profile)), True
    names = {check.name for check in listed}
    if not arguments.only or any(word not in names and not word.startswith("scripts::") for word in arguments.only):
        try:
            tests = checks.rust_tests(arguments.profile)
            listed += [test for test in tests if arguments.long or not test.name.endswith("_long_run")]
        except subprocess.CalledProcessError:
            is_built = False
    chosen: set[Check] = set()
    for word in arguments.only or ["*"]:
        found = checks.matching(listed, word)
        if is_built and not found:
            raise SelectionError(f"no check matches '{word}'; see ONLY and LONG in docs/internals/testing.md")
        chosen.update(found)
    return [check for check in listed if check in chosen], is_built


def runnable(selected: list[Check], directory: Path) -> list[Check]:
    """Leaves out the checks whose tools are missing, and says so."""
    missing = Counter(tool for check in selected for tool in check.needs if not tools.is_present(tool, directory))
    for tool, count in sorted(missing.items()):
        print(f"skipped: {count} {'check that needs' if count == 1 else 'checks that need'} {tool}")
    return [check for check in selected if not any(tool in missing for tool in check.needs)]


def repetition(arguments: argparse.Namespace, only: list[str]) -> str:
    words = ["make test"]
    words += [f"{name}={shlex.quote(os.environ[name])}" for name in TEST_VARIABLES if name in os.environ]
    words += [f"TEST_PROFILE={arguments.profile}"] * (arguments.profile != "dev") + ["LONG=1"] * arguments.long
    return " ".join(words + [f"ONLY={shlex.quote(' '.join(only))}"] * bool(only))


def print_slowest(outcomes: list[schedule.Outcome]) -> None:
    """Checks at idle priority wait for the others, so their CPU time ranks them, and the others' elapsed time."""

    def cost(outcome: schedule.Outcome) -> float:
        return outcome.cpu_seconds if outcome.check.lane is Lane.COMPUTING else outcome.seconds

    if len(outcomes) > SLOWEST_LISTED:
        print("The slowest checks:\n  elapsed    CPU")
        for outcome in sorted(outcomes, key=cost, reverse=True)[:SLOWEST_LISTED]:
            print(f"  {outcome.seconds:5.0f} s {outcome.cpu_seconds:4.0f} s  {outcome.check.name}")


def main(arguments: argparse.Namespace) -> int:
    checks.prepare_environment(arguments.dir)
    selected, is_built = select(arguments)
    to_run, ended = runnable(selected, arguments.dir), []
    with contextlib.closing(schedule.run(to_run, math.inf if arguments.long else TIMEOUT_SECONDS)) as outcomes:
        for number, outcome in enumerate(outcomes, 1):
            ended.append(outcome)
            line = f"[{number}/{len(to_run)}] {outcome.check.name}, {outcome.seconds:.0f} s"
            if not outcome.has_passed:
                print(f"FAILED {line}\n{outcome.output}")
            elif outcome.seconds > SLOW_SECONDS or len(to_run) <= LISTED_MAX:
                print(f"passed {line}")
    print_slowest(ended)
    failed = [outcome.check.name for outcome in ended if not outcome.has_passed]
    passed, skipped = len(to_run) - len(failed), len(selected) - len(to_run)
    if not is_built:
        print("FAILED: the Rust tests do not build")
    print(f"{passed} passed, {len(failed) + (not is_built)} failed, {skipped} skipped")
    if is_built and not failed:
        return 0
    print(f"To repeat what failed:\n  {repetition(arguments, sorted(failed) if is_built else arguments.only)}")
    return 1


if __name__ == "__main__":
    for ending in signal.SIGTERM, signal.SIGHUP:
        if signal.getsignal(ending) == signal.SIG_DFL:
            signal.signal(ending, signal.default_int_handler)
    try:
        sys.exit(main(parse()))
    except SelectionError as error:
        print(f"make test: {error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
