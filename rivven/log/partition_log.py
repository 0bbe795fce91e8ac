"""One partition's log, as the rest of the broker uses it: a `LogStore` with its writer and its reader.

`LogDirectory` creates it. The log knows offsets, bytes and epochs. Callers authorize appends and validate
batches beforehand. This file adds the operations that need both store and writer, mostly for the background
tasks that rewrite segments. Everything runs on the event loop.

Terms
-----
- Only closed segments can be rewritten.
- `usable` loads the log, or raises if it is offline.
- A segment is *cleanable* if compaction may rewrite it now.
- `tombstones_end` is the offset below which compaction has dropped tombstones. In a cluster it rises with
  each drop, and must not pass the high watermark.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from uuid import UUID

from rivven.config.settings import LONG_MAX
from rivven.config.topic_settings import TopicConfig
from rivven.errors import StorageFailed
from rivven.log.checkpoint import CheckpointEntry
from rivven.log.compaction.plan import CleanableView, is_early_roll_due
from rivven.log.context import LogContext
from rivven.log.reader import LogReader
from rivven.log.replica_writer import ReplicaWriter
from rivven.log.segment import UNKNOWN_TIMESTAMP, Segment
from rivven.log.segment_index import SEGMENTS_PER_JOB, load_timestamps
from rivven.log.segment_scan import BatchDamaged
from rivven.log.store import LoadedLog, LogStore
from rivven.log.writer import LogWriter
from rivven.records.batch import NO_PRODUCER_ID
from rivven.workers.threads import run_on_worker
from rivven_shared.job_delays import retention_hold_ms


class PartitionLog(LogStore):
    """A `LogStore` with its `writer` and `reader`, and the operations that need both store and writer."""

    __slots__ = ("first_unfinished_job", "reader", "writer")

    def __init__(
        self, context: LogContext, topic_id: UUID, partition: int, config: TopicConfig, saved: CheckpointEntry
    ) -> None:
        super().__init__(context, topic_id, partition, config, saved)
        self.writer = LogWriter(self)
        self.reader = LogReader(self)
        self.first_unfinished_job = LONG_MAX
        """The offset from which a work queue may still need the records."""

    def hold_ms(self, end: int) -> int:
        """Returns how much longer than retention.ms a range of records that ends at `end` is kept."""
        return retention_hold_ms(self.config.retention_ms) if end > self.first_unfinished_job else 0

    @property
    def replica_writer(self) -> ReplicaWriter:
        """Appends and truncates as a follower does."""
        return ReplicaWriter(self, self.writer)

    def update_config(self, config: TopicConfig) -> None:
        """Apply new settings. Unsynced data is synced if flushing has become strict."""
        self.config = config
        if config.flush_messages == 1 and self.durable_end < self.written_end:
            self.context.committer.mark_dirty(self.writer)

    def checkpoint_saved(self, entry: CheckpointEntry) -> None:
        """Also has the resume point follow, which so costs a commit round nothing."""
        super().checkpoint_saved(entry)
        self.context.resume_saver.note(self, self.writer)

    def delete(self) -> None:
        """Also lets go of the writer and the reader. They refer to this log, and such a cycle is never freed
        once `gc.freeze` has seen it.

        Work that is under way keeps them until it ends. Later callers get those of an empty, deleted store,
        which refuse in the same way.
        """
        self.writer.close()
        super().delete()
        self.context.resume_saver.remove(self)
        stand_in = LogStore(self.context, self.topic_id, self.partition, self.config, self.checkpoint_entry)
        stand_in.deleted = True
        stand_in.offline_reason = self.offline_reason
        self.writer = LogWriter(stand_in)
        self.reader = LogReader(stand_in)
        self.writer.close()

    async def close_segments(self, end: int) -> None:
        """Makes the segments that begin below `end` ready to be rewritten, so that `closed_segments` lists
        them once they are committed.

        For that they must be closed and synced, and the checkpoint must say so. Raises KAFKA_STORAGE_ERROR.
        """
        context = self.context
        if self.usable().active.base_offset < end:
            self.writer.roll(context.clock.now_ms())
        await self.writer.flush(self.log_end_offset)
        await run_on_worker(
            context.threads, context.janitor, lambda: None
        )  # It writes the full segment's index.
        if self.usable().unsaved_epochs:
            await context.epoch_saver.flush()
        await context.checkpoints.save(self)
        self.check_usable()

    def roll_early_if_due(self, now_ms: int) -> None:
        """Roll the active segment before it is full, so that compaction can reach it, if `is_early_roll_due`
        says so.

        A log that is not open yet is left to a later call.
        """
        if self.loaded is None:
            return
        active_bytes = self.loaded.active.end_position
        if is_early_roll_due(active_bytes, self.size_bytes - active_bytes):
            with suppress(StorageFailed):  # The log has reported why.
                self.writer.roll(now_ms)

    def cleanable(self, now_ms: int) -> CleanableView | None:
        """Returns the compactable segments, or None. Rolls the log if max.compaction.lag.ms requires it."""
        if (
            self.deleted
            or not self.online
            or self.truncating
            or not self.config.compacted
            or self.size_bytes == 0
            # `tombstones_end` could not rise any further.
            or self.tombstones_end >= max(1, self.high_watermark())
        ):
            return None
        loaded = self.usable()
        active = loaded.active
        if active.end_position and now_ms - active.began_ms(now_ms) >= self.config.max_compaction_lag_ms:
            try:
                self.writer.roll(now_ms)
            except StorageFailed:
                return None
        bound = self._cleanable_end()
        segments = [segment for segment in self.closed_segments() if segment.end_offset <= bound]
        if not segments or loaded.replacing:
            return None
        if self._lacking_timestamps(loaded):
            return None
        # Compaction keeps each producer's last batch, and the log's, if only as empty ones.
        last_offsets = {
            producer_id: entry.batches[-1].last_offset if entry.batches else entry.last_offset
            for producer_id, entry in loaded.producers
        }
        if segments[-1].end_offset == self.log_end_offset:
            last_offsets[NO_PRODUCER_ID] = self.log_end_offset - 1
        return CleanableView(self.path, tuple(segments), self.config, last_offsets)

    def _cleanable_end(self) -> int:
        """Returns the offset that compaction must stay below: the last stable offset, the end of the uploaded
        records of a tiered log, and the limit of a follower that is catching up.
        """
        stable = self.stable_end(self.high_watermark())
        if self.remote_end is not None:  # A tombstone must reach the bucket before it is dropped.
            stable = min(stable, self.remote_end())
        return stable if self.copied_end is None else min(stable, self.copied_end)

    async def aborted_entries(self, start: int, end: int) -> bytes:
        return await self.reader.aborted_entries(start, end)

    def _lacking_timestamps(self, loaded: LoadedLog) -> list[Segment]:
        """The segments whose timestamps are not loaded, if a compaction lag or retention needs them."""
        config = self.config
        has_lag = config.min_compaction_lag_ms > 0 or config.max_compaction_lag_ms < LONG_MAX
        if not (config.compacted and (has_lag or config.expires_by_time)):
            return []
        return [segment for segment in loaded.segments if segment.max_timestamp == UNKNOWN_TIMESTAMP]

    async def load_cleaning_timestamps(self) -> bool:
        """Loads the timestamps that `cleanable` lacks after a start or a swap. False if it lacks none."""
        loaded = self.loaded
        if loaded is None or loaded.replacing or not self.online:
            return False
        if not (unknown := self._lacking_timestamps(loaded)):
            return False
        for first in range(0, len(unknown), SEGMENTS_PER_JOB):
            await self._load_timestamps(unknown[first : first + SEGMENTS_PER_JOB])
        return True

    async def _load_timestamps(self, segments: list[Segment]) -> None:
        context, interval = self.context, self.config.index_interval_bytes
        job = partial(load_timestamps, context.files, context.cache, segments, interval)
        try:
            await run_on_worker(context.threads, context.readers, job)
        except (BatchDamaged, OSError) as error:
            if not self.deleted and not any(segment.retired for segment in segments):
                context.log_error(f"{self!r}: {error}")
        for segment in segments:
            context.index_memory.touch(segment)
