"""Abandoned calls, silent streams, outages, expired lookups and platform differences in violet.py."""

import asyncio
import errno
import math
import random
import socket
import struct
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from python_fakes import Frame, Network, StreamNode, greeting, response, succeed
from test_python_datagrams import ONE, THREE
from test_python_lanes import VALUE, Warm
from test_python_sharing import abandon_write, quiet_node
from test_python_streams import LARGE
from test_violet import KEY, id_of, resolving, violet


class Uploads(unittest.TestCase):
    """A stream whose socket takes `room` more bytes."""

    def setUp(self) -> None:
        self.client, self.pool = violet.Client(ONE), violet._StreamPool()
        self.stream = self.open()

    def open(self) -> violet._Stream:
        self.room = 4
        with mock.patch.object(violet, "_connect", return_value=mock.Mock(send=self.send, recv=lambda _: greeting())):
            stream = self.pool.connect(self.client, self.client._servers[0], 0)
        stream.pump(0, reads=True)
        stream.lane, stream.socket.recv = violet._WRITES, mock.Mock(side_effect=BlockingIOError)
        return stream

    def send(self, data: bytes) -> int:
        count = min(len(data), self.room)
        if not count:
            raise BlockingIOError
        self.room -= count
        return count

    def upload(self, room: int) -> list[violet._Run]:
        """Starts three writes with frames of 1,000 bytes."""
        runs = [violet._Run([b"\1" * 960], violet._WRITES, 960, math.inf) for _ in range(3)]
        for run in runs:
            self.stream.submit(run, mock.Mock(is_cancelled=lambda _: False))
        self.room = room
        self.stream.pump(0, reads=False)
        return runs

    def test_the_output_is_cut_at_an_abandoned_write(self) -> None:
        ways = [("is_abandoned", True), ("deadline", 0), ("user", mock.Mock(is_cancelled=lambda _: True))]
        cases = [(500, None, 1_000, False), (500, KEY, 1_000, True), (1_500, None, 1_500, True)]
        for way in ways:
            for room, key, sent_bytes, drains in [*cases, (2_000, KEY, 3_000, False)]:
                stream = self.stream = self.open()
                stream.client_key = key
                runs = self.upload(room)
                setattr(runs[1], *way)
                self.room = 9_000
                stream.pump(0, reads=False)
                self.assertEqual([stream.sent_bytes - 4, stream.is_draining, stream.error], [sent_bytes, drains, None])
                is_cut = sent_bytes < 3_000
                self.assertEqual([not runs[2].ids, runs[2].user.on_run.called], [is_cut, is_cut])

    def test_a_draining_stream_is_reset_after_its_last_live_reply(self) -> None:
        live, abandoned, _ = self.upload(1_500)
        abandoned.is_abandoned, tcp = True, self.stream.socket
        self.stream.pump(0, reads=False)
        self.pool.trim(0)
        tcp.recv = lambda _: response(Frame(live.ids[0], 0, b"\1"))
        self.stream.pump(0, reads=True)
        self.pool.trim(0)
        self.assertEqual([live.codes, self.pool.streams, tcp.setsockopt.call_args[0][1]], [[0], [], socket.SO_LINGER])

    def test_draining_streams_are_limited(self) -> None:
        for _ in range(violet._DRAINING_STREAMS_MAX + 1):
            self.upload(3_000)
            self.stream.drain(0)
            self.stream = self.open()
        self.pool.trim(0)
        self.assertEqual(sum(stream.is_draining for stream in self.pool.streams), violet._DRAINING_STREAMS_MAX)

    def test_an_upload_is_silent_only_once_its_send_queue_stops_shrinking(self) -> None:
        idle, self.stream.is_proven = self.open(), True
        self.upload(3_000)
        for now, queued_bytes, is_silent in [(2, 2_000, False), (4, 1_000, False), (6, 1_000, True)]:
            with mock.patch.object(violet, "_unacknowledged_bytes", return_value=queued_bytes):
                self.stream.check_stall(now, 0.1, 1)
            self.assertEqual([self.stream.is_draining, idle.is_spent(now)], [is_silent] * 2)

    def test_a_refused_handshake_that_looks_unfinished_ends_the_stream(self) -> None:
        tcp = mock.Mock(send=mock.Mock(side_effect=OSError(errno.ENOTCONN, "not connected")), getsockopt=lambda *_: 0)
        with mock.patch.object(violet, "_connect", return_value=tcp):
            stream = self.pool.connect(self.client, self.client._servers[0], 0)
        self.assertIsNone(stream.error)
        tcp.getsockopt = lambda *_: errno.ECONNREFUSED
        stream.pump(0, reads=True)
        self.assertIsInstance(stream.error, ConnectionRefusedError)

    def test_segments_are_limited_again_after_the_handshake(self) -> None:
        self.client._list([self.client._servers[0]._replace(is_loopback=False)])
        self.open().socket.setsockopt.assert_called_with(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1_220)


class Abandonment(Warm):
    def test_the_next_write_of_a_key_retires_its_abandoned_write(self) -> None:
        node, arrived = quiet_node(self, 1)
        client = self.client(node, kind=violet.AsyncClient)
        asyncio.run(abandon_write(client, arrived))
        asyncio.run(client.remove("k"))
        session, sequence, _ = struct.unpack(">10sIH", node.frames[0].id)
        # Strict mode ignores a session below number 16.
        self.assertLess(sequence + 1, 16)
        self.assertEqual(id_of(node.udp.received[0]), struct.pack(">10sIH", session, 16, 0))

    def test_an_abandoned_write_never_makes_its_session_repeat_a_number(self) -> None:
        sessions, session = violet._Sessions(), violet._Session()
        session.reserve(100)
        sessions.put(session, [b"k"])
        self.assertEqual(sessions.take([b"k"]).reserve(1), 100)

    def test_an_idle_session_is_renewed(self) -> None:
        session = violet._Session()
        session.reserve(1)
        prefix = session.prefix
        self.assertEqual((session.reserve(1), session.prefix), (1, prefix))
        session.used_at -= violet._SESSION_IDLE_MAX
        session.reserve(1)
        self.assertNotEqual(session.prefix, prefix)

    def test_later_commands_do_not_acknowledge_one_that_is_retried(self) -> None:
        self.patch(_STREAM_REQUESTS_MAX=3)
        node = StreamNode(self, lambda frame: response(frame, 3 if len(node.frames) == 1 else 0))
        self.warm(node, waits=(20, 0.001, 20)).set_many(dict.fromkeys("abcdef", VALUE))
        ids = [struct.unpack(">10xIH", frame.id) for frame in node.frames]
        self.assertEqual([len(set(ids)), {sequence - lag for sequence, lag in ids}], [6, {ids[0][0]}])

    def test_sessions_are_limited(self) -> None:
        sessions = violet._Sessions()
        for number in range(violet._ABANDONED_KEYS_MAX + 1):
            sessions.put(violet._Session(), [b"%d" % number])
        limits = [violet._SPARE_SESSIONS_MAX, violet._ABANDONED_SESSIONS_MAX, 1]
        self.assertEqual([len(sessions.spare), len(sessions.kept), len(sessions.abandoned)], limits)

    def test_a_crowd_of_tasks_shares_the_session_of_its_stream(self) -> None:
        async def write() -> None:
            await asyncio.gather(*(client.set(str(number), VALUE) for number in range(30)))

        self.patch(_ASYNC_CALLS_MAX=8)
        client = self.warm(node := StreamNode(self), kind=violet.AsyncClient)
        asyncio.run(write())
        self.assertEqual(len({frame.id[:10] for frame in node.frames}), 9)

    def test_a_crowd_of_tasks_leaves_no_key_counted(self) -> None:
        async def write() -> None:
            await asyncio.gather(*(client.set(str(number), VALUE) for number in range(30)))
            self.assertEqual(client._per_thread.engines.writes, {})

        self.patch(_ASYNC_CALLS_MAX=8)
        client = self.warm(StreamNode(self), kind=violet.AsyncClient)
        asyncio.run(write())

    def test_a_thread_that_stalls_with_the_lock_holds_no_call_past_its_deadline(self) -> None:
        client = self.warm(StreamNode(self))
        client._deadline = 0.01
        with ThreadPoolExecutor(1) as threads, client._stream_pool().lock:
            self.assertRaises(violet.TimedOut, threads.submit(client.set, "k", LARGE).result, 20)
        client._deadline = math.inf
        self.assertEqual(client.set("k", LARGE), 7)

    def test_a_silent_stream_is_replaced_for_a_long_write(self) -> None:
        self.patch(_STREAM_TRANSFER_WAIT_MIN=0, _STREAM_SILENCE_MAX=600, _START_WITHIN=600)
        node = StreamNode(self, lambda frame: response(frame) if node.frames[1:] else b"")
        client = self.warm(node)
        client._waits = (0.001, 20)
        with self.assertLogs("violet") as logs:
            self.assertEqual(client.set("secret", LARGE), 7)
        self.assertEqual([node.frames[0][::2], node.connections], [node.frames[1][::2], 2])
        self.assertIn(f"INFO:violet:stream to {client.servers[0]} is silent; replacing it", logs.output)
        self.assertNotIn("secret", str(logs.output))


class Descriptors(Warm):
    def fill(self, client: violet.Client, lane: int) -> int:
        return sum(client._resources().slots.take(object(), lane, b"") for _ in range(100))

    def test_each_lane_has_slots_of_its_own(self) -> None:
        client = violet.Client(ONE)
        self.assertEqual([self.fill(client, lane) for lane in (0, 1, 1)], [violet._SHARED_SLOTS, violet._LANE_SLOTS, 0])

    def test_a_call_without_a_socket_takes_a_stream_or_waits_until_its_deadline(self) -> None:
        client = self.warm(node := StreamNode(self))
        self.fill(client, violet._SMALL_WRITES)
        self.assertEqual([client.set("k", "v"), len(node.frames)], [7, 1])
        client._deadline = 0.01
        self.assertRaisesRegex(violet.TimedOut, "all sockets", client.put, "k", "v")
        self.assertRaisesRegex(violet.SomeFailed, "all sockets", client.put_many, {"k": "v"})
        self.assertEqual([node.udp.received, client._resources().slots.waiters], [[], {}])

    def test_many_threads_take_turns_with_few_sockets(self) -> None:
        self.patch(_SHARED_SLOTS=2, _LANE_SLOTS=1)
        client = self.client(StreamNode(self))
        with ThreadPoolExecutor(20) as threads:
            self.assertEqual(list(threads.map(client.remove, "k" * 200)), [True] * 200)
        self.assertLessEqual(len(client._idle), 2)

    def test_a_lack_of_descriptors_is_a_violet_error(self) -> None:
        with mock.patch("socket.socket", side_effect=OSError(errno.EMFILE, "too many")):
            for kind in (violet.VioletError, OSError):
                self.assertRaises(kind, violet.Client(ONE).get, "k")


class Outages(unittest.TestCase):
    def test_calls_fail_unsent_until_a_probe_is_answered(self) -> None:
        network, client = Network(self, {}), violet.Client(THREE, deadline=0.5, fail_fast=True)
        violet._EVENTS.clear()
        with self.assertLogs("violet") as logs:
            self.assertRaisesRegex(violet.TimedOut, "deadline", client.get, "k")
            network.sent.clear()
            for _ in range(100):
                self.assertRaisesRegex(violet.TimedOut, "all servers are down", client.set, "k", "v")
            self.assertRaisesRegex(violet.SomeFailed, "all servers are down", client.get_many, ["k"])
            self.assertLess(network.now, 0.56)
            self.assertEqual([sent.command for sent in network.sent], [violet._IS_ALIVE] * 3)
            network.nodes[2], network.now = succeed, 100
            self.assertEqual(client.get("k"), b"v")
        self.assertEqual([line.split()[-1] for line in logs.output], ["suspected"] * 3 + ["refused", "fast", "fast"])

    def test_by_default_every_call_waits(self) -> None:
        _, client = Network(self, {}), violet.Client(THREE, deadline=0.5)
        for _ in range(3):
            self.assertRaisesRegex(violet.TimedOut, "deadline", client.get, "k")

    def test_a_missed_deadline_names_the_server(self) -> None:
        _, client = Network(self, {}), violet.Client(ONE, deadline=0.5)
        message = f"no reply from {client.servers[0]} within the deadline of 0.5 s"
        self.assertRaisesRegex(violet.TimedOut, message, client.set, "k", "v")
        self.assertRaisesRegex(violet.SomeFailed, message, client.get_many, ["a", "b"])

    def test_a_key_that_times_out_on_live_servers_is_no_outage(self) -> None:
        Network(self, {1: lambda request: [] if b"stuck" in request else succeed(request)})
        client = violet.Client(ONE, deadline=0.5, fail_fast=True)
        for _ in range(5):
            self.assertRaisesRegex(violet.TimedOut, "deadline", client.get, "stuck")
            self.assertEqual(client.get("k"), b"v")

    def test_probes_are_limited_and_rotate(self) -> None:
        network = Network(self, {})
        client = violet.Client([("127.0.0.1", port) for port in range(1, 17)], deadline=0.5, fail_fast=True)
        for _ in range(6):
            self.assertRaises(violet.TimedOut, client.get, "k")
        network.sent.clear()
        for _ in range(2):
            network.now += 1
            self.assertRaisesRegex(violet.TimedOut, "all servers are down", client.get, "k")
        self.assertEqual(sorted(sent.port for sent in network.sent), list(range(1, 17)))

    def test_the_global_random_generator_is_left_alone(self) -> None:
        state, client = random.getstate(), violet.Client(THREE)
        client._suspect(client._servers[0], 0)
        client._turns()
        self.assertEqual(random.getstate(), state)


class Lookups(Warm):
    def idle_client(self, node: StreamNode, kind: type = violet.Client) -> violet.Client:
        with resolving([node.listener.getsockname()]):
            client = kind("cache.test:1", (20,))
        self.addCleanup(client._close)
        self.write(client)
        client._refresh_at = client._called_at = time.perf_counter() - 2
        return client

    def write(self, client: violet.Client) -> None:
        for value in (LARGE, "v"):
            token = client.set("k", value)
            self.assertEqual(token if isinstance(token, int) else asyncio.run(token), 7)

    def test_an_idle_client_follows_its_name_before_it_sends(self) -> None:
        def look_up_slowly(host: violet._Host) -> None:
            time.sleep(0.02)
            look_up(host)

        self.patch(_LOOKUP_WAIT=20)
        look_up = violet._Host.look_up
        for kind in (violet.Client, violet.AsyncClient):
            old, new = StreamNode(self), StreamNode(self)
            client = self.idle_client(old, kind)
            with resolving([new.listener.getsockname()]), mock.patch.object(violet._Host, "look_up", look_up_slowly):
                self.write(client)
            self.assertEqual([(len(node.frames), len(node.udp.received)) for node in (old, new)], [(1, 1)] * 2)

    def test_a_name_that_moves_ends_the_use_of_learned_members(self) -> None:
        old, member, new = StreamNode(self), StreamNode(self), StreamNode(self)
        client = self.idle_client(old)
        learned = client._servers[0]._replace(address=member.listener.getsockname())
        router = client._router = violet._Router()
        router.members, router.addresses, router.tag = [learned], {learned.address}, bytes(8)
        self.assertTrue(client._may_use(learned))
        with resolving([new.listener.getsockname()]):
            client._resolve_again()
        self.assertFalse(client._may_use(learned))

    def test_a_lookup_that_hangs_and_fails_keeps_the_addresses(self) -> None:
        def look_up(_: violet._Host) -> None:
            ended.wait(60)
            raise socket.gaierror

        self.patch(_LOOKUP_WAIT=0.01)
        client, ended = self.idle_client(StreamNode(self)), threading.Event()
        with mock.patch.object(violet._Host, "look_up", look_up), self.assertLogs("violet") as logs:
            self.write(client)
            ended.set()
            client._lookup.join()
        self.write(client)
        self.assertIn("INFO:violet:lookup of cache.test failed; keeping its addresses", logs.output)
