# SPDX-License-Identifier: MIT OR Apache-2.0
"""A client of Violet in one file. It needs Python 3.8 or later, and `cryptography` only for `encrypt=True`.

    import violet

    with violet.Client("127.0.0.1:4410,127.0.0.1:4411") as client:
        client.set("greeting", "hello", ttl=60)
        client.get("greeting")      # b"hello", and None for a key that does not exist
        client.remove("greeting")   # True, and False for a key that does not exist
        client.increment("visits", initial=1)

A request without a reply is retried under the same ID, so that the cluster executes it once: first at the same
server, which gets through NAT, and then at the others. A client is safe to share between threads and across a fork.
Small calls use UDP, and longer ones share a few TCP streams. `AsyncClient` has the same methods for asyncio.

As a program:  python3 violet.py --servers LIST get KEY
"""

from ._client import AsyncClient, Client
from ._constants import (
    Address,
    Answer,
    CONFLICT,
    ITEM_KEY_BYTES_MAX,
    ITEM_VALUE_BYTES_MAX,
    KEY_BYTES_MAX,
    LARGE_VALUE_BYTES_MAX,
    NOT_ACTIVATED,
    Pairs,
    SCAN_DISABLED,
    SCAN_INCOMPLETE,
    Text,
    Ttl,
    VALUE_BYTES_MAX,
    WAITS,
)
from ._lock import AsyncLock, Lock
from ._ops import Op
from ._results import (
    Cas,
    CasResult,
    ClientKeyError,
    Closed,
    Item,
    LengthError,
    LockLost,
    LockTimeout,
    NoStream,
    NumberLost,
    Overloaded,
    Refused,
    ScanIncomplete,
    ScanPage,
    ServersError,
    Siblings,
    SomeFailed,
    Status,
    TimedOut,
    VioletError,
)

__version__ = "0.9.0"

__all__ = [
    "AsyncClient",
    "AsyncLock",
    "CONFLICT",
    "Cas",
    "CasResult",
    "Client",
    "ClientKeyError",
    "Closed",
    "ITEM_KEY_BYTES_MAX",
    "ITEM_VALUE_BYTES_MAX",
    "Item",
    "KEY_BYTES_MAX",
    "LARGE_VALUE_BYTES_MAX",
    "LengthError",
    "Lock",
    "LockLost",
    "LockTimeout",
    "NOT_ACTIVATED",
    "NoStream",
    "NumberLost",
    "Op",
    "Overloaded",
    "Refused",
    "SCAN_DISABLED",
    "SCAN_INCOMPLETE",
    "ScanIncomplete",
    "ScanPage",
    "ServersError",
    "Siblings",
    "SomeFailed",
    "Status",
    "TimedOut",
    "VALUE_BYTES_MAX",
    "VioletError",
]
