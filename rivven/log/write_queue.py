"""One partition's queue of batches that wait to be written, and the vectored writes that drain it.

`writer` queues a batch when writing it at once could stall the event loop. The batch already has its offsets
and its position, so all later batches must queue behind it (`busy`). `advance` writes what waits: on the
writer thread if it is large or may block, and otherwise on the event loop. While a commit round syncs the
file, a few small batches wait for its end instead.
At most one job of a queue is on the thread, so writes keep their order.

After a failure the file ends with a whole batch, and the owner rolls back every batch that is not in it,
including those that were queued meanwhile. The event loop owns the queue.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

from rivven.log.context import SLOW_WRITE_SECONDS, LogContext
from rivven.log.encryption.frame_buffers import FrameBuffers
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES, new_nonces, seal_into
from rivven.log.files import VECTORS_MAX, File
from rivven.log.producers import ProducerEntry
from rivven.log.segment import Segment
from rivven.workers.threads import Job


class Queued:
    """A batch in the write queue, with the state that is needed to roll its append back."""

    __slots__ = (
        "buffer",
        "file",
        "is_sealed",
        "next_offset",
        "old_entry",
        "position",
        "producer_id",
        "record_count",
        "seal",
        "segment",
        "segment_before",
        "size",
        "stored",
    )

    def __init__(
        self, buffer: memoryview, segment: Segment, size: int, next_offset: int, record_count: int
    ) -> None:
        self.buffer = buffer
        self.segment = segment
        self.seal = segment.seal
        """The segment's header and cipher. The batch has its own reference, because the segment may be
        removed and created again before the batch is written.
        """
        self.is_sealed = False
        self.stored = buffer
        """The bytes to write. For an encrypted segment, call `seal_with` first."""
        self.file: File | None = None
        """The file that the batch was written to. A waiting batch keeps no file open."""
        self.position = segment.end_position
        self.size = size
        """The batch's size in the file, including its encryption frame, and the segment header if it is the
        segment's first batch.
        """
        self.next_offset = next_offset
        self.record_count = record_count
        self.producer_id = -1
        self.old_entry: ProducerEntry | None = None
        self.segment_before = segment.max_timestamp, segment.max_timestamp_offset, segment.unindexed_bytes
        """The segment's largest timestamp, that timestamp's offset, and its unindexed bytes before this
        batch.
        """

    def seal_with(self, frames: FrameBuffers, nonce: bytes) -> None:
        """Encrypt the batch, right before it is written."""
        assert self.seal is not None
        header, sealer = self.seal
        stored = frames.take(self.size)
        if self.position == 0:
            stored[:SEGMENT_HEADER_BYTES] = header.encode()
        frame = stored if self.position else stored[SEGMENT_HEADER_BYTES:]
        position = self.position or SEGMENT_HEADER_BYTES
        seal_into(sealer, header, position, self.buffer, frame, nonce)
        self.stored, self.is_sealed = stored, True

    def written(self, context: LogContext) -> None:
        """Return the ciphertext's buffer to the pool, because the batch is in the file. `stored` keeps a copy
        if the write-ahead log may want one, and is empty otherwise."""
        pooled, wal = self.stored, context.wal
        self.stored = memoryview(bytes(pooled) if self.size <= min(wal.batch_bytes, wal.room) else b"")
        context.frames.give_back(pooled)


SEALED_BYTES_MAX = 1 << 20
"""The most bytes that are encrypted for one write. No request's memory budget covers the ciphertext."""

SEALED_AHEAD_BYTES_MAX = 4 << 20
"""The most ciphertext of one log directory that may wait for the writer thread. Encrypting this much takes 2
ms on the event loop; beyond it the writer thread encrypts.
"""

BESIDE_SYNC_FACTOR = 8
"""During a sync, the writer thread takes amounts that are this many times smaller than at other times: 8 KiB,
half a full batch of Java's producer. Smaller ones cost the loop less if they wait for the round's end.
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


_RETRIABLE_ERRORS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EMFILE, errno.ENFILE})
"""Errors for a lack of space or descriptors. The disk itself is healthy."""


def write_all(context: LogContext, batches: list[Queued]) -> WriteFailed | None:
    """Write batches in order, on any thread. After a failure, no batch from `whole` on is in any file."""
    done, count = 0, len(batches)
    try:
        while done < count:
            first = batches[done]
            group = batches if count == 1 else _contiguous_group(batches, done)
            try:
                file = context.cache.get(first.segment.data)
            except OSError as error:
                return WriteFailed(error, done, error.errno not in _RETRIABLE_ERRORS)
            if first.seal is not None:
                _seal(group, context.frames)
            buffers, size = [], 0
            for batch in group:
                batch.file = file
                buffers.append(batch.stored)
                size += batch.size
            try:
                written = file.write(buffers, first.position)
            except OSError as error:
                return truncate_failed_write(file, first.position, error, done)
            if written != size:
                write_rest(file, group, written, done)
            if first.seal is not None:
                for batch in group:
                    batch.written(context)
            if first.segment.max_timestamp < 0:
                set_segment_mtime(context, first.segment)
            done += len(group)
    except WriteFailed as failure:
        return failure
    return None


def set_segment_mtime(context: LogContext, segment: Segment) -> None:
    """Sets a segment file's modification time from the broker's clock. Retention judges a segment without
    timestamps by that time, and the machine's own clock, which a write uses, may be wrong.
    """
    with suppress(OSError):
        context.files.set_modified_ms(segment.data.path, context.clock.now_ms())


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


def _seal(group: Sequence[Queued], frames: FrameBuffers) -> None:
    unsealed = [batch for batch in group if not batch.is_sealed]
    if unsealed:
        for batch, nonce in zip(unsealed, new_nonces(len(unsealed)), strict=True):
            batch.seal_with(frames, nonce)


def write_rest(file: File, group: list[Queued], written: int, done: int) -> None:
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
            raise truncate_failed_write(file, position, error, done + whole) from error
        written += more


def _whole_batches(group: list[Queued], written: int) -> tuple[int, int]:
    """How many batches of the group lie wholly in its first `written` bytes, and where they end."""
    whole = 0
    position = group[0].position
    end = position + written
    for batch in group:
        if batch.position + batch.size > end:
            break
        whole += 1
        position = batch.position + batch.size
    return whole, position


def truncate_failed_write(file: File, position: int, error: OSError, whole: int) -> WriteFailed:
    """Truncate the file to `position` after a failed write, and return the failure to raise."""
    fatal = error.errno not in _RETRIABLE_ERRORS
    try:
        file.truncate(position)
    except OSError:
        fatal = True
    return WriteFailed(error, whole, fatal)


class QueueOwner(Protocol):
    """What a queue needs of its `LogWriter`."""

    syncing: bool
    in_checkpoint: int

    def batches_written(self, batches: Sequence[Queued]) -> None: ...

    def batches_failed(self, batches: Sequence[Queued], failure: WriteFailed) -> None: ...


class _NoOwner:
    """The owner of a closed queue. Its log is deleted, so the result of a last write does not matter."""

    syncing = False
    in_checkpoint = 0

    def batches_written(self, batches: Sequence[Queued]) -> None:
        pass

    def batches_failed(self, batches: Sequence[Queued], failure: WriteFailed) -> None:
        pass


def _run_all(callbacks: list[Job]) -> None:
    while callbacks:
        callbacks.pop()()


class WriteQueue:
    """One partition's write queue. It needs no bound of its own: a producer is charged for its batches
    until they leave it (`when_written`), and a follower fetches no more until then.
    """

    __slots__ = (
        "_after_job",
        "_after_waiting",
        "_context",
        "_in_flight",
        "_owner",
        "_waiting",
        "_waiting_bytes",
        "busy",
        "gathering",
    )

    def __init__(self, context: LogContext, owner: QueueOwner) -> None:
        self._context = context
        self._owner = owner
        self._waiting: list[Queued] = []
        self._waiting_bytes = 0
        self._after_waiting: list[Job] = []
        self._after_job: list[Job] = []
        """The callbacks of `when_written`, for the waiting batches and for those on the writer thread."""
        self._in_flight = False
        self.busy = False
        """Whether a batch is queued or being written, so that the next batch may not bypass the queue."""
        self.gathering = False
        """True while a follower queues the batches of one fetch. `release` then writes them with one call."""

    def when_written(self, callback: Job) -> None:
        """Call back once all batches of this `busy` queue are written or given up.

        The callback must not use the log.
        """
        (self._after_waiting if self._waiting else self._after_job).append(callback)

    def release(self) -> None:
        if self.gathering:
            self.gathering = False
            self.advance()

    def advance(self, batch: Queued | None = None) -> None:
        """Queue a batch after all earlier ones, and write what waits unless that could stall the loop."""
        if batch is not None:
            self._waiting.append(batch)
            self._waiting_bytes += batch.size
            self.busy = True
        if self._in_flight or self.gathering or not self._waiting:
            return
        context = self._context
        large = self._waiting_bytes >= context.limits.thread_write_bytes
        syncing = self._owner.syncing or context.committer.covers_all
        # Writing such batches after the round would delay the next one, while their producer waits.
        beside_sync = (
            syncing and self._waiting_bytes * BESIDE_SYNC_FACTOR >= context.limits.thread_write_bytes
        )
        if large or beside_sync or context.slow or self._owner.in_checkpoint:
            ahead = self._seal_ahead()
            self._after_job, self._after_waiting = self._after_waiting, []
            batches = self.take()
            self._in_flight = self.busy = True
            context.write_on_thread(partial(self._write_on_thread, batches, ahead), large=large)
        elif syncing:
            context.committer.after_round(self.advance)
            if context.committer.failure is not None:  # No round follows a failed one.
                _run_all(self._after_waiting)
        else:
            batches, self._waiting, self._waiting_bytes, self.busy = self._waiting, [], 0, False
            if (started := context.clock.monotonic()) > context.watched_until:
                context.start_stall_check(started)
            failure = write_all(context, batches)
            if context.clock.monotonic() - started > SLOW_WRITE_SECONDS:
                context.note_slow_write(started)
            if self._after_waiting:
                _run_all(self._after_waiting)
            if failure is None:
                self._owner.batches_written(batches)
            else:
                self._on_write_failed(batches, failure)

    def close(self) -> None:
        """Drop the waiting batches, and the reference to the owner, which would keep both in a cycle."""
        self.take()
        self._owner = _NoOwner()

    def take(self) -> list[Queued]:
        batches, self._waiting = self._waiting, []
        self._waiting_bytes, self.busy = 0, self._in_flight
        if self._after_waiting:
            _run_all(self._after_waiting)
        return batches

    def _write_on_thread(self, batches: list[Queued], ahead: int) -> Job:
        """Write on the writer thread, and return the callback for the event loop."""
        return partial(self._job_ended, batches, write_all(self._context, batches), ahead)

    def _seal_ahead(self) -> int:
        """Encrypt as many queued batches as `SEALED_AHEAD_BYTES_MAX` allows, and return their size."""
        room = SEALED_AHEAD_BYTES_MAX - self._context.sealed_ahead_bytes
        ahead, is_full = 0, False
        sealing: list[Queued] = []
        for batch in self._waiting:
            if batch.seal is not None:
                is_full = is_full or ahead + batch.size > room
                if is_full:
                    # The writer thread encrypts it, and must not change a buffer that the loop may read.
                    batch.buffer = batch.buffer.toreadonly()
                else:
                    ahead += batch.size
                    sealing.append(batch)
        _seal(sealing, self._context.frames)
        self._context.sealed_ahead_bytes += ahead
        return ahead

    def _job_ended(self, batches: list[Queued], failure: WriteFailed | None, ahead: int) -> None:
        self._in_flight, self.busy = False, bool(self._waiting)
        self._context.sealed_ahead_bytes -= ahead
        _run_all(self._after_job)
        if failure is None:
            self._owner.batches_written(batches)
        else:
            self._on_write_failed(batches, failure)
        self.advance()

    def _on_write_failed(self, batches: list[Queued], failure: WriteFailed) -> None:
        if failure.whole:
            self._owner.batches_written(batches[: failure.whole])
        self._owner.batches_failed(batches[failure.whole :] + self.take(), failure)
