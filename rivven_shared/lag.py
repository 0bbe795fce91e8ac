"""The definition of consumer lag, for the metric, the Admin API, the console, the command and the SDK. Pure.

`group_partitions` says which partitions count for a group, and `lag_of` how much each of them counts.
`TopicBounds` gives the same sum for many groups without a look at each partition.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

NO_COMMIT: Final = -1
"""The committed offset of a partition in which the group has none, as Kafka's protocol has it."""


def lag_of(committed: int, start: int, end: int) -> int:
    """Returns a group's lag in one partition, from its log start offset and its high watermark.

    Records below the log start offset are gone and do not count. Without a commit, all others do.
    """
    return max(0, end - max(committed, start))


def group_partitions(committed: Collection[int], partition_count: int, *, subscribes: bool) -> Iterable[int]:
    """Returns the partitions that count for a group, in a topic that is assigned to it or has its commits.

    A group that has or had members `subscribes` to whole topics. So all partitions count, also while none is
    assigned because the group is empty or rebalances. Consumers that assign partitions to themselves show
    only by their commits which ones they read.
    """
    return sorted({*committed, *range(partition_count if subscribes else 0)})


class LagSum(NamedTuple):
    """A group's lag in one topic: `records` in `known` partitions, without the `unknown` partitions."""

    records: int
    known: int
    unknown: int


class TopicBounds:
    """The log start offsets and high watermarks of a topic's partitions, as far as they are known.

    The lag of a group without commits is summed once, so each group costs only as much as its commits.
    """

    def __init__(self, bounds: Mapping[int, tuple[int, int]], partition_count: int) -> None:
        self.bounds = bounds
        self._partitions = range(partition_count)
        self._uncommitted = {
            index: lag_of(NO_COMMIT, *known) for index, known in bounds.items() if index in self._partitions
        }
        self._uncommitted_records = sum(self._uncommitted.values())

    def lag_at(self, index: int, committed: int) -> int | None:
        """Returns the lag of a commit in one partition, or None if that partition's bounds are unknown."""
        known = self.bounds.get(index)
        return None if known is None else lag_of(committed, *known)

    def sum_lags(self, own: Mapping[int, int | None], *, subscribes: bool) -> LagSum:
        """Sums a group's lag over its `group_partitions`. `own` has its lag where it has a commit."""
        lags = [lag for lag in own.values() if lag is not None]
        records, known, counted = sum(lags), len(lags), len(own)
        if subscribes:
            replaced = [self._uncommitted[index] for index in own if index in self._uncommitted]
            records += self._uncommitted_records - sum(replaced)
            known += len(self._uncommitted) - len(replaced)
            counted += len(self._partitions) - sum(index in self._partitions for index in own)
        return LagSum(records, known, counted - known)
