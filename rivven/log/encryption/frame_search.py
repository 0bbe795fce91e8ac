"""Finds and decrypts the batches of an encrypted segment that make up a fetch response.

`batch_search` does the same for an unencrypted segment. The only I/O is the caller's `read` function. A
fetch's limits count the plaintext bytes that the client gets. A batch that fails to decrypt is never skipped
and never returned.

Terms
-----
- A frame's offsets and length are *clear*, that is readable without the key, but only decrypting it proves
  that nobody has changed them.
- A `Seal` is the segment's header with its cipher.
- A *chunk* is what one call of `read` returns, and `at` counts in it.
"""

from __future__ import annotations

from struct import Struct

from rivven.log.batch_search import (
    JOINED_BYTES_MAX,
    READ_BYTES_MIN,
    IndexWrong,
    ReadChunk,
    ReadRequest,
    ReadResult,
    SegmentRead,
)
from rivven.log.encryption.sealing import (
    FORMAT_VERSION,
    FRAME_CLEAR_BYTES,
    FRAME_MAGIC,
    FRAME_OVERHEAD_BYTES,
    FrameRefused,
    Seal,
    frame_intact,
    open_frame,
)
from rivven.log.files import Buffer
from rivven.log.segment_scan import BatchDamaged

CHUNK_BYTES_MAX = 4 << 20
"""Bytes decrypted at once. Stored and plain bytes are both in memory, but only plain ones are budgeted."""

_clear = Struct(">5s3xI4xqi11xi")
"""The unencrypted fields of a frame that a search needs: magic and version, frame length, base offset, batch
length, and last offset delta.
"""
_BEGINNING = FRAME_MAGIC + bytes((FORMAT_VERSION,))
_LENGTH_AFTER = 12

_Frames = list[tuple[int, memoryview]]
"""Encrypted frames, each with its position in the segment's file."""


def read_frames(
    read: ReadChunk,
    position: int,
    end: int,
    request: ReadRequest,
    limit: int,
    frames_max: int,
    seal: Seal,
    indexed: int = -1,
    *,
    passed_max: int,
) -> SegmentRead | None:
    """Reads and decrypts at most `frames_max` batches for a fetch, from the one that contains or follows
    `request.offset`.

    It scans from `position` up to `end`, and reads at most `limit` bytes at once. `indexed` is the last
    offset that an index claims for the batch at `position`, or -1.

    Skipped frames are decrypted too, or a tampered offset would make a reader miss records silently. Returns
    None if a read would block, or more than `passed_max` frames must be skipped. Raises BatchDamaged for a
    missing frame or one that fails to decrypt, and IndexWrong.
    """
    passed = 0
    chunk_bytes = min(max(request.max_bytes, READ_BYTES_MIN), CHUNK_BYTES_MAX) + FRAME_OVERHEAD_BYTES
    while position + FRAME_CLEAR_BYTES <= end:
        # `position` is where the chunk lies in the file, and `at` where a frame lies in the chunk.
        chunk = read(min(chunk_bytes, end - position, limit), position)
        if chunk is None or len(chunk) < FRAME_CLEAR_BYTES:
            return None
        if indexed >= 0:
            _check_indexed(chunk, indexed)
            indexed = -1
        at = 0
        while at + FRAME_CLEAR_BYTES <= len(chunk):
            _, last, size = _frame_at(chunk, at, position)
            wanted = last >= request.offset
            if wanted and size - FRAME_OVERHEAD_BYTES > request.max_bytes and not request.at_least_one:
                return SegmentRead(request.empty_result, position + at)
            # The chunk ends inside this frame, so read the whole frame as the new chunk.
            if at + size > len(chunk):
                whole = read(size, position + at) if size <= limit else None
                if whole is None or len(whole) < size:
                    return None
                chunk = whole
                position += at
                at = 0
            if wanted:
                return _collect_frames(memoryview(chunk), at, position, request, frames_max, seal)
            if passed == passed_max:
                return None
            # Decrypting proves the offsets by which the frame is skipped.
            decrypt_frame_at(seal, position + at, memoryview(chunk)[at : at + size])
            passed += 1
            at += size
        position += at
    return SegmentRead(None, end)


def _frame_at(chunk: Buffer, at: int, chunk_position: int) -> tuple[int, int, int]:
    """Returns the frame's (base offset, last offset, size in bytes). Raises BatchDamaged."""
    beginning, size, base, length, delta = _clear.unpack_from(chunk, at)
    if beginning != _BEGINNING or size != length + _LENGTH_AFTER + FRAME_OVERHEAD_BYTES:
        raise BatchDamaged(chunk_position + at, "no frame of an encrypted batch begins at this position")
    return base, base + delta, size


def _check_indexed(chunk: Buffer, last_offset: int) -> None:
    try:
        if _frame_at(chunk, 0, 0)[1] != last_offset:
            raise IndexWrong
    except BatchDamaged:
        raise IndexWrong from None


def _collect_frames(
    chunk: memoryview, at: int, chunk_position: int, request: ReadRequest, frames_max: int, seal: Seal
) -> SegmentRead:
    """Take as many frames as fit, beginning with the whole frame at position `at` in the chunk."""
    frames: _Frames = []
    base, last, size = _frame_at(chunk, at, chunk_position)
    if last >= request.upper_bound:
        return SegmentRead(request.empty_result, chunk_position + at)
    first_offset = base
    total = next_offset = 0
    while True:
        frames.append((chunk_position + at, chunk[at : at + size]))
        total += size - FRAME_OVERHEAD_BYTES
        next_offset = last + 1
        at += size
        if at + FRAME_CLEAR_BYTES > len(chunk) or len(frames) >= frames_max:
            break
        base, last, size = _frame_at(chunk, at, chunk_position)
        if at + size > len(chunk) or last >= request.upper_bound:
            break
        if total + size - FRAME_OVERHEAD_BYTES > request.max_bytes:
            break
    return SegmentRead(
        ReadResult(_decrypt_frames(frames, total, seal), total, first_offset, next_offset),
        chunk_position + at,
    )


def _decrypt_frames(frames: _Frames, total: int, seal: Seal) -> list[Buffer]:
    buffers: list[Buffer] = []
    for position, frame in frames:
        buffers += decrypt_frame_at(seal, position, frame)
    return [b"".join(buffers)] if total < JOINED_BYTES_MAX * len(frames) else buffers


def decrypt_frame_at(seal: Seal, position: int, frame: memoryview) -> list[Buffer]:
    """Decrypt the frame read at `position`; returns its batch's header and records. Raises BatchDamaged."""
    try:
        return open_frame(seal.sealer, seal.header, position, frame)
    except FrameRefused:
        # The CRC is checked only after a failure, because a valid authentication tag proves more.
        reason = "a frame does not open with its key" if frame_intact(frame) else "CRC-32C does not match"
        raise BatchDamaged(position, reason) from None
