"""Finds the records of an erasure in one batch, and rebuilds the batch without them. It does no I/O.

The worker jobs in `erasure.jobs` create an `Erasing`, and show it one batch after another.

A batch is rebuilt as compaction does it: offsets, epochs, producer fields and the codec stay. Transaction
markers are never touched. A batch that loses all its records is dropped, because some clients stall on empty
ones, unless it is the last of a producer or of the log.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping
from hashlib import sha256
from typing import NamedTuple

from rivven.errors import CorruptMessage
from rivven.log.compaction.batch import filter_records, without_records
from rivven.log.erasure import record_list
from rivven.records.batch import BatchHeader, RecordsUnreadable, batch_body, batch_spans
from rivven.records.record import RecordSpan


class Sighting(NamedTuple):
    """A record that must be erased but is still in the log. `horizon_ms` is its batch's delete horizon, or
    -1.
    """

    offset: int
    tombstone: bool
    horizon_ms: int


class Erasing:
    """Removes records from batches: those that `records` lists, and all below the offset `floor`.

    `records` has encoded pairs of offset and timestamp (`erasure.record_list`), in any order. `needed` has
    the last offsets of the batches that must stay even if they lose all their records.
    """

    def __init__(self, floor: int, records: bytes, needed: Collection[int] = ()) -> None:
        self._floor = floor
        self._records = set(record_list.pairs(records))
        self._offsets = sorted({offset for offset, _ in self._records})
        self._needed = frozenset(needed)
        self.end = max(floor, self._offsets[-1] + 1 if self._offsets else 0)
        """The offset from which no record has to be erased."""
        self.mismatched: list[int] = []
        """The offsets that were listed for erasure, but now hold a different record, judged by its
        timestamp."""

    def first_to_erase(self, batch: memoryview, header: BatchHeader) -> Sighting | None:
        """Returns the batch's first record that must go. Raises CorruptMessage if it cannot be parsed."""
        if not self._may_contain_listed(header):
            return None
        if header.last_offset < self._floor:
            return Sighting(header.base_offset, tombstone=False, horizon_ms=-1)
        for span in self._records_to_erase(header, _body(batch, header)):
            horizon = header.delete_horizon_ms
            offset = header.base_offset + span.offset_delta
            return Sighting(offset, span.value_start < 0, -1 if horizon is None else horizon)
        return None

    def without_erased(self, batch: memoryview, header: BatchHeader) -> memoryview | bytearray | None:
        """Returns the batch without the erased records: the same object if it has none, and None if the batch
        is dropped. Raises CorruptMessage.
        """
        if not self._may_contain_listed(header):
            return batch
        if header.last_offset >= self._floor:
            body = _body(batch, header)
            erased = {span.offset_delta for span in self._records_to_erase(header, body)}
            if not erased:
                return batch
            if len(erased) < header.record_count:
                return filter_records(batch, header, body, lambda span: span.offset_delta not in erased)
        # No record of the batch is left.
        return without_records(header) if header.last_offset in self._needed else None

    def listed_keys(self, batch: memoryview, header: BatchHeader) -> Iterator[tuple[bytes, int]]:
        """Yields the key's digest and the offset of each listed record with a key. Raises CorruptMessage."""
        if self._may_contain_listed(header):
            body = _body(batch, header)
            for span in self._records_to_erase(header, body):
                if span.key_start >= 0:
                    yield _key_digest(body, span), header.base_offset + span.offset_delta

    def _may_contain_listed(self, header: BatchHeader) -> bool:
        """Whether the batch may have a record that must be erased, judged by its header."""
        first = self._next_listed_offset(header.base_offset)
        has_listed = first is not None and first <= header.last_offset
        if header.is_control:
            if has_listed:  # A transaction's marker lies where the search saw a record.
                self.mismatched.append(header.base_offset)
            return False
        return header.record_count > 0 and (has_listed or header.base_offset < self._floor)

    def _next_listed_offset(self, offset: int) -> int | None:
        """Returns the first offset from `offset` on that is listed for erasure, or None."""
        at = bisect_left(self._offsets, offset)
        return self._offsets[at] if at < len(self._offsets) else None

    def _records_to_erase(self, header: BatchHeader, body: bytes) -> Iterator[RecordSpan]:
        """Yields the batch's records that must be erased. A listed record is recognised by its offset and
        timestamp.
        """
        try:
            for span in batch_spans(header, body):
                offset = header.base_offset + span.offset_delta
                timestamp = _timestamp(header, span)
                # Some clients report every negative timestamp as -1.
                same = (offset, timestamp) in self._records or (offset, max(timestamp, -1)) in self._records
                if same or offset < self._floor:
                    yield span
                elif self._next_listed_offset(offset) == offset:
                    self.mismatched.append(offset)
        except RecordsUnreadable:
            raise _parse_error(header) from None


def records_before(
    batch: memoryview, header: BatchHeader, ends: Mapping[bytes, int]
) -> Iterator[tuple[int, int]]:
    """Yields the offset and the timestamp of each record that lies below the offset which `ends` has for its
    key's digest. Raises CorruptMessage.
    """
    if header.is_control or not header.record_count:
        return
    body = _body(batch, header)
    try:
        for span in batch_spans(header, body):
            offset = header.base_offset + span.offset_delta
            if span.key_start >= 0 and offset < ends.get(_key_digest(body, span), 0):
                yield offset, _timestamp(header, span)
    except RecordsUnreadable:
        raise _parse_error(header) from None


def _key_digest(body: bytes, span: RecordSpan) -> bytes:
    """Stands for a key, which may be large, and may be the identifier of a person."""
    return sha256(body[span.key_start : span.key_end]).digest()[:16]


def _timestamp(header: BatchHeader, span: RecordSpan) -> int:
    return header.max_timestamp if header.log_append_time else header.base_timestamp + span.timestamp_delta


def _body(batch: memoryview, header: BatchHeader) -> bytes:
    try:
        return batch_body(batch, 0, header)
    except RecordsUnreadable:
        raise _parse_error(header) from None


def _parse_error(header: BatchHeader) -> CorruptMessage:
    return CorruptMessage(f"the records of the batch at offset {header.base_offset} do not parse")
