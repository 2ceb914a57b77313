"""Prints the report of a test run, and fails unless all that should be checked has been.

Usage: report.py FOLDER SECONDS

The folder has the file `steps` of steps.sh, and a JUnit file for each suite. Each line of `left-out`
has a remedy, a tab, and what couldn't run without it.
"""

import os
import re
import sys
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from xml.etree import ElementTree

# The exit status of a step that can't run on this machine.
CANNOT_RUN: int = 77
# The only steps that CI may skip, with their remedies. Any other step or test that is skipped there fails the run.
OPTIONAL_IN_CI: dict[str, str] = {
    "Docker engine": "start a Docker engine with Compose",
    "advisory database": "allow access to RustSec's database",
}
SLOWEST_SHOWN: int = 20
# How many names are listed for one remedy.
LEFT_OUT_SHOWN: int = 15

# Runners copy the output of tests into their files, and not all of them escape what XML 1.0 forbids. Node.js keeps
# control characters, such as the colors in Playwright's errors, and text that looks like a reference to one.
FORBIDDEN_CHARACTER: re.Pattern[str] = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
CHARACTER_REFERENCE: re.Pattern[str] = re.compile("&#(?:x([0-9a-fA-F]+)|([0-9]+));")


class Outcome(Enum):
    PASSED = "passed"
    SKIPPED = "SKIPPED"
    FAILED = "FAILED"


@dataclass
class Result:
    name: str
    outcome: Outcome
    seconds: float = 0
    cpu_seconds: float = 0
    # For what was skipped, this says what the user has to do to run it.
    remedy: str | None = None


def read_or_fail(read: Callable[[Path], list[Result]], file: Path) -> list[Result]:
    """Returns the results in a file. A file that can't be read may hide failures, so it counts as one."""
    try:
        return read(file)
    except (OSError, ValueError, ElementTree.ParseError) as error:
        return [Result(f"{file.name} can't be read: {error}", Outcome.FAILED)]


def read_steps(file: Path) -> list[Result]:
    steps = []
    for line in file.read_text().splitlines():
        status, wall, user, system, name = line.split(maxsplit=4)
        outcome = {0: Outcome.PASSED, CANNOT_RUN: Outcome.SKIPPED}.get(int(status), Outcome.FAILED)
        steps.append(Result(name, outcome, float(wall), float(user) + float(system), OPTIONAL_IN_CI.get(name)))
    return steps


def read_left_out(file: Path) -> list[Result]:
    lines = [line.split("\t") for line in file.read_text().splitlines()] if file.exists() else []
    return [Result(name, Outcome.SKIPPED, remedy=remedy) for remedy, name in lines]


def replace_forbidden_reference(reference: re.Match[str]) -> str:
    code = int(reference[1], 16) if reference[1] else int(reference[2])
    return "?" if code > sys.maxunicode or FORBIDDEN_CHARACTER.match(chr(code)) else reference[0]


def read_junit(file: Path) -> list[Result]:
    text = FORBIDDEN_CHARACTER.sub("?", file.read_text(encoding="utf-8", errors="replace"))
    text = CHARACTER_REFERENCE.sub(replace_forbidden_reference, text)
    # Node.js doesn't escape the end of a CDATA section either. None of the runners writes such sections.
    text = text.replace("]]>", "]]&gt;")

    tests = []
    for test in ElementTree.fromstring(text).iter("testcase"):
        tags = {child.tag for child in test}
        # If a runner was told to repeat tests, one that only passes then has failed.
        if tags & {"failure", "error", "flakyFailure", "flakyError"}:
            outcome = Outcome.FAILED
        elif "skipped" in tags:
            outcome = Outcome.SKIPPED
        else:
            outcome = Outcome.PASSED
        tests.append(Result(f"{file.stem}: {test.get('classname')} {test.get('name')}", outcome, float(test.get("time", 0))))
    return tests


def read_tests(folder: Path) -> list[Result]:
    return [test for file in sorted(folder.glob("*.xml")) for test in read_or_fail(read_junit, file)]


def print_left_out(results: list[Result]) -> None:
    names_by_remedy: dict[str, list[str]] = {}
    for result in results:
        if result.outcome is Outcome.SKIPPED and result.remedy:
            names_by_remedy.setdefault(result.remedy, []).append(result.name)

    for remedy, names in names_by_remedy.items():
        print(f"!! LEFT OUT. To run these, {remedy}:")
        # Whole steps and suites come before single tests.
        for name in sorted(names, key=lambda name: name.startswith("rust: "))[:LEFT_OUT_SHOWN]:
            print(f"     {name}")
        if len(names) > LEFT_OUT_SHOWN:
            print(f"     and {len(names) - LEFT_OUT_SHOWN} more")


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
    steps, tests = read_or_fail(read_steps, folder / "steps"), read_tests(folder)
    print_times(steps, tests, seconds)

    results = steps + tests + read_or_fail(read_left_out, folder / "left-out")
    print_left_out(results)
    for result in results:
        is_left_out = result.outcome is Outcome.SKIPPED and result.remedy
        if result.outcome is not Outcome.PASSED and not is_left_out:
            print(f"!! {result.outcome.value}: {result.name}")

    skipped = [result.name for result in results if result.outcome is Outcome.SKIPPED]
    required = [name for name in skipped if name not in OPTIONAL_IN_CI] if os.environ.get("CI") else []
    for name in required:
        print(f"!! CI must not skip this: {name}")

    failed = sum(result.outcome is Outcome.FAILED for result in results) + len(required)
    passed = sum(result.outcome is Outcome.PASSED for result in results)
    print(f"{passed} passed, {failed} failed, {len(skipped) - len(required)} skipped")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
