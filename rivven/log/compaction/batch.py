"""Decides what compaction keeps of one batch, and builds the batch to write. It does no I/O.

`cleaning_pass` calls `clean_batch`, `clean_aborted` or `clean_marker` for each batch of a segment.

As in KIP-534, bit 6 of the attributes says that baseTimestamp holds the delete horizon.

The rules are Kafka's:

- Of each key only the last record stays. Aborted records are removed at once.
- A tombstone gets a horizon when a pass first keeps it, and is removed once that has passed. A batch that
  reaches beyond the key map gets none, because the values that its later tombstones delete are still there.
  For the same reason, a horizon that such a batch has from the leader does not count yet.
- A marker that is no longer needed is treated like a tombstone, because a slow consumer may have read the
  batches of its transaction.
- Base offset, last offset delta, epochs and producer fields never change.
- Records that do not parse are kept byte for byte.

A wrong clock may have set a horizon. One that is more than delete.retention.ms away is set again, and none
passes until its batch is that old.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from rivven.log.compaction.key_map import KeyMap
from rivven.log.compaction.record_loops import Selection, rebase_timestamps, select_records
from rivven.records.batch import (
    CODEC_MASK,
    DELETE_HORIZON,
    HEADER_BYTES,
    NO_TIMESTAMP,
    BatchHeader,
    RecordsUnreadable,
    assemble_batch,
    batch_body,
    batch_spans,
    decompressed_view,
)
from rivven.records.compression import INFLATE_BYTES_MAX, compress_like
from rivven.records.record import RecordSpan
from rivven.records.stored_timestamps import true_max_timestamp, with_true_timestamp

HORIZON_MS_MAX = 2**62
"""The latest delete horizon (the time from which tombstones may go) that compaction sets. A
delete.retention.ms near the 64-bit limit would otherwise overflow its field.
"""

SKEW_MS = 60_000
"""The tolerated clock difference: a delete horizon that another node has set may be this much later than this
node would set it.
"""


@dataclass(frozen=True, slots=True)
class CleaningRules:
    """The rules that one compaction pass applies to every batch. `end_offset` is where the key map ends;
    later records stay.

    `now_ms` is a time that has certainly been reached. `current` says that it is also the present time;
    otherwise the pass sets no delete horizon for tombstones.
    """

    key_map: KeyMap
    end_offset: int
    now_ms: int
    delete_retention_ms: int
    inflate_limit: int = field(default=INFLATE_BYTES_MAX)
    current: bool = True

    @property
    def new_horizon(self) -> int:
        return min(self.now_ms + self.delete_retention_ms, HORIZON_MS_MAX)

    def sets_horizon(self, header: BatchHeader) -> bool:
        horizon = header.delete_horizon_ms
        return self.current and (horizon is None or horizon > self.new_horizon + SKEW_MS)

    def horizon_passed(self, header: BatchHeader) -> bool:
        horizon = header.delete_horizon_ms
        if horizon is None or self.now_ms < horizon:
            return False
        young = 0 <= self.now_ms - header.max_timestamp < self.delete_retention_ms - SKEW_MS
        return not young


class Kept(Enum):
    """The outcome of compaction for one batch."""

    UNCHANGED = 1
    REWRITTEN = 2
    EMPTIED = 3
    DROPPED = 4
    UNREADABLE = 5


class Cleaned(NamedTuple):
    """Compaction's result for one batch. `batch` is None if the batch is unchanged or dropped."""

    kept: Kept
    batch: bytearray | None = None
    removed: int = 0
    tombstones_removed: int = 0


_UNCHANGED = Cleaned(Kept.UNCHANGED)


def clean_batch(batch: memoryview, header: BatchHeader, rules: CleaningRules, needed: bool) -> Cleaned:
    """Compact a committed batch with a valid CRC. Records that do not parse are kept, and raise no error."""
    if header.base_offset >= rules.end_offset:
        return _with_correct_header(batch, header)
    if header.record_count == 0:
        stays = needed or header.last_offset >= rules.end_offset
        return _UNCHANGED if stays else Cleaned(Kept.DROPPED)
    fully_mapped = header.last_offset < rules.end_offset
    try:
        body = decompressed_view(batch, 0, header, rules.inflate_limit)
        chosen = select_records(body, header, rules.key_map, fully_mapped and rules.horizon_passed(header))
    except RecordsUnreadable:
        return Cleaned(Kept.UNREADABLE)
    starts_horizon = chosen.has_tombstones and fully_mapped and rules.sets_horizon(header)
    removed = header.record_count - chosen.kept
    if not removed and not starts_horizon:
        largest = header.base_timestamp + chosen.timestamp_delta_max
        if header.max_timestamp == max(largest, NO_TIMESTAMP) or header.log_append_time:
            return _UNCHANGED
        return _with_correct_header(batch, header)
    if not chosen.kept:
        empty = without_records(header) if needed else None
        return Cleaned(Kept.EMPTIED if empty else Kept.DROPPED, empty, removed, chosen.expired)
    horizon = rules.new_horizon if starts_horizon else None
    return Cleaned(Kept.REWRITTEN, _rewrite(batch, header, chosen, horizon), removed, chosen.expired)


def clean_aborted(header: BatchHeader, needed: bool) -> Cleaned:
    """Compacts a batch of an aborted transaction: drops it, or keeps it without records if it is `needed`, as
    the last batch of a producer or of the log is.
    """
    if not needed:
        return Cleaned(Kept.DROPPED, None, header.record_count)
    return (
        Cleaned(Kept.EMPTIED, without_records(header), header.record_count)
        if header.record_count
        else _UNCHANGED
    )


def clean_marker(batch: memoryview, header: BatchHeader, rules: CleaningRules, needed: bool) -> Cleaned:
    """Compacts a transaction marker. The delay until its removal starts in the first pass that no longer has
    to keep it (`needed`).
    """
    unchanged = _with_correct_header(batch, header) if header.is_misdated_marker else _UNCHANGED
    if needed or not header.is_transactional or header.base_offset >= rules.end_offset:
        return unchanged
    if not rules.sets_horizon(header):
        return Cleaned(Kept.DROPPED) if rules.horizon_passed(header) else unchanged
    # The marker's only record stays, with its time, and its batch gets a delete horizon.
    timestamp_delta = true_max_timestamp(batch, header) - header.base_timestamp
    chosen = Selection(batch_body(batch, 0, header), kept=1, timestamp_delta_max=timestamp_delta)
    return Cleaned(Kept.REWRITTEN, _rewrite(batch, header, chosen, rules.new_horizon))


def _with_correct_header(batch: memoryview, header: BatchHeader) -> Cleaned:
    """Keep all records, and correct the header if its largest timestamp is wrong."""
    right = with_true_timestamp(batch, header)
    return _UNCHANGED if right is None else Cleaned(Kept.REWRITTEN, right)


def filter_records(
    batch: memoryview, header: BatchHeader, body: bytes, stays: Callable[[RecordSpan], bool]
) -> bytearray:
    """Returns the batch with only the records for which `stays` is true. There must be at least one.

    Raises RecordsUnreadable.
    """
    out, kept, timestamp_delta_max = bytearray(), 0, -(2**63)
    for span in filter(stays, batch_spans(header, body)):
        out += body[span.start : span.end]
        kept += 1
        timestamp_delta_max = max(timestamp_delta_max, span.timestamp_delta)
    return _rewrite(batch, header, Selection(out, kept, timestamp_delta_max), horizon=None)


def without_records(header: BatchHeader) -> bytearray:
    """The batch without records, which keeps the producer's epoch and sequence and the offset range."""
    return assemble_batch(header._replace(attributes=header.attributes & ~CODEC_MASK, record_count=0), b"")


def _rewrite(batch: memoryview, header: BatchHeader, chosen: Selection, horizon: int | None) -> bytearray:
    """Returns the batch with only the chosen records, keeping its codec, offsets and timestamps."""
    body = chosen.body
    changed = header._replace(record_count=chosen.kept)
    if not header.log_append_time:
        changed = changed._replace(max_timestamp=header.base_timestamp + chosen.timestamp_delta_max)
    if horizon is not None:
        # The horizon replaces baseTimestamp, so each record's delta must shift to keep its timestamp.
        body = rebase_timestamps(body, changed, horizon)
        changed = changed._replace(attributes=header.attributes | DELETE_HORIZON, base_timestamp=horizon)
    return assemble_batch(changed, compress_like(header.codec, body, batch[HEADER_BYTES:]))
