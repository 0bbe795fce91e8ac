"""The group coordinator's offsets in transactions that have not ended yet. Pure.

TxnOffsetCommit *stages* an offset: it is in the log, but takes effect only when the marker that ends its
producer's transaction commits it. The ledger charges its memory to the committing principal meanwhile.

Of two committed offsets for one partition, the one that was written later counts, whichever marker comes
first. So a write that takes effect *overtakes* the staged offsets before it. Compaction follows the same
rule, so a replay finds what memory had.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from rivven.groups import memory_costs
from rivven.groups.commands import OffsetTable
from rivven.groups.events import CommittedOffset, OffsetStaged, OffsetStored
from rivven.shards.memory_pools import ShardLedger
from rivven.types import PartitionByName

UNSTABLE = CommittedOffset(offset=-1, leader_epoch=-1, metadata="", commit_ms=-1)
"""A sentinel for an offset that an open transaction may still replace. It is compared by identity."""


class PendingOffsets:
    """The offsets that open transactions have staged, indexed by group and by producer."""

    def __init__(self, ledger: ShardLedger) -> None:
        self._ledger = ledger
        self.by_group: dict[str, dict[PartitionByName, list[OffsetStaged]]] = {}
        """By group and partition: the offsets in open transactions, at most one per producer, the oldest
        first."""
        self._by_producer: dict[int, dict[tuple[str, str, int], OffsetStaged]] = {}

    def __iter__(self) -> Iterator[OffsetStaged]:
        for partitions in self.by_group.values():
            for staged_offsets in partitions.values():
                yield from staged_offsets

    def partitions(self, group_id: str) -> Collection[PartitionByName]:
        return self.by_group.get(group_id, ())

    def of(self, group_id: str) -> list[OffsetStaged]:
        return [
            staged for staged_offsets in self.by_group.get(group_id, {}).values() for staged in staged_offsets
        ]

    def with_unstable(self, group_id: str, table: OffsetTable) -> OffsetTable:
        """Returns a group's committed offsets, with UNSTABLE for each partition that has an offset in an open
        transaction.
        """
        if group_id not in self.by_group:
            return table
        table = {topic: dict(partitions) for topic, partitions in table.items()}
        for topic, partition in self.by_group[group_id]:
            table.setdefault(topic, {})[partition] = UNSTABLE
        return table

    def stage(self, staged: OffsetStaged) -> None:
        """Adds an offset to its producer's transaction, in place of an earlier one for the partition."""
        key = _key(staged)
        if old := self._by_producer.get(staged.producer.id, {}).get(key):
            self._remove(old)
        self._by_producer.setdefault(staged.producer.id, {})[key] = staged
        group_id, topic, partition = key
        self.by_group.setdefault(group_id, {}).setdefault((topic, partition), []).append(staged)
        self._ledger.add(staged.offset.committed.principal, memory_costs.pending_offset(staged.offset))

    def drop_overtaken(
        self, group_id: str, topic: str, partition: int, until: OffsetStaged | None = None
    ) -> None:
        """Drops a partition's offsets in open transactions, because a later write supersedes them: those
        written before `until`, or by default all.
        """
        for staged in tuple(self.by_group.get(group_id, {}).get((topic, partition), ())):
            if staged is until:
                break
            self._remove(staged)

    def end(self, producer_id: int, commit: bool) -> list[OffsetStored]:
        """Ends a producer's transaction, and returns its offsets that now take effect."""
        ended = list(self._by_producer.get(producer_id, {}).values())
        for staged in ended:
            if commit:
                self.drop_overtaken(*_key(staged), staged)
            self._remove(staged)
        return [staged.offset for staged in ended] if commit else []

    def _remove(self, staged: OffsetStaged) -> None:
        key = _key(staged)
        group_id, topic, partition = key
        own = self._by_producer[staged.producer.id]
        partitions = self.by_group[group_id]
        self._ledger.add(staged.offset.committed.principal, -memory_costs.pending_offset(staged.offset))
        del own[key]
        if not own:
            del self._by_producer[staged.producer.id]
        partitions[topic, partition].remove(staged)
        if not partitions[topic, partition]:
            del partitions[topic, partition]
        if not partitions:
            del self.by_group[group_id]


def _key(staged: OffsetStaged) -> tuple[str, str, int]:
    return staged.offset.group_id, staged.offset.topic, staged.offset.partition
