"""Checks that Kong's recordings are unedited, and that Troop's differences from them are valid and documented.

These tests need no gateway. Run them in this folder with `python3 -m unittest test_recordings`.
"""

import hashlib
import re
import unittest
from pathlib import Path

from recordings import (
    Change,
    Difference,
    InvalidDifference,
    Place,
    Recordings,
    expected_of_troop,
    mismatches,
    read_differences,
    read_recordings,
)

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parent.parent
FOLDERS = sorted({path.parent for path in HERE.glob("*/scenarios_*.py")})


def checksums() -> dict[Path, str]:
    """Returns the SHA-256 checksums of all recordings. The file has the format of `sha256sum`, with paths from the repository's root."""
    lines = (HERE / "recordings.sha256").read_text(encoding="utf-8").splitlines()
    return {REPOSITORY / path: checksum for checksum, path in (line.split() for line in lines)}


class CommittedFiles(unittest.TestCase):
    maxDiff = None

    def test_recordings_are_unedited(self) -> None:
        for path, checksum in checksums().items():
            with self.subTest(path=path):
                self.assertEqual(
                    hashlib.sha256(path.read_bytes()).hexdigest(),
                    checksum,
                    "This file holds Kong's responses. If Troop deliberately differs, restore the file and list the difference beside it. "
                    "Update recordings.sha256 only after you have recorded more from Kong.",
                )

    def test_every_recording_of_scenarios_has_a_checksum(self) -> None:
        listed = [path.parent for path in checksums() if path.name == "golden.json"]
        self.assertEqual(sorted(listed), FOLDERS)

    def test_no_difference_is_stale(self) -> None:
        for folder in FOLDERS:
            with self.subTest(folder=folder.name):
                recordings, differences = read_recordings(folder), read_differences(folder)
                expected = expected_of_troop(recordings, differences)

                changed = {scenario for scenario in recordings if mismatches(expected[scenario], recordings[scenario])}
                self.assertEqual(changed, {difference.scenario for difference in differences})

    def test_the_manual_lists_exactly_these_differences(self) -> None:
        manual = (REPOSITORY / "docs/differences.md").read_text(encoding="utf-8")
        section = manual.split("\n## Recorded responses\n")[1].split("\n## ")[0]
        documented = re.findall(r"^\| `(\S+)` \| (.+) \|$", section, re.MULTILINE)

        declared = [(difference.scenario, difference.reason) for folder in FOLDERS for difference in read_differences(folder)]
        self.assertCountEqual(documented, declared)


class ApplyingDifferences(unittest.TestCase):
    def setUp(self) -> None:
        self.recordings: Recordings = {"proxy/get": {"response": {"status": 200, "body": "ok"}, "names": ["a", "c"]}}

    def expected(self, *changes: Change, scenario: str = "proxy/get") -> Recordings:
        return expected_of_troop(self.recordings, [Difference(scenario, "This is an example.", list(changes))])

    def test_a_change_replaces_only_its_place(self) -> None:
        expected = self.expected(Change(("response", "status"), 400), Change(("names", 1), "d"))
        self.assertEqual(expected, {"proxy/get": {"response": {"status": 400, "body": "ok"}, "names": ["a", "d"]}})

    def test_kongs_response_does_not_pass_for_troops(self) -> None:
        expected = self.expected(Change(("response", "status"), 400))
        self.assertEqual(mismatches(expected, self.recordings), [".proxy/get.response.status: want 400, got 200"])

    def test_additions_are_sorted_into_the_list(self) -> None:
        expected = self.expected(Change(("names",), ["b"], adds=True))
        self.assertEqual(expected, {"proxy/get": {"response": {"status": 200, "body": "ok"}, "names": ["a", "b", "c"]}})

    def test_positions_are_those_of_kongs_list(self) -> None:
        expected = self.expected(Change(("names",), ["b"], adds=True), Change(("names", 1), "d"))
        self.assertEqual(expected, {"proxy/get": {"response": {"status": 200, "body": "ok"}, "names": ["a", "b", "d"]}})

    def test_kongs_own_value_is_rejected(self) -> None:
        with self.assertRaises(InvalidDifference):
            self.expected(Change(("response", "status"), 200))

    def test_a_change_that_only_checks_less_is_rejected(self) -> None:
        with self.assertRaises(InvalidDifference):
            self.expected(Change(("response",), {"status": 200}))

    def test_an_addition_that_kong_has_is_rejected(self) -> None:
        with self.assertRaises(InvalidDifference):
            self.expected(Change(("names",), ["a"], adds=True))

    def test_an_unknown_place_is_rejected(self) -> None:
        places: list[Place] = [("response", "headers"), ("names", 2), ("names", "0"), ("response", "status", "code")]
        for place in places:
            with self.subTest(place=place), self.assertRaises(InvalidDifference):
                self.expected(Change(place, "other"))

    def test_an_unknown_scenario_is_rejected(self) -> None:
        with self.assertRaises(InvalidDifference):
            self.expected(Change(("response", "status"), 400), scenario="proxy/post")

    def test_a_change_inside_another_is_rejected(self) -> None:
        with self.assertRaises(InvalidDifference):
            self.expected(Change(("response",), {"status": 400}), Change(("response", "status"), 200))

    def test_a_difference_without_changes_is_rejected(self) -> None:
        with self.assertRaises(InvalidDifference):
            self.expected()
