"""Streams of violet.py after the client's clock has paused or jumped."""

import asyncio
import threading
import time
import types
from unittest import mock

from python_fakes import Frame, StreamNode, response
from test_python_lanes import KEYS, PROMPT, VALUE, Warm
from test_python_streams import LARGE
from test_violet import violet

TOO_LATE = 0x44


class Clocks(Warm):
    def setUp(self) -> None:
        super().setUp()
        self.client_offset = self.node_offset = 0.0
        clock = types.SimpleNamespace(perf_counter=lambda: time.perf_counter() + self.client_offset, sleep=time.sleep)
        clock.time = time.time
        self.patch(time=clock)

    def node(self) -> StreamNode:
        """A node that checks deadlines. Its clock moves only with `node_offset`."""

        def serve(connection: object) -> None:
            stream.greeted_at = self.node_offset
            StreamNode.serve(node, connection)

        def script(frame: Frame) -> bytes:
            is_late = frame.start_by_ms <= (self.node_offset - stream.greeted_at) * 1000
            return response(frame, TOO_LATE if is_late else 0)

        stream, node = threading.local(), StreamNode(self, script)
        node.serve = serve
        return node

    def test_a_pause_costs_one_new_stream(self) -> None:
        for seconds in (7, 3_600):
            client = self.warm(node := self.node())
            self.node_offset += seconds
            self.assertEqual(client.set_many(dict.fromkeys(KEYS, VALUE)), [7] * len(KEYS))
            self.assertEqual([client.set("k", LARGE), node.connections, client._silent], [7, 2, {}])

    def test_a_retry_avoids_the_other_old_streams(self) -> None:
        client = self.warm(node := self.node())
        pool = client._stream_pool()
        for _ in range(2):
            [*_, stream] = pool.run(lambda now: pool.prepare(client, client._servers[0], now) or pool.streams)
            while not stream.is_ready:
                violet._wait([stream.socket.fileno()], [], 20)
                stream.pump(violet.time.perf_counter(), reads=True)
        self.node_offset += 7
        self.assertEqual([client.set("k", LARGE), len(node.frames)], [7, 2])

    def test_writes_succeed_after_jumps_in_both_directions(self) -> None:
        async def write() -> None:
            for self.client_offset in (0, 1e9, 0, -30, 0):
                self.assertEqual([blocking.set("k", LARGE), await client.set("k", LARGE)], [7, 7])
                self.assertEqual(await client.set("k", LARGE), 7)

        blocking, client = self.client(self.node()), self.client(self.node(), kind=violet.AsyncClient)
        asyncio.run(write())

    def test_a_stream_is_renewed_while_the_clock_stands_still(self) -> None:
        self.patch(time=types.SimpleNamespace(perf_counter=lambda: 1.0, time=time.time))
        client = self.warm(self.node())
        self.node_offset += 7
        with mock.patch.object(violet._Streams, "back_off", side_effect=AssertionError):
            self.assertEqual(client.set("k", LARGE), 7)

    def test_a_node_that_sheds_gets_one_new_stream_per_call(self) -> None:
        self.patch(_STREAM_ATTEMPTS_MAX=4)
        node = StreamNode(self, lambda frame: response(frame, TOO_LATE))
        self.assertRaises(violet.Overloaded, self.warm(node, waits=PROMPT).set, "k", VALUE)
        self.assertEqual([len(node.frames), node.connections], [4, 2])

    def test_a_write_that_may_have_executed_gets_no_new_greeting(self) -> None:
        lost, late = StreamNode(self, lambda _: None), StreamNode(self, lambda frame: response(frame, TOO_LATE))
        self.patch(_STREAM_ATTEMPTS_MAX=2)
        with mock.patch.object(violet._Stream, "drain", side_effect=AssertionError):
            self.assertRaises(violet.TimedOut, self.client(lost, late, waits=PROMPT).set, "k", LARGE)
