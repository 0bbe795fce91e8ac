"""A journal in memory, whose commits and failures are decided by a test."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence

from rivven.machine.journal import Journal, JournalFailed
from rivven.machine.state_machine import JournalRecord


class MemoryJournal(Journal):
    """Commits at once, or with `manual=True` when `commit()` is called.

    `records` holds what is durable and survives a "restart": give the same list to the next journal.
    """

    def __init__(
        self,
        records: list[JournalRecord] | None = None,
        *,
        manual: bool = False,
        compaction_bound: int | None = None,
    ) -> None:
        super().__init__()
        self._nodes = [self]
        self.records: list[JournalRecord] = [] if records is None else records
        self.in_flight: list[tuple[list[JournalRecord], asyncio.Future[int]]] = []
        self.compactions = 0
        self.closed = False
        self._manual = manual
        self._compaction_bound = compaction_bound

    def for_another_node(self) -> MemoryJournal:
        """Returns a view of this journal for another simulated node.

        Records that either node commits are delivered to both.
        """
        other = MemoryJournal(self.records, manual=self._manual, compaction_bound=self._compaction_bound)
        other.committed_index = self.committed_index
        other._nodes = self._nodes
        self._nodes.append(other)
        return other

    async def load(self) -> AsyncIterator[JournalRecord]:
        for record in list(self.records):
            yield record

    def append(self, records: Sequence[JournalRecord]) -> asyncio.Future[int]:
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self.in_flight.append((list(records), future))
        if not self._manual:
            self.commit()
        return future

    def commit(self, count: int | None = None) -> None:
        """Make the `count` oldest appends in flight durable (all without a count)."""
        done, self.in_flight = self.in_flight[:count], self.in_flight[len(self.in_flight[:count]) :]
        for records, future in done:
            self.records.extend(records)
            self._hand_out(records, future)
            for node in self._nodes:
                if node is not self and not node.closed:
                    node.fail()
                    node._hand_out(records, None)

    def fail(self) -> None:
        """Lose every append in flight."""
        lost, self.in_flight = self.in_flight, []
        for _, future in lost:
            if not future.done():
                future.set_exception(JournalFailed("the disk refused a write"))

    @property
    def compaction_due(self) -> bool:
        return self._compaction_bound is not None and len(self.records) > self._compaction_bound

    async def compact(self, records: Iterable[JournalRecord], index: int | None = None) -> None:
        if index not in (None, self.committed_index):
            return
        self.compactions += 1
        self.records[:] = list(records)

    async def close(self) -> None:
        self.commit()
        self.closed = True
