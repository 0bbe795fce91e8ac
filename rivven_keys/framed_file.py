"""Small files that are replaced atomically and carry a checksum: checkpoints, epochs, snapshots.

Layout, big endian::

    magic 4 bytes | version u16 | flags u16 | payload length u32 | payload | CRC-32C of all before, u32

The caller interprets the payload. Calls block, so they must not run on the event loop.
"""

from __future__ import annotations

from struct import Struct

from crc32c import crc32c

from rivven_keys.files import KeyFile, KeyFileSystem, OpenMode
from rivven_shared.errors import StorageFailed

FRAMED_BYTES_MAX = 1 << 28
"""The largest payload that is read. 256 MiB hold a checkpoint of four million partitions."""

_head = Struct(">4sHHI")
_crc = Struct(">I")


class FramedFileDamaged(StorageFailed):
    """A framed file is damaged. The message names the file and the reason."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(f"{path}: {reason}")
        self.path = path
        self.reason = reason


class FormatTooNew(StorageFailed):
    """A file written by a later version of this program."""

    def __init__(self, path: str, version: int, known: int) -> None:
        super().__init__(f"{path}: format {version} is newer than {known}, the newest this version reads")


def encode(magic: bytes, version: int, payload: bytes | bytearray, flags: int = 0) -> bytes:
    """The bytes of a framed file."""
    body = _head.pack(magic, version, flags, len(payload)) + payload
    return body + _crc.pack(crc32c(body))


def decode(path: str, content: bytes, magic: bytes, version: int) -> tuple[int, bytes]:
    """Decodes a framed file's bytes, and returns (flags, payload).

    Raises FramedFileDamaged, or FormatTooNew if the file's format is newer than `version`.
    """
    if len(content) < _head.size + _crc.size:
        raise FramedFileDamaged(
            path, f"the file has {len(content)} bytes, fewer than its frame (header and checksum) needs"
        )
    found, found_version, flags, length = _head.unpack_from(content)
    if found != magic:
        raise FramedFileDamaged(path, f"the file begins with {found!r}, not {magic!r}")
    end = _head.size + length
    if len(content) != end + _crc.size:
        raise FramedFileDamaged(
            path, f"the file is {len(content)} bytes long, its length field asks for {end + _crc.size}"
        )
    if crc32c(content[:end]) != _crc.unpack_from(content, end)[0]:
        raise FramedFileDamaged(path, "the file's CRC-32C does not match")
    if found_version > version:
        raise FormatTooNew(path, found_version, version)
    return flags, content[_head.size : end]


def read(files: KeyFileSystem, path: str, magic: bytes, version: int) -> tuple[int, bytes] | None:
    """Returns a file's (flags, payload), or None if it is missing. Raises as `decode`, and OSError."""
    if not files.exists(path):
        return None
    file = files.open(path, "read")
    size = file.size()
    if size > FRAMED_BYTES_MAX:
        raise FramedFileDamaged(path, f"the file's {size} bytes are more than {FRAMED_BYTES_MAX}, the limit")
    return decode(path, file.read(size, 0), magic, version)


def replace(files: KeyFileSystem, path: str, content: bytes) -> None:
    """Put `content` in place of the file durably: either the old or the new one survives a crash, whole.

    A symbolic link stays, and its target is replaced.
    """
    path = files.real_path(path)
    temporary = path + ".tmp"
    write_whole(files, temporary, content).sync()
    files.rename(temporary, path)
    files.sync_directory(path.rpartition("/")[0] or ".")


def write_whole(files: KeyFileSystem, path: str, content: bytes, mode: OpenMode = "create") -> KeyFile:
    """Write a file that nobody reads yet, without making it durable. Returns it open."""
    file = files.open(path, mode)
    file.truncate(0)
    write_from_start(file, content)
    return file


def write_from_start(file: KeyFile, content: bytes) -> None:
    position = 0
    view = memoryview(content)
    while position < len(content):
        position += file.write((view[position:],), position)
