"""Compaction's loops over the uncompressed records of one batch. They do no I/O.

Each runs in C (`records/native_compaction.c`) if that was compiled, and otherwise in Python, with the same
result. Python also judges whatever C declines, and raises RecordsUnreadable.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

from rivven.log.compaction.key_map import KeyMap
from rivven.records.batch import BatchHeader, BytesLike, batch_spans
from rivven.records.record import RecordSpan, write_record_tail

try:
    from rivven.records.native import map_records as _native_map
    from rivven.records.native import rebase_timestamps as _native_rebase
    from rivven.records.native import select_records as _native_select
except ImportError:  # The package was installed without a C compiler, or an older native.c was compiled.
    COMPILED = False
else:
    COMPILED = True

SPANS_HELD_MAX = 10_000
"""Most record positions of one batch that are kept in memory (2 MB). Larger batches are parsed twice."""


class Selection(NamedTuple):
    """The records that compaction keeps, with their count, largest timestamp delta and tombstones."""

    body: BytesLike
    kept: int
    timestamp_delta_max: int
    has_tombstones: bool = False
    expired: int = 0
    """The number of tombstones that are removed because their delete horizon has passed."""


_new_selection = partial(tuple.__new__, Selection)  # `_make` is Python code.


def map_records(body: BytesLike, header: BatchHeader, keys: KeyMap, first_offset: int) -> int | None:
    """Adds the keys from `first_offset` on to the map, but none unless all records parse.

    Returns the offset of the first record that does not fit, or None if all do.
    """
    while COMPILED:
        mapped = _native_map(body, header, keys.table, keys.secret, first_offset, keys.capacity - keys.size)
        if mapped is None:
            break
        added, full_at = mapped
        keys.size += added
        if full_at is None or not keys.grow():
            return full_at
        first_offset = full_at
    body = bytes(body)
    for span in _checked_spans(header, body):
        offset = header.base_offset + span.offset_delta
        if span.key_start < 0 or offset < first_offset:
            continue
        if not keys.put(body[span.key_start : span.key_end], offset):
            return offset
    return None


def _checked_spans(header: BatchHeader, body: bytes) -> Iterable[RecordSpan]:
    """The record spans, after checking that all of them parse."""
    if header.record_count <= SPANS_HELD_MAX:
        return list(batch_spans(header, body))
    for _ in batch_spans(header, body):
        pass
    return batch_spans(header, body)


def select_records(body: BytesLike, header: BatchHeader, keys: KeyMap, horizon_passed: bool) -> Selection:
    """Selects the last record of each key, unless it is a tombstone and `horizon_passed`."""
    if COMPILED and (fields := _native_select(body, header, keys.table, keys.secret, horizon_passed)):
        return _new_selection(fields)
    body, out = bytes(body), bytearray()
    kept = expired = 0
    timestamp_delta_max = -(2**63)
    has_tombstones = False
    for span in batch_spans(header, body):
        offset = header.base_offset + span.offset_delta
        if span.key_start < 0 or keys.last_offset(body[span.key_start : span.key_end]) > offset:
            continue
        if span.value_start < 0:
            if horizon_passed:
                expired += 1
                continue
            has_tombstones = True
        out += body[span.start : span.end]
        kept += 1
        timestamp_delta_max = max(timestamp_delta_max, span.timestamp_delta)
    return Selection(out, kept, timestamp_delta_max, has_tombstones, expired)


def rebase_timestamps(body: BytesLike, header: BatchHeader, base_timestamp: int) -> bytearray:
    """Returns the records with timestamp deltas that count from `base_timestamp`."""
    if COMPILED and (rebased := _native_rebase(body, header, base_timestamp)):
        return rebased
    body, out = bytes(body), bytearray()
    shift = header.base_timestamp - base_timestamp
    for span in batch_spans(header, body):
        write_record_tail(out, span.timestamp_delta + shift, span.offset_delta, body[span.tail : span.end])
    return out
