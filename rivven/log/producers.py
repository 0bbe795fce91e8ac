"""What a partition remembers of idempotent producers, and the rule that tells new batches from repeated ones.

Pure. Per producer id: its epoch and the last five batches (KIP-98, and five requests in flight of KIP-185).
Entries are replaced, never changed, so that an append that fails can be undone by putting the old entry back.
A producer with an open transaction is never forgotten.

A node may hold millions of entries. They contain only numbers, so they are hidden from the garbage collector,
which would otherwise stop the event loop for seconds to search them.

The writer calls `check` before each append and `record` after it. A producer or coordinator is fenced once
one with a higher epoch has written. A *snapshot* is this state in a file (`producer_snapshots`).
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from itertools import starmap
from struct import Struct

import msgspec
from msgspec.structs import astuple, replace

from rivven.errors import ErrorCode, RivvenError
from rivven.log.transactions import PartitionTransactions
from rivven.records.batch import TRANSACTIONAL, BatchHeader
from rivven.records.control import Marker

WINDOW_BATCHES = 5
"""Batches remembered per producer: clients keep at most five requests in flight."""

SNAPSHOT_MAGIC = b"RVPS"
SNAPSHOT_VERSION = 2
WITH_TRANSACTIONS = 1
"""The flag of every snapshot in version 2. A log without transactions still writes version 1."""

EPOCH_MAX = 2**15 - 1

_SEQUENCE_MASK = 0x7FFFFFFF
_KEPT = slice(1 - WINDOW_BATCHES, None)
"""The remembered batches that stay when another is added."""
_entry = Struct(">qhqB")
_batch = Struct(">iiqqq")
_transaction = Struct(">qqi")


class SentBatch(msgspec.Struct, frozen=True, gc=False):
    """One of a producer's last five batches, remembered to detect duplicates. `timestamp` is what the produce
    answer said (-1 for CreateTime).
    """

    first_sequence: int
    last_sequence: int
    base_offset: int
    last_offset: int
    timestamp: int


class TransactionState(msgspec.Struct, frozen=True, gc=False):
    """Where a producer's open transaction begins, and its last marker. Each is -1 if there is none."""

    first_offset: int = -1
    marker_offset: int = -1
    coordinator_epoch: int = -1


NO_TRANSACTION = TransactionState()


class ProducerEntry(msgspec.Struct, frozen=True, gc=False):
    """State of one producer id. `active_ms`: wall clock of its last append, for expiry."""

    epoch: int
    active_ms: int
    batches: tuple[SentBatch, ...]
    transaction: TransactionState = NO_TRANSACTION
    timestamp: int = -1
    """The largest timestamp in its last batch or marker. Unlike `active_ms`, it is equal on all replicas."""

    @property
    def in_transaction(self) -> bool:
        return self.transaction.first_offset >= 0

    @property
    def last_offset(self) -> int:
        """The last offset of the producer's last batch with a sequence, or of its last marker if that is
        later."""
        return max(self.batches[-1].last_offset if self.batches else -1, self.transaction.marker_offset)


class SequenceRefused(RivvenError):
    """A batch that is refused: out of order (45), fenced (47, 52) or outside its transaction (48)."""


class Producers:
    """The state of a partition's idempotent producers by producer id, the least recently active first. Beyond
    `maximum` ids, the first one without an open transaction is evicted.
    """

    __slots__ = ("_entries", "maximum", "transactions")

    def __init__(self, maximum: int) -> None:
        self._entries: dict[int, ProducerEntry] = {}
        self.maximum = maximum
        self.transactions: PartitionTransactions | None = None

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[tuple[int, ProducerEntry]]:
        return iter(self._entries.items())

    def get(self, producer_id: int) -> ProducerEntry | None:
        return self._entries.get(producer_id)

    def with_transactions(self) -> PartitionTransactions:
        if self.transactions is None:
            self.transactions = PartitionTransactions()
        return self.transactions

    def check(self, header: BatchHeader) -> SentBatch | None:
        """Returns the original of a duplicate batch, or None for a new batch. Raises SequenceRefused."""
        entry = self._entries.get(header.producer_id)
        if entry is None:
            return None  # The producer is new or was forgotten, so any sequence is accepted.
        first = header.base_sequence
        if header.producer_epoch == entry.epoch and (batches := entry.batches):
            expected = (batches[-1].last_sequence + 1) & _SEQUENCE_MASK
            if first != expected or batches[0].first_sequence >= first:  # Sequences wrap around.
                for sent in batches:
                    if sent.first_sequence == first and sent.last_sequence == header.last_sequence:
                        return sent
        elif header.producer_epoch < entry.epoch:
            raise _fenced_error(header.producer_id, header.producer_epoch, entry)
        else:
            # A new epoch, or one without a batch so far, begins at sequence 0.
            expected = 0
        if first != expected and first >= 0:  # The broker's own batches have no sequence.
            raise SequenceRefused(
                f"producer {header.producer_id} sent sequence {first}, but {expected} was expected",
                ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
            )
        if self.transactions is not None and entry.in_transaction and not header.is_transactional:
            raise SequenceRefused(
                f"producer {header.producer_id} sent a non-transactional batch while its transaction is open",
                ErrorCode.INVALID_TXN_STATE,
            )
        return None

    def check_marker(self, producer_id: int, epoch: int, marker: Marker, transaction_version: int) -> None:
        """Raises SequenceRefused for a marker of a fenced producer or coordinator.

        From transaction version 2 on, every marker raises the producer epoch. A marker with the epoch of the
        open transaction is therefore a late copy of the previous marker (KIP-1228).
        """
        entry = self._entries.get(producer_id)
        if entry is None:
            return
        late = transaction_version > 1 and entry.in_transaction and epoch == entry.epoch < EPOCH_MAX
        if epoch < entry.epoch or late:
            raise _fenced_error(producer_id, epoch, entry)
        if marker.coordinator_epoch < (known := entry.transaction.coordinator_epoch):
            raise SequenceRefused(
                f"transaction coordinator epoch {marker.coordinator_epoch} is fenced by epoch {known}",
                ErrorCode.TRANSACTION_COORDINATOR_FENCED,
            )

    def record(
        self, header: BatchHeader, base_offset: int, timestamp: int, now_ms: int
    ) -> ProducerEntry | None:
        """Remember an appended batch of an idempotent producer; returns the entry it replaced."""
        _, _, _, _, _, attributes, delta, _, created, producer_id, epoch, first, _ = header
        entries = self._entries
        # Removing the key moves it to the end, which an only entry does not need.
        old = entries.get(producer_id) if len(entries) == 1 else entries.pop(producer_id, None)
        batches: tuple[SentBatch, ...]
        if old is None:
            batches, state = (), NO_TRANSACTION
        else:
            batches = old.batches if old.epoch == epoch else ()
            state = old.transaction
        if first >= 0:
            last = (first + delta) & _SEQUENCE_MASK
            sent = SentBatch(first, last, base_offset, base_offset + delta, timestamp)
            batches = (*batches[_KEPT], sent)
        if attributes & TRANSACTIONAL and state.first_offset < 0:
            state = TransactionState(base_offset, state.marker_offset, state.coordinator_epoch)
            self.with_transactions().open[producer_id] = base_offset
        if old is None:
            self._make_room()
        latest = created if timestamp < 0 else timestamp
        entries[producer_id] = ProducerEntry(epoch, now_ms, batches, state, latest)
        return old

    def entry_after(
        self,
        producer_id: int,
        epoch: int,
        first: int,
        base_offset: int,
        delta: int,
        timestamp: int,
        now_ms: int,
        epoch_start: int,
    ) -> ProducerEntry | None:
        """Does the work of `check` and `record` for the usual batch: one with a create time and outside
        transactions, whose sequence `first` continues the producer's last batch of this leader epoch.
        `epoch_start` is the offset at which that epoch began.

        Returns the producer's entry after that batch, for `renew`, and None for any other batch.
        """
        old = self._entries.get(producer_id)
        if old is None or old.epoch != epoch or old.transaction.first_offset >= 0 or not old.batches:
            return None
        batches = old.batches
        newest = batches[-1]
        if first != newest.last_sequence + 1 or newest.last_offset < epoch_start:
            return None
        if first <= batches[0].first_sequence:  # The sequences have wrapped around, so it may be a duplicate.
            return None
        sent = SentBatch(first, (first + delta) & _SEQUENCE_MASK, base_offset, base_offset + delta, -1)
        return ProducerEntry(epoch, now_ms, batches[_KEPT] + (sent,), old.transaction, timestamp)

    def renew(self, producer_id: int, entry: ProducerEntry) -> None:
        """Stores the result of `entry_after`, and makes its producer the most recently active."""
        if len(self._entries) > 1:
            del self._entries[producer_id]
        self._entries[producer_id] = entry

    def record_marker(
        self, header: BatchHeader, marker: Marker, offset: int, segment: int, now_ms: int
    ) -> ProducerEntry | None:
        """Remember an appended transaction marker, in the segment with this base offset. Returns the
        producer's previous entry.
        """
        producer_id, transactions = header.producer_id, self.with_transactions()
        old = self._entries.pop(producer_id, None)
        if old is None:
            self._make_room()
        elif old.in_transaction:
            transactions.end(producer_id, offset, segment, commit=marker.commit)
        batches = () if old is None or old.epoch != header.producer_epoch else old.batches
        state = TransactionState(-1, offset, marker.coordinator_epoch)
        self._entries[producer_id] = ProducerEntry(
            header.producer_epoch, now_ms, batches, state, header.max_timestamp
        )
        return old

    def abort_all(self, offset: int, segment: int) -> None:
        """End every open transaction as if its abort marker were at this offset."""
        transactions = self.with_transactions()
        for producer_id in list(transactions.open):
            transactions.end(producer_id, offset, segment, commit=False)
            old = self._entries[producer_id]
            self._entries[producer_id] = replace(old, transaction=replace(old.transaction, first_offset=-1))

    def _make_room(self) -> None:
        """Evicts the least recently active producers without an open transaction, so that one more fits."""
        kept = len(self.transactions.open) if self.transactions else 0
        while len(self._entries) >= max(self.maximum, kept + 1):
            del self._entries[next(key for key, entry in self._entries.items() if not entry.in_transaction)]

    def undo(self, producer_id: int, old: ProducerEntry | None) -> None:
        """Undo a producer's latest batch or marker. `PartitionTransactions.truncate` must follow the last
        call.
        """
        self._entries.pop(producer_id, None)
        if self.transactions is not None:
            self.transactions.open.pop(producer_id, None)
        if old is not None:
            self._put(producer_id, old)

    def _put(self, producer_id: int, entry: ProducerEntry) -> None:
        self._entries[producer_id] = entry
        if entry.in_transaction:
            self.with_transactions().open[producer_id] = entry.transaction.first_offset

    def last_append_times(self) -> list[int]:
        """The time of each producer's last append (`active_ms`)."""
        return [entry.active_ms for entry in self._entries.values()]

    def forget(self, producer_ids: Iterable[int]) -> int:
        """Forget these producers, except those with an open transaction. Returns how many were forgotten."""
        gone = [key for key in producer_ids if not self._entries[key].in_transaction]
        for producer_id in gone:
            del self._entries[producer_id]
        return len(gone)

    def for_snapshot(self) -> Producers:
        """A copy with all that `encode` needs. It is quick to make, and another thread may encode it."""
        copy = Producers(self.maximum)
        copy._entries = self._entries.copy()
        if self.transactions:
            copy.with_transactions().restore(self.transactions.encode())
        return copy

    def encode(self) -> bytes:
        """The payload of a snapshot file, as docs/internals/formats.md describes it."""
        out = bytearray(self.transactions.encode() if self.transactions else b"")
        for producer_id, entry in self._entries.items():
            if entry.timestamp != entry.active_ms:
                # An older node, which may get this snapshot through the bucket, would refuse a new field.
                # It replaces this extra entry with the next one.
                out += _entry.pack(producer_id, entry.epoch, entry.timestamp, 0)
                if self.transactions:
                    out += _transaction.pack(*astuple(NO_TRANSACTION))
            out += _entry.pack(producer_id, entry.epoch, entry.active_ms, len(entry.batches))
            for sent in entry.batches:
                out += _batch.pack(*astuple(sent))
            if self.transactions:
                out += _transaction.pack(*astuple(entry.transaction))
        return bytes(out)

    def restore(self, payload: bytes, flags: int = 0) -> None:
        """Fill an empty state from a snapshot; raises ValueError when the payload is cut."""
        try:
            position = self.with_transactions().restore(payload) if flags & WITH_TRANSACTIONS else 0
            self._restore_entries(payload, position)
        except struct.error:
            raise ValueError("an entry of the producer snapshot is cut short") from None
        if self.transactions:
            for producer_id, entry in self:
                if entry.in_transaction:
                    self.transactions.open[producer_id] = entry.transaction.first_offset
            self.transactions.sort_open()
        # The limit may have been lowered since the snapshot was written.
        if (excess := len(self._entries) - self.maximum) > 0:
            closed = [producer_id for producer_id, entry in self if not entry.in_transaction]
            self.forget(closed[:excess])

    def _restore_entries(self, payload: bytes, position: int) -> None:
        """Decode the producers of a snapshot.

        This takes most of the time of opening a log, so the loop calls no Python function.
        """
        entries, size = self._entries, len(payload)
        state_bytes = _transaction.size if self.transactions else 0
        while position < size:
            producer_id, epoch, active_ms, count = _entry.unpack_from(payload, position)
            position += _entry.size
            timestamp = active_ms
            if not count and position + state_bytes < size:
                following = _entry.unpack_from(payload, position + state_bytes)
                if following[0] == producer_id:  # This was the extra entry, which only carries the timestamp.
                    _, epoch, active_ms, count = following
                    position += state_bytes + _entry.size
            end = position + count * _batch.size
            if count > WINDOW_BATCHES or end > size:
                raise ValueError("a producer's list of batches in the producer snapshot is cut short")
            batches = tuple(starmap(SentBatch, _batch.iter_unpack(payload[position:end])))
            state = NO_TRANSACTION
            if state_bytes:
                state = TransactionState(*_transaction.unpack_from(payload, end))
            entries[producer_id] = ProducerEntry(epoch, active_ms, batches, state, timestamp)
            position = end + state_bytes


def _fenced_error(producer_id: int, epoch: int, entry: ProducerEntry) -> SequenceRefused:
    return SequenceRefused(
        f"epoch {epoch} of producer {producer_id} is fenced by epoch {entry.epoch}",
        ErrorCode.INVALID_PRODUCER_EPOCH,
    )
