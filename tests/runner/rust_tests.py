"""Runs the Rust tests whose needs this machine can meet, and records the others for report.py.

A test names its needs in its mark, as in `#[ignore = "needs postgres, curl"]`, or is marked as `slow`.
The tests of a module named `long` only run with --long. Nextest runs the tests if it is installed.
Otherwise this script does so in the same way: each test in a process of its own, with a second
attempt if it fails, unless TEST_RETRIES is 0.
"""

import argparse
import contextlib
import functools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

HIDE_TOOLS: Path = Path(__file__).resolve().with_name("hide-tools.sh")
LINK_BASIC_PROGRAMS: Path = HIDE_TOOLS.with_name("basic-programs.sh")
TOOL_SCRIPTS: Path = Path(__file__).resolve().parents[1] / "tools"

MAY_RETRY: bool = os.environ.get("TEST_RETRIES") != "0"
TIMEOUT_SECONDS: int = 12 * 60
LONG_TIMEOUT_SECONDS: int = 60 * 60


class MarkError(Exception):
    """The mark of a test doesn't say why it is ignored in a way that this script understands."""


@dataclass(frozen=True)
class Test:
    name: str
    # The name of Cargo's target, its program, and the folder of its package.
    target: str
    program: str
    folder: Path
    # The reason in `#[ignore]`, or None if the test isn't ignored.
    mark: str | None
    # Whether a plain `cargo test` builds the target. It doesn't if the manifest says `test = false`.
    is_default_target: bool

    def __str__(self) -> str:
        return f"{self.target} {self.name}"

    def is_long(self) -> bool:
        return "long" in self.name.split("::")[:-1]

    def is_quick(self) -> bool:
        """Whether ./test runs it."""
        return self.is_default_target and self.mark is None

    def needs(self) -> tuple[str, ...]:
        if self.mark in (["takes minutes"] if self.is_long() else [None, "slow"]):
            return ()

        prefix = "takes minutes, needs " if self.is_long() else "needs "
        if self.mark is None or not self.mark.startswith(prefix):
            raise MarkError(f'expected a mark such as #[ignore = "{prefix}postgres, curl"]')
        return tuple(self.mark.removeprefix(prefix).split(", "))


def output(*command: str, env: dict[str, str] | None = None) -> str:
    return subprocess.check_output(command, env=env, text=True).strip()


@functools.cache
def standard_library() -> dict[str, str]:
    """The variable with which the tests of procedural macros find Rust's standard library."""
    return {"LD_LIBRARY_PATH": output("rustc", "--print", "target-libdir")}


def read_marks(program: str) -> dict[str, str | None]:
    """Returns the name and the mark of each test in a program."""
    env = os.environ | standard_library()
    names = re.findall(r"(?m)^(\S+): test$", output(program, "--list", env=env))
    ignored = re.findall(r"(?m)^(\S+): test$", output(program, "--list", "--ignored", env=env))

    # Lists have no reasons. The program prints them when it is asked to run the tests that it ignores.
    printed = output(program, "--exact", *ignored, env=env) if ignored else ""
    reasons = dict(re.findall(r"(?m)^test (\S+) .*\.\.\. ignored, (.*)$", printed))
    return {name: reasons.get(name, "") if name in ignored else None for name in names}


def find_tests(selection: list[str]) -> list[Test]:
    tests = []
    for line in output("cargo", "test", "--no-run", "--quiet", "--message-format=json-render-diagnostics", *selection).splitlines():
        built = json.loads(line)
        if built.get("executable") and built["profile"]["test"]:
            target, program, folder = built["target"]["name"], built["executable"], Path(built["manifest_path"]).parent
            tests += [Test(name, target, program, folder, mark, built["target"]["test"]) for name, mark in read_marks(program).items()]
    return tests


@functools.cache
def remedy_for(needs: tuple[str, ...]) -> str:
    """What the user has to do to meet these needs. It is empty if they can be met."""
    done = subprocess.run([TOOL_SCRIPTS / "needs.sh", *needs], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise MarkError(done.stderr.strip())
    return done.stdout.strip()


def run_with_nextest(arguments: list[str], tests: list[Test], found: list[Test], junit: Path) -> bool:
    host = output("rustc", "--print", "host-tuple").upper().replace("-", "_")
    env = os.environ | {f"CARGO_TARGET_{host}_RUNNER": str(HIDE_TOOLS)}

    # Tests are selected by name, and another program may have a test of the same name.
    names = {test.name for test in tests}
    excluded = {test for test in found if test.name in names} - set(tests)
    others = " | ".join(f"(binary(={test.target}) & test(={test.name}))" for test in excluded) or "none()"

    written = Path("target/nextest/default/junit.xml")
    written.unlink(missing_ok=True)
    command = ["cargo", "nextest", "run", "--cargo-quiet", "--run-ignored=all", "--filterset", f"not ({others})", *arguments]
    if not MAY_RETRY:
        command.append("--retries=0")
    status = subprocess.call([*command, "--", "--exact", *sorted(names)], env=env)

    if written.exists():
        shutil.copy(written, junit)
    return status == 0


def attempt(test: Test) -> bool:
    """Runs a test once, and ends what it has left running. Shows the output of failures and of long trials."""
    command = [str(HIDE_TOOLS), test.program, "--exact", test.name, "--nocapture"]
    if test.mark is not None:
        command.append("--ignored")
    env = os.environ | standard_library() | {"CARGO_MANIFEST_DIR": str(test.folder)}

    with tempfile.TemporaryFile() as log:
        process = subprocess.Popen(command, cwd=test.folder, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0)
        try:
            verdict = "passed" if process.wait(LONG_TIMEOUT_SECONDS if test.is_long() else TIMEOUT_SECONDS) == 0 else "FAILED"
        except subprocess.TimeoutExpired:
            verdict = "TIMED OUT"

        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        has_passed = process.wait() == 0

        if test.is_long() or not has_passed:
            log.seek(0)
            print(f"--- {verdict}: {test}\n{log.read().decode(errors='replace')}", flush=True)
    return has_passed


def run_test(test: Test) -> ElementTree.Element:
    """Runs a test, and returns its element of a JUnit file."""
    started = time.monotonic()
    case = ElementTree.Element("testcase", classname=test.target, name=test.name)

    # A long trial looks for rare faults, which a second attempt would hide.
    if not attempt(test):
        passed_on_retry = MAY_RETRY and not test.is_long() and attempt(test)
        ElementTree.SubElement(case, "flakyFailure" if passed_on_retry else "failure")

    case.set("time", f"{time.monotonic() - started:.3f}")
    return case


def run_without_nextest(tests: list[Test], at_once: int, junit: Path) -> bool:
    print(f"Running {len(tests)} tests, {at_once} at a time", flush=True)
    suite = ElementTree.Element("testsuite")
    with ThreadPoolExecutor(at_once) as pool:
        suite.extend(list(pool.map(run_test, tests)))

    ElementTree.ElementTree(suite).write(junit)
    return suite.find("testcase/failure") is None


def choose(tests: list[Test], long: bool, left_out: Path) -> tuple[list[Test], list[str]]:
    """Returns the tests that can run and the errors in marks, and adds the tests that can't run to a file."""
    chosen, errors = [], []
    for test in tests:
        try:
            remedy = remedy_for(test.needs())
        except MarkError as error:
            errors.append(f"{test}: {error}")
            continue

        if test.is_long() != long:
            continue
        if remedy:
            with left_out.open("a") as file:
                file.write(f"{remedy}\trust: {test}\n")
        else:
            chosen.append(test)
    return chosen, errors


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other options select Cargo's targets.", allow_abbrev=False)
    parser.add_argument("junit", type=Path, help="the file to write, in the folder that report.py reads")
    parser.add_argument("--filter", default="", help="a part of the names of the tests")
    parser.add_argument("--install", action="store_true", help="first install what these tests need")
    parser.add_argument("--long", action="store_true", help="run the long trials, one at a time")
    parser.add_argument("--rest", action="store_true", help="omit the tests that ./test runs")
    parser.add_argument("--profile", default="dev", help="the profile with which Cargo builds")
    options, selection = parser.parse_known_args()

    found = find_tests(["--profile", options.profile, *selection])
    wanted = [test for test in found if options.filter in test.name]
    tests, errors = choose(wanted, options.long, options.junit.with_name("left-out"))
    if options.rest:
        tests = [test for test in tests if not test.is_quick()]
    needs = sorted({need for test in tests for need in test.needs()})
    if options.install and needs:
        subprocess.check_call([TOOL_SCRIPTS / "install.sh", *needs])

    # Nodes inside the process of a test get the same authorities as those of tests/support/command.rs.
    # Nothing can be downloaded from here on.
    os.environ.update(SSL_CERT_FILE=str(TOOL_SCRIPTS.parent / "support/ssl/system-authority.crt"), SSL_CERT_DIR="")

    # If the runner writes no results, the report names this empty file.
    options.junit.write_text("")
    with tempfile.TemporaryDirectory() as basic_programs:
        subprocess.check_call([LINK_BASIC_PROGRAMS, basic_programs])
        os.environ["BASIC_PROGRAMS"] = basic_programs

        if options.long:
            has_passed = run_without_nextest(tests, 1, options.junit)
        elif tests and Path(os.environ["TOOLS"], "conda/bin/cargo-nextest").exists():
            has_passed = run_with_nextest(["--cargo-profile", options.profile, *selection], tests, found, options.junit)
        else:
            has_passed = run_without_nextest(tests, 2 * len(os.sched_getaffinity(0)), options.junit)

    for error in errors:
        print(f"!! WRONG MARK: {error}")
    return 0 if has_passed and not errors else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except subprocess.CalledProcessError as failure:
        sys.exit(f"{failure.cmd[0]} has failed with status {failure.returncode}")
