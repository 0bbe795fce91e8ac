"""The sparse indexes of one segment: offset -> position and timestamp -> offset, in Kafka's file formats.

Pure. `.index` holds (relative offset u32, position u32): the LAST offset of a batch and where that batch
begins; `.timeindex` holds (timestamp i64, relative offset u32): the largest timestamp so far and the last
offset of the batch that has it. Both big endian and ascending, at most one entry per index.interval.bytes. An
index is a hint about a log, never evidence: whatever does not fit is rebuilt from the batches.

A full segment has a quarter of a million entries, and the event loop encodes and decodes the index of the
active one. So both work on whole columns, for which a time entry counts as three 32-bit words.
"""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_left, bisect_right
from operator import lt

OFFSET_ENTRY_BYTES = 8
TIME_ENTRY_BYTES = 12

_SWAP = sys.byteorder == "little"


class SegmentIndex:
    """A segment's offset index and time index, in memory. Offsets are relative to the segment's base
    offset.
    """

    __slots__ = ("_offsets", "_positions", "_time_offsets", "_times")

    def __init__(self) -> None:
        self._offsets = array("I")
        self._positions = array("I")
        self._times = array("q")
        self._time_offsets = array("I")

    def __len__(self) -> int:
        """Entries of the offset index."""
        return len(self._offsets)

    @property
    def bytes_used(self) -> int:
        """The bytes of memory that the entries take."""
        return OFFSET_ENTRY_BYTES * len(self._offsets) + TIME_ENTRY_BYTES * len(self._times)

    @property
    def entries(self) -> list[tuple[int, int]]:
        """The offset index as (relative last offset, position) pairs."""
        return list(zip(self._offsets, self._positions, strict=True))

    @property
    def time_entries(self) -> list[tuple[int, int]]:
        """The time index as (timestamp, relative last offset) pairs."""
        return list(zip(self._times, self._time_offsets, strict=True))

    def add(self, relative_offset: int, position: int) -> None:
        """Index the batch that begins at `position` and ends with `relative_offset`."""
        self._offsets.append(relative_offset)
        self._positions.append(position)

    def add_time(self, timestamp: int, relative_offset: int) -> None:
        """Record that no batch up to `relative_offset` is later than `timestamp`, if both values ascend."""
        if self._times and (timestamp <= self._times[-1] or relative_offset <= self._time_offsets[-1]):
            return
        self._times.append(timestamp)
        self._time_offsets.append(relative_offset)

    def entry_before(self, relative_offset: int) -> tuple[int, int]:
        """Returns the entry to scan from as (position, relative last offset); (0, -1) means the start."""
        at = bisect_right(self._offsets, relative_offset) - 1
        return (self._positions[at], self._offsets[at]) if at >= 0 else (0, -1)

    def time_before(self, timestamp: int) -> tuple[int, int] | None:
        """Returns the last time entry (timestamp, relative last offset) earlier than `timestamp`, or None. No
        batch up to that offset has a later timestamp than the entry."""
        at = bisect_left(self._times, timestamp) - 1
        return (self._times[at], self._time_offsets[at]) if at >= 0 else None

    def last_time(self) -> tuple[int, int] | None:
        """Returns the last entry of the time index as (timestamp, relative last offset of its batch), or
        None.
        """
        if not self._times:
            return None
        return self._times[-1], self._time_offsets[-1]

    def latest_time_before(self, relative_offset: int) -> tuple[int, int] | None:
        """Returns the last time index entry (timestamp, relative last offset) whose batch ends before
        `relative_offset`, or None.
        """
        at = bisect_left(self._time_offsets, relative_offset) - 1
        if at < 0:
            return None
        return self._times[at], self._time_offsets[at]

    def copy(self) -> SegmentIndex:
        other = SegmentIndex()
        other._offsets, other._positions = self._offsets[:], self._positions[:]
        other._times, other._time_offsets = self._times[:], self._time_offsets[:]
        return other

    def copy_time_entries(self, other: SegmentIndex) -> None:
        """Take over the time entries of another index of the same segment."""
        self._times, self._time_offsets = other._times, other._time_offsets

    def truncate(self, position: int, relative_offset: int) -> None:
        """Drops the index entries of the batches at or after `position`, whose offsets are `relative_offset`
        and more.
        """
        at = bisect_left(self._positions, position)
        del self._offsets[at:], self._positions[at:]
        at = bisect_left(self._time_offsets, relative_offset)
        del self._times[at:], self._time_offsets[at:]

    def encode_offsets(self) -> bytes:
        """The content of the `.index` file."""
        pairs = array("I", bytes(OFFSET_ENTRY_BYTES * len(self._offsets)))
        pairs[0::2] = self._offsets
        pairs[1::2] = self._positions
        if _SWAP:
            pairs.byteswap()
        return pairs.tobytes()

    def encode_times(self) -> bytes:
        """The content of the `.timeindex` file."""
        times, offsets = array("q", self._times), array("I", self._time_offsets)
        if _SWAP:
            times.byteswap()
            offsets.byteswap()
        # Each entry is three words: the two halves of its timestamp, and its offset.
        halves = array("I", times.tobytes())
        words = array("I", bytes(TIME_ENTRY_BYTES * len(times)))
        words[0::3] = halves[0::2]
        words[1::3] = halves[1::2]
        words[2::3] = offsets
        return words.tobytes()

    @classmethod
    def decode(cls, offsets: bytes, times: bytes, segment_bytes: int) -> SegmentIndex | None:
        """Read the contents of both files; None when they do not fit a segment of this size."""
        if len(offsets) % OFFSET_ENTRY_BYTES or len(times) % TIME_ENTRY_BYTES:
            return None
        pairs = array("I", offsets)
        if _SWAP:
            pairs.byteswap()
        index = cls()
        index._offsets = pairs[0::2]
        index._positions = pairs[1::2]
        words = array("I", times)
        index._time_offsets = words[2::3]
        del words[2::3]
        index._times = array("q", words.tobytes())
        if _SWAP:
            index._times.byteswap()
            index._time_offsets.byteswap()
        if index._positions and index._positions[-1] >= segment_bytes:
            return None
        columns = (index._offsets, index._positions, index._times, index._time_offsets)
        return index if all(map(_is_ascending, columns)) else None


def _is_ascending(column: array[int]) -> bool:
    return all(map(lt, column, column[1:]))
