"""Reads and atomically replaces small framed key files. A damaged file is refused and reported by name.

A write syncs a temporary file, renames it and syncs the directory, so a crash leaves the old file or the new
one. Content to be erased is overwritten afterwards, which helps only if the file system writes in place. This
module must not interpret the content.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from struct import Struct
from typing import Final

from rivven_keys import framed_file
from rivven_keys.files import KeyFile, KeyFileSystem
from rivven_keys.files import KeyFileRefused as KeyFileRefused
from rivven_keys.provider import ProviderUnavailable
from rivven_shared.owners import why_failed

VERSION: Final = 1
"""The format version in the frame of every key file."""

KEY_FILE_BYTES_MAX: Final = 4 << 20
"""The size limit of a key file. A keyring of ten thousand key encryption keys takes a quarter of it."""

_FOR_EVER: Final = frozenset({errno.EACCES, errno.EPERM, errno.ENOTDIR, errno.EISDIR, errno.ELOOP})
_head = Struct(">4sH")


def read(files: KeyFileSystem, path: str, magic: bytes, what: str) -> tuple[int, bytes] | None:
    """Returns a key file's (flags, payload), or None if the file is missing.

    Raises KeyFileRefused if it is empty, damaged, of an older or newer format, or not permitted, and
    ProviderUnavailable when the disk fails.
    """
    with disk_failures(path):
        if not files.exists(path):
            return None
        file = files.open(path, "read")
        size = file.size()
        content = file.read(size, 0) if size <= KEY_FILE_BYTES_MAX else b""
    if size > KEY_FILE_BYTES_MAX:
        raise KeyFileRefused(f"{path}: the file has {size} bytes, which is too large for a {what}")
    if not content:
        raise KeyFileRefused(f"{path}: the file is empty; restore this {what} from a backup")
    if len(content) < _head.size or content[:4] != magic:  # The error omits the bytes, which may be a key.
        raise KeyFileRefused(f"{path}: the file is no {what}, or has a format older than this version reads")
    version = _head.unpack_from(content)[1]
    if version < VERSION:
        raise KeyFileRefused(f"{path}: {what} of format {version}, which this version does not read")
    try:
        return framed_file.decode(path, content, magic, VERSION)
    except (framed_file.FramedFileDamaged, framed_file.FormatTooNew) as error:
        raise KeyFileRefused(str(error)) from None


def replace(
    files: KeyFileSystem,
    path: str,
    magic: bytes,
    payload: bytes | bytearray,
    flags: int = 0,
    *,
    erase: bool = False,
) -> None:
    """Put a key file in place durably; `erase` overwrites what it held before. Raises KeyProviderError."""
    with disk_failures(path):
        old = files.open(path, "write") if erase and files.exists(path) else None
        framed_file.replace(files, path, framed_file.encode(magic, VERSION, payload, flags))
        _overwrite(old)


def replace_plain(files: KeyFileSystem, path: str, content: bytes) -> None:
    """Like `replace`, but without a frame, for files that other programs read too.

    Raises KeyProviderError.
    """
    with disk_failures(path):
        framed_file.replace(files, path, content)


def remove(files: KeyFileSystem, path: str) -> None:
    """Remove a key file durably, then overwrite what it held; nothing happens when there is none.

    Raises KeyProviderError.
    """
    with disk_failures(path):
        if not files.exists(path):
            return
        old = files.open(path, "write")
        files.remove(path)
        files.sync_directory(path.rpartition("/")[0] or ".")
        _overwrite(old)


def make_directory(files: KeyFileSystem, path: str) -> None:
    """Make a directory durably, its parents too; one that exists is fine. Raises KeyProviderError."""
    with disk_failures(path):
        if files.exists(path):
            return
        parent = path.rpartition("/")[0]
        if parent:
            make_directory(files, parent)
        files.make_directory(path)
        files.sync_directory(parent or ".")


@contextmanager
def disk_failures(path: str) -> Iterator[None]:
    """Turn an OSError into KeyFileRefused if a retry cannot help, and otherwise into ProviderUnavailable."""
    try:
        yield
    except OSError as error:
        text = f"{error.filename or path}: {why_failed(error)}"
        if error.errno in _FOR_EVER:
            raise KeyFileRefused(text) from None
        raise ProviderUnavailable(text) from None


def _overwrite(old: KeyFile | None) -> None:
    """Overwrite an unlinked file with zeros. This does not help on copy-on-write file systems."""
    if old is not None:
        old.write((bytes(old.size()),), 0)
        old.sync()
