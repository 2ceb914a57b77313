"""Prints the report of a test run, and fails unless all that should be checked has been.

Usage: report.py FOLDER SECONDS

The folder has the file `steps` of steps.sh, and a JUnit file for each suite. SUITE.retry.xml holds a
second attempt. `ignored` lists Rust tests that weren't run.
"""

import os
import sys
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from xml.etree import ElementTree

# The exit status of a step that can't run on this machine.
CANNOT_RUN: int = 77
# The only steps that CI may skip. Any other step or test that is skipped there fails the run.
OPTIONAL_IN_CI: frozenset[str] = frozenset({"Docker engine", "advisory database"})
SLOWEST_SHOWN: int = 20


class Outcome(Enum):
    PASSED = "passed"
    RETRIED = "ONLY PASSED ON RETRY"
    SKIPPED = "SKIPPED"
    FAILED = "FAILED"


@dataclass
class Result:
    name: str
    outcome: Outcome
    seconds: float = 0
    cpu_seconds: float = 0


def read_steps(file: Path) -> list[Result]:
    steps = []
    for line in file.read_text().splitlines():
        status, wall, user, system, name = line.split(maxsplit=4)
        outcome = {0: Outcome.PASSED, CANNOT_RUN: Outcome.SKIPPED}.get(int(status), Outcome.FAILED)
        steps.append(Result(name, outcome, float(wall), float(user) + float(system)))
    return steps


def read_junit(file: Path, suite: str) -> list[Result]:
    tests = []
    for test in ElementTree.parse(file).iter("testcase"):
        tags = {child.tag for child in test}
        if tags & {"failure", "error"}:
            outcome = Outcome.FAILED
        elif "skipped" in tags:
            outcome = Outcome.SKIPPED
        elif tags & {"flakyFailure", "flakyError"}:
            outcome = Outcome.RETRIED
        else:
            outcome = Outcome.PASSED
        tests.append(Result(f"{suite}: {test.get('classname')} {test.get('name')}", outcome, float(test.get("time", 0))))
    return tests


def read_suite(file: Path) -> list[Result]:
    """Returns the tests of a suite. A test that has failed counts with the result of its second attempt."""
    tests = read_junit(file, file.stem)
    retry = file.with_suffix(".retry.xml")
    if not retry.exists():
        return tests

    # A failed set-up has another name than the tests that it has kept from running, so names may be missing.
    # If the second attempt as a whole has failed, so has its step.
    second = {test.name: test for test in read_junit(retry, file.stem)}
    for test in tests:
        again = second.pop(test.name, None)
        if test.outcome is Outcome.FAILED:
            test.outcome = Outcome.RETRIED if again is None or again.outcome is Outcome.PASSED else again.outcome
    return tests + list(second.values())


def read_tests(folder: Path) -> list[Result]:
    suites = [file for file in sorted(folder.glob("*.xml")) if not file.name.endswith(".retry.xml")]
    tests = [test for file in suites for test in read_suite(file)]

    ignored = folder / "ignored"
    if ignored.exists():
        tests += [Result(f"rust: {name} (needs root)", Outcome.SKIPPED) for name in ignored.read_text().splitlines()]
    return tests


def print_times(steps: list[Result], tests: list[Result], seconds: int) -> None:
    if tests:
        print("\nThe slowest tests:")
    for test in sorted(tests, key=lambda test: -test.seconds)[:SLOWEST_SHOWN]:
        print(f"{test.seconds:7.0f} s  {test.name}")

    print("\n wall s   CPU s  step (some run side by side)")
    for step in steps:
        print(f"{step.seconds:7.0f} {step.cpu_seconds:7.0f}  {step.name}")
    print(f"{seconds:7} {sum(step.cpu_seconds for step in steps):7.0f}  all\n")


def main() -> int:
    folder, seconds = Path(sys.argv[1]), int(sys.argv[2])
    steps, tests = read_steps(folder / "steps"), read_tests(folder)
    print_times(steps, tests, seconds)

    results = steps + tests
    for result in results:
        if result.outcome is not Outcome.PASSED:
            print(f"!! {result.outcome.value}: {result.name}")

    skipped = [result.name for result in results if result.outcome is Outcome.SKIPPED]
    required = [name for name in skipped if name not in OPTIONAL_IN_CI] if os.environ.get("CI") else []
    for name in required:
        print(f"!! CI must not skip this: {name}")

    failed = sum(result.outcome is Outcome.FAILED for result in results) + len(required)
    passed = sum(result.outcome in (Outcome.PASSED, Outcome.RETRIED) for result in results)
    print(f"{passed} passed, {failed} failed, {len(skipped) - len(required)} skipped")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
