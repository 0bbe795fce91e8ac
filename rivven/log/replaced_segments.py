"""Finds the files of an earlier moment in a partition's directory: segments that a rewrite has replaced.

A backup that is copied into the same folder again and again, without deleting, keeps them beside the segment
that has replaced them. They hold records that were compacted away or erased, and their tombstones may be
gone.

The broker itself never leaves such a file, so it does not remove one either: the operator may have put it
there in place of a lost segment. A start takes the partition offline, and `rivven log repair` asks.

A segment lies within the reach of an earlier one (`partition_notes`) for one of two reasons:

| the rewrite | the reach is | the earlier segment | the later one is |
|---|---|---|---|
| has failed, or a crash came first | not confirmed | ends before the later one begins | part of the log |
| has taken effect | confirmed | may end anywhere | replaced |

Version 0.6.0 confirmed nothing, and lost notes confirm nothing either. Then only an overlap proves that a
segment is replaced. The calls block.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import pairwise

from rivven.log import partition_notes
from rivven.log.compaction import swap
from rivven.log.files import FileCache, Files
from rivven.log.partition_notes import PartitionNotes
from rivven.log.segment import Segment, segment_bases, segment_path
from rivven.log.segment_index import end_in_file
from rivven.log.segment_scan import BatchDamaged


def replaced_by_notes(names: list[str], notes: PartitionNotes) -> dict[int, str]:
    """Returns the base offsets of the segments within a confirmed reach, each with the reason."""
    bases = segment_bases(names)
    replaced: dict[int, str] = {}
    for base, end in sorted(notes.confirmed.items()):
        replaced |= _replaced_within(bases, base, end)
    return replaced


def find_replaced(
    files: Files, cache: FileCache, directory: str, names: list[str], notes: PartitionNotes
) -> dict[int, str]:
    """Like `replaced_by_notes`, but also reads the ends of segments to find overlaps. Raises OSError."""
    replaced = replaced_by_notes(names, notes)
    bases = [base for base in segment_bases(names) if base not in replaced]
    for base, following in pairwise(bases):
        may_cover_next = base not in replaced and notes.allows_gap_between(base, base, following + 1)
        if may_cover_next and (end := _segment_end_offset(files, cache, directory, base, notes)) > following:
            replaced |= _replaced_within(bases, base, notes.reaches.get(base, end))
    return dict(sorted(replaced.items()))


def _replaced_within(bases: list[int], base: int, end: int) -> dict[int, str]:
    reason = (
        f"compaction has replaced this segment by {base:020d}.log, so the directory mixes copies of"
        " different moments"
    )
    return dict.fromkeys(bases[bisect_right(bases, base) : bisect_left(bases, end)], reason)


def _segment_end_offset(
    files: Files, cache: FileCache, directory: str, base: int, notes: PartitionNotes
) -> int:
    """The offset after a segment's last batch, or its base offset if it is too damaged to tell."""
    segment = Segment(directory, base, files.size(segment_path(directory, base)))
    segment.skip_ranges(notes.holes_in(base, files.open(segment.data.path, "read")))
    try:
        return end_in_file(files, cache, segment)
    except BatchDamaged:
        return base
    finally:
        cache.drop(segment.data)


def remove_stray_empty(
    files: Files,
    cache: FileCache,
    directory: str,
    names: list[str],
    notes: PartitionNotes,
    log_end: int | None,
) -> None:
    """Removes the empty segment files that lie within the segment before them, or beyond a known `log_end`.

    They would hide records, or take appends at the wrong offsets. Keeps `names` up to date. Raises OSError.
    """
    noted = {log_end, *notes.reaches, *(part.segment for part in notes.lost_ranges)}
    before: int | None = None
    for base in segment_bases(names):
        path = segment_path(directory, base)
        if base not in noted and not files.size(path):
            beyond = log_end is not None and base > log_end
            if beyond or (
                before is not None and _segment_end_offset(files, cache, directory, before, notes) > base
            ):
                files.remove(path)
                files.sync_directory(directory)
                names.remove(path.rpartition("/")[2])
                continue
        before = base


def remove_outdated_swaps(files: Files, directory: str, names: list[str]) -> None:
    """Removes each `.swap` file whose offsets a later, wider rewrite covers. Finishing it would overwrite the
    later segment. Raises FormatTooNew and OSError.
    """
    ranges = {name: offsets for name in names if (offsets := swap.committed_range(name))}
    notes = partition_notes.load(files, directory) if ranges else None
    if notes is None:
        return
    for name, (base, end) in ranges.items():
        wider = [pair for pair in notes.confirmed.items() if pair != (base, end)]
        if any(first <= base and end <= last for first, last in wider):
            files.remove(f"{directory}/{name}")
