"""Starts a new replica after the tiered records: makes and saves the producer snapshot that it needs."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from rivven.errors import StorageFailed
from rivven.log import remote_start
from rivven.log.files import Files
from rivven.log.partition_log import PartitionLog
from rivven.log.producer_snapshots import save_snapshot, snapshot_at
from rivven.log.remote_start import RemoteStart
from rivven.workers.threads import run_on_worker


async def producer_snapshot_at(log: PartitionLog, boundary: int) -> bytes:
    """The snapshot of producers and open transactions at a segment's base. Raises KAFKA_STORAGE_ERROR."""
    context, loaded = log.context, log.usable()
    segments, plan = (
        loaded.segments[: loaded.segment_number(boundary) + 1],
        log.open_plan(log.checkpoint_entry),
    )
    job = partial(snapshot_at, context.files, context.cache, plan, segments, loaded.notes, boundary)
    try:
        return await run_on_worker(context.threads, context.readers, job)
    except OSError as error:
        raise StorageFailed(f"the producer state at offset {boundary} cannot be read: {error}") from error


def snapshot_saver(
    start: RemoteStart, boundary: int, producers: bytes | None
) -> Callable[[Files, str], None]:
    """Returns a callback for `Replicas.renew` that saves a producer snapshot and a log start offset, for a
    new replica that skips the records in remote storage.
    """

    def prepare(files: Files, directory: str) -> None:
        if producers is not None:
            save_snapshot(files, directory, boundary, producers)
        remote_start.save(files, directory, start)

    return prepare
