# SPDX-License-Identifier: MIT OR Apache-2.0
"""The command line."""

import argparse
import os
import sys
import warnings

from ._client import Client
from ._results import Refused, VioletError


def _main() -> int:
    parser = argparse.ArgumentParser(
        description="Asks a cluster of Violet for a key.",
        epilog="Exit codes: 0 done, 1 no such key, 2 a mistake in what was given, 3 no answer, 4 refused.",
    )
    servers = os.environ.get("VIOLET_SERVERS", "")
    parser.add_argument("--servers", default=servers, help="a file, or HOST:PORT,HOST:PORT [VIOLET_SERVERS]")
    key_file = os.environ.get("VIOLET_CLIENT_KEY_FILE") or None
    key_help = "the key for nodes that have a client-key-file [VIOLET_CLIENT_KEY_FILE]"
    parser.add_argument("--client-key-file", default=key_file, metavar="FILE", help=key_help)
    encrypt = os.environ.get("VIOLET_ENCRYPT", "").lower() not in ("", "0", "f", "false", "n", "no", "off")
    encrypt_help = "encrypt requests and replies under the client key [VIOLET_ENCRYPT]"
    parser.add_argument("--encrypt", action="store_true", default=encrypt, help=encrypt_help)
    parser.add_argument("--deadline-ms", type=int, metavar="N", help="hard time limit of the call, in milliseconds")
    parser.add_argument("command", choices=["get", "put", "remove"])
    parser.add_argument("key")
    parser.add_argument("value", nargs="?", help="for put; from standard input if it is not given")
    arguments = parser.parse_args()
    if not arguments.servers:
        parser.error("name the servers with --servers or in VIOLET_SERVERS")
    if arguments.value is not None and arguments.command != "put":
        parser.error("only put takes a value")
    if arguments.deadline_ms is not None and not 1 <= arguments.deadline_ms <= 86_400_000:
        parser.error("--deadline-ms takes 1 to 86400000")
    reads_value = arguments.command == "put" and arguments.value is None
    if 1 < [arguments.servers, arguments.client_key_file].count("-") + reads_value:
        parser.error("standard input can be read only once")
    deadline = arguments.deadline_ms and arguments.deadline_ms / 1000
    # Python would show the line of this file as well, which tells whoever uses a shell nothing.
    warnings.formatwarning = lambda message, *_, **__: "violet.py: %s\n" % message  # type: ignore[assignment]
    # The bytes as they were given, also those that are no text.
    key = os.fsencode(arguments.key)
    try:
        key_file, encrypt = arguments.client_key_file, arguments.encrypt
        with Client(arguments.servers, client_key_file=key_file, deadline=deadline, encrypt=encrypt) as client:
            if arguments.command == "put":
                given = arguments.value
                client.put(key, sys.stdin.buffer.read() if given is None else os.fsencode(given))
                return 0
            found = client.remove(key) if arguments.command == "remove" else client.get(key)
    except (VioletError, ImportError) as error:
        print("violet.py: %s" % error, file=sys.stderr)
        return 2 if isinstance(error, (ValueError, ImportError)) else 4 if isinstance(error, Refused) else 3
    if found is None or found is False:
        print("violet.py: no such key", file=sys.stderr)
        return 1
    return _write(found) if isinstance(found, bytes) else 0


def _write(value: bytes) -> int:
    """Writes a value to standard output. Returns the exit code."""
    try:
        sys.stdout.buffer.write(value + b"\n" if sys.stdout.isatty() else value)
        sys.stdout.buffer.flush()
    except OSError as error:
        # Python tries to write the rest when it ends, and would complain then.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        # A reader that has gone away wants no more, which is no failure.
        if not isinstance(error, BrokenPipeError):
            print("violet.py: cannot write to standard output: %s" % error.strerror, file=sys.stderr)
            return 2
    return 0
