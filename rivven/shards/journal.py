"""A machine's journal in a partition of an internal topic, through the ordinary partition log.

One append is one record batch at most, and a batch is whole or absent, so an append is atomic. Appends of one
turn of the event loop share a batch. It does not know what the records mean, and never compacts: the log's
own compactor keeps the latest value per key, which is all that its machines need.

When the log refuses a batch (disk full) everything appended before it first completes, everything appended
after it fails with it, and then the journal is usable again. When a written batch cannot be committed it is
unknown what a restart will find, and the journal refuses everything from then on.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Protocol

from rivven.clock import Clock
from rivven.errors import RivvenError
from rivven.log.batch_search import ReadResult
from rivven.log.producers import SequenceRefused
from rivven.machine.journal import EntryRefused, Journal, JournalCorrupt
from rivven.machine.state_machine import JournalRecord
from rivven.records.batch import build_batch, crc_matches, iterate_batches, read_records
from rivven.records.control import Marker, read_marker
from rivven.records.record import Record
from rivven.shards.pools import charged, principal_of, topic_id_of
from rivven.shards.transactional import ProducerEpoch, TransactionalRecord, TransactionEnded

LOAD_BYTES = 1 << 20
"""Bytes per read while loading. Parsing them blocks other tasks for a few milliseconds."""

BATCH_BYTES_MAX = 512 << 10
"""Appends share a batch up to here. Kafka tools read the topic with max.message.bytes of about 1 MiB; only
a single append that is larger by itself (a group of thousands) goes beyond."""

RECORD_OVERHEAD_BYTES = 74
"""The most bytes that a record adds to its key, value and principal: lengths, deltas and a topic id."""

PRINCIPAL_HEADER = "principal"
TOPIC_ID_HEADER = "topic_id"


class PartitionStore(Protocol):
    """The part of `cluster.partition.Partition` that the journal needs."""

    @property
    def leader_epoch(self) -> int: ...

    @property
    def log_start_offset(self) -> int: ...

    @property
    def log_end_offset(self) -> int: ...

    def append_internal(self, batch: bytearray, now_ms: int) -> int:
        """Append one batch; returns its last offset. A RivvenError means that nothing was written."""
        ...

    def append_marker(
        self, producer_id: int, producer_epoch: int, marker: Marker, now_ms: int, *, transaction_version: int
    ) -> int:
        """Like `append_internal`, for the end of a transaction."""
        ...

    def when_committed(self, last_offset: int, callback: Callable[[RivvenError | None], None]) -> None:
        """Call back, in offset order, once the offset is below the high watermark or never will be."""
        ...

    async def read_from(self, offset: int, max_bytes: int) -> ReadResult:
        """Whole committed batches from the one that contains or follows `offset`, at least one."""
        ...


class _Append:
    """One call of `append` until its future is settled."""

    __slots__ = ("future", "records", "size")

    def __init__(self, records: Sequence[JournalRecord], future: asyncio.Future[int]) -> None:
        self.records = records
        self.future = future
        self.size = sum(
            len(each.key or b"") + len(each.value or b"") + len(principal_of(each)) + RECORD_OVERHEAD_BYTES
            for each in records
        )

    def fail(self, error: RivvenError) -> None:
        if not self.future.done():
            self.future.set_exception(error)


class PartitionJournal(Journal):
    """`machine.journal.Journal` over a `PartitionStore`; belongs to the event loop."""

    def __init__(self, store: PartitionStore, clock: Clock) -> None:
        super().__init__()
        self._store = store
        self._clock = clock
        self._unwritten: list[_Append] = []
        self._written = 0
        """Batches in the log that are not committed yet."""
        self._refused: list[_Append] = []
        """Appends that fail as soon as everything before them is committed."""
        self._refusal: RivvenError | None = None
        self._broken: RivvenError | None = None

    @property
    def compaction_due(self) -> bool:
        return False

    async def compact(self, records: Iterable[JournalRecord], index: int) -> None:
        """Do nothing, because the log compacts the topic by key."""

    async def load(self) -> AsyncIterator[JournalRecord]:
        """All committed records in order. Raises JournalCorrupt, or what reading the log raises."""
        store = self._store
        end = store.log_end_offset
        if end > store.log_start_offset:
            await self._committed_up_to(end - 1)
        offset = store.log_start_offset
        while offset < end:
            result = await store.read_from(offset, LOAD_BYTES)
            if not result.size:
                break  # compaction took everything up to the end
            for record in _records(b"".join(result.buffers)):  # A sealed batch may come in two buffers.
                yield record
            offset = result.next_offset
            await asyncio.sleep(0)

    def append(self, records: Sequence[JournalRecord]) -> asyncio.Future[int]:
        """See `Journal.append`; raises at once when an earlier batch was lost."""
        if self._broken is not None:
            raise self._broken
        loop = asyncio.get_running_loop()
        append = _Append(records, loop.create_future())
        if self._refusal is not None:
            self._refused.append(append)
            return append.future
        if records and isinstance(records[0], TransactionalRecord):
            # It is written at once, so that no marker comes between its verification and its batch.
            self._write()
            self._write_batch([append], records[0].part)
            return append.future
        self._unwritten.append(append)
        if len(self._unwritten) == 1:
            loop.call_soon(self._write)
        return append.future

    async def close(self) -> None:
        """Write the appends that the caller did not wait for. The log is closed by its owner."""
        self._write()

    async def _committed_up_to(self, last_offset: int) -> None:
        result: asyncio.Future[RivvenError | None] = asyncio.get_running_loop().create_future()
        self._store.when_committed(last_offset, result.set_result)
        error = await asyncio.shield(result)  # the store calls back even if this task is cancelled
        if error is not None:
            raise error

    # -- writing ---------------------------------------------------------------------------------------------

    def _write(self) -> None:
        """Write the appends of this loop iteration, in as few batches as the size limit allows."""
        appends, self._unwritten = self._unwritten, []
        batch: list[_Append] = []
        size = 0
        for append in appends:
            if batch and size + append.size > BATCH_BYTES_MAX:
                self._write_batch(batch)
                batch, size = [], 0
            batch.append(append)
            size += append.size
        if batch:
            self._write_batch(batch)

    def _write_batch(
        self, appends: list[_Append], part: ProducerEpoch | TransactionEnded | None = None
    ) -> None:
        if self._refusal is not None:
            self._refused += appends
            return
        try:
            last_offset = self._store_batch(appends, part)
        except RivvenError as error:
            if part is not None and isinstance(error, SequenceRefused):
                raise EntryRefused(error.message, error.code) from None
            self._refusal = error
            self._refused += appends
            if not self._written:
                self._report_refused()
            return
        self._written += 1
        self._store.when_committed(last_offset, lambda error: self._settle(appends, error))

    def _store_batch(self, appends: list[_Append], part: ProducerEpoch | TransactionEnded | None) -> int:
        now_ms = self._clock.now_ms()
        if isinstance(part, TransactionEnded):
            return self._store.append_marker(
                *part.producer, part.marker, now_ms, transaction_version=part.version
            )
        journal_records = [record for append in appends for record in append.records]
        records = [Record(index, now_ms, *each, _headers(each)) for index, each in enumerate(journal_records)]
        if part is None:
            batch = build_batch(records)
        else:
            batch = build_batch(records, producer_id=part.id, producer_epoch=part.epoch, transactional=True)
        return self._store.append_internal(batch, now_ms)

    def _settle(self, appends: list[_Append], error: RivvenError | None) -> None:
        self._written -= 1
        if error is not None:
            self._broken = error
        for append in appends:
            if self._broken is None:
                self._hand_out(append.records, append.future)
            else:
                append.fail(self._broken)
        if self._refusal is not None and not self._written:
            self._report_refused()

    def _report_refused(self) -> None:
        """Fail the refused appends, and all that are made before their callers learn of the failure."""
        error = self._refusal
        assert error is not None
        refused, self._refused = self._refused, []
        for append in refused:
            append.fail(error)
        # Callbacks run in the order in which futures are settled: this one after all of theirs.
        asyncio.get_running_loop().call_soon(self._accept_again)

    def _accept_again(self) -> None:
        if self._refused:
            self._report_refused()
        else:
            self._refusal = None


def _headers(record: JournalRecord) -> tuple[tuple[str, bytes], ...]:
    principal, topic_id = principal_of(record), topic_id_of(record)
    headers = ((PRINCIPAL_HEADER, principal.encode(errors="surrogatepass")),) if principal else ()
    return (*headers, (TOPIC_ID_HEADER, topic_id)) if topic_id else headers


def read_headers(record: Record) -> tuple[str, bytes]:
    """The principal and the topic id of a stored record. Each is empty if the record has none."""
    headers = dict(record.headers)
    name = headers.get(PRINCIPAL_HEADER) or b""
    return sys.intern(name.decode(errors="surrogatepass")), headers.get(TOPIC_ID_HEADER) or b""


def _records(buffer: bytes | bytearray | memoryview) -> list[JournalRecord]:
    found: list[JournalRecord] = []
    for position, header in iterate_batches(buffer):
        if not crc_matches(buffer, position, header):
            raise JournalCorrupt(f"bad checksum at offset {header.base_offset}")
        if not header.record_count or (header.is_control and not header.is_transactional):
            continue
        producer = ProducerEpoch(header.producer_id, header.producer_epoch)
        if header.is_control:
            ended = TransactionEnded(producer, read_marker(buffer, position, header))
            found.append(TransactionalRecord.of(ended, None, None))
            continue
        for record in read_records(buffer, position, header):
            if header.is_transactional:
                found.append(
                    TransactionalRecord.of(producer, record.key, record.value, *read_headers(record))
                )
            else:
                found.append(charged(JournalRecord(record.key, record.value), *read_headers(record)))
    return found
