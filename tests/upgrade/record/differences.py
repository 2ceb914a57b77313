"""Finds the differences between results of set-ups, and reads the lists that explain them.

A difference is one line: `SETUP PLACE: OLD -> NEW`. The values are JSON, or the word `absent`.
"""

import json
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from gateway import Json

STARTED = "started"


def has_started(result: Json) -> bool:
    return isinstance(result, dict) and result["status"] == STARTED


def between(old: dict[str, Json], new: dict[str, Json]) -> list[str]:
    """Compares the set-ups that `old` has."""
    return [f"{name} {change.removeprefix('.')}" for name in sorted(old) for change in changes("", old[name], new[name])]


def changes(place: str, old: Json, new: Json) -> Iterator[str]:
    if isinstance(old, dict) and isinstance(new, dict):
        # With another status, everything else differs too, and would only hide the cause.
        names = ["status"] if old.get("status") != new.get("status") else sorted(old.keys() | new.keys())
        for name in names:
            yield from changes(f"{place}.{name}", old.get(name), new.get(name))
    elif isinstance(old, list) and isinstance(new, list) and sorted(map(text, old)) != sorted(map(text, new)):
        added = list(new)
        for item in old:
            if item in added:
                added.remove(item)
            else:
                yield f"{place}[]: {text(item)} -> absent"
        yield from (f"{place}[]: absent -> {text(item)}" for item in added)
    elif text(old) != text(new):
        yield f"{place}: {text(old)} -> {text(new)}"


def text(value: Json) -> str:
    return "absent" if value is None else json.dumps(value, sort_keys=True)


def matches(entry: str, difference: str) -> bool:
    return re.fullmatch(".*".join(map(re.escape, entry.split("*"))), difference) is not None


class DifferenceList:
    """A file of paragraphs. Each has a reason in comments, and then differences, in which `*` stands for any text."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.heading, *self.paragraphs = (paragraph.splitlines() for paragraph in file.read_text().strip().split("\n\n"))
        for lines in self.paragraphs:
            if not lines[0].startswith("# ") or not entries_in(lines):
                raise ValueError(f"{file}: this paragraph needs a reason, and then differences: {lines[0]}")
        self.entries = [entry for lines in self.paragraphs for entry in entries_in(lines)]

    def covers(self, difference: str) -> bool:
        return any(matches(entry, difference) for entry in self.entries)

    def unused(self, found: Iterable[str]) -> list[str]:
        return [entry for entry in self.entries if not any(matches(entry, difference) for difference in found)]

    def remove(self, entries: list[str]) -> None:
        """Rewrites the file without these entries, and without the reasons that then have none."""
        remaining = ([line for line in lines if line not in entries] for lines in self.paragraphs)
        paragraphs = [self.heading, *filter(entries_in, remaining)]
        self.file.write_text("\n\n".join("\n".join(lines) for lines in paragraphs) + "\n")


def entries_in(lines: list[str]) -> list[str]:
    return [line for line in lines if not line.startswith("#")]
