"""The per-segment index of aborted transactions, and the lookup of those that a fetch must report. No I/O.

An aborted transaction's batches stay in the log, followed by its abort marker. A consumer that reads only
committed records gets the list of aborted transactions with each fetch, and drops their batches itself.

- `AbortedIndex` lists the transactions whose markers are in one segment. `transactions` fills it, and
  `abort_index_files` saves it. It holds only offsets, so it stays right when its segment is rewritten.
- `AbortedBatches` finds the transaction of a batch, for code that must skip aborted records itself.
- `fit_to_batches` corrects a fetch's list where markers are gone, because compaction has removed them or an
  operator has declared them lost in a repair.

A range `start..end` includes `start`, but not `end`.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from struct import Struct
from typing import NamedTuple

from crc32c import crc32c

from rivven.records.batch import BytesLike, assemble_batch, iterate_batches, parse_header

ENTRIES_MAX = 16_384
"""A segment is closed after this many aborted transactions, so that their index takes at most 384 KiB."""

_entry = Struct(">qqq")
_summary = Struct(">qqqqqII")
SUMMARY_BYTES = _summary.size
_marker_offset = attrgetter("marker_offset")


class Aborted(NamedTuple):
    """An aborted transaction: its first offset, the offset of its abort marker, and its producer."""

    first_offset: int
    marker_offset: int
    producer_id: int


def decode_entries(entries: BytesLike) -> Iterator[Aborted]:
    return map(Aborted._make, _entry.iter_unpack(entries))


@dataclass(slots=True, eq=False)
class AbortedIndex:
    """The transactions whose abort markers were appended to one segment, in the order of those markers.

    The integer fields are the index's summary. The summary is always in memory and is stored in the producer
    snapshot, so a lost or outdated index file is detected.
    """

    base_offset: int
    first_offset: int
    """No transaction in this index begins before this offset."""
    first_marker: int
    last_marker: int
    longest: int = 0
    """The most offsets that one transaction in this index spans."""
    size: int = 0
    """The length of the packed entries in bytes. `crc` is their checksum."""
    crc: int = 0
    entries: bytearray | None = field(default_factory=bytearray)
    """The packed aborted transactions, or None while they are only in the index's file."""
    saved: bool = False
    """Whether the index's file has all entries, so that they may be dropped from memory."""

    @classmethod
    def of_summary(cls, payload: bytes, position: int) -> AbortedIndex:
        index = cls(*_summary.unpack_from(payload, position))
        index.entries = None
        index.saved = True
        return index

    @property
    def summary(self) -> bytes:
        offsets = self.base_offset, self.first_offset, self.first_marker, self.last_marker
        return _summary.pack(*offsets, self.longest, self.size, self.crc)

    @property
    def full(self) -> bool:
        return self.size >= ENTRIES_MAX * _entry.size

    def add(self, aborted: Aborted) -> None:
        assert self.entries is not None
        packed = _entry.pack(*aborted)
        self.entries += packed
        self.size = len(self.entries)
        self.crc = crc32c(packed, self.crc)
        self.saved = False
        self.first_offset = min(self.first_offset, aborted.first_offset)
        self.last_marker = aborted.marker_offset
        self.longest = max(self.longest, aborted.marker_offset - aborted.first_offset)

    def replace(self, aborted: Sequence[Aborted]) -> None:
        self.entries = bytearray()
        self.size = 0
        self.crc = 0
        self.saved = False
        for each in aborted:
            self.add(each)

    def between(self, start: int, end: int) -> Iterator[Aborted]:
        """Yields the aborted transactions that overlap the offsets `start..end`. The index's entries must be
        in memory.
        """
        entries, positions = self.entries, range(0, self.size, _entry.size)
        assert entries is not None

        def marker_at(position: int) -> int:
            return int(_entry.unpack_from(entries, position)[1])

        low = bisect_left(positions, start, key=marker_at)
        # The entries are sorted by marker. No transaction with a later marker can begin before `end`.
        high = bisect_left(positions, end + self.longest, low, key=marker_at)
        near = _entry.iter_unpack(entries[low * _entry.size : high * _entry.size])
        return (Aborted._make(fields) for fields in near if fields[0] < end)


class AbortedBatches:
    """Tells whether a batch belongs to an aborted transaction. Each producer's aborted transactions must be
    supplied in offset order.
    """

    def __init__(self, aborted: Iterable[Aborted]) -> None:
        self._by_producer: dict[int, list[Aborted]] = {}
        for each in aborted:
            self._by_producer.setdefault(each.producer_id, []).append(each)

    def find(self, producer_id: int, offset: int) -> Aborted | None:
        """The aborted transaction that this producer's batch at `offset` belongs to, or None."""
        own = self._by_producer.get(producer_id, ())
        at = bisect_right(own, offset, key=_marker_offset)
        return own[at] if at < len(own) and own[at].first_offset <= offset else None


def empty_aborted_batches(aborted: Iterable[Aborted], batches: bytes) -> bytes:
    """Replace the batches of these aborted transactions by empty batches without a producer id, at the same
    offsets.
    """
    unwanted, result = AbortedBatches(sorted(aborted, key=_marker_offset)), bytearray()
    for at, header in iterate_batches(batches):
        if unwanted.find(header.producer_id, header.base_offset):
            empty = header._replace(
                attributes=0, producer_id=-1, producer_epoch=-1, base_sequence=-1, record_count=0
            )
            result += assemble_batch(empty, b"")
        else:
            result += batches[at : at + header.size_bytes]
    return bytes(result)


def fit_to_batches(aborted: list[Aborted], buffers: list[BytesLike]) -> tuple[list[Aborted], list[BytesLike]]:
    """Fit a fetch's aborted transactions and batches to a log with gaps, where abort markers may be gone.

    Within one response, a consumer drops a producer's batches until it meets the marker. So a transaction is
    listed only if the response has one of its batches. If a repair declared the marker lost, the response
    ends before that producer's next batch.
    """
    batches, at = AbortedBatches(aborted), 0
    listed: list[Aborted] = []
    # By producer: the offset of the marker that ends the transaction which was listed last.
    awaited: dict[int, int] = {}
    for number, buffer in enumerate(buffers):
        while at < len(buffer):  # A header is never split between buffers.
            header = parse_header(buffer, at)
            producer_id, offset = header.producer_id, header.base_offset
            if producer_id not in awaited:
                if found := batches.find(producer_id, offset):
                    listed.append(found)
                    awaited[producer_id] = found.marker_offset
            elif offset == awaited[producer_id]:
                del awaited[producer_id]
            elif offset > awaited[producer_id]:
                # The marker is gone. The consumer would drop this batch too, so the response ends before it.
                return listed, [*buffers[:number], buffer[:at]] if at else buffers[:number]
            at += header.size_bytes
        # A decrypted batch's records may continue in the next buffer.
        at -= len(buffer)
    return listed, buffers
