"""Replaces segments by a rewritten one, so that a crash leaves either the old ones or the new one, never a
mix.

Such a replacement is a *swap*. Compaction, re-encryption and erasure each write `<base>.<tag>.cleaned`,
synced, beside the segments that it will replace. The log (`store`) then takes the first two steps. `base` and
`end` are 20 digits, and `end` is the base offset of the segment after the replaced ones.

1. `commit`: rename to `<base>.<end>.swap`, sync the directory. This rename is the one atomic step: before it
   the old segments count, after it the new one does. The name says which segments it replaces.
2. `finish`: remove every old segment in base..end except the first one's `.log`, sync the directory BEFORE
   renaming `.swap` over that `.log` (else a crash could show the new file beside old ones), sync again.
3. `recover`, at every opening of a partition: remove `.cleaned`, finish every `.swap`. It may crash and run
   again.

This module also keeps the file `compaction.checkpoint` with the first dirty offset, below which the log is
compacted. All calls block, so they must not run on the event loop.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from struct import Struct

from rivven.log import framed_file
from rivven.log.files import Files

CHECKPOINT_NAME = "compaction.checkpoint"
CHECKPOINT_MAGIC = b"RVCC"
CHECKPOINT_VERSION = 1

_log = logging.getLogger("rivven.log")
_offset = Struct(">q")
_swap_name = re.compile(r"([0-9]{20})\.([0-9]{20})\.swap", re.ASCII)
_cleaned_name = re.compile(r"[0-9]{20}\.[0-9a-f]{1,32}\.cleaned", re.ASCII)
_segment_name = re.compile(r"([0-9]{20})\.(log|index|timeindex|times)", re.ASCII)


@dataclass(frozen=True, slots=True)
class PreparedSegment:
    """A compacted segment, complete and synced under the name `path`, that covers
    `base_offset..end_offset`."""

    base_offset: int
    end_offset: int
    size_bytes: int
    max_timestamp: int
    path: str
    sealed: bool = False
    tombstones_end: int = 0
    """The offset after the last batch from which a tombstone or a marker was dropped."""


def cleaned_path(directory: str, base_offset: int, tag: str) -> str:
    """Returns the temporary path of a rewritten segment. `tag` is lower-case hex and new for every rewrite,
    so no two share a file.
    """
    return f"{directory}/{base_offset:020d}.{tag}.cleaned"


def swap_path(directory: str, base_offset: int, end_offset: int) -> str:
    """Returns the path of a rewritten segment that has replaced the old ones, while their files are being
    removed.
    """
    return f"{directory}/{base_offset:020d}.{end_offset:020d}.swap"


def discard(files: Files, path: str) -> None:
    """Removes a rewritten segment that will not replace the original. Raises OSError."""
    if files.exists(path):  # Deleting the partition removes its whole directory.
        files.remove(path)


def commit(files: Files, directory: str, prepared: PreparedSegment) -> str:
    """Makes a rewritten segment replace the old ones, by one atomic and durable rename. Returns the path that
    it has until `finish`. Raises OSError.
    """
    path = swap_path(directory, prepared.base_offset, prepared.end_offset)
    if prepared.max_timestamp < 0:
        with suppress(OSError):  # If this fails, the segment keeps its new mtime and expires later.
            _inherit_mtime(files, directory, prepared)
    files.rename(prepared.path, path)
    files.sync_directory(directory)
    return path


def _inherit_mtime(files: Files, directory: str, prepared: PreparedSegment) -> None:
    """Gives a rewritten segment the modification time of those that it replaces. Retention judges a segment
    without timestamps by that time, which a rewrite must not renew.
    """
    times = [
        files.modified_ms(f"{directory}/{match[0]}")
        for match in map(_segment_name.fullmatch, files.list(directory))
        if match and match[2] == "log" and prepared.base_offset <= int(match[1]) < prepared.end_offset
    ]
    if times:
        files.set_modified_ms(prepared.path, max(times))


def finish(files: Files, directory: str, base_offset: int, end_offset: int) -> None:
    """Removes the old segments that a rewritten one has replaced, and gives that its final name. It may be
    repeated after a crash. Raises OSError.
    """
    _finish(files, directory, base_offset, end_offset, files.list(directory))


def has_pending_swap(names: Iterable[str]) -> bool:
    """Whether these file names of a partition's directory show an interrupted segment swap that `recover`
    must finish or undo.
    """
    return any(name.endswith((".cleaned", ".swap")) for name in names)


def committed_range(name: str) -> tuple[int, int] | None:
    """The base and end offset of the segments that the file with this name replaces, if it is a `.swap`."""
    match = _swap_name.fullmatch(name)
    return None if match is None else (int(match[1]), int(match[2]))


def recover(files: Files, directory: str) -> int:
    """Undo or complete whatever a crash has interrupted; returns the number of swaps completed.

    Must run before the segments of a directory are listed. Raises OSError.
    """
    names = files.list(directory)
    for name in names:
        if _cleaned_name.fullmatch(name):
            files.remove(f"{directory}/{name}")
    completed = 0
    for name in sorted(names):
        if offsets := committed_range(name):
            _finish(files, directory, *offsets, names)
            completed += 1
    return completed


def _finish(files: Files, directory: str, base_offset: int, end_offset: int, names: Iterable[str]) -> None:
    for name in names:
        match = _segment_name.fullmatch(name)
        if match is None or not base_offset <= int(match[1]) < end_offset:
            continue
        if int(match[1]) == base_offset and match[2] == "log":
            continue  # replaced by the rename below
        files.remove(f"{directory}/{name}")
    files.sync_directory(directory)
    files.rename(swap_path(directory, base_offset, end_offset), f"{directory}/{base_offset:020d}.log")
    files.sync_directory(directory)


def load_first_dirty_offset(files: Files, directory: str) -> int:
    """Returns the offset below which a partition is already compacted. If its file is missing or damaged the
    result is 0, which only makes the next compaction longer.
    """
    path = f"{directory}/{CHECKPOINT_NAME}"
    try:
        found = framed_file.read(files, path, CHECKPOINT_MAGIC, CHECKPOINT_VERSION)
    except framed_file.FramedFileDamaged as error:
        _log.warning("the cleaner starts from the beginning of the log: %s", error)
        return 0
    if found is None or len(found[1]) != _offset.size:
        return 0
    offset: int = _offset.unpack(found[1])[0]
    return max(0, offset)


def store_first_dirty_offset(files: Files, directory: str, offset: int) -> None:
    """Durably record that the log below `offset` is compacted. Call it only after all of the pass's swaps.

    A lagging checkpoint is harmless. A checkpoint ahead of the swaps would let compaction drop tombstones
    before the records that they delete.
    """
    content = framed_file.encode(CHECKPOINT_MAGIC, CHECKPOINT_VERSION, _offset.pack(offset))
    framed_file.replace(files, f"{directory}/{CHECKPOINT_NAME}", content)


def new_tombstones_end(mark: int, dropped_end: int) -> int:
    """Returns a log's new `tombstones_end`, the offset below which compaction has dropped tombstones. `mark`
    is its old value, and `dropped_end` is the end of the latest drop.

    The value rises even if `dropped_end` is lower, because a follower that fetches the whole log again
    compares this value to learn whether it missed a dropped tombstone.
    """
    return max(mark + 1, dropped_end)
