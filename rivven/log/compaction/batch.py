"""Decides what compaction keeps of one batch, and builds the batch to write. It does no I/O.

`cleaning_pass` calls `clean_batch`, `clean_aborted` or `clean_marker` for each batch of a segment.

As in KIP-534, bit 6 of the attributes says that baseTimestamp holds the delete horizon.

The rules are Kafka's:

- Of each key only the last record stays. Aborted records are removed at once.
- A tombstone gets a horizon when a pass first keeps it, and is removed once that has passed. A batch that
  reaches beyond the key map gets none, because the values that its later tombstones delete are still there.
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
from rivven.records.batch import (
    CODEC_MASK,
    DELETE_HORIZON,
    HEADER_BYTES,
    BatchHeader,
    RecordsUnreadable,
    assemble_batch,
    batch_body,
    batch_spans,
)
from rivven.records.compression import INFLATE_BYTES_MAX, compress_like
from rivven.records.record import RecordSpan, write_record_tail
from rivven.records.stored_timestamps import with_true_timestamp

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
        young = 0 <= self.now_ms - header.max_timestamp < self.delete_retention_ms - SKEW_MS
        return horizon is not None and self.now_ms >= horizon and not young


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
    try:
        body = batch_body(batch, 0, header, rules.inflate_limit)
        chosen = _select_records(header, body, rules)
    except RecordsUnreadable:
        return Cleaned(Kept.UNREADABLE)
    fully_mapped = header.last_offset < rules.end_offset
    starts_horizon = chosen.has_tombstones and fully_mapped and rules.sets_horizon(header)
    removed = header.record_count - chosen.kept
    if not removed and not starts_horizon:
        return _with_correct_header(batch, header)
    if not chosen.kept:
        empty = without_records(header) if needed else None
        return Cleaned(Kept.EMPTIED if empty else Kept.DROPPED, empty, removed, chosen.expired)
    horizon = rules.new_horizon if starts_horizon else None
    return Cleaned(Kept.REWRITTEN, _rewrite(batch, header, body, chosen, horizon), removed, chosen.expired)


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
    if needed or not header.is_transactional or header.base_offset >= rules.end_offset:
        return _UNCHANGED
    if not rules.sets_horizon(header):
        return Cleaned(Kept.DROPPED) if rules.horizon_passed(header) else _UNCHANGED
    # The marker's only record stays, and its batch gets a delete horizon.
    chosen = _Chosen(flags=bytearray([1]), kept=1, timestamp_delta_max=0)
    body = batch_body(batch, 0, header)
    return Cleaned(Kept.REWRITTEN, _rewrite(batch, header, body, chosen, rules.new_horizon))


def _with_correct_header(batch: memoryview, header: BatchHeader) -> Cleaned:
    """Keep all records, and correct the header if its largest timestamp is wrong."""
    right = with_true_timestamp(batch, header)
    return _UNCHANGED if right is None else Cleaned(Kept.REWRITTEN, right)


class _Chosen(NamedTuple):
    """The records that compaction keeps, with their count, largest timestamp delta and tombstones.

    Each record takes a flag of one byte, because a batch may hold millions.
    """

    flags: bytearray
    """For each record of the batch, 1 if it stays and 0 if it is removed."""
    kept: int
    timestamp_delta_max: int
    has_tombstones: bool = False
    expired: int = 0
    """The number of tombstones that are removed because their delete horizon has passed."""


def _select_records(header: BatchHeader, body: bytes, rules: CleaningRules) -> _Chosen:
    expired = rules.horizon_passed(header)
    flags = bytearray(min(header.record_count, len(body)))  # A larger count cannot be right.
    kept = tombstones_expired = 0
    timestamp_delta_max = -(2**63)
    has_tombstones = False
    last_offset = rules.key_map.last_offset
    for index, span in enumerate(batch_spans(header, body)):
        offset = header.base_offset + span.offset_delta
        # A record goes if it has no key, or if a later record has the same key.
        if span.key_start < 0 or last_offset(body[span.key_start : span.key_end]) > offset:
            continue
        if span.value_start < 0:
            if expired:
                tombstones_expired += 1
                continue
            has_tombstones = True
        flags[index] = 1
        kept += 1
        timestamp_delta_max = max(timestamp_delta_max, span.timestamp_delta)
    return _Chosen(flags, kept, timestamp_delta_max, has_tombstones, tombstones_expired)


def filter_records(
    batch: memoryview, header: BatchHeader, body: bytes, stays: Callable[[RecordSpan], bool]
) -> bytearray:
    """Returns the batch with only the records for which `stays` is true. There must be at least one.

    Raises RecordsUnreadable.
    """
    flags, timestamp_delta_max = bytearray(), -(2**63)
    for span in batch_spans(header, body):
        flags.append(stays(span))
        if flags[-1]:
            timestamp_delta_max = max(timestamp_delta_max, span.timestamp_delta)
    return _rewrite(batch, header, body, _Chosen(flags, sum(flags), timestamp_delta_max), horizon=None)


def without_records(header: BatchHeader) -> bytearray:
    """The batch without records, which keeps the producer's epoch and sequence and the offset range."""
    return assemble_batch(header._replace(attributes=header.attributes & ~CODEC_MASK, record_count=0), b"")


def _rewrite(
    batch: memoryview, header: BatchHeader, body: bytes, chosen: _Chosen, horizon: int | None
) -> bytearray:
    """Returns the batch with only the chosen records, keeping its codec, offsets and timestamps."""
    out = bytearray()
    # The horizon replaces baseTimestamp, so each record's delta must shift to keep its timestamp.
    shift = 0 if horizon is None else header.base_timestamp - horizon
    for stays, span in zip(chosen.flags, batch_spans(header, body), strict=True):
        if not stays:
            continue
        if horizon is None:
            out += body[span.start : span.end]
        else:
            tail = body[span.tail : span.end]
            write_record_tail(out, span.timestamp_delta + shift, span.offset_delta, tail)
    changed = header._replace(record_count=chosen.kept)
    if not header.log_append_time:
        changed = changed._replace(max_timestamp=header.base_timestamp + chosen.timestamp_delta_max)
    if horizon is not None:
        changed = changed._replace(attributes=header.attributes | DELETE_HORIZON, base_timestamp=horizon)
    return assemble_batch(changed, compress_like(header.codec, out, batch[HEADER_BYTES:]))
