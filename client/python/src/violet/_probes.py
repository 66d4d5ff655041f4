# SPDX-License-Identifier: MIT OR Apache-2.0
"""Finds out on which address family a cluster listens, if its host names have both."""

import contextlib
import socket
import time
from typing import Any, List, Optional, Tuple

from ._constants import _IS_ALIVE
from ._wire import _envelope, _payload, _plain_id

# The most addresses of each family that are probed.
_FAMILY_ADDRESSES_MAX = 8
# The longest wait for an answer. It exceeds the round trip between continents.
_FAMILY_WAIT_MAX = 0.5
_FAMILY_RESEND_EVERY = 0.1
_FAMILY_POLL_EVERY = 0.001


class _Probes:
    """The probes of one family."""

    def __init__(self, family: int, addresses: List[Tuple[Any, ...]], sockets: contextlib.ExitStack) -> None:
        self.has_answer = False
        # Connected, so that they report ICMP errors. A socket is dropped at its first error.
        self.sockets: List[socket.socket] = []
        for address in addresses[:_FAMILY_ADDRESSES_MAX]:
            with contextlib.suppress(OSError):
                udp = sockets.enter_context(socket.socket(family, socket.SOCK_DGRAM))
                udp.setblocking(False)
                udp.connect(address)
                self.sockets.append(udp)

    def step(self, request: Optional[bytes]) -> None:
        """Sends the request if there is one, and looks for an answer. A refusal is one too."""
        for udp in list(self.sockets):
            try:
                if request:
                    udp.send(request)
                udp.recv(512)
                self.has_answer = True
            except BlockingIOError:
                pass
            except OSError:
                self.sockets.remove(udp)

    def has_failed(self) -> bool:
        return not self.has_answer and not self.sockets


def _answering_family(over_ipv4: List[Tuple[Any, ...]], over_ipv6: List[Tuple[Any, ...]]) -> Optional[int]:
    """IPv4 if a server answers on it, or else IPv6 if one does."""
    # A server of the raw format reads its command from byte 14 of the envelope's ID.
    request = _envelope(_plain_id()[:14] + bytes([_IS_ALIVE, 0]), _payload(_IS_ALIVE))
    with contextlib.ExitStack() as sockets:
        ipv4, ipv6 = _Probes(socket.AF_INET, over_ipv4, sockets), _Probes(socket.AF_INET6, over_ipv6, sockets)
        send_at = start = time.perf_counter()
        while time.perf_counter() < start + _FAMILY_WAIT_MAX:
            due = request if send_at <= time.perf_counter() else None
            send_at += _FAMILY_RESEND_EVERY if due else 0
            ipv6.step(due)
            if ipv6.has_failed():
                return None
            ipv4.step(due)
            if ipv4.has_answer:
                return socket.AF_INET
            if ipv6.has_answer and ipv4.has_failed():
                break
            time.sleep(_FAMILY_POLL_EVERY)
        return socket.AF_INET6 if ipv6.has_answer else None
