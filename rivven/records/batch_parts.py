"""Cuts a large batch down to the few records that a share consumer has acquired. Pure.

The part has the form that compaction leaves: the header keeps its offsets and times, and the records keep
their bytes. A batch stays whole wherever cutting would be costly or uncertain, which is always correct,
because a share consumer skips the records that it has not acquired.
"""

from __future__ import annotations

from rivven.records.batch import HEADER_BYTES, assemble_batch, batch_spans, crc_matches, parse_header
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.record import read_varint

WHOLE_UP_TO_BYTES = 16 << 10
"""Sending so few bytes costs no more than cutting them."""
SKIPPED_AT_MOST, KEPT_AT_MOST = 10_000, 500
"""The records before the part, and in it. They keep the work on the event loop near two milliseconds."""


def part_of_batch(batch: bytes, first: int, end: int) -> bytes:
    """Returns a batch with at least this one's records from offset `first` to before `end`."""
    header = parse_header(batch)
    deltas = range(max(first - header.base_offset, 0), min(end - header.base_offset, header.record_count))
    if (
        len(batch) <= WHOLE_UP_TO_BYTES
        or header.codec
        or header.record_count != header.last_offset_delta + 1
        or deltas.start > SKIPPED_AT_MOST
        or not 0 < len(deltas) <= min(KEPT_AT_MOST, header.record_count // 2)
        or not crc_matches(batch, 0, header)  # A new checksum must not hide damage from the consumer.
    ):
        return batch
    header = header._replace(record_count=len(deltas))
    try:
        start = _skip_records(batch, HEADER_BYTES, deltas.start)
        body = batch[start : _skip_records(batch, start, len(deltas))]
        found = [span.offset_delta for span in batch_spans(header, body, headers=False)]
    except RecordsUnreadable:
        return batch
    return bytes(assemble_batch(header, body)) if found == list(deltas) else batch


def _skip_records(batch: bytes, position: int, count: int) -> int:
    for _ in range(count):
        length, position = read_varint(batch, position)
        if length < 0:
            raise RecordsUnreadable("a record's length does not fit its batch")
        position += length
    return position
