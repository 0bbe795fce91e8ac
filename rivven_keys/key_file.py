"""Reads and atomically replaces small framed key files. A damaged file is refused and reported by name.

A write syncs a temporary file, renames it and syncs the directory, so a crash leaves the old file or the new
one. Content to be erased is overwritten afterwards, which helps only if the file system writes in place. This
module must not interpret the content.

Links
-----
A symbolic link stays, and its target is replaced or removed (`rivven_shared.symlinks`).

A hard link may be a backup, as of `cp -al`, so it keeps the old content and is never overwritten. That is
safe for a file of wrapped keys, which dies with its KEK. A keyring holds the KEKs themselves, so it is
replaced with `every_name`:

1. The old file gets the further name `<file>.linked`.
2. The new file is put in place as always. From here on the change is in effect.
3. The new content is written into the old file, and so reaches all its names.
4. `<file>.linked` is renamed over the new file, which joins the names again.

`<file>` itself is whole at every step. A crash may leave its other names old or torn, but then
`<file>.linked` still leads to them, and the next `replace` goes on with step 2.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from struct import Struct
from typing import Final

from rivven_keys import framed_file
from rivven_keys.files import KeyFile, KeyFileSystem
from rivven_keys.files import KeyFileRefused as KeyFileRefused
from rivven_keys.provider import ProviderUnavailable
from rivven_shared.file_owners import why_failed
from rivven_shared.symlinks import DanglingLink

VERSION: Final = 1
"""The format version in the frame of every key file."""

KEY_FILE_BYTES_MAX: Final = 4 << 20
"""The size limit of a key file. A keyring of ten thousand key encryption keys takes a quarter of it."""

_TEMPORARY, _LINKED, _REMOVING = ".tmp", ".linked", ".link.tmp"
_FOR_EVER: Final = frozenset(
    {errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOTDIR, errno.EISDIR, errno.ELOOP}
)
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
    every_name: bool = False,
) -> None:
    """Put a key file in place durably. Raises KeyProviderError.

    `erase` overwrites what it held before. With `every_name`, its hard links get the new content too.
    """
    content = framed_file.encode(magic, VERSION, payload, flags)
    with disk_failures(path):
        real = files.real_path(path)
        if real != path:  # Version 0.6.0 wrote beside the link.
            _discard(files, path + _TEMPORARY)
        if every_name and (files.exists(real + _LINKED) or _has_other_names(files, real)):
            _replace_every_name(files, real, content)
            return
        erasable = erase and files.exists(real) and not _has_other_names(files, real)
        old = files.open(real, "write") if erasable else None
        _put(files, real, content)
        _overwrite(old)


def replace_plain(files: KeyFileSystem, path: str, content: bytes) -> None:
    """Like `replace`, but without a frame, for files that other programs read too.

    Raises KeyProviderError.
    """
    with disk_failures(path):
        _put(files, files.real_path(path), content)


def was_interrupted(files: KeyFileSystem, path: str) -> bool:
    """Whether a `replace` is under way, or has left files that the next removes. Raises KeyProviderError."""
    with disk_failures(path):
        real = files.real_path(path)
        return any(map(files.exists, (path + _TEMPORARY, real + _TEMPORARY, real + _LINKED)))


def sync_name(files: KeyFileSystem, path: str) -> None:
    """Makes the last `replace` durable, which one that failed may not be. Raises KeyProviderError."""
    with disk_failures(path):
        _sync_directory_of(files, files.real_path(path))


def remove(files: KeyFileSystem, path: str) -> bool:
    """Remove a key file durably, with what an interrupted write or removal has left, and overwrite it.

    Returns whether hard links still have its content. A missing file is no error. Raises KeyProviderError.
    """
    removing = path + _REMOVING
    with disk_failures(path):
        _discard(files, path + _TEMPORARY)
        survives = _finish_removal(files, removing)
        real = files.real_path(path)
        if real == path:
            return _discard(files, path) or survives
        files.open(real, "write")  # A read-only target is refused before anything changes.
        # Removing the target first would leave a link that looks like a volume that is not mounted.
        # Removing the link first would lose the way to the target. So the link is renamed.
        files.rename(path, removing)
        _sync_directory_of(files, path)
        return _finish_removal(files, removing) or survives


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


def _put(files: KeyFileSystem, real: str, content: bytes) -> None:
    """Replaces one name atomically. The temporary file is always new, so it can be no link to another."""
    temporary = real + _TEMPORARY
    _discard(files, temporary)
    framed_file.write_whole(files, temporary, content, "new").sync()
    files.rename(temporary, real)
    _sync_directory_of(files, real)


def _replace_every_name(files: KeyFileSystem, real: str, content: bytes) -> None:
    """Runs the four steps of the module's docstring."""
    linked = real + _LINKED
    if not files.exists(linked):
        files.open(real, "write")  # A file that cannot be written is refused before anything changes.
        files.link(real, linked)
        _sync_directory_of(files, real)
    elif files.status(linked).is_symlink:
        raise KeyFileRefused(f"{linked}: a symbolic link is in the place of a temporary file; remove it")
    elif files.status(linked).inode != files.status(real).inode and _has_other_names(files, real):
        raise KeyFileRefused(
            f"{real}: the file got a hard link while a change was unfinished, and that link cannot be kept up"
            f" to date; remove it (`find DIRECTORY -samefile {real}` lists the names)"
        )
    _put(files, real, content)
    shared = files.open(linked, "write")
    framed_file.write_from_start(shared, content)
    shared.truncate(len(content))
    shared.sync()
    files.rename(linked, real)
    _sync_directory_of(files, real)


def _finish_removal(files: KeyFileSystem, link: str) -> bool:
    """Removes a link's target and then the link. Returns whether hard links still have the content."""
    if not files.exists(link):
        return False
    survives = False
    with suppress(DanglingLink):  # The target was removed before a crash.
        real = files.real_path(link)
        _discard(files, real + _TEMPORARY)
        survives = _discard(files, real)
    _discard(files, link)
    return survives


def _discard(files: KeyFileSystem, path: str) -> bool:
    """Removes one name durably, without following a link, and overwrites a file that has no other name.

    Returns whether it has other names.
    """
    if not files.exists(path):
        return False
    found = files.status(path)
    old = None
    if found.names == 1 and not found.is_symlink:
        # A file that is write-protected, or open to others, is only removed.
        with suppress(PermissionError, KeyFileRefused):
            old = files.open(path, "write")
    files.remove(path)
    _sync_directory_of(files, path)
    _overwrite(old)
    return found.names > 1 and not found.is_symlink


def _has_other_names(files: KeyFileSystem, path: str) -> bool:
    return files.exists(path) and files.status(path).names > 1


def _sync_directory_of(files: KeyFileSystem, path: str) -> None:
    files.sync_directory(path.rpartition("/")[0] or ".")


def _overwrite(old: KeyFile | None) -> None:
    """Overwrite an unlinked file with zeros. This does not help on copy-on-write file systems."""
    if old is not None:
        old.write((bytes(old.size()),), 0)
        old.sync()
