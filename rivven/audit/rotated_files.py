"""The closed files of a trail: their names, how to open them, and how one becomes compressed.

A full `audit.log` is closed by renaming it to `audit.log.<sequence of its first line>`. Later it may be
replaced by a compressed file of that name with the suffix `COMPRESSED`. Readers list the files with
`chain_files` and open them with `open_lines`, and need not know which kind they get. If `audit.log` is a
symbolic link, the link stays, and its target is rotated in its own folder.

Compressing loses nothing, wherever a crash interrupts it:

| a crash comes | the directory has | and then |
|---|---|---|
| before the rename | the plain file, and part of the temporary one | no reader looks at the temporary file |
| before the removal | both files, each of them whole and synced | readers take the plain one |
| after the removal | the compressed file, whose name was synced before | it is done |

In the first two cases the plain file is simply compressed again.
"""

from __future__ import annotations

import posixpath
import re
from typing import Final

from rivven.audit.compressed_format import (
    BLOCK_BYTES,
    CompressedFile,
    block_member,
    first_member,
    latest_time,
)
from rivven.audit.file_tail import Readable
from rivven.log.files import File, Files
from rivven_shared.symlinks import DanglingLink

DIGITS: Final = 20
"""The number of digits in a rotated audit file's name.

They cover 64 bits, so that the names sort in the order of the lines.
"""

COMPRESSED: Final = ".indexed.gz"
"""The suffix of an audit file that the broker has compressed. It differs from plain `.gz`, which an
operator's own gzip would use.
"""

CLOSED_SUFFIX: Final = re.compile(rf"\.([0-9]{{{DIGITS}}})(?:{re.escape(COMPRESSED)})?$")


def first_sequence(path: str) -> int | None:
    """Returns the sequence number of the first line, from a rotated audit file's name, or None for any other
    file.
    """
    found = CLOSED_SUFFIX.search(path)
    return None if found is None else int(found[1])


def closed_files(files: Files, log: str) -> list[str]:
    """Returns the rotated files of the audit trail whose current file is `log`, oldest first.

    Raises OSError.
    """
    # Files that were closed before the log became a link still lie beside the link.
    found = [
        path
        for each in dict.fromkeys((log, resolve_log_link(files, log)))
        for path in _list_closed_files(files, each)
    ]
    return sorted(found, key=lambda path: first_sequence(path) or 0)


def resolve_log_link(files: Files, log: str) -> str:
    """Returns the file that the symbolic link `log` leads to, or `log` itself. Raises OSError."""
    try:
        return files.real_path(log)
    except DanglingLink as link:
        # Within a rotation the target is missing although its volume is mounted.
        if files.exists(next_log_path(link.target)):
            return link.target
        raise


def _list_closed_files(files: Files, log: str) -> list[str]:
    directory, name = posixpath.split(log)
    directory = directory or "."
    names = {
        each
        for each in files.list(directory)
        if each.startswith(name) and CLOSED_SUFFIX.match(each, len(name))
    }
    names -= {each + COMPRESSED for each in names}
    return [posixpath.join(directory, each) for each in sorted(names)]


def chain_files(files: Files, log: str) -> list[str]:
    """Returns the files of an audit trail, oldest first: the rotated ones, then `log` itself.

    Within a rotation there is no `log`. Raises OSError.
    """
    closed, real = closed_files(files, log), resolve_log_link(files, log)
    rotating = closed and not files.exists(real) and files.exists(next_log_path(real))
    return closed if rotating else [*closed, log]


def open_lines(files: Files, path: str) -> Readable:
    """Opens an audit file, even if it has been compressed since it was listed. Raises OSError."""
    if path.endswith(COMPRESSED):
        return CompressedFile(files.open(path, "read"), path)
    try:
        return files.open(path, "read")
    except FileNotFoundError:
        if not files.exists(path + COMPRESSED):
            raise
    return open_lines(files, path + COMPRESSED)


def temporary_file(log: str) -> str:
    """Returns the temporary path to which an audit file is compressed.

    The name does not match `audit.log*`.
    """
    directory, name = posixpath.split(log)
    return posixpath.join(directory, f"compressing-{name}")


def next_log_path(log: str) -> str:
    """Returns the path of the empty file that a rotation makes first, and then renames to `log`."""
    directory, name = posixpath.split(log)
    return posixpath.join(directory, f"next-{name}")


class Compression:
    """Replaces one rotated audit file by a compressed one, a block at a time. Raises OSError."""

    def __init__(self, files: Files, path: str, temporary: str) -> None:
        self.path = path
        self._files = files
        self._temporary = temporary
        self._source = files.open(path, "read")
        self._target = files.open(temporary, "create")
        self._target.truncate(0)
        self._read = 0
        self._written = len(first_member(0, ""))  # It is written last, when the latest time is known.
        self._latest = "0" * 24

    def step(self) -> bool:
        """Compress the next block of the audit file. Returns True once the compressed file has replaced the
        plain one.
        """
        lines = self._source.read(BLOCK_BYTES, self._read)
        if not lines:
            self._replace_plain_file()
            return True
        if b"\n" in lines:  # Otherwise the file is damaged, and is kept as it is.
            lines = lines[: lines.rindex(b"\n") + 1]
        latest = latest_time(lines)
        member = block_member(lines, latest)
        write_all(self._target, member, self._written)
        self._read += len(lines)
        self._written += len(member)
        self._latest = max(self._latest, latest)
        return False

    def _replace_plain_file(self) -> None:
        directory = posixpath.dirname(self.path)
        write_all(self._target, first_member(self._read, self._latest), 0)
        self._target.sync()
        self._files.rename(self._temporary, self.path + COMPRESSED)
        self._files.sync_directory(directory)
        self._files.remove(self.path)
        self._files.sync_directory(directory)


def write_all(file: File, content: bytes, position: int) -> None:
    view = memoryview(content)
    while view:
        written = file.write([view], position)
        position += written
        view = view[written:]
