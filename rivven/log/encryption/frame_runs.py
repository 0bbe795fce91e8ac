"""Decrypts a *run* of frames: those that follow each other in some bytes of a segment. Pure.

The package rivven-raft decrypts a run in one call (`native/src/frames.rs`), so that a small batch costs no
Python. That code judges nothing: it stops before a frame that is incomplete, invalid, beyond a limit or not
authentic. Python always goes on from there, and from the first frame without the package. So the package
changes neither a result nor an error, and only Python says what is damage.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct

from rivven.log.batch_search import JOINED_BYTES_MAX
from rivven.log.encryption.sealing import (
    FORMAT_VERSION,
    FRAME_BYTES_MIN,
    FRAME_MAGIC,
    FRAME_OVERHEAD_BYTES,
    FrameRefused,
    Seal,
    frame_intact,
    open_frame,
    parse_frame,
)
from rivven.log.files import Buffer
from rivven.log.segment_scan import BatchDamaged
from rivven.records.batch import BatchHeader, CorruptBatch, iterate_batches

AHEAD_BYTES = 128 << 10
"""How far `open_frames` decrypts ahead of its caller. That takes 0.3 ms at most."""

BEGINNING = FRAME_MAGIC + bytes((FORMAT_VERSION,))
UNCOUNTED_BYTES = 12 + FRAME_OVERHEAD_BYTES
"""The bytes of a frame that its batch's length field does not count."""
read_clear = Struct(">5s3xI4xqi11xi").unpack_from
"""Reads the unencrypted fields of a frame that a search needs: magic and version, frame length, base offset,
batch length, and last offset delta.
"""
_prefix = Struct(">16x17s4s40s12s")
"""A frame up to its ciphertext: the batch header before its CRC, that field, the header's rest, the nonce."""
_associated = Struct(">37sQ17s4s40s")
"""A frame's associated data: the segment's binding, the position, and the three parts of the batch header."""
_NO_BOUND = 2**63 - 1


class DecryptedBatches:
    """The decrypted batches of one read, and the room that is left for more."""

    __slots__ = ("_upper_bound", "buffers", "bytes_left", "frames_left", "next_offset", "size")

    def __init__(self, bytes_max: int, frames_max: int, upper_bound: int) -> None:
        self.bytes_left = bytes_max
        self.frames_left = frames_max
        self._upper_bound = upper_bound
        self.buffers: list[Buffer] = []
        self.size = 0
        self.next_offset = 0

    def add_run(self, seal: Seal, data: memoryview, position: int) -> int:
        """Takes the frames of `data`, which lies at `position` of its segment, up to the first that is
        incomplete, invalid or beyond a limit. Returns the bytes that they had. Raises BatchDamaged.
        """
        at = 0
        if (compiled := seal.sealer.compiled) is not None:
            batches, frames, next_offset = compiled.open_run(
                data, seal.header.binding, position, self.bytes_left, self.frames_left, self._upper_bound
            )
            if frames:
                self.buffers.append(batches)
                self.size += len(batches)
                self.bytes_left -= len(batches)
                self.frames_left -= frames
                self.next_offset = next_offset
                at = len(batches) + frames * FRAME_OVERHEAD_BYTES
        return self._add_in_python(seal, data, position, at)

    def _add_in_python(self, seal: Seal, data: memoryview, position: int, at: int) -> int:
        """The twin of the compiled code, from the frame at `at` on. Returns where it has stopped.

        This is `parse_frame` and `open_frame` in one loop, because their calls would cost more than
        decrypting a small batch.
        """
        binding, decrypt = seal.header.binding, seal.sealer.open
        read_prefix, associated = _prefix.unpack_from, _associated.pack
        bytes_left, frames_left, bound = self.bytes_left, self.frames_left, self._upper_bound
        prefix_bytes, available = _prefix.size, len(data)
        small: list[bytes] = []
        while frames_left and at + FRAME_BYTES_MIN <= available:
            beginning, size, base, length, delta = read_clear(data, at)
            if beginning != BEGINNING or size != length + UNCOUNTED_BYTES or size < FRAME_BYTES_MIN:
                break
            end, batch_bytes, next_offset = at + size, size - FRAME_OVERHEAD_BYTES, base + delta + 1
            if end > available or batch_bytes > bytes_left or next_offset > bound:
                break
            before, crc_field, after, nonce = read_prefix(data, at)
            try:
                plain = decrypt(
                    nonce,
                    data[at + prefix_bytes : end],
                    associated(binding, position + at, before, crc_field, after),
                )
            except FrameRefused:
                raise _damage(position + at, data[at:end]) from None
            # The plaintext is the batch's CRC and its records.
            if size < JOINED_BYTES_MAX:
                small += before, plain[:4], after, plain[4:]
            else:
                self.buffers += b"".join((*small, before, plain[:4], after)), memoryview(plain)[4:]
                small.clear()
            self.next_offset = next_offset
            bytes_left -= batch_bytes
            frames_left -= 1
            at = end
        if small:
            self.buffers.append(b"".join(small))
        self.size += self.bytes_left - bytes_left
        self.bytes_left, self.frames_left = bytes_left, frames_left
        return at


def open_frames(seal: Seal, data: memoryview, position: int) -> Iterator[tuple[memoryview, BatchHeader]]:
    """Yields the batch and its header for each frame of `data`, which lies at `position` of its segment.

    Raises CorruptBatch or FrameRefused for a frame only when its batch is asked for.
    """
    compiled, binding, at = seal.sealer.compiled, seal.header.binding, 0
    while at < len(data):
        run = b""
        if compiled is not None:
            run = compiled.open_run(data[at:], binding, position + at, AHEAD_BYTES, AHEAD_BYTES, _NO_BOUND)[0]
        if not run:
            size = parse_frame(data, at)[1]
            if at + size > len(data):
                raise CorruptBatch("an encrypted batch's frame is cut short")
            run = b"".join(open_frame(seal.sealer, seal.header, position + at, data[at : at + size]))
        batches = memoryview(run)
        for start, header in iterate_batches(batches):
            size = header.size_bytes
            yield batches[start : start + size], header
            at += size + FRAME_OVERHEAD_BYTES


def decrypt_frame_at(seal: Seal, position: int, frame: memoryview) -> list[Buffer]:
    """Decrypt the frame read at `position`; returns its batch's header and records. Raises BatchDamaged."""
    try:
        return open_frame(seal.sealer, seal.header, position, frame)
    except FrameRefused:
        raise _damage(position, frame) from None


def _damage(position: int, frame: memoryview) -> BatchDamaged:
    """The CRC is checked only after a failure, because a valid authentication tag proves more."""
    reason = "a frame does not open with its key" if frame_intact(frame) else "CRC-32C does not match"
    return BatchDamaged(position, reason)
