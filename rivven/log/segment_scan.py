"""Walks the batches of a segment and checks each, for recovery, rebuilt indexes and verification.

It checks lengths and checksums. Whether offsets and epochs are in order is left to the caller. It blocks and
loops in Python, so it suits start-up, offline tools and short ranges on I/O threads, but not the event loop.

Terms
-----
- A batch is *whole* if the file has all its bytes, and *intact* if it also matches its checksum.
- The batch header and checksum of a frame can be read without the key.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from rivven.log.byte_source import ByteSource
from rivven.log.encryption.sealing import (
    FRAME_CLEAR_BYTES,
    FRAME_MAGIC,
    FRAME_OVERHEAD_BYTES,
    frame_intact,
    frame_marker,
    parse_frame,
)
from rivven.records.batch import HEADER_BYTES, MAGIC, BatchHeader, CorruptBatch, crc_matches, parse_header
from rivven.records.control import Marker, read_marker
from rivven.records.decode_errors import RecordsUnreadable

Hole = tuple[int, int]
"""The start and end position of a damaged range in a segment's file, which a repair has declared lost and
readers skip.
"""

CHUNK_BYTES = 1 << 20
"""Bytes per read. This makes the cost of system calls negligible and still bounds the memory."""
HOP_BYTES = 1 << 16
"""Bytes per read when only headers are needed. The records of larger batches are skipped."""
_MAGIC_AT = 16


class BatchDamaged(Exception):
    """A segment has no complete batch with a valid checksum at `position`, or the batch there does not fit
    the log.
    """

    def __init__(self, position: int, reason: str) -> None:
        super().__init__(f"position {position}: {reason}")
        self.position = position
        self.reason = reason


def scan(
    source: ByteSource,
    position: int,
    end: int,
    *,
    sealed: bool = False,
    check_crc: bool = True,
    holes: Sequence[Hole] = (),
) -> Iterator[tuple[int, BatchHeader, memoryview]]:
    """Yields the position, header and stored bytes of each batch from `position` to `end` of a segment. The
    stored bytes of an encrypted batch are its whole frame.

    The damaged ranges `holes` are skipped. Raises BatchDamaged at the first batch that is incomplete or
    corrupt, after everything before it was yielded.
    """
    window = _Window(source, end, CHUNK_BYTES, sealed)
    while (position := skip_holes(position, holes)) < end:
        header, stored = window.batch(position, check_crc)
        yield position, header, stored
        position += len(stored)


def scan_headers(
    source: ByteSource, position: int, end: int, *, sealed: bool = False, holes: Sequence[Hole] = ()
) -> Iterator[tuple[int, BatchHeader]]:
    """Like `scan`, but checks no CRCs and reads only the headers of large batches."""
    window = _Window(source, end, HOP_BYTES, sealed)
    while (position := skip_holes(position, holes)) < end:
        header = window.header(position)
        yield position, header
        position += header.size_bytes + window.overhead


def marker_in(position: int, header: BatchHeader, stored: memoryview, sealed: bool) -> Marker:
    """The marker in a control batch that `scan` yielded. Raises BatchDamaged."""
    try:
        return frame_marker(header) if sealed else read_marker(stored, 0, header)
    except RecordsUnreadable as error:
        raise BatchDamaged(position, error.message) from None


def skip_holes(position: int, holes: Sequence[Hole]) -> int:
    """The first file position from this one on that is in none of the damaged ranges `holes`, which must
    ascend.
    """
    for start, end in holes:
        if start <= position < end:
            position = end
    return position


def parts_between(position: int, end: int, holes: Sequence[Hole]) -> Iterator[tuple[int, int]]:
    """Yield the (start, end) ranges of [position, end) that lie outside the damaged ranges `holes`."""
    for start, stop in holes:
        if stop <= position or start >= end:
            continue
        if position < start:
            yield position, start
        position = stop
    if position < end:
        yield position, end


def next_intact_batch(
    source: ByteSource, position: int, end: int, expected: int, *, sealed: bool
) -> tuple[int, BatchHeader] | None:
    """Searches byte by byte for the next intact batch after damage, where lengths cannot be trusted.

    Returns the position and header of the first one from `position` on whose base offset is at least
    `expected`, or None.
    """
    window = _Window(source, end, CHUNK_BYTES, sealed)
    magic, magic_at = (FRAME_MAGIC, 0) if sealed else (bytes((MAGIC,)), _MAGIC_AT)
    smallest = HEADER_BYTES + window.overhead
    while position + smallest <= end:
        chunk = bytes(window.bytes(position, min(CHUNK_BYTES, end - position)))
        at = chunk.find(magic, magic_at)
        while at >= 0:
            start = at - magic_at
            # The upper half of an offset is the same throughout a segment, which rules out most positions.
            if sealed or 0 <= int.from_bytes(chunk[start : start + 4]) - (expected >> 32) <= 1:
                with suppress(BatchDamaged):
                    header, _ = window.batch(position + start)
                    if header.base_offset >= expected:
                        return position + start, header
            at = chunk.find(magic, at + 1)
        # The chunks overlap, so that a header at the end of one is found in the next.
        position += max(1, len(chunk) - smallest)
    return None


class _Window:
    """The part of a segment that is in memory. It moves forward with the reads."""

    __slots__ = ("_chunk", "_end", "_read_bytes", "_sealed", "_source", "_start", "overhead")

    def __init__(self, source: ByteSource, end: int, read_bytes: int, sealed: bool) -> None:
        self._sealed = sealed
        self.overhead = FRAME_OVERHEAD_BYTES if sealed else 0
        self._source = source
        self._end = end
        self._read_bytes = read_bytes
        self._chunk = memoryview(b"")
        self._start = 0

    def bytes(self, position: int, size: int) -> memoryview:
        """`size` bytes from `position`, fewer only at the end."""
        at = position - self._start
        if at > len(self._chunk) or len(self._chunk) - at < size:
            want = min(max(size, self._read_bytes), self._end - position)
            self._chunk = memoryview(self._source.read_at(position, want))
            self._start, at = position, 0
        return self._chunk[at : at + size]

    def batch(self, position: int, check_crc: bool = True) -> tuple[BatchHeader, memoryview]:
        """Returns the header and the stored bytes of the batch at `position`. Raises BatchDamaged."""
        header = self.header(position)
        size = header.size_bytes + self.overhead
        stored = self.bytes(position, size)
        if len(stored) < size:
            raise BatchDamaged(
                position, f"a batch of {size} bytes is cut short: only {len(stored)} bytes left"
            )
        if check_crc and not (frame_intact(stored) if self._sealed else crc_matches(stored, 0, header)):
            raise BatchDamaged(position, "the batch's CRC-32C does not match")
        return header, stored

    def header(self, position: int) -> BatchHeader:
        """The header at `position`; raises BatchDamaged unless its batch fits before the end."""
        try:
            if self._sealed:
                header = parse_frame(self.bytes(position, FRAME_CLEAR_BYTES), 0)[0]
            else:
                header = parse_header(self.bytes(position, HEADER_BYTES))
        except CorruptBatch as error:
            raise BatchDamaged(position, error.message) from None
        size = header.size_bytes + self.overhead
        if size > self._end - position:
            left = self._end - position
            raise BatchDamaged(position, f"a batch of {size} bytes is cut short: only {left} bytes left")
        return header
