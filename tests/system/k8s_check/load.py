"""Runs the workload in a client's network namespace, and judges its tally."""

import json
import math
import subprocess
import sys
from pathlib import Path

from . import workload
from .commands import CheckError
from .network import Namespace
from .report import Report

COLD_KEYS = 50_000


class Load:
    """A running workload. The cold keys are stored when the constructor returns."""

    def __init__(self, client: Namespace, server: str, key_file: Path | None, logs: Path) -> None:
        self._log = logs / "workload.log"
        command = [*client.enter, sys.executable, "-B", workload.__file__, server, str(COLD_KEYS), str(key_file or "")]
        with self._log.open("a") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        if self._process.stdout is None or not self._process.stdout.readline():
            raise CheckError(f"the workload could not store its keys; see {self._log}")

    def finish(self, report: Report, outage: tuple[float, float] = (math.inf, math.inf)) -> None:
        """Stops the load and reports it. Only requests that began during the outage may have failed."""
        printed, _ = self._process.communicate(timeout=300)
        if self._process.returncode != 0:
            raise CheckError(f"the workload could not read its keys back; see {self._log}")
        tally = workload.Tally(**json.loads(printed))
        failed = sum(not outage[0] <= begun <= outage[1] for begun in tally.failures)
        excused = f" (and {len(tally.failures) - failed} during the outage)" if outage[0] < math.inf else ""
        report.expect(
            tally.requests > 0 and failed == tally.stale == tally.lost == 0,
            f"{tally.requests} requests: {failed} failed{excused}, {tally.stale} stale, "
            f"slowest {tally.slowest_seconds:.2f} s; {tally.lost} of {tally.keys} keys lost",
        )
