"""Draws the throughput ratios to peers in testclient/records as docs/ratios.svg: `make bench-chart`.

The peers are Redis, Valkey, memcached and etcd. Of several peers or records for one row, the lowest median counts.
A ratio without a label is an error, so the chart cannot leave out a bad result.
"""

import gzip
import json
import math
import re
from collections.abc import Iterator
from dataclasses import dataclass
from html import escape
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
RECORDS = ROOT / "testclient/records"
CHART = ROOT / "docs/ratios.svg"
PEERS = ("redis", "valkey", "memcached", "etcd")
#: This peer's ratios are rows of their own.
PROXIED = "redis behind twemproxy"
#: These rows compare bytes per key, and latency.
NOT_THROUGHPUT = ("memory", "unloaded")
#: The chart's groups, each with the labels of its rows.
GROUPS = {
    "Batches of 64, against Redis pipelines": {
        "n1-d64": "1 node",
        "n3-d64": "3 nodes",
        "n3-d64-mtu": "3 nodes, MTU 1500",
        "n15-d64": "15 nodes",
        "n15-d64 partitions-log2=6": "15 nodes, fewer partitions",
        "n15-d64-mtu": "15 nodes, MTU 1500",
        "strict-redis": "3 nodes, strict mode",
    },
    "Calls of 64 unsorted keys in Rust, against Redis": {
        "calls-n3": "Half reads, 3 nodes",
        "calls-n6": "Half reads, 6 nodes",
        "calls-n15": "Half reads, 15 nodes",
        "read-calls-n3": "Only reads, 3 nodes",
        "read-calls-n6": "Only reads, 6 nodes",
        "read-calls-n15": "Only reads, 15 nodes",
    },
    "One request per datagram, against Redis": {
        "n1-d1-c256": "1 node, 256 clients",
        "n15-d1-c64": "15 nodes, routed clients",
        "r64-n15": "15 nodes, course clients",
        "r64-n15-tuned": "15 nodes, course clients, tuned scheduling",
        "r64-n15-proxied proxied": "15 nodes, course clients, vs. twemproxy",
        "r64-n99": "99 nodes, course clients",
        "r64-n99-tuned": "99 nodes, course clients, tuned scheduling",
    },
    "Application loads, against Redis": {
        "application": "90% reads, 3 nodes",
        "application-c64": "90% reads, 64 clients",
        "application-library": "90% reads, Rust pipeline",
        "application-memcached": "90% reads, memcached port",
        "memcached-sets-n3": "Memcached sets, 3 nodes",
        "memcached-sets-n6": "Memcached sets, 6 nodes",
        "multi-get-n3": "Memcached get of 100 keys, 3 nodes",
        "multi-get-n6": "Memcached get of 100 keys, 6 nodes",
        "routed-gets-n6": "Routed get of 64 keys, 6 nodes",
    },
    "Items on 3 nodes, against Redis": {
        "items-redis": "Batches of 64",
        "failed-add": "A failed add",
        "counter": "Increments",
        "lock": "A lock's add and delete",
        "durable-c1": "Fsynced, one client",
        "durable-c64": "Fsynced, 64 clients",
        "durable-d64": "Fsynced, batches of 64",
    },
    "Passes over all keys, against Redis": {
        "cli-scan": "The command line's scan",
        "join-1k": "A join, 1,000 B",
        "join-100": "A join, 100 B",
        "restart-1k": "A restart, 1,000 B",
        "restart-100": "A restart, 100 B",
        **{
            f"{tool}-{size}": f"{label}, {keys} keys"
            for tool, label in (
                ("export", "An export"),
                ("load", "A load"),
                ("snapshot", "A snapshot"),
                ("restore", "A restore"),
            )
            for size, keys in (("small", "1,000"), ("large", "60,000"))
        },
    },
    "The memcached port, against Redis behind twemproxy": {
        "application-memcached proxied": "90% reads, 3 nodes",
        "memcached-sets-n3 proxied": "Sets, 3 nodes",
        "memcached-sets-n6 proxied": "Sets, 6 nodes",
        "multi-get-n3 proxied": "Get of 100 keys, 3 nodes",
        "multi-get-n6 proxied": "Get of 100 keys, 6 nodes",
    },
    "Libraries, against those of Redis": {
        "python-asyncio": "Python asyncio, 64 tasks",
        "python-get-100": "Python get, 100 B",
        "python-get-50k": "Python get, 50 KB",
        "python-get-many": "Python get_many, 4 KB",
        "python-set-many": "Python set_many, 4 KB",
        "full-link": "Python get, saturated link",
        "six-nodes-get-100": "Python get, 100 B, 6 nodes",
        "six-nodes-get-50k": "Python get, 50 KB, 6 nodes",
        "six-nodes-get-many-4k": "Python get_many, 4 KB, 6 nodes",
        "six-nodes-get-many-20k": "Python get_many, 20 KB, 6 nodes",
        "django-get-100": "Django get, 100 B",
        "django-get-50k": "Django get, 50 KB",
        "django-get-many": "Django get_many, 4 KB",
        "rust-pipeline": "Rust pipeline",
        "rust-reads": "Rust pipeline, only reads",
        "rust-tasks": "Rust, 256 async tasks",
    },
    "Locks and cache writes, against Redis without WAIT": {
        "python-lock": "Python lock",
        "python-lock-contended": "Python lock, 8 threads",
        "rust-lock": "Rust lock",
        "python-fill-100": "Python get_or_set, 100 B",
        "python-fill-50k": "Python get_or_set, 50 KB",
        "django-fill": "Django get_or_set, 4 KB",
        "django-set-100": "Django set, 100 B",
        "django-set-50k": "Django set, 50 KB",
        "django-set-many": "Django set_many, 4 KB",
        "django-incr": "Django incr",
    },
    "Writes on one node, against Redis": {
        "sync-d16": "Fsynced, batches of 16",
        "sync-d1": "Fsynced, unbatched",
        "log-1k": "GSO bursts vs. pipelines, 1,000 B, with logs",
        "log-100": "GSO bursts vs. pipelines, 100 B, with logs",
        "puts-100": "GSO bursts vs. pipelines, 100 B",
        "puts-1k": "GSO bursts vs. pipelines, 1,000 B",
    },
    "Against memcached": {
        "java-4k": "Java, 32 threads, 3 nodes vs. 1",
        "java-lock": "Java lock, 3 nodes vs. 1",
        "expiring-sets": "Sets with a TTL of 1 s",
        "full-cache": "Sets into a full cache",
        "disk-get": "Gets from disk, vs. extstore",
        "get-4k": "Gets of 4 KB",
        "get-100k": "Gets of 100 KB",
    },
    "Against etcd": {"strict-etcd": "Strict mode, fsynced, 3 nodes"},
}
#: Pixels: the picture's width, the plot's edges and top, and the height of a row.
WIDTH, LEFT, RIGHT, TOP, STEP = 820, 350, 790, 84, 17
#: The ends of the logarithmic axis, and its ticks.
LOWEST, HIGHEST, TICKS = 0.1, 12, (0.25, 0.5, 1, 2, 4, 8)
#: Differences under a tenth are ties.
TIE = (0.9, 1.1)
AHEAD, TIED, BEHIND = "#6a3fb5", "#666", "#c25400"


@dataclass(frozen=True)
class Ratio:
    """Violet's throughput divided by a peer's."""

    median: float
    #: The lowest and highest round.
    span: tuple[float, float]


def goal_ratios(record: dict[str, Any]) -> Iterator[tuple[str, Ratio]]:
    """The ratios of a record of `make bench-goals`. Settings that it overrides are part of a row's name."""
    for row in record["rows"]:
        for peer, ratio in row["ratios"].items():
            if peer in (*PEERS, PROXIED) and row["name"] not in NOT_THROUGHPUT:
                name = " ".join([row["name"], *record["settings"], *(["proxied"] if peer == PROXIED else [])])
                yield name, Ratio(ratio["median"], (ratio["min"], ratio["max"]))


def library_ratios(report: str) -> Iterator[tuple[str, Ratio]]:
    """The ratios of a report of `make bench-libraries`."""
    row = r"^\| ([\w-]+) \|.*\| ([\d.]+) \(([\d.]+) to ([\d.]+)\) \|"
    for name, median, low, high in re.findall(row, report, re.MULTILINE):
        yield name, Ratio(float(median), (float(low), float(high)))


def recorded() -> dict[str, Ratio]:
    """The lowest ratio of each row in the records."""
    found: list[tuple[str, Ratio]] = []
    for path in sorted(RECORDS.glob("bench-*.json.gz")):
        found += goal_ratios(json.loads(gzip.decompress(path.read_bytes())))
    for path in sorted(RECORDS.glob("bench-*.md")):
        found += library_ratios(path.read_text(encoding="utf-8"))
    # Of equal keys, a dictionary keeps the last.
    return dict(sorted(found, key=lambda pair: -pair[1].median))


def x_of(ratio: float) -> int:
    if not LOWEST <= ratio <= HIGHEST:
        raise ValueError(f"the ratio {ratio:.2f} is off the axis; change LOWEST or HIGHEST")
    return round(LEFT + (RIGHT - LEFT) * math.log(ratio / LOWEST) / math.log(HIGHEST / LOWEST))


def text(x: int, y: int, content: str, attributes: str) -> str:
    return f'<text x="{x}" y="{y}" {attributes}>{escape(content)}</text>'


def draw_row(y: int, label: str, ratio: Ratio) -> Iterator[str]:
    colour = BEHIND if ratio.median < TIE[0] else TIED if ratio.median <= TIE[1] else AHEAD
    low, high = ratio.span
    yield text(28, y + 4, label, 'fill="#222"')
    yield text(LEFT - 8, y + 4, f"{ratio.median:.2f}", f'fill="{colour}" text-anchor="end" font-weight="bold"')
    yield f'<path d="M{LEFT} {y}H{RIGHT}" stroke="#e4e4e4"/>'
    yield f'<path d="M{x_of(low)} {y}H{x_of(high)}" stroke="{colour}" stroke-width="2"/>'
    yield f'<circle cx="{x_of(ratio.median)}" cy="{y}" r="4" fill="{colour}"/>'


def draw(ratios: dict[str, Ratio]) -> str:
    """The chart as SVG."""
    labelled = {name for labels in GROUPS.values() for name in labels}
    if labelled != set(ratios):
        raise ValueError(f"GROUPS and the records differ in these rows: {sorted(labelled ^ set(ratios))}")
    rows: list[str] = []
    y = TOP
    for title, labels in GROUPS.items():
        rows.append(text(14, y + 4, title, 'font-weight="bold"'))
        for name, label in labels.items():
            y += STEP
            rows += draw_row(y, label, ratios[name])
        y += STEP + 6
    top, bottom = TOP - 8, y - STEP
    height = bottom + 28
    caption = "Median and range of the rounds, on two shared vCPUs. Further right is better, and the band is a tie."
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
        ' font-family="Helvetica, Arial, sans-serif" font-size="12.5">',
        '<rect width="100%" height="100%" fill="white"/>',
        text(14, 26, "Violet's throughput, relative to its peers", 'font-size="17" font-weight="bold"'),
        text(14, 45, caption, 'fill="#555"'),
        f'<path d="M{x_of(TIE[0])} {top}H{x_of(TIE[1])}V{bottom}H{x_of(TIE[0])}z" fill="#eee"/>',
    ]
    for tick in TICKS:
        lines.append(f'<path d="M{x_of(tick)} {top}V{bottom}" stroke="#bbb"/>')
        lines += [text(x_of(tick), edge, f"{tick}x", 'text-anchor="middle"') for edge in (top - 5, bottom + 16)]
    return "\n".join([*lines, *rows, "</svg>", ""])


if __name__ == "__main__":
    CHART.write_text(draw(recorded()), encoding="utf-8")
