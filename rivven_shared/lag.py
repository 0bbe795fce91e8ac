"""The definition of consumer lag, for the metric, the Admin API, the console, the command and the SDK. Pure.

`group_partitions` says which partitions count for a group, and `lag_of` how much each of them counts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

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
