"""The last blocks of a disk, kept for what makes room on it.

Deleting topics or records, shorter retention and retention itself write before they free anything: a
checkpoint, the metadata, their audit lines, names. So a file holds blocks for twice the checkpoint and 1 MiB.
What finds no room gets some of them and goes on, piece by piece, as others may be filling the disk too. Until
the reserve is whole again no records are taken: they would eat what is meant for their own deletion.

Driver over the file seam, for any thread.
"""

from __future__ import annotations

import errno
import logging
import os
import posixpath
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeVar

from rivven.log.files import NO_SPACE, Buffer, File, Files, Lock, OpenMode

RESERVE_NAME: Final = "disk-reserve"
CHECKPOINTS: Final = 2
"""The new one is written while the old one is still there."""
BYTES_MIN: Final = 1 << 20

PIECE_BYTES: Final = 64 << 10
"""Given back beyond what is written: a file system needs blocks for names and maps, too."""

AHEAD_BYTES: Final = 512 << 10
"""Some 800 audit lines, or thousands of changes of the metadata."""

WITHOUT: Final = (".index", ".timeindex", ".snapshot", ".cleaned", ".swap")
"""Names of files that have to do without the reserve: they are made again from the records at any time."""

T = TypeVar("T")
_log = logging.getLogger("rivven.log")


class DiskReserve:
    """The reserve of the disk that `root` is on. `checkpoint`: the file there that decides about its size;
    `entropy(n)` gives n random bytes."""

    def __init__(self, files: Files, root: str, checkpoint: str, entropy: Callable[[int], bytes]) -> None:
        self._files = files
        self._root = root
        self._path = f"{root}/{RESERVE_NAME}"
        self._checkpoint = f"{root}/{checkpoint}"
        self._entropy = entropy
        self._lock = threading.Lock()
        self.full = False
        """The disk had no room, and there is not yet as much free again as the reserve has."""
        self.became_full: Callable[[], None] = lambda: None
        """Called on whatever thread notices, before the first block is lent."""
        self.was_used: Callable[[], None] = lambda: None
        """Called on whatever thread used it, with what is left of that free."""
        self.served: set[str] = set()
        """Directories of partitions whose records may use it too: audit lines."""

    @property
    def is_whole(self) -> bool:
        """Whether it is as large as it has to be now. Two calls of the system."""
        return self._size(self._path) >= self._wanted()

    def lend(self, path: str, needed: int) -> bool:
        """Free blocks for `needed` bytes at `path`; False when it is elsewhere or there are not so many."""
        if self._files.disk_of(path) != self._files.disk_of(self._root):
            return False
        with self._lock:
            self._notice()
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
        """The disk had no room for something that may not use the reserve."""
        with self._lock:
            self._notice()

    def refill(self) -> None:
        """Take what is missing, as far as there is room. Blocks for some milliseconds."""
        try:
            if not self.is_whole:
                with self._lock:
                    file = self._fill()
                file.sync()  # where blocks are only chosen then, this says whether there are any
            room = self._files.free_bytes(self._root)
        except OSError as error:
            if error.errno not in NO_SPACE:
                _log.error("%s cannot be kept: %s", self._path, error)
            self.notice()
            return
        with self._lock:
            if self.full and room >= BYTES_MIN and self.is_whole:
                self.full = False
                _log.warning("the disk of %s has room again", self._root)

    def _fill(self) -> File:
        file = self._files.open(self._path, "create")
        size, wanted = file.size(), self._wanted()
        while size < wanted:
            # Random, as a file system that compresses keeps no blocks for zeros.
            written = file.write((self._entropy(min(PIECE_BYTES, wanted - size)),), size)
            if written <= 0:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self._path)
            size += written
        return file

    def _notice(self) -> None:
        if not self.full:
            self.full = True
            _log.error("the disk of %s is full: no records are taken until there is room", self._root)
            self.became_full()

    def _wanted(self) -> int:
        """In whole pieces, so that it seldom changes."""
        return BYTES_MIN + (1 + CHECKPOINTS * self._size(self._checkpoint) // PIECE_BYTES) * PIECE_BYTES

    def _size(self, path: str) -> int:
        try:
            return self._files.size(path)
        except OSError:
            return 0

    def room_for(self, path: str, needed: int, step: Callable[[], T]) -> T:
        """Do a step that changes nothing when it fails, out of the reserve if need be. Raises OSError."""
        lent = False
        try:
            while True:
                try:
                    return step()
                except OSError as error:
                    if error.errno not in NO_SPACE or path.endswith(WITHOUT) or not self.lend(path, needed):
                        raise
                    lent = True
        finally:
            if lent:
                self.was_used()


class Ahead:
    """Blocks behind the end of a file that only grows. On a full disk it goes on without asking for any, as
    others who fill the disk may be faster to get those. Gone when the file is truncated."""

    def __init__(self) -> None:
        self._until = 0

    def keep(self, file: File, end: int) -> None:
        """The file ends here now."""
        if self._until - end < AHEAD_BYTES // 2 and file.allocate(end, AHEAD_BYTES):
            self._until = end + AHEAD_BYTES


class ReservedFiles:
    """The same `Files`, but what finds no room gets it from the reserve: names, and with `contents`, or in a
    partition that is served, what is written too."""

    def __init__(self, files: Files, reserve: DiskReserve, *, contents: bool = True) -> None:
        self._files = files
        self._reserve = reserve
        self._contents = contents

    def open(self, path: str, mode: OpenMode) -> File:
        file = self._reserve.room_for(path, 0, partial(self._files.open, path, mode))
        if mode == "read" or not (self._contents or posixpath.dirname(path) in self._reserve.served):
            return file
        return _ReservedFile(file, path, self._reserve)

    def list(self, directory: str) -> list[str]:
        return self._files.list(directory)

    def exists(self, path: str) -> bool:
        return self._files.exists(path)

    def size(self, path: str) -> int:
        return self._files.size(path)

    def make_directory(self, path: str) -> None:
        self._reserve.room_for(path, 0, partial(self._files.make_directory, path))

    def rename(self, source: str, target: str) -> None:
        self._reserve.room_for(target, 0, partial(self._files.rename, source, target))

    def remove(self, path: str) -> None:
        # File systems that copy on write need room to remove something.
        self._reserve.room_for(path, 0, partial(self._files.remove, path))

    def remove_directory(self, path: str) -> None:
        self._reserve.room_for(path, 0, partial(self._files.remove_directory, path))

    def sync_directory(self, path: str) -> None:
        self._files.sync_directory(path)

    def watch(self, path: str) -> None:
        self._files.watch(path)

    def sync_all(self, path: str) -> bool:
        return self._files.sync_all(path)

    def free_bytes(self, path: str) -> int:
        return self._files.free_bytes(path)

    def disk_of(self, path: str) -> int:
        return self._files.disk_of(path)

    def lock(self, path: str) -> Lock | None:
        return self._reserve.room_for(path, 0, partial(self._files.lock, path))


class _ReservedFile:
    __slots__ = ("_file", "_path", "_reserve")

    def __init__(self, file: File, path: str, reserve: DiskReserve) -> None:
        self._file = file
        self._path = path
        self._reserve = reserve

    def read(self, size: int, position: int) -> bytes:
        return self._file.read(size, position)

    def read_cached(self, size: int, position: int) -> memoryview | None:
        return self._file.read_cached(size, position)

    def write(self, buffers: Sequence[Buffer], position: int) -> int:
        size = sum(map(len, buffers))
        return self._reserve.room_for(self._path, size, partial(self._file.write, buffers, position))

    def truncate(self, size: int) -> None:
        self._reserve.room_for(self._path, 0, partial(self._file.truncate, size))

    def allocate(self, position: int, size: int) -> bool:
        return self._file.allocate(position, size)

    def sync(self) -> None:
        self._file.sync()

    def size(self) -> int:
        return self._file.size()

    def forget_cached(self, position: int) -> None:
        self._file.forget_cached(position)
