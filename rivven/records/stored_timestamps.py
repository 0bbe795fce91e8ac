"""Reads the real timestamps from the records of a stored batch whose header cannot be trusted. Pure.

Older brokers stored batches without opening them. Such a batch may have a wrong largest timestamp or
unreadable records.
"""

from __future__ import annotations

from contextlib import suppress

from rivven.records.batch import (
    HEADER_BYTES,
    NO_TIMESTAMP,
    BatchHeader,
    CorruptBatch,
    batch_spans,
    crc_matches,
    decompressed_view,
    iterate_batches,
    patch_max_timestamp,
)
from rivven.records.compression import NONE
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.record_checks import LOOK_CLOSER, RecordRules, largest_timestamp

_ANY = RecordRules()


def true_max_timestamp(batch: memoryview, header: BatchHeader) -> int:
    """The largest timestamp in a batch whose CRC is right. Raises RecordsUnreadable."""
    if header.record_count == 0:
        return header.max_timestamp
    if header.codec == NONE:
        body, start = batch, HEADER_BYTES
    else:
        body, start = memoryview(decompressed_view(batch, 0, header)), 0
    found = largest_timestamp(body, start, header, _ANY)
    if found == LOOK_CLOSER:  # Often only gaps that compaction left in the offsets.
        spans = batch_spans(header, bytes(body[start:]))
        found = max(NO_TIMESTAMP, *(header.base_timestamp + span.timestamp_delta for span in spans))
    return header.max_timestamp if header.log_append_time else found


def with_true_timestamp(batch: memoryview, header: BatchHeader) -> bytearray | None:
    """The batch with its true largest timestamp; None when it has that already, or cannot be read."""
    try:
        largest = true_max_timestamp(batch, header)
    except RecordsUnreadable:
        return None
    if largest == header.max_timestamp:
        return None
    patched = bytearray(batch)
    patch_max_timestamp(patched, largest)
    return patched


def with_true_timestamps(batches: bytes) -> bytearray:
    """Correct each batch's largest timestamp. Damaged ones stay, as a new CRC would hide the damage."""
    corrected, view = bytearray(batches), memoryview(batches)
    with suppress(CorruptBatch):
        for at, header in iterate_batches(batches):
            end = at + header.size_bytes
            if crc_matches(batches, at, header) and (right := with_true_timestamp(view[at:end], header)):
                corrected[at:end] = right
    return corrected
