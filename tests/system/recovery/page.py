"""Draws the result of a run as one HTML page without external files."""

import math
from html import escape

from .measure import PHASES, Recovery

COLORS = dict(zip(PHASES, ["#999", "#d55e00", "#e69f00", "#56b4e9", "#0072b2", "#7b3fb8", "#009e73"], strict=True))
# These overlap the others, so they have rows of their own.
ROWS = {"read": 1, "re-replicate": 2}
MEANINGS = {
    "detect": "until the layout register lists the log as dead",
    "fence": "all backups are fenced, and the log is proven complete",
    "assign": "the register divides the partitions",
    "read": "the backups read, split and send segments",
    "replay": "entries are applied and fsynced on new backups",
    "claim": "the register names the new masters",
    "re-replicate": "the node's own segments get back the copies that the dead node held",
}
# Ongaro et al., "Fast Crash Recovery in RAMCloud", SOSP 2011.
PUBLISHED_NODES, PUBLISHED_SECONDS = 60, 1.6
WIDTH, LEFT, RIGHT = 900, 130, 30
STYLE = """body { font: 15px/1.5 system-ui, sans-serif; max-width: 900px; margin: 2rem auto; padding: 0 1rem; }
svg { width: 100%; font-size: 13px; } line { stroke: #ddd; } td { padding-right: 1rem; } ul { padding: 0; }
li { list-style: none; } i { display: inline-block; width: .9em; height: .9em; margin-right: .5em; }"""


def _ticks(largest: float) -> list[float]:
    unit = 10.0 ** math.floor(math.log10(largest / 2))
    step = next(unit * factor for factor in (0.5, 1, 2, 5) if largest <= 8 * unit * factor)
    return [number * step for number in range(math.ceil(largest / step) + 1)]


def _text(x: float, y: float, text: str, anchor: str = "middle") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{escape(text)}</text>'


def _svg(height: int, label: str, parts: list[str]) -> str:
    return f'<svg viewBox="0 0 {WIDTH} {height}" role="img" aria-label="{label}">{"".join(parts)}</svg>'


def _timeline(run: Recovery) -> str:
    ticks = _ticks(max(end for phases in run.timeline.values() for _, end in phases.values()))
    scale, bottom, parts = (WIDTH - LEFT - RIGHT) / ticks[-1], 48 * len(run.timeline), []
    for tick in ticks:
        x = LEFT + tick * scale
        parts += [f'<line x1="{x:.1f}" x2="{x:.1f}" y1="0" y2="{bottom}"/>', _text(x, bottom + 16, f"{tick:g} s")]
    for number, (address, phases) in enumerate(run.timeline.items()):
        parts.append(_text(LEFT - 8, 48 * number + 22, address, "end"))
        for name, (begin, end) in phases.items():
            place = f'x="{LEFT + begin * scale:.1f}" y="{48 * number + 12 * ROWS.get(name, 0)}"'
            size = f'width="{max(1, (end - begin) * scale):.1f}" height="11"'
            parts.append(f'<rect {place} {size} fill="{COLORS[name]}"><title>{name}: {begin} to {end} s</title></rect>')
    return _svg(bottom + 24, "The phases of the recovery on each surviving node", parts)


def _scaling(simulated: dict[int, float]) -> str:
    ticks, height, parts = _ticks(1.1 * max(PUBLISHED_SECONDS, *simulated.values())), 260, []
    x_scale = (WIDTH - LEFT - RIGHT) / max(100, *simulated)

    def place(nodes: int, seconds: float) -> tuple[float, float]:
        return LEFT + nodes * x_scale, 10 + height * (1 - seconds / ticks[-1])

    for tick in ticks:
        y = place(0, tick)[1]
        parts += [f'<line x1="{LEFT}" x2="{WIDTH - RIGHT}" y1="{y:.1f}" y2="{y:.1f}"/>']
        parts += [_text(LEFT - 8, y + 4, f"{tick:g} s", "end")]
    points = " ".join("{:.1f},{:.1f}".format(*place(*point)) for point in simulated.items())
    parts.append(f'<polyline points="{points}" fill="none" stroke="#7b3fb8" stroke-width="2" stroke-dasharray="6 3"/>')
    for nodes, seconds in simulated.items():
        x, y = place(nodes, seconds)
        parts += [f'<circle cx="{x:.1f}" cy="{y:.1f}" r="4" fill="#7b3fb8"/>', _text(x, y - 10, f"{seconds:.1f}")]
        parts += [_text(x, height + 28, str(nodes))]
    x, y = place(PUBLISHED_NODES, PUBLISHED_SECONDS)
    parts += [f'<rect x="{x - 4:.1f}" y="{y - 4:.1f}" width="8" height="8" fill="#d55e00"/>']
    parts += [_text(x + 10, y + 4, "RAMCloud, measured: 35 GB in 1.6 s", "start")]
    parts += [_text((LEFT + WIDTH) / 2, height + 48, "nodes (dashed line: Violet, simulated)")]
    return _svg(height + 56, "Simulated recovery time by cluster size", parts)


def render(run: Recovery, pull_ns: float, ns_per_byte: dict[str, float], simulated: dict[int, float]) -> str:
    """The page."""
    facts = {
        "Readable again": f"{run.seconds:.2f} s after kill -9, detection included",
        "Recovered": f"{run.recovered_bytes / 1e6:.0f} MB by {len(run.timeline)} nodes on one machine",
        "Verified afterwards": f"all {run.verified_keys:,} keys of the cluster, and {run.verified_deletes:,} deletes",
        "Segments": f"{run.segments} with {run.log_bytes / 1e6:.0f} MB, in {run.segment_reads} reads",
        "CPU per byte": f"{run.cpu_ns_per_byte} ns; {pull_ns} ns for a partition copy in the default mode",
    }
    rows = "".join(f"<tr><td>{name}<td>{escape(text)}" for name, text in facts.items())
    legend = "".join(f'<li><i style="background: {COLORS[name]}"></i>{name}: {MEANINGS[name]}' for name in PHASES)
    rates = ", ".join(f"{name} {1e3 / cost:,.0f} MB/s" for name, cost in ns_per_byte.items())
    scaling = f"""<h2>Recovery time by cluster size (simulated)</h2>{_scaling(simulated) if simulated else ""}
<p>The dead master has 600 MB for each survivor. Each simulated node has one core for the recovery, one disk and one
link, at the rates measured on this machine ({rates}); the link is its loopback.
Data and rates are scaled down by 100. RAMCloud's figure is from
Ongaro et al., <cite>Fast Crash Recovery in RAMCloud</cite>, SOSP 2011, on 60 machines with InfiniBand."""
    return f"""<!doctype html><html lang="en"><meta charset="utf-8"><title>Violet: crash recovery</title>
<meta name="viewport" content="width=device-width"><style>{STYLE}</style>
<h1>Crash recovery</h1><table>{rows}</table>
<h2>Timeline per node (measured)</h2>{_timeline(run)}<ul>{legend}</ul>
{scaling if simulated else ""}
"""
