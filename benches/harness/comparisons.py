"""What the turns of several sides have measured under one load, and what follows from that."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from statistics import median

from benches.harness.plot import Ratio

RIVVEN, KAFKA, DEFAULTS, EARLIER = "rivven", "kafka", "kafka's defaults", "baseline"
"""The sides of a comparison."""
NOTICEABLE = 1.03


@dataclass
class Sample:
    """One turn of one side. Times are in seconds, and `work` is in megabytes or requests."""

    began: float = 0
    wall: float = 0
    broker: float = 0
    compiler: float = 0
    client: float = 0
    work: float = 0
    rate: float = 0
    p50: float = 0
    p99: float = 0
    memory: float = 0

    @property
    def cost(self) -> float:
        """Microseconds of the broker's processor time for a unit of work, without the Java compiler's."""
        return 1e6 * self.broker / self.work


@dataclass
class Comparison:
    """`names`, `samples` and `targets` are by side. Samples at the same place are of the same round."""

    name: str
    title: str
    unit: str
    figures: Sequence[str]
    names: Mapping[str, str]
    samples: dict[str, list[Sample]]
    targets: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    headline: bool = False
    tls_engines: Sequence[str] = ()
    profile: list[str] = field(default_factory=list)

    def unit_of(self, figure: str) -> str:
        rate = "MB/s" if self.unit == "MB" else "requests/s"
        return {"rate": rate, "cost": f"processor µs/{self.unit}", "memory": "MB"}.get(figure, f"µs {figure}")

    def median(self, side: str, figure: str) -> float:
        return median(getattr(sample, figure) for sample in self.samples[side])

    def cores(self, side: str, who: str) -> float:
        return median(getattr(sample, who) / sample.wall for sample in self.samples[side])

    def ratio(self, side: str, figure: str) -> Ratio:
        """Rivven's figure to that of this side."""
        pairs = zip(self.samples[RIVVEN], self.samples[side], strict=True)
        values = [getattr(ours, figure) / getattr(theirs, figure) for ours, theirs in pairs]
        title = f"{self.title}: { ({'rate': 'speed', 'cost': 'processor time'}.get(figure, figure)) }"
        return Ratio(title, values, self.targets.get(side, {}).get(figure), more_is_better=figure == "rate")

    def change(self, figure: str) -> str:
        """Whether this figure is better or worse than the baseline's, or within the spread."""
        ratio = self.ratio(EARLIER, figure)
        return verdict([1 / ratio.advantage(value) for value in ratio.values], ("worse", "better"))

    @property
    def worse(self) -> bool:
        return EARLIER in self.samples and "worse" in map(self.change, self.figures)

    @property
    def missed(self) -> bool:
        return not all(self.ratio(side, each).met for side in self.samples for each in self.figures)


def verdict(ratios: Sequence[float], words: tuple[str, str] = ("slower", "faster")) -> str:
    """A difference counts if nine of ten pairs show it, which chance does once in a hundred times."""
    for word, values in zip(words, (ratios, [1 / ratio for ratio in ratios]), strict=True):
        if 10 * sum(value > 1 for value in values) >= 9 * len(values) and median(values) > NOTICEABLE:
            return word
    return "within the spread"
