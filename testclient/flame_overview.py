"""Draws the README's flame graph from a recording of the gallery; `make flamegraph-index` runs it.

The gallery's graphs need a browser's zoom. This one must be legible as a picture, so the workers share one tower,
kernel time counts toward its system call, and a frame is drawn only if its function's name fits.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from html import escape
from pathlib import Path

GALLERY = Path(__file__).resolve().parent.parent / "flamegraphs"
STACKS = GALLERY / "01-reply-sockets-after/stacks.folded"
PICTURE = GALLERY / "overview.svg"
#: Functions that only pass their work on. Their callees take their place.
SKIPPED = {"start", "run", "serve_lanes", "serve_peers", "enqueue_or_shed", "wake_workers", "wait", "end_pass"}
#: The system calls of the recording, which get their own colour.
SYSTEM_CALLS = {"epoll_wait", "recvmmsg", "sched_yield", "sendmmsg", "syscall"}
#: Pixels: the picture's width, a frame's height, and the most that a letter of its label needs on average.
WIDTH, HEIGHT, LETTER = 880, 24, 6.4
THREAD, FUNCTION, SYSTEM_CALL = "#cdbcf0", "#e9e1f9", "#ffd199"


@dataclass
class Frame:
    """A function under one chain of callers."""

    samples: int = 0
    callees: dict[str, "Frame"] = field(default_factory=dict)


def read(folded: str) -> Frame:
    """The tree of the stacks, whose first level is the threads."""
    root = Frame()
    for line in folded.splitlines():
        stack, samples = line.rsplit(" ", 1)
        thread, *functions = (name.rsplit("::", 1)[-1] for name in stack.split(";") if not name.endswith("_[k]"))
        frame, caller = root, ""
        root.samples += int(samples)
        for name in [re.sub(r"-\d+$", "-N", thread), *functions]:
            if name not in SKIPPED and name != caller:
                frame, caller = frame.callees.setdefault(name, Frame()), name
                frame.samples += int(samples)
    return root


def place(frame: Frame, x: float, depth: int, scale: float) -> Iterator[tuple[str, float, float, int]]:
    """The name, left edge, width and depth of each frame above this one whose name fits."""
    for name, callee in sorted(frame.callees.items(), key=lambda pair: -pair[1].samples):
        width = callee.samples * scale
        if len(name) * LETTER + 4 <= width:
            yield name, x, width, depth
            yield from place(callee, x, depth + 1, scale)
            x += width


def draw(folded: str) -> str:
    """The graph as SVG."""
    root = read(folded)
    boxes = list(place(root, 0, 0, WIDTH / root.samples))
    height = HEIGHT * (1 + max(depth for *_, depth in boxes))
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
        ' font-family="Helvetica, Arial, sans-serif" font-size="12" text-anchor="middle">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for name, x, width, depth in boxes:
        y = height - HEIGHT * (depth + 1)
        colour = THREAD if depth == 0 else SYSTEM_CALL if name in SYSTEM_CALLS else FUNCTION
        lines.append(f'<path d="M{x:.1f} {y}h{width:.1f}v{HEIGHT}H{x:.1f}z" fill="{colour}" stroke="white"/>')
        lines.append(f'<text x="{x + width / 2:.1f}" y="{y + 16}">{escape(name)}</text>')
    return "\n".join([*lines, "</svg>", ""])


if __name__ == "__main__":
    PICTURE.write_text(draw(STACKS.read_text(encoding="utf-8")), encoding="utf-8")
