"""The verdict on each mode, the table and the exit status."""

from dataclasses import dataclass, field

from . import faults, resources
from .load import KINDS
from .modes import Mode

CHECKS_MIN = 10_000
RATE_SHARE_MIN = 0.5
# EX_TEMPFAIL.
UNDECIDED = 75


@dataclass
class Result:
    """What one mode's run has found. `faults` has the seconds from each fault until the cluster had settled."""

    mode: str
    failures: list[str] = field(default_factory=list)
    doubts: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    seconds: float = 0
    rate: int = 0
    longest_delay: float = 0
    evicted: int = 0
    expired: int = 0
    counts: dict[str, int] = field(default_factory=dict)
    faults: dict[str, list[float]] = field(default_factory=dict)
    samples: dict[str, list[resources.Sample]] = field(default_factory=dict)

    @property
    def verdict(self) -> str:
        """A failure outweighs any doubt."""
        return "failed" if self.failures else "undecided" if self.doubts else "passed"


def gaps(result: Result, mode: Mode, rate: int) -> list[str]:
    """The reasons why a run has shown too little to pass."""
    skipped = [name for name in (*faults.REPEATING, faults.full_restart(mode)) if name not in result.faults]
    unseen = [kind.name for kind in KINDS if not result.counts.get(f"{kind.name} hits")]
    is_warm = bool(result.samples) and all(map(resources.is_warm, result.samples.values()))
    if not result.seconds:
        return ["the run ended early"]
    reasons = {
        f"faults that did not run: {', '.join(skipped)}": bool(skipped),
        f"kinds of keys that no read found: {', '.join(unseen)}": bool(unseen),
        f"fewer than {CHECKS_MIN:,} checks": result.counts.get("checks", 0) < CHECKS_MIN,
        f"the load reached only {result.rate} of {rate} requests/s": result.rate < RATE_SHARE_MIN * rate,
        "too few samples or log compactions to tell whether resources level off": not is_warm,
        "no record was evicted": mode.evicts and not result.evicted,
        "no expired item was reclaimed": not result.expired,
    }
    return [reason for reason, applies in reasons.items() if applies]


def exit_status(results: list[Result]) -> int:
    """0 if all modes passed, 1 if any failed, and otherwise UNDECIDED."""
    verdicts = {result.verdict for result in results}
    return 1 if "failed" in verdicts else UNDECIDED if "undecided" in verdicts else 0


def table(results: list[Result]) -> str:
    """One row per mode, and then the reasons. Each resource is that of the spared node on which it grew most."""
    heads = "Mode,Result,Requests/s,Checks,Unanswered,Faults,Written MiB,RSS MiB,Disk MiB,Descriptors"
    rows, remarks = [heads.split(",")], []
    for result in results:
        counts = [result.rate, result.counts.get("checks", 0), result.counts.get("unanswered", 0)]
        counts.append(sum(map(len, result.faults.values())))
        counts.append(int(min((samples[-1].written_mib for samples in result.samples.values()), default=0)))
        row = [result.mode, result.verdict, *(f"{count:,}" for count in counts)]
        levels = [resources.levels(samples) for samples in result.samples.values()]
        for name in resources.TOLERANCES:
            early, late = max((node[name] for node in levels), key=lambda pair: pair[1] - pair[0], default=(0, 0))
            row.append(f"{early:.0f} -> {late:.0f}" if levels else "-")
        rows.append(row)
        remarks += [f"{result.mode}: {text}" for text in result.failures[:5] + result.doubts + result.notes]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows] + ["", *remarks])
