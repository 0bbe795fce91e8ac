"""Appends the usual batches of one request in one pass, which joins the commit round as one member.

Applications spread keyed records over many partitions, so a request has dozens of batches with one or two
records each. `LogWriter.append` handles every case, and asks about each of them for every batch. A pass
decides once what concerns the whole topic, and *leaves* every batch that is not *usual* to that general path.
`tests/unit/log/test_bulk_append.py` shows that both paths give the same files and the same state.

A batch is usual if
- it is small, has a timestamp, and neither it nor its log has anything to do with transactions;
- its log is open and online, has begun the epoch in which it leads, and need not roll;
- it can be written now: no earlier batch of its log waits in the write queue, and no sync blocks the file;
- its producer is not idempotent, or continues its sequence (`Producers.entry_after`).

A pass has three steps. The first two alternate, batch by batch:

1. `_write` stamps and writes a usual batch, and notes it in its log.
2. `_schedule_sync` arranges for its sync, if the topic is *strict* (flush.messages is 1). For a *relaxed*
   topic, `_acknowledge` tells the log's listener at once.
3. For a strict topic, the pass is a member of the next commit round. When that has succeeded, `synced`
   raises the durable ends, and tells the listeners.

Why it is safe
--------------
- Steps 1 and 2 run on the event loop without a pause. Nothing is changed for a batch until it is found usual,
  and its sync is arranged before the next batch is looked at.
- A pass has at most one batch for each log, so it cannot reorder a log's batches by leaving one. Between logs
  no order is promised.
- A failed write is judged by `LogWriter.finish_write`, as on the general path, and leaves its log unchanged.
- The round that a pass joins covers all its batches: either a batch's copy is in that round's frame of the
  write-ahead log, or its writer has joined the same round to sync the segment.
- A truncation first waits until its log is durable, so no pass with a batch of that log is in a round then.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from struct import Struct
from typing import Protocol

from rivven.config.settings import LONG_MAX
from rivven.config.topic_settings import TopicConfig
from rivven.errors import StorageFailed
from rivven.log.committer import SyncPlan
from rivven.log.context import SLOW_WRITE_SECONDS, LogContext
from rivven.log.encryption.sealing import FRAME_OVERHEAD_BYTES, SEALS_MAX, new_nonces, seal_small
from rivven.log.files import File
from rivven.log.partition_log import PartitionLog
from rivven.log.segment import Segment
from rivven.log.store import LoadedLog
from rivven.records.batch import CONTROL, TRANSACTIONAL, BatchHeader

NOT_APPENDED = -1
"""Stands for the base offset of a batch that a pass has left, or could not write."""

_OF_A_TRANSACTION = CONTROL | TRANSACTIONAL
_LENGTH_END = 12
"""A batch's length leaves out this many bytes: the base offset and the length itself."""

_stamp = Struct(">qii").pack_into
"""Writes the first fields of a batch: base offset, length and leader epoch."""

_log = logging.getLogger("rivven.log")

_Written = tuple[PartitionLog, LoadedLog, Segment, File | None, bytes, int, int, int]
"""A batch after step 1: its log, that log's open state, the segment, its file, the bytes in the file, their
position, its base offset, and the offset after it. A plain tuple, because each batch makes one.
"""


class LogOwner(Protocol):
    """What a pass needs of a `cluster.partition.Partition`."""

    @property
    def log(self) -> PartitionLog: ...

    @property
    def leads(self) -> bool: ...

    @property
    def epoch_start(self) -> int: ...


def can_bulk_append(context: LogContext, config: TopicConfig) -> bool:
    """Whether any batch of a topic can be usual now."""
    if config.message_timestamp_type != "CreateTime":
        return False
    return not (context.committer.covers_all or context.slow)


class AppendPass:
    """One pass over a request's batches for one topic. `can_bulk_append` must hold. It belongs to the event
    loop.
    """

    __slots__ = ("_config", "_context", "_ended", "_ends", "_now_ms", "_topic_key_id", "bases", "refusals")

    def __init__(self, context: LogContext, config: TopicConfig, now_ms: int) -> None:
        self._context = context
        self._config = config
        self._now_ms = now_ms
        self.bases: list[int] = []
        """The base offset of each batch, or `NOT_APPENDED`."""
        self.refusals: dict[int, StorageFailed] = {}
        """By a batch's index in `bases`: why it could not be written. Any other batch that is not appended
        must be given to the general path.
        """
        self._topic_key_id: bytes | None = None
        """The id of the encrypted topic's newest key, once it has been looked up."""

    def append(
        self,
        owners: Sequence[LogOwner],
        batches: Sequence[memoryview],
        headers: Sequence[BatchHeader],
        ended: Callable[[bool], None] | None = None,
    ) -> None:
        """Appends the usual ones among validated batches, each to its owner's log. No owner may come twice.

        For a strict topic, `ended` is called after the commit round, unless no batch was appended. Its
        argument says whether every batch is durable and its log's listener knows that.
        """
        written = self._write(owners, batches, headers)
        if self._config.flush_messages != 1:
            self._acknowledge(written)
            return
        self._ends: dict[PartitionLog, int] = {}
        self._ended = ended
        try:
            self._schedule_sync(written)
        finally:  # Even after an unexpected error, the batches before it are in their logs.
            if self._ends:
                self._context.committer.mark_dirty(self)

    # -- step 1 ----------------------------------------------------------------------------------------------

    def _write(
        self, owners: Sequence[LogOwner], batches: Sequence[memoryview], headers: Sequence[BatchHeader]
    ) -> Iterator[_Written]:
        """Writes the usual batches, and fills `bases`. This is one loop, because it runs for every batch."""
        context, bases = self._context, self.bases
        encrypted = self._config.encryption_enabled
        overhead = _LENGTH_END + FRAME_OVERHEAD_BYTES if encrypted else _LENGTH_END
        nonces = new_nonces(len(batches)) if encrypted else None
        clock = context.clock.monotonic
        started = clock()
        for owner, batch, header in zip(owners, batches, headers):  # noqa: B905 - a keyword slows the call
            _, length, _, _, _, attributes, delta, _, timestamp, producer_id, epoch, first, _ = header
            log = owner.log
            loaded, base = log.loaded, log.log_end_offset
            last, size = base + delta, length + overhead
            if (
                loaded is None
                or not owner.leads
                or timestamp < 0
                or attributes & _OF_A_TRANSACTION
                or (segment := self._segment_for(log, loaded, size, last, timestamp)) is None
            ):
                bases.append(NOT_APPENDED)
                continue
            entry = None
            if producer_id >= 0:
                entry = loaded.producers.entry_after(
                    producer_id, epoch, first, base, delta, timestamp, self._now_ms, owner.epoch_start
                )
                if entry is None:
                    bases.append(NOT_APPENDED)
                    continue
            _stamp(batch, 0, base, length, log.leader_epoch)
            plain = batch.tobytes()  # One copy serves the file, the cache and the write-ahead log.
            stored = plain if nonces is None else _seal_batch(segment, plain, nonces.pop())
            if started > context.watched_until:
                context.start_stall_check(started)
            file, position = None, segment.end_position
            try:
                file = loaded.dirty.get(segment) or context.cache.get(segment.data)
                result: int | OSError = file.write((stored,), position)
            except OSError as error:
                result = error
            if result != size and not self._finish_write(log, file, stored, result):
                continue
            before, started = started, clock()
            if started - before > SLOW_WRITE_SECONDS:
                context.note_slow_write(before)
            end = last + 1
            if encrypted:
                log.cache_decrypted([plain], end)
            elif log.tail_cache is not None:
                log.tail_cache.add_next(plain, base, end, size)
            if entry is not None:
                loaded.producers.renew(producer_id, entry)
            segment.note(last, size, timestamp, log.config.index_interval_bytes)
            segment.written_position = segment.end_position
            log.log_end_offset = log.written_end = end
            log.size_bytes += size
            loaded.touched = True
            bases.append(base)
            yield log, loaded, segment, file, stored, position, base, end

    def _segment_for(
        self, log: PartitionLog, loaded: LoadedLog, size: int, last_offset: int, timestamp: int
    ) -> Segment | None:
        """Returns the active segment if the log can take a usual batch now, and otherwise None."""
        writer, context = log.writer, self._context
        segment, room = loaded.segments[-1], writer.room
        if (
            # The disk and the log are in order.
            context.accepting
            and log.offline_reason is None
            and not log.deleted
            and not log.truncating
            and log.leading_epoch <= log.leader_epoch
            and loaded.producers.transactions is None
            # No roll is due.
            and segment is room.segment
            and room.config is log.config is self._config
            and segment.end_position + size <= room.position_max
            and last_offset <= room.offset_max
            and timestamp <= room.timestamp_max
            and room.began_ms <= self._now_ms < room.roll_ms
            and (not log.config.encryption_enabled or self._may_seal(log, segment))
            # The write overtakes no queued batch, and will not stall the event loop.
            and log.written_end == log.log_end_offset
            and not writer.syncing
            and not writer.in_checkpoint
            and not context.slow
            and size < context.limits.thread_write_bytes
        ):
            return segment
        return None

    def _may_seal(self, log: PartitionLog, segment: Segment) -> bool:
        """Whether the segment has its cipher, under the topic's newest key, and may use it once more."""
        keys, seal = self._context.keys, segment.seal
        if keys is None or seal is None or segment.seals >= SEALS_MAX:
            return False
        if self._topic_key_id is None:
            self._topic_key_id = keys.newest(log.topic_id)
        return seal.header.topic_key_id == self._topic_key_id

    def _finish_write(
        self, log: PartitionLog, file: File | None, stored: bytes, result: int | OSError
    ) -> bool:
        """Completes a write that was short or has failed. If that is impossible, it refuses the batch and
        returns False.
        """
        try:
            log.writer.finish_write(log.usable(), file, stored, result)
        except StorageFailed as error:
            self.refusals[len(self.bases)] = error
            self.bases.append(NOT_APPENDED)
            return False
        return True

    # -- step 2 ----------------------------------------------------------------------------------------------

    def _acknowledge(self, written: Iterator[_Written]) -> None:
        """For a relaxed topic, tells the listeners, and asks for the syncs that its settings demand."""
        config = self._config
        # Usually the settings demand none, and the segment is known to have unsynced bytes.
        never_syncs = config.flush_messages == config.flush_ms == LONG_MAX
        for log, loaded, segment, file, stored, position, base, end in written:
            if never_syncs and segment in loaded.dirty:
                log.writer.round_bytes += len(stored)
                log.writer.unsynced_records += end - base
                if log.written_listener is not None:
                    log.written_listener()
                if log.progress_listener is not None:
                    log.progress_listener(log)
            else:
                log.writer.schedule_sync(loaded, segment, file, stored, position, end)
                log.writer.note_written(loaded, end, end - base)

    def _schedule_sync(self, written: Iterator[_Written]) -> None:
        """For a strict topic, has the next round make the batches durable, and fills `_ends`."""
        for log, loaded, segment, file, stored, position, _, end in written:
            # A writer whose bytes are copied into the write-ahead log has nothing to add to the round.
            if (
                not log.writer.schedule_sync(loaded, segment, file, stored, position, end)
                or loaded.directory_dirty
            ):
                self._context.committer.mark_dirty(log.writer)
            self._ends[log] = end
            if log.written_listener is not None:
                log.written_listener()

    # -- step 3 ----------------------------------------------------------------------------------------------

    def begin_sync(self, plan: SyncPlan) -> None:
        """Adds nothing to the round, because the write-ahead log and the writers add their files."""
        for log in self._ends:
            # A writer with unsynced files is in this round, and starts its count anew itself.
            if log.loaded is not None and not log.loaded.dirty:
                log.writer.round_bytes = 0

    def synced(self) -> None:
        checkpoints, all_told = self._context.checkpoints, True
        for log, end in self._ends.items():
            listener = log.progress_listener
            if listener is None or log.offline_reason is not None:
                all_told = False
            if end > log.durable_end:
                log.durable_end = end
                if log not in checkpoints.moved:
                    checkpoints.note(log)
                try:
                    if listener is not None:
                        listener(log)
                except Exception:  # noqa: BLE001 - one listener's bug must not leave the other logs waiting
                    _log.exception("%r failed to take the end of a commit round", log)
                    all_told = False
        if self._ended is not None:
            self._ended(all_told)

    def sync_failed(self, error: OSError) -> None:
        if self._ended is not None:
            self._ended(False)


def _seal_batch(segment: Segment, plain: bytes, nonce: bytes) -> bytes:
    """Encrypts a batch for the end of a segment that has its header already."""
    assert segment.seal is not None
    segment.seals += 1
    return seal_small(segment.seal, segment.end_position, plain, nonce)
