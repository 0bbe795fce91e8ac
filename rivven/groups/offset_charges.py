"""Updates the tables of committed offsets, and charges their memory to principals. Pure.

An offset is charged to the principal that committed it last, and a table to whoever pays for its last entry.
"""

from __future__ import annotations

from rivven.groups import costs
from rivven.groups.charges import Pool, Room
from rivven.groups.commands import OffsetTable
from rivven.groups.events import CommittedOffset, OffsetStored
from rivven.shards.pools import ShardLedger


class OffsetTables:
    def __init__(self, ledger: ShardLedger) -> None:
        self.by_group: dict[str, OffsetTable] = {}
        self._ledger = ledger

    def put(self, group_id: str, topic: str, partition: int, new: CommittedOffset | None) -> None:
        """Store an offset, or remove it if `new` is None."""
        topics = self.by_group.get(group_id, {})
        partitions = topics.get(topic, {})
        old = partitions.get(partition)
        if old and new and old.principal == new.principal and old.metadata == new.metadata:
            partitions[partition] = new
            return
        self._count(group_id, topic, old, -1)
        if new is not None:
            partitions[partition], topics[topic], self.by_group[group_id] = new, partitions, topics
        else:
            partitions.pop(partition, None)
            if not partitions:
                topics.pop(topic, None)
            if not topics:
                self.by_group.pop(group_id, None)
        self._count(group_id, topic, new, 1)

    def _count(self, group_id: str, topic: str, committed: CommittedOffset | None, step: int) -> None:
        if committed is not None:
            self._ledger.add(committed.principal, step * costs.offset(group_id, topic, committed))
        if topics := self.by_group.get(group_id):
            for name, partitions in ((group_id, next(reversed(topics.values()))), (topic, topics.get(topic))):
                if partitions:
                    last = next(reversed(partitions.values()))
                    self._ledger.add(last.principal, step * costs.offset_table(name))


class Allowance:
    """Tells which offsets of one commit fit the share of its principal. `table` has the group's offsets."""

    def __init__(self, table: OffsetTable, room: Room, transactional: bool) -> None:
        self._table = table
        self._room = room
        self._rooms: dict[tuple[Pool, bool], int] = {}
        self._transactional = transactional
        self._stored = self._pending = 0
        self._topics: set[str] = set()
        """The topics that this commit adds to the table."""

    def take(self, offset: OffsetStored) -> bool:
        group_id, topic, new = offset.group_id, offset.topic, offset.committed
        old = self._table.get(topic, {}).get(offset.partition)
        if old is not None:
            growth = max(0, costs.offset_text(new.metadata) - costs.offset_text(old.metadata))
        else:
            growth = costs.offset(group_id, topic, new)
            growth += 0 if topic in self._table or topic in self._topics else costs.offset_table(topic)
            growth += 0 if self._table or self._topics else costs.offset_table(group_id)
        pending = costs.pending_offset(offset) if self._transactional else 0
        if growth and self._stored + growth > self._left(Pool.STORED, new.principal, old is None):
            return False
        if pending and self._pending + pending > self._left(Pool.PENDING, new.principal, True):
            return False
        self._stored, self._pending = self._stored + growth, self._pending + pending
        if old is None:
            self._topics.add(topic)
        return True

    def _left(self, pool: Pool, principal: str, new: bool) -> int:
        if (pool, new) not in self._rooms:
            self._rooms[pool, new] = self._room(pool, principal, new)
        return self._rooms[pool, new]
