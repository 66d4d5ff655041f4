"""Fills a cluster with backups, kills a master, verifies every key, and writes recovery.html and recovery.json."""

import argparse
import json
import signal
import sys
from dataclasses import asdict
from pathlib import Path

from harness.checker import Violation
from harness.launcher import Failed, lock_directory

from . import measure, page, simulate


def sizes(text: str) -> list[int]:
    """Parses the value of --simulate."""
    counts = sorted({int(word) for word in text.split(",") if word})
    if not all(4 <= count <= 100 for count in counts):
        raise argparse.ArgumentTypeError("allowed: 4 to 100 nodes")
    return counts


def main() -> None:
    """Runs the command."""
    parser = argparse.ArgumentParser(prog="recovery", description=__doc__)
    parser.add_argument("--violet", type=Path, required=True, help="the server's binary, beside violet-client")
    parser.add_argument("--dir", type=Path, required=True, help="for the nodes' files and the results")
    parser.add_argument("--port", type=int, default=29410, help="the first port (default: %(default)s)")
    parser.add_argument("--nodes", type=int, default=6, help="4 to 32 (default: %(default)s)")
    parser.add_argument("--megabytes", type=int, default=100, help="data per node, 10 to 10000 (default: %(default)s)")
    parser.add_argument("--overwrites", type=int, default=80, help="per 100 keys, 0 to 1000 (default: %(default)s)")
    parser.add_argument("--deletes", type=int, default=20, help="per 100 keys, 0 to 1000 (default: %(default)s)")
    parser.add_argument("--simulate", type=sizes, default="5,10,20,40,60,100", help="sizes (default: %(default)s)")
    given = parser.parse_args()
    if not (4 <= given.nodes <= 32 and 10 <= given.megabytes <= 10_000):
        parser.error("allowed: --nodes 4 to 32, --megabytes 10 to 10000")
    if not (0 <= given.overwrites <= 1_000 and 0 <= given.deletes <= 1_000):
        parser.error("allowed: --overwrites 0 to 1000, --deletes 0 to 1000")
    lock_directory(parser, given.dir, "recovery test")
    setup = measure.Setup(
        given.violet, given.dir, given.port, given.nodes, given.megabytes, given.overwrites, given.deletes
    )

    pull_ns = measure.pull_cpu_ns_per_byte(setup)
    print(f"filling {setup.nodes} nodes with {setup.megabytes} MB each", flush=True)
    run = measure.recovery(setup)
    print(f"{run.recovered_bytes / 1e6:.0f} MB were readable {run.seconds:.2f} s after kill -9")
    print(f"a client had read {run.sample_keys:,} of those keys, without a retry, after {run.sample_seconds:.2f} s")
    print(f"all {run.verified_keys:,} keys are verified; {run.segments} segments took {run.segment_reads} reads")
    print(f"the log had {run.log_bytes / 1e6:.0f} MB; none of {run.verified_deletes:,} deleted keys has returned")
    print(f"CPU per byte: {run.cpu_ns_per_byte} ns, {run.cpu_ns_per_byte / pull_ns:.2f} of a partition copy's")
    costs, simulated = {"cpu": run.cpu_ns_per_byte, **measure.machine_ns_per_byte(setup.directory)}, {}
    for nodes in given.simulate:
        simulated[nodes] = simulate.seconds(setup.violet, setup.directory, nodes, costs)
        print(f"simulated, {nodes} nodes with 600 MB to recover each: {simulated[nodes]:.2f} s", flush=True)
    result = {**asdict(run), "pull_cpu_ns_per_byte": pull_ns, "ns_per_byte": costs, "simulated_seconds": simulated}
    (setup.directory / "recovery.json").write_text(json.dumps(result, indent=1) + "\n")
    (setup.directory / "recovery.html").write_text(page.render(run, pull_ns, costs, simulated), encoding="utf-8")
    print(f"wrote {setup.directory / 'recovery.html'} and recovery.json")


if __name__ == "__main__":
    # An exception unwinds the stacks that kill the nodes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except (Failed, Violation, OSError) as error:
        sys.exit(f"recovery: {error}")
    except KeyboardInterrupt:
        sys.exit("recovery: interrupted")
