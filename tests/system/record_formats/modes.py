"""The modes that are recorded. Each is a test in tests/formats.rs."""

from dataclasses import dataclass, field
from signal import SIGKILL, SIGTERM, Signals


@dataclass(frozen=True)
class Mode:
    """A cluster and the way in which it ends."""

    name: str
    settings: dict[str, object] = field(default_factory=dict)
    nodes: int = 1
    last_signal: Signals = SIGTERM
    #: The largest item, or 0 for plain values only.
    item_bytes: int = 70_000
    is_backed_up: bool = False


STRICT: dict[str, object] = {"consistency": "strict", "durability": "sync"}
RAMCLOUD: dict[str, object] = {"replicas": 1, "backups": 2, "durability": "sync"}
#: Tombstones are collected soon, and a dead member stays in the layout.
CHURN: dict[str, object] = {"hint_keep_s": 10, "forget_after_ms": 600_000}

MODES = (
    Mode("plain", last_signal=SIGKILL, item_bytes=0, is_backed_up=True),
    Mode("items", item_bytes=1 << 20, is_backed_up=True),
    Mode("disk", {"values": "disk"}, last_signal=SIGKILL, item_bytes=1 << 20),
    Mode("cache", {"when_full": "evict", "memory_mib": 32}),
    Mode("strict", STRICT, nodes=3, last_signal=SIGKILL, is_backed_up=True),
    Mode("ramcloud", RAMCLOUD, nodes=3, item_bytes=59_000, is_backed_up=True),
    Mode("members", CHURN, nodes=5),
)
