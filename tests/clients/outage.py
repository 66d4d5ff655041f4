"""Checks against a failing cluster. Arguments: the name of a check, HOST:PORT, and for TLS a certificate."""

import contextlib
import socket
import ssl
import sys
import time
from unittest import TestCase

import pylibmc
from pymemcache.client.base import Client
from pymemcache.exceptions import MemcacheUnexpectedCloseError

KEYS = [f"page:{number}" for number in range(100)]
#: More than the buffers of both sockets hold, so that the node ends its output with input unread.
PIPELINED_BYTES = 32 << 20
SECONDS_MAX = 30

test = TestCase()


def check_pylibmc(address: str) -> str:
    for is_binary in (False, True):
        with test.assertRaises(pylibmc.Error):
            pylibmc.Client([address], binary=is_binary).get_multi(KEYS)
    return "text and binary"


def check_pymemcache(address: str, certificate: str | None = None) -> str:
    context = ssl.create_default_context(cafile=certificate) if certificate else None
    with test.assertRaises(MemcacheUnexpectedCloseError):
        Client(address, tls_context=context).get_many(KEYS)
    return "a closed connection"


def check_pipeline(address: str, certificate: str | None = None) -> str:
    host, port = address.split(":")
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(socket.create_connection((host, int(port)), SECONDS_MAX))
        if certificate:
            context = ssl.create_default_context(cafile=certificate)
            client = stack.enter_context(context.wrap_socket(client, server_hostname=host))
        write = b"delete a noreply\r\n"
        client.sendall(b"mn\r\nget a\r\n" + write * (PIPELINED_BYTES // len(write)))
        test.assertEqual(client.makefile("rb").read(), b"MN\r\n")
    return "the earlier reply, and no reset"


def fill(address: str) -> str:
    test.assertEqual(Client(address).set_many(dict.fromkeys(KEYS, b"value"), noreply=False), [])
    return ""


def check_cache(address: str) -> str:
    """Reads across the removal of the dead nodes from the layout."""
    client, until = Client(address), time.monotonic() + SECONDS_MAX / 2
    readable = {key for key in KEYS if client.get(key)}
    test.assertTrue(len(KEYS) / 2 < len(readable) < len(KEYS), f"{len(readable)} keys are readable")
    while time.monotonic() < until:
        test.assertEqual(set(client.get_many(KEYS)), readable)
        time.sleep(0.1)
    return f"{len(readable)} of {len(KEYS)} keys"


CHECKS = {
    "pylibmc": check_pylibmc,
    "pymemcache": check_pymemcache,
    "pipeline": check_pipeline,
    "fill": fill,
    "cache": check_cache,
}

if __name__ == "__main__":
    print(CHECKS[sys.argv[1]](*sys.argv[2:]))
