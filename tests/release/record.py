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
#: Untracked files that can change a step. Others in the top directory, such as `nohup.out`, are the user's own.
UNTRACKED_INPUT = re.compile(rb".*/.*|.*\.(md|rs|toml)|rust-toolchain|(GNU)?[Mm]akefile")
#: They change no step. The home directory differs when skipped steps are repeated as root.
NEUTRAL_VARIABLES = ("STEPS", "KEEP", "HOME", "CARGO_HOME")
#: The compiler, the programs or the tests read these from the environment themselves.
TOOL_VARIABLE = re.compile(r"\w*RUSTFLAGS|CFLAGS|UPDATE_EXPECT|(CARGO_PROFILE|PROPTEST|VIOLET)_\w+")
#: The remark on a pass that `--keep` has carried over.
KEPT = "on an earlier source tree"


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


def git_files(kind: str) -> list[bytes]:
    return subprocess.check_output(["git", "ls-files", "-z", "--exclude-standard", kind]).split(b"\0")


def fingerprint() -> Fingerprint:
    """Hashes the tracked files and the untracked inputs."""
    source, documents = hashlib.sha256(), hashlib.sha256()
    for name in sorted([*git_files("--cached"), *filter(UNTRACKED_INPUT.fullmatch, git_files("--others"))]):
        if (path := Path(os.fsdecode(name))).is_file():
            digest = documents if DOCUMENT.fullmatch(name) else source
            digest.update(name + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    source.update(repr(make_variables()).encode())
    return Fingerprint(source.hexdigest(), documents.hexdigest())


class Record:
    def __init__(self, path: Path, tree: Fingerprint, keeps_passes: bool = False) -> None:
        """Opens the record. One of another source is archived, so that undoing the change restores its verdicts."""
        self.path, self.tree, self.keeps_passes = path, tree, keeps_passes
        self.steps: dict[str, tuple[Verdict, int, str]] = {}
        self._load()
        if not path.exists() and self._archive(tree.source).exists():
            print("resuming an earlier run of this source tree and these variables")
            self._archive(tree.source).replace(path)
            self._load()

    def _archive(self, source: str) -> Path:
        return self.path.with_stem(f"{self.path.stem}-{source[:16]}")

    def _load(self) -> None:
        """Reads the verdicts, or moves the file aside if it is damaged or of another source."""
        if not self.path.exists():
            return
        try:
            saved = json.loads(self.path.read_bytes())
            archive, rows = self._archive(saved["source"]), saved["steps"].items()
            steps = {name: (Verdict(row["verdict"]), int(row["seconds"]), row["reason"]) for name, row in rows}
        except (ValueError, KeyError, TypeError, AttributeError):
            print(f"{self.path} is damaged; moved it to {self.path.replace(f'{self.path}.old')}")
            return
        if self.keeps_passes and (saved["source"], saved.get("documents")) != self.tree:
            passes = {name: row for name, row in steps.items() if row[0] == Verdict.PASSED and name != "build"}
            self.steps = {name: (verdict, seconds, KEPT) for name, (verdict, seconds, _) in passes.items()}
            return
        if saved["source"] != self.tree.source:
            print(f"the source tree or the variables have changed; moved the verdicts to {self.path.replace(archive)}")
            return
        self.steps = steps
        if saved.get("documents") != self.tree.documents:
            outdated = [step.name for step in STEPS if step.reads_documents and self.steps.pop(step.name, None)]
            print(f"the documents have changed; steps to repeat: {', '.join(outdated) or 'none'}")

    def get(self, name: str) -> tuple[Verdict, int, str]:
        return self.steps.get(name, (Verdict.NOT_RUN, 0, ""))

    def set(self, name: str, verdict: Verdict, seconds: float, reason: str) -> None:
        self.steps[name] = (verdict, round(seconds), reason)
        rows = {name: dict(zip(("verdict", "seconds", "reason"), row, strict=True)) for name, row in self.steps.items()}
        temporary = self.path.with_suffix(".tmp")
        temporary.write_text(json.dumps({**self.tree._asdict(), "steps": rows}, indent=2) + "\n")
        temporary.replace(self.path)
