"""Finds and decrypts the batches of an encrypted segment that make up a fetch response.

`batch_search` does the same for an unencrypted segment, and `frame_runs` does the decrypting. The only I/O is
the caller's `read` function. A fetch's limits count the plaintext bytes that the client gets. A batch that
fails to decrypt is never skipped and never returned.

Terms
-----
- A frame's offsets and length are *clear*, that is readable without the key, but only decrypting it proves
  that nobody has changed them.
- A `Seal` is the segment's header with its cipher.
- The *window* holds the bytes that were read and not used yet. It begins at a frame.

Why each byte is read about once
--------------------------------
A call may decrypt only so many frames, and the next call reads again what this one has left. Frames have any
size, so the window reads ahead only as far as the remaining frames would reach if all were the smallest
possible. Whatever it holds can therefore be used, except for a part of its last frame. To save system calls
for large frames, it may also read ahead by half of what the call has taken, which bounds the loss.
"""

from __future__ import annotations

from rivven.log.batch_search import (
    IndexWrong,
    ReadChunk,
    ReadRequest,
    ReadResult,
    SegmentRead,
)
from rivven.log.encryption.frame_runs import (
    BEGINNING,
    UNCOUNTED_BYTES,
    DecryptedBatches,
    decrypt_frame_at,
    read_clear,
)
from rivven.log.encryption.sealing import (
    FRAME_BYTES_MIN,
    FRAME_CLEAR_BYTES,
    FRAME_OVERHEAD_BYTES,
    Seal,
)
from rivven.log.segment_scan import BatchDamaged

CHUNK_BYTES_MAX = 4 << 20
"""The most bytes that one call returns, unless its first batch is larger."""
COMPILED_FRAMES, COMPILED_BYTES = 6, 2048
"""What the compiled code may decrypt in place of each frame that Python may. Large frames cost Python more,
so there it may take half of their size. Whatever that size, a call then takes no longer than in Python.
"""
SKIP_READ_BYTES = 4096
"""How far the search for an offset reads ahead. By default, an index has an entry for so many bytes."""


class _Window:
    """The bytes of a segment from `position` on that have been read."""

    __slots__ = ("_end", "_limit", "_read", "data", "position")

    def __init__(self, read: ReadChunk, position: int, end: int, limit: int) -> None:
        self._read = read
        self._end = end
        self._limit = limit
        self.position = position
        self.data = memoryview(b"")

    @property
    def at_end(self) -> bool:
        return self.position + FRAME_CLEAR_BYTES > self._end

    def fill(self, size: int, ahead: int) -> bool:
        """Makes `data` hold `size` bytes. If that takes a read, it also reads up to `ahead` further bytes.

        Returns False if the read would block, or if the limit or the file is too small.
        """
        held = len(self.data)
        if held >= size:
            return True
        if size > self._limit:
            return False
        wanted = max(size, min(size + ahead, self._end - self.position, self._limit))
        # Reading a small part again costs less than joining it with the new bytes.
        kept = held if 16 * held > wanted else 0
        more = self._read(wanted - kept, self.position + kept)
        if more is None:
            return False
        self.data = memoryview(b"".join((self.data, more)) if kept else more)
        return len(self.data) >= size

    def advance(self, size: int) -> None:
        self.data = self.data[size:]
        self.position += size

    def first_frame(self) -> tuple[int, int, int]:
        """Returns the first frame's (base offset, last offset, size in bytes). Raises BatchDamaged."""
        beginning, size, base, length, delta = read_clear(self.data)
        if beginning != BEGINNING or size != length + UNCOUNTED_BYTES or size < FRAME_BYTES_MIN:
            raise BatchDamaged(self.position, "no frame of an encrypted batch begins at this position")
        return base, base + delta, size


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
    """Reads and decrypts batches for a fetch, from the one that contains or follows `request.offset`. Python
    takes at most `frames_max`, and the compiled code as many as it decrypts in that time.

    It scans from `position` up to `end`, and reads at most `limit` bytes at once. `indexed` is the last
    offset that an index claims for the batch at `position`, or -1.

    Skipped frames are decrypted too, or a tampered offset would make a reader miss records silently. Returns
    None if a read would block, or more than `passed_max` frames must be skipped. Raises BatchDamaged for a
    missing frame or one that fails to decrypt, and IndexWrong.
    """
    window, bytes_max = _Window(read, position, end, limit), min(limit, CHUNK_BYTES_MAX)
    taken_max = frames_max if seal.sealer.compiled is None else frames_max * COMPILED_FRAMES
    ahead = min(request.max_bytes + FRAME_OVERHEAD_BYTES, (taken_max - 1) * FRAME_BYTES_MIN)
    passed = 0
    while not window.at_end:
        if not window.fill(FRAME_CLEAR_BYTES, ahead):
            return None
        if indexed >= 0 and not passed:
            _check_indexed(window, indexed)
        _, last, size = window.first_frame()
        if last >= request.offset:
            if seal.sealer.compiled is not None:
                bytes_max = min(bytes_max, frames_max * max(COMPILED_BYTES, size // 2))
            return _collect_frames(window, request, bytes_max, taken_max, seal)
        if passed == passed_max or not window.fill(size, SKIP_READ_BYTES):
            return None
        # Decrypting proves the offsets by which the frame is skipped.
        decrypt_frame_at(seal, window.position, window.data[:size])
        window.advance(size)
        passed += 1
    return SegmentRead(None, end)


def _check_indexed(window: _Window, last_offset: int) -> None:
    try:
        if window.first_frame()[1] != last_offset:
            raise IndexWrong
    except BatchDamaged:
        raise IndexWrong from None


def _collect_frames(
    window: _Window, request: ReadRequest, bytes_max: int, frames_max: int, seal: Seal
) -> SegmentRead | None:
    """Takes as many frames as fit, from the window's first. Returns None if that one cannot be read now."""
    first_offset, last, size = window.first_frame()
    next_size = size - FRAME_OVERHEAD_BYTES
    if next_size > request.max_bytes and not request.at_least_one:
        return SegmentRead(request.empty_result, window.position)
    if last >= request.upper_bound:
        if not window.fill(size, 0):
            return None
        # Decrypting proves the offsets, or a reader would wait forever before one that damage has raised.
        decrypt_frame_at(seal, window.position, window.data[:size])
        return SegmentRead(request.empty_result, window.position)
    batches = DecryptedBatches(
        max(next_size, min(request.max_bytes, bytes_max)), frames_max, request.upper_bound
    )
    while window.fill(size, _read_ahead(batches, size)):
        window.advance(batches.add_run(seal, window.data, window.position))
        next_size = 0
        # Beyond half of the frames, the reads would become too small to be worth a system call.
        if 2 * batches.frames_left < frames_max or window.at_end or not window.fill(FRAME_CLEAR_BYTES, 0):
            break
        _, last, size = window.first_frame()
        next_size = size - FRAME_OVERHEAD_BYTES
        if last >= request.upper_bound or next_size > batches.bytes_left:
            break
    if not batches.size:
        return None
    result = ReadResult(batches.buffers, batches.size, first_offset, batches.next_offset, next_size)
    return SegmentRead(result, window.position)


def _read_ahead(batches: DecryptedBatches, frame_bytes: int) -> int:
    """How many bytes to read beyond the next frame, which has this size."""
    by_frames = max((batches.frames_left - 1) * FRAME_BYTES_MIN, batches.size // 2)
    usable = min(by_frames, batches.bytes_left - frame_bytes + FRAME_OVERHEAD_BYTES)
    # If the frames have one size, the read ends with a frame's clear bytes, and nothing must be joined.
    return usable - usable % frame_bytes + FRAME_CLEAR_BYTES
