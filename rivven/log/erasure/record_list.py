"""Encodes the list of the records that an erasure must remove from one partition.

The list is a byte string of pairs: offset and timestamp, each i64 big endian, ascending by offset. In this
form it is stored in the metadata and sent to worker processes, and can be searched without being decoded.
Every argument called `records` is such a list, except that of `encode_pairs`.

The timestamp tells the listed record from another one that got its offset after an unclean election.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import starmap
from struct import Struct

_PAIR = Struct(">qq")


def encode_pairs(records: Iterable[tuple[int, int]]) -> bytes:
    """Encodes (offset, timestamp) pairs, which must ascend by offset, as an erasure's list of records."""
    return b"".join(starmap(_PAIR.pack, records))


def pairs(records: bytes) -> Iterator[tuple[int, int]]:
    return _PAIR.iter_unpack(records)


def offsets(records: bytes) -> list[int]:
    return [offset for offset, _ in pairs(records)]


def count(records: bytes) -> int:
    return len(records) // _PAIR.size


def first_offset(records: bytes) -> int:
    offset: int = _PAIR.unpack_from(records)[0]
    return offset


def merged(one: bytes, other: bytes) -> bytes:
    return encode_pairs(sorted({*pairs(one), *pairs(other)}))


def between(records: bytes, start: int, end: int) -> bytes:
    """Returns the part of an encoded erasure list with the offsets from `start` to before `end`."""
    positions = range(0, len(records), _PAIR.size)
    first, stop = (
        bisect_left(positions, offset, key=lambda at: _PAIR.unpack_from(records, at)[0])
        for offset in (start, end)
    )
    return records[first * _PAIR.size : stop * _PAIR.size]
