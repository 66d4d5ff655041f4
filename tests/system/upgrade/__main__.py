"""Upgrades a cluster of each mode node by node, and rolls it back, under the soak test's verifying load."""

import argparse
import random
import shutil
import signal
import sys
import time
from pathlib import Path

from harness.launcher import executable
from soak.cluster import Setup
from soak.report import Result, exit_status

from .clients import Previous
from .encryption import ENCRYPTION_MODES, EncryptionRun
from .run import MODES, Run

# The words of `violet-testclient endure`, which the release check reads.
VERDICTS = {"passed": "KEPT", "failed": "BROKEN", "undecided": "UNDECIDED"}


def main() -> int:
    """Runs the command, and returns its exit status."""
    parser = argparse.ArgumentParser(prog="upgrade", description=__doc__)
    parser.add_argument("modes", nargs="+", choices=[*MODES, *ENCRYPTION_MODES])
    parser.add_argument("--violet", type=executable, required=True, help="the server's binary")
    parser.add_argument(
        "--other", type=executable, required=True, help="that of the previous release, beside its client"
    )
    parser.add_argument("--other-source", type=Path, required=True, help="that release's source, for its libraries")
    parser.add_argument("--client", type=executable, required=True, help="the binary of violet-client")
    parser.add_argument("--dir", type=Path, required=True, help="for the nodes' files")
    parser.add_argument("--port", type=int, default=25410, help="the first of two (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="default: random")
    given, results = parser.parse_args(), []
    previous = Previous(given.other.with_name("violet-client"), given.other_source.resolve())
    if not previous.client.is_file() or not previous.adapters.is_dir():
        parser.error(f"the previous release needs {previous.client} and {previous.adapters}")
    for name in given.modes:
        directory, start = given.dir.resolve() / name, time.monotonic()
        try:
            if (directory / "timeline.log").exists():
                shutil.rmtree(directory)
            directory.mkdir(parents=True)
        except OSError as error:
            parser.error(f"cannot use --dir: {error}")
        print(f"upgrade-{name}: --seed {given.seed}; progress is in {directory}/timeline.log", flush=True)
        setup = Setup(given.other, given.client, directory, given.port, 0, given.seed)
        run = (Run if name in MODES else EncryptionRun)(setup, (MODES | ENCRYPTION_MODES)[name], given.violet, previous)
        run.run()
        results.append(result := Result(name, run.journal.failures, run.journal.doubts))
        print(f"{run.counts['checks']:,} checks, {run.counts['unanswered']:,} unanswered requests")
        print(f"{VERDICTS[result.verdict]} upgrade-{name} in {time.monotonic() - start:.0f} s")
        for reason in result.failures[:5] + result.doubts:
            print(f"          {reason}")
    return exit_status(results)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        print("upgrade: interrupted", file=sys.stderr)
        sys.exit(130)
