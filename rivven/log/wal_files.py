"""The file operations of a running write-ahead log: creating, writing, syncing and removing its files.

The write-ahead log lets one sync make the appends of many partitions durable. It holds copies of them until
their segments are synced. `wal` decides when each operation here happens, and `wal_replay` uses some at a
start. They block, and raise OSError.

The log has a *pair* of files of a fixed size, which take turns.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from rivven.log import framed_file
from rivven.log.committer import Committer
from rivven.log.descriptor_shortage import with_retries
from rivven.log.files import Buffer, File, FileCache, Files, start_write_back
from rivven.log.segment import Segment
from rivven.log.wal_format import (
    PAGE_BYTES,
    WAL_NAMES,
    WITNESS_NAME,
    WalHeader,
    Witness,
    encode_header,
    encode_witness,
    entries_of,
    segment_of,
)

NO_LAP: Final = 1 << 62
"""Says that a write-ahead log file has no bytes of any lap (period of writing). It is higher than every lap's
number.
"""

ZEROS_BYTES: Final = 1 << 20
"""A write-ahead log file is filled with zeros in synced pieces of this size, so that a commit round never
waits behind many.
"""


class WalFile:
    """One of the write-ahead log's two files. The event loop owns the attributes."""

    __slots__ = ("end", "file", "header", "oldest_lap", "used")

    def __init__(self, file: File, header: WalHeader) -> None:
        self.file = file
        self.header = header
        self.end = PAGE_BYTES
        """The position of the next frame."""
        self.used = PAGE_BYTES
        """The position from which the file has only zeros."""
        self.oldest_lap = NO_LAP
        """The number of the oldest lap (period of writing) whose bytes may still be in the file, even if they
        need no replay.
        """

    def save_header(self) -> None:
        write_fully(self.file, encode_header(self.header), 0)
        self.file.sync()

    def zero(self, end: int) -> None:
        """Overwrites everything after the header with zeros. Blocks that are merely allocated would cost each
        sync more writes.
        """
        zeros = memoryview(bytes(ZEROS_BYTES))
        for position in range(PAGE_BYTES, end, ZEROS_BYTES):
            write_fully(self.file, zeros[: end - position], position)
            self.file.sync()


class WitnessFile:
    """The file `log-witness`. The event loop replaces `state`, and any thread may save it."""

    def __init__(self, file: File, state: Witness) -> None:
        self.state = state
        self._file = file
        self._saved = state
        self._lock = threading.Lock()

    def save(self) -> None:
        """Sync the newest state. It is read under the lock, so a late call cannot write an older one."""
        with self._lock:
            state = self.state
            if state != self._saved:
                write_fully(self._file, encode_witness(state), 0)
                self._file.sync()
                self._saved = state


class WalFiles(NamedTuple):
    """The files of a newly created write-ahead log, before its first frame."""

    pair: list[WalFile]
    witness: WitnessFile


def create(files: Files, root: str, size: int, headers: Sequence[WalHeader]) -> WalFiles:
    """Durably creates the files of a write-ahead log, filled with zeros. `log-witness` comes last and says
    that the log is not in use yet, so a start after a crash only removes the files.
    """
    pair = [
        WalFile(files.open(f"{root}/{name}", "create"), header)
        for name, header in zip(WAL_NAMES, headers, strict=True)
    ]
    for each in pair:
        each.zero(size)
        each.save_header()
    first = headers[0]
    state = Witness(first.log_id, live=False, synced=first.retired, retired=first.retired)
    path = f"{root}/{WITNESS_NAME}"
    framed_file.replace(files, path, encode_witness(state))  # It also syncs the names of the pair.
    return WalFiles(pair, WitnessFile(files.open(path, "write"), state))


def remove(files: Files, root: str) -> None:
    """Removes the write-ahead log's files. `log-witness` goes last, because only it proves that the frames
    need no replay.
    """
    for names in (WAL_NAMES, (WITNESS_NAME,)):
        for name in names:
            with suppress(FileNotFoundError):
                files.remove(f"{root}/{name}")
        files.sync_directory(root)


def write_fully(file: File, content: Buffer, position: int) -> None:
    """Writes all of `content`, even if the system takes it in parts. No progress counts as a full disk."""
    written = file.write((content,), position)
    while written < len(content):
        if not (more := file.write((memoryview(content)[written:],), position + written)):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        written += more


def sync_segments_of(files: Files, partitions_path: str, frame: bytearray) -> None:
    """Syncs the segments that a frame has copies of, for when the frame cannot be written to the write-ahead
    log.
    """
    for path in sorted({segment_of(partitions_path, entry) for entry in entries_of(frame)}):
        with suppress(FileNotFoundError):  # Its partition was deleted meanwhile.
            files.open(path, "write").sync()


class LoggedFile(NamedTuple):
    """A segment whose newest bytes are durable only in the write-ahead log, so that it still has to be
    synced.

    `pinned` is its file if that has been open since the first of those bytes, so that its sync reports any
    write error.
    """

    cache: FileCache
    segment: Segment
    pinned: File | None

    def open(self) -> File | None:
        """Returns the segment's open file, or None if the segment was deleted."""
        try:
            return self.pinned or with_retries(partial(self.cache.get, self.segment.data))
        except FileNotFoundError:
            if self.segment.retired:
                return None
            raise

    def sync(self) -> None:
        if (file := self.open()) is not None:
            file.sync()


def sync_group(committer: Committer, group: Sequence[LoggedFile]) -> None:
    """Syncs several segment files on another thread, while commit rounds go on."""
    start_write_back([each.pinned for each in group])
    for each in group:
        if (file := each.open()) is not None:
            committer.sync_concurrently(file)
