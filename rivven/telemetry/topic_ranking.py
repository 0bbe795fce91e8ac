"""Chooses the topics that the metrics name, and adds up the rest. Only a scrape imports this."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from heapq import nlargest
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

from rivven.telemetry.topic_metrics import TOPICS_SHOWN_MAX, TopicMetrics, TopicTraffic

HALF_LIFE_SECONDS = 300
"""The half-life of a topic's traffic in the ranking, so that a busy topic keeps its series during a pause."""

Labels = tuple[str, ...]


class TopicSample(NamedTuple):
    labels: Labels
    traffic: TopicTraffic
    disk_bytes: int
    pooled: bool = False
    """Whether the sample is a sum of several topics, which always gets a series, instead of a single
    topic.
    """


class _Measured(NamedTuple):
    sample: TopicSample
    totals: tuple[int, int, int]
    increases: tuple[int, ...]
    recently_produced: float
    recently_fetched: float


class TopicRanking:
    """Chooses the topics with metrics of their own: the largest, most written and most read, in equal parts.

    The rest are summed. A sum counts the increases of its topics, so that it does not fall when one of
    them leaves it.
    """

    def __init__(self, metrics: TopicMetrics, others: Labels) -> None:
        self.metrics = metrics
        self._others = others
        self._measured: dict[TopicTraffic, _Measured] = {}
        self._measured_at = 0.0
        self._sums: dict[Labels, list[int]] = {}

    def update(self, samples: Iterable[TopicSample], now: float) -> Generator[None]:
        """Replace the series of `metrics`. It yields where the caller may pause."""
        fading, measured = 0.5 ** (max(now - self._measured_at, 0) / HALF_LIFE_SECONDS), {}
        for sample in samples:
            measured[sample.traffic] = self._measure(sample, fading)
            yield
        candidates, rankings = [each for each in measured.values() if not each.sample.pooled], []
        for figure in ("sample.disk_bytes", "recently_produced", "recently_fetched"):
            yield
            rankings.append(
                nlargest(TOPICS_SHOWN_MAX, candidates, key=attrgetter(figure, "sample.disk_bytes"))
            )
        rows: dict[Labels, list[int]] = {}
        for each in chain.from_iterable(zip(*rankings, strict=True)):
            if len(rows) < TOPICS_SHOWN_MAX:
                rows[each.sample.labels] = [each.sample.disk_bytes, *each.totals]
        sums = {labels: [0, *row[1:]] for labels, row in self._sums.items()}
        for sample, _, increases, *_ in measured.values():
            if sample.labels not in rows:
                row = sums.setdefault(sample.labels if sample.pooled else self._others, [0, 0, 0, 0])
                for column, amount in enumerate((sample.disk_bytes, *increases)):
                    row[column] += amount
            yield
        self._measured, self._measured_at, self._sums = measured, now, sums
        self.metrics.show(rows | sums, len(candidates) - len(rows))

    def _measure(self, sample: TopicSample, fading: float) -> _Measured:
        traffic = sample.traffic
        totals = traffic.produced_bytes, traffic.produced_records, traffic.fetched_bytes
        if (last := self._measured.get(traffic)) is None:
            return _Measured(sample, totals, totals, traffic.produced_bytes, traffic.fetched_bytes)
        produced, records, fetched = (new - old for new, old in zip(totals, last.totals, strict=True))
        recent = last.recently_produced * fading + produced, last.recently_fetched * fading + fetched
        return _Measured(sample, totals, (produced, records, fetched), *recent)
