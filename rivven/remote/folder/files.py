"""The files of a backup folder, for the length of one call.

`log.files.Files` takes whole paths, and those lead to the disk beneath a volume once it is unmounted. Here
the folder is opened once, and every path is resolved from that descriptor, one name at a time and without
following links. So a call stays on the volume where it has found the marker, and inside the folder.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final, NamedTuple, Protocol

from rivven.log.files import File, OsFile
from rivven_keys.files import OPEN_FLAGS, OpenMode

_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_NO_DIRECTORY_SYNC: Final = (errno.EINVAL, errno.ENOTSUP)
"""How file systems answer that have no sync of directories, such as SMB and read-only images."""


class Entry(NamedTuple):
    is_directory: bool
    size: int
    modified_ms: int


class Space(NamedTuple):
    free_bytes: int
    total_bytes: int


class FolderFiles(Protocol):
    """The operations on paths within the folder, whose own path is empty. Every failure is an OSError."""

    def open(self, path: str, mode: OpenMode) -> File: ...

    def list(self, directory: str) -> list[str]: ...

    def describe(self, path: str) -> Entry: ...

    def make_directory(self, path: str) -> None: ...

    def rename(self, source: str, target: str) -> None: ...

    def remove(self, path: str) -> None: ...

    def remove_directory(self, path: str) -> None: ...

    def sync_directory(self, path: str) -> None: ...

    def locked(self, path: str, *, wait: bool) -> AbstractContextManager[bool]:
        """Holds the lock of a file, which is created if missing. Gives False if another holder has it."""

    def space(self) -> Space: ...


@contextmanager
def open_folder(path: str) -> Iterator[OsFolderFiles]:
    """Opens the directory at `path`, which may itself be reached through links. Raises OSError."""
    top = os.open(path, _DIRECTORY)
    try:
        yield OsFolderFiles(top)
    finally:
        os.close(top)


class OsFolderFiles:
    """Implements `FolderFiles` with system calls. Files are 0600 and directories 0700."""

    def __init__(self, top: int) -> None:
        self._top = top

    def open(self, path: str, mode: OpenMode) -> File:
        return OsFile(self._open_plain(path, mode))

    def list(self, directory: str) -> list[str]:
        with self._directory(directory) as opened:
            return os.listdir(opened)

    def describe(self, path: str) -> Entry:
        with self._parent(path) as (parent, name):
            found = os.stat(name, dir_fd=parent, follow_symlinks=False)
        if not (stat.S_ISDIR(found.st_mode) or stat.S_ISREG(found.st_mode)):
            raise _not_plain(path)
        return Entry(stat.S_ISDIR(found.st_mode), found.st_size, found.st_mtime_ns // 1_000_000)

    def make_directory(self, path: str) -> None:
        with self._parent(path) as (parent, name):
            os.mkdir(name, 0o700, dir_fd=parent)
        with self._directory(path) as made:
            self._give_to_owner(made)

    def rename(self, source: str, target: str) -> None:
        with self._parent(source) as (old, old_name), self._parent(target) as (new, new_name):
            os.replace(old_name, new_name, src_dir_fd=old, dst_dir_fd=new)

    def remove(self, path: str) -> None:
        with self._parent(path) as (parent, name):
            os.unlink(name, dir_fd=parent)

    def remove_directory(self, path: str) -> None:
        with self._parent(path) as (parent, name):
            os.rmdir(name, dir_fd=parent)

    def sync_directory(self, path: str) -> None:
        with self._directory(path) as opened:
            try:
                os.fsync(opened)
            except OSError as error:
                if error.errno not in _NO_DIRECTORY_SYNC:
                    raise

    @contextmanager
    def locked(self, path: str, *, wait: bool) -> Iterator[bool]:
        opened = self._open_plain(path, "create")
        try:
            yield _take_lock(opened, wait)
        finally:
            os.close(opened)

    def space(self) -> Space:
        found = os.fstatvfs(self._top)
        return Space(found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize)

    def _open_plain(self, path: str, mode: OpenMode) -> int:
        # Without O_NONBLOCK, a named pipe in the place of a file would block the call.
        flags = OPEN_FLAGS[mode] | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
        with self._parent(path) as (parent, name):
            opened = os.open(name, flags, 0o600, dir_fd=parent)
        try:
            if not stat.S_ISREG(os.fstat(opened).st_mode):
                raise _not_plain(path)
            if mode != "read":
                self._give_to_owner(opened)
        except OSError:
            os.close(opened)
            raise
        return opened

    def _give_to_owner(self, opened: int) -> None:
        """Gives what root has created, as in a restore, to the user who owns the folder."""
        if os.geteuid() != 0:
            return
        owner = os.fstat(self._top)
        found = os.fstat(opened)
        has_other_names = stat.S_ISREG(found.st_mode) and found.st_nlink > 1
        if found.st_uid != owner.st_uid and not has_other_names:
            os.fchown(opened, owner.st_uid, owner.st_gid)

    @contextmanager
    def _parent(self, path: str) -> Iterator[tuple[int, str]]:
        directory, _, name = path.rpartition("/")
        with self._directory(directory) as opened:
            try:
                yield opened, name
            except OSError as error:
                error.filename = path
                raise

    @contextmanager
    def _directory(self, path: str) -> Iterator[int]:
        opened = os.open(".", _DIRECTORY, dir_fd=self._top)
        try:
            for name in filter(None, path.split("/")):
                above = opened
                opened = os.open(name, _DIRECTORY | os.O_NOFOLLOW, dir_fd=above)
                os.close(above)
            yield opened
        finally:
            os.close(opened)


def _take_lock(opened: int, wait: bool) -> bool:
    try:
        fcntl.flock(opened, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
    except BlockingIOError:
        return False
    return True


def _not_plain(path: str) -> OSError:
    return OSError(errno.ELOOP, "it is no plain file, and links are not followed", path)
