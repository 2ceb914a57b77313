"""Writes results as a Markdown table."""

from .measure import Result

HEADINGS = ["Scenario", "Operation", "Usual size", "CPU ms", "CPU ms, 10×", "MB", "MB, 10×", "Growth", "At most", "Verdict"]


def table(results: list[Result]) -> str:
    """The rows that are furthest above their limit come first."""
    lines = [HEADINGS, ["---"] * 3 + ["--:"] * 6 + ["---"]]
    lines += map(cells, sorted(results, key=lambda result: result.growth / result.max_growth, reverse=True))

    too_fast = sum(result.grows_too_fast for result in results)
    summary = f"{too_fast} of {len(results)} rows grow faster than they may."
    return "\n".join([*(f"| {' | '.join(line)} |" for line in lines), "", summary])


def cells(result: Result) -> list[str]:
    costs = [result.usual, result.large]
    return [
        result.scenario.name,
        result.name,
        f"{result.scenario.size:,} {result.scenario.unit}",
        *(f"{cost.seconds * 1000:,.{3 if cost.seconds < 0.01 else 0}f}" for cost in costs),
        *(f"{cost.memory_bytes / 1e6:,.0f}" for cost in costs),
        f"{result.growth:.1f}",
        str(result.max_growth),
        "**too fast**" if result.grows_too_fast else "",
    ]
