"""Loads a coordinator's state from a shard, one partition of its internal topic, in time slices.

The state depends only on the newest record of each key, so a load skips as much of the rest as it can.

Steps
-----
1. Search backwards for the newest index.
2. Read the records that it lists.
3. Read the tail, whose records and transaction markers may turn earlier records into history.
4. Yield what is still live. The state machine never decodes history.

`live_records` tracks which offsets are live, and explains why an index cannot be outdated.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import AsyncIterator, Iterator
from typing import NamedTuple

from rivven.core.time_slices import TimeSlice
from rivven.machine.journal import JournalCorrupt
from rivven.machine.state_machine import JournalRecord
from rivven.records.batch import (
    BatchHeader,
    batch_body,
    batch_spans,
    crc_matches,
    iterate_batches,
    read_records,
)
from rivven.records.control import read_marker
from rivven.records.record import RecordSpan, record_at
from rivven.shards.live_records import (
    INDEX_HEADER,
    LiveIndex,
    LiveRecords,
    decode_index,
    tail_length,
)
from rivven.shards.memory_pools import read_headers, with_principal
from rivven.shards.store import PartitionStore
from rivven.shards.transactional_records import ProducerEpoch, TransactionalRecord

_log = logging.getLogger("rivven.coordinator")

LOAD_BYTES = 256 << 10
"""The most bytes of one read, unless a single batch is larger."""

NEARBY_OFFSETS = 2_048
"""Indexed records within this many offsets of each other are fetched with one read."""
USUAL_RECORD_BYTES = 128
"""The assumed size of a record, to estimate how many bytes one read needs for the indexed records nearby."""

FIRST_WINDOW = 16
"""How many offsets at the end of a coordinator's log are searched first for the newest index record, which
lists the records that a load needs. Each further step backwards searches four times as many.
"""

HEADERS_CACHED = 4_096
"""The most distinct sets of record headers that a load keeps in parsed form."""


class _Found(NamedTuple):
    """A record that nothing read so far has replaced. `producer` is None outside a transaction."""

    key: bytes | None
    value: bytes | None
    principal_and_topic_id: tuple[str, bytes]
    producer: ProducerEpoch | None


class _Read(NamedTuple):
    """Whole batches, and the offset at which the next read continues."""

    data: bytes
    next_offset: int


class Loader:
    """One load of a shard's committed log below offset `end`. It also fills `live` with the offsets of the
    live records, from which the next index is written.
    """

    def __init__(self, store: PartitionStore, end: int, live: LiveRecords, turn: TimeSlice) -> None:
        self._store = store
        self._end = end
        self._live = live
        self._turn = turn
        self._found: dict[int, _Found] = {}
        """The records that are live so far, by offset in ascending order."""
        self._headers: dict[bytes, tuple[str, bytes]] = {}
        """Parsed headers by their bytes. Most records have the same."""
        self.records_read = 0
        self.tail = 0
        """The length of the log after the newest index, as `tail_length` counts it."""

    async def records(self) -> AsyncIterator[JournalRecord]:
        """The live records in offset order. Raises JournalCorrupt, or what reading the log raises."""
        live = self._live
        turn = self._turn
        # A record that a later one replaces is dropped at once, so memory holds only what is live.
        live.on_history = self._found.pop
        index = await self._newest_index()
        # If a repair has declared a listed record lost, the value before it is the best that is left.
        if index is None or self._store.has_lost_records:
            await self._read_tail(0)
        else:
            await self._read_listed(index)
            await self._read_tail(index.end)
        live.on_history = None
        for offset in list(self._found):
            key, value, headers, producer = self._found.pop(offset)
            if producer is None or live.is_settled(key or b"", offset):
                yield with_principal(JournalRecord(key, value), *headers)
            else:
                yield TransactionalRecord.of(producer, key, value, *headers)
            if turn.over():  # The time that the caller took to apply the record counts too.
                await turn.next()

    # -- finding the index -----------------------------------------------------------------------------------

    async def _newest_index(self) -> LiveIndex | None:
        """Returns the log's newest index of live records, or None if there is no readable one.

        It searches backwards from the end, so that the search costs no more than a few times the tail.
        """
        below = self._end
        width = FIRST_WINDOW
        while below > self._store.log_start_offset:
            first = max(below - width, self._store.log_start_offset)
            if (stored := await self._last_index_in(first, below)) is not None:
                try:
                    return await self._turn.through(decode_index(stored))
                except ValueError as error:
                    _log.warning("an index of live records is ignored, so the whole log is read: %s", error)
                    return None
            below = first
            width = 4 * width
        return None

    async def _last_index_in(self, offset: int, below: int) -> bytes | None:
        """Returns the encoded bytes of the last index found by reading from `offset` up to `below`, or
        None."""
        last = None
        while offset < below:
            data, offset = await self._read(offset, LOAD_BYTES)
            # A client can put these bytes into a value, so only parsing tells. But most reads need none.
            if INDEX_HEADER.encode() not in data:
                continue
            for position, header in iterate_batches(data):
                last = _index_in(data, position, header) or last
                if self._turn.over():
                    await self._turn.next()
        return last

    # -- reading records -------------------------------------------------------------------------------------

    async def _read_listed(self, index: LiveIndex) -> None:
        """Reads the records that the index lists, except those that compaction or retention has removed."""
        listed = sorted(index.settled + index.open)
        open_offsets = set(index.open)
        # `listed[at]` is always the next offset to read. Each `bisect_left(listed, x)` gives the position of
        # the first listed offset that is at least x.
        at = bisect_left(listed, self._store.log_start_offset)
        while at < len(listed):
            # Size the read to reach the last listed offset that is near the next one.
            farthest = listed[bisect_left(listed, listed[at] + NEARBY_OFFSETS, at) - 1]
            size = min(LOAD_BYTES, (farthest - listed[at] + 1) * USUAL_RECORD_BYTES)
            data, next_offset = await self._read(listed[at], size)
            for position, header in iterate_batches(data):
                # `listed[at:following]` are the unread offsets up to this batch's end. The batch is parsed
                # only if one of them lies inside it: compaction may have removed them all.
                following = bisect_left(listed, header.last_offset + 1, at)
                if following > at and listed[following - 1] >= header.base_offset:
                    await self._load_listed(data, position, header, set(listed[at:following]), open_offsets)
                at = following
                if self._turn.over():
                    await self._turn.next()
            # Skip listed offsets that the read has passed without finding them.
            at = bisect_left(listed, next_offset, at)

    async def _load_listed(
        self, data: bytes, position: int, header: BatchHeader, wanted: set[int], open_offsets: set[int]
    ) -> None:
        """Takes the records at the offsets `wanted` from one batch. Those in `open_offsets` still wait for
        their transaction's marker.
        """
        _check_crc(data, position, header)
        body = batch_body(data, position, header)
        producer = _producer_of(header)
        for span in _record_spans(header, body):
            offset = header.base_offset + span.offset_delta
            if offset in wanted:
                # A settled record of a transaction counts without its marker, which lies before the tail.
                self._load_record(body, span, offset, producer if offset in open_offsets else None)
                wanted.remove(offset)
                if not wanted:
                    return
            if self._turn.over():
                await self._turn.next()

    async def _read_tail(self, offset: int) -> None:
        """Reads every record from `offset` to the end, each of which may replace or delete an earlier one."""
        offset = max(offset, self._store.log_start_offset)
        while offset < self._end:
            data, offset = await self._read(offset, LOAD_BYTES)
            for position, header in iterate_batches(data):
                await self._load_batch(data, position, header)
                if self._turn.over():
                    await self._turn.next()

    async def _load_batch(self, data: bytes, position: int, header: BatchHeader) -> None:
        """Loads all records of one batch after the newest index, or ends a transaction if the batch is its
        marker.
        """
        _check_crc(data, position, header)
        self.tail += tail_length(max(1, header.record_count), header.size_bytes)
        if not header.record_count:
            return
        if header.is_control:
            if header.is_transactional:
                self.records_read += 1
                commit = read_marker(data, position, header).commit
                self._live.end_transaction(header.producer_id, commit=commit)
            return
        body = batch_body(data, position, header)
        producer = _producer_of(header)
        for span in _record_spans(header, body):
            self._load_record(body, span, header.base_offset + span.offset_delta, producer)
            if self._turn.over():
                await self._turn.next()

    def _load_record(
        self, body: bytes, span: RecordSpan, offset: int, producer: ProducerEpoch | None
    ) -> None:
        """Makes a record the newest of its key. A tombstone outside a transaction only removes the key."""
        self.records_read += 1
        key = body[span.key_start : span.key_end] if span.key_start >= 0 else None
        value = body[span.value_start : span.value_end] if span.value_start >= 0 else None
        if producer is not None:
            self._live.stage(key or b"", offset, producer.id)
        elif value is not None:
            self._live.put(key or b"", offset)
        else:
            self._live.remove(key or b"")
            return
        self._found[offset] = _Found(key, value, self._headers_of(body, span), producer)

    def _headers_of(self, body: bytes, span: RecordSpan) -> tuple[str, bytes]:
        """Returns the principal that is charged for a record, and its topic id, from the record's headers."""
        stored = body[span.value_end : span.end]
        parsed = self._headers.get(stored)
        if parsed is None:
            if len(self._headers) >= HEADERS_CACHED:
                self._headers.clear()
            parsed = self._headers[stored] = read_headers(record_at(body, span, 0, 0))
        return parsed

    async def _read(self, offset: int, max_bytes: int) -> _Read:
        result = await self._store.read_from(offset, max_bytes)
        # The reads of many shards may end in one turn of the loop. This makes them continue one by one.
        if self._turn.over():
            await self._turn.next()
        if not result.size:  # Compaction took everything up to the end.
            return _Read(b"", self._end)
        return _Read(b"".join(result.buffers), result.next_offset)  # A sealed batch may come in two buffers.


def _index_in(data: bytes, position: int, header: BatchHeader) -> bytes | None:
    """Returns the encoded index of live records that this batch holds, or None for any other batch."""
    if header.record_count != 1 or header.is_control:
        return None
    if data.find(INDEX_HEADER.encode(), position, position + header.size_bytes) < 0:
        return None
    _check_crc(data, position, header)
    (record,) = read_records(data, position, header)
    return dict(record.headers).get(INDEX_HEADER)


def _check_crc(data: bytes, position: int, header: BatchHeader) -> None:
    if not crc_matches(data, position, header):
        raise JournalCorrupt(f"the coordinator's log has a bad checksum at offset {header.base_offset}")


def _record_spans(header: BatchHeader, body: bytes) -> Iterator[RecordSpan]:
    return batch_spans(header, body, headers=False)  # `_headers_of` parses each distinct set once.


def _producer_of(header: BatchHeader) -> ProducerEpoch | None:
    return ProducerEpoch(header.producer_id, header.producer_epoch) if header.is_transactional else None
