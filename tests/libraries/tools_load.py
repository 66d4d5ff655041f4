"""Repeats a command that moves all keys, or its counterpart for Redis. bench.py describes the protocol.

Usage: tools_load.py violet|peer SERVERS export|load|snapshot|restore KEYS VALUE_BYTES
The environment names Violet's server list in VIOLET_SERVERS, and the Redis master in REDIS_URL.
It writes its files to the working directory.
"""

import base64
import contextlib
import json
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import redis
from servers import QUIET, running

EXPORTER = Path(__file__).resolve().parents[2] / "client/python/violet_export.py"
REDIS_URL = os.environ["REDIS_URL"]
RESTORED_PORT = 6390
TTL_MS = 3_600_000
POLL_SECONDS = 0.002
#: A load directly after a wipeout would wait for the end of that wipeout.
WIPEOUT_SECONDS = 0.5

#: An untimed preparation, and the timed command, which returns the number of keys that it has moved.
Steps = tuple[Callable[[], object], Callable[[], int]]


def run(*command: str | Path, stdin: str = os.devnull, stdout: str = "output") -> str:
    """Returns the standard error."""
    with Path(stdin).open("rb") as source, Path(stdout).open("wb") as sink:
        done = subprocess.run(command, stdin=source, stdout=sink, stderr=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        raise ChildProcessError(done.stderr)
    return done.stderr


def count_keys(*command: str | Path) -> int:
    """Runs one of Violet's commands, and reads the count in its summary."""
    words = run(*command).splitlines()[-1].replace(",", "").split()
    return int(words[words.index("keys") - 1])


def write_inputs(keys: int, value_bytes: int) -> None:
    values, expires = random.Random(1), int(1000 * time.time()) + TTL_MS
    with Path("input.jsonl").open("w") as lines, Path("input.resp").open("w", newline="") as commands:
        for number in range(keys):
            key = f"shop:catalogue:page:{number:024}"
            value = base64.b64encode(values.randbytes(value_bytes)).decode()[:value_bytes]
            print(json.dumps({"key": key, "value": value, "expires": expires}), file=lines)
            words = ("SET", key, value, "PXAT", str(expires))
            commands.write(f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words))


def violet_steps(tool: str) -> Steps:
    def load() -> int:
        return count_keys("violet-client", "load", "input.jsonl")

    def snapshot() -> int:
        return count_keys("violet-client", "snapshot", "backup")

    def wipe() -> None:
        run("violet-client", "wipeout")
        time.sleep(WIPEOUT_SECONDS)

    if tool == "export":
        return lambda: None, lambda: count_keys(sys.executable, EXPORTER, "redis", REDIS_URL)
    if tool == "load":
        return wipe, load
    load()
    if tool == "snapshot":
        return lambda: shutil.rmtree("backup", ignore_errors=True), snapshot
    snapshot()
    return wipe, lambda: count_keys("violet-client", "restore", "backup")


def start_redis(stack: contextlib.ExitStack, port: int, *flags: str) -> Callable[[], int]:
    """Returns the function that waits until the server has keys, and counts them."""
    stack.enter_context(running("redis-server", "--port", str(port), "--save", "", *flags, **QUIET))
    server = redis.Redis("127.0.0.1", port, retry=None)

    def count() -> int:
        while True:
            with contextlib.suppress(redis.RedisError):
                if keys := server.dbsize():
                    return keys
            time.sleep(POLL_SECONDS)

    return count


def redis_steps(tool: str) -> Steps:
    master = redis.Redis.from_url(REDIS_URL)

    def load() -> int:
        run("redis-cli", "-u", REDIS_URL, "--pipe", stdin="input.resp")
        # WAIT counts the writes of this connection.
        master.publish("marker", "")
        assert master.wait(2, 0) == 2
        return master.dbsize()

    def save() -> int:
        run("redis-cli", "-u", REDIS_URL, "--rdb", "dump.rdb")
        return master.dbsize()

    def start() -> int:
        """Starts a master on the file, and two replicas that copy it."""
        with contextlib.ExitStack() as stack:
            counts = [start_redis(stack, RESTORED_PORT, "--dbfilename", "dump.rdb", "--repl-diskless-sync-delay", "0")]
            counts[0]()
            for port in (RESTORED_PORT + 1, RESTORED_PORT + 2):
                Path(f"{port}.rdb").unlink(missing_ok=True)
                role = ("--replicaof", "127.0.0.1", str(RESTORED_PORT), "--replica-serve-stale-data", "no")
                counts.append(start_redis(stack, port, "--dbfilename", f"{port}.rdb", *role))
            return min(count() for count in counts)

    if tool == "load":
        return lambda: (master.flushall(), master.wait(2, 0)), load
    load()
    save()
    return lambda: None, start if tool == "restore" else save


def serve(is_violet: bool, tool: str, keys: int, value_bytes: int) -> None:
    write_inputs(keys, value_bytes)
    prepare, command = (violet_steps if is_violet else redis_steps)(tool)
    for line in sys.stdin:
        end, moved, seconds = time.monotonic() + float(line), 0, 0.0
        while time.monotonic() < end:
            prepare()
            started = time.monotonic()
            assert command() == keys
            moved, seconds = moved + keys, seconds + time.monotonic() - started
        print(moved, 0, seconds or 1, flush=True)


if __name__ == "__main__":
    serve(sys.argv[1] == "violet", sys.argv[3], *map(int, sys.argv[4:]))
