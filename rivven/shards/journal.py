"""A state machine's journal, kept in a partition of an internal topic through the ordinary partition log.

It stores the events of a coordinator's state machine, and `load` replays them for a new leader.

One append is one record batch at most, and a batch is whole or absent, so an append is atomic. Appends that
wait for the same sync share a batch (`PartitionStore.before_sync`), except those of a transaction, whose
batch names its producer.

The journal does not know what the records mean, and never compacts: the log's own compactor keeps the latest
value per key, which is all that its machines need. A load does not depend on that compactor: an index in the
log leads it past the history (see `live_records`).

| state    | begins when                                | appends                      | ends               |
|----------|--------------------------------------------|------------------------------|--------------------|
| writing  | the load is done                           | are written                  |                    |
| refusing | the log refuses a batch, as on a full disk | fail, after earlier ones end | once all were told |
| broken   | a written batch cannot be committed        | raise at once                | never              |

Appends after a refused one must fail too, because they were decided on a state that includes it. A broken
journal stays broken, because nobody knows what a restart will find.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence

from msgspec import Struct

from rivven.clock import Clock
from rivven.core.time_slices import Scheduler, TimeSlice
from rivven.errors import RivvenError
from rivven.log.producers import SequenceRefused
from rivven.machine.journal import EntryRefused, Journal
from rivven.machine.state_machine import JournalRecord
from rivven.records.batch import (
    MAGIC,
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    TRANSACTIONAL,
    BatchHeader,
    assemble_batch,
)
from rivven.records.record import record_tail, write_record_tail
from rivven.shards.index_writer import Indexer
from rivven.shards.live_records import LiveRecords
from rivven.shards.loader import Loader
from rivven.shards.memory_pools import encoded_headers, principal_of, topic_id_of
from rivven.shards.store import PartitionStore
from rivven.shards.transactional_records import ProducerEpoch, TransactionalRecord, TransactionEnded

BATCH_BYTES_MAX = 512 << 10
"""The size up to which several appends to a coordinator's log share one record batch.

Kafka's tools read the topic with max.message.bytes of about 1 MiB. Only a single append that is larger by
itself, such as a group of thousands, goes beyond.
"""

GATHERED_BYTES_MAX = 32 << 10
"""From this size on, appends do not wait for the running commit round to end.

The log gives a batch of 64 KiB to its writer thread, and the next round would begin before that has written.
"""

RECORD_OVERHEAD_BYTES = 74
"""The most bytes that a record adds to its key, value and principal: lengths, deltas and a topic id."""


class _Append(Struct, frozen=True):
    """One call of `append`, kept until its future has a result."""

    records: Sequence[JournalRecord]
    size: int
    future: asyncio.Future[int]

    def fail(self, error: RivvenError) -> None:
        if not self.future.done():
            self.future.set_exception(error)


class PartitionJournal(Journal):
    """Stores a coordinator's events in one partition of its internal topic. It belongs to the event loop.

    `index_key` is the record key of the indexes that speed up a load, and no command can write it. Without
    one, no index is written. Journals with the same `turns` share one time slice in each turn of the loop
    while they load.
    """

    def __init__(
        self,
        store: PartitionStore,
        clock: Clock,
        *,
        index_key: bytes | None = None,
        turns: Scheduler | None = None,
    ) -> None:
        super().__init__()
        self._store = store
        self._clock = clock
        self._index_key = index_key
        self._turns = turns or Scheduler()
        self._indexer: Indexer | None = None
        """Writes the indexes of live records. It is None until the load has ended, and without an
        `index_key`."""
        self.records_read = 0
        """The number of records that the load has read. `records_loaded` counts those of them that were still
        current.
        """
        self.records_loaded = 0
        self._unwritten: list[_Append] = []
        self._unwritten_bytes = 0
        self._written = 0
        """Batches in the log that are not committed yet."""
        self._refused: list[_Append] = []
        """The appends that cannot be written because the log has refused a write. They fail as soon as
        everything before them is committed.
        """
        self._refusal: RivvenError | None = None
        """The error with which the log refused a write, for as long as the journal fails new appends because
        of it.
        """
        self._broken: RivvenError | None = None
        """The error of a batch that was written but not committed."""

    @property
    def compaction_due(self) -> bool:
        return False

    async def compact(self, records: Iterable[JournalRecord], index: int) -> None:
        """Do nothing, because the log compacts the topic by key."""

    async def load(self) -> AsyncIterator[JournalRecord]:
        """Yields the newest record of each key, and those of open transactions, in offset order. Raises
        JournalCorrupt, or what reading the log raises.
        """
        store = self._store
        end = store.log_end_offset
        if end > store.log_start_offset:
            await self._committed_up_to(end - 1)
        live = LiveRecords()
        loader = Loader(store, end, live, TimeSlice(self._turns, None))
        async for record in loader.records():
            yield record
        self.records_read = loader.records_read
        self.records_loaded = len(live)
        if self._index_key is not None:
            self._indexer = Indexer(store, self._index_key, self._clock, live, end, loader.tail)

    def append(self, records: Sequence[JournalRecord]) -> asyncio.Future[int]:
        """Appends records to the coordinator's log atomically. The future completes once they are committed.
        Raises at once if an earlier batch was written but not committed.
        """
        if self._broken is not None:
            raise self._broken
        append = _Append(records, sum(map(_size_bound, records)), asyncio.get_running_loop().create_future())
        if self._refusal is not None:
            self._refused.append(append)
            return append.future
        if records and isinstance(records[0], TransactionalRecord):
            # It is written at once, so that no marker comes between its verification and its batch.
            self._write()
            self._write_batch([append], records[0].part)
            return append.future
        self._unwritten.append(append)
        self._unwritten_bytes += append.size
        if self._unwritten_bytes >= GATHERED_BYTES_MAX:
            asyncio.get_running_loop().call_soon(self._write)
        elif len(self._unwritten) == 1:
            self._store.before_sync(self._write)
        return append.future

    async def close(self) -> None:
        """Write the appends that the caller did not wait for. The log is closed by its owner."""
        if self._indexer is not None:
            self._indexer.stop()
        self._write()

    async def _committed_up_to(self, last_offset: int) -> None:
        result: asyncio.Future[RivvenError | None] = asyncio.get_running_loop().create_future()
        self._store.when_committed(last_offset, result.set_result)
        error = await asyncio.shield(result)  # the store calls back even if this task is cancelled
        if error is not None:
            raise error

    # -- writing ---------------------------------------------------------------------------------------------

    def _write(self) -> None:
        """Write the appends that have gathered, in as few batches as the size limit allows."""
        appends = self._unwritten
        self._unwritten = []
        self._unwritten_bytes = 0
        batch: list[_Append] = []
        size = 0
        for append in appends:
            if batch and size + append.size > BATCH_BYTES_MAX:
                self._write_batch(batch)
                batch = []
                size = 0
            batch.append(append)
            size += append.size
        if batch:
            self._write_batch(batch)

    def _write_batch(
        self, appends: list[_Append], part: ProducerEpoch | TransactionEnded | None = None
    ) -> None:
        """Writes appends as one batch. `part` is their transaction's producer, or the marker to write
        instead."""
        if self._broken is not None:  # They were decided on a state that includes the lost batch.
            for append in appends:
                append.fail(self._broken)
            return
        if self._refusal is not None:
            self._refused += appends
            return
        records = [record for append in appends for record in append.records]
        try:
            last_offset = self._store_batch(records, part)
        except RivvenError as error:
            # A fenced producer is refused alone. Its append is still being made, so no other depends on it.
            if part is not None and isinstance(error, SequenceRefused):
                raise EntryRefused(error.message, error.code) from None
            self._refusal = error
            self._refused += appends
            if not self._written:
                self._report_refused()
            return
        self._written += 1
        if self._indexer is not None:
            self._indexer.written(last_offset + 1 - len(records), last_offset)

        def settled(error: RivvenError | None) -> None:
            if self._indexer is not None:
                if error is None:
                    self._indexer.committed(records, part, last_offset, sum(each.size for each in appends))
                else:  # Nobody knows what the log holds from here on.
                    self._indexer.stop()
            self._complete_appends(appends, error)

        self._store.when_committed(last_offset, settled)

    def _store_batch(
        self, records: list[JournalRecord], part: ProducerEpoch | TransactionEnded | None
    ) -> int:
        now_ms = self._clock.now_ms()
        if isinstance(part, TransactionEnded):
            return self._store.append_marker(
                part.producer.id, part.producer.epoch, part.marker, now_ms, transaction_version=part.version
            )
        return self._store.append_internal(_build_batch(records, part, now_ms), now_ms)

    def _complete_appends(self, appends: list[_Append], error: RivvenError | None) -> None:
        """Completes the appends of one batch, when its commit has succeeded or failed."""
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
        refused = self._refused
        self._refused = []
        for append in refused:
            append.fail(error)
        # Callbacks run in the order in which futures are settled: this one after all of theirs.
        asyncio.get_running_loop().call_soon(self._accept_again)

    def _accept_again(self) -> None:
        if self._refused:
            self._report_refused()
        else:
            self._refusal = None


def _size_bound(record: JournalRecord) -> int:
    key, value = record
    return len(key or b"") + len(value or b"") + len(principal_of(record)) + RECORD_OVERHEAD_BYTES


def _build_batch(records: list[JournalRecord], producer: ProducerEpoch | None, now_ms: int) -> bytearray:
    """Encodes records as one batch, which is transactional if it has a `producer`."""
    body = bytearray()
    for offset_delta, record in enumerate(records):
        headers = encoded_headers(principal_of(record), topic_id_of(record))
        write_record_tail(body, 0, offset_delta, record_tail(record.key, record.value, headers))
    header = BatchHeader(
        base_offset=0,
        batch_length=0,
        leader_epoch=-1,
        magic=MAGIC,
        crc=0,
        attributes=0 if producer is None else TRANSACTIONAL,
        last_offset_delta=len(records) - 1,
        base_timestamp=now_ms,
        max_timestamp=now_ms,
        producer_id=NO_PRODUCER_ID if producer is None else producer.id,
        producer_epoch=NO_PRODUCER_EPOCH if producer is None else producer.epoch,
        base_sequence=NO_SEQUENCE,
        record_count=len(records),
    )
    return assemble_batch(header, body)
