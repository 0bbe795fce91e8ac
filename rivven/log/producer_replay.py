"""Rebuilds the state of producers and transactions from the stored batches. It blocks and needs no key.

A producer snapshot has that state at one offset. `producer_snapshots` replays the batches after it when a log
is opened, and `abort_index_files` replays some to rebuild a lost list of aborted transactions.

If a transaction is open at a gap, its marker may have been there:

- If an operator has declared the gap lost (`notes.lost_ranges`), the transaction counts as aborted.
- Otherwise compaction or retention made the gap. If the transaction is known only from the snapshot, that
  snapshot is `outdated`, and the caller must use another one or replay the whole log.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress

from rivven.config.settings import LONG_MAX
from rivven.errors import StorageFailed
from rivven.log.encryption_header import headers_from
from rivven.log.files import FileCache
from rivven.log.partition_notes import PartitionNotes
from rivven.log.producers import Producers
from rivven.log.segment import Segment
from rivven.log.segment_scan import BatchDamaged, marker_in, scan
from rivven.records.batch import BatchHeader
from rivven.records.control import Marker

_log = logging.getLogger("rivven.log")


class ProducerReplay:
    """Replays batches into `producers`, which holds the producer state at offset `start`.

    Replayed producers count as active at `now_ms`, so that none expires too early.
    """

    def __init__(
        self, cache: FileCache, notes: PartitionNotes, producers: Producers, start: int, now_ms: int
    ) -> None:
        self._cache = cache
        self._notes = notes
        self._producers = producers
        self._start = self._expected = start
        """The offset after the last batch or gap that was replayed."""
        self._now_ms = now_ms
        self.outdated = False
        """True if compaction or retention may have removed the marker of a transaction open at `start`."""

    def run(self, segments: Sequence[Segment], end: int, high_watermark: int = LONG_MAX) -> None:
        """Replay the batches up to offset `end`. Raises StorageFailed and OSError."""
        for number, segment in enumerate(segments):
            following = min(end, segments[number + 1].base_offset) if number + 1 < len(segments) else end
            if following <= self._expected:
                continue
            first = self._expected
            try:
                for position, header in headers_from(self._cache, segment, self._position_before(segment)):
                    if header.base_offset >= end:
                        break
                    if header.base_offset >= first:
                        self._replay_batch(segment, position, header, high_watermark)
            except BatchDamaged as damage:
                raise StorageFailed(f"{segment.data.path}: {damage}") from None
            if following > self._expected:
                self._handle_gap(segment, following)

    def _position_before(self, segment: Segment) -> int:
        """The position of an indexed batch that is replayed already, or else 0. Raises OSError."""
        if (index := segment.index) is None:
            return 0
        position, relative = index.entry_before(self._expected - 1 - segment.base_offset)
        with suppress(BatchDamaged):  # An index is only a hint.
            for _, header in headers_from(self._cache, segment, position):
                return position if header.last_offset == segment.base_offset + relative else 0
        return 0

    def _replay_batch(
        self, segment: Segment, position: int, header: BatchHeader, high_watermark: int
    ) -> None:
        producers, base = self._producers, header.base_offset
        if base > self._expected:
            self._handle_gap(segment, base)
        self._expected = base + header.last_offset_delta + 1
        if header.producer_id < 0:
            return
        if header.is_control:
            marker = self._replay_marker(segment, position, header)
            producers.record_marker(header, marker, base, segment.base_offset, self._now_ms)
            # This call drops the ended transactions below the high watermark, which would otherwise pile up.
            producers.with_transactions().stable_end(high_watermark)
        else:
            producers.record(
                header, base, header.max_timestamp if header.log_append_time else -1, self._now_ms
            )

    def _replay_marker(self, segment: Segment, position: int, header: BatchHeader) -> Marker:
        """Read a marker and check its CRC, because one wrong bit would turn an abort into a commit."""
        end = position + header.size_bytes + segment.overhead
        sealed = segment.sealed is not None
        _, checked_header, stored = next(scan(segment.open(self._cache), position, end, sealed=sealed))
        return marker_in(position, checked_header, stored, sealed)

    def _handle_gap(self, segment: Segment, end: int) -> None:
        """Deals with the transactions that are open where the offsets up to `end` have no batches."""
        start, self._expected = self._expected, end
        transactions = self._producers.transactions
        if transactions is None or not transactions.open:
            return
        if any(part.first_offset < end and start < part.next_offset for part in self._notes.lost_ranges):
            # The lost range may have held their markers. A later commit must not make their records visible.
            _log.warning(
                "%s: %d transactions count as aborted, because they were open where offset %d was given up",
                segment.data.path,
                len(transactions.open),
                start,
            )
            self._producers.abort_all(start, segment.base_offset)
        elif next(iter(transactions.open.values())) < self._start:
            # The oldest open transaction began before the replay, and may have ended in this gap.
            self.outdated = True
