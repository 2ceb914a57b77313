"""Kong's recorded responses, and the places where Troop deliberately responds differently.

Each folder of scenarios has Kong's responses in `golden.json`, which is never edited. Beside it, `differences.json` has a list of
entries such as this one:

    {
      "scenario": "file-log/appended",
      "reason": "Log files have mode 0640 instead of 0644, so that other users of the machine can't read them.",
      "changes": [
        {"at": ["mode"], "troop": "0o640"}
      ]
    }

`at` leads to a value in the scenario's recording, through names in objects and positions in lists. `troop` is what Troop gives
instead of that value. For a long, sorted list of texts, a change can have `troop_adds` instead, with only the additional elements.
"""

import copy
import json
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path
from typing import TypeAlias

Json: TypeAlias = "dict[str, Json] | list[Json] | str | int | float | bool | None"
Recordings: TypeAlias = dict[str, Json]
Place: TypeAlias = tuple[str | int, ...]


class InvalidDifference(Exception):
    """A difference doesn't fit Kong's recording, or isn't a difference."""


@dataclass(frozen=True)
class Change:
    """What Troop gives at one place of a recording."""

    at: Place
    value: Json
    # Whether `value` has additional elements for Kong's list. Otherwise, it replaces Kong's value.
    adds: bool = False


@dataclass(frozen=True)
class Difference:
    """The changes to one scenario that have the same reason."""

    scenario: str
    reason: str
    changes: list[Change]


def read_recordings(folder: Path) -> Recordings:
    """Returns Kong's responses by scenario."""
    recordings: Recordings = json.loads((folder / "golden.json").read_text(encoding="utf-8"))
    return recordings


def read_differences(folder: Path) -> list[Difference]:
    """Returns Troop's differences from the recordings in a folder. A folder without the file has none."""
    path = folder / "differences.json"
    if not path.exists():
        return []

    differences = []
    for entry in json.loads(path.read_text(encoding="utf-8")):
        changes = []
        for change in entry["changes"]:
            if set(change) == {"at", "troop"}:
                changes.append(Change(tuple(change["at"]), change["troop"]))
            elif set(change) == {"at", "troop_adds"}:
                changes.append(Change(tuple(change["at"]), change["troop_adds"], adds=True))
            else:
                raise InvalidDifference(f"{entry['scenario']}: a change needs `at`, and either `troop` or `troop_adds`")
        differences.append(Difference(entry["scenario"], entry["reason"], changes))
    return differences


def expected_of_troop(recordings: Recordings, differences: list[Difference]) -> Recordings:
    """Returns a copy of Kong's recordings with Troop's differences in it. Raises `InvalidDifference` if one of them is stale."""
    changes = []
    for difference in differences:
        if not difference.changes:
            raise InvalidDifference(f"{difference.scenario}: the difference has no changes")
        changes += [((difference.scenario, *change.at), change) for change in difference.changes]

    # A change inside a replaced value would differ from Troop's response, not from Kong's.
    for (outer, replacement), (inner, _) in permutations(changes, 2):
        if not replacement.adds and inner[: len(outer)] == outer:
            raise InvalidDifference(f"{list(inner)}: another change already replaces this value")

    # Additions come last, because they move the elements that other changes name by their position.
    expected = copy.deepcopy(recordings)
    for place, change in sorted(changes, key=lambda placed: placed[1].adds):
        apply_change(expected, place, change)
    return expected


def apply_change(expected: Recordings, place: Place, change: Change) -> None:
    """Makes one change to the expected responses. `place` starts with the name of the scenario."""
    parent: Json = expected
    current: Json = expected
    for step in place:
        parent = current
        if isinstance(parent, dict) and step in parent:
            current = parent[str(step)]
        elif isinstance(parent, list) and step in range(len(parent)):
            current = parent[int(step)]
        else:
            raise InvalidDifference(f"{list(place)}: Kong's recording has no {step!r} there")

    value = with_additions(current, change.value, place) if change.adds else copy.deepcopy(change.value)

    # This also catches a change that only leaves out fields of an object, which would check less than the recording does.
    if not mismatches(value, current):
        raise InvalidDifference(f"{list(place)}: Kong's response already matches this, so it is no difference")

    if isinstance(parent, dict):
        parent[str(place[-1])] = value
    elif isinstance(parent, list):
        parent[int(place[-1])] = value


def with_additions(elements: Json, additions: Json, place: Place) -> Json:
    """Returns a sorted list of texts with more elements."""
    if not isinstance(elements, list) or not isinstance(additions, list):
        raise InvalidDifference(f"{list(place)}: `troop_adds` must be a list, and can only add to a list")

    for addition in additions:
        if addition in elements:
            raise InvalidDifference(f"{list(place)}: the list already has {addition!r}")

    return sorted(elements + additions, key=str)


def mismatches(want: Json, got: Json, at: str = "") -> list[str]:
    """Describes each place where `got` isn't what `want` says. Objects in `got` may have additional fields, but lists must match."""
    found = []

    if isinstance(want, dict) and isinstance(got, dict):
        for name, value in want.items():
            if name in got:
                found += mismatches(value, got[name], f"{at}.{name}")
            else:
                found.append(f"{at}.{name}: missing, want {json.dumps(value)[:120]}")
    elif isinstance(want, list) and isinstance(got, list) and len(want) == len(got):
        for position, value in enumerate(want):
            found += mismatches(value, got[position], f"{at}[{position}]")
    # In Python, True equals 1.
    elif isinstance(want, bool) != isinstance(got, bool) or want != got:
        found.append(f"{at}: want {json.dumps(want)[:160]}, got {json.dumps(got)[:160]}")

    return found
