"""The verdicts so far. They hold for one source tree and one set of make variables."""

import hashlib
import json
import os
import re
import subprocess
from pathlib import Path

from .steps import Verdict


def fingerprint() -> str:
    """A hash of the files that git does not ignore, and of the variables on make's command line that change a step."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    digest = hashlib.sha256()
    for name in sorted(subprocess.check_output(listing).split(b"\0")):
        if (path := Path(os.fsdecode(name))).is_file():
            digest.update(name + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    variables = re.findall(r"(?:\\.|\S)+", f" {os.environ.get('MAKEFLAGS', '')}".partition(" -- ")[2])
    digest.update(repr(sorted(it for it in variables if not it.startswith("STEPS="))).encode())
    return digest.hexdigest()


class Record:
    def __init__(self, path: Path, source: str) -> None:
        """Opens the record. One that is damaged or of another source is moved aside."""
        self.path, self.source = path, source
        self.steps: dict[str, tuple[Verdict, int, str]] = {}
        if not path.exists():
            return
        try:
            saved = json.loads(path.read_bytes())
            if saved["source"] != source:
                raise ValueError("the source tree or the make variables have changed")
            rows = saved["steps"].items()
            self.steps = {name: (Verdict(row["verdict"]), int(row["seconds"]), row["reason"]) for name, row in rows}
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            print(f"starting over: {error}; the earlier verdicts are in {path.replace(f'{path}.old')}")

    def get(self, name: str) -> tuple[Verdict, int, str]:
        return self.steps.get(name, (Verdict.NOT_RUN, 0, ""))

    def set(self, name: str, verdict: Verdict, seconds: float, reason: str) -> None:
        self.steps[name] = (verdict, round(seconds), reason)
        rows = {name: dict(zip(("verdict", "seconds", "reason"), row, strict=True)) for name, row in self.steps.items()}
        temporary = self.path.with_suffix(".tmp")
        temporary.write_text(json.dumps({"source": self.source, "steps": rows}, indent=2) + "\n")
        temporary.replace(self.path)
