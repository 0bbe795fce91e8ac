"""One partition's queue of batches that wait to be written, and the vectored writes that drain it."""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from typing import Protocol

from rivven.log.context import SLOW_WRITE_SECONDS, LogContext
from rivven.log.encryption.frame_buffers import FrameBuffers
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES, new_nonces, seal_into
from rivven.log.files import VECTORS_MAX, Buffer, File, FileCache
from rivven.log.producers import ProducerEntry
from rivven.log.segment import Segment


class Queued:
    """A batch in the write queue, with the state that is needed to roll its append back."""

    __slots__ = (
        "_stored",
        "buffer",
        "file",
        "next_offset",
        "old_entry",
        "plain",
        "position",
        "producer_id",
        "record_count",
        "seal",
        "segment",
        "segment_before",
        "size",
    )

    def __init__(self, buffer: memoryview, segment: Segment, size: int, next_offset: int) -> None:
        self.buffer = buffer
        self.segment = segment
        self.seal = segment.seal
        """The segment's header and cipher. The batch has its own reference, because the segment may be
        removed and created again before the batch is written.
        """
        self.plain: list[Buffer] = []
        """The batch's plaintext in separate buffers. `seal_with` sets it."""
        self._stored: memoryview | None = None
        self.file: File | None = None
        """The file that the batch was written to. A waiting batch keeps no file open."""
        self.position = segment.end_position
        self.size = size
        """The batch's size in the file, including its encryption frame, and the segment header if it is the
        segment's first batch.
        """
        self.next_offset = next_offset
        self.record_count = 0
        self.producer_id = -1
        self.old_entry: ProducerEntry | None = None
        self.segment_before = (-1, -1, 0)
        """The segment's largest timestamp, that timestamp's offset, and its unindexed bytes before this
        batch.
        """

    @property
    def stored(self) -> Buffer:
        """The bytes to write. For an encrypted segment, call `seal_with` first."""
        return self.buffer if self._stored is None else self._stored

    @property
    def unsealed(self) -> bool:
        """Whether the batch still has to be encrypted before it is written."""
        return self.seal is not None and self._stored is None

    def seal_with(self, frames: FrameBuffers, nonce: bytes) -> None:
        """Encrypt the batch, right before it is written."""
        assert self.seal is not None
        header, sealer = self.seal
        stored = frames.take(self.size)
        if self.position == 0:
            stored[:SEGMENT_HEADER_BYTES] = header.encode()
        frame = stored if self.position else stored[SEGMENT_HEADER_BYTES:]
        position = self.position or SEGMENT_HEADER_BYTES
        self.plain = seal_into(sealer, header, position, self.buffer, frame, nonce)
        self._stored = stored

    def written(self, frames: FrameBuffers) -> None:
        """Return the ciphertext's buffer to the pool, because the batch is in the file."""
        if self._stored is not None:
            frames.give_back(self._stored)
            self._stored = None


SEALED_BYTES_MAX = 1 << 20
"""The most bytes that are encrypted for one write. No request's memory budget covers the ciphertext."""

SEALED_AHEAD_BYTES_MAX = 4 << 20
"""The most ciphertext of one log directory that may wait for the writer thread. Encrypting this much takes 2
ms on the event loop; beyond it the writer thread encrypts.
"""


class WriteFailed(Exception):
    """Some batches could not be written. The first `whole` batches are in the file, which ends after them.

    `fatal` means that the file could not be truncated, or that the error was not a lack of space or
    descriptors.
    """

    def __init__(self, error: OSError, whole: int, fatal: bool) -> None:
        super().__init__(str(error))
        self.error = error
        self.whole = whole
        self.fatal = fatal


_PASSING = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EMFILE, errno.ENFILE})
"""Errors for a lack of space or descriptors. The disk itself is healthy."""


def write_all(cache: FileCache, frames: FrameBuffers, batches: Sequence[Queued]) -> None:
    """Write batches in order. Raises WriteFailed; then no batch from index `whole` on is in any file."""
    done = 0
    while done < len(batches):
        group = _contiguous_group(batches, done)
        try:
            file = cache.get(group[0].segment.data)
        except OSError as error:
            raise WriteFailed(error, done, error.errno not in _PASSING) from error
        for batch in group:
            batch.file = file
        _write_group(file, frames, group, done)
        for batch in group:
            batch.written(frames)
        done += len(group)


def _contiguous_group(batches: Sequence[Queued], start: int) -> list[Queued]:
    """Returns the batches from `start` on that are adjacent in one file and fit into one vectored write."""
    group = [batches[start]]
    sealed_bytes = group[0].size
    for batch in batches[start + 1 : start + VECTORS_MAX]:
        sealed_bytes += batch.size
        if batch.segment is not group[0].segment or (batch.seal and sealed_bytes > SEALED_BYTES_MAX):
            break
        group.append(batch)
    return group


def _write_group(file: File, frames: FrameBuffers, group: list[Queued], done: int) -> None:
    size = sum(batch.size for batch in group)
    _seal(group, frames)
    try:
        written = file.write([batch.stored for batch in group], group[0].position)
    except OSError as error:
        raise cut_back(file, group[0].position, error, done) from error
    if written != size:
        finish_write(file, group, written, done)


def _seal(group: Sequence[Queued], frames: FrameBuffers) -> None:
    unsealed = [batch for batch in group if batch.unsealed]
    if unsealed:
        for batch, nonce in zip(unsealed, new_nonces(len(unsealed)), strict=True):
            batch.seal_with(frames, nonce)


def finish_write(file: File, group: list[Queued], written: int, done: int) -> None:
    """Write the rest after a short write. Each iteration writes at least one byte or fails."""
    start = group[0].position
    rest = memoryview(b"".join(batch.stored for batch in group))
    while written < len(rest):
        try:
            more = file.write((rest[written:],), start + written)
            if more <= 0:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        except OSError as error:
            whole, position = _whole_batches(group, written)
            raise cut_back(file, position, error, done + whole) from error
        written += more


def _whole_batches(group: list[Queued], written: int) -> tuple[int, int]:
    whole = 0
    position = group[0].position
    end = position + written
    for batch in group:
        if batch.position + batch.size > end:
            break
        whole += 1
        position = batch.position + batch.size
    return whole, position


def cut_back(file: File, position: int, error: OSError, whole: int) -> WriteFailed:
    fatal = error.errno not in _PASSING
    try:
        file.truncate(position)
    except OSError:
        fatal = True
    return WriteFailed(error, whole, fatal)


class QueueOwner(Protocol):
    """The methods of `LogWriter` that its queue calls."""

    @property
    def disturbed(self) -> bool: ...

    def batches_written(self, batches: Sequence[Queued]) -> None: ...

    def batches_failed(self, batches: Sequence[Queued], failure: WriteFailed) -> None: ...


class WriteQueue:
    """One partition's write queue. It needs no bound of its own: the batches belong to requests in flight,
    whose memory is budgeted.
    """

    __slots__ = (
        "_context",
        "_in_flight",
        "_owner",
        "_waiting",
        "_waiting_bytes",
        "_waits_for_round",
        "gathering",
    )

    def __init__(self, context: LogContext, owner: QueueOwner) -> None:
        self._context = context
        self._owner = owner
        self._waiting: list[Queued] = []
        self._waiting_bytes = 0
        self._in_flight = False
        self._waits_for_round = False
        self.gathering = False
        """True while a follower queues the batches of one fetch. `release` then writes them with one call."""

    @property
    def idle(self) -> bool:
        """Whether no batch is queued or being written, so that the next batch may bypass the queue."""
        return not (self._in_flight or self._waiting or self.gathering)

    def release(self) -> None:
        if self.gathering:
            self.gathering = False
            self._dispatch()

    def put(self, batch: Queued) -> None:
        """Queue a batch after all earlier ones."""
        self._waiting.append(batch)
        self._waiting_bytes += batch.size
        self._dispatch()

    def _dispatch(self) -> None:
        if self._in_flight or self.gathering or not self._waiting:
            return
        if self._context.slow or self._waiting_bytes >= self._context.limits.thread_write_bytes:
            self._submit()
        elif not self._owner.disturbed:
            self._write_here()
        elif not self._waits_for_round:
            self._waits_for_round = True
            self._context.committer.after_round(self._round_ended)

    def _round_ended(self) -> None:
        self._waits_for_round = False
        self._dispatch()

    def take(self) -> list[Queued]:
        batches, self._waiting = self._waiting, []
        self._waiting_bytes = 0
        return batches

    def _write_here(self) -> None:
        batches = self.take()
        started = self._context.clock.monotonic()
        failure = _attempt(self._context, batches)
        if self._context.clock.monotonic() - started > SLOW_WRITE_SECONDS:
            self._context.note_slow_write()
        self._ended(batches, failure)

    def _submit(self) -> None:
        ahead = self._seal_ahead()
        batches = self.take()
        self._in_flight = True

        def job() -> None:
            failure = _attempt(self._context, batches)
            self._context.threads.post(lambda: self._job_ended(batches, failure, ahead))

        self._context.writer.submit(job)

    def _seal_ahead(self) -> int:
        """Encrypt as many queued batches as `SEALED_AHEAD_BYTES_MAX` allows, and return their size."""
        room = SEALED_AHEAD_BYTES_MAX - self._context.sealed_ahead_bytes
        ahead = 0
        sealing: list[Queued] = []
        for batch in self._waiting:
            if batch.seal is not None:
                if ahead + batch.size > room:
                    break
                ahead += batch.size
                sealing.append(batch)
        _seal(sealing, self._context.frames)
        self._context.sealed_ahead_bytes += ahead
        return ahead

    def _job_ended(self, batches: list[Queued], failure: WriteFailed | None, ahead: int) -> None:
        self._in_flight = False
        self._context.sealed_ahead_bytes -= ahead
        self._ended(batches, failure)
        self._dispatch()

    def _ended(self, batches: list[Queued], failure: WriteFailed | None) -> None:
        whole = len(batches) if failure is None else failure.whole
        if whole:
            self._owner.batches_written(batches[:whole])
        if failure is not None:
            self._owner.batches_failed(batches[whole:] + self.take(), failure)


def _attempt(context: LogContext, batches: Sequence[Queued]) -> WriteFailed | None:
    try:
        write_all(context.cache, context.frames, batches)
    except WriteFailed as failure:
        return failure
    return None
