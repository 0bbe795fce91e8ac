"""Checks before a replay that the write-ahead log (WAL) would write into the right segments.

An entry's *target* is the segment of which it copies bytes. This module only reads, and its calls block.

| the target                                   | which means                                                |
|----------------------------------------------|------------------------------------------------------------|
| is renamed to `.deleted`, or its partition is | It was deleted, so the entry is needless.                 |
| lies below the partition's log start         | The same, even if somebody has removed the renamed file.   |
| is not there for any other reason            | Its volume may not be mounted, so the entry must be kept.  |
| was rewritten by compaction or an erasure    | The WAL is an older copy, and would damage the new file.   |
| ends before the entry's position             | The segment is an older copy, or was cut short.            |

These conclusions rest on three rules of the running broker. It removes a `.deleted` file or folder only after
the WAL has dropped its entries. It waits for the same before it rewrites a segment. And it copies bytes into
the WAL only if all earlier bytes of the segment are synced, or are in the WAL too.

`wal_inspection` calls `check_targets` and `compare_with_segments`. An entry's `name` identifies its
partition. A partition's notes (`partition-notes`) have its log start, and the reach of each rewritten
segment.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple

from rivven.log import partition_notes
from rivven.log.files import FileCache, FileRef, Files
from rivven.log.partition_notes import PartitionNotes
from rivven.log.segment import segment_path
from rivven.log.wal_format import WalEntry, directory_of, entries_of, segment_of

DELETED_SUFFIX: Final = ".deleted"
OPEN_FILES: Final = 256


class WalFrame(NamedTuple):
    """Where an intact frame of the write-ahead log lies. `size` is without its padding."""

    number: int
    path: str
    position: int
    size: int


class Targets(NamedTuple):
    """The segments and partition directories that keep the write-ahead log from being replayed."""

    missing: list[str]
    """Segments and partitions that are neither there nor proved deleted."""
    rewritten: list[str]
    """Segments that compaction or an erasure has replaced since the entries were made."""
    too_short: list[str]
    """Segments that lack bytes before an entry. Those were synced, unless an earlier entry has them."""


@dataclass(slots=True)
class _Logged:
    """How far the write-ahead log's entries for one segment reach, and how many bytes before them must be in
    its file.
    """

    end_offset: int = 0
    end_position: int = 0
    synced_bytes: int = 0
    """The bytes of the segment that must have been synced, because the write-ahead log does not have them
    all. It is the position of the last entry that does not continue the one before it.
    """


class Fit(Enum):
    """What a replay would do to the segments."""

    APPLIED = auto()
    """A replay would change nothing, because the segments have all the bytes."""
    FILLS = auto()
    """A replay would only append, or fill zeros, which is what a power failure leaves of unsynced pages."""
    CONFLICTS = auto()
    """A replay would overwrite other bytes of a segment, or leave a gap in its file."""


def entries_in(files: Files, frames: Sequence[WalFrame]) -> Iterator[WalEntry]:
    opened = {path: files.open(path, "read") for path in {frame.path: None for frame in frames}}
    for frame in frames:
        yield from entries_of(opened[frame.path].read(frame.size, frame.position))


def is_deleted(files: Files, directory: str) -> bool:
    """Whether a partition's directory was renamed for its removal."""
    return not files.exists(directory) and files.exists(directory + DELETED_SUFFIX)


def check_targets(files: Files, root: str, frames: Sequence[WalFrame]) -> Targets:
    """Look for the segment of every entry. Raises FormatTooNew, and OSError if a folder cannot be read."""
    logged: dict[bytes, dict[int, _Logged]] = {}  # By partition and segment.
    for entry in entries_in(files, frames):
        segments = logged.setdefault(entry.name, {})
        segment = segments.get(entry.base_offset) or segments.setdefault(entry.base_offset, _Logged())
        if entry.position != segment.end_position:
            segment.synced_bytes = entry.position
        segment.end_position = entry.position + len(entry.stored)
        segment.end_offset = entry.end_offset
    targets = Targets([], [], [])
    for name, segments in logged.items():
        directory = directory_of(f"{root}/partitions", name)
        if files.exists(directory):
            _check_partition(files, directory, segments, targets)
        elif not is_deleted(files, directory):
            targets.missing.append(directory)
    return targets


def _check_partition(files: Files, directory: str, segments: dict[int, _Logged], targets: Targets) -> None:
    notes = partition_notes.load(files, directory) or PartitionNotes()
    for base_offset, logged in segments.items():
        path = segment_path(directory, base_offset)
        if logged.end_offset <= notes.log_start_offset:
            continue  # These records are deleted, whatever has become of their file.
        if not files.exists(path):
            if not files.exists(path + DELETED_SUFFIX):
                targets.missing.append(path)
        elif notes.reaches.get(base_offset, base_offset) > base_offset:
            # Only a rewrite notes that a segment covers offsets beyond its base.
            targets.rewritten.append(path)
        elif files.size(path) < logged.synced_bytes:
            targets.too_short.append(path)


def compare_with_segments(files: Files, root: str, frames: Sequence[WalFrame]) -> Fit:
    """Compare the entries with the bytes of those segments that are there. Raises OSError.

    This judges a WAL whose origin nothing else proves. It would be too strict for every WAL, because some
    file systems show old data in blocks that were never synced.
    """
    cache = FileCache(files, OPEN_FILES)
    segments: dict[str, FileRef | None] = {}
    sizes: dict[str, int] = {}
    fit = Fit.APPLIED
    for entry in entries_in(files, frames):
        path = segment_of(f"{root}/partitions", entry)
        if path not in segments:
            segments[path] = FileRef(path) if files.exists(path) else None
        if (segment := segments[path]) is None:
            continue  # `check_targets` says whether it should be there.
        file = cache.get(segment, "read")
        size = max(file.size(), sizes.get(path, 0))
        if entry.position > size:
            return Fit.CONFLICTS  # All that precedes an entry was synced, or is in an earlier entry.
        sizes[path] = max(size, entry.position + len(entry.stored))
        present = file.read(len(entry.stored), entry.position)
        if present == entry.stored:
            continue
        if any(old not in (0, new) for old, new in zip(present, entry.stored, strict=False)):
            return Fit.CONFLICTS
        fit = Fit.FILLS
    return fit
