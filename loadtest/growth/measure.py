"""Runs a scenario on two nodes, of which the second has ten times the input."""

import re
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from . import processes
from .node import Node, running
from .scenario import FACTOR, Row, Scenario

# A sample repeats a short operation for this long.
SAMPLE_SECONDS = 0.015
# A row that has its minimum of samples gets no further ones after this time.
ROW_SECONDS = 0.6
MIN_SAMPLES = 3
MAX_SAMPLES = 15
# The calls of a one-off operation are divided into this many turns.
TURNS = 20


@dataclass(frozen=True)
class Cost:
    # The median CPU time of one operation.
    seconds: float
    # How far the node's memory has risen at most, plus the peak of a command.
    memory_bytes: int


@dataclass(frozen=True)
class Result:
    scenario: Scenario
    name: str
    max_growth: int
    usual: Cost
    large: Cost

    @property
    def growth(self) -> float:
        return self.large.seconds / self.usual.seconds

    @property
    def grows_too_fast(self) -> bool:
        return self.growth > self.max_growth


class Meter:
    """Measures a row on one node."""

    def __init__(self, node: Node, row: Row) -> None:
        self.node, self.row = node, row
        self.samples: list[float] = []

        # The node may have closed a connection that was idle while the other node worked.
        node.close_connections()
        node.command_peak_bytes = 0
        processes.reset_peak(node.process.pid)
        self.bytes_before = {node.process.pid: processes.peak_bytes(node.process.pid)}

    def add_sample(self) -> None:
        cpu_before, end = self.node.cpu_seconds(), time.monotonic() + SAMPLE_SECONDS
        self.row.operation()
        count = 1
        while time.monotonic() < end:
            self.row.operation()
            count += 1
        self.samples.append((self.node.cpu_seconds() - cpu_before) / count)

    def take_turn(self, turn: int) -> None:
        """Makes a part of a one-off operation's calls."""
        cpu_before = self.node.cpu_seconds()
        for _ in range(turn, self.row.calls, TURNS):
            self.row.operation()
        self.samples = [sum(self.samples) + self.node.cpu_seconds() - cpu_before]

    def cost(self) -> Cost:
        # After a restart, all memory of the new process counts.
        pid = self.node.process.pid
        risen = max(0, processes.peak_bytes(pid) - self.bytes_before.get(pid, 0))
        return Cost(statistics.median(self.samples), risen + self.node.command_peak_bytes)


def take_turns(*meters: Meter) -> None:
    """Measures a row on all nodes alternately, as the machine's speed varies over time."""
    if meters[0].row.is_one_off:
        for turn in range(min(TURNS, max(meter.row.calls for meter in meters))):
            for meter in meters:
                meter.take_turn(turn)
        return

    end = time.monotonic() + ROW_SECONDS
    for number in range(1, MAX_SAMPLES + 1):
        for meter in meters:
            meter.add_sample()
        if number >= MIN_SAMPLES and time.monotonic() > end:
            break


def measure(program: Path, scenario: Scenario, selected: re.Pattern[str]) -> Iterator[Result]:
    with running(program, scenario.settings) as usual_node, running(program, scenario.settings) as large_node:
        usual_rows, large_rows = scenario.rows(usual_node, scenario.size), scenario.rows(large_node, scenario.size * FACTOR)
        for row, large_row in zip(usual_rows, large_rows, strict=True):
            is_selected = selected.search(row.name)
            if not is_selected and not row.is_one_off:
                continue

            usual, large = Meter(usual_node, row), Meter(large_node, large_row)
            take_turns(usual, large)
            if is_selected:
                yield Result(scenario, row.name, row.max_growth, usual.cost(), large.cost())
