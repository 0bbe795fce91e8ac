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

A pass takes `BATCHES_AT_ONCE` batches through each step before the next one. That keeps a step's code in the
processor's caches, which a system call or the cipher would otherwise evict for every batch.

1. `_choose` finds the usual batches, and stamps their offsets. It changes no log.
2. `_encode` seals or copies them.
3. `_write` puts them into their files. At a failed or slow write it stops, and leaves the rest.
4. `_note` adds the written ones to their logs, and `_schedule_sync` arranges for their syncs.
5. `_cache` keeps them for readers at the tail, and `_notify` tells the logs' listeners.

For a *strict* topic (flush.messages is 1), the pass is then a member of the next commit round. When that has
succeeded, `synced` raises the durable ends, and tells the listeners again. A *relaxed* topic needs no round.

Why it is safe
--------------
- The steps run on the event loop without a pause. A listener may start other appends, so none is called
  between `_choose` and the end of `_cache`, unless a failed write takes the whole directory offline.
- A pass has at most one batch for each log, so it cannot reorder a log's batches by leaving one. Between logs
  no order is promised.
- A failed write is judged by `LogWriter.finish_write`, as on the general path, and leaves its log unchanged.
- The round that a pass joins covers all its batches: either a batch's copy is in that round's frame of the
  write-ahead log, or its writer has joined the same round to sync the segment.
- A truncation first waits until its log is durable, so no pass with a batch of that log is in a round then.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from struct import Struct
from typing import Protocol

import msgspec

from rivven.config.topic_settings import TopicConfig
from rivven.errors import StorageFailed
from rivven.log.committer import SyncPlan
from rivven.log.context import SLOW_WRITE_SECONDS, LogContext
from rivven.log.encryption.sealing import FRAME_OVERHEAD_BYTES, new_nonces, seal_batch
from rivven.log.files import Buffer, File
from rivven.log.partition_log import PartitionLog
from rivven.log.producers import ProducerEntry
from rivven.log.segment import Segment
from rivven.log.segment_roll import may_seal
from rivven.log.store import LoadedLog
from rivven.log.wal import WRITE_BACK_BYTES
from rivven.records.batch import CONTROL, TRANSACTIONAL, BatchHeader

NOT_APPENDED = -1
"""Stands for the base offset of a batch that a pass has left, or could not write."""

BATCHES_AT_ONCE = 32
"""It bounds the copies that a pass holds, which no request's memory budget covers, to 2 MiB."""

_OF_A_TRANSACTION = CONTROL | TRANSACTIONAL
_LENGTH_END = 12
"""A batch's length leaves out this many bytes: the base offset and the length itself."""

_stamp = Struct(">qii").pack_into
"""Writes the first fields of a batch: base offset, length and leader epoch."""

_log = logging.getLogger("rivven.log")


class _Usual(msgspec.Struct, gc=False):
    """A usual batch on its way through a pass."""

    place: int
    """Its index in `AppendPass.bases`."""
    batch: memoryview
    log: PartitionLog
    loaded: LoadedLog
    segment: Segment
    position: int
    end_offset: int
    timestamp: int
    producer_id: int
    entry: ProducerEntry | None
    """The producer's state after this batch, if it is idempotent."""
    stored: Buffer = b""
    """The bytes for the file, from `_encode`."""
    file: File | None = None
    """From `_write`, unless too many files would stay open."""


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
        """The id of the encrypted topic's newest key."""
        self._ends: dict[PartitionLog, int] = {}
        """For a strict topic, the offsets up to which the next round makes the logs durable."""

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
        self._ended = ended
        if self._config.encryption_enabled:
            self._topic_key_id = self._context.newest_key_id(owners[0].log.topic_id)
        try:
            for start in range(0, len(batches), BATCHES_AT_ONCE):
                some = slice(start, start + BATCHES_AT_ONCE)
                usual = self._choose(owners[some], batches[some], headers[some])
                self._encode(usual)
                written = self._write(usual)
                self._note(written)
                self._schedule_sync(written)
                self._cache(written)
                self._notify(written)
        finally:  # Even after an unexpected error, the batches before it are in their logs.
            if self._ends:
                self._context.committer.mark_dirty(self)

    def _choose(
        self, owners: Sequence[LogOwner], batches: Sequence[memoryview], headers: Sequence[BatchHeader]
    ) -> list[_Usual]:
        """Returns the usual batches, stamped with their offsets and epochs, and extends `bases`."""
        bases, usual = self.bases, []
        overhead = _LENGTH_END + FRAME_OVERHEAD_BYTES if self._config.encryption_enabled else _LENGTH_END
        for owner, batch, header in zip(owners, batches, headers):  # noqa: B905 - a keyword slows the call
            _, length, _, _, _, attributes, delta, _, timestamp, producer_id, epoch, first, _ = header
            log = owner.log
            loaded, base = log.loaded, log.log_end_offset
            last = base + delta
            if (
                loaded is None
                or not owner.leads
                or timestamp < 0
                or attributes & _OF_A_TRANSACTION
                or (segment := self._segment_for(log, loaded, length + overhead, last, timestamp)) is None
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
            place, position = len(bases), segment.end_position
            usual.append(
                _Usual(place, batch, log, loaded, segment, position, last + 1, timestamp, producer_id, entry)
            )
            bases.append(base)
        return usual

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
            and (not log.config.encryption_enabled or may_seal(segment, self._topic_key_id))
            # The write overtakes no queued batch, and will not stall the event loop.
            and log.written_end == log.log_end_offset
            and not writer.syncing
            and not writer.in_checkpoint
            and not context.slow
            and size < context.limits.thread_write_bytes
        ):
            return segment
        return None

    def _encode(self, usual: list[_Usual]) -> None:
        """Makes the bytes for the files. The write-ahead log keeps them too, so they are no views."""
        if not self._config.encryption_enabled:
            for each in usual:
                each.stored = each.batch.tobytes()
            return
        for each, nonce in zip(usual, new_nonces(len(usual))):  # noqa: B905
            segment = each.segment
            assert segment.seal is not None
            header, sealer = segment.seal
            segment.seals += 1
            each.stored = seal_batch(sealer, header, each.position, each.batch, nonce)

    def _write(self, usual: list[_Usual]) -> list[_Usual]:
        """Writes the batches until a write fails or the disk turns out to be slow. Returns those written."""
        context = self._context
        clock = context.clock.monotonic
        started = clock()
        for count, each in enumerate(usual):
            if started > context.watched_until:
                context.start_stall_check(started)
            file, stored = None, each.stored
            try:
                file = each.loaded.dirty.get(each.segment) or context.cache.get(each.segment.data)
                result: int | OSError = file.write((stored,), each.position)
            except OSError as error:
                result = error
            if result != len(stored) and not self._finish_write(each, file, result):
                return self._leave_from(usual, count)
            # Descriptors may be short, but a completed block needs its file to start the write-back.
            if (
                count < context.pins_left
                or each.position % WRITE_BACK_BYTES + len(stored) >= WRITE_BACK_BYTES
            ):
                each.file = file
            before, started = started, clock()
            if started - before > SLOW_WRITE_SECONDS:
                context.note_slow_write(before)
                if context.slow:
                    return self._leave_from(usual, count + 1)
        return usual

    def _finish_write(self, each: _Usual, file: File | None, result: int | OSError) -> bool:
        """Completes a write that was short or has failed. If that is impossible, it refuses the batch and
        returns False.
        """
        try:
            each.log.writer.finish_write(each.loaded, file, each.stored, result)
        except StorageFailed as error:
            self.refusals[each.place] = error
            return False
        return True

    def _leave_from(self, usual: list[_Usual], count: int) -> list[_Usual]:
        """Gives up all but the first `count` batches, and returns those."""
        for each in usual[count:]:
            self.bases[each.place] = NOT_APPENDED
        return usual[:count]

    def _note(self, written: list[_Usual]) -> None:
        """Adds the batches to the state of their logs."""
        interval = self._config.index_interval_bytes
        for each in written:
            log, segment, size = each.log, each.segment, len(each.stored)
            if each.entry is not None:
                each.loaded.producers.renew(each.producer_id, each.entry)
            segment.note(each.end_offset - 1, size, each.timestamp, interval)
            segment.written_position = segment.end_position
            log.log_end_offset = log.written_end = each.end_offset
            log.size_bytes += size
            each.loaded.touched = True

    def _schedule_sync(self, written: list[_Usual]) -> None:
        """Has the logs' next rounds make the batches durable. For a strict topic it fills `_ends`."""
        strict = self._config.flush_messages == 1
        for each in written:
            loaded, writer, end = each.loaded, each.log.writer, each.end_offset
            is_copied = writer.schedule_sync(loaded, each.segment, each.file, each.stored, each.position, end)
            if strict:
                self._ends[each.log] = end
                # A writer whose bytes are copied into the write-ahead log has nothing to add to the round.
                if not is_copied or loaded.directory_dirty:
                    self._context.committer.mark_dirty(writer)

    def _cache(self, written: list[_Usual]) -> None:
        encrypted = self._config.encryption_enabled
        for each in written:
            if (tail := each.log.tail_cache) is not None:
                tail.add(each.batch if encrypted else each.stored, each.end_offset, encrypted)

    def _notify(self, written: list[_Usual]) -> None:
        """Tells the listeners. A relaxed topic's writers also ask for the syncs that its settings demand."""
        strict = self._config.flush_messages == 1
        for each in written:
            log = each.log
            if not strict:
                log.writer.note_written(
                    each.loaded, log.written_end, each.end_offset - self.bases[each.place]
                )
            elif log.written_listener is not None:
                log.written_listener()

    # -- the commit round ------------------------------------------------------------------------------------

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
