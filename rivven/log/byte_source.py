"""The interface for reading a segment's bytes, so that fetch code needs neither a path nor a file.

`segment_scan` and `reader` read through a `ByteSource`. A local segment's is a `FileSource`, and a segment
can be given another one (`Segment.source`).
"""

from __future__ import annotations

from typing import Protocol

from rivven.log.files import File


class ByteSource(Protocol):
    """The stored bytes of one segment, encrypted or not, at the positions that they have in its file."""

    def read_at(self, position: int, size: int) -> bytes:
        """Return `size` bytes, fewer only at the end. It may block, and several threads may call it at once.

        A source that cannot answer raises OSError, which fails only this read. Missing bytes count as damage
        and take the partition offline.
        """
        ...

    def read_into(self, position: int, buffer: memoryview) -> int:
        """Like `read_at`, but fills `buffer`, and returns the number of bytes."""
        ...


class FileSource:
    """An open file as a byte source. The file stays open as long as the source is in use."""

    __slots__ = ("_file",)

    def __init__(self, file: File) -> None:
        self._file = file

    def read_at(self, position: int, size: int) -> bytes:
        return self._file.read(size, position)

    def read_into(self, position: int, buffer: memoryview) -> int:
        return self._file.read_into(buffer, position)
