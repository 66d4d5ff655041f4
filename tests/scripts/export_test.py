"""violet-export against a real Redis and a real memcached."""

import base64
import contextlib
import getpass
import hashlib
import json
import os
import pickle
import socket
import subprocess
import sys
import tempfile
import time
import unittest
import zlib
from concurrent.futures import ThreadPoolExecutor

import pymemcache
import redis

MIB = 1 << 20


def export(*arguments, **environment):
    """The exit code, the records by key, the last line, and standard error."""
    command = [sys.executable, "-B", "-m", "violet_export", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, env=os.environ | environment, timeout=120)
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    records = {line.get("key", line.get("key_hex")): line for line in lines if "written" in line}
    return done.returncode, records, lines[-1] if lines else None, done.stderr


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


class Export(unittest.TestCase):
    def serve(self, command):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        # Another test can take the port first.
        for _ in range(10):
            port = free_port()
            server = subprocess.Popen([*command.split(), str(port)], cwd=directory.name, stdout=subprocess.DEVNULL)
            self.addCleanup(server.wait)
            self.addCleanup(server.kill)
            while server.poll() is None:
                with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
                    return port
                time.sleep(0.05)
        raise AssertionError(f"{command} does not start")

    def check_ttl(self, record, before, seconds):
        self.assertTrue(before + seconds - 2 <= record["expires"] / 1000 <= time.time() + seconds + 2, record)

    def test_redis(self):
        port = self.serve("redis-server --bind 127.0.0.1 --requirepass secret --port")
        client, url = redis.Redis("127.0.0.1", port, password="secret"), f"redis://127.0.0.1:{port}"
        self.addCleanup(client.close)
        before = time.time()
        client.mset({f"k{number}": number for number in range(1_200)})
        client.mset({"k" * 250: "v" * MIB, 'é"\n': "", b"\xff": b"\xfe"})
        client.set("brief", "v", ex=600)
        code, records, trailer, _ = export("redis", url, REDISCLI_AUTH="secret")
        self.assertEqual((code, len(records), trailer["keys"]), (0, 1_204, 1_204))
        self.assertEqual(
            [records["k7"]["value"], records['é"\n']["value"], records["ff"]["value_hex"]], ["7", "", "fe"]
        )
        self.assertNotIn("expires", records["k7"])
        self.check_ttl(records["brief"], before, 600)

        client.mset({"k" * 251: "v", "": "v", "large": "v" * (MIB + 1)})
        client.rpush("queue\x1b", "job")
        client.hset("user", "name", "ann")
        client.move("k0", 1)
        code, records, trailer, errors = export("redis", url, REDISCLI_AUTH="secret")
        self.assertEqual((code, len(records), trailer["keys"]), (1, 1_203, 1_203))
        for text in "'queue\\x1b': list", "'user': hash", "'large': value above", "5 left out", "db1 has 1 keys":
            self.assertIn(text, errors)
        code, records, *_ = export("redis", url, "--match", "b*", REDISCLI_AUTH="secret")
        self.assertEqual((code, list(records)), (0, ["brief"]))
        code, _, last, errors = export("redis", url, REDISCLI_AUTH="wrong")
        self.assertEqual((code, last, "wrong" in errors), (3, None, False))

    def test_memcached(self):
        ports = [self.serve(f"memcached -l 127.0.0.1 -u {getpass.getuser()} -I 2m -p") for _ in range(2)]
        servers = [f"127.0.0.1:{port}" for port in ports]
        first, second = (
            pymemcache.Client(server, default_noreply=False, allow_unicode_keys=True) for server in servers
        )
        self.addCleanup(first.close)
        self.addCleanup(second.close)
        before = time.time()
        first.set_many({f"k{number}": number for number in range(1_200)})
        second.set("é%41", b"\xfe", 600, flags=2**32 - 1)
        code, records, trailer, _ = export("memcached", *servers)
        self.assertEqual((code, len(records), trailer["keys"]), (0, 1_201, 1_201))
        self.assertEqual([records["é%41"]["value_hex"], records["é%41"]["version"]], ["fe", 2**32 - 1])
        self.assertNotIn("expires", records["k7"])
        self.check_ttl(records["é%41"], before, 600)

        reader, writer = os.pipe()
        os.close(reader)
        closed = subprocess.run([sys.executable, "-B", "-m", "violet_export", "memcached", servers[0]], stdout=writer)
        os.close(writer)
        self.assertEqual(closed.returncode, 141)

        second.set("large", "v" * (MIB + 1))
        second.raw_command(b"ms %s 1 b\r\nv" % base64.b64encode(b"two words"))
        code, records, _, errors = export("memcached", servers[1])
        self.assertEqual((code, len(records)), (1, 1))
        self.assertIn("2 left out", errors)

    def test_a_source_that_cannot_be_current_is_refused(self):
        port = self.serve("redis-server --bind 127.0.0.1 --port")
        client, url = redis.Redis("127.0.0.1", port), f"redis://127.0.0.1:{port}?decode_responses=True"
        self.addCleanup(client.close)
        client.mset({f"k{number}": "v" * 100 for number in range(20_000)})
        client.set("odd", "v", ex=1_800_000_000_000)
        code, records, *_ = export("redis", url, "--match=odd", "--prefix=db0:")
        self.assertEqual((code, records["db0:odd"]["expires"]), (0, 2**48 - 1))
        for change in ("CLIENT", "KILL", "TYPE", "normal"), ("REPLICAOF", "127.0.0.1", free_port()):
            command = [sys.executable, "-B", "-m", "violet_export", "redis", url]
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as running:
                running.stdout.readline()
                client.execute_command(*change)
                self.assertNotIn(b'"end"', running.stdout.read())
            self.assertEqual(running.returncode, 3)
        code, records, _, errors = export("redis", url)
        self.assertEqual((code, records, "is no primary" in errors), (3, {}, True))

    def test_replies_fit_into_the_free_memory_and_few_keys_are_named(self):
        port = self.serve("redis-server --bind 127.0.0.1 --port")
        client = redis.Redis("127.0.0.1", port)
        self.addCleanup(client.close)
        for number in range(100):
            client.set(f"page{number}", "v" * 20_000)
            client.hset(f"user{number}", "name", "ann")
        client.config_set("maxmemory", client.info("memory")["used_memory"] + 400_000)
        code, records, _, errors = export("redis", f"redis://127.0.0.1:{port}")
        self.assertEqual((code, len(records), errors.count(": hash\n")), (1, 100, 10))
        self.assertGreater(client.info("commandstats")["cmdstat_mget"]["calls"], 30)

    def test_outdated_copies_of_a_pool_are_left_out(self):
        servers = [f"127.0.0.1:{self.serve(f'memcached -l 127.0.0.1 -u {getpass.getuser()} -p')}" for _ in range(2)]
        clients = [pymemcache.Client(server, default_noreply=False) for server in servers]
        before = time.time()
        for client, role, ttl in zip(clients, ("admin", "guest"), (0, 600), strict=True):
            self.addCleanup(client.close)
            client.set_many({"role": role, "same": "v", role: "v"}, ttl)
        clients[0].raw_command(b"md admin I")
        code, records, _, errors = export("memcached", *servers)
        self.assertEqual((code, sorted(records)), (1, ["guest", "same"]))
        self.check_ttl(records["same"], before, 600)
        self.assertIn("'role': copies that differ", errors)
        self.assertIn(b"W", clients[0].raw_command(b"mg admin"), "the application still gets to recompute it")

    def test_djangos_values_are_converted_or_refused(self):
        port = self.serve("redis-server --bind 127.0.0.1 --port")
        client, url = redis.Redis("127.0.0.1", port), f"redis://127.0.0.1:{port}"
        self.addCleanup(client.close)
        session, pickled = "shop:1:django.contrib.sessions.cacheabc", pickle.dumps({"user": 1})
        client.mset({session: zlib.compress(pickled), "shop:1:count": -5, "other": "v"})
        code, _, _, errors = export("redis", url)
        self.assertEqual((code, "pass --django" in errors), (3, True))
        code, records, *_ = export("redis", url, "--django")
        namespace = f"django:{hashlib.sha256(b'shop').hexdigest()[:12]}:"
        self.assertEqual((code, records[namespace + session]["value_hex"]), (1, pickled.hex()))
        self.assertEqual(records[namespace + "shop:1:count"]["value"], str(2**64 - 5))
        client.set(session, '{"user": 1}')
        self.assertEqual(export("redis", url, "--django")[0], 3)

        client.flushall()
        client.set("shop:7:1:count", 5)
        code, _, _, errors = export("redis", url, "--django")
        self.assertEqual((code, "pass --key-prefix" in errors), (3, True))
        client.rename("shop:7:1:count", session.replace("shop", "shop:7"))
        code, records, *_ = export("redis", url, "--django")
        self.assertEqual(
            (code, {key.split(":")[1] for key in records}), (0, {hashlib.sha256(b"shop:7").hexdigest()[:12]})
        )

    def test_a_listing_may_begin_with_ok(self):
        for ending, expected in (b"END", 0), (b"ERROR locked try again later", 3):
            with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
                listener.settimeout(120)
                exported = pool.submit(export, "memcached", f"127.0.0.1:{listener.getsockname()[1]}")
                with listener.accept()[0] as connection:
                    connection.recv(100)
                    connection.sendall(b"OK\r\n%s\r\n" % ending)
                    self.assertEqual(exported.result()[0], expected)

    def test_a_failure_leaves_no_trailer(self):
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            server = f"127.0.0.1:{closed.getsockname()[1]}"
            for arguments in ("redis", f"redis://{server}"), ("memcached", server):
                code, _, last, errors = export(*arguments)
                self.assertEqual((code, last), (3, None))
                self.assertNotIn("Traceback", errors)
            for arguments in ("memcached", "127.0.0.1:65536"), ("redis", server), ("redis", f"redis://{server}/db1"):
                self.assertEqual(export(*arguments)[0], 2)
