"""What one partition has on disk: its segments with their indexes, its epochs, producers and notes.

`writer.LogWriter` adds to a store, and `reader.LogReader` reads it.

Offsets
-------
    log_start_offset <= recovery_point <= durable_end <= written_end <= log_end_offset

- Below `recovery_point`, recovery need not scan: the batches and the indexes of full segments are synced.
- Below `durable_end`, the batches survive a power failure. Below `written_end`, they are in the files.
- Up to `log_end_offset`, they have their offsets, but may still wait in the write queue.

The notes (`partition_notes`) tell recovery which missing offsets are no loss: those below the log start,
the gaps that compaction leaves, and the ranges that an operator has declared lost in a repair.

The *tail* caches the newest batches.

States
------
| state      | shown by         | meaning                                                                  |
|------------|------------------|--------------------------------------------------------------------------|
| not open   | `loaded` is None | only the numbers of a clean shutdown are known; the first use opens it   |
| open       | `loaded`         | it can be read and appended to                                           |
| truncating | `truncating`     | `usable` raises; a truncation of files ends with a new `loaded`          |
| offline    | `offline_reason` | `usable` raises until the broker restarts                                |
| deleted    | `deleted`        | `usable` raises for good; a new replica may have the same path           |

The event loop owns the state, and any of it may change during an await. A segment that leaves the log is
marked `retired`, so that a read which ran on a thread meanwhile can tell that its result is stale. Files are
renamed and removed on the janitor thread, which runs its jobs in order.

Why a crash is safe
-------------------
- Deleting: a segment is removed only after a checkpoint with a log start beyond it is durable.
- Replacing (compaction, re-encryption, erasure): the write-ahead log forgets the old segments, the notes
  allow the new gaps, and only then one rename switches the files (`compaction.swap`).
"""

from __future__ import annotations

import contextlib
import logging
from bisect import bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple
from uuid import UUID

from rivven.config.topic_settings import TopicConfig
from rivven.core.timestamp_ages import Ages
from rivven.errors import RivvenError, StorageFailed
from rivven.log import partition_notes, truncated_data
from rivven.log.abort_index_files import aborted_path
from rivven.log.checkpoint import UNKNOWN_END, CheckpointEntry, Noted
from rivven.log.compaction import swap
from rivven.log.compaction.plan import ClosedSegment
from rivven.log.compaction.swap import PreparedSegment
from rivven.log.context import LogContext
from rivven.log.descriptor_shortage import is_shortage
from rivven.log.encryption import plain_history
from rivven.log.encryption_header import PlainRefused, load_header
from rivven.log.epochs import LeaderEpochs
from rivven.log.files import NO_SPACE, File, Files, PatientFiles
from rivven.log.partition_files import OpenedPartition, OpenPlan
from rivven.log.partition_notes import PartitionNotes, save_if_possible
from rivven.log.producers import ProducerEntry, Producers
from rivven.log.recovery import open_clean
from rivven.log.segment import UNKNOWN_TIMESTAMP, Segment
from rivven.log.segment_index import companion_files
from rivven.log.segment_scan import BatchDamaged
from rivven.log.tail_cache import TailCache
from rivven.log.transactions import PartitionTransactions
from rivven.types import PartitionById
from rivven.workers.threads import run_on_worker
from rivven_shared.file_owners import with_ownership_hint

_log = logging.getLogger("rivven.log")

POSITIONS_MAX = 64
"""For this many recent reads, a partition remembers where they ended. So many consumers can then continue
without an index lookup.
"""


class FullSegment:
    """A full segment whose last bytes or index files are not written yet.

    `snapshot` has the producers at its end.
    """

    __slots__ = ("end_offset", "failed", "segment", "snapshot", "submitted")

    def __init__(self, segment: Segment, end_offset: int, snapshot: Producers) -> None:
        self.segment = segment
        self.end_offset = end_offset
        self.snapshot = snapshot
        self.submitted = False
        """Whether the job that saves the segment's indexes and producer snapshot was handed to the background
        thread.
        """
        self.failed = False
        """Whether saving the indexes and the snapshot has failed. The next roll tries again."""


class LoadedLog:
    """The in-memory state of an open log.

    `segments` ascend and are never empty; the last is active and keeps its index in memory.
    """

    __slots__ = (
        "directory_dirty",
        "dirty",
        "epochs",
        "finishing",
        "never_plain",
        "notes",
        "notes_saved",
        "positions",
        "producer_ages",
        "producers",
        "replacing",
        "saved_recovery_point",
        "saved_start",
        "segments",
        "touched",
        "unsaved_epochs",
    )

    def __init__(
        self, segments: list[Segment], producers: Producers, epochs: LeaderEpochs, notes: PartitionNotes
    ) -> None:
        self.segments = segments
        self.producers = producers
        self.producer_ages: Ages | None = None
        """How long each producer has been idle, for its expiry."""
        self.epochs = epochs
        self.unsaved_epochs: tuple[int, int] | None = None
        """The offset from which the epoch file may differ from `epochs`, and the newest epoch in that
        file."""
        self.dirty: dict[Segment, File | None] = {}
        """The segments with bytes that no round has begun to sync, each with its open file.

        The kernel reports a failed write-back to descriptors that were open when it happened, so a file stays
        open from its first unsynced byte. Beyond `LogLimits.open_files` the value is None, and the file is
        opened again for its sync; Linux then still reports an error that nobody has seen yet.
        """
        self.notes = notes
        """The content of the file `partition-notes`: the log start offset, the permitted offset gaps, and the
        ranges that a repair has declared lost.
        """
        self.notes_saved = True
        """Whether the file `partition-notes` matches `notes`. False while it is being saved, or after that
        failed.
        """
        self.directory_dirty = False
        """Whether a file was created or removed, so that the next commit round must sync the directory."""
        self.finishing: list[FullSegment] = []
        """The full segments that are not completely written yet, in offset order."""
        self.positions: dict[int, tuple[Segment, int]] = {}
        """Where recent reads have ended, by their next offset. A read from there needs no index."""
        self.saved_recovery_point = 0
        """The recovery point in the checkpoint on disk."""
        self.saved_start = 0
        """The log start offset in the checkpoint on disk. Only the segments below it may be removed."""
        self.replacing = False
        """Whether a rewritten segment is being put in place of old ones. No segment may be deleted meanwhile.
        """
        self.never_plain = False
        """Whether the directory has the marker file which says that it never held unencrypted records
        (`encryption.plain_history`).
        """
        self.touched = False
        """True if the index or the producer state differs from the files of the last clean shutdown."""

    @property
    def active(self) -> Segment:
        return self.segments[-1]

    def segment_number(self, offset: int) -> int:
        """Index of the segment whose range holds the offset (the first for offsets before it)."""
        at = bisect_right(self.segments, offset, key=_base) - 1
        return max(at, 0)

    def end_of(self, number: int, log_end_offset: int) -> int:
        """The offset after the last one a segment may hold."""
        following = number + 1
        return self.segments[following].base_offset if following < len(self.segments) else log_end_offset

    def locate(self, offset: int) -> tuple[int, int, int] | None:
        """Returns (segment number, position to scan from, last offset that the index gives there or -1).

        Returns None when the segment's index is not in memory.
        """
        known = self.positions.get(offset)
        number = self.segment_number(offset)
        if known is not None:
            segment, position = known
            if segment is self.segments[number]:
                return number, position, -1
            # The last read ended with the previous segment, so this one begins at the first byte.
            if number and segment is self.segments[number - 1]:
                return number, 0, -1
        segment = self.segments[number]
        if offset <= segment.base_offset:
            return number, 0, -1
        if segment.index is None:
            return None
        position, relative = segment.index.entry_before(offset - segment.base_offset)
        indexed = relative + segment.base_offset if relative >= 0 else -1
        return number, position, indexed

    def remember(self, offset: int, segment: Segment, position: int) -> None:
        """Remember the position of the batch at or after `offset`."""
        positions = self.positions
        if offset not in positions and len(positions) >= POSITIONS_MAX:
            del positions[next(iter(positions))]
        positions[offset] = (segment, position)

    def approximate_position(self, offset: int) -> tuple[int, int]:
        """Like `locate`, but falls back to the beginning of the segment if nothing better is in memory."""
        found = self.locate(offset)
        return (self.segment_number(offset), 0) if found is None else found[:2]


def _base(segment: Segment) -> int:
    return segment.base_offset


class SegmentInfo(NamedTuple):
    """A summary of one segment. `topic_key_id` is None if the segment is plain or empty."""

    base_offset: int
    end_offset: int
    path: str
    stored_bytes: int
    topic_key_id: bytes | None


class LogStore:
    """The stored state of one partition. It belongs to the event loop."""

    __slots__ = (
        "config",
        "context",
        "copied_end",
        "deleted",
        "durable_end",
        "failure_listener",
        "high_watermark",
        "leader_epoch",
        "leading_epoch",
        "loaded",
        "log_end_offset",
        "log_start_offset",
        "offline_reason",
        "oldest_timestamp",
        "partition",
        "progress_listener",
        "remote_end",
        "saved_high_watermark",
        "shared_end",
        "size_bytes",
        "tail_cache",
        "tail_owner",
        "tombstones_end",
        "topic_id",
        "truncating",
        "wal_lap",
        "written_end",
        "written_listener",
    )

    def __init__(
        self, context: LogContext, topic_id: UUID, partition: int, config: TopicConfig, saved: CheckpointEntry
    ) -> None:
        """Represent a cleanly closed log by its checkpoint entry `saved`, without opening any file."""
        self.context = context
        self.topic_id = topic_id
        self.partition = partition
        self.config = config
        self.log_start_offset = saved.log_start_offset
        self.log_end_offset = self.written_end = self.durable_end = saved.log_end_offset
        self.leader_epoch = saved.leader_epoch
        self.leading_epoch = -1
        """The epoch in which this replica is the partition's leader.

        It becomes `leader_epoch` with its first batch.
        """
        self.saved_high_watermark = saved.high_watermark
        self.tombstones_end = saved.tombstones_end
        """Below this offset, compaction has dropped tombstones here or in the leader's log."""
        self.shared_end = 0
        """Below this offset, responses that are not fully sent may still refer to the segment files' pages
        (zero copy), so a truncation must not overwrite them.
        """
        self.copied_end: int | None = None
        """The log end of a follower that is catching up. Compaction stays below it."""
        self.remote_end: Callable[[], int] | None = None
        """Returns the end offset of the log's uploaded part, if any. Compaction stays below it."""
        self.written_listener: Callable[[], None] | None = None
        """Called on the loop when the written end has moved, before those bytes are synced."""
        self.size_bytes = saved.size_bytes
        self.oldest_timestamp = saved.oldest_timestamp
        """Largest timestamp in the oldest segment when nothing is loaded; -1 unknown."""
        self.offline_reason: str | None = None
        self.deleted = False
        self.truncating = False
        self.wal_lap = 0
        """The newest lap (period) of the write-ahead log that has copies of this log's bytes, or 0."""
        self.progress_listener: Callable[[LogStore], None] | None = None
        """Called on the loop whenever the acknowledgeable end or the log start moved, or the log went
        offline."""
        self.failure_listener: Callable[[LogStore, int, RivvenError], None] | None = None
        """Called on the loop when appends that had returned could not be written, or were truncated. The
        log ends at this offset again and stays online."""
        self.tail_cache: TailCache | None = None
        """The cache of the newest batches. It is None whenever the log may not be read."""
        self.tail_owner: str | None = ""
        """The topic that is charged for the memory of `tail_cache`, by its stored name. With None, nothing is
        cached.
        """
        self.loaded: LoadedLog | None = None
        """The open log, or None before its first use."""
        self.high_watermark: Callable[[], int] = _no_high_watermark
        """Returns the high watermark. The log's owner sets it, because only the owner knows the replicas."""

    def __repr__(self) -> str:
        return (
            f"PartitionLog({self.topic_id}-{self.partition}, {self.log_start_offset}..{self.log_end_offset})"
        )

    # -- state -----------------------------------------------------------------------------------------------

    @property
    def key(self) -> PartitionById:
        return self.topic_id, self.partition

    @property
    def path(self) -> str:
        """Directory of this partition."""
        return f"{self.context.partitions_path}/{self.topic_id}-{self.partition}"

    @property
    def online(self) -> bool:
        return self.offline_reason is None

    @property
    def transactions(self) -> PartitionTransactions | None:
        """The log's transactions, or None if it never had one or is not open yet."""
        return None if self.loaded is None else self.loaded.producers.transactions

    @property
    def acknowledgeable_end(self) -> int:
        """The offset below which records may be acknowledged and read.

        It is the durable end, or the written end under relaxed flushing; transactional data must be durable.
        """
        if self.config.flush_messages == 1:
            return self.durable_end
        transactions = None if self.loaded is None else self.loaded.producers.transactions
        if transactions is not None and transactions.strict_end > self.durable_end:
            return max(self.durable_end, transactions.held_at)
        return self.written_end

    def stable_end(self, high_watermark: int) -> int:
        """The last stable offset. Nothing is known to be stable before the log is open."""
        if self.loaded is None:
            return self.log_start_offset
        transactions = self.loaded.producers.transactions
        if transactions is None:
            return high_watermark
        return max(self.log_start_offset, transactions.stable_end(high_watermark))

    @property
    def committed_end(self) -> int:
        """The high watermark, capped at `acknowledgeable_end`. Nothing above it is deleted or rewritten."""
        return min(self.high_watermark(), self.acknowledgeable_end)

    @property
    def disk_bytes(self) -> int:
        """The size of the partition's segments, plus the files that keep truncated bytes."""
        noted = self.context.durable_ends.get(self.key)
        return self.size_bytes + (0 if noted is None else noted.kept_bytes)

    @property
    def recovery_point(self) -> int:
        """The offset below which all batches, and the indexes of full segments, are durable."""
        loaded, point = self.loaded, self.durable_end
        if loaded is not None and loaded.finishing:
            point = min(point, loaded.finishing[0].segment.base_offset)
        if loaded is not None and loaded.unsaved_epochs:
            point = min(point, loaded.unsaved_epochs[0])
        return point

    @property
    def checkpoint_entry(self) -> CheckpointEntry:
        """What the directory's checkpoint should say about this log."""
        unsaved = None if self.loaded is None else self.loaded.unsaved_epochs
        # Until the log's owner has set `high_watermark`, the saved value must be carried over.
        committed = -1
        if self.context.replicated:
            owned = self.high_watermark is not _no_high_watermark
            committed = self.high_watermark() if owned else max(0, self.saved_high_watermark)
        return CheckpointEntry(
            self.leader_epoch if unsaved is None else unsaved[1],
            self.log_start_offset,
            max(self.recovery_point, self.log_start_offset),
            self.log_end_offset,
            self.size_bytes,
            self.oldest_timestamp,
            min(committed, self.durable_end),
            self.tombstones_end,
        )

    def checkpoint_saved(self, entry: CheckpointEntry) -> None:
        """Note that this checkpoint entry is durable."""
        self.saved_high_watermark = entry.high_watermark
        if self.loaded is not None:
            self.loaded.saved_recovery_point = entry.recovery_point
            self.loaded.saved_start = entry.log_start_offset

    def check_usable(self) -> None:
        """Raises KAFKA_STORAGE_ERROR while offline or being deleted."""
        if self.offline_reason is not None:
            raise StorageFailed("the log of this partition is offline")
        if self.deleted:
            raise StorageFailed("the log of this partition is being deleted")

    def segments_view(self) -> list[SegmentInfo]:
        """List the segments, reading the headers not known yet. Raises KAFKA_STORAGE_ERROR."""
        loaded = self.usable()
        found = []
        for number, segment in enumerate(loaded.segments):
            try:
                sealed = load_header(self.context.cache, segment) if segment.end_position else None
            except PlainRefused as forged:
                self.take_offline(f"{segment.data.path}, {forged}")
                raise StorageFailed("the log of this partition is offline") from forged
            except (BatchDamaged, OSError) as error:
                self.context.log_error(f"{segment.data.path}: {error}")
                raise StorageFailed("the log of this partition cannot be read") from error
            end_offset = loaded.end_of(number, self.log_end_offset)
            key_id = None if sealed is None else sealed.topic_key_id
            found.append(
                SegmentInfo(segment.base_offset, end_offset, segment.data.path, segment.end_position, key_id)
            )
        return found

    @property
    def plaintext_history(self) -> bool:
        """Whether anything of this partition may ever have been stored unencrypted. It reads the disk."""
        try:
            return plain_history.had_plaintext(self.context.files.list(self.path), self.log_end_offset)
        except OSError:
            return True

    def epoch_end_offset(self, epoch: int) -> tuple[int, int]:
        """OffsetForLeaderEpoch: (largest epoch <= `epoch`, its end offset), (-1, -1) when unknown."""
        # `leading_epoch` has no batch yet, so it and all epochs since the last batch end at the log's end.
        if epoch == self.leader_epoch or self.leader_epoch < epoch == self.leading_epoch:
            return epoch, self.log_end_offset
        if self.leader_epoch < epoch < self.leading_epoch:
            return self.leader_epoch, self.log_end_offset
        return self.usable().epochs.end_offset(epoch, self.log_end_offset)

    def epoch_for_offset(self, offset: int) -> int:
        """The leader epoch the batch at `offset` carries."""
        if offset >= self.log_end_offset and self.leading_epoch > self.leader_epoch:
            return self.leading_epoch
        if self.leader_epoch == 0:
            return 0
        return self.usable().epochs.epoch_for(offset)

    def active_producers(self) -> list[tuple[int, ProducerEntry]]:
        """(producer id, state) of every producer remembered."""
        return list(self.usable().producers)

    # -- opening and ending ----------------------------------------------------------------------------------

    def open_plan(self, saved: CheckpointEntry, *, synced: bool = False) -> OpenPlan:
        """Collects the settings and saved offsets that opening this log needs. `saved` is its checkpoint
        entry, and `synced` says that the whole file system was synced since the crash.
        """
        context = self.context
        noted = context.durable_ends.get(self.key)
        durable_end = 0 if noted is None else noted.durable_end
        return OpenPlan(
            directory=self.path,
            saved=saved,
            interval=self.config.index_interval_bytes,
            producers_max=context.limits.producers_per_partition,
            now_ms=context.clock.now_ms(),
            durable_end=None if durable_end == UNKNOWN_END else durable_end,
            synced=synced,
            sealing=self.config.encryption_enabled,
            only_sealed=context.only_sealed(self.topic_id),
            compacted=self.config.compacted,
            replicated=context.replicated,
            tiered=self.config.remote_storage_enable,
        )

    def adopt(self, opened: OpenedPartition) -> None:
        """Take over the state that was read from the partition's directory."""
        loaded = LoadedLog(opened.segments, opened.producers, opened.epochs, opened.notes)
        loaded.touched = opened.touched
        loaded.never_plain = opened.never_plain
        self.loaded = loaded
        self.context.loads += 1
        self.log_start_offset = opened.log_start_offset
        self.log_end_offset = self.written_end = self.durable_end = opened.log_end_offset
        self.size_bytes = sum(segment.written_position for segment in loaded.segments)
        if self.context.replicated:
            # All epochs are kept, to find the divergence point of a follower that ends near the log start.
            self.leader_epoch = loaded.epochs.current
        else:
            self.leader_epoch = max(self.leader_epoch, loaded.epochs.current)
            if not self.config.remote_storage_enable:
                loaded.epochs.truncate_from_start(self.log_start_offset)
        loaded.saved_recovery_point = loaded.saved_start = self.log_start_offset
        self.context.durable_ends.put(self.key, Noted(self.durable_end, opened.kept_bytes))
        if not opened.noted:  # an older version wrote this partition
            self.context.in_background(partial(save_if_possible, self.context.files, self.path, opened.notes))

    def usable(self) -> LoadedLog:
        """The open log; raises KAFKA_STORAGE_ERROR when it is offline or cannot be opened.

        Code that may be the first to use many logs awaits `wait_to_open` before each.
        """
        if self.offline_reason is not None or self.deleted or self.truncating:
            self.check_usable()
            raise StorageFailed("the log of this partition is being truncated")
        loaded = self.loaded
        if loaded is None:
            self._open_clean()
            loaded = self.loaded
            assert loaded is not None
        return loaded

    @property
    def must_wait_to_open(self) -> bool:
        """Whether a caller should wait before it uses this log, because the log is not open yet and opening
        others has kept the event loop busy for too long.
        """
        return self.loaded is None and self.context.first_uses.pause_is_due

    async def wait_to_open(self) -> None:
        """Wait for this log's turn to be opened. It does not yield unless `must_wait_to_open`."""
        if self.must_wait_to_open:
            await self.context.first_uses.wait()

    def _open_clean(self) -> None:
        """Open a log that was shut down cleanly. Any failure but a descriptor shortage takes it offline."""
        context = self.context
        try:
            opened = open_clean(context.files, context.cache, self.open_plan(self.checkpoint_entry))
            self.adopt(opened)
        except (OSError, StorageFailed) as error:
            if is_shortage(error):  # The log is sound, and the next use may find a free descriptor.
                raise StorageFailed("the broker is out of file descriptors") from error
            self.take_offline(str(error))
            raise StorageFailed("the log of this partition is offline") from error
        context.first_uses.opened(
            producers=len(opened.producers),
            segments=len(opened.segments),
            index_entries=len(opened.segments[-1].index or ()),
        )

    def take_offline(self, reason: str) -> None:
        """Take the log offline: it refuses all requests until the broker restarts."""
        if self.offline_reason is None:
            self.offline_reason = reason
            _log.error(
                "partition %s-%d is offline: %s",
                self.topic_id,
                self.partition,
                with_ownership_hint(reason)[0],
            )
            self.drop_decrypted()
            self.notify_progress()

    def delete(self) -> None:
        """Mark the log as deleted, so that it refuses requests, and close its files to free their space."""
        self.deleted = True
        self.drop_decrypted()
        loaded = self.loaded
        if loaded is not None:
            self.forget(loaded, loaded.segments)
        self.notify_progress()

    def drop_decrypted(self) -> None:
        """Drop the decrypted data and the keys of encrypted segments."""
        self.drop_tail()
        if self.loaded is not None:
            for segment in self.loaded.segments:
                segment.seal = None

    def open_tail(self) -> TailCache | None:
        """Returns the cache of the newest batches, or None if the log may not have one now."""
        if self.tail_cache is None and self.tail_owner is not None and self.context.limits.hot_tail_bytes:
            if self.deleted or self.truncating or not self.online:
                return None
            self.tail_cache = TailCache(self.context.hot_memory, self.tail_owner)
        return self.tail_cache

    def drop_tail(self) -> None:
        """Free the cached batches, because some of them may no longer be served."""
        if self.tail_cache is not None:
            self.tail_cache.clear()
            self.tail_cache = None

    def notify_progress(self) -> None:
        """Call `progress_listener`, because one of the log's offsets has moved, or it went offline or was
        deleted.
        """
        if self.progress_listener is not None:
            self.progress_listener(self)

    def refused(self, error: OSError, action: str) -> StorageFailed:
        """Log the reason of a failed disk operation, and return the error for the client."""
        self.context.log_error(f"{self!r}: cannot {action}: {error}")
        return self.context.refused(error)

    # -- notes -----------------------------------------------------------------------------------------------

    async def save_file(self, save: Callable[[Files, str], None], action: str) -> None:
        """Run `save(files, directory)` on a thread, after earlier saves. Raises KAFKA_STORAGE_ERROR."""
        context = self.context
        if self.deleted:
            return  # a new replica may have its directory by now
        job = partial(save, PatientFiles(context.files, context.cache), self.path)
        try:
            await run_on_worker(context.threads, context.janitor, job)
        except OSError as error:
            if self.deleted:
                return  # its directory was renamed for removal meanwhile
            if error.errno not in NO_SPACE:
                context.committer.fail(error)
            raise self.refused(error, action) from error

    async def change_notes(self, loaded: LoadedLog, notes: PartitionNotes) -> None:
        """Replaces the partition's notes (log start, gaps and lost ranges) in memory at once, and waits until
        their file is durable. Raises KAFKA_STORAGE_ERROR.
        """
        loaded.notes, loaded.notes_saved = notes, False
        await self.save_file(partial(partition_notes.save, notes=notes), "write notes")
        # If the notes have changed again meanwhile, only the save of that later change counts.
        loaded.notes_saved = loaded.notes_saved or notes is loaded.notes

    def begin_epoch(self, epoch: int, offset: int) -> None:
        """Start leader epoch `epoch` at `offset` in a replicated log. Raises ValueError for a lower epoch."""
        loaded = self.loaded or self.usable()
        loaded.epochs = loaded.epochs.with_new_epoch(epoch, offset)
        since, saved = loaded.unsaved_epochs or (offset, self.leader_epoch)
        loaded.unsaved_epochs = min(since, self.log_end_offset), saved
        self.leader_epoch = epoch
        self.context.epoch_saver.note(self)

    def epochs_to_save(self) -> LeaderEpochs | None:
        """The leader epochs if the epoch file lacks some and may be written now, or else None."""
        loaded = self.loaded
        if loaded is None or self.deleted or self.truncating or not self.online:
            return None
        return loaded.epochs if loaded.unsaved_epochs else None

    def epochs_saved(self, epochs: LeaderEpochs) -> None:
        """Note that these epochs are durable. That counts only if no other epoch has begun meanwhile."""
        if self.loaded is not None and self.loaded.epochs is epochs:
            self.loaded.unsaved_epochs = None
            self.context.checkpoints.note(self)

    # -- removing segments -----------------------------------------------------------------------------------

    def advance_start(self, offset: int) -> None:
        """Let the log start at `offset`, unless it starts later. `save_start` makes that durable."""
        if offset > self.log_start_offset:
            epochs = self.usable().epochs
            if not self.context.replicated and not self.config.remote_storage_enable:
                epochs.truncate_from_start(offset)
            self.log_start_offset = offset
            self.drop_tail()
            self.notify_progress()

    async def save_start(self) -> None:
        """Wait until the checkpoint and the file `partition-notes` have the log start. Raises
        KAFKA_STORAGE_ERROR.
        """
        await self.context.checkpoints.save(self)
        loaded, start = self.usable(), self.log_start_offset
        if not loaded.notes_saved or loaded.notes.log_start_offset < start:
            await self.change_notes(
                loaded, loaded.notes.with_log_start(start, loaded.segments[0].base_offset)
            )
        self.check_usable()

    def remove_below_start(self) -> int:
        """Remove the segments that lie wholly below the log start, and return the bytes freed."""
        loaded = self.usable()
        if loaded.replacing:
            return 0
        freed = 0
        gone: list[Segment] = []
        # Only the saved start counts. Removing more would look like data loss after a crash.
        start = min(self.log_start_offset, loaded.saved_start)
        while len(loaded.segments) > 1 and loaded.segments[1].base_offset <= start:
            segment = loaded.segments.pop(0)
            freed += segment.end_position
            gone.append(segment)
        if gone:
            self.size_bytes -= freed
            self._discard(loaded, gone)
            self.remove_cut_files(truncated_data.remove_below, loaded.segments[0].base_offset)
        self.forget_aborted(start)
        return freed

    def forget_aborted(self, offset: int) -> None:
        """Remove the indexes of aborted transactions that end below `offset`.

        The caller knows that no aborted record is left there.
        """
        if self.deleted or self.truncating or self.loaded is None or self.transactions is None:
            return
        if gone := self.transactions.forget_below(offset):
            self.loaded.touched = True
            paths = [aborted_path(self.path, index.base_offset) for index in gone]
            self.context.in_background(partial(_remove_all, self.context.files, paths))

    def remove_cut_files(self, remove: Callable[[Files, str, int], int], bound: int) -> None:
        """Runs a removal of `truncated_data` up to `bound` on a thread, if the log has cut files.

        A single node keeps them for its operator, because no replica has made up for what they hold.
        """

        def job() -> None:
            try:
                size = remove(self.context.files, self.path, bound)
            except OSError as error:
                _log.warning("%s: cut files are not removed: %s", self.path, error)
            else:
                self.context.threads.post(partial(self.set_cut_files_size, size))

        if self.context.replicated and self.disk_bytes > self.size_bytes:
            self.context.in_background(job)

    def set_cut_files_size(self, size: int) -> None:
        """Note the total size of the cut files, in which recovery and truncation keep what they remove."""
        if not self.deleted and (noted := self.context.durable_ends.get(self.key)) is not None:
            self.context.durable_ends.put(self.key, noted._replace(kept_bytes=size))

    def forget(self, loaded: LoadedLog, segments: Sequence[Segment]) -> None:
        """Marks these segments as no longer part of the log, drops their indexes from memory and closes their
        files.
        """
        for segment in segments:
            segment.retired = True
            if loaded.dirty.pop(segment, None) is not None:
                self.context.pins_left += 1
            self.context.cache.drop(segment.data)
            self.context.index_memory.drop(segment)
        loaded.finishing = [full for full in loaded.finishing if not full.segment.retired]

    def _discard(self, loaded: LoadedLog, segments: Sequence[Segment]) -> None:
        """Removes the files of deleted segments after file.delete.delay.ms, or at once when the disk is
        nearly full. The delay begins when the write-ahead log has no copy of their records any more.
        """
        context = self.context
        self.forget(loaded, segments)
        paths = [path for segment in segments for path in (segment.data.path, *companion_files(segment))]
        context.janitor.submit(partial(_rename_to_deleted, context.files, paths))
        remove = partial(_remove_all, context.files, [f"{path}.deleted" for path in paths])
        delay_ms = self.config.file_delete_delay_ms if context.accepting else 0

        def forgotten(failure: StorageFailed | None) -> None:
            if failure is None:
                context.threads.later(delay_ms / 1000, partial(context.in_background, remove))

        context.wal.when_purged(max(segment.lap for segment in segments), forgotten)

    # -- replacing segments ----------------------------------------------------------------------------------

    def closed_segments(self) -> list[ClosedSegment]:
        """The oldest segments that may be rewritten: closed, durable and below the high watermark."""
        loaded = self.usable()
        # Recovery accepts gaps in the offsets only below the recovery point that is on the disk.
        bound = min(self.committed_end, loaded.saved_recovery_point)
        # A log that was opened after a clean stop learns that point from its next checkpoint. Without
        # writes, nothing else would ask for one.
        if loaded.saved_recovery_point < min(self.recovery_point, loaded.active.base_offset):
            self.context.checkpoints.note(self)
        if self.context.replicated:  # even after a crash, no ordinary truncation reaches a rewritten segment
            bound = min(bound, self.saved_high_watermark)
        segments = []
        for number, segment in enumerate(loaded.segments[:-1]):
            end = loaded.end_of(number, self.log_end_offset)
            if end > bound:
                break
            segments.append(
                ClosedSegment(
                    segment.base_offset,
                    end,
                    segment.data.path,
                    segment.written_position,
                    segment.first_timestamp,
                    max(segment.max_timestamp, -1),
                    segment.holes,
                )
            )
        return segments

    async def replace_segments(self, old: Sequence[int], prepared: PreparedSegment) -> bool:
        """Puts a rewritten segment in place of the segments with the base offsets `old`. Returns False if
        that was not done, for example because they are gone.

        Once begun, the replacement is completed even if the caller is cancelled.
        """
        # A replay must not write into the new file. Deletions and truncations go on during this wait.
        closed = [] if self.loaded is None else _segments_with(self.loaded, old, prepared)
        try:
            await self.context.wal.forget(max((segment.lap for segment in closed), default=0))
        except StorageFailed:
            return False
        if self.deleted or not self.online:
            return False
        if not prepared.sealed and not self.context.may_begin_plain(self.topic_id):
            return False  # the copy is plain, but the topic no longer is
        loaded = self.usable()
        replaced = _segments_with(loaded, old, prepared)
        if not replaced or loaded.replacing:
            return False
        if not self.context.files.exists(prepared.path):
            return False  # a truncation has reopened the log, which removes unfinished copies
        if self.context.replicated and prepared.tombstones_end:
            mark = swap.new_tombstones_end(self.tombstones_end, prepared.tombstones_end)
            if mark > self.high_watermark():
                return False  # In-sync followers must not end below `tombstones_end`.
            self.tombstones_end = mark
        loaded.replacing = True
        return await self.context.run_to_completion(self._replace(loaded, replaced, prepared))

    async def _replace(
        self, loaded: LoadedLog, replaced: Sequence[Segment], prepared: PreparedSegment
    ) -> bool:
        """Replaces segments by a rewritten one, on disk and in memory, after `replace_segments` has checked
        that it may. Returns whether the replacement was completed.
        """
        context = self.context
        # A swap must be finished once it is begun. One left behind would replace newer segments.
        files = PatientFiles(context.files, context.cache)
        finish = partial(swap.finish, files, self.path, prepared.base_offset, prepared.end_offset)
        base, end = prepared.base_offset, prepared.end_offset
        bases = {segment.base_offset for segment in replaced}
        try:
            if context.replicated and prepared.tombstones_end:
                await context.checkpoints.save(self)
                self.check_usable()
            # Save this first, so that a gap at the segment's end does not look like a loss after a crash.
            await self.change_notes(loaded, loaded.notes.with_compacted_range(base, end, bases))
            file = await run_on_worker(
                context.threads, context.janitor, partial(_commit, files, self.path, prepared)
            )
            new = self._swap_in_memory(loaded, replaced, prepared)
            # Until the swap is finished, the segment's and its indexes' paths still name the old files.
            new.data.pinned = file
            # The swap's file shows what is replaced only until it is finished, so the notes take over first.
            confirmed = loaded.notes.confirmed_by([segment.base_offset for segment in loaded.segments])
            with contextlib.suppress(StorageFailed):  # The next swap or recovery confirms it.
                await self.change_notes(loaded, confirmed)
            await run_on_worker(context.threads, context.janitor, finish)
            new.data.pinned = None
            new.rebuild_index = False
            if loaded.notes.lost_ranges:
                with contextlib.suppress(StorageFailed):  # notes that do not fit the file are ignored
                    await self.change_notes(loaded, loaded.notes.without(bases))
        except StorageFailed as error:
            context.log_error(f"{self!r}: segments are not exchanged: {error}")
            return False
        except OSError as error:
            # Once the swap may be committed, memory and disk may disagree, and only a restart mends that.
            if error.errno in NO_SPACE and _is_uncommitted(context.files, prepared):
                context.log_error(f"{self!r}: no room to exchange segments, the old ones stay: {error}")
            elif not self.deleted:  # deletion renames the directory under us
                context.committer.fail(error)
            return False
        finally:
            loaded.replacing = False
        return True

    def _swap_in_memory(
        self, loaded: LoadedLog, replaced: Sequence[Segment], prepared: PreparedSegment
    ) -> Segment:
        """Put the new segment in place of the old ones in memory, after the swap is committed on disk."""
        new = Segment(self.path, prepared.base_offset, prepared.size_bytes)
        new.only_sealed = self.context.only_sealed(self.topic_id)
        new.max_timestamp = UNKNOWN_TIMESTAMP
        new.rebuild_index = True
        first = loaded.segments.index(replaced[0])
        loaded.segments[first : first + len(replaced)] = [new]
        loaded.positions.clear()
        for segment in replaced:
            segment.retired = True
            self.size_bytes -= segment.end_position
            self.context.cache.drop(segment.data)
            self.context.index_memory.drop(segment)
        self.size_bytes += prepared.size_bytes
        self.drop_tail()  # Its records may be among those that compaction has removed.
        return new


def _no_high_watermark() -> int:
    """The high watermark of a log that has no owner yet."""
    return 0


def _segments_with(loaded: LoadedLog, old: Sequence[int], prepared: PreparedSegment) -> list[Segment]:
    """Returns the closed segments with the base offsets `old`, or [] unless all exist and are adjacent."""
    bases = [segment.base_offset for segment in loaded.segments[:-1]]
    if not old or old[0] not in bases:
        return []
    first = bases.index(old[0])
    last = first + len(old)
    if bases[first:last] != list(old) or loaded.segments[last].base_offset != prepared.end_offset:
        return []
    return loaded.segments[first:last]


def _commit(files: Files, directory: str, prepared: PreparedSegment) -> File:
    """Opens a rewritten segment, and then does the rename by which it replaces the old ones. The open file
    stays valid across renames.
    """
    file = files.open(prepared.path, "write")
    swap.commit(files, directory, prepared)
    return file


def _is_uncommitted(files: Files, prepared: PreparedSegment) -> bool:
    """Whether a rewritten segment certainly still has its temporary name, so that its swap has not begun."""
    try:
        return files.exists(prepared.path)
    except OSError:
        return False


def _rename_to_deleted(files: Files, paths: Sequence[str]) -> None:
    """Rename files to `.deleted`, as a new segment may need their names. A start removes leftovers."""
    for path in paths:
        try:
            if files.exists(path):
                files.rename(path, f"{path}.deleted")
        except OSError as error:
            _log.warning("%s: not renamed: %s", path, error)


def _remove_all(files: Files, paths: Sequence[str]) -> None:
    for path in paths:
        try:
            if files.exists(path):
                files.remove(path)
        except OSError as error:
            _log.warning("%s: not removed: %s", path, error)
