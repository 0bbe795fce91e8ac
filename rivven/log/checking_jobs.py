"""Checking a part of a segment's file against its checksums, as a job of a worker process."""

from __future__ import annotations

from rivven.log.files import Files, OsFiles
from rivven.log.scanning import BatchDamaged, Hole, scan


def check_part(
    path: str, position: int, end: int, sealed: bool, holes: tuple[Hole, ...], size: int, from_disk: bool
) -> tuple[int, str]:
    """See `check_batches`."""
    return check_batches(OsFiles(), path, position, end, sealed, holes, size, from_disk)


def check_batches(
    files: Files,
    path: str,
    position: int,
    end: int,
    sealed: bool,
    holes: tuple[Hole, ...],
    size: int,
    from_disk: bool,
) -> tuple[int, str]:
    """Check about `size` bytes of batches, at least one, from `position` on. Return where the next part
    begins, or the position and kind of the damage. `from_disk` bypasses the page cache. Raises OSError."""
    file = files.open(path, "read")
    if from_disk:
        file.forget_cached(position)
    until = position + size
    try:
        for at, _, stored in scan(file, position, end, sealed=sealed, holes=holes):
            position = at + len(stored)
            if position >= until:
                return position, ""
    except BatchDamaged as damage:
        return damage.position, damage.reason
    return end, ""
