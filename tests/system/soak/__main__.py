"""Runs each mode under a verifying load and repeated faults, prints a table, and writes soak.json."""

import argparse
import json
import multiprocessing
import os
import random
import shutil
import signal
import socket
import sys
from contextlib import suppress
from dataclasses import asdict, replace
from multiprocessing.connection import Connection, wait
from pathlib import Path

from harness.launcher import executable, lock_directory

from . import report
from .cluster import Setup
from .modes import MODES, Mode
from .report import Result
from .resources import Sample
from .run import Run

SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}


def modes(text: str) -> list[Mode]:
    """Parses the value of --modes."""
    names, known = text.split(","), [mode.name for mode in MODES]
    if not set(names) <= set(known):
        raise argparse.ArgumentTypeError(f"allowed: {', '.join(known)}")
    return [mode for mode in MODES if mode.name in names]


def options() -> tuple[Setup, list[Mode], int]:
    """Parses and checks the command line, and clears the results of an earlier run."""
    parser = argparse.ArgumentParser(prog="soak", description=__doc__)
    parser.add_argument("--violet", type=executable, required=True, help="the server's binary")
    parser.add_argument("--client", type=executable, required=True, help="the binary of violet-client")
    parser.add_argument("--dir", type=Path, required=True, help="for the nodes' files and the results")
    parser.add_argument("--modes", type=modes, default=",".join(m.name for m in MODES), help="default: %(default)s")
    parser.add_argument("--minutes", type=float, default=20, help="per mode, 0.1 to 1440 (default: %(default)s)")
    parser.add_argument("--parallel", type=int, default=len(MODES), help="modes that run at once (default: all)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="default: random")
    parser.add_argument("--port", type=int, default=30410, help="the first of two per mode (default: %(default)s)")
    given = parser.parse_args()
    if not (0.1 <= given.minutes <= 1440 and given.parallel >= 1 and 1024 <= given.port <= 65_500):
        parser.error("allowed: --minutes 0.1 to 1440, --parallel 1 or more, --port 1024 to 65500")
    try:
        lock_directory(parser, given.dir, "soak test")
    except OSError as error:
        parser.error(f"cannot use --dir: {error}")
    for port in range(given.port, given.port + 2 * len(given.modes)):
        try:
            socket.create_server(("127.0.0.2", port)).close()
        except OSError as error:
            parser.error(f"cannot use port {port}: {os.strerror(error.errno or 0)}; choose another --port")
    try:
        for mode in given.modes:
            if (given.dir / mode.name / "timeline.log").exists():
                shutil.rmtree(given.dir / mode.name)
            (given.dir / mode.name).mkdir(parents=True)
            (given.dir / mode.name / "timeline.log").touch()
        (given.dir / "soak.json").unlink(missing_ok=True)
    except OSError as error:
        parser.error(f"cannot use --dir: {error}")
    setup = Setup(given.violet, given.client, given.dir.resolve(), given.port, given.minutes, given.seed)
    return setup, given.modes, given.parallel


def work(setup: Setup, mode: Mode, pipe: Connection) -> None:
    """Runs one mode, in a process group that also holds its nodes."""
    # With autogroup scheduling, Linux shares the CPU among sessions. One share is too little for all clusters.
    os.setsid()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
    with suppress(KeyboardInterrupt):
        pipe.send(Run(setup, mode).run())


def end(worker: multiprocessing.process.BaseProcess) -> None:
    """Lets a worker kill its nodes, and then kills whatever is left of its process group."""
    worker.terminate()
    worker.join(5)
    with suppress(ProcessLookupError):
        if worker.pid is not None:
            os.killpg(worker.pid, signal.SIGKILL)
    worker.join()


def run_all(setup: Setup, chosen: list[Mode], parallel: int) -> list[Result]:
    """Runs each mode in its own process, so that no load waits for the interpreter lock of another."""
    context, waiting = multiprocessing.get_context("fork"), list(enumerate(chosen))
    running: dict[Connection, multiprocessing.process.BaseProcess] = {}
    results = {mode.name: Result(mode.name, ["the soak test's process ended without a result"]) for mode in chosen}
    try:
        while waiting or running:
            # A signal must not fall between the start of a worker and its entry in `running`.
            signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
            while waiting and len(running) < parallel:
                number, mode = waiting.pop(0)
                own = replace(setup, directory=setup.directory / mode.name, port=setup.port + 2 * number)
                reader, writer = context.Pipe(duplex=False)
                running[reader] = context.Process(target=work, args=(own, mode, writer))
                running[reader].start()
                writer.close()
            signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
            ready = wait(list(running))
            for reader in [reader for reader in running if reader in ready]:
                with suppress(EOFError):
                    result = reader.recv()
                    results[result.mode] = result
                running[reader].join(5)
                end(running[reader])
                del running[reader]
    finally:
        signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        for worker in running.values():
            end(worker)
    return list(results.values())


def main() -> int:
    """Runs the command, and returns its exit status."""
    setup, chosen, parallel = options()
    print(f"soak: {setup.minutes:g} minutes per mode, --seed {setup.seed}", flush=True)
    print(f"soak: progress is in {setup.directory}/MODE/timeline.log", flush=True)
    results = run_all(setup, chosen, parallel)
    entries = [{"verdict": result.verdict, **asdict(result)} for result in results]
    summary = {"seed": setup.seed, "minutes": setup.minutes, "sample_fields": Sample._fields, "modes": entries}
    (setup.directory / "soak.json").write_text(json.dumps(summary) + "\n")
    print(report.table(results))
    return report.exit_status(results)


if __name__ == "__main__":
    for number in SIGNALS:
        # A signal that is ignored, as under nohup, stays ignored.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        print("soak: interrupted", file=sys.stderr)
        sys.exit(130)
