"""Appends an index of live records to a coordinator's log when one is due, so that the next load is short.

A load reads only the records that the newest index lists, and the tail. A new index is due when the tail is
as long as the live state.

The journal reports each batch twice: when it is `written`, and when it is `committed`. Only committed records
enter an index, so no truncation can make an index wrong. `live_records` has the full argument. Nobody waits
for an index, and its failure fails no command: the next load only takes longer.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Generator, Sequence

from rivven.clock import Clock
from rivven.errors import RivvenError
from rivven.machine.state_machine import JournalRecord
from rivven.records.batch import build_batch
from rivven.records.record import Record
from rivven.shards.live_records import (
    INDEX_AFTER_MIN,
    INDEX_HEADER,
    LiveRecords,
    encode_index,
    tail_length,
)
from rivven.shards.store import PartitionStore
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded

_log = logging.getLogger("rivven.coordinator")


class Indexer:
    """Tracks which records of one coordinator partition are still current, and periodically appends an index
    of their offsets. It starts when the partition is loaded, and belongs to the event loop.
    """

    def __init__(
        self, store: PartitionStore, key: bytes, clock: Clock, live: LiveRecords, end: int, tail: int
    ) -> None:
        self._store = store
        self._key = key
        self._clock = clock
        self._live = live
        self._followed_end = end
        """`_live` describes the log below this offset, which is committed."""
        self._written_end = end
        """The log's end after the newest write of this journal."""
        self._tail = tail
        """The length of the log after the newest index, as `tail_length` counts it."""
        self._encoding = False
        self._stopped = False
        self._index_if_due()

    def written(self, first_offset: int, last_offset: int) -> None:
        """Notes the offsets of a batch that the journal has just appended, and stops indexing if records that
        the journal did not write lie before it.
        """
        if first_offset > self._written_end and not self._stopped:
            # An index would hide those records from every later load. The next load finds them in the tail.
            _log.error("offset %d of a coordinator's log is not its own; indexing stops", self._written_end)
            self.stop()
        self._written_end = last_offset + 1

    def committed(
        self,
        records: Sequence[JournalRecord],
        part: ProducerEpoch | TransactionEnded | None,
        last_offset: int,
        size_bytes: int,
    ) -> None:
        """Notes the newest offset of each key in a committed batch of the coordinator's log, and starts to
        write an index of those offsets if one is due. Batches come in offset order.

        `part` says how the batch takes part in a transaction: it is the producer for transactional records,
        the marker for the end of a transaction, and None outside a transaction.
        """
        live = self._live
        for offset, (key, value) in enumerate(records, last_offset + 1 - len(records)):
            if part is None and value is not None:
                live.put(key or b"", offset)
            elif part is None:
                live.remove(key or b"")
            elif isinstance(part, TransactionEnded):
                live.end_transaction(part.producer.id, commit=part.marker.commit)
            else:
                live.stage(key or b"", offset, part.id)
        self._followed_end = last_offset + 1
        self._tail += tail_length(len(records), size_bytes)
        self._index_if_due()

    def stop(self) -> None:
        """Write no more indexes."""
        self._stopped = True

    def _index_if_due(self) -> None:
        if self._stopped or self._encoding or self._tail < max(INDEX_AFTER_MIN, len(self._live)):
            return
        self._encoding = True
        steps = encode_index(self._live.index(self._followed_end))
        # The caller may be the partition, which must not be appended to while it reports a commit.
        asyncio.get_running_loop().call_soon(self._encode, steps, self._tail)

    def _encode(self, steps: Generator[None, None, bytes], tail_covered: int) -> None:
        """Encodes the index one step per event loop iteration, and appends it to the log after the last
        step."""
        if self._stopped:
            return
        try:
            next(steps)
        except StopIteration as done:
            self._encoding = False
            self._append(done.value, tail_covered)
        else:
            asyncio.get_running_loop().call_soon(self._encode, steps, tail_covered)

    def _append(self, index: bytes, tail_covered: int) -> None:
        now_ms = self._clock.now_ms()
        batch = build_batch([Record(0, now_ms, self._key, None, ((INDEX_HEADER, index),))])
        try:
            offset = self._store.append_internal(batch, now_ms)
        except RivvenError as error:
            _log.debug("an index of live records is tried again after the next commit: %s", error)
            return
        self.written(offset, offset)
        # What was committed while the index was encoded is not in it, and so remains tail.
        self._tail -= tail_covered
        self._index_if_due()  # A burst may have ended while this index was encoded.
