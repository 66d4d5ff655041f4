"""The steps of the release check, and the verdict on one run of a step."""

import enum
import os
import re
import shutil
import subprocess
from dataclasses import dataclass

from .process import Run

#: A real-time step that fails while other programs or the hypervisor take this share of the CPUs is undecided.
FOREIGN_CPU_MAX = 0.25
#: The same if the host pauses for this long.
PAUSE_SECONDS_MAX = 2.0
#: The exit status by which a tool reports that it could not decide (EX_TEMPFAIL).
UNDECIDED_STATUS = 75
#: How the test client reports a conformance stage that one wire format lacks.
NOT_IN_FORMAT = "not supported in this format"
#: How the tools report a part that they leave out.
SKIP_LINE = re.compile(rf"^SKIPPED (?!.*{NOT_IN_FORMAT}).*|^.*\bskipped(?:, because| the|:) .*", re.MULTILINE)
#: How a fault scenario that exits 0 reports a limit that the host's noise kept it from checking.
INCONCLUSIVE = ": inconclusive: "
#: How the network emulator reports that it added delay of its own. It then exits with 1.
EMULATOR_LIMITED = "EMULATOR-LIMITED: the router's p99 lag is above"
#: How the testbed reports a leak, which no load excuses.
LEAK = "✗ left behind: "
#: The findings of fault scenarios that are about a time limit alone. A wrong result is a separate finding.
SPEED_FINDING = re.compile(
    "times the healthy baseline|per key grew|convergence was too slow|unchanged keys were slow"
    "|member counts: |repair did not finish|full service took|no wrong value| writes failed"
)


class Verdict(str, enum.Enum):
    PASSED = "passed"
    FAILED = "FAILED"
    SKIPPED = "skipped"
    UNDECIDED = "undecided"
    NOT_RUN = "not run"


@dataclass(frozen=True)
class Step:
    name: str
    #: The arguments of `make`, if they are not the name.
    make: str = ""
    #: Programs, "static-PROGRAM" or "root". The step is skipped without one of `needs`, and runs only in part without
    #: one of `uses`.
    needs: str = ""
    uses: str = ""
    #: Its result can depend on the host's load.
    is_real_time: bool = True
    #: It tests or packages the documents.
    reads_documents: bool = False
    #: The variables of `make` that keep it within the default budget. None if only a full check runs it.
    brief: str | None = ""
    #: The target that compiles what it needs besides `build`. That target runs earlier, in the background.
    builds: str = ""

    def variables(self, is_full: bool) -> list[str]:
        return [] if is_full else (self.brief or "").split()

    def arguments(self, is_full: bool) -> list[str]:
        """The arguments of `make`."""
        return [*(self.make or self.name).split(), *self.variables(is_full)]


SCENARIOS = (
    "restart-empty rolling-restart suspend suspend-few-hints machine-stops mass-restart restart-full power-cut "
    "power-cut-sync switch-to-sync slow-disk old-copy values-on-disk grow-shrink second-round halves bad-node "
    "locked-down disk-damage disk-damage-strict disk-damage-backups thread-stalls hundred many-keys"
)

#: The scenarios that do not fit the default budget as they are.
BRIEF_SCENARIOS: dict[str, str | None] = {
    **dict.fromkeys(["mass-restart", "restart-full", "power-cut", "power-cut-sync"], "ENDURE_OPTIONS=--rounds=3"),
    **dict.fromkeys(["disk-damage", "disk-damage-strict", "disk-damage-backups"], "ENDURE_OPTIONS=--rounds=8"),
    **dict.fromkeys(["suspend-few-hints", "bad-node", "many-keys"], None),
}

#: The steps that mostly wait come first, so that the builds for the others can run beside them.
#: Each fault scenario is a step, so that an interruption costs little.
STEPS = [
    Step("build", is_real_time=False),
    Step("clients-check"),
    Step("capture-check", needs="root ip openssl"),
    *(
        Step(f"endure-{name}", f"endure SCENARIO={name}", brief=BRIEF_SCENARIOS.get(name, ""))
        for name in SCENARIOS.split()
    ),
    Step("k8s-check", needs="root micromamba ip nft openssl unshare nsenter setpriv static-busybox promtool"),
    Step("recovery", brief="RECOVERY_OPTIONS=--simulate=5,20"),
    Step("portable-check", is_real_time=False, brief=None),
    Step("model-check", is_real_time=False),
    Step("upgrade", needs="git", uses="javac", builds="upgrade-build"),
    Step("testbed", needs="root sshd nsenter", brief="NODES=5", builds="testbed-build"),
    Step("dist-check", reads_documents=True, builds="dist-build"),
    Step("dist-upgrade-check", needs="git", reads_documents=True, brief=None, builds="dist-build"),
    Step("profile-check", builds="dist-build"),
    Step("fuzz", needs="c++", brief="FUZZ_SECONDS=10", builds="fuzz-build"),
    Step(
        "test",
        uses="root valgrind promtool perf chromium script javac protoc ip nft sshd",
        reads_documents=True,
        builds="test-build",
    ),
    Step("test-newest", needs="micromamba", builds="test-build"),
    Step("snapshot-check", brief="SNAPSHOTS=20", builds="test-build"),
    # A shorter soak writes too little to tell whether resources level off.
    Step("soak", brief="SOAK_OPTIONS=--minutes=15"),
    Step("instructions", needs="valgrind", is_real_time=False),
    Step("sim-check", is_real_time=False, brief=None),
    Step("sim-scripts", is_real_time=False, brief="SIM_BUDGET=180", builds="test-build"),
    Step("sim-long", is_real_time=False, brief="SIM_BUDGET=45", builds="test-build"),
    # The other slow examples are builds. They recompile the release binaries with other features, so this step is last.
    Step(
        "docs-check",
        needs="curl",
        uses="root sshd nsenter",
        reads_documents=True,
        brief="DOCS_TEST=testbed",
        builds="test-build",
    ),
]


def missing(requirements: str) -> str:
    """Those of the requirements that this host lacks."""
    path = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"

    def has(name: str) -> bool:
        if name == "root":
            return os.geteuid() == 0
        program = shutil.which(name.removeprefix("static-"), path=path)
        if program and name.startswith("static-"):
            return has("ldd") and subprocess.run(["ldd", program], capture_output=True, check=False).returncode != 0
        return program is not None

    return ", ".join(name for name in requirements.split() if not has(name))


def disturbance(run: Run) -> str:
    """How the host disturbed a failed run, if it did."""
    if run.foreign_cpu > FOREIGN_CPU_MAX:
        return f"failed while other programs took {run.foreign_cpu:.0%} of the CPUs"
    if run.longest_pause > PAUSE_SECONDS_MAX:
        return f"failed after the host had paused for {run.longest_pause:.0f} s"
    return ""


def judge(step: Step, run: Run, output: str) -> tuple[Verdict, str]:
    """The verdict on a step that has run to its end, and the reason if it has not passed."""
    skips = [line.strip() for line in SKIP_LINE.findall(output)]
    if run.status == 0:
        if unchecked := [line.strip() for line in output.splitlines() if INCONCLUSIVE in line]:
            return Verdict.UNDECIDED, "; ".join(unchecked)
        skips += [f"no {tools}" for tools in [missing(step.uses)] if tools]
        return (Verdict.SKIPPED, f"in part, the rest passed: {'; '.join(skips)}") if skips else (Verdict.PASSED, "")
    # A fault scenario judges its own run. A broken guarantee stays a failure on any host, but a missed speed does not.
    findings = "".join(re.findall(r"^BROKEN \S+ in \d+ s\n((?: .*\n?)*)", output, re.MULTILINE)).splitlines()
    if findings and all(map(SPEED_FINDING.search, findings)) and (excuse := disturbance(run)):
        return Verdict.UNDECIDED, excuse
    scenarios = dict(re.findall(r"^(BROKEN|UNDECIDED|SKIPPED) \S+ in \d+ s\n?(.*)", output, re.MULTILINE))
    for word, verdict in ("BROKEN", Verdict.FAILED), ("UNDECIDED", Verdict.UNDECIDED), ("SKIPPED", Verdict.SKIPPED):
        if word in scenarios:
            return verdict, scenarios[word].strip()
    # make exits with 2 whatever the status of the recipe was.
    status = int([run.status, *re.findall(r"^make.*: \*\*\* .* Error (\d+)$", output, re.MULTILINE)][-1])
    if status == UNDECIDED_STATUS:
        return Verdict.UNDECIDED, "see its log"
    if LEAK in output:
        return Verdict.FAILED, "the testbed left something behind"
    if step.is_real_time and EMULATOR_LIMITED in output:
        return Verdict.UNDECIDED, "failed while the emulator added delay of its own"
    # The soak, too, tells a busy host from a failure by itself.
    if step.is_real_time and step.name != "soak" and (excuse := disturbance(run)):
        return Verdict.UNDECIDED, excuse
    return Verdict.FAILED, f"exit status {status}"
