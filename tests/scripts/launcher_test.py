"""Tests the launcher that the Python tools share, with shell commands in place of servers."""

import os
import signal
import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch

from harness.launcher import Failed, Process, TooSlow, run_client


class LauncherTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def start(self, script):
        process = Process("server", ["sh", "-c", script], self.directory / "log")
        self.addCleanup(process.kill)
        return process

    def test_a_restart_keeps_the_log_but_shows_only_its_own_output(self):
        self.start("echo ready").wait()
        second = self.start("echo port in use >&2; exit 2")
        with self.assertRaisesRegex(Failed, "^server exited with status 2: port in use$"):
            second.wait_until_ready(lambda: "ready" in second.output())
        self.assertEqual((self.directory / "log").read_text(), "ready\nport in use\n")

    def test_the_callers_settings_do_not_reach_a_server(self):
        with patch.dict(os.environ, VIOLET_REPLICAS="1", OTHER="kept"):
            process = self.start("echo $VIOLET_REPLICAS$OTHER")
        self.assertEqual((process.wait(), process.output()), (0, "kept\n"))

    def test_a_server_that_is_never_ready_is_killed(self):
        with self.assertRaises(TooSlow), self.start("exec sleep 600") as process:
            process.wait_until_ready(lambda: False, seconds=0)
        self.assertEqual(process.wait(), -signal.SIGKILL)

    def test_a_server_that_ignores_sigterm_is_killed(self):
        process = self.start("trap '' TERM; echo ready; exec sleep 600")
        process.wait_until_ready(lambda: "ready" in process.output())
        with self.assertRaises(TooSlow):
            process.stop(seconds=0)
        self.assertEqual(process.wait(), -signal.SIGKILL)

    def test_only_a_timeout_of_the_client_may_be_due_to_the_host(self):
        client = self.directory / "client"
        client.write_text('#!/bin/sh\nexit "$3"\n')
        client.chmod(0o755)
        for status, expected in (("1", Failed), ("3", TooSlow)):
            with self.assertRaises(Failed) as caught:
                run_client(client, ["127.0.0.1:1"], status)
            self.assertIs(type(caught.exception), expected)
