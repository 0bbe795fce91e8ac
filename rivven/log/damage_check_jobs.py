"""Checking a part of a segment's file for damage, as a job of a worker process."""

from __future__ import annotations

from typing import Any

from rivven.log import partition_notes
from rivven.log.batch_order import EpochCheck, Fault, Stray, offset_fault
from rivven.log.byte_source import FileSource
from rivven.log.epochs import decode_epochs
from rivven.log.files import Files, OsFiles
from rivven.log.scanning import BatchDamaged, Hole, scan

Order = tuple[int, int, bytes, bytes]
"""What a job needs to check a segment's offsets and epochs: the offsets at which it begins and ends, and its
log's encoded `partition-notes` and leader epochs.
"""
Progress = tuple[int, int, Stray | None]
"""How far the check of a segment has come: the next file position, the offset that is expected there, and a
leader epoch that the next batch must confirm.
"""


def check_part(*args: Any) -> tuple[Progress, Fault | None]:
    """The worker job that checks a part of a segment's file for damage, with `check_batches`."""
    return check_batches(OsFiles(), *args)


def check_batches(
    files: Files,
    path: str,
    progress: Progress,
    end: int,
    sealed: bool,
    holes: tuple[Hole, ...],
    order: Order,
    size: int,
    from_disk: bool,
) -> tuple[Progress, Fault | None]:
    """Check about `size` bytes of batches, at least one. Return where the next part begins, and the first
    damage. `from_disk` bypasses the page cache. Raises OSError."""
    position, expected, stray = progress
    base, limit, encoded_notes, encoded_epochs = order
    notes = partition_notes.decode(path, encoded_notes)
    epochs = EpochCheck(decode_epochs(encoded_epochs), notes.log_start_offset, stray)
    file = files.open(path, "read")
    if from_disk:
        file.forget_cached(position)
    try:
        for at, header, stored in scan(FileSource(file), position, end, sealed=sealed, holes=holes):
            if reason := offset_fault(notes, base, expected, limit, header):
                raise BatchDamaged(at, reason)
            if fault := epochs.see(base, at, header, sealed):
                return progress, fault
            expected = header.last_offset + 1
            if at + len(stored) >= position + size:
                return (at + len(stored), expected, epochs.stray), None
    except BatchDamaged as damage:
        return progress, (base, damage.position, damage.reason)
    return (end, expected, epochs.stray), None
