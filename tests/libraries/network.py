"""Three network namespaces at MTU 1500: client - router - servers. They end with their processes."""

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Iterator

NETWORK = "10.79.0.0/16"
SERVER_HOST = "10.79.1.2"
CLONE_NEWNET = 0x40000000
ENDS = ("servers", "client")


def call_libc(name: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments) != 0:
        raise OSError(f"{name}: {os.strerror(ctypes.get_errno())}; network namespaces need root")


class Network:
    """Creating it moves this process to the client's namespace."""

    def __init__(self) -> None:
        self.namespaces: dict[str, int] = {}
        for name in ("router", *ENDS):
            call_libc("unshare", CLONE_NEWNET)
            self.namespaces[name] = os.open("/proc/self/ns/net", os.O_RDONLY)
        self.run("router", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        for subnet, end in enumerate(ENDS, 1):
            namespace = f"/proc/{os.getpid()}/fd/{self.namespaces[end]}"
            self.run("router", f"ip link add {end} up type veth peer name eth netns {namespace}")
            self.run("router", f"ip address add 10.79.{subnet}.1/24 dev {end}")
            self.run(end, "ip link set lo mtu 1500 up; ip link set eth up")
            self.run(end, f"ip address add 10.79.{subnet}.2/24 dev eth; ip route add default via 10.79.{subnet}.1")

    @contextlib.contextmanager
    def inside(self, name: str) -> Iterator[None]:
        call_libc("setns", self.namespaces[name], CLONE_NEWNET)
        try:
            yield
        finally:
            call_libc("setns", self.namespaces["client"], CLONE_NEWNET)

    def run(self, name: str, script: str) -> None:
        with self.inside(name):
            subprocess.run(["sh", "-ec", script], check=True)

    @contextlib.contextmanager
    def limited(self, megabits: int) -> Iterator[None]:
        """Gives the link a rate and a drop-tail queue, which sees single packets instead of GSO bursts."""
        for end in ENDS:
            self.run(end, "ip link set eth gso_max_segs 1")
            self.run("router", f"tc qdisc add dev {end} root tbf rate {megabits}mbit burst 16kb limit 256kb")
        yield
        for end in ENDS:
            self.run(end, "ip link set eth gso_max_segs 65535")
            self.run("router", f"tc qdisc del dev {end} root")
