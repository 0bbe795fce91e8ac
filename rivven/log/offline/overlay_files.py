"""Keeps changes to files in memory, so that a tool can see their result without making them.

A command's dry run uses `DryRun.view` in place of the real file system. The offline tools use drafts to see
segments as a replay of the write-ahead log would leave them.

A *draft* is a changed file: its *source* on the disk, if it has one, together with the pages that were
written over it. The disk is opened only for reading. The calls block.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum
from posixpath import abspath, split

from rivven.log.files import Buffer, File, Files, OpenMode, WrappedFiles, read_and_copy
from rivven.log.wal_format import PAGE_BYTES
from rivven_keys.files import FileStatus


@dataclass(slots=True)
class Draft:
    """A file with changes that exist only in memory."""

    source: str | None
    """The path of the file on the disk. None for a new file."""
    kept: int = sys.maxsize
    """How many bytes of the file on the disk still count. A truncation of the draft lowers it."""
    pages: dict[int, bytearray] = field(default_factory=dict)
    """The changed pages by their numbers."""
    end: int = 0
    """The size that writes and truncations have given the in-memory file. Unchanged bytes on the disk may
    reach further.
    """


class DraftFile:
    """An open file whose writes stay in memory, on top of the bytes on the disk. Implements `File`. Raises
    OSError if the file on the disk cannot be read.
    """

    def __init__(self, files: Files, draft: Draft) -> None:
        self._source = None if draft.source is None else files.open(draft.source, "read")
        self._draft = draft

    def size(self) -> int:
        stored = 0 if self._source is None else min(self._source.size(), self._draft.kept)
        return max(stored, self._draft.end)

    def read(self, size: int, position: int) -> bytes:
        stored = self._read_from_disk(size, position)
        if position >= self._draft.end:
            return stored
        content = bytearray(stored.ljust(min(size, self._draft.end - position), b"\0"))
        for number, in_page, in_content in _pages_of(position, len(content)):
            if (page := self._draft.pages.get(number)) is not None:
                content[in_content] = page[in_page]
        return bytes(content)

    def read_into(self, buffer: memoryview, position: int) -> int:
        return read_and_copy(self, buffer, position)

    def read_cached(self, size: int, position: int) -> memoryview | None:
        return None

    def write(self, buffers: Sequence[Buffer], position: int) -> int:
        content, pages = b"".join(buffers), self._draft.pages
        for number, in_page, in_content in _pages_of(position, len(content)):
            if number not in pages:
                stored = self._read_from_disk(PAGE_BYTES, number * PAGE_BYTES)
                pages[number] = bytearray(stored.ljust(PAGE_BYTES, b"\0"))
            pages[number][in_page] = content[in_content]
        self._draft.end = max(self._draft.end, position + len(content))
        return len(content)

    def truncate(self, size: int) -> None:
        draft = self._draft
        draft.kept = min(draft.kept, size)
        draft.end = size
        for number, page in draft.pages.items():
            staying = max(0, size - number * PAGE_BYTES)
            page[:] = page[:staying].ljust(PAGE_BYTES, b"\0")

    def allocate(self, position: int, size: int) -> bool:
        return False

    def sync(self) -> None:
        """Does nothing, because the writes stay in memory."""

    def forget_cached(self, position: int) -> None:
        if self._source is not None:
            self._source.forget_cached(position)

    def _read_from_disk(self, size: int, position: int) -> bytes:
        if self._source is None or position >= self._draft.kept:
            return b""
        return self._source.read(min(size, self._draft.kept - position), position)


class _Name(Enum):
    """What a dry run has done to a path that is no file any more, or never was one."""

    NEW_DIRECTORY = "new directory"
    REMOVED = "removed"


class DryRun:
    """What a dry run would have done to the disk. All its views show the same changes."""

    def __init__(self) -> None:
        self._changes: dict[str, Draft | _Name] = {}

    def view(self, files: Files) -> Files:
        """Returns `files` with every change kept in memory. Directories cannot be renamed in it.

        The times of files are those of the disk. Locks are real, so that no broker starts meanwhile.
        """
        return _DraftFiles(files, self._changes)


class _DraftFiles(WrappedFiles):
    def __init__(self, files: Files, changes: dict[str, Draft | _Name]) -> None:
        super().__init__(files)
        self._changes = changes
        """What a dry run has done to each absolute path. Any other path is as the disk has it."""

    def open(self, path: str, mode: OpenMode) -> File:
        if mode in ("create", "new") and not self.exists(path):
            self._changes[abspath(path)] = Draft(None)
        elif mode == "new":
            raise _error(errno.EEXIST, path)
        return DraftFile(self._files, self._draft(path))

    def list(self, directory: str) -> list[str]:
        directory = abspath(directory)
        is_new = self._changes.get(directory) is _Name.NEW_DIRECTORY
        names = set() if is_new else set(self._files.list(directory))
        for path, change in self._changes.copy().items():  # Another thread may add one.
            parent, name = split(path)
            if parent != directory:
                continue
            if change is _Name.REMOVED:
                names.discard(name)
            else:
                names.add(name)
        return sorted(names)

    def exists(self, path: str) -> bool:
        change = self._changes.get(abspath(path))
        return self._files.exists(path) if change is None else change is not _Name.REMOVED

    def status(self, path: str) -> FileStatus:
        change = self._changes.get(abspath(path))
        if change is _Name.REMOVED:
            raise _error(errno.ENOENT, path)
        # A view has no links: each name that it writes or removes stands for a file of its own.
        return FileStatus(self._files.status(path).inode if change is None else id(change), 1, False)

    def real_path(self, path: str) -> str:
        self._files.real_path(path)  # This refuses the links that the real run would refuse.
        return path

    def size(self, path: str) -> int:
        if abspath(path) not in self._changes:
            return self._files.size(path)
        return self.open(path, "read").size()

    def set_modified_ms(self, path: str, time_ms: int) -> None:
        """Does nothing, because drafts have no times."""

    def make_directory(self, path: str) -> None:
        if self.exists(path):
            raise _error(errno.EEXIST, path)
        self._changes[abspath(path)] = _Name.NEW_DIRECTORY

    def link(self, source: str, target: str) -> None:
        self._changes[abspath(target)] = self._draft(source)

    def rename(self, source: str, target: str) -> None:
        draft = self._draft(source)
        self._changes[abspath(source)] = _Name.REMOVED
        self._changes[abspath(target)] = draft

    def remove(self, path: str) -> None:
        if not self.exists(path):
            raise _error(errno.ENOENT, path)
        self._changes[abspath(path)] = _Name.REMOVED

    def remove_directory(self, path: str) -> None:
        self.remove(path)

    def sync_directory(self, path: str) -> None:
        """Does nothing, because the names stay in memory."""

    def _draft(self, path: str) -> Draft:
        if not self.exists(path):
            raise _error(errno.ENOENT, path)
        draft = self._changes.setdefault(abspath(path), Draft(path))
        if not isinstance(draft, Draft):
            raise _error(errno.EISDIR, path)
        return draft


def _error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), path)


def _pages_of(position: int, size: int) -> Iterator[tuple[int, slice, slice]]:
    """Each page that a range touches: its number, and the common part in the page and in the range."""
    for first in range(position - position % PAGE_BYTES, position + size, PAGE_BYTES):
        start, end = max(first, position), min(first + PAGE_BYTES, position + size)
        yield first // PAGE_BYTES, slice(start - first, end - first), slice(start - position, end - position)
