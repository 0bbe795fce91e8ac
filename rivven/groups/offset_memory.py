"""Keeps the committed offsets of groups in memory, and charges that memory to principals. Pure.

A *table* is a dictionary: a group has one of its topics, and each topic one of its partitions. An offset is
charged to the principal that committed it last, and a table to whoever pays for its last entry. That needs no
record of who created a table. The ledger adds up each principal's bytes.

The state machine asks an `Allowance` while it decides a commit, and calls `OffsetTables.put` to apply it.
"""

from __future__ import annotations

from rivven.groups import memory_costs
from rivven.groups.commands import OffsetTable
from rivven.groups.events import CommittedOffset, OffsetStored
from rivven.groups.memory_charges import Pool, Room
from rivven.shards.memory_pools import ShardLedger


class OffsetTables:
    """The committed offsets of all groups in one state machine, whose memory is booked in `ledger`."""

    def __init__(self, ledger: ShardLedger) -> None:
        self.by_group: dict[str, OffsetTable] = {}
        self._ledger = ledger

    def put(self, group_id: str, topic: str, partition: int, new: CommittedOffset | None) -> None:
        """Store an offset, or remove it if `new` is None."""
        topics = self.by_group.get(group_id, {})
        partitions = topics.get(topic, {})
        old = partitions.get(partition)
        # The usual commit changes no charge.
        if old and new and old.principal == new.principal and old.metadata == new.metadata:
            partitions[partition] = new
            return
        # The change may alter who pays for the tables, so their charges are taken off and then booked anew.
        self._count_memory(group_id, topic, old, -1)
        if new is not None:
            partitions[partition] = new
            topics[topic] = partitions
            self.by_group[group_id] = topics
        else:
            partitions.pop(partition, None)
            if not partitions:
                topics.pop(topic, None)
            if not topics:
                self.by_group.pop(group_id, None)
        self._count_memory(group_id, topic, new, 1)

    def _count_memory(self, group_id: str, topic: str, committed: CommittedOffset | None, step: int) -> None:
        """Books the memory of an offset and of the two tables above it, or with a `step` of -1 frees it."""
        if committed is not None:
            self._ledger.add(committed.principal, step * memory_costs.offset(group_id, topic, committed))
        topics = self.by_group.get(group_id)
        if not topics:
            return
        last_topic = next(reversed(topics.values()))
        for table_name, partitions in ((group_id, last_topic), (topic, topics.get(topic))):
            if partitions:
                last = next(reversed(partitions.values()))
                self._ledger.add(last.principal, step * memory_costs.offset_table(table_name))


class Allowance:
    """Decides which offsets of one commit fit the memory that its principal may still take. `table` has the
    group's committed offsets, and `room` gives the free bytes of a memory pool.
    """

    def __init__(self, table: OffsetTable, room: Room, transactional: bool) -> None:
        self._table = table
        self._room = room
        self._rooms: dict[tuple[Pool, bool], int] = {}
        self._transactional = transactional
        self._stored = self._pending = 0
        self._topics: set[str] = set()
        """The topics that this commit adds to the table."""

    def take(self, offset: OffsetStored) -> bool:
        """Returns whether one more offset of the commit fits, and if so counts it against the free memory."""
        group_id = offset.group_id
        topic = offset.topic
        new = offset.committed
        old = self._table.get(topic, {}).get(offset.partition)
        if old is not None and old.metadata == new.metadata:
            growth = 0
        elif old is not None:
            growth = max(0, memory_costs.offset_text(new.metadata) - memory_costs.offset_text(old.metadata))
        else:
            growth = memory_costs.offset(group_id, topic, new)
            if topic not in self._table and topic not in self._topics:
                growth += memory_costs.offset_table(topic)
            if not self._table and not self._topics:
                growth += memory_costs.offset_table(group_id)
        # An offset in a transaction needs room in two pools: while it is pending, and once it is committed.
        pending = memory_costs.pending_offset(offset) if self._transactional else 0
        if growth and self._stored + growth > self._free_bytes(Pool.STORED, new.principal, old is None):
            return False
        if pending and self._pending + pending > self._free_bytes(Pool.PENDING, new.principal, True):
            return False
        self._stored = self._stored + growth
        self._pending = self._pending + pending
        if old is None:
            self._topics.add(topic)
        return True

    def _free_bytes(self, pool: Pool, principal: str, new: bool) -> int:
        """Returns the principal's free bytes in a memory pool, for `new` state or for growth. Each is looked
        up once per commit.
        """
        if (pool, new) not in self._rooms:
            self._rooms[pool, new] = self._room(pool, principal, new)
        return self._rooms[pool, new]
