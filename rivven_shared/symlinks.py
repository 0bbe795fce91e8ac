"""Finds the file that a write must replace, when its path may be a link.

A rename replaces a name. Over a symbolic link it would put a new file in the link's place, and leave the old
content at the link's target. So a writer first asks for the real file, and works in that file's folder.

A link is followed only if it cannot send our write anywhere that its maker could not write:
- it belongs to us or to root, or lies in a folder that nobody else can change; or
- its owner also owns the folder of the real file.
"""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path

from rivven_shared.file_modes import WRITE, is_in_mounted_secret, open_to_others
from rivven_shared.file_owners import user_name

_CHAIN_LINKS = 40
"""Linux gives up on a chain of this many links."""


class DanglingLink(OSError):
    """A symbolic link leads to no file. Its errno is not ENOENT, which callers take for "not there"."""

    def __init__(self, path: str, target: str) -> None:
        words = f"the symbolic link points to {target}, which is missing: mount its volume, or fix the link"
        super().__init__(errno.ENOLINK, words, path)
        self.target = target


def real_path(path: str, *, may_create: bool = False) -> str:
    """Returns the file that the symbolic link `path` leads to, or `path` itself if it is no link.

    A missing target may be on a volume that is not mounted, so it raises DanglingLink. `may_create` accepts
    one whose folder exists. Raises OSError, also for a link that must not be followed.
    """
    real, other_users = path, set()
    for _ in range(_CHAIN_LINKS):
        try:
            found = os.lstat(real)
        except FileNotFoundError, NotADirectoryError:
            if real != path and not (may_create and os.path.isdir(os.path.dirname(real))):
                raise DanglingLink(path, real) from None
            break
        if not stat.S_ISLNK(found.st_mode):
            break
        if not _is_trusted(real, found):
            other_users.add(found.st_uid)
        folder, name = os.path.split(os.path.join(os.path.dirname(real), os.readlink(real)))
        real = os.path.join(os.path.realpath(folder), name)
    else:
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
    if real != path:
        _check_target(path, real, other_users)
    return real


def file_to_replace(path: Path, *, may_create: bool = False) -> Path:
    """As `real_path`, for a user's file. It warns if hard links will keep the old content.

    They are not updated, because they may be a backup of what is being replaced. Raises OSError.
    """
    real = Path(real_path(str(path), may_create=may_create))
    if real.is_file() and real.stat().st_nlink > 1:
        warn_of_other_names(str(real))
    return real


def warn_of_other_names(path: str) -> None:
    import logging  # Most commands start without it.

    logging.getLogger("rivven").warning(
        "%s had other names (hard links), which keep its old content: replace or remove them yourself", path
    )


def _is_trusted(link: str, found: os.stat_result) -> bool:
    """Whether only we or root can have put the link there."""
    ours = (0, os.geteuid())
    if found.st_uid in ours:
        return True
    folder = os.path.dirname(link) or "."
    status = os.stat(folder)
    return status.st_uid in ours and not open_to_others(folder, status, WRITE)


def _check_target(path: str, real: str, other_users: set[int]) -> None:
    """`other_users` are the other users who may have chosen where `path` leads."""
    if others := other_users - {os.stat(os.path.dirname(real)).st_uid}:
        words = f"a symbolic link of the user {user_name(min(others))} leads to {real}"
        raise PermissionError(
            errno.EPERM, f"{words}, in a folder of another user, so it is not followed", path
        )
    if is_in_mounted_secret(Path(real)):
        words = "the file belongs to a Kubernetes Secret or ConfigMap, which cannot be changed from here"
        raise PermissionError(errno.EPERM, f"{words}: keep it on a writable volume", path)
