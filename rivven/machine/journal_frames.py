"""The bytes of a journal's file: frames, and the payloads of records in them. Pure codec.

    file    | header, see below | frame | frame | ...                              big-endian throughout
    frame   | stored length u32 | crc u32 | durable end u64 | payload as stored |
    payload | record count u32 | per record: key length i32 (-1 null), key, value length i32, value |

    header of format 1: "RVNJ" | 1 u8 | zero u24                payloads are stored as they are
    header of format 2: see `journal_sealing`                   payloads are sealed

The CRC-32C covers stored length, durable end and the stored payload: whether a frame is whole can be said
without a key.

`local_journal` writes one frame for each append. A `Form` is the way in which a file stores payloads.

The durable end in each frame tells damage from an interrupted write. An unreadable frame is damage if a later
one shows that it had been synced (`proof_of_damage`).
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple, Protocol

from crc32c import crc32c

from rivven.machine.state_machine import JournalRecord

MAGIC = b"RVNJ"
PLAIN_VERSION = 1
FILE_HEADER = MAGIC + bytes((PLAIN_VERSION, 0, 0, 0))
"""The header of format 1; that of every format begins with the magic and a version byte."""

PAYLOAD_BYTES_MAX = 16 * 1024 * 1024
"""Largest payload: an append larger than this is refused, a longer length in the file is damage."""

STORED_BYTES_MAX = PAYLOAD_BYTES_MAX + 64
"""The largest stored payload. Encryption adds a nonce and a tag."""

SNAPSHOT_SLICE_BYTES = 64 * 1024
SNAPSHOT_SLICE = 200
"""The most records of a journal's snapshot that are encoded in one turn of the event loop and into one frame.
They take about 1 ms.
"""

FRAME = struct.Struct(">IIQ")
_COVERED = struct.Struct(">IQ")
_LENGTH = struct.Struct(">i")
_COUNT = struct.Struct(">I")
NO_RECORDS = _COUNT.pack(0)


class Form(Protocol):
    """The encoding of a journal file's payloads, plain or encrypted. One thread uses it at a time."""

    header: bytes
    """The first bytes of the file."""

    def store(self, payload: bytes, position: int, durable_end: int) -> bytes:
        """Encodes a payload for the frame at this file position, encrypting it if the journal is
        encrypted."""
        ...

    def read(self, stored: bytes, position: int, durable_end: int) -> bytes:
        """Decode the stored payload of a frame. Raises FrameRefused if it was not encrypted for this file and
        position.
        """
        ...

    @property
    def needs_new_key(self) -> bool:
        """Whether the file's key has encrypted so many frames that the file must soon be rewritten with a new
        key.
        """
        ...

    @property
    def exhausted(self) -> bool:
        """Whether the file's key is used up, so that appends must wait for a rewrite."""
        ...


class Plain:
    """The journal's format 1, in which payloads are not encrypted."""

    header = FILE_HEADER
    needs_new_key = exhausted = False

    def store(self, payload: bytes, position: int, durable_end: int) -> bytes:
        return payload

    def read(self, stored: bytes, position: int, durable_end: int) -> bytes:
        return stored


def frame(stored: bytes, durable_end: int) -> bytes:
    """Returns the bytes of a journal frame: the stored payload, with its length, checksum and the durable
    end.
    """
    return FRAME.pack(len(stored), _crc(stored, durable_end), durable_end) + stored


def frame_at(data: bytes, position: int) -> tuple[bytes, int] | None:
    """(stored payload, durable end) of the frame at a position, None if there is no valid one."""
    if position + FRAME.size > len(data):
        return None
    length, crc, durable = FRAME.unpack_from(data, position)
    start = position + FRAME.size
    if length > STORED_BYTES_MAX or start + length > len(data) or durable > position:
        return None
    stored = data[start : start + length]
    return (stored, durable) if _crc(stored, durable) == crc else None


class JournalExtent(NamedTuple):
    """What an open journal has made durable, so that another process can compare the file with it."""

    path: str
    header: str
    """The file's header, in hexadecimal."""
    end: int
    rewrites: int


def first_missing_position(data: bytes, written: JournalExtent) -> int | None:
    """Returns the first position at which a journal's file lacks what was made durable, or None."""
    header = bytes.fromhex(written.header)
    if not data.startswith(header):
        return 0
    position = len(header)
    while position < written.end:
        if (found := frame_at(data, position)) is None:
            return position
        position += FRAME.size + len(found[0])
    return None


def proof_of_damage(data: bytes, position: int) -> int | None:
    """Searches behind an unreadable journal frame for a later one which records that `position` had been
    synced. Returns that frame's position, which proves damage, or None if this may be an interrupted write.
    """
    for later in range(position + 1, len(data) - FRAME.size + 1):
        _, _, durable = FRAME.unpack_from(data, later)
        if position < durable <= later and frame_at(data, later) is not None:
            return later
    return None


def payload_of(records: Sequence[JournalRecord]) -> bytes:
    """Encodes journal records as the payload of one frame."""
    parts = [_COUNT.pack(len(records))]
    for record in records:
        for field in record:
            if field is None:
                parts.append(_LENGTH.pack(-1))
            else:
                parts += (_LENGTH.pack(len(field)), field)
    return b"".join(parts)


def merge_payloads(payloads: Sequence[bytes]) -> bytes:
    """Merges several payloads into one that has all their records."""
    count = sum(_COUNT.unpack_from(payload)[0] for payload in payloads)
    return b"".join([_COUNT.pack(count), *(memoryview(payload)[_COUNT.size :] for payload in payloads)])


def records_of(payload: bytes) -> Iterator[JournalRecord]:
    """The records of a payload with a valid CRC. A wrong layout, which is our bug, raises struct.error."""
    (count,) = _COUNT.unpack_from(payload, 0)
    position = _COUNT.size
    for _ in range(count):
        key, position = _read_field(payload, position)
        value, position = _read_field(payload, position)
        yield JournalRecord(key, value)


def chunk_records(records: Iterable[JournalRecord]) -> Iterator[list[JournalRecord]]:
    """Yields the records in groups of `SNAPSHOT_SLICE`, or of fewer if they are large, so that each group is
    quick to encode.
    """
    part: list[JournalRecord] = []
    size = 0
    for record in records:
        part.append(record)
        size += len(record.value or b"")
        if len(part) == SNAPSHOT_SLICE or size >= SNAPSHOT_SLICE_BYTES:
            yield part
            part, size = [], 0
    if part:
        yield part


def _read_field(payload: bytes, position: int) -> tuple[bytes | None, int]:
    (length,) = _LENGTH.unpack_from(payload, position)
    position += _LENGTH.size
    if length < 0:
        return None, position
    return payload[position : position + length], position + length


def _crc(stored: bytes, durable_end: int) -> int:
    return int(crc32c(stored, crc32c(_COVERED.pack(len(stored), durable_end))))
