"""Streams, interrupts and asyncio in violet.py, against scripted nodes on real sockets."""

import asyncio
import inspect
import math
import signal
import threading
import unittest
from unittest import mock

from python_fakes import StreamNode, fields, greeting, response, without_pieces
from test_violet import PATIENT, violet

LARGE = bytes(59_001)
# Too long for pieces, but not for IP fragments.
MEDIUM = bytes(16_385)
# Quick retries with a long patience.
EAGER = (0.001,) * 12 + PATIENT


class Case(unittest.TestCase):
    def setUp(self) -> None:
        # The delays of a busy host must not change the transport.
        self.patch(_STREAM_GRACE=20, _STREAM_GRACE_SHARE=0.5, _STREAM_OPEN_WAIT=20, _LOCAL_RTT_MAX=60)

    def patch(self, **constants: float) -> None:
        patch = mock.patch.multiple(violet, **constants)
        patch.start()
        self.addCleanup(patch.stop)

    def client(self, *nodes, waits=PATIENT, kind=violet.Client, **options):
        """Returns a client that tries the nodes in this order."""
        client = kind([node.address for node in nodes], waits, **options)
        client._turns = lambda: client._servers
        self.addCleanup(client._close)
        return client


class Streams(Case):
    def test_only_what_exceeds_a_datagram_is_streamed(self):
        node = StreamNode(self)
        self.client(node).set("k", bytes(8_000))
        self.assertEqual(node.connections, 0)
        client = self.client(node, datagram_bytes=1_232)
        for length in [*range(1_090, 1_120), 16_384, 16_385]:
            client.set("k", bytes(length))
        self.assertIn(max(map(len, node.udp.received[1:])) + violet._SEAL_BYTES, range(1_228, 1_233))
        self.assertEqual([len(node.udp.received[1:]), len(node.frames), node.connections], [17, 15, 1])
        client._stream_pool().streams[0].progress_at -= violet._STREAM_IDLE_MAX
        client.set("k", LARGE)
        self.assertEqual(node.connections, 2)

    def test_a_write_whose_pieces_are_rejected_takes_a_stream(self):
        node = StreamNode(self)
        node.udp.script = without_pieces
        client = self.client(node, datagram_bytes=1_232)
        client._link.streams_from = math.inf
        for _ in range(2):
            self.assertEqual(client.set_many({"a": "", "b": "", "c": bytes(3_000)}), [7] * 3)
        self.assertEqual([fields(datagram)[1] for datagram in node.udp.received], [0x2E] * 3 + [0x29] * 2)
        self.assertEqual(len(node.frames), 2)

    def test_writes_are_pipelined(self):
        node = StreamNode(self, lambda _: b"" if len(node.frames) % 64 else b"".join(map(response, node.frames[-64:])))
        values = {str(number): bytes(2_000) for number in range(640)}
        self.assertEqual(self.client(node, datagram_bytes=1_232).set_many(values), [7] * 640)

    def test_a_value_above_the_greetings_limit_stops_the_whole_call(self):
        node = StreamNode(self, hello=greeting(limit=59_000))
        self.assertRaisesRegex(violet.LengthError, "at most 59000", self.client(node).set_many, {"a": "", "b": LARGE})
        self.assertEqual(node.frames + node.udp.received, [])

    def test_a_node_without_streams_gets_datagrams(self):
        node = StreamNode(self, hello=None)
        client = self.client(node, datagram_bytes=1_232)
        self.assertEqual([client.set("k", LARGE[1:]), client.set("k", LARGE[1:]), node.connections], [7, 7, 1])

    def test_a_close_before_the_greeting_is_retried_and_named(self) -> None:
        def accept_now(streams: violet._Streams, *arguments: object) -> None:
            on_broken(streams, *arguments)
            causes.append(streams.call.cause())
            node.hello = greeting()

        node, causes, on_broken = StreamNode(self, hello=None), [], violet._Streams.on_broken
        with mock.patch.object(violet._Streams, "on_broken", accept_now):
            self.assertEqual(self.client(node, waits=EAGER).set("k", LARGE), 7)
        self.assertIn("closed the connection", causes[0])

    def test_silent_tcp_ports_cause_a_fallback(self):
        nodes = [StreamNode(self, hello=b"") for _ in range(violet._STREAMS_MAX + 1)]
        with mock.patch.object(violet, "_STREAM_OPEN_WAIT", 0.1):
            self.assertEqual(self.client(*nodes, waits=EAGER, datagram_bytes=512).set("k", MEDIUM), 7)
        self.assertEqual(nodes[-1].connections, 0)

    def test_a_broken_or_garbled_stream_is_retried_with_the_same_id(self):
        for answer in (None, b"\xff" * 30):
            bad, good = StreamNode(self, lambda _, answer=answer: answer), StreamNode(self)
            self.assertEqual(self.client(bad, good).set("k", LARGE), 7)
            self.assertEqual(bad.frames[0].id, good.frames[0].id)
            self.assertLessEqual(good.frames[0].start_by_ms, 5_000)

    def test_a_stalled_stream_is_hedged_and_its_late_reply_counts(self):
        both_have_it = threading.Barrier(2, timeout=20)

        def script(frame):
            return response(frame) if both_have_it.wait() == 0 else b""

        self.assertEqual(
            self.client(StreamNode(self, script), StreamNode(self, script), waits=EAGER).set("k", LARGE), 7
        )

    def test_a_write_that_may_have_executed_is_neither_retried_late_nor_as_a_datagram(self):
        bad, good = StreamNode(self, lambda _: None), StreamNode(self)
        with mock.patch.object(violet, "_START_WITHIN", 1e-6):
            self.assertRaises(violet.TimedOut, self.client(bad, good, datagram_bytes=512).set, "k", MEDIUM)
        self.assertEqual(good.frames + good.udp.received + bad.udp.received, [])

    def test_a_slow_upload_gets_one_attempt_with_a_later_deadline(self):
        node = StreamNode(self, lambda frame: None if node.frames[1:] else response(frame, 0x44))
        self.patch(_START_WITHIN=1e-6)
        client = self.client(node, StreamNode(self))
        self.assertRaisesRegex(violet.TimedOut, "no further attempt", client.set, "k", LARGE)
        self.assertEqual([frame.start_by_ms > 100_000 for frame in node.frames], [False, True])

    def test_attempts_are_limited(self):
        node = StreamNode(self, lambda frame: response(frame, 3))
        # With shorter waits, a busy host can time out an attempt before the node answers.
        client = self.client(node, waits=(0.1,) * 12 + PATIENT)
        self.assertRaisesRegex(violet.TimedOut, "overloaded", client.set, "k", LARGE)
        self.assertEqual(len(node.frames), violet._STREAM_ATTEMPTS_MAX)

    def test_a_refused_stream_names_the_cause(self):
        for code, cause in [(0x31, "client key is required"), (0x33, "allow-clients")]:
            client = self.client(StreamNode(self, hello=greeting(code)))
            self.assertRaisesRegex(violet.Refused, cause, client.set, "k", LARGE)


class Interrupts(Case):
    def silent_node(self, on_request):
        node = StreamNode(self)
        node.script = node.udp.script = lambda _: on_request() or b""
        return node

    def test_close_ends_a_call(self):
        clients = []
        for value in ("small", LARGE):
            clients.append(self.client(self.silent_node(lambda: clients[-1].close())))
            self.assertRaises(violet.Closed, clients[-1].set, "k", value)
            self.assertEqual(clients[-1]._idle, [])

    def test_an_exception_from_a_signal_handler_ends_a_call(self):
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.SIG_DFL)
        node = self.silent_node(lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1))
        client = self.client(node)
        for error in (KeyboardInterrupt, TimeoutError):
            signal.signal(signal.SIGUSR1, mock.Mock(side_effect=error))
            for value in ("small", LARGE):
                self.assertRaises(error, client.set, "k", value)
        node.script = response
        self.assertEqual(client.set("k", LARGE), 7)


class Asyncio(Case):
    def test_all_forms_of_an_operation_take_the_same_arguments(self):
        def defaults(method):
            parameters = inspect.signature(method).parameters.values()
            return [(one.name, one.kind, one.default) for one in parameters if one.name != "self"]

        for source, copy in [(violet.Client, violet.AsyncClient), (violet.Op, violet.Client)]:
            for name in [name for name in vars(source) if not name.startswith("_")]:
                self.assertEqual(defaults(getattr(source, name)), defaults(getattr(copy, name)), name)

    def test_calls_share_a_socket_and_start_no_thread(self):
        async def read():
            return await asyncio.gather(*(client.get("k") for _ in range(200)))

        client = self.client(StreamNode(self), kind=violet.AsyncClient)
        with mock.patch.object(threading.Thread, "start", side_effect=AssertionError):
            self.assertEqual([asyncio.run(read()), asyncio.run(read())], [[b"v"] * 200] * 2)
        self.assertEqual(len(client._idle), 1)

    def test_cancellation_and_close_end_running_and_waiting_calls(self):
        async def run():
            tasks = [asyncio.ensure_future(client.set("k", value)) for value in [LARGE] * 2 + [""] * 198]
            await asyncio.sleep(0)
            for task in tasks[::2]:
                task.cancel()
            await client.close()
            return await asyncio.gather(*tasks, return_exceptions=True)

        node = StreamNode(self, hello=b"")
        node.udp.script = lambda _: []
        client = self.client(node, kind=violet.AsyncClient)
        self.assertEqual([type(error) for error in asyncio.run(run())], [asyncio.CancelledError, violet.Closed] * 100)
        self.assertEqual(
            (client._idle, client._stream_pool().streams, client._per_thread.engines.running), ([], [], {})
        )
