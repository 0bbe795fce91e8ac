"""Finds the directories to watch for a file: its own, and that of every link on the way to it.

Kubernetes replaces a mounted secret by swapping such a link. The calls here may hang on a network mount.
"""

from __future__ import annotations

import errno
import os
import re
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct

MOUNTS = Path("/proc/self/mountinfo")
"""The mount table, see proc(5). Reading it touches none of the mounts that it lists."""

MOUNTS_BYTES_MAX = 4 << 20
"""The size limit of the mount table, about 25,000 mounts. With more, all mounts count as unknown."""

LINKS_MAX = 40
"""Links followed for one name, as many as Linux follows."""

NOTIFYING = frozenset(
    {"bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "jfs", "overlay", "ramfs", "tmpfs", "xfs", "zfs"}
)
"""The file systems whose change events can be trusted: they answer at once, and only the local kernel changes
them. Network and user-space file systems (nfs, cifs, 9p, virtiofs, fuse) do neither.
"""


class WatchedDirectory(NamedTuple):
    """A directory without links in its path. The inode tells it from a later one of the same name."""

    path: str
    device: int
    inode: int


class DirectoriesToWatch(Struct, frozen=True):
    """The `directories` to watch, and whether their events report every change of the files (`notifies`)."""

    directories: frozenset[WatchedDirectory]
    notifies: bool


def directories_to_watch(paths: Iterable[Path]) -> DirectoriesToWatch:
    """Find the directories that now report changes of `paths`. This may block indefinitely."""
    try:
        finder = _Finder(_mounts())
        for path in paths:
            finder.add(os.path.join(os.getcwd(), path))
        return DirectoriesToWatch(frozenset(finder.directories.values()), finder.notifies)
    except OSError, ValueError:
        return DirectoriesToWatch(frozenset(), False)


class _Finder:
    def __init__(self, mounts: dict[str, str]) -> None:
        self._mounts = mounts
        self._real: dict[str, str] = {}  # cached by directory, since files often share one
        self.directories: dict[str, WatchedDirectory] = {}
        self.notifies = True

    def add(self, path: str) -> None:
        """Record the directories to watch for `path`. Raises OSError if one is missing or unreadable."""
        parent, name = os.path.split(path)
        if parent not in self._real:
            self._real[parent] = self._follow_links("/", parent)
        file = self._follow_links(self._real[parent], name)
        self._add_directory(os.path.dirname(file))
        try:
            status = os.stat(file)
        except FileNotFoundError:
            return  # its directory will report the change
        if stat.S_ISDIR(status.st_mode):
            self._add_directory(file)
            return
        # A file with another hard link, or a mounted file, can change without a directory event.
        self.notifies &= status.st_nlink == 1 and file not in self._mounts

    def _follow_links(self, start: str, path: str) -> str:
        """Resolve `path` from `start`, and record each directory that holds a link."""
        here, parts, links = start, path.split("/")[::-1], 0
        while parts:
            part = parts.pop()
            if part in ("", "."):
                continue
            if part == "..":
                here = os.path.dirname(here)
                continue
            target = _link_target(os.path.join(here, part))
            if target is None:
                here = os.path.join(here, part)
                continue
            links += 1
            if links > LINKS_MAX:
                raise OSError(f"a path has too many links to watch: more than {LINKS_MAX} symbolic links")
            self._add_directory(here)
            here = "/" if target.startswith("/") else here
            parts += target.split("/")[::-1]
        return here

    def _add_directory(self, path: str) -> None:
        if path in self.directories:
            return
        status = os.stat(path)
        path.encode()  # raises ValueError for a name that is not text and cannot be watched
        if not os.access(path, os.R_OK, effective_ids=True):
            raise OSError(f"the directory {path} cannot be read, so it cannot be watched")
        self.directories[path] = WatchedDirectory(path, status.st_dev, status.st_ino)
        self.notifies &= self._mounts[self._mount_point(path)] in NOTIFYING

    def _mount_point(self, path: str) -> str:
        while path not in self._mounts:
            if path == "/":
                raise OSError(f"{MOUNTS} does not list the mount of a directory that should be watched")
            path = os.path.dirname(path)
        return path


def _link_target(path: str) -> str | None:
    """The target of a link, or None if the path is missing or not a link."""
    try:
        return os.readlink(path)
    except FileNotFoundError:
        return None
    except OSError as error:
        if error.errno == errno.EINVAL:
            return None
        raise


def _mounts() -> dict[str, str]:
    """Map mount points to file system types. Of several mounts at one point, the last hides the others."""
    with MOUNTS.open("rb") as file:
        content = file.read(MOUNTS_BYTES_MAX + 1)
    if len(content) > MOUNTS_BYTES_MAX:
        raise OSError(f"{MOUNTS} lists too many mounts: it is larger than {MOUNTS_BYTES_MAX} bytes")
    found = {}
    for line in content.splitlines():
        mount, _, kind = line.partition(b" - ")
        point = re.sub(rb"\\([0-7]{3})", lambda code: bytes([int(code[1], 8) & 0xFF]), mount.split()[4])
        found[os.fsdecode(point)] = os.fsdecode(kind.split()[0])
    return found
