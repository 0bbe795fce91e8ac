"""Retention: advances the log start offset by age, by size or on request (DeleteRecords).

The partition's owner calls these functions on the event loop. They also forget idle producers.

The new start is durable before a file is removed, so a crash can bring back files but never records. Nothing
at or above the high watermark is deleted. A segment's age comes from its largest timestamp. The file's mtime
is used instead if there is no timestamp, or if it lies in the future and the bucket keeps the records.
`retention_bound` limits by how much the other records of a segment are older.
A segment with unfinished jobs of a work queue may get older by `PartitionLog.hold_ms`.

Terms
-----
- `expiry_ms` is a time that has certainly been reached (`Clock.expiry_ms`). Ages count up to it and not up to
  the wall clock, so that a clock which jumps ahead deletes nothing.
- A *tiered* log uploads its records to a bucket, and `remote_end` is the offset up to which it has.
- While a log is *replacing*, a rewritten segment is being put in place, and no segment may be deleted.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from rivven.config.settings import LONG_MAX
from rivven.core.timestamp_ages import Ages
from rivven.errors import OffsetOutOfRange, StorageFailed
from rivven.log import truncated_data
from rivven.log.partition_log import PartitionLog
from rivven.log.producers import ProducerEntry
from rivven.log.segment import UNKNOWN_TIMESTAMP, Segment
from rivven.log.segment_index import SEGMENTS_PER_JOB, load_timestamps
from rivven.log.segment_scan import BatchDamaged
from rivven.log.store import LoadedLog
from rivven.workers.threads import run_on_worker

SKEW_MS = 60_000
"""How far a producer's clock may be ahead of the broker's without either being wrong."""


async def delete_records_before(log: PartitionLog, offset: int) -> int:
    """Move the log start forward to `offset` durably, and return the log start.

    Raises OFFSET_OUT_OF_RANGE above the high watermark, and KAFKA_STORAGE_ERROR.
    """
    if log.durable_end < offset <= log.committed_end:  # Recovery assumes that all below the start is synced.
        await log.writer.flush(offset)
    await log.wait_to_open()
    if log.usable().unsaved_epochs:  # Unsaved epochs are only in the batches that are to be deleted.
        await log.context.epoch_saver.flush()
    loaded = log.usable()
    if offset > log.committed_end or offset < 0:
        raise OffsetOutOfRange(
            f"offset {offset} is not in the committed range {log.log_start_offset}..{log.committed_end}"
        )
    log.advance_start(offset)
    if offset == log.log_end_offset and loaded.active.end_position and not loaded.replacing:
        # The active segment, possibly the only one, has no live records left and is removed too.
        with suppress(StorageFailed):
            log.writer.roll(log.context.clock.now_ms())
    await log.save_start()
    log.remove_below_start()
    return log.log_start_offset


async def delete_expired(log: PartitionLog, expiry_ms: int, remote_end: int | None = None) -> int:
    """Applies retention to a log: deletes whole segments by age and size, forgets expired producers, and
    returns the bytes freed.

    A tiered log deletes only what it has uploaded, which is below `remote_end`, and nothing if that is None.
    """
    _expire_cut_files(log, expiry_ms)
    if _nothing_is_due(log, expiry_ms):
        return 0
    await log.wait_to_open()
    if log.epochs_to_save() is not None:
        # Nothing is deleted until they are saved, and the next pass may be minutes away.
        await log.context.epoch_saver.flush_unless_full()
    if log.deleted or not log.online or log.truncating:
        return 0
    loaded = log.usable()
    forget_producers(log, expiry_ms, log.context.limits.producer_expiration_ms)
    start = await retained_start(log, expiry_ms, remote_end)
    if start > log.durable_end:  # as in `delete_records_before`
        await log.writer.flush(start)
        if log.usable() is not loaded:
            return 0
    log.advance_start(start)
    if log.log_start_offset > loaded.saved_start or not loaded.notes_saved:
        await log.save_start()
    return log.remove_below_start()


def _expire_cut_files(log: PartitionLog, expiry_ms: int) -> None:
    """Cut files go with their segments, but an empty log may never delete another segment."""
    if not log.size_bytes and log.config.expires_by_time and log.online and not log.deleted:
        log.remove_cut_files(truncated_data.remove_older, expiry_ms - log.config.retention_ms)


def forget_producers(log: PartitionLog, expiry_ms: int, idle_ms: int) -> None:
    """Forget the producers of an open log that have certainly been idle for longer than `idle_ms`."""
    if (loaded := log.loaded) is None or not loaded.producers:
        return
    ages = _producer_ages(log, loaded).of(loaded.producers.last_append_times(), expiry_ms)
    if max(ages.values()) <= idle_ms:
        return
    idle = [
        producer_id
        for producer_id, entry in loaded.producers
        if ages[entry.active_ms] > idle_ms and not _has_later_records(log, entry, expiry_ms - idle_ms)
    ]
    if loaded.producers.forget(idle):
        loaded.touched = True


def forget_oldest_producers(log: PartitionLog, expiry_ms: int, idle_ms: int) -> int:
    """Like `forget_producers`, but stops at the first producer that is not idle, and returns the number that
    it has forgotten. Producers are in the order of their last writes, so it costs little beyond those."""
    if (loaded := log.loaded) is None or not loaded.producers:
        return 0
    age_of = _producer_ages(log, loaded).reader(expiry_ms)
    idle = []
    for producer_id, entry in loaded.producers:
        if age_of(entry.active_ms) <= idle_ms:
            break
        if not _has_later_records(log, entry, expiry_ms - idle_ms):
            idle.append(producer_id)
    forgotten = loaded.producers.forget(idle)
    if forgotten:
        loaded.touched = True
    return forgotten


def _producer_ages(log: PartitionLog, loaded: LoadedLog) -> Ages:
    if loaded.producer_ages is None:
        loaded.producer_ages = Ages(log.context.clock)
    return loaded.producer_ages


def _has_later_records(log: PartitionLog, entry: ProducerEntry, since_ms: int) -> bool:
    """Whether a producer only seems idle because the broker's clock was behind: its records are dated
    `since_ms` or later.
    """
    behind = entry.active_ms + SKEW_MS < entry.timestamp and not _is_future(log, entry.timestamp - SKEW_MS)
    return behind and entry.timestamp >= since_ms


async def retained_start(log: PartitionLog, expiry_ms: int, remote_end: int | None) -> int:
    """Returns the local log start offset after expired segments are deleted. Raises KAFKA_STORAGE_ERROR."""
    loaded = log.usable()
    if log.config.deletes_locally and not loaded.replacing:
        await _ensure_timestamps(log, loaded, expiry_ms)
        # The log may have changed during the wait. Unsaved epochs are only in batches that would be deleted.
        if not log.deleted and log.online and log.usable() is loaded and not loaded.unsaved_epochs:
            if remote_end is None:
                remote_end = 0 if log.config.remote_storage_enable else LONG_MAX
            return max(log.log_start_offset, _new_start(log, loaded, expiry_ms, remote_end))
    return log.log_start_offset


def _nothing_is_due(log: PartitionLog, expiry_ms: int) -> bool:
    """Whether retention can skip this log, judged without opening it. The producers of an unopened log expire
    after its next use."""
    if log.loaded is not None:
        return False
    if log.size_bytes == 0 or not log.config.deletes_locally:
        return True
    age_max, size_max = log.config.local_retention
    small = size_max < 0 or log.size_bytes <= size_max
    young = age_max < 0 or (log.oldest_timestamp >= 0 and log.oldest_timestamp + age_max >= expiry_ms)
    # A tiered segment with a timestamp in the future is judged by its file's time, which needs the open log.
    dated_ahead = log.config.remote_storage_enable and _is_future(log, log.oldest_timestamp)
    return small and young and not dated_ahead


def _is_future(log: PartitionLog, time_ms: int) -> bool:
    return time_ms > log.context.clock.now_ms()


async def _ensure_timestamps(log: PartitionLog, loaded: LoadedLog, expiry_ms: int) -> None:
    """Loads the timestamps that the oldest segments lack, until it meets a segment that has not expired."""
    age_max, _ = log.config.local_retention
    if age_max < 0:
        return
    unknown = [segment for segment in loaded.segments if segment.max_timestamp == UNKNOWN_TIMESTAMP]
    for first in range(0, len(unknown), SEGMENTS_PER_JOB):
        segments = unknown[first : first + SEGMENTS_PER_JOB]
        await _load_timestamps(log, segments)
        if log.deleted or log.loaded is not loaded:
            return
        if not all(UNKNOWN_TIMESTAMP < segment.max_timestamp < expiry_ms - age_max for segment in segments):
            return


async def _load_timestamps(log: PartitionLog, segments: list[Segment]) -> None:
    context, interval = log.context, log.config.index_interval_bytes
    job = partial(load_timestamps, context.files, context.cache, segments, interval)
    try:
        await run_on_worker(context.threads, context.readers, job)
    except OSError as error:
        context.log_error(f"{log!r}: {error}")
    except BatchDamaged as damage:
        if not any(segment.retired for segment in segments):
            log.take_offline(f"{log.path}, {damage}")
    for segment in segments:
        context.index_memory.touch(segment)


def _new_start(log: PartitionLog, loaded: LoadedLog, expiry_ms: int, bound: int) -> int:
    """Returns the log start offset after retention. Rolls the active segment if it has expired too."""
    age_max, size_max = log.config.local_retention
    # Whole segments go, oldest first, until one must stay. `bound` is the end of the uploaded records.
    excess = excess_bytes(log, loaded)
    start = log.log_start_offset
    stays_remote = log.config.remote_storage_enable and bound < LONG_MAX
    for number, segment in enumerate(loaded.segments):
        end = loaded.end_of(number, log.log_end_offset)
        hold_ms = 0 if stays_remote else log.hold_ms(end)
        too_old = age_max >= 0 and _expired(log, segment, expiry_ms - hold_ms, stays_remote=stays_remote)
        too_much = size_max >= 0 and excess >= segment.end_position > 0
        if not (too_old or segment.end_position):
            # An empty segment is deleted only with a later one. Moving the log start for it alone would reset
            # the consumers whose offsets lie in it.
            continue
        if end > log.committed_end or not (too_old or too_much):
            break
        if segment is loaded.active:
            # As in Kafka, the size limit alone never removes the active segment.
            if not too_old or segment.end_position == 0:
                break
            try:
                log.writer.roll(log.context.clock.now_ms())
            except StorageFailed:
                break
        if end > bound:  # A segment that was rolled above is uploaded now, and goes in a later pass.
            break
        excess -= segment.end_position
        start = end
    return start


def excess_bytes(log: PartitionLog, loaded: LoadedLog) -> int:
    """Returns by how much the log exceeds its retention by size. It is 0 or less if it does not."""
    _, size_max = log.config.local_retention
    return _committed_bytes(log, loaded) - size_max if size_max >= 0 else 0


def _committed_bytes(log: PartitionLog, loaded: LoadedLog) -> int:
    """Estimates the committed bytes by index. Only they count for retention, as the rest may be truncated."""
    if log.committed_end >= log.log_end_offset:
        return log.size_bytes
    tail = loaded.segments[loaded.segment_number(log.committed_end) :]
    index, relative = tail[0].index, log.committed_end - tail[0].base_offset
    position = 0 if index is None else index.entry_before(relative)[0]
    return log.size_bytes - sum(segment.end_position for segment in tail) + position


def _expired(log: PartitionLog, segment: Segment, expiry_ms: int, *, stays_remote: bool) -> bool:
    """Whether a segment is older than the local retention. `stays_remote` means that the bucket keeps it."""
    time_ms = segment.max_timestamp
    if time_ms == UNKNOWN_TIMESTAMP:
        return False
    if time_ms < 0 or (stays_remote and _is_future(log, time_ms)):
        if segment.written_position < segment.end_position:
            return False  # The file's time does not cover the queued batches.
        if segment is log.usable().active and not segment.end_position:
            return False  # It may have no file yet.
        try:
            time_ms = log.context.files.modified_ms(segment.data.path)
        except OSError as error:
            log.context.log_error(f"{log!r}: {error}")
            return False
    age_max, _ = log.config.local_retention
    return time_ms < expiry_ms - age_max
