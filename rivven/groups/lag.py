"""Computes consumer lag, and chooses which lags to report when there are too many. Pure.

A group's *lag* in a partition is the number of records that it has yet to process. For a consumer group that
follows from its committed offset. A share group finishes records out of order, so its `OpenRecords` count the
unfinished ones.
"""

from __future__ import annotations

import heapq
from collections.abc import Generator, Mapping
from itertools import zip_longest
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from rivven.groups.events import CommittedOffset

if TYPE_CHECKING:
    from rivven.groups.share.waiting_jobs import OpenRecords

Progress: TypeAlias = "Mapping[int, CommittedOffset | OpenRecords]"
"""How far a group has read in a topic's partitions, by index."""
Bounds = Mapping[int, tuple[int, int]]
"""The log start and the high watermark of a topic's partitions, by index."""


class TopicLag(NamedTuple):
    """A group's lag in one topic."""

    records: int
    group: str
    topic: str


def lag_of(committed: int, start: int, end: int) -> int:
    """Returns the lag in one partition. Records below the log start offset are gone and do not count."""
    return max(0, end - max(committed, start))


def lags_in(progress: Progress, bounds: Bounds) -> list[int | None]:
    """The lag in each partition that the group has begun, or None if its bounds are unknown."""
    lags: list[int | None] = []
    for index, reached in progress.items():
        known = bounds.get(index)
        if not isinstance(reached, CommittedOffset):
            lags.append(None if known is None else reached.lag(*known))
        elif reached.offset >= 0:
            lags.append(None if known is None else lag_of(reached.offset, *known))
    return lags


class LargestLags:
    """Selects at most `most` consumer lags to report. Each lag is added with an `owner`, and the owners'
    largest lags are taken in turn, so that one owner's groups cannot crowd out the others.
    """

    def __init__(self, most: int) -> None:
        self._most = most
        self._heaps: dict[str, list[TopicLag]] = {}
        self._added = 0
        self.unknown = 0
        """The number of partitions whose lag is unknown, and so missing from the sums."""

    @property
    def omitted(self) -> int:
        return max(0, self._added - self._most)

    def add(self, owner: str, group: str, topic: str, lags: list[int | None]) -> None:
        known = [lag for lag in lags if lag is not None]
        self.unknown += len(lags) - len(known)
        if known:
            self._added += 1
            heap = self._heaps.setdefault(owner, [])
            push = heapq.heappush if len(heap) < self._most else heapq.heappushpop
            push(heap, TopicLag(sum(known), group, topic))

    def kept(self) -> Generator[None, None, list[TopicLag]]:
        """Returns the lags to report. As a generator, it yields wherever other work may run."""
        kept: list[TopicLag] = []
        ordered = []
        for heap in self._heaps.values():
            ordered.append(sorted(heap, reverse=True))
            yield
        # First every owner's largest lag, then every owner's second largest, and so on.
        for rank in zip_longest(*ordered):
            kept += sorted(filter(None, rank), reverse=True)
            if len(kept) >= self._most:
                break
        return kept[: self._most]
