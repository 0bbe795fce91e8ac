"""Records in a small file (`<journal>.end`) where the metadata journal ended at the last clean shutdown.

A crash may leave an incomplete write at the journal's end, which a start cuts off. But after a clean shutdown
nothing may be missing. Without this check the broker would trust a truncated journal, and delete the
partitions of the topics that are missing from it.

`LocalJournal` calls `record_end` when it closes. When it opens it calls `check`, and then `remove_end_file`,
so that the file does not exist while the journal is in use. The calls block.
"""

from __future__ import annotations

from rivven.log import framed_file
from rivven.log.files import Files
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.machine.journal import JournalCorrupt

SUFFIX = ".end"
_MAGIC, _VERSION, _END_BYTES = b"RVNE", 1, 8


def record_end(files: Files, path: str, end: int) -> None:
    """Remember durably that the journal at `path` has `end` bytes. Raises OSError."""
    framed_file.replace(files, path + SUFFIX, framed_file.encode(_MAGIC, _VERSION, end.to_bytes(_END_BYTES)))


def check(files: Files, path: str, size: int) -> None:
    """Compare the recorded end with the journal's size (0 if missing). Raises JournalCorrupt and OSError."""
    try:
        found = framed_file.read(files, path + SUFFIX, _MAGIC, _VERSION)
    except (FramedFileDamaged, FormatTooNew) as error:
        raise JournalCorrupt(
            f"{error}; remove that file to start without checking the journal's length"
        ) from None
    if found is None:
        return
    _, payload = found
    end = int.from_bytes(payload)
    if size < end:
        raise JournalCorrupt(
            f"{path}: has {size} bytes, but had {end} at the last shutdown;"
            f" if you have restored it from a backup, remove {path}{SUFFIX}"
        )


def remove_end_file(files: Files, path: str) -> None:
    """Durably removes the file with the journal's recorded end, before the journal changes and makes that
    outdated. Raises OSError.
    """
    if files.exists(path + SUFFIX):
        files.remove(path + SUFFIX)
        files.sync_directory(path.rpartition("/")[0] or ".")
