"""The report decides whether a run is green, so it must not overlook anything."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

PASSING_STEP = "0 1 1 0 build\n"


def junit(**tests):
    """A JUnit file with a test for each name, which contains the element that its value names."""
    cases = (f'<testcase classname="c" name="{name}">{element and f"<{element}/>"}</testcase>' for name, element in tests.items())
    return f"<testsuite>{''.join(cases)}</testsuite>"


def report(files, ci=""):
    """Returns the exit status and output of the report about these files."""
    with tempfile.TemporaryDirectory() as folder:
        for name, text in ({"steps": PASSING_STEP} | files).items():
            Path(folder, name).write_text(text)
        command = [sys.executable, Path(__file__).with_name("report.py"), folder, "1"]
        done = subprocess.run(command, env=os.environ | {"CI": ci}, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout


class Report(unittest.TestCase):
    def expect(self, result, status, *lines):
        self.assertEqual(result[0], status, result[1])
        for line in lines:
            self.assertIn(line, result[1].splitlines())

    def test_a_failed_step_or_test_fails_the_run(self):
        self.expect(report({"steps": "1 1 1 0 lints\n"}), 1, "!! FAILED: lints")
        self.expect(report({"rust.xml": junit(a="", b="failure", c="error")}), 1, "2 passed, 2 failed, 0 skipped")

    def test_what_cannot_run_is_counted_as_skipped(self):
        files = {"steps": "77 1 1 0 packages\n", "stock.xml": junit(a="skipped"), "left-out": "be root\towners\n"}
        self.expect(report(files), 0, "!! SKIPPED: packages", "!! SKIPPED: stock: c a", "0 passed, 0 failed, 3 skipped")

    def test_ci_fails_for_each_kind_of_skip(self):
        for files in {"steps": "77 1 1 0 packages\n"}, {"stock.xml": junit(a="skipped")}, {"left-out": "be root\towners\n"}:
            self.expect(report(files, ci="true"), 1)

    def test_ci_may_skip_the_listed_steps_but_not_fail_them(self):
        skipped = "77 1 1 0 Docker engine\n77 1 1 0 advisory database\n"
        self.expect(report({"steps": skipped}, ci="true"), 0, "0 passed, 0 failed, 2 skipped")
        self.expect(report({"steps": "1 1 1 0 Docker engine\n"}, ci="true"), 1)

    def test_a_pass_on_a_retry_fails_the_run(self):
        self.expect(report({"rust.xml": junit(a="flakyFailure")}), 1, "!! FAILED: rust: c a")

    def test_what_is_left_out_is_listed_under_its_remedy(self) -> None:
        files = {"left-out": "be root\trust: owners\n" * 20 + "be root\tpackages\n"}
        self.expect(report(files), 0, "!! LEFT OUT. To run these, be root:", "     packages", "     and 6 more")

    def test_an_unreadable_file_is_a_named_failure(self) -> None:
        for name, text in ("steps", "0 1"), ("left-out", "be ro"), ("stock.xml", ""), ("stock.xml", "<testsuite><test"):
            status, output = report({"stock.xml": junit(a="")} | {name: text})
            self.assertEqual(status, 1)
            self.assertIn(f"!! FAILED: {name} can't be read", output)
