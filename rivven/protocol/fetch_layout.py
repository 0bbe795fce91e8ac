"""Reads a usual Fetch request and writes its response straight from and to bytes, for `api.fetch_fast_path`.

The codec builds an object for each partition, and knows every field. This module builds none, and knows only
what consumers send and what they get while nothing is wrong: no tagged fields, errors or aborted
transactions. `tests/unit/protocol/test_fetch_layout.py` compares it with the codec in every version.

A *row* is a partition's part of a request, and an *entry* its part of a response. A topic's *label* is the
bytes that name it in both: its id, or before version 13 its name with the length.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache, lru_cache
from struct import Struct
from typing import NamedTuple
from uuid import UUID

from rivven.protocol.api import APIS, ApiKey
from rivven.protocol.exceptions import ProtocolError
from rivven.protocol.primitives import FOREIGN_BYTES_ERRORS, Buffer, read_uvarint
from rivven_shared.varints import uvarint

# The first version that has each of these.
_LOG_START_SINCE = 5
_SESSIONS_SINCE = 7
_LEADER_EPOCH_SINCE = 9
_RACK_SINCE = 11
_FLEXIBLE_SINCE = 12
_TOPIC_IDS_SINCE = 13
_NO_REPLICA_ID_SINCE = 15

_ID_BYTES = 16
_int16, _int32 = Struct(">h"), Struct(">i")

Row = tuple[int, int, int, int, int]
"""A requested partition: index, current leader epoch, fetch offset, last fetched epoch and most bytes."""


class FetchFields(NamedTuple):
    """The content of a Fetch request. A field that its version lacks has the protocol's default."""

    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    isolation_level: int
    session_id: int
    session_epoch: int
    topics: list[tuple[bytes, Iterable[Row]]]
    """The label and the rows of each topic. The rows can be iterated once."""
    row_count: int
    forgotten: list[tuple[bytes, list[int]]]
    """The label of each topic of which the session is to forget partitions, with their indexes."""
    has_rack: bool


class _Unusual(ProtocolError):
    """The request has something that only the codec can read or refuse."""


@lru_cache(maxsize=2048)
def _compact_length(length: int) -> bytes:
    return uvarint(length + 1)


class FetchLayout:
    """The positions and formats of one version of Fetch. Get it from `fetch_layout`."""

    def __init__(self, version: int) -> None:
        self._version = version
        self._flexible = flexible = version >= _FLEXIBLE_SINCE
        self.by_id = version >= _TOPIC_IDS_SINCE
        self._wait_at = 0 if version >= _NO_REPLICA_ID_SINCE else 4
        self._limits = Struct(">iiibii" if version >= _SESSIONS_SINCE else ">iiib")
        self._no_tags = b"\0" if flexible else b""
        self._length: Callable[[int], bytes] = _compact_length if flexible else _int32.pack
        # The log start offset is skipped, because only followers state it.
        if flexible:
            self._row = Struct(">iiqi8xix")
        elif version >= _LEADER_EPOCH_SINCE:
            self._row = Struct(">iiq8xi")
        else:
            self._row = Struct(">iq8xi" if version >= _LOG_START_SINCE else ">iqi")
        no_replica = _int32.pack(-1) if version >= _RACK_SINCE else b""
        self._no_aborted = self._length(-1) + no_replica, self._length(0) + no_replica
        """What follows an entry's offsets, by isolation level: a null or an empty list of aborted
        transactions, and no preferred replica."""
        rest = f"{len(self._no_aborted[0])}s"
        self._offsets = Struct(f">i2xqqq{rest}" if version >= _LOG_START_SINCE else f">i2xqq{rest}").pack

    # -- the request -----------------------------------------------------------------------------------------

    def read(self, frame: memoryview, body_at: int, rows_max: int) -> FetchFields | None:
        """Read the request whose body begins at `body_at`.

        Returns None if it is malformed or unusual, or names more than `rows_max` partitions.
        """
        try:
            return self._read(frame, body_at + self._wait_at, rows_max)
        except (ProtocolError, *FOREIGN_BYTES_ERRORS):
            return None

    def _read(self, frame: memoryview, at: int, rows_max: int) -> FetchFields:
        version, flexible, row = self._version, self._flexible, self._row
        limits = self._limits.unpack_from(frame, at)
        if version < _SESSIONS_SINCE:
            limits += (0, -1)
        topics: list[tuple[bytes, Iterable[Row]]] = []
        row_count = 0
        topic_count, at = self._count(frame, at + self._limits.size)
        for _ in range(topic_count):
            label, rows, at = self._topic(frame, at, row.size)
            row_count += len(rows) // row.size
            # The last byte of a flexible row counts its tagged fields.
            if row_count > rows_max or (flexible and any(rows[row.size - 1 :: row.size])):
                raise _Unusual
            topics.append((label, row.iter_unpack(rows) if flexible else self._older_rows(rows)))
        forgotten: list[tuple[bytes, list[int]]] = []
        if version >= _SESSIONS_SINCE:
            topic_count, at = self._count(frame, at)
            for _ in range(topic_count):
                label, indexes, at = self._topic(frame, at, _int32.size)
                rows_max -= len(indexes) // _int32.size
                if row_count > rows_max:
                    raise _Unusual
                forgotten.append((label, [index for (index,) in _int32.iter_unpack(indexes)]))
        rack = ""
        if version >= _RACK_SINCE:
            start, at = self._text(frame, at)
            rack = str(frame[start:at], "utf-8")
        if at > len(frame) or frame[at:] != self._no_tags:
            raise _Unusual
        # The constructor of a NamedTuple is Python code, and slower.
        return tuple.__new__(FetchFields, (*limits, topics, row_count, forgotten, bool(rack)))

    def _older_rows(self, rows: memoryview) -> list[Row]:
        """Read the rows of a version that lacks one epoch or both."""
        found = self._row.iter_unpack(rows)
        if self._version >= _LEADER_EPOCH_SINCE:
            return [(index, epoch, offset, -1, most) for index, epoch, offset, most in found]
        return [(index, -1, offset, -1, most) for index, offset, most in found]

    def _topic(self, frame: memoryview, at: int, item_bytes: int) -> tuple[bytes, memoryview, int]:
        """Read a topic with its array of fixed-size items. Returns the label, the items and the end."""
        label_end = at + _ID_BYTES if self.by_id else self._text(frame, at)[1]
        count, start = self._count(frame, label_end)
        end = start + count * item_bytes
        # Without an item, topics would escape the limit on the number of partitions.
        if not count or end > len(frame) or (self._flexible and frame[end]):
            raise _Unusual
        return frame[at:label_end].tobytes(), frame[start:end], end + len(self._no_tags)

    def _count(self, frame: memoryview, at: int) -> tuple[int, int]:
        """Read the length of an array that is not null. Returns it, and the position after it."""
        if self._flexible:
            count, at = read_uvarint(frame, at)
            count -= 1
        else:
            (count,) = _int32.unpack_from(frame, at)
            at += _int32.size
        if count < 0:
            raise _Unusual
        return count, at

    def _text(self, frame: memoryview, at: int) -> tuple[int, int]:
        """Returns where the characters of a string that is not null begin and end."""
        if self._flexible:
            length, at = self._count(frame, at)
        else:
            (length,) = _int16.unpack_from(frame, at)
            at += _int16.size
        if not 0 <= length < 1 << 15:
            raise _Unusual
        return at, at + length

    def topic_of(self, label: bytes) -> str | UUID:
        """The id or the name that a label holds. A name that is not UTF-8 gets replacement characters."""
        if self.by_id:
            return UUID(bytes=label)
        return label[self._text(memoryview(label), 0)[0] :].decode(errors="replace")

    def set_max_wait(self, frame: memoryview, body_at: int, max_wait_ms: int) -> None:
        """Overwrite max_wait_ms in a request."""
        _int32.pack_into(frame, body_at + self._wait_at, max_wait_ms)

    # -- the response ----------------------------------------------------------------------------------------

    def label(self, topic: str | UUID) -> bytes:
        """The label of a topic's id or name."""
        if isinstance(topic, UUID):
            return topic.bytes
        name = topic.encode()
        return (self._length(len(name)) if self._flexible else _int16.pack(len(name))) + name

    def entry(self, index: int, end: int, stable: int, start: int, isolation: int, records: Buffer) -> bytes:
        """A partition's entry, with its high watermark, last stable offset and log start offset."""
        if self._version >= _LOG_START_SINCE:
            offsets = self._offsets(index, end, stable, start, self._no_aborted[isolation])
        else:
            offsets = self._offsets(index, end, stable, self._no_aborted[isolation])
        return b"".join((offsets, self._length(len(records)), records, self._no_tags))

    def records_in(self, entry: bytes, size: int) -> memoryview:
        """The records of an entry, which have `size` bytes."""
        end = len(entry) - len(self._no_tags)
        return memoryview(entry)[end - size : end]

    def response(
        self, correlation_id: int, throttle_ms: int, session_id: int, topics: list[tuple[bytes, list[bytes]]]
    ) -> list[bytes]:
        """The parts of a whole response frame. `topics` has the label and the entries of each topic."""
        no_tags, int32 = self._no_tags, _int32.pack
        head = int32(correlation_id) + no_tags + int32(throttle_ms)
        if self._version >= _SESSIONS_SINCE:
            head += b"\0\0" + int32(session_id)  # The error code comes first.
        parts = [head + self._length(len(topics))]
        for label, entries in topics:
            parts.append(label + self._length(len(entries)))
            parts += entries
            parts.append(no_tags)
        parts.append(no_tags)
        parts[0] = int32(sum(map(len, parts))) + parts[0]
        return parts


def fetch_layout(version: int) -> FetchLayout | None:
    """The layout of a version of Fetch, or None if the broker does not offer that version."""
    offered = APIS[ApiKey.FETCH]
    return _layout(version) if offered.min <= version <= offered.max else None


_layout = cache(FetchLayout)
