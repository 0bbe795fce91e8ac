"""Checks the batches that a start has skipped (`resume_point`), when they are read. It blocks.

Other reads of a plain segment check no checksum. A fetch from a sealed segment needs nothing here, because it
authenticates each batch. Searches go by the headers alone, so they need `checked_headers` in both.

The file `skipped-batches.tmp` keeps the ranges for later starts, which do not read them either.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from rivven.log import framed_file
from rivven.log.batch_order import NO_LIMIT, offset_fault
from rivven.log.batch_search import ReadRequest, SegmentRead
from rivven.log.encryption_header import headers_from, load_header
from rivven.log.files import FileCache, Files
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.log.partition_notes import PartitionNotes
from rivven.log.resume_point import SKIPPED_NAME, fingerprint
from rivven.log.segment import Segment
from rivven.log.segment_scan import BatchDamaged, scan
from rivven.records.batch import BatchHeader

SKIPPED_MAGIC = b"RVSB"
SKIPPED_VERSION = 1

_range = struct.Struct(">qqI")
"""A segment's base offset, the position up to which it was skipped, and its fingerprint there."""


def carry_over(
    files: Files,
    cache: FileCache,
    directory: str,
    names: Sequence[str],
    segments: Sequence[Segment],
    notes: PartitionNotes,
) -> None:
    """Marks what earlier starts have skipped, and saves that with what this one has. Raises OSError.

    The file is not synced, because that would delay a start for each partition. If a power failure or a full
    disk leaves it incomplete, every segment that was never rewritten counts as skipped.
    """
    path = f"{directory}/{SKIPPED_NAME}"
    saved: bytes | None = b""
    try:
        if SKIPPED_NAME in names:
            saved = (framed_file.read(files, path, SKIPPED_MAGIC, SKIPPED_VERSION) or (0, b""))[1]
    except (FramedFileDamaged, FormatTooNew):
        saved = None
    ranges = {base: (end, expected) for base, end, expected in _range.iter_unpack(saved or b"")}
    current = b""
    for segment in segments:
        base = segment.base_offset
        end, expected = (segment.written_position, None) if saved is None else ranges.get(base, (0, None))
        end = min(max(end, segment.unchecked_end), segment.written_position)
        if not end:
            continue
        found = fingerprint(cache.get(segment.data), end, segment.holes)
        # A rewrite checks every batch. Another fingerprint alone proves none, because damage changes it too.
        if found != expected and notes.reaches.get(base, base) > base and not segment.unchecked_end:
            continue
        segment.unchecked_end = end
        current += _range.pack(base, end, found)
    with suppress(OSError):  # A full disk must not keep the log from opening.
        if not current and SKIPPED_NAME in names:
            files.remove(path)
        elif current != saved:
            framed_file.write_whole(files, path, framed_file.encode(SKIPPED_MAGIC, SKIPPED_VERSION, current))


def needs_check(segment: Segment, position: int) -> bool:
    """Whether a read from this position begins in plain batches that the start has skipped."""
    return position < segment.unchecked_end and segment.sealed is None


def checked_headers(cache: FileCache, segment: Segment, position: int) -> Iterator[tuple[int, BatchHeader]]:
    """Like `headers_from`, but checks that the offsets ascend, and the checksums too if the start has skipped
    the first batch. A search would otherwise pass over a batch whose offset damage has lowered.
    """
    if position >= segment.unchecked_end:
        headers = headers_from(cache, segment, position)
    else:
        sealed = load_header(cache, segment) is not None
        start, end = max(position, segment.start), segment.written_position
        batches = scan(segment.open(cache), start, end, sealed=sealed, holes=segment.holes)
        headers = ((at, header) for at, header, _ in batches)
    expected = segment.base_offset
    # A plain batch's checksum leaves out its offset, so each header waits until the next one follows it.
    waiting: list[tuple[int, BatchHeader]] = []
    for at, header in headers:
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
    check = partial(_check, cache, notes, segment, position, end, request.offset)
    try:
        found = read(position, end, request, indexed)
    except BatchDamaged as damage:  # A wrong length further up may have misled the read.
        check(damage.position)
        raise
    check(end if found is None else found.position)
    return found


def _check(
    cache: FileCache, notes: PartitionNotes, segment: Segment, start: int, size: int, offset: int, end: int
) -> None:
    """Checks the skipped batches that a read for `offset` has passed or taken, from position `start` to
    `end` of a segment with `size` bytes. Raises BatchDamaged and OSError.
    """
    base = segment.base_offset
    expected = base if start == 0 else None
    # After a rewrite that has kept the fingerprint, `unchecked_end` may lie inside a batch.
    for position, header, _ in scan(segment.open(cache), start, size, holes=segment.holes):
        if position >= segment.unchecked_end:
            return
        if expected is None:
            expected = min(header.base_offset, offset)
        if reason := offset_fault(notes, header, segment_base=base, expected=expected, limit=NO_LIMIT):
            raise BatchDamaged(position, reason)
        if position >= end:  # The batch that ended the read is checked too, as damage may be the reason.
            return
        expected = header.last_offset + 1
