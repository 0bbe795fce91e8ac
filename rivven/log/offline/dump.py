"""Offline dump of a segment (`rivven log dump`): batch headers, and records on request, up to the first
unreadable position.

It only reads and has no keys, so it shows only the headers of sealed batches. Each of those is stored in a
frame, which has a checksum of its own. The dump blocks and loops in Python, so the broker's process must
not run it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from rivven.log.byte_source import FileSource
from rivven.log.encryption.sealing import (
    SEGMENT_HEADER_BYTES,
    frame_intact,
    frame_marker,
    parse_segment_header,
)
from rivven.log.files import Files
from rivven.log.segment_scan import BatchDamaged, scan
from rivven.records.batch import BatchHeader, CorruptBatch, Record, crc_matches, read_records
from rivven.records.control import Marker, read_marker
from rivven.records.decode_errors import RecordsUnreadable

SEALED = "they are sealed"


@dataclass(frozen=True, slots=True)
class DumpedBatch:
    """One batch of a dump. `unreadable` says why its records could not be decoded. For a sealed batch, the
    header's CRC field is not the batch's CRC, and `crc_matches` refers to the frame."""

    position: int
    header: BatchHeader
    crc_matches: bool
    records: tuple[Record, ...] = ()
    unreadable: str | None = None
    sealed: bool = False
    marker: Marker | None = None


def dump_segment(files: Files, path: str, *, records: bool = False) -> Iterator[DumpedBatch]:
    """The batches of one `.log` file in order, also those with a wrong CRC.

    Raises BatchDamaged (with the position) where no further batch can be found, and OSError.
    """
    file = files.open(path, "read")
    try:
        sealed = parse_segment_header(file.read(SEGMENT_HEADER_BYTES, 0)) is not None
    except CorruptBatch as error:
        raise BatchDamaged(0, error.message) from None
    start = SEGMENT_HEADER_BYTES if sealed else 0
    for position, header, batch in scan(FileSource(file), start, file.size(), sealed=sealed, check_crc=False):
        if sealed:
            intact = frame_intact(batch)
            marker = frame_marker(header) if intact and header.is_control else None
            unreadable = SEALED if records else None
            yield DumpedBatch(position, header, intact, unreadable=unreadable, sealed=True, marker=marker)
            continue
        intact = crc_matches(batch, 0, header)
        try:
            marker = read_marker(batch, 0, header) if intact and header.is_control else None
            opened = tuple(read_records(batch, 0, header)) if intact and records else ()
            yield DumpedBatch(position, header, intact, opened, marker=marker)
        except RecordsUnreadable as error:
            yield DumpedBatch(position, header, intact, unreadable=str(error))


__all__ = ["BatchDamaged", "DumpedBatch", "dump_segment"]
