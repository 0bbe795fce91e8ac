"""What a follower does to its log: it appends the leader's batches as they are, and truncates what diverges.

Replication calls it, and so do bridges and restores, which copy batches as a follower does. It has no state
of its own. `writer` adds, writes and syncs the batches, exactly as on a leader. It runs on the event loop,
and its caller must not let two calls for one log overlap.

The leader's compaction leaves gaps. The log's notes (`partition_notes`) say which segments may have gaps.

Why failures and crashes are safe
---------------------------------
- The log's end is checked before each batch, because a failed write lowers it during any await.
- A gap is in the notes on disk before the batch behind it is written, or recovery would report a loss.
- A truncation first has the write-ahead log drop its copies, then lowers the durable end on disk, and only
  then truncates the files. So a crash in between neither replays the removed batches nor reports them as
  lost.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from functools import partial

from rivven.errors import OffsetOutOfRange, StorageFailed
from rivven.log import segment_roll
from rivven.log.encryption.sealing import (
    FRAME_OVERHEAD_BYTES,
    SEALS_MAX,
    SegmentHeader,
)
from rivven.log.files import PatientFiles
from rivven.log.segment import RELATIVE_OFFSET_MAX, Segment
from rivven.log.segment_scan import BatchDamaged
from rivven.log.store import LoadedLog, LogStore
from rivven.log.truncation import (
    TruncationPoint,
    check_room_for_copy,
    find_truncation_point,
    truncate_and_reopen,
)
from rivven.log.writer import LogWriter
from rivven.records.batch import (
    LOG_APPEND_TIME,
    BatchHeader,
    CorruptBatch,
    crc_matches,
    parse_header,
    patch_offset_and_epoch,
)
from rivven.workers.threads import run_on_worker

REPLICA_BATCHES_PER_TURN = 256
"""A follower appends this many batches, which takes about 2 ms, before it yields to the event loop."""

_log = logging.getLogger("rivven.log")


class ReplicaWriter:
    """A follower's view of one log."""

    __slots__ = ("_context", "_store", "_writer")

    def __init__(self, store: LogStore, writer: LogWriter) -> None:
        self._store = store
        self._context = store.context
        self._writer = writer

    # -- appending -------------------------------------------------------------------------------------------

    async def append_replica(
        self,
        batches: memoryview,
        fetch_offset: int,
        now_ms: int,
        epochs: Sequence[tuple[int, int]] | None = None,
        *,
        internal: bool = False,
    ) -> int:
        """Append the whole batches that a leader sent for `fetch_offset`, keeping their offsets and
        timestamps.

        Offsets may have gaps, because the leader may have compacted. `epochs` lists the leader epochs that
        start in this range, as (epoch, start offset). They override the epoch in a batch's header, which no
        checksum covers and which old versions could lower. Calls of this method and of `truncate_to` must not
        overlap.

        Returns the offset after the last batch. Raises OFFSET_OUT_OF_RANGE when the batches do not continue
        this log, CORRUPT_MESSAGE and KAFKA_STORAGE_ERROR; batches before the refused batch may stay.
        """
        store, queue, end = self._store, self._writer.queue, fetch_offset
        if store.loaded is None:
            await store.wait_to_open()
        if not self._context.accepting:
            self._context.check_room(store.path, internal=internal)
        count, position, total, new_epochs = 0, 0, len(batches), False
        try:
            while position < total:
                header = parse_header(batches, position)
                base, length, epoch, _, _, attributes, delta, _, _, _, _, _, _ = header
                following = position + length + 12
                if following > total:
                    raise CorruptBatch("a batch is cut short")
                if not crc_matches(batches, position, header):
                    raise CorruptBatch("the CRC-32C of a replicated batch does not match")
                if not end <= base <= base + delta <= end + RELATIVE_OFFSET_MAX:
                    raise OffsetOutOfRange(f"a batch at offset {base} cannot follow offset {end}")
                # The queue writes nothing while it gathers, so it is released before each await.
                if (count := count + 1) % REPLICA_BATCHES_PER_TURN == 0:
                    queue.release()
                    await asyncio.sleep(0)
                if base > end:
                    queue.release()
                    await self._allow_gap(header, end, now_ms)
                # Check the end for each batch: a write that failed meanwhile may have lowered it.
                loaded, batch = self._require_log_end(end), batches[position:following]
                if epochs or epoch != store.leader_epoch:
                    new_epochs = True
                    self._follow_epochs(batch, header, end, epochs)
                if following < total:
                    # More batches follow, and one system call shall write them all.
                    queue.gathering = True
                stamped = header.trusted_timestamp if attributes & LOG_APPEND_TIME else -1
                self._writer.add_batch(loaded, batch, header, base, stamped, now_ms)
                position, end = following, base + delta + 1
        finally:
            if queue.gathering:
                queue.release()
            if new_epochs:
                self._writer.drop_epochs_behind_end()
        return end

    def _require_log_end(self, offset: int) -> LoadedLog:
        """Raise OFFSET_OUT_OF_RANGE unless the log ends at `offset`.

        A failed write lowers the log end offset, which must not be mistaken for a gap left by compaction.
        """
        loaded = self._store.usable()
        if self._store.log_end_offset != offset:
            raise OffsetOutOfRange(f"the log ends at offset {self._store.log_end_offset}, not at {offset}")
        return loaded

    def _follow_epochs(
        self, batch: memoryview, header: BatchHeader, end: int, epochs: Sequence[tuple[int, int]] | None
    ) -> None:
        """Record the start of a batch's leader epoch, and of the leader's epochs in the gap before it."""
        store, own = self._store, header.leader_epoch
        begun = [
            (epoch, min(start, header.base_offset))
            for epoch, start in epochs or ()
            if end <= start <= header.last_offset
        ]
        if epochs is not None:
            own = begun[-1][0] if begun else store.epoch_for_offset(end - 1)
            patch_offset_and_epoch(batch, header.base_offset, own)
        try:
            if begun and begun[0][1] > end > 0:
                store.begin_epoch(store.epoch_for_offset(end - 1), end)  # drops an epoch without batches
            for epoch, start in begun:
                store.begin_epoch(epoch, start)
            if own != store.leader_epoch:
                store.begin_epoch(own, end)
        except ValueError as error:
            raise CorruptBatch(str(error)) from None

    async def _allow_gap(self, header: BatchHeader, end: int, now_ms: int) -> None:
        """Record durably that the batch's segment has offset gaps; otherwise recovery would report
        corruption.
        """
        store = self._store
        while True:  # the active segment may change while the note is written
            loaded = self._require_log_end(end)
            size = header.size_bytes + (FRAME_OVERHEAD_BYTES if store.config.encryption_enabled else 0)
            last, timestamp = header.last_offset, header.trusted_timestamp
            room = segment_roll.append_limits(store, loaded.active, size, last, timestamp, now_ms)
            self._writer.room = room or segment_roll.NO_ROOM  # Older bounds could choose another segment.
            base = end if room is None else loaded.active.base_offset
            if loaded.notes_saved and base in loaded.notes.reaches:
                return
            await store.change_notes(loaded, loaded.notes.with_compacted_range(base, base))

    # -- truncating ------------------------------------------------------------------------------------------

    async def end_before(self, offset: int) -> int:
        """Where the log would end after a truncation to a batch at `offset`: lower if a gap precedes it.

        Raises KAFKA_STORAGE_ERROR.
        """
        context, loaded = self._context, self._store.usable()
        segment = loaded.segments[loaded.segment_number(offset)]
        if not (
            segment.written_position and loaded.notes.allows_gap(segment.base_offset, offset - 1, offset)
        ):
            return offset
        search = partial(find_truncation_point, context.cache, segment, offset)
        try:
            return (await run_on_worker(context.threads, context.readers, search)).end_offset
        except (BatchDamaged, OSError) as error:
            raise StorageFailed(f"{segment.data.path}: {error}") from error

    async def truncate_to(self, offset: int) -> int:
        """Durably remove every batch that has a record at or above `offset`, and return the new log end
        offset.

        The removed bytes are saved in a file beside the log, as in recovery. Appends and reads are refused
        meanwhile. Raises OFFSET_OUT_OF_RANGE below the log start offset, and KAFKA_STORAGE_ERROR. Truncation
        below the high watermark is refused and takes the log offline, because replicas then disagree on
        committed records.
        """
        return await self._context.run_to_completion(self._truncate(offset))

    async def _truncate(self, offset: int) -> int:
        store, context = self._store, self._context
        loaded = store.usable()
        if offset >= store.log_end_offset:
            return store.log_end_offset
        if loaded.replacing:
            raise StorageFailed("the log of this partition is being rewritten")
        store.truncating = True
        store.drop_tail()
        try:
            await self._writer.flush()
            if offset < store.log_end_offset:  # a failed write may have shortened the log
                tail = loaded.segments[loaded.segment_number(offset) :]
                search = partial(find_truncation_point, context.cache, tail[0], offset)
                try:
                    if offset < store.shared_end:
                        room = partial(check_room_for_copy, context.files, store.path, tail[0])
                        await run_on_worker(context.threads, context.readers, room)
                    point = await run_on_worker(context.threads, context.readers, search)
                except (BatchDamaged, OSError) as error:
                    if isinstance(error, BatchDamaged):
                        store.take_offline(f"{tail[0].data.path}, {error}")
                    raise StorageFailed(f"{tail[0].data.path}: {error}") from error
                # A replay of the write-ahead log must not bring the removed batches back.
                await context.wal.forget(store.wal_lap, hurry=True)
                # Check after the awaits, during which the log start and the high watermark may have moved.
                self._check_truncation(loaded, min(offset, point.end_offset))
                await self._truncate_files(loaded, tail, point)
        finally:
            store.truncating = False
            context.epoch_saver.note(store)  # The saver has skipped this log during the truncation.
        if store.failure_listener is not None:
            store.failure_listener(store, store.log_end_offset, StorageFailed("the log was truncated"))
        if isinstance(store.usable().active.sealed, SegmentHeader):
            # Roll to get a new data key. Under the old key, a truncated frame would still decrypt at its
            # position, and the count of nonces that the key has used is no longer known.
            store.usable().active.seals = SEALS_MAX
            self._writer.roll(context.clock.now_ms())
            await context.checkpoints.save(store)  # its commit round also syncs the new file
            store.check_usable()
        return store.log_end_offset

    def _check_truncation(self, loaded: LoadedLog, end: int) -> None:
        """Raise unless the log may be truncated to `end`.

        A truncation that would remove committed records, or reach a range that a repair declared lost, also
        takes the log offline.
        """
        store = self._store
        if end < store.log_start_offset:
            raise OffsetOutOfRange(f"offset {end} is below the log start {store.log_start_offset}")
        if end < store.high_watermark():
            store.take_offline(f"a cut at offset {end} is below the high watermark {store.high_watermark()}")
        elif any(part.next_offset >= end for part in loaded.notes.lost_ranges):
            store.take_offline(f"a cut at offset {end} reaches records that were given up")
        store.check_usable()

    async def _truncate_files(self, loaded: LoadedLog, tail: list[Segment], point: TruncationPoint) -> None:
        """Truncate the files. The durable end offset is first lowered in `durable_ends` and in the
        checkpoint, or a crash would look like data loss.
        """
        store, context = self._store, self._context
        self._writer.lower_ends(point.end_offset)
        try:
            lower = context.durable_ends.lower(store.key, point.end_offset)
            await run_on_worker(context.threads, context.committer.worker, lower)
            await context.checkpoints.save(store)
            store.check_usable()
            plan = store.open_plan(store.checkpoint_entry)
            store.drop_decrypted()
            store.forget(loaded, loaded.segments)
            files = PatientFiles(context.files, context.cache)
            shared = point.end_offset < store.shared_end
            store.shared_end = min(store.shared_end, point.end_offset)
            job = partial(truncate_and_reopen, files, context.cache, plan, tail, point, shared=shared)
            opened = await run_on_worker(context.threads, context.janitor, job)
        except (OSError, StorageFailed) as error:
            if not store.deleted:
                store.take_offline(f"the cut at offset {point.end_offset} failed: {error}")
            raise StorageFailed("the log of this partition is offline") from error
        store.check_usable()
        store.adopt(opened)
        context.checkpoints.note(store)
        _log.warning(
            "%s: cut back to offset %d; the rest is kept beside the log", store.path, point.end_offset
        )
