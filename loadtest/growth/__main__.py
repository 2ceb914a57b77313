"""Measures how the cost of each feature grows with an input of ten times the usual size.

    python3 -m loadtest.growth --troop target/release/troop

Prints a Markdown table, worst first, and fails if a row grows faster than it may. Needs Linux and openssl.
"""

import argparse
import re
import sys
from pathlib import Path

from .client import OperationFailed
from .measure import Result, measure
from .report import table
from .scenarios import SCENARIOS


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m loadtest.growth", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--troop", type=Path, default="target/release/troop", metavar="PATH", help="the binary, as a release build")
    parser.add_argument("--list", action="store_true", help="list the scenarios")
    parser.add_argument("--scenario", type=re.compile, default="", metavar="REGEX", help="only run the scenarios whose names match")
    parser.add_argument("--row", type=re.compile, default="", metavar="REGEX", help="only measure the operations whose names match")
    parser.add_argument("--scale", type=float, default=1.0, metavar="FACTOR", help="multiply all sizes by this")
    options = parser.parse_args()

    if not options.list and not options.troop.is_file():
        parser.error(f"--troop: {options.troop} is not a file")
    if not any(options.scenario.search(scenario.name) for scenario in SCENARIOS):
        parser.error("--scenario matches none of those in --list")
    return options


def main() -> int:
    options = parse_options()
    scenarios = [scenario.scaled(options.scale) for scenario in SCENARIOS if options.scenario.search(scenario.name)]
    if options.list:
        for scenario in scenarios:
            print(f"{scenario.name}: {scenario.size:,} {scenario.unit}")
        return 0

    results: list[Result] = []
    has_failed = False
    for number, scenario in enumerate(scenarios, 1):
        print(f"{number} of {len(scenarios)}: {scenario.name}", file=sys.stderr)
        try:
            results.extend(measure(options.troop.resolve(), scenario, options.row))
        except OperationFailed as error:
            print(f"{scenario.name} failed: {error}", file=sys.stderr)
            has_failed = True

    if not results:
        print("nothing was measured", file=sys.stderr)
        return 1
    print(table(results))
    return int(has_failed or any(result.grows_too_fast for result in results))


if __name__ == "__main__":
    sys.exit(main())
