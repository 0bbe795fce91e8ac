"""Shuts a log directory down cleanly, so that the next start can trust its files instead of scanning them.

`LogDirectory.close` calls `close_cleanly`, which takes these steps:

1. Sync all logs, close the write-ahead log, and save the leader epochs.
2. Write the files that are otherwise only in memory: the indexes of the newest segments, the indexes of
   aborted transactions, and the producer snapshots.
3. Replace the checkpoint, the file with each partition's offsets, by one that has the *clean flag*.

The flag is written last, and only if all before has succeeded. After a crash or an error at any step, the
next start therefore finds no flag, and recovers the logs as after any crash.

The files of the logs that are not loaded have not changed since the start.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextlib import suppress
from functools import partial

from rivven.errors import DiskFull, RivvenError
from rivven.log import resume_point
from rivven.log.abort_index_files import encode_index, unsaved_indexes
from rivven.log.aborted_transactions import AbortedIndex
from rivven.log.checkpoint import CHECKPOINT_NAME, CheckpointManager
from rivven.log.committer import SYNCFS_FROM
from rivven.log.context import LogContext
from rivven.log.files import Files
from rivven.log.framed_file import replace, write_whole
from rivven.log.partition_log import PartitionLog
from rivven.log.producer_snapshots import encode_snapshot
from rivven.log.resume_saver import TakenPoint, is_durable, unsaved_bytes
from rivven.log.segment import UNKNOWN_TIMESTAMP, segment_path
from rivven.log.segment_index import index_paths
from rivven.workers.threads import run_on_worker

_log = logging.getLogger("rivven.log")

Saved = list[tuple[str, bytes]]
"""The path and the content of each file that a clean shutdown has to write."""

ROLLS_INDEXED_MAX = 4
"""For how many of a log's unfinished rolls a shutdown writes new index files. Only small segments queue up
further, and a missing index is rebuilt when it is first needed.
"""
RESUME_BYTES_MIN = 1 << 20
"""A shutdown writes the resume point only of a log that has grown by this much since its last one."""


async def close_cleanly(
    context: LogContext,
    checkpoints: CheckpointManager,
    logs: Collection[PartitionLog],
    path: str,
    *,
    recovered: bool,
) -> None:
    """Makes all logs durable at shutdown, and flags the checkpoint as clean only if everything could be
    saved.

    `recovered` is false while a log still waits for its recovery after a crash.
    """
    for log in logs:
        try:
            if log.loaded is not None and log.online:
                await log.writer.flush()
        except RivvenError as error:
            _log.error("%r could not be flushed: %s", log, error)
    await context.wal.close()
    with suppress(DiskFull):
        await context.epoch_saver.flush()
    all_saved = all(log.online and log.epochs_to_save() is None for log in logs)
    clean = recovered and all_saved and context.committer.failure is None
    contents: Saved = []
    for log in logs:
        if log.online and log.loaded is not None:
            contents += _unsaved_files(log)
            checkpoints.note(log)
    checkpoints.close()
    checkpoints.take_entries()
    job = partial(
        _save, context.files, contents, f"{path}/{CHECKPOINT_NAME}", checkpoints.table.image(clean), path
    )
    # The file `durable-ends` also has the size of the bytes that recovery has truncated from each log, which
    # may not be written yet. After a failure it is left alone, because its offsets could claim too much.
    write_ends = context.durable_ends.take() if clean else None
    try:
        if write_ends is not None:
            await run_on_worker(context.threads, context.janitor, write_ends)
        await run_on_worker(context.threads, context.janitor, job)
    except OSError as error:
        _log.error("shutdown is not clean, the next start verifies the logs: %s", error)


def _unsaved_files(log: PartitionLog) -> Saved:
    """Returns (path, content) of each index and snapshot file that the log must write at shutdown."""
    loaded = log.loaded
    assert loaded is not None
    log.oldest_timestamp = _oldest_timestamp(log)
    if not loaded.touched and not loaded.finishing:
        return []  # The files of the last shutdown are still right.
    resume = _resume_point(log)  # This comes first, while the unfinished rolls are still known.
    contents: Saved = []
    # `finishing` has the full segments whose index files are not written yet.
    segments = [full.segment for full in loaded.finishing[:ROLLS_INDEXED_MAX]]
    # An index file from the time when its segment was active would hide the newer batches.
    later = (full.segment for full in loaded.finishing[ROLLS_INDEXED_MAX:])
    segments += (each for each in later if any(map(log.context.files.exists, index_paths(each))))
    if loaded.active.index:
        # A segment without an entry is shorter than an index interval, so it needs no index file.
        segments.append(loaded.active)
    for segment in segments:
        if segment.index is not None:
            segment.finish_index()
            encoded = segment.index.encode_offsets(), segment.index.encode_times()
            contents += zip(index_paths(segment), encoded, strict=True)
    if log.config.remote_storage_enable:  # A tiered log needs a snapshot for each segment.
        contents += (
            (segment_path(log.path, full.end_offset, "snapshot"), encode_snapshot(full.snapshot))
            for full in loaded.finishing
            if full.end_offset < log.log_end_offset
        )
    loaded.finishing.clear()
    transactions = loaded.producers.transactions
    indexes = unsaved_indexes(loaded.producers, log.log_end_offset)
    if transactions and transactions.open and not transactions.indexes:
        # If the snapshot gets lost, this empty file makes the next start look for the open transactions.
        indexes = [AbortedIndex(loaded.active.base_offset, first_offset=0, first_marker=0, last_marker=0)]
    contents += (encode_index(log.path, index) for index in indexes)
    # Even an empty snapshot is written if there are earlier segments, because it must supersede their
    # snapshots.
    if transactions or len(loaded.producers) or len(loaded.segments) > 1:
        path = segment_path(log.path, log.log_end_offset, "snapshot")
        contents.append((path, encode_snapshot(loaded.producers)))
    return contents + resume


def _resume_point(log: PartitionLog) -> Saved:
    """Returns the resume point of a log that has grown much since its last one. A crash of the next run would
    otherwise have to read all that.
    """
    if unsaved_bytes(log) < RESUME_BYTES_MIN or not is_durable(log, log.log_end_offset):
        return []
    taken = TakenPoint.at_end(log)
    try:
        file = log.context.cache.get(taken.segment.data)
        fingerprint = resume_point.fingerprint(file, taken.prefix.position, taken.segment.holes)
    except OSError:
        return []
    return [(f"{log.path}/{resume_point.RESUME_NAME}", resume_point.encode(taken.with_index(), fingerprint))]


def _oldest_timestamp(log: PartitionLog) -> int:
    """The largest timestamp in the first segment that has any bytes, -1 when not known without reading."""
    assert log.loaded is not None
    for segment in log.loaded.segments:
        if segment.end_position:
            return -1 if segment.max_timestamp == UNKNOWN_TIMESTAMP else segment.max_timestamp
    return -1


def _save(files: Files, contents: Saved, checkpoint_path: str, checkpoint: bytes, root: str) -> None:
    """Write the index and snapshot files durably, then the checkpoint.

    Runs on a thread, after that thread's earlier jobs. Raises OSError.
    """
    # For many files one syncfs is faster. Where there is none, they are synced one by one after all.
    together = len(contents) >= SYNCFS_FROM
    for path, content in contents:
        file = write_whole(files, path, content)
        if not together:
            file.sync()
    if not (together and files.sync_all(root)):
        if together:
            for path, _ in contents:
                files.open(path, "write").sync()
        for directory in {path.rpartition("/")[0] for path, _ in contents}:
            files.sync_directory(directory)
    replace(files, checkpoint_path, checkpoint)
