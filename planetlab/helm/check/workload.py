"""The verifying load, as a program: workload.py SERVER KEYS.

It stores KEYS cold keys, prints a line, and reads and writes hot keys until standard input closes. It then reads all
keys and prints a Tally as JSON. Each hot key has one writer, so a read must return that writer's last acknowledged
value, or a later one whose PUT failed.
"""

import dataclasses
import json
import random
import sys
import threading
import time

import violet

WRITERS = 4
HOT_KEYS_PER_WRITER = 25
#: Between requests of a writer, for at most 200 requests per second in total.
PAUSE_SECONDS = 0.02
SECONDS_MAX = 1800


@dataclasses.dataclass
class Tally:
    """What the load saw."""

    requests: int = 0
    stale: int = 0
    keys: int = 0
    lost: int = 0
    slowest_seconds: float = 0
    #: When each failed request began, on the monotonic clock.
    failures: list[float] = dataclasses.field(default_factory=list)


def cold_key(number: int) -> str:
    """Returns the name of a key that is written once."""
    return f"cold-{number}"


def _value(key: str, version: int) -> bytes:
    return f"{key} {version} ".encode().ljust(100, b".")


class _Writer(threading.Thread):
    def __init__(self, number: int, server: str, stop: threading.Event) -> None:
        super().__init__()
        self.tally = Tally()
        #: The values that a read of each key may return.
        self.allowed = {key: {_value(key, 0)} for key in (f"hot-{number}-{n}" for n in range(HOT_KEYS_PER_WRITER))}
        self._client = violet.Client(server)
        self._client.put_many([(key, _value(key, 0)) for key in self.allowed])
        self._must_stop = stop

    def run(self) -> None:
        deadline = time.monotonic() + SECONDS_MAX
        while not self._must_stop.wait(PAUSE_SECONDS) and (begun := time.monotonic()) < deadline:
            self.tally.requests += 1
            try:
                self._request(random.choice(list(self.allowed)))
            except violet.VioletError as error:
                print(f"workload: {type(error).__name__}: {error}", file=sys.stderr)
                self.tally.failures.append(begun)
            self.tally.slowest_seconds = max(self.tally.slowest_seconds, time.monotonic() - begun)

    def _request(self, key: str) -> None:
        if random.getrandbits(1):
            value = _value(key, self.tally.requests)
            self.allowed[key].add(value)
            self._client.put(key, value)
            self.allowed[key] = {value}
        elif (found := self._client.get(key)) not in self.allowed[key]:
            print(f"workload: read {found!r}, expected one of {self.allowed[key]}", file=sys.stderr)
            self.tally.stale += 1


def main(server: str, cold_keys: int) -> None:
    """Runs the load. The client has its default retry schedule."""
    client, stop = violet.Client(server), threading.Event()
    allowed = {key: {_value(key, 0)} for key in map(cold_key, range(cold_keys))}
    client.put_many([(key, _value(key, 0)) for key in allowed])
    writers = [_Writer(number, server, stop) for number in range(WRITERS)]
    for writer in writers:
        writer.start()
    print("running", flush=True)
    sys.stdin.read()
    stop.set()
    total = Tally()
    for writer in writers:
        writer.join()
        allowed |= writer.allowed
        total.requests += writer.tally.requests
        total.stale += writer.tally.stale
        total.failures += writer.tally.failures
        total.slowest_seconds = max(total.slowest_seconds, writer.tally.slowest_seconds)
    total.keys = len(allowed)
    total.lost = sum(found not in allowed[key] for key, found in zip(allowed, client.get_many(allowed), strict=True))
    print(json.dumps(dataclasses.asdict(total)))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
