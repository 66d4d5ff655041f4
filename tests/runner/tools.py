"""Finds the optional tools, and installs those that come from PyPI."""

import functools
import subprocess
import sys
from pathlib import Path

#: In a container even root may be refused namespaces.
IS_ROOT = "[ $(id -u) = 0 ] && command -v ip && unshare --net --mount sh -c ': </dev/net/tun'"

#: A shell command for each tool that succeeds if it can be used. A Rust test asks for one with `_needs_TOOL`.
PROBES = {
    "chromium": "command -v chromium || command -v chromium-browser || command -v google-chrome",
    "clippy": "$CARGO clippy --version",
    "cryptography": "python3 -B -c 'import cryptography.hazmat.primitives.ciphers.aead'",
    "curl": "command -v curl",
    "exporters": "command -v redis-server && command -v memcached && python3 -B -c 'import redis, pymemcache'",
    "git": "command -v git",
    "java": "command -v java && command -v javac && command -v jar",
    "linux_6_18": "printf '%s\\n' 6.18 $(uname -r) | sort -V -C",
    "mypy": "$LINTERS/mypy --version",
    "openssh": "command -v ssh",
    "openssl": "command -v openssl",
    "promtool": "command -v promtool",
    "protoc": "command -v protoc",
    "root": IS_ROOT,
    "ruff": "$LINTERS/ruff --version",
    "rustfmt": "$CARGO fmt --version",
    "script": "command -v script",
    "shellcheck": "command -v shellcheck",
    "sshd": f"{IS_ROOT} && command -v nsenter && command -v /usr/sbin/sshd",
    "valgrind": "command -v valgrind",
}

#: The directories in which the Makefile installs tools.
INSTALLED_IN = {"cryptography": "cryptography", "exporters": "exporters", "mypy": "linters", "ruff": "linters"}


@functools.cache
def install(directory: Path) -> None:
    command = ["make", "--silent", f"DIR={directory.parent}", f"{directory}/installed"]
    if subprocess.run(command).returncode != 0:
        print(f"cannot install the {directory.name} from PyPI", file=sys.stderr)


@functools.cache
def is_present(tool: str, directory: Path) -> bool:
    if tool in INSTALLED_IN:
        install(directory / INSTALLED_IN[tool])
    return subprocess.run(PROBES[tool], shell=True, capture_output=True).returncode == 0
