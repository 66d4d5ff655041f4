"""Installs and runs the programs that the checks need."""

import os
import shutil
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path

from harness.launcher import Failed

COMMAND_SECONDS_MAX = 600


class Skipped(Exception):
    """A check needs a tool that is not installed."""


def run(*command: str | Path) -> str:
    """Returns the output of a command, which must succeed."""
    done = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        timeout=COMMAND_SECONDS_MAX,
    )
    if done.returncode != 0:
        raise Failed(f"{Path(command[0]).name} exited with status {done.returncode}\n{done.stdout}")
    return done.stdout


def succeeds(*command: str | Path) -> bool:
    return shutil.which(command[0]) is not None and subprocess.run(command, capture_output=True).returncode == 0


def require(packages: str, is_installed: Callable[[], object]) -> None:
    """Installs missing Debian packages as root, and otherwise skips the check."""
    if is_installed():
        return
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        raise Skipped(f"needs the Debian packages {packages}")
    run("apt-get", "update")
    run(
        "env",
        "DEBIAN_FRONTEND=noninteractive",
        "apt-get",
        "install",
        "-y",
        "--no-install-recommends",
        *packages.split(),
    )


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
