"""Checks the batches that a start has skipped (`resume_point`), when they are read. It blocks.

Other reads of a plain segment check no checksum. A fetch from a sealed segment needs nothing here, because it
authenticates each batch. Searches go by the headers alone, so they need `checked_headers` in both.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from rivven.log.batch_order import NO_LIMIT, offset_fault
from rivven.log.batch_search import ReadRequest, SegmentRead
from rivven.log.encryption_header import headers_from, load_header
from rivven.log.files import FileCache
from rivven.log.partition_notes import PartitionNotes
from rivven.log.segment import Segment
from rivven.log.segment_scan import BatchDamaged, scan
from rivven.records.batch import BatchHeader


def needs_check(segment: Segment, position: int) -> bool:
    """Whether a read from this position begins in plain batches that the start has skipped."""
    return position < segment.unchecked_end and segment.sealed is None


def checked_headers(cache: FileCache, segment: Segment, position: int) -> Iterator[tuple[int, BatchHeader]]:
    """Like `headers_from`, but checks the batches if the start has skipped the first one."""
    if position >= segment.unchecked_end:
        yield from headers_from(cache, segment, position)
        return
    sealed = load_header(cache, segment) is not None
    start, end = max(position, segment.start), segment.written_position
    expected = segment.base_offset
    # A plain batch's checksum leaves out its offset, so each header waits until the next one follows it.
    waiting: list[tuple[int, BatchHeader]] = []
    for at, header, _ in scan(segment.open(cache), start, end, sealed=sealed, holes=segment.holes):
        if header.base_offset < expected:
            raise BatchDamaged(at, f"offset {header.base_offset} after {expected - 1}")
        yield from waiting
        waiting, expected = [(at, header)], header.last_offset + 1
    yield from waiting


def checked_read(
    cache: FileCache,
    notes: PartitionNotes,
    segment: Segment,
    read: Callable[[int, int, ReadRequest, int], SegmentRead | None],
    position: int,
    end: int,
    request: ReadRequest,
    indexed: int,
) -> SegmentRead | None:
    """Calls `read` with the last four arguments, and checks what it has read. Raises BatchDamaged too."""
    try:
        found = read(position, end, request, indexed)
    except BatchDamaged as damage:  # A wrong length further up may have misled the read.
        _check(cache, notes, segment, position, damage.position, request.offset)
        raise
    _check(cache, notes, segment, position, end if found is None else found.position, request.offset)
    return found


def _check(
    cache: FileCache, notes: PartitionNotes, segment: Segment, start: int, end: int, offset: int
) -> None:
    """Checks the skipped batches that a read for `offset` has passed or taken, from position `start` to
    `end`. Raises BatchDamaged and OSError.
    """
    base = segment.base_offset
    expected = base if start == 0 else None
    for position, header, _ in scan(segment.open(cache), start, segment.unchecked_end, holes=segment.holes):
        if expected is None:
            expected = min(header.base_offset, offset)
        if reason := offset_fault(notes, header, segment_base=base, expected=expected, limit=NO_LIMIT):
            raise BatchDamaged(position, reason)
        if position >= end:  # The batch that ended the read is checked too, as damage may be the reason.
            return
        expected = header.last_offset + 1
