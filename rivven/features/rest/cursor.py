"""A reader's place in a topic, and its form as text. Pure.

The reader keeps the cursor, so any node can continue. It is neither signed nor secret: every read is
authorised anew, and a made-up cursor selects only what the parameter `offset` could select. It has no name of
a topic or tenant. The checksum finds a cursor that was cut or mistyped, which would otherwise skip records.
"""

from __future__ import annotations

import struct
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from typing import NamedTuple
from uuid import UUID
from zlib import crc32

PARTITIONS_MAX = 256
"""A cursor for this many partitions has 4 KiB, which proxies still accept in a URL.

Limit (Admin API): partitions of a topic whose records are read without `partition`. Refusal: 422.
"""

NO_EPOCH = -1

_FORMAT, _FORMAT_WITH_TIME = 1, 2
_ALL = -1
_HEAD = struct.Struct(">B16siH")
_TIME = struct.Struct(">q")
_POSITION = struct.Struct(">qi")
_CHECKSUM_BYTES = 4


class Position(NamedTuple):
    """The next offset to read. With the leader epoch, a leader can tell that its log was truncated below the
    offset, even if it has grown again since (KIP-320).
    """

    offset: int
    epoch: int = NO_EPOCH


class Cursor(NamedTuple):
    """The positions in one partition, or in all partitions of a topic."""

    topic_id: UUID
    partition: int | None
    """The only partition that is read, or None for all."""
    positions: Mapping[int, Position]
    turn: int = 0
    """The partition whose records come first in the next answer."""
    valid_ms: int = 0
    """When the positions were valid (`rollback`), or 0. A single node gives the time of its start."""

    def in_turn(self) -> list[int]:
        """Returns the partitions in the order in which they may fill the next answer."""
        return sorted(self.positions, key=lambda index: (index < self.turn, index))

    def moved(self, positions: Mapping[int, Position]) -> Cursor:
        """Returns the cursor after a read. The first partition that has moved goes to the end of the line."""
        first = next((index for index in self.in_turn() if index in positions), None)
        if first is None:
            return self
        turn = first + 1 if self.partition is None else 0
        return self._replace(positions={**self.positions, **positions}, turn=turn)

    def corrected(self, partition: int, position: Position) -> Cursor:
        """Returns the cursor with another position, and the same turn."""
        return self._replace(positions={**self.positions, partition: position})

    def widened(self, partitions: int) -> Cursor:
        """Returns the cursor for a topic that has this many partitions by now.

        An added partition is read from offset 0, so the reader learns if its first records are gone.
        """
        if self.partition is not None:
            return self
        added = dict.fromkeys(range(len(self.positions), partitions), Position(0))
        return self._replace(positions={**self.positions, **added})

    def narrowed(self, partition: int) -> Cursor:
        """Returns the cursor for one of the partitions that this one reads."""
        position = self.positions.get(partition, Position(0))
        return Cursor(self.topic_id, partition, {partition: position}, valid_ms=self.valid_ms)


def encode_cursor(cursor: Cursor) -> str:
    """Returns text that needs no escaping in a URL or in JSON."""
    partition = _ALL if cursor.partition is None else cursor.partition
    data = _HEAD.pack(
        _FORMAT_WITH_TIME if cursor.valid_ms else _FORMAT, cursor.topic_id.bytes, partition, cursor.turn
    )
    if cursor.valid_ms:
        data += _TIME.pack(cursor.valid_ms)
    data += b"".join(_POSITION.pack(*position) for _, position in sorted(cursor.positions.items()))
    return urlsafe_b64encode(data + crc32(data).to_bytes(_CHECKSUM_BYTES)).rstrip(b"=").decode()


def decode_cursor(text: str) -> Cursor:
    """Raises ValueError for any text that `encode_cursor` does not return."""
    refusal = ValueError("it is incomplete, or no answer has given it")
    try:
        data = urlsafe_b64decode(text + "==")[:-_CHECKSUM_BYTES]
        version, topic_id, partition, turn = _HEAD.unpack_from(data)
        data, valid_ms = data[_HEAD.size :], 0
        if version == _FORMAT_WITH_TIME:
            (valid_ms,) = _TIME.unpack_from(data)
            data = data[_TIME.size :]
        positions = [Position(*fields) for fields in _POSITION.iter_unpack(data)]
    except ValueError, struct.error:
        raise refusal from None
    if not 1 <= len(positions) <= (PARTITIONS_MAX if partition == _ALL else 1):
        raise refusal
    if partition < _ALL or any(offset < 0 or epoch < NO_EPOCH for offset, epoch in positions):
        raise refusal
    only = None if partition == _ALL else partition
    cursor = Cursor(UUID(bytes=topic_id), only, dict(enumerate(positions, only or 0)), turn, valid_ms)
    if encode_cursor(cursor) != text:  # This compares the format and the checksum too.
        raise refusal
    return cursor
