"""The rows of the mode table in docs/modes.md, and what each promises."""

from dataclasses import dataclass, field

from harness.checker import Promises


@dataclass(frozen=True)
class Mode(Promises):
    """A mode's settings, and the promises that differ between modes."""

    name: str
    flags: str
    memory_mib: int = 64
    survives_kill_all: bool = False
    value_bytes_max: int = 1 << 20
    in_doubt_seconds: float = field(default=30, kw_only=True)


MODES = (
    Mode("default", "--durability buffered"),
    Mode("sync", "--durability sync", survives_kill_all=True),
    Mode("cache", "--when-full evict --durability buffered", memory_mib=32, evicts=True),
    Mode("strict", "--consistency strict --durability buffered", linearizable=True),
    Mode("strict-sync", "--consistency strict --durability sync", linearizable=True, survives_kill_all=True),
    Mode("backups", "--replicas 1 --backups 2", linearizable=True, value_bytes_max=59_000),
)
