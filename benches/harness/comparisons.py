"""What the turns of several sides have measured under one load, and what follows from that."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import NamedTuple

SYNCS = ", synced"
"""A side is named by its broker, and ends in this if its topic syncs before each acknowledgement."""
RIVVEN, KAFKA, ENCRYPTING = "Rivven", "Kafka", "Rivven, encrypted"
SYNCED, KAFKA_SYNCED, ENCRYPTED = RIVVEN + SYNCS, KAFKA + SYNCS, ENCRYPTING + SYNCS
NOTICEABLE = 1.03
WARM_COMPILER_CORES = 0.05
"""Kafka is warm when the compiler threads of a node use less than this during a turn."""


@dataclass
class Sample:
    """One turn of one side. Delays are in microseconds, other times in seconds, `work` in the load's unit."""

    began: float = 0
    wall: float = 0
    broker: float = 0
    compiler: float = 0
    client: float = 0
    work: float = 0
    rate: float = 0
    p50: float = 0
    p99: float = 0

    @property
    def cost(self) -> float:
        """Microseconds of the broker's processor time for a unit of work, without the Java compiler's."""
        return 1e6 * self.broker / self.work


class Target(NamedTuple):
    """The figure of `side` divided by that of `peer`: at least `bound` for a rate, otherwise at most."""

    figure: str
    bound: float
    side: str
    peer: str

    def met(self, ratio: float) -> bool:
        return not is_worse(self.figure, ratio / self.bound)


@dataclass
class Comparison:
    """`samples` are by side. Samples at the same place are of the same round."""

    name: str
    samples: dict[str, list[Sample]]
    fast_paths: dict[str, dict[str, float]] = field(default_factory=dict)
    """Per cent of the requests that took the fast path, by side and API."""
    device_limits: list[float] = field(default_factory=list)
    """The rate at which the device alone synced the load's bytes, in each round."""
    run: str = ""
    """See `Report.run`."""

    def median(self, side: str, figure: str) -> float:
        return median(getattr(sample, figure) for sample in self.samples[side])

    def cores(self, side: str, who: str) -> float:
        return median(getattr(sample, who) / sample.wall for sample in self.samples[side])

    def ratios(self, side: str, peer: str, figure: str) -> list[float]:
        """One for each round."""
        pairs = zip(self.samples[side], self.samples[peer], strict=True)
        return [getattr(ours, figure) / getattr(theirs, figure) for ours, theirs in pairs]

    def ratio(self, side: str, peer: str, figure: str) -> float:
        """The quotient of the medians. It lies between the least and the greatest of `ratios`."""
        return self.median(side, figure) / self.median(peer, figure)

    def judged(self, targets: Sequence[Target]) -> list[tuple[Target, float]]:
        """The targets whose two sides were measured, each with its ratio."""
        measured = (each for each in targets if {each.side, each.peer} <= set(self.samples))
        return [(each, self.ratio(each.side, each.peer, each.figure)) for each in measured]


def is_worse(figure: str, ratio: float) -> bool:
    return ratio < 1 if figure == "rate" else ratio > 1


def verdict(ratios: Sequence[float]) -> str:
    """A difference in time counts if nine of ten pairs show it, which chance does once in a hundred times."""
    for word, values in (("slower", ratios), ("faster", [1 / ratio for ratio in ratios])):
        if 10 * sum(value > 1 for value in values) >= 9 * len(values) and median(values) > NOTICEABLE:
            return word
    return "within the spread"
