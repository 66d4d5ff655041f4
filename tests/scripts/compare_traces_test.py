"""Tests the trace comparison with shell scripts in place of the two binaries."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import compare_traces

SIMULATOR = """#!/bin/sh
case "$*" in
  *--help) echo '--profile <profile> Fault profile [possible'; echo 'values: calm, rough]';;
  %s
  *--script*) echo transcript;;
  *) echo '9 datagrams, trace 00000000000000a1'; echo "$$ s elapsed";;
esac
"""


class CompareTraces(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def compare(self, status, *flags, old="", new=""):
        for name, case in (("old", old), ("new", new)):
            (self.directory / name).write_text(SIMULATOR % case)
            (self.directory / name).chmod(0o755)
        command = [sys.executable, compare_traces.__file__, "old", "new", "--cache=cache", "--scenarios=items_counter"]
        done = subprocess.run([*command, *flags], cwd=self.directory, capture_output=True, text=True)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout

    def test_every_selected_run_is_compared(self):
        self.assertEqual(self.compare(0, new="never) ;;"), "13 of 13 runs are identical\n")
        self.assertIn("3 of 3", self.compare(0, "--seeds=3", "--profiles=calm", "--modes=strict", "--scenarios=none"))

    def test_a_rebuilt_binary_with_one_other_hash_fails_with_a_command_that_shows_it(self):
        self.compare(0)
        lines = self.compare(1, new="*rough*backups*items*) echo ', trace 00000000000000b2';;").splitlines()
        self.assertEqual(lines[2], "12 of 13 runs are identical")
        shown = subprocess.run(["bash", "-c", lines[1]], capture_output=True, text=True).stdout
        self.assertIn("+, trace 00000000000000b2", shown)

    def test_another_transcript_or_verdict_fails(self):
        for case in ("*--script*) echo other;;", "*calm*) echo ', trace 00000000000000a1'; exit 1;;"):
            self.assertIn("DIFFERS", self.compare(1, new=case))

    def test_runs_without_a_result_are_not_identical(self):
        for case in ("*calm*) ;;", "*calm*) echo ', trace 0000000000000000';;", "*--script*) echo x; exit 2;;"):
            self.assertIn("NO RESULT", self.compare(1, old=case, new=case))
        self.assertIn("still ran", self.compare(1, "--seeds=0", "--timeout=1", new="*--script*) exec sleep 600;;"))

    def test_an_empty_or_unknown_selection_is_refused(self):
        for flags in (["--modes=x"], ["--profiles="], ["--scenarios=x"], ["--seeds=0", "--scenarios=none"]):
            self.compare(2, *flags)
