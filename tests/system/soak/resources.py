"""Samples a node's RSS, disk use and file descriptors, and decides whether they level off."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

MIB = 1 << 20
# The windows that are compared, as shares of the samples. The time before the first is warm-up.
EARLY, LATE = (0.3, 0.55), (0.75, 1.0)
# A steady leak has half of its growth after the middle window. With less than this share, a resource has leveled off.
LATE_GROWTH_SHARE_MIN = 0.25
# The late median may exceed the early one by this share plus this amount.
TOLERANCES = {"rss_mib": (0.05, 2), "disk_mib": (0.1, 16), "descriptors": (0.0, 4)}
# A log grows to 64 MiB before it is compacted, so a node that has written less than this may still be warming up.
WRITTEN_MIB_MIN = 6 * 64
SAMPLES_MIN = 100
# With backups, a node's own log holds only cluster state, and can take the whole run to reach its first compaction.
# It is therefore held to its final size, which includes the compaction reserve, plus two log files.
STATE_LOG_MIB_MAX = 64 + 40 + 16
# What docs/sizing.md allows beyond memory-mib, plus the two queues for large frames in docs/internals/limits.md.
RSS_EXCESS_MIB_MAX = 8 + 16


class Sample(NamedTuple):
    """The resources of a node at one moment, and what it has written to disk since its start.

    With backups, `disk_mib` covers the segments of other members and `state_log_mib` the node's own log.
    """

    seconds: float
    rss_mib: float
    disk_mib: float
    descriptors: int
    written_mib: float
    state_log_mib: float = 0


def allocated_mib(paths: Iterable[Path]) -> float:
    """The disk space of those files that still exist."""
    blocks = 0
    for path in paths:
        with suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    return round(blocks * 512 / MIB, 1)


def sample(pid: int, data: Path, seconds: float) -> Sample:
    """Measures a running process and its data directory."""
    process, segments = Path(f"/proc/{pid}"), data / "backups"
    if segments.is_dir():
        disk, state_log = allocated_mib(segments.glob("*.segment")), allocated_mib(data.glob("*.slot"))
    else:
        disk, state_log = allocated_mib(data.rglob("*")), 0
    rss_kib = int((process / "status").read_text().partition("VmRSS:")[2].split()[0])
    written = int((process / "io").read_text().partition("write_bytes:")[2].split()[0])
    descriptors = len(list((process / "fd").iterdir()))
    return Sample(round(seconds), round(rss_kib / 1024, 1), disk, descriptors, written // MIB, state_log)


def is_warm(samples: list[Sample]) -> bool:
    """Whether the node ran long enough, and wrote enough, for its windows to be compared."""
    return len(samples) >= SAMPLES_MIN and samples[-1].written_mib >= WRITTEN_MIB_MIN


def levels(samples: list[Sample]) -> dict[str, list[float]]:
    """The early and the late median of each resource."""
    return {name: [level(samples, name, *window) for window in (EARLY, LATE)] for name in TOLERANCES}


def level(samples: list[Sample], name: str, start: float, end: float) -> float:
    """The median of one resource in a window."""
    values: list[float] = [getattr(one, name) for one in samples]
    return median(values[int(start * len(samples)) : int(end * len(samples)) + 1])


def leaks(samples: list[Sample], memory_mib: int) -> list[str]:
    """Describes each resource that has not leveled off."""
    peak = max((one.rss_mib for one in samples), default=0)
    found = [f"rss_mib reached {peak} with memory-mib={memory_mib}"] if peak > memory_mib + RSS_EXCESS_MIB_MAX else []
    state_log = max((one.state_log_mib for one in samples), default=0)
    if state_log > STATE_LOG_MIB_MAX:
        found.append(f"state_log_mib reached {state_log}")
    if is_warm(samples):
        for name, (early, late) in levels(samples).items():
            share, amount = TOLERANCES[name]
            still_grows = late - level(samples, name, EARLY[1], LATE[0]) > LATE_GROWTH_SHARE_MIN * (late - early)
            if late > early * (1 + share) + amount and still_grows:
                found.append(f"{name} grew from {early:g} to {late:g}")
    return found
