"""Shows a data directory as it will be once its write-ahead log is replayed, without changing a file.

After a power failure the segments may lack acknowledged records that only the write-ahead log has. The
offline tools read through this view, so they neither miss those records nor report false damage. Memory holds
only the pages that a replay would change. The calls block.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from posixpath import basename, normpath

from rivven.log.checkpoint import ENDS_NAME, load_or_begin
from rivven.log.files import Buffer, File, Files, OpenMode, WrappedFile, WrappedFiles
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.log.identity import LOCK_NAME
from rivven.log.wal_format import PAGE_BYTES, segment_of
from rivven.log.wal_survey import WalSurvey, is_there_or_asked_for, survey
from rivven.log.wal_targets import entries_in


class ReplayedFiles(WrappedFiles):
    """A view of the data directory `root` as it would be after a replay of its write-ahead log.

    No broker may be using the directory. Raises FormatTooNew and OSError.
    """

    def __init__(self, files: Files, root: str) -> None:
        super().__init__(files)
        self.root = root
        self._drafts: dict[str, _Unwritten] = {}
        self._lacking: Counter[str] = Counter()
        self.exact: set[bytes] = set()
        """The partitions that have an entry in the write-ahead log after all its damage, so that their log
        ends are known.
        """
        self.wal = survey(files, root)
        """The survey of the write-ahead log. None if the directory has none and needs none."""
        if self.wal is not None:
            self._replay(self.wal)

    def lacking_bytes(self, path: str) -> int:
        """How many bytes of a segment only the write-ahead log has."""
        return self._lacking[normpath(path)]

    def open(self, path: str, mode: OpenMode) -> File:
        """Open a file of the view. Writes to it stay in memory, and never reach the disk."""
        draft = self._drafts.setdefault(normpath(path), _Unwritten())
        return _DraftFile(self._files.open(path, "read"), path, draft)

    def size(self, path: str) -> int:
        return self.open(path, "read").size()

    def _replay(self, wal: WalSurvey) -> None:
        ends: dict[bytes, int] = {}
        for entry in entries_in(self._files, wal.frames):
            ends[entry.name] = entry.end_offset
            path = segment_of(f"{self.root}/partitions", entry)
            with suppress(FileNotFoundError):  # A replay creates no file.
                file = self.open(path, "write")
                if file.read(len(entry.stored), entry.position) != entry.stored:
                    self._lacking[normpath(path)] += file.write((entry.stored,), entry.position)
        if wal.frames_lost:
            self.exact = {entry.name for entry in entries_in(self._files, wal.after_damage())}
        if self.exists(path := f"{self.root}/{ENDS_NAME}"):
            with suppress(FramedFileDamaged, FormatTooNew):  # The tools report these when they read it.
                load_or_begin(self, path, ()).raise_to(ends)()


def replayed_around(files: Files, directory: str) -> ReplayedFiles | None:
    """Returns a view of the files in which a partition's directory appears as after a replay of the
    write-ahead log. It is None for a copied partition, and while a broker runs, whose segments lack nothing.
    Raises FormatTooNew and OSError.
    """
    root = normpath(f"{directory}/../..")
    if basename(normpath(f"{directory}/..")) != "partitions" or not is_there_or_asked_for(files, root):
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


@dataclass(slots=True)
class _Unwritten:
    """The changed pages of a file by their numbers, and the end of the furthest write."""

    pages: dict[int, bytearray] = field(default_factory=dict)
    end: int = 0


class _DraftFile(WrappedFile):
    __slots__ = ("_draft",)

    def __init__(self, file: File, path: str, draft: _Unwritten) -> None:
        super().__init__(file, path)
        self._draft = draft

    def size(self) -> int:
        return max(self._file.size(), self._draft.end)

    def read(self, size: int, position: int) -> bytes:
        stored = self._file.read(size, position)
        if position >= self._draft.end:
            return stored
        content = bytearray(stored.ljust(min(size, self._draft.end - position), b"\0"))
        for number, in_page, in_content in _pages_of(position, len(content)):
            if (page := self._draft.pages.get(number)) is not None:
                content[in_content] = page[in_page]
        return bytes(content)

    def write(self, buffers: Sequence[Buffer], position: int) -> int:
        content, pages = b"".join(buffers), self._draft.pages
        for number, in_page, in_content in _pages_of(position, len(content)):
            if number not in pages:
                stored = self._file.read(PAGE_BYTES, number * PAGE_BYTES)
                pages[number] = bytearray(stored.ljust(PAGE_BYTES, b"\0"))
            pages[number][in_page] = content[in_content]
        self._draft.end = max(self._draft.end, position + len(content))
        return len(content)

    def sync(self) -> None:
        """Does nothing, because this view of the file keeps its writes in memory."""


def _pages_of(position: int, size: int) -> Iterator[tuple[int, slice, slice]]:
    """Each page that a range touches: its number, and the common part in the page and in the range."""
    for first in range(position - position % PAGE_BYTES, position + size, PAGE_BYTES):
        start, end = max(first, position), min(first + PAGE_BYTES, position + size)
        yield first // PAGE_BYTES, slice(start - first, end - first), slice(start - position, end - position)
