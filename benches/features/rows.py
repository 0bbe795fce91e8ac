"""A row of the table, and how it is measured."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from benches.features.testbed import Testbed

Work = Callable[[Testbed, int], float]
"""Prepares an input of that size, does the work, and checks its result. Returns the work's CPU seconds."""

ENOUGH_SECONDS_SMALL, ENOUGH_SECONDS_LARGE = 0.4, 1.2
"""A side takes no further turn once it has used so much CPU time on an input. Short turns vary the most."""

RESOLUTION_SECONDS = 0.001
"""At a tiny scale, noise can make the large input seem cheaper than the small one."""


class Peer(NamedTuple):
    """Another program that does the same work, or a floor: the least that the work needs."""

    name: str
    work: Work
    large: int | None = None
    """Its own large input, if that of the row would take it too little time to measure."""


@dataclass(frozen=True, slots=True)
class Row:
    """The first word of `name` is the row's area. Work without an input has no `large`."""

    name: str
    interface: str
    title: str
    work: Work
    peer: Peer
    large: int | None = None
    small: int = 10
    unit: str = "records"
    target: float | None = None
    turns_min: int = 2
    """A first turn may pay for a first use, which can cost as much as the large input."""
    turns_max: int = 4


class Costs(NamedTuple):
    """CPU seconds."""

    ours: float
    peer: float

    @property
    def ratio(self) -> float:
        return self.ours / self.peer


@dataclass(frozen=True, slots=True)
class Result:
    """`small` is the whole cost of the small input, and `each` that of each further item of the large one."""

    row: Row
    small: Costs
    large: int | None = None
    each: Costs | None = None

    @property
    def ratio(self) -> float:
        return (self.each or self.small).ratio


def measure(row: Row, testbed: Testbed, scale: float, rounds: int | None) -> Result:
    small = _least(row, testbed, [row.small, row.small], rounds, ENOUGH_SECONDS_SMALL)
    if row.large is None:
        return Result(row, small)
    sizes = [max(2 * row.small, round(size * scale)) for size in (row.large, row.peer.large or row.large)]
    large = _least(row, testbed, sizes, rounds, ENOUGH_SECONDS_LARGE)
    each = (
        max(whole - start, RESOLUTION_SECONDS) / (size - row.small)
        for whole, start, size in zip(large, small, sizes, strict=True)
    )
    return Result(row, small, sizes[0], Costs(*each))


def _least(row: Row, testbed: Testbed, sizes: list[int], rounds: int | None, enough_seconds: float) -> Costs:
    """The sides take turns. Other work and a first use only add time, so the cheapest turn counts."""
    sides: list[list[float]] = [[], []]
    for _ in range(rounds or row.turns_max):
        for work, size, turns in zip((row.work, row.peer.work), sizes, sides, strict=True):
            if rounds or len(turns) < row.turns_min or sum(turns) < enough_seconds:
                turns.append(work(testbed, size))
    return Costs(*map(min, sides))
