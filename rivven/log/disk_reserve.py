"""Reserves the last blocks of a disk for the operations that free space on it.

Deleting topics or records, shortening retention and retention itself must write before they free anything: a
checkpoint, metadata, audit lines and directory entries. On a full disk they would all fail, and it would stay
full.

- `DiskReserve` keeps the file `disk-reserve`, of twice the checkpoint's size plus 1 MiB. To *lend* is to
  shorten that file, so that a write which found no room can be tried again. It lends in small steps, as other
  programs may be filling the disk too.
- `ReservedFiles` wraps the file system, and does this for each call that fails for lack of space.
- `Ahead` preallocates blocks for one append-only file.

Records are refused until the reserve is refilled, or they would use the space needed to delete them. All disk
access goes through `Files`. Any thread may call.
"""

from __future__ import annotations

import errno
import logging
import os
import posixpath
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from rivven.log.files import NO_SPACE, Buffer, File, Files, Lock, OpenMode, WrappedFile, WrappedFiles

RESERVE_NAME: Final = "disk-reserve"
CHECKPOINTS: Final = 2
"""The number of checkpoint files that the disk reserve has room for: a new one is written while the old one
still exists.
"""
BYTES_MIN: Final = 1 << 20

PIECE_BYTES: Final = 64 << 10
"""The reserve frees this much more than a write needs, because a file system also needs blocks for its own
metadata.
"""

AHEAD_BYTES: Final = 512 << 10
"""Bytes preallocated for an append-only file.

They hold about 800 audit lines, or thousands of metadata changes.
"""

REBUILDABLE_SUFFIXES: Final = (
    ".index",
    ".timeindex",
    ".txnindex",
    ".snapshot",
    ".cleaned",
    ".swap",
    "resume-point.tmp",
)
"""The suffixes of files that may not use the reserve, because they can be rebuilt from the records."""

_log = logging.getLogger("rivven.log")


class DiskReserve:
    """The reserve of the disk that `root` is on. Its size depends on the file `checkpoint`; `entropy(n)`
    gives n random bytes."""

    def __init__(self, files: Files, root: str, checkpoint: str, entropy: Callable[[int], bytes]) -> None:
        self._files = files
        self._root = root
        self._path = f"{root}/{RESERVE_NAME}"
        self._checkpoint = f"{root}/{checkpoint}"
        self._entropy = entropy
        self._lock = threading.Lock()
        self.full = False
        """True from when the disk ran full until the reserve is refilled and 1 MiB more is free."""
        self.became_full: Callable[[], None] = lambda: None
        """Called when the disk is found full, on that thread, before the reserve frees its first block."""
        self.was_used: Callable[[], None] = lambda: None
        """A callback that runs after a write has used the disk reserve, on that write's thread. It lets the
        reserve take back the blocks that the write did not need.
        """
        self.allowed_partitions: set[str] = set()
        """The directories of the partitions that hold the audit trail. Unlike other records, theirs may use
        the reserve.
        """

    @property
    def has_full_size(self) -> bool:
        """Whether the reserve has its required size. This takes two system calls."""
        return self._size(self._path) >= self._target_size()

    def lend(self, path: str, needed: int) -> bool:
        """Frees `needed` bytes of the disk reserve, so that a write to `path` can succeed. Returns False if
        the path is on another disk, or the reserve is too small.
        """
        if self._files.disk_of(path) != self._files.disk_of(self._root):
            return False
        with self._lock:
            self._mark_full()
            size = self._size(self._path)
            if not size or size < needed:
                return False
            try:
                self._files.open(self._path, "write").truncate(max(0, size - needed - PIECE_BYTES))
            except OSError as error:
                _log.error("%s cannot be used: %s", self._path, error)
                return False
            return True

    def notice(self) -> None:
        """Note that the disk is full, after a write that may not use the reserve has failed."""
        with self._lock:
            self._mark_full()

    def refill(self) -> None:
        """Grow the reserve to its size, as far as there is room. Blocks for a few milliseconds."""
        try:
            if not self.has_full_size:
                with self._lock:
                    file = self._fill()
                file.sync()  # some file systems allocate blocks, and so fail, only on sync
            room = self._files.free_bytes(self._root)
        except OSError as error:
            if error.errno not in NO_SPACE:
                _log.error("%s cannot be kept: %s", self._path, error)
            self.notice()
            return
        with self._lock:
            if self.full and room >= BYTES_MIN and self.has_full_size:
                self.full = False
                _log.warning("the disk of %s has room again", self._root)

    def _fill(self) -> File:
        file = self._files.open(self._path, "create")
        size, wanted = file.size(), self._target_size()
        while size < wanted:
            # The bytes are random, because a file system that compresses keeps no blocks for zeros.
            written = file.write((self._entropy(min(PIECE_BYTES, wanted - size)),), size)
            if written <= 0:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self._path)
            size += written
        return file

    def _mark_full(self) -> None:
        if not self.full:
            self.full = True
            _log.error("the disk of %s is full: no records are taken until there is room", self._root)
            self.became_full()

    def _target_size(self) -> int:
        """Returns the size that the disk reserve should have. It is rounded up, so that it seldom changes."""
        return BYTES_MIN + (1 + CHECKPOINTS * self._size(self._checkpoint) // PIECE_BYTES) * PIECE_BYTES

    def _size(self, path: str) -> int:
        try:
            return self._files.size(path)
        except OSError:
            return 0

    def retry_with_reserve[T](self, path: str, needed: int, step: Callable[[], T]) -> T:
        """Runs `step`, a file operation on `path`. While it fails for lack of space, `needed` bytes of the
        reserve are freed and it is tried again, unless the file can be rebuilt. A failed step must have
        changed nothing. Raises OSError.
        """
        lent = False
        try:
            while True:
                try:
                    return step()
                except OSError as error:
                    if (
                        error.errno not in NO_SPACE
                        or path.endswith(REBUILDABLE_SUFFIXES)
                        or not self.lend(path, needed)
                    ):
                        raise
                    lent = True
        finally:
            if lent:
                self.was_used()


class Ahead:
    """Blocks preallocated after the end of an append-only file. On a full disk the file then need not compete
    with other programs for free blocks. Truncating the file releases them."""

    def __init__(self) -> None:
        self._until = 0

    def keep(self, file: File, end: int) -> None:
        """Preallocates disk blocks beyond the file's new end, so that later appends succeed on a full
        disk."""
        if self._until - end < AHEAD_BYTES // 2 and file.allocate(end, AHEAD_BYTES):
            self._until = end + AHEAD_BYTES


class ReservedFiles(WrappedFiles):
    """Wraps `Files` so that creating, renaming and removing files use the disk reserve when the disk is full.
    Writes use it too if `contents` is set, or if they go to a partition of the audit trail.
    """

    def __init__(self, files: Files, reserve: DiskReserve, *, contents: bool = True) -> None:
        super().__init__(files)
        self._reserve = reserve
        self._contents = contents

    def open(self, path: str, mode: OpenMode) -> File:
        file = self._reserve.retry_with_reserve(path, 0, partial(self._files.open, path, mode))
        if mode == "read" or not (
            self._contents or posixpath.dirname(path) in self._reserve.allowed_partitions
        ):
            return file
        return _ReservedFile(file, path, self._reserve)

    def make_directory(self, path: str) -> None:
        self._reserve.retry_with_reserve(path, 0, partial(self._files.make_directory, path))

    def rename(self, source: str, target: str) -> None:
        self._reserve.retry_with_reserve(target, 0, partial(self._files.rename, source, target))

    def remove(self, path: str) -> None:
        # File systems that copy on write need room to remove something.
        self._reserve.retry_with_reserve(path, 0, partial(self._files.remove, path))

    def remove_directory(self, path: str) -> None:
        self._reserve.retry_with_reserve(path, 0, partial(self._files.remove_directory, path))

    def lock(self, path: str) -> Lock | None:
        return self._reserve.retry_with_reserve(path, 0, partial(self._files.lock, path))


class _ReservedFile(WrappedFile):
    __slots__ = ("_reserve",)

    def __init__(self, file: File, path: str, reserve: DiskReserve) -> None:
        super().__init__(file, path)
        self._reserve = reserve

    def write(self, buffers: Sequence[Buffer], position: int) -> int:
        size = sum(map(len, buffers))
        return self._reserve.retry_with_reserve(
            self._path, size, partial(self._file.write, buffers, position)
        )

    def truncate(self, size: int) -> None:
        self._reserve.retry_with_reserve(self._path, 0, partial(self._file.truncate, size))
