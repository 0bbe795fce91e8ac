"""Decides which stored positions a restore may keep. Pure.

A *position* says how far some work has come: a group's offset, a share group's delivery state, or a source's
place in its database. Each is the value of a key in a compacted partition. Partitions are uploaded
independently, so the bucket may have a position, but not the records that the work before it has produced.

The *cutoff* is the time up to which the backup is complete. A position that took effect at the cutoff or
after it is *late*, and a restore puts the last earlier one in its place.

Why it is safe
--------------
- Work stores its position only after its output is acknowledged. So the output that an early position covers
  was acknowledged before the cutoff, and is in the bucket.
- A position in a transaction takes effect with its marker, because the producer may send output until then.
  If the marker is not in the bucket, it came after the cutoff.
- Only the brokers' clocks count. A coordinator dates its own batches, and a leader its markers. The dates of
  a source's records come from the runner, and are ignored.
- Whatever follows a late batch is late too, in case a clock was set back.
- Compaction may have removed a key's early values. The key then looks new, so callers must not trust any of
  its late values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from rivven.records.batch import BatchHeader
from rivven.records.record import Record

WRONG_DATE_MS: Final = 3_600_000
"""A batch that is dated this far after the cutoff is late, but may come from a clock that had leaped ahead.
So it says nothing about the batches after it, which may be days older than the cutoff."""


class PositionHistory:
    """Follows one partition's batches in order, and keeps each key's record as of the cutoff and at the end.

    The batches of aborted transactions must be left out. `on_late` gets every record that takes effect late,
    and `on_outdated` a late one that an early one has replaced, which shows that its date was wrong.
    """

    def __init__(
        self,
        cutoff_ms: int,
        on_late: Callable[[Record], None] = lambda _: None,
        on_outdated: Callable[[Record], None] = lambda _: None,
    ) -> None:
        self._cutoff_ms = cutoff_ms
        self._on_late = on_late
        self._on_outdated = on_outdated
        self._has_passed_cutoff = False
        self._staged: dict[int, list[Record]] = {}
        """By producer id: the records that wait for their transaction's marker."""
        self.early: dict[bytes, Record] = {}
        """By key: the last record that took effect before the cutoff. It may be a tombstone."""
        self.late: dict[bytes, Record] = {}
        """By key: the last record, if it is late."""

    def follow(self, header: BatchHeader, records: Iterable[Record]) -> None:
        """Takes the partition's next batch. `records` is not read for a marker."""
        if header.is_control:
            records = self._staged.pop(header.producer_id, ())
        elif header.is_transactional:
            self._staged.setdefault(header.producer_id, []).extend(records)
            return
        after_cutoff_ms = header.max_timestamp - self._cutoff_ms
        if 0 <= after_cutoff_ms < WRONG_DATE_MS:
            self._has_passed_cutoff = True
        for record in records:
            self._apply(record, is_late=after_cutoff_ms >= 0 or self._has_passed_cutoff)

    def finish(self) -> None:
        """Ends the transactions whose markers the bucket lacks. Call it after the last batch."""
        for records in self._staged.values():
            for record in records:
                self._apply(record, is_late=True)
        self._staged.clear()

    def last_record(self, key: bytes) -> Record | None:
        return self.late.get(key) or self.early.get(key)

    def _apply(self, record: Record, *, is_late: bool) -> None:
        if record.key is None:
            return
        # Of two values the one that was written later counts, whichever marker comes first.
        if (last := self.last_record(record.key)) is not None and last.offset > record.offset:
            return
        if is_late:
            self.late[record.key] = record
            self._on_late(record)
        else:
            self.early[record.key] = record
            if (outdated := self.late.pop(record.key, None)) is not None:
                self._on_outdated(outdated)
