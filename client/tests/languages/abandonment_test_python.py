"""Cancels, interrupts and stalls calls at random points, beside other calls of the same client, on real nodes.

Usage: violet cluster -- python3 abandonment_test_python.py [key_file=PATH] [encrypt=true] [seconds=N]

No other call may fail or see a wrong value, no abandoned upload may be completed, and nothing may stay borrowed.
VIOLET_SEED fixes the calls and the points, but not the schedule of the threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import os
import random
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple
from unittest import mock

from test_violet import SERVERS, violet

#: A datagram, pieces, a stream's turn, and more than the kernel takes at once.
LENGTHS = (10, 4_000, 30_000, 150_000)
BYSTANDERS = 3
#: Longer than the timeout of a stream.
STALL_SECONDS = 0.4
HANG_SECONDS = 90
ANY = object()


class Interrupt(BaseException):
    pass


class Step(NamedTuple):
    method: str
    arguments: tuple[Any, ...]
    expected: object = ANY
    is_disturbed: bool = False

    def call(self, client: violet.Client | violet.AsyncClient) -> Any:
        return getattr(client, self.method)(*self.arguments)

    def check(self, result: object) -> None:
        assert self.expected in (ANY, result), f"{self.method} of {self.arguments[0]} returned {result!r:.40}"


def bystander(name: str, is_running: Callable[[], bool]) -> Iterator[Step]:
    dice, count = random.Random(name), 0
    yield Step("set", (f"{name}:count", "0"))
    while is_running():
        count += 1
        value = b"%-*d" % (dice.choice(LENGTHS), count)
        yield Step("set", (name, value))
        yield Step("get", (name,), value)
        yield Step("batch", ([violet.Op.increment(f"{name}:count"), violet.Op.set(name, value)],))
        yield Step("get_many", ([name, f"{name}:count"],), [value, b"%d" % count])


@contextlib.contextmanager
def watching(client: violet.Client | violet.AsyncClient, key: str) -> Iterator[Callable[[], list[bool]]]:
    """Yields a function that tells, for each upload of a key so far, whether the kernel may have all of it."""

    def record(stream: violet._Stream, run: violet._Run, commands: list[bytes], now: float) -> int:
        count = push_commands(stream, run, commands, now)
        if commands[0].startswith(key.encode(), violet._ITEM_REQUEST.size):
            ends.append((stream, stream.sent_bytes + len(stream.output)))
        return count

    def have_left(_: float) -> list[bool]:
        return [end <= stream.sent_bytes or stream.error is violet._INTERRUPTED for stream, end in ends]

    push_commands, ends = violet._Stream.push_commands, []
    with mock.patch.object(violet._Stream, "push_commands", record):
        yield lambda: client._stream_pool().run(have_left)


def victim(client: violet.Client | violet.AsyncClient, name: str, seconds: float) -> Iterator[Step]:
    dice, end, count, unsent = random.Random(name), time.monotonic() + seconds, 0, {}
    while time.monotonic() < end:
        count += 1
        key, value = f"{name}:{count}", bytes(dice.choice(LENGTHS + LENGTHS[-1:]))
        yield Step("set", (name, value))
        yield Step(*dice.choice([("get", (name,), value), ("get_many", ([name] * 3,), [value] * 3)]), True)
        with watching(client, key) as have_left:
            yield Step(*dice.choice([("set", (key, value)), ("set_many", ({key: value, "other": value},))]), ANY, True)
            if len(value) > violet.ITEM_VALUE_BYTES_MAX and not any(uploads := have_left()):
                unsent[key] = bool(uploads)
            else:
                # This retires the abandoned write, whose reply must then hold up no other.
                yield Step("remove", (key,))
    for key in unsent:
        yield Step("get", (key,), None)
    print(f"{name}: disturbed {2 * count} calls, {sum(unsent.values())} of them in mid-upload")


def connect_narrowly(server: violet._Server, connect: Callable[..., socket.socket] = violet._connect) -> socket.socket:
    """With a small send buffer, an upload takes many steps even on loopback."""
    tcp = connect(server._replace(is_loopback=False))
    tcp.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16 << 10)
    return tcp


def interrupt(*_: object) -> None:
    raise Interrupt


def disturb(step: Step, client: violet.Client, dice: random.Random) -> None:
    """Interrupts or stalls a call where a signal handler could run, or interrupts it with a real signal."""

    def on_event(frame: Any, event: str, _: object) -> None:
        nonlocal countdown
        # Python ignores an exception in a generator that is being finalized.
        if event in ("call", "c_return") and frame.f_globals is vars(violet) and "<" not in frame.f_code.co_name:
            countdown -= 1
            if countdown == 0 and kind < 0.01:
                time.sleep(STALL_SECONDS)
            elif countdown == 0:
                interrupt()

    kind, countdown, delay = dice.random(), dice.randint(1, dice.choice((100, 300))), 10 ** dice.uniform(-5, -2)
    with contextlib.suppress(Interrupt):
        try:
            if kind < 0.6:
                sys.setprofile(on_event)
            else:
                signal.setitimer(signal.ITIMER_REAL, delay)
            step.check(step.call(client))
        finally:
            sys.setprofile(None)
            signal.setitimer(signal.ITIMER_REAL, 0)


def run_threads(client: violet.Client, name: str, seconds: float) -> None:
    def follow(steps: Iterator[Step]) -> None:
        for step in steps:
            if step.is_disturbed:
                disturb(step, client, dice)
            else:
                step.check(step.call(client))

    dice, ended = random.Random(name), threading.Event()
    signal.signal(signal.SIGALRM, interrupt)
    # A signal that another thread takes could reach its handler after the call.
    with ThreadPoolExecutor(BYSTANDERS, "", signal.pthread_sigmask, (signal.SIG_BLOCK, [signal.SIGALRM])) as pool:
        others = pool.map(follow, [bystander(f"{name}-{n}", lambda: not ended.is_set()) for n in range(BYSTANDERS)])
        try:
            follow(victim(client, name, seconds))
        finally:
            ended.set()
        list(others)


async def run_tasks(client: violet.AsyncClient, name: str, seconds: float) -> None:
    async def follow(steps: Iterator[Step]) -> None:
        for step in steps:
            task = asyncio.ensure_future(step.call(client))
            if step.is_disturbed:
                for _ in range(dice.randint(1, 8)):
                    await asyncio.sleep(0)
                if dice.random() < 0.01:
                    time.sleep(STALL_SECONDS)
                else:
                    task.cancel()
            await asyncio.wait([task])
            if not task.cancelled():
                step.check(task.result())

    dice, first = random.Random(name), asyncio.ensure_future(follow(victim(client, name, seconds)))
    others = [follow(bystander(f"{name}-{n}", lambda: not first.done())) for n in range(BYSTANDERS)]
    await asyncio.gather(first, *others)


def check_idle(client: violet.Client | violet.AsyncClient) -> None:
    resources = client._resources()
    assert not resources.slots.holders and not resources.slots.waiters and not violet._ADMISSION.threads
    assert not resources.pool.lock._is_owned()
    client._close()
    assert not resources.pool.streams, "a stream has kept a user"


def main() -> None:
    given = dict(argument.split("=", 1) for argument in sys.argv[1:])
    seed, seconds = os.environ.get("VIOLET_SEED") or random.randrange(1 << 32), float(given.get("seconds", 2))
    print(f"VIOLET_SEED={seed} on Python {sys.version.split()[0]}", flush=True)
    faulthandler.dump_traceback_later(2 * seconds + HANG_SECONDS, exit=True)
    violet._connect = connect_narrowly
    options = {"client_key_file": given.get("key_file"), "encrypt": given.get("encrypt") == "true"}
    blocking, awaited = (kind(SERVERS, datagram_bytes=1_232, **options) for kind in (violet.Client, violet.AsyncClient))
    run_threads(blocking, f"threads-{seed}", seconds)
    check_idle(blocking)
    asyncio.run(run_tasks(awaited, f"tasks-{seed}", seconds))
    check_idle(awaited)


if __name__ == "__main__":
    main()
