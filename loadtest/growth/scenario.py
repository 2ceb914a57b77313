"""What a scenario consists of."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from .node import Node

# The larger input is this many times the usual one.
FACTOR = 10
# How many times the CPU an operation may take with the larger input, if it works on all of that.
LINEAR = 12
# The same for an operation on one entity, such as a request among many routes.
CONSTANT = 3


@dataclass(frozen=True)
class Row:
    name: str
    max_growth: int
    # It raises `OperationFailed` unless it has the expected result.
    operation: Callable[[], object]
    # Such an operation can't be repeated, and later rows may depend on it, so it always runs once.
    is_one_off: bool = False
    # A one-off operation can consist of this many calls. The nodes then take turns within it.
    calls: int = 1


@dataclass(frozen=True)
class Scenario:
    name: str
    # The usual size.
    size: int
    unit: str
    # Sets up a new node for a size. Each row is measured before the function continues.
    rows: Callable[[Node, int], Iterator[Row]]
    settings: Mapping[str, str] = field(default_factory=dict)

    def scaled(self, factor: float) -> "Scenario":
        return replace(self, size=max(1, round(self.size * factor)))
