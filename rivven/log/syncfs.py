"""Linux' syncfs(2), which Python does not offer: one call syncs a whole file system.

syncfs is used only where it really syncs and reports a failed write-back: on Linux 5.8 and later, on known
file systems. FUSE returns at once and syncs nothing, and an overlay does not report what its upper layer
lost. There, as on unknown file systems, the caller syncs file by file.
"""

from __future__ import annotations

import ctypes
import os
import platform
import re
import sys
from collections.abc import Callable

_REPORTS_ERRORS_FROM = (5, 8)

_RELIABLE = frozenset({0xEF53, 0x58465342, 0x9123683E, 0xF2F52010})
"""The file systems whose syncfs is trusted, by their magic numbers in statfs(2): ext2 to ext4, XFS, btrfs and
F2FS.
"""

_STATFS_BYTES = 256
"""The buffer is larger than struct statfs on any architecture. Its first word is the magic number."""


def load_syncfs() -> Callable[[int], bool] | None:
    """Return a function that syncs a descriptor's file system, or None where syncfs is never reliable.

    The function does nothing and returns False on a file system that cannot be trusted. It raises OSError.
    It examines each descriptor once, so the descriptors must stay open.
    """
    if sys.platform != "linux":
        return None
    version = re.match(r"(\d+)\.(\d+)", platform.release())
    if version is None or (int(version[1]), int(version[2])) < _REPORTS_ERRORS_FROM:
        return None
    library = ctypes.CDLL(None, use_errno=True)
    if not hasattr(library, "syncfs") or not hasattr(library, "fstatfs"):
        return None

    reliable: dict[int, bool] = {}

    def syncfs(fd: int) -> bool:
        if fd not in reliable:
            found = ctypes.create_string_buffer(_STATFS_BYTES)
            _check(library.fstatfs(fd, found))
            reliable[fd] = ctypes.c_ulong.from_buffer(found).value & 0xFFFFFFFF in _RELIABLE
        if reliable[fd]:
            _check(library.syncfs(fd))
        return reliable[fd]

    return syncfs


def _check(result: int) -> None:
    if result != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
