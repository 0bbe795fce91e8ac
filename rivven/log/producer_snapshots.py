"""Saves and restores producer snapshots: `<offset>.snapshot` holds the producer state below that offset.

That state has each idempotent producer's last batches, its open transaction, and a summary of each *index of
aborted transactions*, a file that lists those of one segment. The writer saves a snapshot at every roll and
at shutdown. Recovery calls `restore_producers`. The calls block.

A snapshot only saves time, because the state can be *replayed* from the batches. One beyond the log end is
deleted, and a damaged one is ignored. The batches after the newest usable snapshot are replayed.

A *tiered* log is the exception. It deletes local segments once they are uploaded, and cannot replay those. So
it keeps a snapshot for each segment, and makes each durable.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import pairwise
from typing import NamedTuple

from rivven.config.settings import LONG_MAX
from rivven.errors import StorageFailed
from rivven.log import abort_index_files, framed_file
from rivven.log.abort_index_files import ABORTED_SUFFIX
from rivven.log.files import FileCache, Files
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.log.partition_files import OpenPlan
from rivven.log.partition_notes import PartitionNotes
from rivven.log.producer_replay import ProducerReplay
from rivven.log.producers import SNAPSHOT_MAGIC, SNAPSHOT_VERSION, WITH_TRANSACTIONS, Producers
from rivven.log.resume_point import ProducersAt
from rivven.log.segment import Segment, base_offset_of, segment_path

SNAPSHOTS_KEPT = 2
"""The number of producer snapshots that are kept. One is too few, because after a crash the newest may lie
beyond the log's end.
"""

_log = logging.getLogger("rivven.log")


class ReplayProgress(NamedTuple):
    """Lets a recovery keep the progress of a long replay of the last segment."""

    stops: Callable[[int], list[int]]
    """Returns the offsets between batches at which a replay from the given offset calls `reached`."""
    reached: Callable[[Producers, int], None]


def restore_producers(
    files: Files,
    cache: FileCache,
    plan: OpenPlan,
    segments: list[Segment],
    names: list[str],
    log_end: int,
    notes: PartitionNotes,
    *,
    clean: bool,
    resumed: ProducersAt | None = None,
    progress: ReplayProgress | None = None,
) -> Producers:
    """Restores the state of a log's producers at `log_end`, from the newest usable snapshot and the batches
    after it. The state `resumed`, from a resume point, counts as a snapshot. Raises StorageFailed and
    OSError.

    After a `clean` stop, a log without a snapshot and without an index of aborted transactions has no
    producers.
    """
    offsets = snapshot_offsets(names)
    indexed = {base for name in names if (base := base_offset_of(name, ABORTED_SUFFIX)) is not None}
    if clean and not offsets and not indexed:
        return Producers(plan.producers_max)
    if offsets and offsets[-1] > log_end:
        _discard_beyond(files, plan.directory, offsets, log_end)
    replay = partial(_replay, files, cache, plan, segments, notes, log_end=log_end, progress=progress)
    for offset, producers in _saved_states(files, plan, offsets, resumed):
        if replay(producers, offset):
            break
    else:  # No snapshot is usable, so all batches are replayed.
        producers = Producers(plan.producers_max)
        replay(producers, segments[0].base_offset)
    # Remove the index files of aborted transactions that the restored state does not know.
    if producers.transactions:
        indexed -= {
            segments[-1].base_offset,
            *(index.base_offset for index in producers.transactions.indexes),
        }
    for base in indexed:
        files.remove(abort_index_files.aborted_path(plan.directory, base))
    return producers


def _saved_states(
    files: Files, plan: OpenPlan, offsets: list[int], resumed: ProducersAt | None
) -> Iterator[tuple[int, Producers]]:
    """Yields the offset and content of each saved state of the producers that is intact, the newest first."""
    for offset in reversed(offsets):
        if resumed is not None and resumed.offset >= offset:
            yield resumed.offset, resumed.restored()
            resumed = None
        producers = _restore(files, segment_path(plan.directory, offset, "snapshot"), plan.producers_max)
        if producers is not None:
            yield offset, producers
    if resumed is not None:
        yield resumed.offset, resumed.restored()


def _discard_beyond(files: Files, directory: str, offsets: list[int], log_end: int) -> None:
    """Remove snapshots beyond the end durably before any append, so that no crash can restore them."""
    while offsets and offsets[-1] > log_end:
        files.remove(segment_path(directory, offsets.pop(), "snapshot"))
    files.sync_directory(directory)


def snapshot_offsets(names: list[str]) -> list[int]:
    """Offsets of the snapshots in a listing, ascending."""
    return sorted(offset for name in names if (offset := base_offset_of(name, "snapshot")) is not None)


def encode_snapshot(producers: Producers) -> bytes:
    """The content of a snapshot file."""
    version, flags = (SNAPSHOT_VERSION, WITH_TRANSACTIONS) if producers.transactions else (1, 0)
    return framed_file.encode(SNAPSHOT_MAGIC, version, producers.encode(), flags)


def save_snapshot(
    files: Files, directory: str, offset: int, content: bytes, keep_from: int = LONG_MAX
) -> None:
    """Write a snapshot durably, and remove older ones below `keep_from`. Raises OSError."""
    framed_file.write_whole(files, segment_path(directory, offset, "snapshot"), content).sync()
    if keep_from != LONG_MAX:  # A tiered log deletes the segments that could rebuild this snapshot.
        files.sync_directory(directory)
    for old in snapshot_offsets(files.list(directory))[:-SNAPSHOTS_KEPT]:
        if old < keep_from:
            files.remove(segment_path(directory, old, "snapshot"))


def snapshot_at(
    files: Files, cache: FileCache, plan: OpenPlan, segments: list[Segment], notes: PartitionNotes, end: int
) -> bytes:
    """The snapshot for a log that begins at the committed offset `end`. Raises StorageFailed and OSError.

    Batches are replayed only if there is no file for that offset, as for a segment from before tiering.
    """
    start, producers = segments[0].base_offset, Producers(plan.producers_max)
    for offset in reversed(snapshot_offsets(files.list(plan.directory))):
        path = segment_path(plan.directory, offset, "snapshot")
        if start <= offset <= end and (saved := _restore(files, path, plan.producers_max)) is not None:
            start, producers = offset, saved
            break
    if producers.transactions:
        producers.transactions.forget_below(end)
    ProducerReplay(cache, notes, producers, start, plan.now_ms).run(segments, end)
    if producers.transactions:
        producers.transactions.forget_below(end)
        producers.transactions.stable_end(end)
    return encode_snapshot(producers)


def read_snapshot(files: Files, path: str, producers_max: int) -> Producers | None:
    """Read a snapshot, or return None without one.

    Raises FramedFileDamaged, FormatTooNew, ValueError and OSError.
    """
    found = framed_file.read(files, path, SNAPSHOT_MAGIC, SNAPSHOT_VERSION)
    if found is None:
        return None
    flags, payload = found
    producers = Producers(producers_max)
    producers.restore(payload, flags)
    return producers


def _restore(files: Files, path: str, producers_max: int) -> Producers | None:
    try:
        return read_snapshot(files, path, producers_max)
    except (FramedFileDamaged, ValueError) as error:
        _log.warning("producer state is rebuilt from the batches: %s", error)
        return None
    except FormatTooNew as error:
        raise StorageFailed(error.message) from None


def _replay(
    files: Files,
    cache: FileCache,
    plan: OpenPlan,
    segments: list[Segment],
    notes: PartitionNotes,
    producers: Producers,
    start: int,
    *,
    log_end: int,
    progress: ReplayProgress | None,
) -> bool:
    """Brings the producer state of offset `start` up to the log's end by replaying the batches. Returns False
    if that state cannot be used, because the marker of one of its open transactions may be gone.
    """
    if transactions := producers.transactions:
        transactions.forget_below(segments[0].base_offset)
        for newest in transactions.indexes[-1:]:  # The newest index may grow, so it must be in memory.
            if newest.entries is None:
                newest.entries = abort_index_files.read_entries(files, plan.directory, newest)
            if newest.entries is None:
                newest.replace(abort_index_files.rebuild_entries(cache, notes, segments, newest))
    replay = ProducerReplay(cache, notes, producers, start, plan.now_ms)
    # On a single node, all that has survived is committed.
    committed = plan.saved.high_watermark if plan.replicated else log_end
    for segment, following in pairwise(segments):
        if following.base_offset > start:
            replay.run([segment], following.base_offset, committed)
            _save_indexes(files, plan.directory, producers, following.base_offset)
            if plan.tiered and not replay.outdated:  # The crash lost this roll's snapshot.
                with suppress(OSError):
                    save_snapshot(
                        files, plan.directory, following.base_offset, encode_snapshot(producers), keep_from=0
                    )
    if progress is not None:
        for stop in progress.stops(start):
            replay.run(segments[-1:], stop, committed)
            if not replay.outdated:
                progress.reached(producers, stop)
    replay.run(segments[-1:], log_end, committed)
    return not replay.outdated


def _save_indexes(files: Files, directory: str, producers: Producers, below: int) -> None:
    with suppress(OSError):  # Unsaved indexes stay in memory until the next roll.
        for index in abort_index_files.unsaved_indexes(producers, below):
            framed_file.write_whole(files, *abort_index_files.encode_index(directory, index)).sync()
            abort_index_files.mark_indexes_saved(producers, [index])
