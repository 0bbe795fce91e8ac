"""The format of a compressed audit file: gzip, in blocks that can be read one by one.

The file is a series of gzip members, so `zcat` gives the exact bytes of the plain file, and the chain's
hashes and signatures hold as they are. The header of each member has an *index* in its extra field:

    "RV", 37 (u16), version 1 (u8), bytes of the member (u32), plain bytes (u64), latest timestamp (24 bytes)

The first member is empty, and its index describes the whole file. Each further one is a *block* of whole
lines. The index has the latest timestamp of all lines, not that of the last, so a reader may skip by time
even if the clock has stepped back.

No signature covers an index, and a forged one could hide lines from a search. So reading a block compares it
with its index, and `audit verify`, which reads all blocks, finds the forgery.
"""

from __future__ import annotations

import errno
import struct
import zlib
from bisect import bisect_right
from functools import cached_property
from typing import Final, NamedTuple

from rivven.audit.file_tail import timestamp_of
from rivven.log.files import File

BLOCK_BYTES: Final = 256 << 10
"""The most uncompressed bytes in one block of a compressed audit file.

It holds the longest line, and takes about 3 ms to compress.
"""

NO_TIME: Final = "9999-12-31T23:59:59.999Z"
"""The timestamp that the index uses for a damaged audit line, so that no search by time skips the line."""

_INDEX: Final = struct.Struct("<IQ24s")
_GZIP_HEADER: Final = b"\x1f\x8b\x08\x04\x00\x00\x00\x00\x00\xff"  # deflate, with an extra field
_BEFORE_INDEX: Final = _GZIP_HEADER + struct.pack("<H2sHB", _INDEX.size + 5, b"RV", _INDEX.size + 1, 1)
_HEADER_BYTES: Final = len(_BEFORE_INDEX) + _INDEX.size
_TRAILER: Final = struct.Struct("<II")
_GZIP: Final = 31
_RAW_DEFLATE: Final = -15


class DamagedFile(OSError):
    """Raised when a compressed audit file is damaged, or was changed after it was written."""

    def __init__(self, path: str, position: int) -> None:
        super().__init__(errno.EIO, f"the compressed file is damaged or changed at byte {position}", path)


class GzipMember(NamedTuple):
    """One gzip member (a separately compressed block) of an audit file.

    `start` and `end` are positions in the uncompressed content.
    """

    position: int
    stored_bytes: int
    start: int
    end: int
    latest: str


def latest_time(lines: bytes) -> str:
    """The latest timestamp of these lines."""
    return max(timestamp_of(line) or NO_TIME for line in lines.removesuffix(b"\n").split(b"\n"))


def block_member(lines: bytes, latest: str) -> bytes:
    return _gzip_member(lines, len(lines), latest)


def first_member(plain_bytes: int, latest: str) -> bytes:
    """Returns the empty gzip member that begins a compressed audit file, and whose header describes the whole
    file. Its length is always the same.
    """
    return _gzip_member(b"", plain_bytes, latest)


def _gzip_member(content: bytes, plain_bytes: int, latest: str) -> bytes:
    deflated = zlib.compress(content, wbits=_RAW_DEFLATE)
    index = _INDEX.pack(_HEADER_BYTES + len(deflated) + _TRAILER.size, plain_bytes, latest.encode())
    return _BEFORE_INDEX + index + deflated + _TRAILER.pack(zlib.crc32(content), len(content))


class CompressedFile:
    """Reads the uncompressed content of a compressed audit file.

    Implements `file_tail.Readable`, and raises DamagedFile.
    """

    def __init__(self, file: File, path: str) -> None:
        self._file = file
        self._path = path
        self._last_read: tuple[GzipMember, bytes] | None = None

    @cached_property
    def _file_index(self) -> GzipMember:
        whole = self._read_member_index(0, 0)
        expected = first_member(whole.end, whole.latest)
        if self._file.read(len(expected), 0) != expected:
            raise DamagedFile(self._path, 0)
        return whole

    @property
    def latest(self) -> str:
        """The latest timestamp in the file."""
        return self._file_index.latest

    @cached_property
    def blocks(self) -> list[GzipMember]:
        blocks: list[GzipMember] = []
        position, start = self._file_index.stored_bytes, 0
        stored = self._file.size()
        while position < stored:
            block = self._read_member_index(position, start)
            if not 0 < block.end - block.start <= BLOCK_BYTES or block.latest > self.latest:
                raise DamagedFile(self._path, position)
            blocks.append(block)
            position += block.stored_bytes
            start = block.end
        if position != stored or start != self.size():
            raise DamagedFile(self._path, stored)
        return blocks

    def check_index(self) -> None:
        """Check that the blocks in the index account for the whole compressed file, which reading the lines
        would not always reveal. Raises DamagedFile.
        """
        _ = self.blocks

    def size(self) -> int:
        return self._file_index.end

    def read(self, size: int, position: int) -> bytes:
        parts: list[bytes] = []
        end = min(position + size, self.size())
        while position < end:
            block = self._block_containing(position)
            parts.append(self._decompress_block(block)[position - block.start : end - block.start])
            position = block.end
        return b"".join(parts)

    def _block_containing(self, position: int) -> GzipMember:
        if position == 0:  # Many readers want only the first line, and need not walk all headers.
            return self._read_member_index(self._file_index.stored_bytes, 0)
        return self.blocks[bisect_right(self.blocks, position, key=lambda block: block.start) - 1]

    def _read_member_index(self, position: int, start: int) -> GzipMember:
        header = self._file.read(_HEADER_BYTES, position)
        if len(header) < _HEADER_BYTES or not header.startswith(_BEFORE_INDEX):
            raise DamagedFile(self._path, position)
        stored_bytes, plain_bytes, latest = _INDEX.unpack_from(header, len(_BEFORE_INDEX))
        if not _HEADER_BYTES < stored_bytes <= 2 * BLOCK_BYTES:
            raise DamagedFile(self._path, position)
        return GzipMember(
            position, stored_bytes, start, start + plain_bytes, latest.decode("ascii", "replace")
        )

    def _decompress_block(self, block: GzipMember) -> bytes:
        if self._last_read is not None and self._last_read[0] == block:
            return self._last_read[1]
        inflater = zlib.decompressobj(_GZIP)
        try:
            content = inflater.decompress(
                self._file.read(block.stored_bytes, block.position), BLOCK_BYTES + 1
            )
        except zlib.error:
            raise DamagedFile(self._path, block.position) from None
        complete = inflater.eof and not inflater.unused_data and 0 < len(content) == block.end - block.start
        if not complete or latest_time(content) != block.latest or block.latest > self.latest:
            raise DamagedFile(self._path, block.position)
        self._last_read = block, content
        return content
