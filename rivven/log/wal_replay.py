"""Replays a write-ahead log that a crash has left, before any partition is recovered. The calls block.

`wal_inspection` has the table of what a start can find. This module refuses what that table refuses, and
carries out the rest. A crash after any step is safe:

1. The entries are written to their segments. No file is created, and the log is not changed, so the next
   start repeats this.
2. The segments are synced, and then `durable-ends` is raised to the entries' ends. From here on, recovery
   notices a loss of these records without the log.
3. The witness says that the log is no longer live. That is the proof which lets a start remove it unread.
4. `durable-ends` stops asking for the log, the two files go, and the witness goes last.

`directory` calls this module at a start, and `rivven log repair` after an operator has accepted losses.

Terms
-----
- The *log* is the write-ahead log, with copies of recent appends. The *survey* is the result of checking it.
- `durable-ends` is the file that records up to which offset each partition was synced.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from rivven.log import wal_files
from rivven.log.checkpoint import ENDS_NAME, DurableEnds
from rivven.log.files import NO_SPACE, FileCache, FileRef, Files
from rivven.log.identity import DirectoryRefused
from rivven.log.wal_files import WitnessFile
from rivven.log.wal_format import WAL_NAMES, WITNESS_NAME, WalEntry, directory_of, segment_of
from rivven.log.wal_inspection import WalInspection, WalProblem
from rivven.log.wal_segment_check import OPEN_FILES, WalFrame, entries_in, is_deleted

GATHERED_BYTES: Final = 16 << 20
"""Entries are gathered up to this size, so that the many small ones of a segment share one write."""

_FILES: Final = f"{', '.join(WAL_NAMES)} and {WITNESS_NAME}"
_REPAIR: Final = "let `rivven log repair` replay what is left of the log: it lists the losses, and asks first"
_WHICH_IS_OLDER: Final = (
    f"if {ENDS_NAME} comes from a backup, remove it: the log is then replayed, and no record is lost."
    f" Otherwise put back the {_FILES} that this directory had when it was last used, or run"
    " `rivven log repair`"
)
_HINTS: Final = {
    WalProblem.LOST_FRAMES: _REPAIR,
    WalProblem.LOST_END: _REPAIR,
    WalProblem.LOST_FILE: f"put the file back if it was moved, but not from a backup. Otherwise {_REPAIR}",
    WalProblem.FOREIGN: (
        f"put back the {_FILES} that this directory had when it was last used, or restore the whole directory"
        " from one backup. If they are gone, `rivven log repair` lists what may be lost, and asks first"
    ),
    WalProblem.NOT_ASKED_FOR: _WHICH_IS_OLDER,
    WalProblem.OTHER_LOG: _WHICH_IS_OLDER,
    WalProblem.NO_WITNESS: (
        "put the file back if it was moved. Or let `rivven log repair` replay the write-ahead log without it"
    ),
    WalProblem.NO_SEGMENT: (
        "mount its volume, or put back the folder that was last used, and start again: the write-ahead log is"
        " kept. Only if that is gone for good, let `rivven log repair` give up the missing records"
    ),
}

_log = logging.getLogger("rivven.log")


def refuse_if_damaged(found: WalInspection) -> None:
    """Raises DirectoryRefused if the write-ahead log is damaged. The error names the first damage, and what
    the operator can do.
    """
    if not found.damage:
        return
    # A missing volume comes first: a repair that another hint advises would declare all its records lost.
    damage = min(found.damage, key=lambda each: each.problem is not WalProblem.NO_SEGMENT)
    where = f"{damage.path}, position {damage.position}" if damage.position else damage.path
    raise DirectoryRefused(f"{where}: {damage.reason}", _HINTS[damage.problem])


def replay_at_start(files: Files, root: str, ends: DurableEnds, found: WalInspection) -> None:
    """Replays an undamaged write-ahead log at a start, and reports what was done. Raises DirectoryRefused and
    OSError.
    """
    assert not found.damage
    if found.torn is not None:
        _log.warning(
            "%s, position %d: the last frame of the write-ahead log is incomplete, and is dropped."
            " Its records were never acknowledged, unless the disk has damaged a write of the last second",
            *found.torn,
        )
    try:
        replay(files, root, ends, found)
    except OSError as error:
        if error.errno not in NO_SPACE:
            raise
        needed = 1 + (sum(frame.size for frame in found.frames) >> 20)
        raise DirectoryRefused(
            f"the write-ahead log of {root} cannot be replayed: {error.strerror}",
            f"make up to {needed} MiB of room on its disk, but do not remove {_FILES}",
        ) from error
    if found.frames:
        _log.info("%s: %d frames of the write-ahead log were replayed", root, len(found.frames))


def replay(files: Files, root: str, ends: DurableEnds, found: WalInspection) -> None:
    """Durably writes the write-ahead log's entries to their segments, and removes the log. Raises OSError,
    and the log then stays.

    Entries without a segment are skipped. Those segments were deleted, or an operator has accepted their
    loss.
    """
    partitions = f"{root}/partitions"
    logged = _apply(files, root, found.frames)
    # A partition that is missing keeps its end, so that it is taken for lost and not for new.
    kept = {
        name: end for name, end in logged.items() if not is_deleted(files, directory_of(partitions, name))
    }
    save_ends = ends.raise_offsets(kept)
    save_ends()
    if found.witness is not None:
        witness = WitnessFile(files.open(f"{root}/{WITNESS_NAME}", "write"), found.witness)
        witness.state = found.witness._replace(live=False)
        witness.save()
    stop_asking_for_replay = ends.mark(None)
    stop_asking_for_replay()
    wal_files.remove(files, root)


def _apply(files: Files, root: str, frames: Sequence[WalFrame]) -> dict[bytes, int]:
    """Write the entries to their segments and sync these. Returns each partition's last end offset."""
    partitions = f"{root}/partitions"
    # The call also starts to track write errors.
    together = files.disk_of(root) == files.disk_of(partitions) and files.sync_all(root)
    writes = _SegmentWrites(files, partitions)
    logged: dict[bytes, int] = {}
    for entry in entries_in(files, frames):
        logged[entry.name] = entry.end_offset
        writes.add(entry)
    writes.finish()
    if not (together and files.sync_all(root)):
        writes.sync()
    return logged


class _SegmentWrites:
    """Writes entries to those segments that exist, and joins adjacent ones.

    Even bytes that read as they should are written: after a failed sync, only the page cache has them.
    """

    def __init__(self, files: Files, partitions_path: str) -> None:
        self._files = files
        self._partitions_path = partitions_path
        self._cache = FileCache(files, OPEN_FILES)
        self._segments: dict[tuple[bytes, int], FileRef | None] = {}
        self._modified_ms: dict[FileRef, int] = {}
        self._unwritten: dict[FileRef, tuple[int, bytearray]] = {}
        """For each segment, a position and the bytes that belong there."""
        self._gathered = 0

    def add(self, entry: WalEntry) -> None:
        segment = self._segment_of(entry)
        if segment is None:
            return
        position, run = self._unwritten.get(segment, (-1, bytearray()))
        if position + len(run) == entry.position:
            run += entry.stored
        else:  # Large batches between the two entries have bypassed the log.
            self._write(segment)
            self._unwritten[segment] = entry.position, bytearray(entry.stored)
        self._gathered += len(entry.stored)
        if self._gathered >= GATHERED_BYTES:
            self._write_all()

    def finish(self) -> None:
        self._write_all()
        for segment, before_ms in self._modified_ms.items():
            with suppress(OSError):  # Retention may go by this time, and the machine's clock may be behind.
                now_ms = self._files.modified_ms(segment.path)
                self._files.set_modified_ms(segment.path, max(before_ms, now_ms))

    def sync(self) -> None:
        for segment in self._modified_ms:
            self._cache.get(segment).sync()

    def _segment_of(self, entry: WalEntry) -> FileRef | None:
        key = entry.name, entry.base_offset
        if key not in self._segments:
            path = segment_of(self._partitions_path, entry)
            self._segments[key] = None
            if self._files.exists(path):
                segment = self._segments[key] = FileRef(path)
                self._modified_ms[segment] = self._files.modified_ms(path)
        return self._segments[key]

    def _write(self, segment: FileRef) -> None:
        if segment in self._unwritten:
            position, run = self._unwritten.pop(segment)
            wal_files.write_fully(self._cache.get(segment), run, position)

    def _write_all(self) -> None:
        for segment in list(self._unwritten):
            self._write(segment)
        self._gathered = 0
