"""Files that only their owner may read: written whole or not at all, never readable by others in between.

Order of a write: temporary file with mode 0600 in the same directory, content, fsync, rename, fsync of the
directory. A crash leaves the old file or the new one (and perhaps a stray temporary file, replaced later). It
must not be used for log data, which has its own interface with its own crash tests.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from pathlib import Path

from rivven_shared.file_modes import open_to_others
from rivven_shared.file_owners import keep_owner, why_failed
from rivven_shared.symlinks import file_to_replace

_READ_BYTES_MAX = 1 << 20
"""The read limit for keys, certificates and client files. Anything larger is the wrong file."""


class PrivateFileError(Exception):
    """A file or directory that cannot be used as it is; one line for the operator, with a hint."""


def write_private(path: Path, content: bytes, prepare: Callable[[int], None] | None = None) -> None:
    """Replace `path` by `content`, mode 0600, durably. `prepare` gets the new file first. Raises OSError.

    A symbolic link stays, and its target is replaced.
    """
    _replace(file_to_replace(path), content, prepare)


def _replace(path: Path, content: bytes, prepare: Callable[[int], None] | None) -> None:
    temporary = path.with_name(f".{path.name}.new")
    temporary.unlink(missing_ok=True)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_NOFOLLOW", 0)
    descriptor = os.open(temporary, flags, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as file:
            if prepare is not None:
                prepare(descriptor)
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, path)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise
    _sync_directory(path.parent)


def write_for_service(path: Path, content: bytes, *, public: bool = False, of_folder: bool = True) -> None:
    """As `write_private`, for a file that another user may have to read. It keeps its owner and its group.

    With `of_folder`, a new file of root's goes to the owner of its folder. Raises OSError.
    """
    path = file_to_replace(path)

    def prepare(new: int) -> None:
        old, mode = keep_owner(new, path), 0o644 if public else 0o600
        if old is None:
            if of_folder and os.geteuid() == 0 and (folder := path.parent.stat()).st_uid:
                os.fchown(new, folder.st_uid, folder.st_gid)
        elif not old.st_mode & stat.S_IRWXO and old.st_gid == os.fstat(new).st_gid:
            mode |= old.st_mode & stat.S_IRGRP
        os.fchmod(new, mode)

    _replace(path, content, prepare)


def read_bounded(path: Path) -> bytes | None:
    """Returns the content of a small file, or None if there is no such file. Raises PrivateFileError, also if
    the file is too large.
    """
    try:
        with path.open("rb") as file:
            content = file.read(_READ_BYTES_MAX + 1)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise PrivateFileError(f"{path}: {why_failed(error)}") from error
    if len(content) > _READ_BYTES_MAX:
        raise PrivateFileError(
            f"{path} is larger than {_READ_BYTES_MAX} bytes, so it is probably the wrong file"
        )
    return content


def read_private(path: Path) -> bytes | None:
    """As `read_bounded`, for secrets: also raises PrivateFileError when others may read the file."""
    content = read_bounded(path)
    if content is not None and open_to_others(path, path.stat()):
        raise PrivateFileError(f"{path} is open to other users: chmod 600 {path}")
    return content


def make_private_directory(path: Path) -> None:
    """Create `path` with mode 0700, or check that an existing one is ours and closed to others.

    Raises PrivateFileError.
    """
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        found = path.stat()
    except FileExistsError:
        raise PrivateFileError(f"{path} is not a directory") from None
    except OSError as error:
        raise PrivateFileError(f"{path}: {why_failed(error)}") from error
    if found.st_uid != os.geteuid():
        raise PrivateFileError(f"{path} belongs to another user (uid {found.st_uid})")
    if open_to_others(path, found):
        raise PrivateFileError(f"{path} is open to other users: chmod 700 {path}")
    if not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        raise PrivateFileError(f"{path} cannot be written: chmod 700 {path}")


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
