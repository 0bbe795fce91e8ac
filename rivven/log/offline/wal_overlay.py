"""Shows a data directory as it will be once its write-ahead log is replayed, without changing a file.

After a power failure the segments may lack acknowledged records that only the write-ahead log has. The
offline tools read through this view, so they neither miss those records nor report false damage. Memory holds
only the pages that a replay would change. The calls block.

Terms
-----
- The changes stay in memory (`overlay_files`).
- `durable-ends` is the file that records up to which offset each partition was synced.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from posixpath import basename, normpath

from rivven.log.checkpoint import ENDS_NAME, load_or_create_ends
from rivven.log.files import File, Files, OpenMode, WrappedFiles
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.log.identity import LOCK_NAME
from rivven.log.offline.overlay_files import Draft, DraftFile
from rivven.log.wal_format import segment_of
from rivven.log.wal_inspection import WalInspection, exists_or_is_required, inspect_wal
from rivven.log.wal_segment_check import entries_in


class ReplayedFiles(WrappedFiles):
    """A view of the data directory `root` as it would be after a replay of its write-ahead log.

    No broker may be using the directory. Raises FormatTooNew and OSError.
    """

    def __init__(self, files: Files, root: str) -> None:
        super().__init__(files)
        self.root = root
        self._drafts: dict[str, Draft] = {}
        self._lacking: Counter[str] = Counter()
        self.exact: set[bytes] = set()
        """The partitions that have an entry in the write-ahead log after all its damage, so that their log
        ends are known.
        """
        self.wal = inspect_wal(files, root)
        """The survey of the write-ahead log. None if the directory has none and needs none."""
        if self.wal is not None:
            self._replay(self.wal)

    def wal_only_bytes(self, path: str) -> int:
        """How many bytes of a segment only the write-ahead log has."""
        return self._lacking[normpath(path)]

    def open(self, path: str, mode: OpenMode) -> File:
        """Open a file of the view. Writes to it stay in memory, and never reach the disk."""
        return DraftFile(self._files, self._drafts.setdefault(normpath(path), Draft(path)))

    def size(self, path: str) -> int:
        return self.open(path, "read").size()

    def _replay(self, wal: WalInspection) -> None:
        ends: dict[bytes, int] = {}
        for entry in entries_in(self._files, wal.frames):
            ends[entry.name] = entry.end_offset
            path = segment_of(f"{self.root}/partitions", entry)
            with suppress(FileNotFoundError):  # A replay creates no file.
                file = self.open(path, "write")
                if file.read(len(entry.stored), entry.position) != entry.stored:
                    self._lacking[normpath(path)] += file.write((entry.stored,), entry.position)
        if wal.frames_lost:
            self.exact = {entry.name for entry in entries_in(self._files, wal.frames_after_damage())}
        if self.exists(path := f"{self.root}/{ENDS_NAME}"):
            with suppress(FramedFileDamaged, FormatTooNew):  # The tools report these when they read it.
                # A replay also records the new ends. This opens the file through the view, so only in memory.
                save_ends = load_or_create_ends(self, path, ()).raise_offsets(ends)
                save_ends()


def replayed_view(files: Files, directory: str) -> ReplayedFiles | None:
    """Returns a view of the files in which a partition's directory appears as after a replay of the
    write-ahead log. It is None for a copied partition, and while a broker runs, whose segments lack nothing.
    Raises FormatTooNew and OSError.
    """
    root = normpath(f"{directory}/../..")
    if basename(normpath(f"{directory}/..")) != "partitions" or not exists_or_is_required(files, root):
        return None
    try:
        lock = files.lock(f"{root}/{LOCK_NAME}")
    except OSError:  # A snapshot may be mounted read-only.
        return ReplayedFiles(files, root)
    if lock is None:
        return None
    try:
        return ReplayedFiles(files, root)
    finally:
        lock.release()
