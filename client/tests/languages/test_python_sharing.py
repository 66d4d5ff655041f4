"""How the calls of violet.py share and keep sockets, against scripted nodes."""

import asyncio
import math
import queue
import struct
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from python_fakes import Frame, StreamNode, greeting, response
from test_python_streams import EAGER, LARGE, Case
from test_violet import KEY, id_of, violet


def echo(frame: Frame) -> bytes:
    """A response whose token is the request's flags."""
    return struct.pack("<I16sB4s16x", 37, frame.id, 0, frame.command[3:7])


def quiet_node(test: Case, count: int) -> tuple[StreamNode, queue.SimpleQueue]:
    """A node that reports the first `count` frames in the queue, and does not answer them."""
    arrived = queue.SimpleQueue()
    node = StreamNode(test, lambda frame: echo(frame) if node.frames[count:] else arrived.put(frame) or b"")
    return node, arrived


async def abandon_write(client: violet.AsyncClient, arrived: queue.SimpleQueue) -> None:
    task = asyncio.ensure_future(client.set("k", LARGE, flags=1))
    await asyncio.to_thread(arrived.get, timeout=60)
    task.cancel()
    await asyncio.wait([task])


class Sharing(Case):
    def test_a_burst_of_threads_uses_few_streams_and_leaves_few_sockets(self) -> None:
        def take_together(_: object) -> violet._Channel:
            channel = take()
            barrier.wait()
            return channel

        node, barrier = StreamNode(self, echo), threading.Barrier(40, timeout=60)
        client = self.client(node)
        take, client._take_channel = client._take_channel, take_together
        with ThreadPoolExecutor(40) as pool:
            self.assertEqual([*pool.map(lambda n: client.set("k", LARGE, flags=n), range(80))], [*range(80)])
        self.assertLessEqual(node.connections, violet._LANE_STREAMS_MAX)
        self.assertEqual(len(client._idle), violet._IDLE_SOCKETS_MAX)
        self.assertEqual({channel.socket.fileno() for channel in client._parked}, {-1})

    def test_the_tasks_of_several_loops_share_streams(self) -> None:
        async def write() -> list[int]:
            return await asyncio.gather(*(client.set("k", LARGE, flags=n) for n in range(150)))

        node = StreamNode(self, echo)
        client = self.client(node, kind=violet.AsyncClient)
        with ThreadPoolExecutor(2) as pool:
            self.assertEqual([*pool.map(asyncio.run, [write(), write()])], [[*range(150)]] * 2)
        self.assertLessEqual(node.connections, violet._LANE_STREAMS_MAX)

    def test_tasks_share_a_window_and_acknowledge_only_their_own_writes(self) -> None:
        async def write() -> None:
            await client.get("k")
            await asyncio.sleep(0)
            [channel] = client._idle
            channel.buffer_bytes = 8_000
            tasks = asyncio.gather(*(client.set(str(number), "v") for number in range(50)))
            await asyncio.sleep(0)
            self.assertIn(channel.in_flight_bytes, range(4_000, 6_000))
            self.assertEqual([await tasks, channel.in_flight_bytes], [[7] * 50, 0])

        node = StreamNode(self)
        client = self.client(node, kind=violet.AsyncClient)
        asyncio.run(write())
        self.assertEqual(len({id_of(datagram)[:10] for datagram in node.udp.received[1:]}), 50)

    def test_a_call_that_interrupts_another_gets_its_own_stream(self) -> None:
        client = self.client(StreamNode(self))
        pool = client._stream_pool()
        self.assertEqual([pool.run(lambda _: client.set("k", LARGE)), pool.streams], [7, []])

    def test_an_interrupt_within_a_frame_ends_the_stream(self) -> None:
        node = StreamNode(self)
        client = self.client(node)
        with mock.patch.object(violet._Stream, "push_commands", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, client.set, "k", LARGE)
        self.assertEqual([client.set("k", LARGE), node.connections], [7, 2])


class Crowds(Case):
    def test_a_call_behind_a_waiting_one_waits_at_most_until_its_deadline(self) -> None:
        node, admission = StreamNode(self), violet._Admission()
        client, hasty = self.client(node), self.client(node, deadline=0.01)
        with mock.patch.object(violet, "_ADMISSION", admission), ThreadPoolExecutor(1) as pool:
            admission.last_turn.acquire()
            # As from a signal handler.
            self.assertEqual(client.set("k", "v"), 7)
            node.udp.received.clear()
            self.assertRaises(violet.TimedOut, pool.submit(hasty.set, "k", "v").result, 20)
            admission.last_turn.acquire()
            [error] = pool.submit(hasty.batch, [violet.Op.set("k", "v")]).result(20)
            self.assertEqual([type(error), node.udp.received], [violet.TimedOut, []])
            # The running calls need not end first.
            admission.threads.update(range(violet._UNPACED_CALLS_MAX))
            self.assertEqual(pool.submit(client.set, "k", "v").result(20), 7)
        self.assertEqual(len(admission.threads), violet._UNPACED_CALLS_MAX)

    def test_calls_line_up_once_they_outnumber_the_shared_sockets(self) -> None:
        admission, seen = violet._Admission(), []
        client = self.client(StreamNode(self))
        admission.threads.update(range(violet._SHARED_SLOTS))
        with (
            mock.patch.object(violet, "_ADMISSION", admission),
            mock.patch("time.sleep", lambda _: seen.append(admission.last_turn.locked())),
            ThreadPoolExecutor(1) as pool,
        ):
            self.assertEqual(pool.submit(client.set, "k", "v").result(20), 7)
        self.assertEqual([seen, admission.last_turn.locked()], [[True], False])

    def test_a_shared_slot_goes_to_the_oldest_waiting_call_of_any_lane(self) -> None:
        def wait(call: str, lane: int, meanwhile: Callable[[], None]) -> None:
            def time_left() -> float:
                while steps:
                    steps.pop()()
                return 0.0

            steps = [meanwhile]
            slots.wait(call, lane, b"", time_left)

        def free_one() -> None:
            slots.leave("holder")
            self.assertEqual([slots.take("new", 0, b""), slots.take("younger", 1, b"")], [False, False])
            self.assertTrue(slots.take("older", 2, b""))
            slots.leave("older")

        self.patch(_SHARED_SLOTS=1, _LANE_SLOTS=0)
        slots = violet._Slots()
        self.assertTrue(slots.take("holder", 0, b""))
        wait("older", 2, lambda: wait("younger", 1, free_one) or slots.leave("younger"))

    def test_the_calls_on_a_crowded_stream_rarely_poll(self) -> None:
        client = self.client(StreamNode(self))
        client.set("k", LARGE)
        [stream] = client._stream_pool().streams
        for users, deadline, timeout in [(32, math.inf, 0.05), (2_032, math.inf, 4), (2_032, -math.inf, 0.05)]:
            transfer = violet._BlockingTransfer(client, None, violet._Run([], violet._READS, 0, deadline), None)
            with mock.patch.object(stream, "users", [None] * users):
                self.assertEqual(transfer.sleep_time(stream), timeout)


class Keeping(Case):
    def test_a_stream_outlives_a_cancelled_call_and_discards_its_reply(self) -> None:
        node, arrived = quiet_node(self, 1)
        client = self.client(node, kind=violet.AsyncClient)
        with mock.patch.object(violet, "_STREAM_SILENCE_MAX", 600):
            asyncio.run(abandon_write(client, arrived))
            node.script = lambda _: b"".join(map(echo, node.frames))
            self.assertEqual([asyncio.run(client.set("k", LARGE, flags=2)), node.connections], [2, 1])

    def test_a_handshake_outlives_a_call_that_times_out(self) -> None:
        def expire(streams: violet._Streams, _: float) -> None:
            streams.call.deadline = 0

        node = StreamNode(self)
        client = self.client(node)
        with mock.patch.multiple(violet, _STREAM_SILENCE_MAX=600, _START_WITHIN=600):
            with mock.patch.multiple(violet._Streams, block=expire, poll=mock.Mock()):
                self.assertRaises(violet.TimedOut, client.set, "k", LARGE)
            self.assertEqual([client.set("k", LARGE), node.connections], [7, 1])

    def test_a_silent_or_clogged_stream_is_replaced(self) -> None:
        for limit in ("_STREAM_SILENCE_MAX", "_ABANDONED_REPLIES_MAX"):
            node, arrived = quiet_node(self, 1)
            client = self.client(node, kind=violet.AsyncClient)
            with mock.patch.multiple(violet, _ABANDONED_AGE_MAX=0, **{limit: 0}):
                asyncio.run(abandon_write(client, arrived))
            self.assertEqual(client._stream_pool().streams, [])

    def test_a_call_replaces_a_silent_stream_to_its_only_server(self) -> None:
        node, _ = quiet_node(self, 1)
        with mock.patch.multiple(violet, _STREAM_SILENCE_MAX=0.2, _START_WITHIN=600):
            self.assertEqual(self.client(node, waits=EAGER).set("k", LARGE, flags=2), 2)

    def test_a_kept_stream_that_closes_at_reuse_is_no_failure(self) -> None:
        node, other = StreamNode(self, lambda one: None if len(node.frames) == 2 else response(one)), StreamNode(self)
        client = self.client(node, other)
        client.set("k", LARGE)
        client._stream_pool().streams[0].progress_at -= 30
        with mock.patch.object(client, "_suspect", side_effect=AssertionError):
            self.assertEqual(client.set("k", LARGE), 7)
        self.assertEqual([node.frames[1].id, node.connections, other.connections], [node.frames[2].id, 2, 0])

    def test_a_refusal_ends_a_streamed_write_only_if_no_attempt_was_unanswered(self) -> None:
        lost, good = StreamNode(self, lambda _: None), StreamNode(self)
        for bad in (StreamNode(self, lambda frame: response(frame, 0x33)), StreamNode(self, hello=greeting(0x33))):
            self.assertRaises(violet.Refused, self.client(bad, good, client_key=KEY).set, "k", LARGE)
            client = self.client(lost, bad, good, waits=(20, 20, 0.001), client_key=KEY)
            self.assertEqual(client.set("k", LARGE), 7)
