"""`make bench-libraries`: compares Violet's libraries with those of Redis and memcached, off loopback.

A load is a program that stores its keys, and then takes one turn per line of input. The line has the turn's seconds.
The answer has the successful operations, the failed calls and the elapsed seconds. A wrong value ends the program.
"""

import argparse
import contextlib
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from network import Network
from servers import Servers, running, start_memcached, start_redis, start_violet

HERE = Path(__file__).resolve().parent
CLIENT = HERE.parents[1] / "client"
PYTHON_PEERS = ("redis==8.2.1", "hiredis==3.5.0", "django==5.2.20")
TOOLS = {
    "python": ["redis-server"],
    "rust": ["redis-server", "cargo"],
    "java": ["memcached", "javac"],
    "tools": ["redis-server", "redis-cli"],
}


class Row(NamedTuple):
    language: str
    arguments: str
    target: float | None = None
    turn_seconds: float = 0.6
    warm_up_seconds: float = 0.5
    megabits: int | None = None
    rounds: int = 5
    nodes: int = 3


ROWS = {
    "python-get-100": Row("python", "get 100 1", 1.1),
    "python-get-50k": Row("python", "get 50000 1", 1.1),
    "python-get-many": Row("python", "get_many 4000 1", 1.0),
    "python-set-many": Row("python", "set_many 4000 1", 0.7),
    "python-asyncio": Row("python", "asyncio 4000 64", 2.5),
    "python-lock": Row("python", "lock 100 1"),
    "python-lock-contended": Row("python", "shared-lock 100 8"),
    "python-fill-100": Row("python", "fill 100 1"),
    "python-fill-50k": Row("python", "fill 50000 1"),
    "django-get-100": Row("python", "django-get 100 1"),
    "django-get-50k": Row("python", "django-get 50000 1"),
    "django-get-many": Row("python", "django-get_many 4000 1"),
    "django-set-100": Row("python", "django-set 100 1"),
    "django-set-50k": Row("python", "django-set 50000 1"),
    "django-set-many": Row("python", "django-set_many 4000 1"),
    "django-incr": Row("python", "django-incr 100 1"),
    "django-fill": Row("python", "django-fill 4000 1"),
    "rust-pipeline": Row("rust", "pipeline", 0.8),
    "rust-reads": Row("rust", "reads", 1.6),
    "rust-lock": Row("rust", "lock"),
    "rust-tasks": Row("rust", "tasks", 0.85),
    # The JIT compiler competes with 32 threads for the CPU.
    "java-4k": Row("java", "mixed 4000 32", 1.0, warm_up_seconds=12),
    "java-lock": Row("java", "lock 32 1", warm_up_seconds=6),
    "full-link": Row("python", "get 50000 64", 0.9, turn_seconds=4.5, megabits=20, rounds=3),
    # Each node holds half of the keys.
    "six-nodes-get-100": Row("python", "get 100 1", 1.1, nodes=6),
    "six-nodes-get-50k": Row("python", "get 50000 1", 0.9, nodes=6),
    "six-nodes-get-many-4k": Row("python", "get_many 4000 1", 0.7, nodes=6),
    "six-nodes-get-many-20k": Row("python", "get_many 20000 1", 0.7, nodes=6),
    **{
        f"{tool}-{size}": Row("tools", f"{tool} {shape}")
        for tool in ("export", "load", "snapshot", "restore")
        for size, shape in (("small", "1000 100"), ("large", "60000 1000"))
    },
}


class Turn(NamedTuple):
    rate: float
    failed: int
    client_micros: float
    server_micros: float


def build_python(folder: Path, program: str = "python_load.py") -> list[str]:
    python = str(folder / "venv/bin/python")
    if not (folder / "venv/bin/pip").exists():
        subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
    subprocess.run([python, "-m", "pip", "install", "-q", "--disable-pip-version-check", *PYTHON_PEERS], check=True)
    return ["env", f"PYTHONPATH={CLIENT / 'python'}", python, "-B", str(HERE / program)]


def build_rust(folder: Path) -> list[str]:
    # The library gets the workspace's versions of its dependencies.
    shutil.copy(CLIENT.parent / "Cargo.lock", HERE)
    subprocess.run(["cargo", "build", "--quiet", "--release", "--target-dir", folder / "target"], cwd=HERE, check=True)
    return [str(folder / "target/release/rust-load")]


def build_java(folder: Path) -> list[str]:
    jar, classes = Path(os.environ.get("SPYMEMCACHED", folder / "usr/share/java/spymemcached.jar")), folder / "classes"
    if not jar.exists():
        if "SPYMEMCACHED" in os.environ or shutil.which("apt-get") is None:
            raise FileNotFoundError("SPYMEMCACHED must be the path of spymemcached's jar")
        folder.mkdir(parents=True, exist_ok=True)
        script = "apt-get -qq download libspymemcached-java; dpkg --extract libspymemcached-java*.deb ."
        subprocess.run(["sh", "-ec", script], cwd=folder, check=True)
    sources = [CLIENT / "java/Violet.java", HERE / "JavaLoad.java"]
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-cp", jar, "-d", classes, *sources], check=True)
    quiet = ["-Dnet.spy.log.LoggerImpl=net.spy.memcached.compat.log.SunLogger", "-Djava.util.logging.config.file="]
    return ["java", *quiet, "-cp", f"{jar}:{classes}", "JavaLoad"]


def build_tools(folder: Path) -> list[str]:
    return build_python(folder, "tools_load.py")


BUILDERS = {"python": build_python, "rust": build_rust, "java": build_java, "tools": build_tools}


def cpu_seconds(pids: list[int]) -> float:
    stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")


def take_turn(load: subprocess.Popen[str], servers: Servers, seconds: float) -> Turn:
    client_before, server_before = cpu_seconds([load.pid]), cpu_seconds(servers.pids)
    print(seconds, file=load.stdin, flush=True)
    answer = load.stdout.readline()
    if not answer:
        raise ChildProcessError(f"the load failed: {' '.join(load.args)}")
    succeeded, failed, elapsed = map(float, answer.split())
    spent = cpu_seconds([load.pid]) - client_before, cpu_seconds(servers.pids) - server_before
    return Turn(succeeded / elapsed, int(failed), *(1e6 * one / max(succeeded, 1) for one in spent))


def measure(row: Row, command: list[str], sides: dict[str, Servers], network: Network) -> list[list[Turn]]:
    """Returns the turns of each side."""
    with contextlib.ExitStack() as stack:
        loads, turns = {}, {side: [] for side in sides}
        environment = os.environ | sides["violet"].environment | sides["peer"].environment
        for side, servers in sides.items():
            words = [*command, side, servers.addresses, *row.arguments.split()]
            options = {"cwd": stack.enter_context(tempfile.TemporaryDirectory()), "env": environment}
            loads[side] = stack.enter_context(running(*words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options))
            # An empty turn waits until the keys are stored.
            take_turn(loads[side], servers, 0)
        if row.megabits:
            stack.enter_context(network.limited(row.megabits))
        for side, servers in sides.items():
            take_turn(loads[side], servers, row.warm_up_seconds)
        for number in range(row.rounds):
            for side in reversed(sides) if number % 2 else sides:
                turns[side].append(take_turn(loads[side], sides[side], row.turn_seconds))
        return list(turns.values())


def table_line(name: str, ours: list[Turn], theirs: list[Turn]) -> str:
    ratios = [own.rate / other.rate for own, other in zip(ours, theirs, strict=True)]
    medians = [Turn(*map(statistics.median, zip(*turns, strict=True))) for turns in (ours, theirs)]
    cells = [
        name,
        *(f"{median.rate:,.0f}" for median in medians),
        f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})",
        str(ROWS[name].target or ""),
        "; ".join(str(sum(turn.failed for turn in turns)) for turns in (ours, theirs)),
        *(f"{median.client_micros:.1f} + {median.server_micros:.1f}" for median in medians),
    ]
    return f"| {' | '.join(cells)} |"


def select_rows(text: str) -> list[str]:
    prefixes = tuple(text.split(","))
    for prefix in prefixes:
        if not any(name.startswith(prefix) for name in ROWS):
            raise argparse.ArgumentTypeError(f"no row starts with {prefix!r}; the rows are {', '.join(ROWS)}")
    return [name for name in ROWS if name.startswith(prefixes)]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--violet", type=Path, required=True, help="the server's binary")
    parser.add_argument("--dir", type=Path, required=True, help="where to install the peers' libraries")
    parser.add_argument("--rows", type=select_rows, default="", help=f"prefixes, with commas, of: {', '.join(ROWS)}")
    parser.add_argument("--rounds", type=int, help="turns per library; 0 only installs and builds")
    given = parser.parse_args()
    if given.rounds and given.rounds < 0:
        parser.error("--rounds must not be negative")
    for name in given.rows:
        for tool in ("ip", "tc", *TOOLS[ROWS[name].language]):
            if shutil.which(tool) is None:
                parser.error(f"the row {name} needs {tool} on PATH")
    return given


def main() -> None:
    given = parse_arguments()
    languages = sorted({ROWS[name].language for name in given.rows})
    commands = {language: BUILDERS[language](given.dir.resolve()) for language in languages}
    if given.rounds == 0:
        return
    network = Network()
    for server in sorted({TOOLS[language][0] for language in languages}):
        subprocess.run([server, "--version"], check=True)
    print("\n| Row | Violet/s | Peer/s | Ratio | Target | Failed calls | Client + server CPU µs | The peer's |")
    print("|---|---:|---:|---:|---:|---:|---:|---:|", flush=True)
    for name in given.rows:
        row = ROWS[name]._replace(rounds=given.rounds or ROWS[name].rounds)
        with contextlib.ExitStack() as stack:
            with network.inside("servers"):
                start_peer = start_memcached if row.language == "java" else start_redis
                sides = {"violet": start_violet(stack, given.violet.resolve(), row.nodes), "peer": start_peer(stack)}
            print(table_line(name, *measure(row, commands[row.language], sides, network)), flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"bench-libraries: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
