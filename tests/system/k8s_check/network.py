"""Network namespaces for pods, hosts and clients. The check's own namespace routes between them and runs kube-proxy."""

import itertools
import threading
from pathlib import Path

from .commands import run

ROUTER = "10.10.0.1"
_link_numbers = itertools.count()


def start_router() -> None:
    """Configures the check's own namespace, which has no link to the outside."""
    run("ip", "-batch", "-", stdin=f"link set lo up\naddress add {ROUTER}/32 dev lo\n")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    # kube-proxy's DNAT needs a route for the Service addresses.
    run("ip", "route", "add", "10.96.0.0/24", "dev", "lo")


class Namespace:
    """A network namespace with one address, linked to the router."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._name = f"link{next(_link_numbers)}"
        #: The prefix that runs a command in this namespace.
        self.enter = ["nsenter", f"--net=/run/netns/{self._name}"]
        outside = f"""netns add {self._name}
            link add {self._name} up type veth peer name eth0 netns {self._name}
            address add {ROUTER}/32 dev {self._name}
            route add {address}/32 dev {self._name}\n"""
        inside = f"""link set lo up
            link set eth0 up
            address add {address}/32 dev eth0
            route add default via {ROUTER} dev eth0 onlink\n"""
        run("ip", "-batch", "-", stdin=outside)
        run(*self.enter, "ip", "-batch", "-", stdin=inside)

    def accept_only_replies(self) -> None:
        """Drops datagrams from addresses that were not contacted, as a NAT or a stateful firewall does."""
        rules = """add table ip client
            add chain ip client input { type filter hook input priority 0; policy drop; }
            add rule ip client input ct state established,related accept\n"""
        run(*self.enter, "nft", "-f", "-", stdin=rules)

    def delete(self) -> None:
        """Deletes the link at once, so that the address is free for reuse."""
        run("ip", "-batch", "-", stdin=f"link delete {self._name}\nnetns delete {self._name}\n")


class PodAddresses:
    """Allocates the least convenient pod address: never one that the pod had, and if possible one that another had."""

    def __init__(self) -> None:
        #: The number of allocations that took over another pod's address.
        self.reused = 0
        self._lock = threading.Lock()
        self._unused = (f"10.244.0.{number}" for number in range(2, 255))
        self._freed: list[str] = []
        self._history: set[tuple[str, str]] = set()

    def allocate(self, pod: str) -> str:
        """Returns an address for the named pod."""
        with self._lock:
            address = next((one for one in reversed(self._freed) if (pod, one) not in self._history), None)
            if address is None:
                address = next(self._unused)
            else:
                self._freed.remove(address)
                self.reused += 1
            self._history.add((pod, address))
            return address

    def free(self, address: str) -> None:
        """Makes an address the first choice for the next pod."""
        with self._lock:
            self._freed.append(address)
