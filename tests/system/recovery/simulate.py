"""Predicts the recovery time of larger clusters with the simulator. Data and rates are scaled down together."""

import re
import subprocess
from pathlib import Path

from harness.launcher import Failed

BYTES_PER_NODE = 600_000_000
SCALE = 100
SEGMENT_BYTES = 8 << 20


def seconds(violet: Path, directory: Path, nodes: int, ns_per_byte: dict[str, float]) -> float:
    """The time from the crash of a master until its partitions are served, if each survivor recovers 600 MB."""
    settings = f"backups=2 partitions-log2=14 memory-mib=4096 cut-frames=never segment-bytes={SEGMENT_BYTES // SCALE}"
    costs = " ".join(f"{name}={cost * SCALE:.1f}" for name, cost in ns_per_byte.items())
    script = directory / f"simulated-{nodes}.txt"
    script.write_text(
        f"nodes {nodes} {settings}\ntime-recovery n{nodes - 1} bytes={(nodes - 1) * BYTES_PER_NODE // SCALE} {costs}\n"
    )
    played = subprocess.run([violet, "sim", "--script", script], capture_output=True, text=True, check=False)
    found = re.search(r"keys recovered in (\d+) ms", played.stdout)
    if not found:
        raise Failed(f"the simulation of {nodes} nodes has failed: {(played.stdout + played.stderr)[-500:]}")
    return int(found[1]) / 1e3
