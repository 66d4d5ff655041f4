"""The verdicts so far. They hold for one source tree and one set of make variables."""

import hashlib
import json
import os
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

from .steps import STEPS, Verdict

#: The manual and the published measurements. Only steps with `reads_documents` depend on them.
DOCUMENT = re.compile(rb"(docs|flamegraphs|testclient/records)/.*|.*\.md")
#: They change no step. The home directory differs when skipped steps are repeated as root.
NEUTRAL_VARIABLES = ("STEPS", "HOME", "CARGO_HOME")
#: The compiler, the programs or the tests read these from the environment themselves.
TOOL_VARIABLE = re.compile(r"\w*RUSTFLAGS|CFLAGS|UPDATE_EXPECT|(CARGO_PROFILE|PROPTEST|VIOLET)_\w+")


class Fingerprint(NamedTuple):
    #: Includes the make variables.
    source: str
    documents: str


def make_variables() -> list[str]:
    """The assignments on make's command line, and those of the environment that the Makefile or a tool reads."""
    arguments = re.findall(r"(?:\\.|\S)+", f" {os.environ.get('MAKEFLAGS', '')}".partition(" -- ")[2])
    read = re.findall(r"\$\((\w+)\)", Path("Makefile").read_text())
    read += filter(TOOL_VARIABLE.fullmatch, os.environ)
    assignments = {*arguments, *(f"{name}={os.environ[name]}" for name in read if name in os.environ)}
    return sorted(it for it in assignments if it.partition("=")[0] not in NEUTRAL_VARIABLES)


def fingerprint() -> Fingerprint:
    """Hashes the files that git does not ignore."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    source, documents = hashlib.sha256(), hashlib.sha256()
    for name in sorted(subprocess.check_output(listing).split(b"\0")):
        if (path := Path(os.fsdecode(name))).is_file():
            digest = documents if DOCUMENT.fullmatch(name) else source
            digest.update(name + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    source.update(repr(make_variables()).encode())
    return Fingerprint(source.hexdigest(), documents.hexdigest())


class Record:
    def __init__(self, path: Path, tree: Fingerprint) -> None:
        """Opens the record. One that is damaged or of another source is moved aside."""
        self.path, self.tree = path, tree
        self.steps: dict[str, tuple[Verdict, int, str]] = {}
        if not path.exists():
            return
        try:
            saved = json.loads(path.read_bytes())
            if saved["source"] != tree.source:
                raise ValueError("the source tree or the make variables have changed")
            rows = saved["steps"].items()
            self.steps = {name: (Verdict(row["verdict"]), int(row["seconds"]), row["reason"]) for name, row in rows}
            if saved.get("documents") != tree.documents:
                outdated = [step.name for step in STEPS if step.reads_documents and self.steps.pop(step.name, None)]
                print(f"the documents have changed; steps to repeat: {', '.join(outdated) or 'none'}")
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            print(f"starting over: {error}; the earlier verdicts are in {path.replace(f'{path}.old')}")

    def get(self, name: str) -> tuple[Verdict, int, str]:
        return self.steps.get(name, (Verdict.NOT_RUN, 0, ""))

    def set(self, name: str, verdict: Verdict, seconds: float, reason: str) -> None:
        self.steps[name] = (verdict, round(seconds), reason)
        rows = {name: dict(zip(("verdict", "seconds", "reason"), row, strict=True)) for name, row in self.steps.items()}
        temporary = self.path.with_suffix(".tmp")
        temporary.write_text(json.dumps({**self.tree._asdict(), "steps": rows}, indent=2) + "\n")
        temporary.replace(self.path)
