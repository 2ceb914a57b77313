#!/usr/bin/env python3
"""Records what a release does with the set-ups in `tests/upgrade/setups/`, or compares a later program with all recordings.

See "Behavior" in docs/internals/formats.md.
"""

import argparse
import gzip
import json
import os
import sys
from pathlib import Path
from typing import Any

import differences
import yaml
from gateway import Json
from observe import observe
from record import compress

SETUPS = Path(__file__).resolve().parents[1] / "setups"
FIXTURES = SETUPS.with_name("fixtures")
RECORDING = "setups.json.gz"


def read_setups() -> dict[str, Any]:
    """Returns the set-ups by their names. Each name starts with that of its file."""
    files = sorted(SETUPS.glob("*.yml"))
    return {f"{file.stem}/{name}": setup for file in files for name, setup in yaml.safe_load(file.read_text()).items()}


def record(options: argparse.Namespace) -> list[str]:
    first, second = (observe(options.program, options.chart, read_setups())[0] for _ in range(2))
    if varying := differences.between(first, second):
        return ["\n".join(["These values vary from run to run, so observe.py must replace them:", *varying])]

    compress(options.folder / RECORDING, json.dumps(first, indent=1, sort_keys=True) + "\n")
    return []


def check(options: argparse.Namespace) -> list[str]:
    setups = read_setups()
    # Only the last release has a recording.
    [file] = FIXTURES.glob(f"*/{RECORDING}")
    recording: dict[str, Json] = json.loads(gzip.decompress(file.read_bytes()))
    if unmatched := recording.keys() ^ setups.keys():
        return [f"These set-ups have no recording, or are gone: {', '.join(sorted(unmatched))}"]

    current, refusals = observe(options.program, options.chart, setups)
    # Nobody relies on a set-up that the release has refused.
    working = {name: result for name, result in recording.items() if differences.has_started(result)}
    found = set(differences.between(working, current))

    corrections = differences.DifferenceList(SETUPS / "corrections.txt")
    regressions = differences.DifferenceList(SETUPS / "regressions.txt")
    problems = []
    if new := sorted(line for line in found if not corrections.covers(line) and not regressions.covers(line)):
        problems.append("\n".join(["Undo these differences from a release, or add them to corrections.txt with their reason:", *new]))
        affected = {line.split()[0] for line in new}
        problems += [f"{name} was refused:\n{message}" for name, message in refusals.items() if name in affected]

    # What a set-up does is unknown while it is refused, so its corrections stay until it starts again.
    unknown = [entry for entry in corrections.entries if entry.split()[0] in refusals]
    for listed in (corrections, regressions):
        stale = [entry for entry in listed.unused(found) if entry not in unknown]
        if stale and os.environ.get("UPDATE_GOLDEN"):
            listed.remove(stale)
        elif stale:
            problems.append("\n".join([f"These entries of {listed.file.name} no longer apply. UPDATE_GOLDEN=1 removes them:", *stale]))
    return problems


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    actions = parser.add_subparsers(required=True)
    for action in (record, check):
        arguments = actions.add_parser(action.__name__)
        arguments.set_defaults(action=action)
        arguments.add_argument("program", type=Path)
        arguments.add_argument("chart", type=Path, help="the folder deploy/helm of the same version")
        if action is record:
            arguments.add_argument("folder", type=Path, help="the release's fixtures")
    options = parser.parse_args()

    if problems := options.action(options):
        sys.exit("\n\n".join(problems))


if __name__ == "__main__":
    main()
