"""First attempts, lanes and stream windows of violet.py, against scripted nodes on real sockets."""

import asyncio
import math
import os
import socket
import struct
import threading
from collections.abc import Awaitable, Callable, Iterable
from unittest import mock

from python_fakes import STORED, Frame, StreamNode, fields, greeting, response, succeed
from test_python_datagrams import piece
from test_python_streams import LARGE, Case
from test_violet import batch_reply, reply, violet

VALUE = bytes(4_000)
KEYS = [f"{number:040}" for number in range(100)]
# A long first timeout, and quick retries after a reply.
PROMPT = (20, *[0.001] * 12, 20)


class Warm(Case):
    def warm(self, *nodes: StreamNode, **options: object) -> violet.Client:
        """A client with a stream to the first node, which has forgotten the request that opened it."""
        client = self.client(*nodes, datagram_bytes=1_232, **options)
        script, nodes[0].script = nodes[0].script, response
        token = client.set("warm", LARGE)
        if isinstance(client, violet.AsyncClient):
            asyncio.run(token)
        nodes[0].script, nodes[0].frames = script, []
        return client


class FirstAttempts(Warm):
    def test_calls_that_succeed_at_once_need_no_retry_engine(self) -> None:
        node = StreamNode(self)
        client = self.warm(node)
        client._short_wait = 20
        with mock.patch.object(violet._Call, "__init__", side_effect=AssertionError):
            self.assertEqual([client.get("k"), client.set("k", "v"), client.set("k", VALUE)], [b"v", 7, 7])
            self.assertEqual(client.get_many(KEYS), [b"v"] * 100)
            self.assertEqual(client.batch([violet.Op.get("a"), violet.Op.set("b", VALUE)]), [b"v", 7])
        self.assertEqual([len(node.udp.received), len(node.frames), node.connections], [2, 103, 1])

    def test_concurrent_awaits_share_a_stream(self) -> None:
        async def read() -> list[bytes]:
            return await asyncio.gather(*map(client.get, KEYS))

        node = StreamNode(self)
        client = self.warm(node, kind=violet.AsyncClient)
        self.assertEqual([asyncio.run(read()), len(node.udp.received)], [[b"v"] * 100, violet._CROWD_CALLS])

    def test_a_read_starts_where_the_last_value_belonged(self) -> None:
        node = StreamNode(self, lambda frame: response(frame, value=VALUE if b"long" in frame.command else b""))
        node.udp.script = lambda one: [reply(one, value=STORED + (VALUE if b"long" in one else b""))]
        client = self.warm(node)
        client.get("short")
        self.assertEqual([client.get("long"), client.get_item("long").value, len(node.frames)], [VALUE, VALUE, 1])
        self.assertEqual([client.get("short"), len(node.frames)], [b"", 1])
        for key in KEYS * 2:
            client.get(key)
        self.assertEqual([client.get("long"), len(node.frames)], [VALUE, 2 + violet._GUESSES_MAX])

    def test_the_table_of_lengths_is_limited(self) -> None:
        lengths = violet._Lengths()
        for number in range(violet._KNOWN_LENGTHS_MAX + 1):
            lengths.record(b"%d" % number, 2_000)
            lengths.record(b"short %d" % number, 0)
        self.assertEqual([len(lengths.known), len(lengths.short)], [1, 1])

    def test_unanswered_writes_move_to_another_stream_with_their_ids(self) -> None:
        bad = StreamNode(self, lambda one: None if bad.frames[9:] else b"" if bad.frames[4:] else response(one))
        client = self.warm(bad, good := StreamNode(self))
        bad.hello = None
        self.assertEqual(client.set_many(dict.fromkeys(KEYS[:10], VALUE)), [7] * 10)
        self.assertEqual([frame[::2] for frame in good.frames], [frame[::2] for frame in bad.frames[4:]])
        self.assertEqual(bad.udp.received + good.udp.received, [])

    def test_a_write_that_will_be_retried_is_not_acknowledged(self) -> None:
        node = StreamNode(self, lambda frame: response(frame, 3 if len(node.frames) == 1 else 0))
        client = self.warm(node, waits=PROMPT)
        client.set_many(dict.fromkeys("abc", VALUE))
        client.set("d", VALUE)
        ids = [struct.unpack(">10sIH", frame.id) for frame in node.frames]
        self.assertEqual([id[1:] for id in ids], [(2, 0), (3, 1), (4, 2), (2, 0), (5, 0)])
        self.assertEqual(len({id[0] for id in ids}), 1)

    def test_a_write_that_is_always_shed_is_overloaded(self) -> None:
        self.patch(_STREAM_ATTEMPTS_MAX=3)
        node = StreamNode(self, lambda frame: response(frame, 0x44))
        self.assertRaises(violet.Overloaded, self.warm(node, waits=PROMPT).set, "k", VALUE)
        self.assertEqual(len(node.frames), 3)

    def test_writes_of_one_key_keep_their_order_through_a_retry(self) -> None:
        node = StreamNode(self, lambda frame: response(frame, 3 if len(node.frames) == 1 else 0))
        self.warm(node, waits=PROMPT).set_many([("k", VALUE + b"1"), ("k", VALUE + b"2")])
        self.assertEqual(b"".join(frame.command[-1:] for frame in node.frames), b"112")

    def test_a_forked_process_opens_its_own_stream(self) -> None:
        client = self.warm(node := StreamNode(self))
        with mock.patch.object(os, "getpid", return_value=0):
            self.assertEqual([client.set("k", VALUE), node.connections], [7, 2])

    def test_a_stopped_loop_holds_up_no_other(self) -> None:
        node = StreamNode(self, lambda frame: b"" if b"held" in frame.command else response(frame))
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)
        client = self.warm(node, kind=violet.AsyncClient)
        task = loop.create_task(client.set("held", VALUE))
        loop.run_until_complete(asyncio.sleep(0))
        with mock.patch.object(violet._Streams, "retry_all", side_effect=AssertionError):
            self.assertEqual(asyncio.run(client.set("k", VALUE)), 7)
        task.cancel()
        loop.run_until_complete(asyncio.wait([task]))


class Fallbacks(Warm):
    def test_datagrams_serve_while_streams_are_silent_closed_full_or_limited(self) -> None:
        self.patch(_STREAM_GRACE=0.001)
        for hello in (b"", None, greeting(3), greeting(limit=1_000)):
            node = StreamNode(self, hello=hello)
            client = self.client(node, datagram_bytes=1_232)
            self.assertEqual([client.set("k", VALUE) for _ in range(3)], [7] * 3)
            self.assertEqual([node.frames, client._silent], [[], {}])
            self.assertEqual(client.get_many(KEYS), [b"v"] * 100)

    def test_reads_return_to_datagrams(self) -> None:
        for script in (lambda _: None, lambda frame: response(frame, 5)):
            client = self.warm(node := StreamNode(self, script))
            node.hello = None
            self.assertEqual(client.get_many([*KEYS, "short"]), [b"v"] * 101)

    def test_a_read_that_loses_a_piece_moves_to_a_stream(self) -> None:
        def script(request: bytes) -> list[bytes]:
            first = piece(reply(request, value=VALUE), 0, 1_000)
            return [batch_reply(request.replace(b"VRead", b"VBtch"), [(0x80, first)])]

        node = StreamNode(self, lambda frame: response(frame, value=VALUE))
        node.udp.script = script
        self.assertEqual([self.client(node, datagram_bytes=1_232).get("k"), len(node.udp.received)], [VALUE, 1])

    def test_a_read_whose_datagrams_vanish_moves_to_a_stream(self) -> None:
        node = StreamNode(self)
        node.udp.script = lambda _: []
        self.assertEqual(self.client(node, waits=(0.001, 0.001, 20)).get(KEYS[0]), b"v")

    def test_a_write_on_a_forgotten_connection_gets_a_new_one(self) -> None:
        self.patch(_STREAM_TRANSFER_WAIT_MIN=0, _STREAM_SILENCE_MAX=600, _START_WITHIN=600)
        node = StreamNode(self, lambda frame: response(frame) if node.frames[1:] else b"")
        self.assertEqual(self.warm(node, waits=(0.001, 20)).set("k", VALUE), 7)
        self.assertEqual([node.frames[0].id, node.connections], [node.frames[1].id, 2])

    def test_writes_avoid_streams_that_carry_only_their_handshake(self) -> None:
        client = self.warm(StreamNode(self, lambda _: b""), waits=(0.001, 20))
        client._stream_pool().streams[0].is_proven = False
        self.patch(_STREAM_TRANSFER_WAIT_MIN=0, _STREAM_RETRY_INTERVAL=600, _STREAM_GRACE=0)
        self.assertEqual(client.get_many(KEYS), [b"v"] * 100)
        client._stream_pool().streams[0].error = EOFError()
        with mock.patch.object(violet, "_connect", side_effect=AssertionError):
            self.assertEqual(client.set("k", VALUE), 7)

    def test_a_full_node_extends_the_patience_for_a_while(self) -> None:
        client = self.client(StreamNode(self), waits=None)
        call = violet._Call(client, client._take_channel(), [], violet._READS, 0)
        self.addCleanup(call.channel.close)
        streams = call.use_streams()
        for seconds in (1, violet._STREAM_FULL_WAIT_MAX):
            stream = streams.join(streams.pool.connect(client, client._servers[0], 0))
            streams.on_broken(stream, violet.Refused("", violet.Status.OVERLOAD), streams.created_at + seconds)
            self.assertEqual(call.answered_at, streams.created_at + 1)

    def test_segments_fit_any_path_off_loopback(self) -> None:
        server = self.client(StreamNode(self))._servers[0]
        with violet._connect(server._replace(is_loopback=False)) as tcp:
            self.assertLessEqual(tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG), violet._SEGMENT_BYTES_MAX)


class Lanes(Warm):
    def check(self, slow: Callable[[violet.AsyncClient], Iterable[Awaitable]], *quick: Callable) -> None:
        """The quick calls must end while the node answers nothing with the word "slow"."""

        def on_frame(frame: Frame) -> bytes | None:
            return None if b"slow" in frame.command and ended.wait() else response(frame)

        async def run() -> None:
            tasks = [*map(asyncio.ensure_future, slow(client))]
            await asyncio.sleep(0)
            for call in quick:
                self.assertTrue(await asyncio.wait_for(call(client), 15))
            self.assertTrue(all([task.cancel() for task in tasks]))

        self.patch(_ASYNC_CALLS_MAX=8)
        node, ended = StreamNode(self, on_frame), threading.Event()
        node.udp.script = lambda one: [] if b"slow" in fields(one)[3] else succeed(one)
        self.addCleanup(ended.set)
        client = self.warm(node, kind=violet.AsyncClient)
        asyncio.run(run())

    def test_reads_do_not_wait_for_writes(self) -> None:
        self.check(
            lambda client: [client.set(f"slow{n}", VALUE * (n % 2)) for n in range(40)],
            lambda client: client.get("k"),
            lambda client: client.get_many(KEYS),
        )

    def test_a_key_that_was_short_does_not_wait_for_keys_of_unknown_length(self) -> None:
        def slow(client: violet.AsyncClient) -> list[Awaitable]:
            client._lengths.record_short(b"k")
            client._link.streams_from = math.inf
            return [client.get("slow") for _ in range(40)]

        self.check(slow, lambda client: client.get("k"))

    def test_short_reads_that_keep_coming_do_not_hold_up_a_queued_one(self) -> None:
        async def read_short() -> None:
            for _ in range(20):
                await client.get("short")

        async def run() -> None:
            await asyncio.gather(read_short(), read_short(), read_short(), client.get("queued"))

        self.patch(_ASYNC_CALLS_MAX=1)
        client = self.client(node := StreamNode(self), kind=violet.AsyncClient)
        client._lengths.record_short(b"short")
        asyncio.run(run())
        self.assertLess([b"queued" in datagram for datagram in node.udp.received].index(True), 10)

    def test_other_keys_do_not_wait_for_a_hot_one(self) -> None:
        self.check(lambda client: [client.increment("slow") for _ in range(200)], lambda client: client.set("k", "v"))

    def test_shorter_calls_do_not_wait_for_bulk(self) -> None:
        self.check(
            lambda client: [client.set("slow", VALUE * 20), client.get_many(["slow"] * 1_000)],
            lambda client: client.set("k", VALUE),
            lambda client: client.get_many(KEYS),
        )

    def test_queued_reads_whose_stream_ends_before_they_leave_still_run(self) -> None:
        async def read() -> list[bytes]:
            tasks = asyncio.gather(*map(client.get, KEYS))
            await asyncio.sleep(0)
            client._per_thread.engines.running[violet._SMALL_READS].transfers[0].end(violet.time.perf_counter())
            return await asyncio.wait_for(tasks, 15)

        self.patch(_ASYNC_CALLS_MAX=8)
        client = self.warm(StreamNode(self), kind=violet.AsyncClient)
        self.assertEqual(asyncio.run(read()), [b"v"] * 100)

    def test_a_queued_call_ends_at_its_deadline(self) -> None:
        self.patch(_ASYNC_CALLS_MAX=0)
        client = self.client(StreamNode(self), kind=violet.AsyncClient, deadline=0.001)
        self.assertRaisesRegex(violet.TimedOut, "deadline", asyncio.run, client.get("k"))


class Windows(Case):
    def setUp(self) -> None:
        tcp = mock.Mock(send=len, recv=lambda _: greeting())
        with mock.patch.object(violet, "_connect", return_value=tcp):
            client = violet.Client("127.0.0.1:1")
            self.stream = violet._Stream(client, client._servers[0], 0)
        for _ in range(2):
            self.stream.pump(0, reads=True)
        self.stream.greeted_at = 0

    def submit(self, count: int, weight: int, deadline: float = math.inf) -> violet._Run:
        run = violet._Run([violet.Op.get("k")._value] * count, violet._READS, weight, deadline)
        self.stream.submit(run, mock.Mock(is_cancelled=lambda _: False))
        return run

    def answer(self, count: int, now: float) -> None:
        self.stream.socket.recv = lambda _: response(Frame(violet._STREAM_READ_ID, 0, b"\0")) * count
        self.stream.pump(now, reads=True)

    def test_hits_and_misses_can_be_split_anywhere(self) -> None:
        codes, read = [0, 0, 1, 0, 0, 0], Frame(violet._STREAM_READ_ID, 0, b"\0")
        data = b"".join(response(read, code, b"%d" % place) for place, code in enumerate(codes))
        for at in range(1, len(data)):
            run = self.submit(len(codes), 1)
            self.stream.socket.recv = mock.Mock(side_effect=[data[:at], data[at:]])
            for reads in (False, True, True):
                self.stream.pump(0, reads)
            self.assertEqual([run.codes, run.values], [codes, [STORED + b"%d" % place for place in range(6)]])
            self.assertEqual([self.stream.window_bytes, run.user.on_run.call_count], [0, 1])

    def test_a_run_close_to_its_deadline_yields_to_newer_ones_but_is_sent(self) -> None:
        runs = [self.submit(1, 1, deadline) for deadline in (5, 0.5, 5)]
        self.stream.pump(0, reads=False)
        self.assertEqual(list(self.stream.attempts), [runs[0], runs[2], runs[1]])

    def test_requests_are_limited(self) -> None:
        run = self.submit(violet._STREAM_REQUESTS_MAX + 1, 1)
        self.stream.pump(0, reads=False)
        self.assertEqual(len(run.ids), violet._STREAM_REQUESTS_MAX)

    def test_calls_take_turns_in_a_window_that_grows_to_its_limit(self) -> None:
        runs = [self.submit(1_000, violet._TURN_BYTES) for _ in range(2)]
        self.stream.pump(0, reads=False)
        self.assertEqual(self.stream.window_bytes, violet._FIRST_STREAM_WINDOW_BYTES)
        for _ in range(6):
            self.answer(len(self.stream.attempts), 0)
        self.assertEqual([self.stream.window_bytes, len(runs[0].ids)], [violet._STREAM_WINDOW_BYTES, len(runs[1].ids)])

    def test_slow_replies_narrow_the_window_and_only_expired_requests_stay_unsent(self) -> None:
        run, late = self.submit(1_000, violet._TURN_BYTES), 2 * violet._STREAM_DELAY_MAX
        self.stream.window_bytes_max = violet._STREAM_WINDOW_BYTES
        self.stream.pump(0, reads=False)
        self.stream.timed_at = None
        self.answer(60, late)
        self.assertEqual(len(self.stream.attempts), 4)
        run.withdraw()
        self.stream.window_bytes_max *= 2
        runs = [self.submit(1, 1, late + left) for left in (0, 0.5)]
        self.stream.pump(late, reads=False)
        self.assertEqual([len(one.ids) for one in runs], [0, 1])
