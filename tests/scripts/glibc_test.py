"""Tests that the static builds refuse a glibc without built-in name services."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def make(target: str, getconf: str) -> subprocess.CompletedProcess[str]:
    """Runs a target with this script in place of getconf, and without a compiler."""
    with tempfile.TemporaryDirectory() as directory:
        script = Path(directory, "getconf")
        script.write_text(f"#!/bin/sh\n{getconf}\n")
        script.chmod(0o755)
        environment = {"PATH": f"{directory}:{os.environ['PATH']}"}
        command = ["make", "-C", str(ROOT), target, "CARGO=false"]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


class GlibcTest(unittest.TestCase):
    def test_an_older_or_unknown_library_is_refused_before_the_build(self) -> None:
        for target in ("dist", "pgo"):
            for getconf in ("echo glibc 2.33", "echo glibc 2.9", "exit 1"):
                self.assertIn("needs glibc 2.34 or later", make(target, getconf).stderr, (target, getconf))

    def test_the_minimum_and_later_versions_are_accepted(self) -> None:
        for version in ("2.34", "2.100", "3.0"):
            self.assertEqual(make("static-prerequisites", f"echo glibc {version}").returncode, 0, version)
