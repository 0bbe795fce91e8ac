"""Access to key files, which only their owner may read or write.

`KeyFileSystem` and `KeyFile` are a subset of the file system interface of the broker's log, so that tests
can simulate disk crashes for both. Positions are explicit, and every disk failure is an OSError.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple, Protocol

from rivven_keys.provider import KeyRefused
from rivven_shared.file_modes import WRITE, open_to_others
from rivven_shared.symlinks import real_path

Buffer = bytes | bytearray | memoryview
OpenMode = Literal["read", "write", "create", "new"]
"""How a file is opened.

`read` and `write` need an existing file, `create` makes it if it is missing, and `new` needs it not to exist.
"""

OPEN_FLAGS: Final = {
    "read": os.O_RDONLY,
    "write": os.O_RDWR,
    "create": os.O_RDWR | os.O_CREAT,
    "new": os.O_RDWR | os.O_CREAT | os.O_EXCL,
}

LOCK_SUFFIX: Final = ".lock"


class KeyFileRefused(KeyRefused):
    """A key file is damaged, unsupported or insecure. The message begins with its path."""


class FileStatus(NamedTuple):
    """What a name in a directory stands for. A symbolic link is not followed."""

    inode: int
    names: int
    """How many names (hard links) the file has."""
    is_symlink: bool


class KeyFile(Protocol):
    """An open file, closed with its last reference."""

    def read(self, size: int, position: int) -> bytes: ...
    def write(self, buffers: Sequence[Buffer], position: int) -> int: ...
    def truncate(self, size: int) -> None: ...
    def sync(self) -> None: ...
    def size(self) -> int: ...


class Lock(Protocol):
    """A lock held until `release` or the end of the process."""

    def release(self) -> None: ...


class KeyFileSystem(Protocol):
    """The operations on the paths of a file system."""

    def open(self, path: str, mode: OpenMode) -> KeyFile: ...
    def exists(self, path: str) -> bool: ...
    def status(self, path: str) -> FileStatus: ...
    def real_path(self, path: str) -> str: ...
    def make_directory(self, path: str) -> None: ...
    def link(self, source: str, target: str) -> None: ...
    def rename(self, source: str, target: str) -> None: ...
    def remove(self, path: str) -> None: ...
    def sync_directory(self, path: str) -> None: ...
    def lock(self, path: str) -> Lock | None: ...


def path_exists(path: str | os.PathLike[str]) -> bool:
    """Whether a name is there. False means that it is certainly absent; if that cannot be seen, this raises.

    Callers create, delete or skip things because of the answer. `os.path.exists` does not suit them, since it
    is also false in a folder that cannot be read, and after a disk error. Raises OSError.
    """
    try:
        os.lstat(path)
    except NotADirectoryError:
        return False
    except FileNotFoundError:
        _refuse_dangling_link_above(os.fspath(path))
        return False
    return True


def _refuse_dangling_link_above(path: str) -> None:
    """Raises OSError if `path` is missing only because a link on the way to it leads nowhere."""
    folder = os.path.dirname(path)
    while folder and not os.path.exists(folder):
        if os.path.islink(folder):
            # Not ENOENT, which callers take for "deleted meanwhile".
            raise OSError(
                errno.ENOLINK,
                "A symbolic link points to a missing folder, whose volume may not be mounted",
                folder,
            )
        folder = os.path.dirname(folder)


def file_status(path: str) -> FileStatus:
    """Raises OSError."""
    found = os.lstat(path)
    return FileStatus(found.st_ino, found.st_nlink, stat.S_ISLNK(found.st_mode))


def open_private(path: str, mode: OpenMode) -> int:
    """The descriptor of a file that no other user can read or write. Raises KeyFileRefused and OSError."""
    try:
        fd = os.open(path, OPEN_FLAGS[mode] | os.O_CLOEXEC, 0o600)
    except FileNotFoundError:
        real_path(path)  # For a link that leads nowhere, this raises an error that names its target.
        raise
    found = os.fstat(fd)
    if stat.S_ISREG(found.st_mode) and open_to_others(path, found):
        os.close(fd)
        raise KeyFileRefused(f"{path}: the key file is open to other users: chmod 600 {path}")
    return fd


def give_to_owner_of(path: str, model: str) -> None:
    """Gives a file that root has made to the owner of `model`, who must be able to use it at once, and after
    a crash. Nothing happens for other users, or if `model` is missing. Raises OSError.
    """
    if os.geteuid() != 0 or not path_exists(model) or not (owner := os.lstat(model)).st_uid:
        return
    # The owner of the directory can swap its entries for links, so only an open file is trusted.
    made = _Descriptor(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC))
    found = os.fstat(made.fd)
    if found.st_uid == 0 and stat.S_ISREG(found.st_mode) and found.st_nlink == 1:
        os.fchown(made.fd, owner.st_uid, owner.st_gid)
        made.sync()


def lock_private(path: str) -> Lock | None:
    """Takes the lock of a directory of key files, or of one key file as `<file>.lock`. Returns None if
    another process holds it. Raises KeyFileRefused and OSError.
    """
    check_directory_of(path)
    lock = _Descriptor(os.open(real_path(path), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    if path.endswith(LOCK_SUFFIX):
        give_to_owner_of(real_path(path), path.removesuffix(LOCK_SUFFIX))
    try:
        fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError, PermissionError:  # A network file system may report a held lock as EACCES.
        return None
    return lock


def check_directory_of(path: str) -> None:
    """Refuse a directory where others could put files of their own. Raises KeyFileRefused and OSError."""
    directory = os.path.dirname(path) or "."
    if open_to_others(directory, os.stat(directory), WRITE):
        raise KeyFileRefused(
            f"{directory}: other users can change this directory of key files: chmod 700 {directory}, or "
            "name a directory below it"
        )


class _Descriptor:
    """An open file or a lock. It is released on close, or at the latest with its last reference."""

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def release(self) -> None:
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1

    __del__ = release

    def read(self, size: int, position: int) -> bytes:
        return os.pread(self.fd, size, position)

    def write(self, buffers: Sequence[Buffer], position: int) -> int:
        return os.pwritev(self.fd, buffers, position)

    def truncate(self, size: int) -> None:
        os.ftruncate(self.fd, size)

    def sync(self) -> None:
        os.fsync(self.fd)

    def size(self) -> int:
        return os.fstat(self.fd).st_size


class PrivateFiles:
    """Implements `KeyFileSystem` with the operating system's calls."""

    def open(self, path: str, mode: OpenMode) -> KeyFile:
        return _Descriptor(open_private(path, mode))

    def exists(self, path: str) -> bool:
        return path_exists(path)

    def status(self, path: str) -> FileStatus:
        return file_status(path)

    def real_path(self, path: str) -> str:
        return real_path(path)

    def make_directory(self, path: str) -> None:
        os.mkdir(path, 0o700)

    def link(self, source: str, target: str) -> None:
        os.link(source, target)

    def rename(self, source: str, target: str) -> None:
        give_to_owner_of(source, target)
        os.replace(source, target)

    def remove(self, path: str) -> None:
        os.unlink(path)

    def sync_directory(self, path: str) -> None:
        _Descriptor(os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)).sync()

    def lock(self, path: str) -> Lock | None:
        return lock_private(path)
