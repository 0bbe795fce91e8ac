"""How many bytes wait for compaction, and for how long. The compactor notes what each of its rounds sees.

Under a steady load a partition may always be due, although compaction keeps up. So the wait is measured for
records, not for partitions: from the round that first finds them due, until they are compacted.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field
from typing import NamedTuple

MARK_SECONDS = 60.0
"""The least time between two marks of a partition, and so the precision of its wait."""
MARKS_KEPT = 60
"""A partition with so many marks gets no more until compaction passes one."""


class _Mark(NamedTuple):
    """The records below `end_offset` were due for compaction at this time."""

    end_offset: int
    time: float


@dataclass(slots=True)
class _Partition:
    dirty_bytes: int = 0
    marks: list[_Mark] = field(default_factory=list)


class Backlog:
    """The uncompacted part of each partition's closed segments. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._partitions: dict[object, _Partition] = {}

    def note(self, log: object, dirty_bytes: int, first_dirty: int, due_end: int | None, now: float) -> None:
        """Notes a partition's state. `due_end` is the end offset of the pass that is due, if one is."""
        partition = self._partitions.setdefault(log, _Partition())
        partition.dirty_bytes = dirty_bytes
        if due_end is None:
            partition.marks.clear()
            return
        marks = partition.marks = [mark for mark in partition.marks if mark.end_offset > first_dirty]
        if not marks or (now - marks[-1].time >= MARK_SECONDS and len(marks) < MARKS_KEPT):
            marks.append(_Mark(due_end, now))

    def forget(self, log: object) -> None:
        self._partitions.pop(log, None)

    def retain(self, present: Set[object]) -> None:
        for log in self._partitions.keys() - present:
            del self._partitions[log]

    def uncompacted_bytes(self) -> int:
        return sum(partition.dirty_bytes for partition in self._partitions.values())

    def waits(self, now: float) -> list[float]:
        """For each partition that is due, the seconds that its oldest due records have waited."""
        return [now - partition.marks[0].time for partition in self._partitions.values() if partition.marks]
