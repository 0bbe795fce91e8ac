"""The files of the write-ahead log. This module is pure, and all numbers are big endian.

The write-ahead log holds copies of recent appends, so that one sync makes those of many partitions durable.
`wal` writes it, and a start reads it after a crash.

Terms
-----
- The *salt* is a random value in a file's header. Only frames that begin with it count.
- A *framed file* has nothing to do with frames: it is a payload with a magic, a version and a checksum.

Layout
------
The first page of `wal-0` and `wal-1` has two framed files. Version 1 has only the first::

    "RVWL": salt 16
    "RVWI": directory id 16 | log id 16 | number of the last retired frame u64

Release 0.5.0 reads just as many bytes as the first has. It would take a longer one for damage, and advise a
repair that discards all frames. This way it finds a version that is too new.

Frames follow, each padded to whole pages, so that no write touches a page of an earlier frame::

    salt 16 | number u64 | bytes of the entries u32 | CRC-32C of these and the entries u32 | entries | zeros

An entry has bytes of a segment as they are stored, and so needs no key::

    topic id 16 | partition i32 | segment i64 | position i64 | offset after the bytes i64 | size u32 | bytes

A new salt retires all frames of a file. No client knows the salt, so no record can pass as a frame.

`log-witness` is a framed file ("RVLW") that is overwritten in place. It fits into one sector, so no crash
tears it. Flag bit 0 says that the log is live::

    log id 16 | number of the last synced frame u64 | number of the last retired frame u64
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple
from uuid import UUID

from crc32c import crc32c

from rivven.log import framed_file
from rivven.log.segment import segment_path

WAL_NAMES: Final = ("wal-0", "wal-1")
WAL_MAGIC: Final = b"RVWL"
WAL_VERSION: Final = 2
IDS_MAGIC: Final = b"RVWI"

WITNESS_NAME: Final = "log-witness"
WITNESS_MAGIC: Final = b"RVLW"
WITNESS_VERSION: Final = 1
_LIVE_FLAG: Final = 1

PAGE_BYTES: Final = 4096
SALT_BYTES: Final = 16
LOG_ID_BYTES: Final = 16

_ids: Final = Struct(">16s16sQ")
_witness: Final = Struct(">16sQQ")
_VERSION_FIELD: Final = slice(4, 6)
_FRAMING_BYTES: Final = len(framed_file.encode(WAL_MAGIC, WAL_VERSION, b""))
_SALT_END: Final = _FRAMING_BYTES + SALT_BYTES
_IDS_END: Final = _SALT_END + _FRAMING_BYTES + _ids.size

FRAME_HEAD: Final = Struct(">16sQII")
_covered: Final = Struct(">16sQI")
ENTRY_HEAD: Final = Struct(">20sqqqI")


class WalEntry(NamedTuple):
    """Bytes of one segment that were copied into the write-ahead log. `name` identifies the partition
    (`checkpoint.entry_prefix`).
    """

    name: bytes
    base_offset: int
    position: int
    end_offset: int
    stored: memoryview


class WalHeader(NamedTuple):
    """The first page of a write-ahead log file. Version 1 names no directory and no log, so both ids are
    empty.
    """

    salt: bytes
    directory_id: bytes = b""
    log_id: bytes = b""
    """A random id of the write-ahead log, which is new each time its files are created."""
    retired: int = 0
    """The frames up to this number need no replay, because their segments are synced."""


class Witness(NamedTuple):
    """The content of `log-witness`: which frames the write-ahead log must contain. It is a separate file,
    because a lost frame leaves no trace in the log itself.
    """

    log_id: bytes
    live: bool
    """Whether a start must replay the write-ahead log. False before the first frame, and again once the
    segments of all frames are synced.
    """
    synced: int
    """The write-ahead log's frames were synced at least up to this number, so their records may have been
    acknowledged.
    """
    retired: int
    """The write-ahead log's frames need no replay at least up to this number, because their segments are
    synced.
    """


def encode_header(header: WalHeader) -> bytes:
    salt = framed_file.encode(WAL_MAGIC, WAL_VERSION, header.salt)
    ids = framed_file.encode(
        IDS_MAGIC, WAL_VERSION, _ids.pack(header.directory_id, header.log_id, header.retired)
    )
    return (salt + ids).ljust(PAGE_BYTES, b"\0")


def decode_header(path: str, page: bytes) -> WalHeader:
    """Parses the first page of a write-ahead log file. Raises FramedFileDamaged and FormatTooNew."""
    _, salt = framed_file.decode(path, page[:_SALT_END], WAL_MAGIC, WAL_VERSION)
    if int.from_bytes(page[_VERSION_FIELD]) == 1:
        return WalHeader(salt)
    _, ids = framed_file.decode(path, page[_SALT_END:_IDS_END], IDS_MAGIC, WAL_VERSION)
    return WalHeader(salt, *_ids.unpack(ids))


def encode_witness(witness: Witness) -> bytes:
    payload = _witness.pack(witness.log_id, witness.synced, witness.retired)
    return framed_file.encode(WITNESS_MAGIC, WITNESS_VERSION, payload, _LIVE_FLAG if witness.live else 0)


def decode_witness(flags: int, payload: bytes) -> Witness:
    log_id, synced, retired = _witness.unpack(payload)
    return Witness(log_id, bool(flags & _LIVE_FLAG), synced, retired)


def padded(size: int) -> int:
    return size + -size % PAGE_BYTES


def finish_frame(frame: bytearray, salt: bytes, number: int) -> None:
    """Fills in the header of a write-ahead log frame whose entries are complete, and pads the frame."""
    size = len(frame)
    # The checksum covers the header's other fields, so those are filled in first.
    FRAME_HEAD.pack_into(frame, 0, salt, number, size - FRAME_HEAD.size, 0)
    FRAME_HEAD.pack_into(frame, 0, salt, number, size - FRAME_HEAD.size, _crc(frame))
    frame += bytes(padded(size) - size)


def is_frame_intact(frame: bytes) -> bool:
    """Whether a frame of the write-ahead log, without its padding, matches its checksum."""
    _, _, _, stored_crc = FRAME_HEAD.unpack_from(frame)
    return bool(stored_crc == _crc(frame))


def _crc(frame: bytes | bytearray) -> int:
    with memoryview(frame) as view:
        return int(crc32c(view[FRAME_HEAD.size :], crc32c(view[: _covered.size])))


def entries_of(frame: bytes | bytearray) -> Iterator[WalEntry]:
    view, at = memoryview(frame), FRAME_HEAD.size
    _, _, entries_bytes, _ = FRAME_HEAD.unpack_from(frame)
    end = at + entries_bytes
    while at < end:
        name, base_offset, position, end_offset, size = ENTRY_HEAD.unpack_from(frame, at)
        at += ENTRY_HEAD.size + size
        yield WalEntry(name, base_offset, position, end_offset, view[at - size : at])


def directory_of(partitions_path: str, name: bytes) -> str:
    return f"{partitions_path}/{UUID(bytes=name[:16])}-{int.from_bytes(name[16:])}"


def segment_of(partitions_path: str, entry: WalEntry) -> str:
    return segment_path(directory_of(partitions_path, entry.name), entry.base_offset)
