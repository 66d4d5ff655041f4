"""Installs and runs the programs that the checks need."""

import os
import shutil
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path

from harness.launcher import Command, Failed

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
    if not is_installed():
        apt_install(packages)


def apt_install(packages: str, *options: str) -> None:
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
        *options,
        *packages.split(),
    )


def haproxy(directory: Path) -> Command:
    """Unpacks Debian's package and the libraries that the host lacks, because installing it would start a service."""
    if installed := shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy"):
        return [installed]

    def command() -> Command:
        libraries = ":".join({str(library.parent) for library in directory.rglob("lib*.so.*")})
        return ["env", f"LD_LIBRARY_PATH={libraries}", directory / "usr/sbin/haproxy"]

    if not succeeds(*command(), "-v"):
        (directory / "partial").mkdir(parents=True, exist_ok=True)
        apt_install("haproxy", "--download-only", f"--option=Dir::Cache::archives={directory}")
        for package in directory.glob("*.deb"):
            run("dpkg-deb", "--extract", package, directory)
    return command()


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
