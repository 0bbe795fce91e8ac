"""Reads closed segments batch by batch and writes a new one, encrypted or not, in a worker process.

Compaction, re-encryption and erasure use it. They read a `SourceSegment` with `read_in_order`, decide what
stays, and give that to a `SegmentWriter` for the `Target`. Sources are never changed, and the broker puts the
target in place only once it is complete and synced.

Every batch's CRC is checked before use, and for an encrypted batch also its frame's CRC-32C and
authentication tag, so that a rewrite never gives damage a valid checksum. Damage raises CorruptMessage with
file and position. The module must not know where keys come from, or decide what a new segment holds.

A `Seal` is a segment's header with the cipher for its data key.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from rivven.errors import CorruptMessage, StorageFailed
from rivven.log.encryption import sealing
from rivven.log.encryption.frame_runs import open_frames
from rivven.log.encryption.sealing import (
    FRAME_CLEAR_BYTES,
    SEGMENT_HEADER_BYTES,
    FrameRefused,
    KeyUnavailable,
    Seal,
    frame_intact,
    parse_frame,
    parse_segment_header,
    segment_sealer,
)
from rivven.log.files import File
from rivven.log.segment_scan import Hole, skip_holes
from rivven.records.batch import HEADER_BYTES, BatchHeader, CorruptBatch, crc_matches, parse_header

READ_BYTES = 4 * 1024 * 1024
"""Bytes per read: enough to amortize system calls, yet small compared with a compaction's key map."""

WRITE_BYTES = 4 * 1024 * 1024
"""Batches are collected up to this size, and then written and synced."""

POSITION_MAX = 2**31 - 1
"""Largest position in a segment that its index can hold."""


@dataclass(frozen=True, slots=True)
class SourceSegment:
    """A closed segment to read. Its fields can be sent to a worker. `key` is the data key if the segment is
    encrypted.
    """

    base_offset: int
    end_offset: int
    path: str
    size_bytes: int
    key: bytes | None = field(default=None, repr=False)
    holes: tuple[Hole, ...] = ()


@dataclass(frozen=True, slots=True)
class Target:
    """The segment file to write, with its header and data key if it is encrypted. Its fields can be sent to a
    worker.
    """

    path: str
    header: bytes | None = None
    key: bytes | None = field(default=None, repr=False)


class Read(NamedTuple):
    """A batch as a producer sent it, and the position in its segment where the next one begins."""

    batch: memoryview
    header: BatchHeader
    next_position: int


_Batches = Iterator[tuple[memoryview, BatchHeader]]
_new_read = partial(tuple.__new__, Read)  # Its constructor is Python code.


def read_batches(file: File, source: SourceSegment, position: int = 0) -> Iterator[Read]:
    """Yield a segment's batches from `position` on, each checked, and decrypted if it is sealed.

    Raises CorruptMessage with file and position, KeyUnavailable and OSError.
    """
    seal = _source_cipher(file, source)
    if seal is not None:
        position = max(position, SEGMENT_HEADER_BYTES)
    header_bytes = HEADER_BYTES if seal is None else FRAME_CLEAR_BYTES
    # The window is the part of the file that is in memory. It is read anew if it lacks a header or a batch.
    window = memoryview(b"")
    start = 0  # the window's position in the file
    decrypted: _Batches | None = None  # the window's batches from `position` on
    while (following := skip_holes(position, source.holes)) < source.size_bytes:
        if following != position:
            position, decrypted = following, None
        left = source.size_bytes - position
        if start + len(window) - position < min(header_bytes, left):
            window = memoryview(file.read(min(READ_BYTES, left), position))
            start, decrypted = position, None
        try:
            size = _stored_size(window, position - start, seal)
            if size > left:
                raise CorruptBatch("a batch is cut short by the end of the segment")
            if position + size > start + len(window):
                window = memoryview(file.read(min(max(READ_BYTES, size), left), position))
                start, decrypted = position, None
            if seal is not None and decrypted is None:
                decrypted = open_frames(seal, window[position - start :], position)
            stored = window[position - start : position - start + size]
            batch, header = _check_and_decrypt(stored, decrypted)
        except (CorruptBatch, FrameRefused) as error:
            raise CorruptMessage(f"{source.path} at position {position}: {error.message}") from None
        position += size
        yield _new_read((batch, header, position))


def read_in_order(file: File, source: SourceSegment, position: int = 0) -> Iterator[Read]:
    """Like `read_batches`, but also checks that the offsets ascend and lie in the segment.

    A plain batch's CRC leaves out its offset, and after a rewrite the gap that a damaged one leaves would be
    permitted. A raised offset shows only at the next batch, so each batch waits for that.
    """
    if source.key is not None:
        yield from read_batches(file, source, position)
        return
    expected, waiting = source.base_offset, None
    for read in read_batches(file, source, position):
        _, header, following = read
        first = header.base_offset
        last = first + header.last_offset_delta
        if first < expected or last >= source.end_offset:
            reason = f"after {expected - 1}" if first < expected else "is outside its segment"
            at = following - header.size_bytes
            raise CorruptMessage(f"{source.path} at position {at}: offset {first} {reason}")
        if waiting is not None:
            yield waiting
        expected, waiting = last + 1, read
    if waiting is not None:
        yield waiting


def batches_in(
    data: memoryview, position: int, seal: Seal | None
) -> Iterator[tuple[memoryview, BatchHeader]]:
    """Yields stored batches from memory, each checked, and decrypted if `seal` is given. `position` is where
    `data` lies in its segment. Raises CorruptMessage.
    """
    at, decrypted = 0, None if seal is None else open_frames(seal, data, position)
    while at < len(data):
        try:
            size = _stored_size(data, at, seal)
            found = _check_and_decrypt(data[at : at + size], decrypted)
        except (CorruptBatch, FrameRefused) as error:
            raise CorruptMessage(f"position {position + at}: {error.message}") from None
        at += size
        yield found


def _source_cipher(file: File, source: SourceSegment) -> Seal | None:
    """Returns the header and cipher that decrypt the source's frames, or None if the source is plain."""
    if source.size_bytes == 0:
        return None
    try:
        header = parse_segment_header(file.read(SEGMENT_HEADER_BYTES, 0))
    except CorruptBatch as error:
        raise CorruptMessage(f"{source.path} at position 0: {error.message}") from None
    if header is None:
        if source.key is not None:
            raise CorruptMessage(f"{source.path} at position 0: the header of an encrypted segment is gone")
        return None
    if source.key is None:
        raise KeyUnavailable(f"{source.path} is encrypted, and the worker was not given its key")
    return Seal(header, segment_sealer(source.key, header.algorithm))


def _stored_size(window: memoryview, at: int, seal: Seal | None) -> int:
    return parse_header(window, at).size_bytes if seal is None else parse_frame(window, at)[1]


def _check_and_decrypt(stored: memoryview, decrypted: _Batches | None) -> tuple[memoryview, BatchHeader]:
    """If `stored` is a frame, its batch is the next one of `decrypted`."""
    if decrypted is None:
        batch, header = stored, parse_header(stored)
    else:
        if not frame_intact(stored):
            raise CorruptBatch("the CRC-32C of an encrypted batch does not match its bytes")
        batch, header = next(decrypted)
    if not crc_matches(batch, 0, header):
        raise CorruptBatch("the batch's CRC-32C does not match")
    return batch, header


def target_cipher(target: Target) -> Seal | None:
    """Returns the header and cipher that encrypt the target's frames, or None if the target stays plain."""
    if target.header is None or target.key is None:
        return None
    header = parse_segment_header(target.header)
    if header is None:
        raise StorageFailed("a new encrypted segment was given a header that is not valid")
    return Seal(header, segment_sealer(target.key, header.algorithm))


class SegmentWriter:
    """Appends batches to one new file at `position`, and encrypts them if `seal` is given."""

    def __init__(self, file: File, seal: Seal | None = None, position: int = 0) -> None:
        self._file = file
        self._seal = seal
        self._position = position
        self._waiting = bytearray()
        """A copy, because a view of a small batch would keep all of its read window in memory."""

    def add(self, batch: memoryview | bytearray) -> None:
        """Append one batch. The first batch of a sealed segment is preceded by the segment header.

        Raises StorageFailed if the position is too large for an index, and OSError.
        """
        if self._seal is not None and self._position + len(self._waiting) == 0:
            self._waiting += self._seal.header.encode()
        position = self._position + len(self._waiting)
        if position > POSITION_MAX:
            raise StorageFailed("the rewritten segment is too large for its index")
        if self._seal is None:
            self._waiting += batch
        else:
            header, sealer = self._seal
            self._waiting += sealing.seal_batch(sealer, header, position, memoryview(batch))
        if len(self._waiting) >= WRITE_BYTES:
            self._flush()

    def finish(self) -> int:
        """Write and sync the remaining batches. Return the size of the file, which is 0 without any batch."""
        self._flush()
        return self._position

    def _flush(self) -> None:
        waiting, self._waiting = memoryview(self._waiting), bytearray()
        while waiting:
            written = self._file.write([waiting], self._position)
            self._position += written
            waiting = waiting[written:]
        # Sync in small steps, because one sync of a gigabyte would hold up the broker's commits.
        self._file.sync()
