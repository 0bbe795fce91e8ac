"""The state machine of one partition of `__transaction_state`. Pure (see `machine.state_machine`).

Terms
-----
- A transactional id has one `StoredTransaction`, which each change stores whole, so that compaction keeps the
  newest.
- The *owner* is the producer id and epoch that may use the id now.
- The *former* producer is the owner before the epoch was raised. It may repeat a request whose response it
  has missed, or abort what has timed out.
- The markers are not written here, but by `coordinator`.

States
------
| from            | command                                        | to                              |
|-----------------|------------------------------------------------|---------------------------------|
| none, or idle   | InitProducer                                   | Empty                           |
| idle            | AddPartitions                                  | Ongoing                         |
| Ongoing         | EndTransaction                                 | PrepareCommit or PrepareAbort   |
| Ongoing         | InitProducer, AbortTransaction, or the timeout | PrepareAbort, fenced            |
| idle            | EndTransaction that aborts, in version 2       | PrepareAbort, fenced            |
| a Prepare state | MarkersWritten                                 | CompleteCommit or CompleteAbort |
| idle            | DeleteId, expiry, or eviction for a new id     | none                            |

*Idle* stands for Empty and both Complete states. In version 2 of the protocol (KIP-890), every end of a
transaction raises the epoch. A producer whose epochs are used up gets a fresh producer id.

Why a crash is safe at every step
---------------------------------
- A partition is stored in the transaction before the producer may write to it, so it will get a marker.
- A durable Prepare state is the result of the transaction, and nothing changes it afterwards. Markers are
  written only then, and the next coordinator writes them again until Complete is durable.
- No transaction begins before the previous one is Complete (`MarkersPending`).
- Timeouts run on the monotonic clock. A transaction that was read from the log gets its full timeout again,
  because its dates may come from another clock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import filterfalse, islice
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from rivven.errors import ErrorCode, RivvenError
from rivven.machine.state_machine import JournalRecord, Moment, Outcome, Wake
from rivven.machine.timers import Timers
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.shards.memory_pools import ShardLedger, room_on_node, text_bytes
from rivven.shards.transactional_records import ProducerEpoch
from rivven.transactions import stored_records
from rivven.transactions.state import (
    FINAL_EPOCH,
    NO_ID,
    NO_PARTITIONS,
    NOBODY,
    AbortTransaction,
    AddPartitions,
    DeleteId,
    DescribeTransaction,
    EndTransaction,
    IdExpired,
    InitProducer,
    ListTransactions,
    MarkersWritten,
    Partitions,
    State,
    StoredTransaction,
)
from rivven.types import PartitionByName

ID_BYTES = 400
"""The memory charged for a transactional id besides its name: its state, timer and entries in both copies of
the state machine.
"""

PARTITION_BYTES = 160
"""The memory charged for each partition of an open transaction."""

REPLACEABLE_MS = 3_600_000
"""When a principal's memory share is full, a new transactional id evicts the principal's ids that were unused
for this long. Flink takes a new id for every checkpoint of every task, and would otherwise stop after some
days.
"""

IDS_TO_REPLACE = 16
"""How many of a principal's oldest ids are considered for replacement."""

ID_BYTES_MAX = 1_024
"""The longest transactional id. Every id stays in memory until it expires.

Limit (Transactions): a transactional id, in bytes. Refusal: `INVALID_REQUEST` (42).
"""

PARTITIONS_MAX = 20_000
"""The most partitions in one transaction. All are written as one record whenever some are added.

Limit (Transactions): partitions of a transaction. Refusal: `POLICY_VIOLATION` (44).
"""

OPEN_BYTES_MAX = 192 << 20
"""The memory for the partitions of all open transactions that a node coordinates: enough for more than a
million.

Pool (Coordinators): partitions of a broker's open transactions, in bytes. Refusal: `POLICY_VIOLATION` (44).
Share: nine tenths. Kept in: shards.memory_pools, transactions.machine.
"""

IDS_PER_WAKE = 100
"""The most transaction timeouts and id expiries that are handled in one iteration of the event loop."""

EXPIRY_CHECK_MS_MIN, EXPIRY_CHECK_MS_MAX = 100, 60_000
"""The machine looks for expired ids ten times in the expiration time, within these bounds. No timer can wait
for an expiry, because `Moment.expiry_ms` may leap or stand still."""

_LOADED = 0
"""The deadline of an ongoing transaction whose timeout has not begun. For one that was read from the log, it
begins at the first wake."""


class TransactionSettings(Struct, frozen=True):
    timeout_max_ms: int
    expiration_ms: int
    ids_bytes_max: int = 1 << 30
    open_bytes_max: int = OPEN_BYTES_MAX


class TransactionRefused(RivvenError):
    """The state machine has refused a command, as opposed to a failure of its journal."""


class MarkersPending(TransactionRefused):
    """The markers of the previous transaction are not all written. The command may be repeated."""

    code = ErrorCode.CONCURRENT_TRANSACTIONS


class NeedsProducerId(TransactionRefused):
    """The command needs an unused producer id, and must be repeated with one as its `fresh_id`."""


class _Timed(Struct, frozen=True):
    """Volatile: a transactional id has changed at this monotonic time, or its transaction's timeout begins
    then.
    """

    transactional_id: str
    steady_ms: int


class _Resumed(Struct, frozen=True):
    """Volatile: the transactional ids that were read from the log have been unchanged at least since this
    time.
    """

    steady_ms: int


_Decided = tuple[StoredTransaction | None, Any]
"""The result of a command to the transaction state machine: the changed transaction, if any, and the
reply.
"""


class TransactionMachine:
    """The transaction coordinator's state machine for one partition of `__transaction_state`.

    `neighbours` returns the node's other state machines, which share its memory limits.
    """

    def __init__(
        self, settings: TransactionSettings, neighbours: Callable[[], Iterable[TransactionMachine]] = tuple
    ) -> None:
        self._settings = settings
        self._neighbours = neighbours
        self.by_id: dict[str, StoredTransaction] = {}
        self.open: dict[str, StoredTransaction] = {}
        """The part of `by_id` whose transactions are ongoing, or wait for their markers."""
        self.id_bytes = ShardLedger()
        self.open_bytes = ShardLedger()
        self._by_age: dict[str, dict[str, int | None]] = {}
        """The ids of each principal, beginning with the one that has not changed for the longest time. Each
        has the monotonic time of that change, or None if it was read from the log."""
        self._resumed_ms: int | None = None
        """The monotonic time of the first wake after the log was read."""
        # Timeouts of ongoing transactions are monotonic times. Expiries of idle ids are dates.
        self._timeouts = Timers[str]()
        self._expiries = Timers[str]()

    def decide(self, command: Any, ticket: int | None, now: Moment) -> Outcome:
        if isinstance(command, Wake):
            return self._wake(now)
        if isinstance(command, DeleteId):
            return Outcome((self._delete(command, now),), (), () if ticket is None else ((ticket, None),))
        replaced = self._make_room(command, now) if isinstance(command, InitProducer) else ()
        changed, reply = self._decide(command, now.date_ms)
        replies = () if ticket is None else ((ticket, reply),)
        if changed is None:
            return Outcome(replies=replies)
        changed = replace(changed, updated_ms=now.date_ms)
        wait_ms = (
            min(self._expiry_check_ms, changed.timeout_ms)
            if changed.state is State.ONGOING
            else self._expiry_check_ms
        )
        timed = _Timed(changed.transactional_id, now.steady_ms)
        return Outcome((*replaced, changed), (timed,), replies, now.steady_ms + wait_ms)

    def apply(self, event: StoredTransaction | IdExpired | _Timed | _Resumed) -> None:
        if isinstance(event, _Resumed):
            self._resumed_ms = event.steady_ms
        elif isinstance(event, _Timed):
            key = event.transactional_id
            known = self.by_id[event.transactional_id]
            self._by_age[known.principal][key] = event.steady_ms
            # A timeout begins only once, so adding partitions does not extend a transaction.
            if self._timeouts.get(key) == _LOADED:
                self._timeouts.set(key, event.steady_ms + known.timeout_ms)
        else:
            self._store(event)

    def _store(self, event: StoredTransaction | IdExpired) -> None:
        """Applies a durable event: replaces or removes an id, with its memory charges and timers."""
        key = event.transactional_id
        self.open.pop(key, None)
        old = self.by_id.get(key)
        self._recharge(old, None if isinstance(event, IdExpired) else event)
        if old is not None:
            del self._by_age[old.principal][key]
            if not self._by_age[old.principal]:
                del self._by_age[old.principal]
        if isinstance(event, IdExpired):
            self.by_id.pop(key, None)
            self._timeouts.set(key, None)
            self._expiries.set(key, None)
            return
        self.by_id[key] = event
        if event.open:
            self.open[key] = event
        self._by_age.setdefault(event.principal, {})[key] = None
        if event.state is State.ONGOING:
            # A running timeout stays. A new one begins with the `_Timed` event that follows, or at a wake.
            self._timeouts.set(key, self._timeouts.get(key) or _LOADED)
        else:
            self._timeouts.set(key, None)
        self._expiries.set(key, None if event.open else event.updated_ms + self._settings.expiration_ms)

    def _recharge(self, old: StoredTransaction | None, new: StoredTransaction | None) -> None:
        """Replaces the memory charges for one state of a transactional id by those for its next."""
        same_payer = old is not None and new is not None and old.principal == new.principal
        for known, step in ((old, -1), (new, 1)):
            if known is None:
                continue
            if not same_payer:
                self.id_bytes.add(known.principal, step * _id_bytes(known.transactional_id))
            if known.open:
                self.open_bytes.add(known.principal, step * _partition_bytes(known.partitions))

    def has_added(self, transactional_id: str, producer: ProducerEpoch, partition: PartitionByName) -> bool:
        """Whether this producer's transaction is ongoing and includes the partition."""
        known = self.open.get(transactional_id)
        if known is None or known.state is not State.ONGOING:
            return False
        return known.producer == producer and partition in known.partitions

    def snapshot(self) -> Iterable[StoredTransaction]:
        return [self.by_id[key] for keys in self._by_age.values() for key in keys]

    def encode(self, event: StoredTransaction | IdExpired) -> JournalRecord:
        return stored_records.encode(event)

    def decode(self, record: JournalRecord) -> StoredTransaction | IdExpired:
        return stored_records.decode(record)

    def _decide(self, command: Any, date_ms: int) -> _Decided:
        """Checks a command against the id's state, and hands it to the rule for its kind."""
        if isinstance(command, ListTransactions):
            return None, [known for key, known in self.by_id.items() if key.startswith(command.prefix)]
        if isinstance(command, MarkersWritten):
            ended = command.transaction
            # A repeated or late report must not complete a later transaction of the same id.
            if self.open.get(ended.transactional_id) != ended:
                return None, None
            return _as_completed(ended), None
        if not command.transactional_id:
            raise TransactionRefused("the transactional id is empty", ErrorCode.INVALID_REQUEST)
        known = self.by_id.get(command.transactional_id)
        if isinstance(command, InitProducer):
            if not 0 < command.timeout_ms <= self._settings.timeout_max_ms:
                raise TransactionRefused(
                    f"the transaction timeout must be from 1 to {self._settings.timeout_max_ms} ms",
                    ErrorCode.INVALID_TRANSACTION_TIMEOUT,
                )
            return self._create(command, date_ms) if known is None else _init_producer(command, known)
        if isinstance(command, DescribeTransaction | AbortTransaction):
            if known is None:
                raise _unknown_id_error()
            if isinstance(command, DescribeTransaction):
                return None, known
            if known.state is not State.ONGOING:
                raise _wrong_state(known)
            return _fence_and_abort(known, NOBODY), None
        # What remains is AddPartitions and EndTransaction, which only a producer of this id may send.
        ids = () if known is None else (known.producer.id, known.former.id, known.next_id)
        if known is None or command.producer.id < 0 or command.producer.id not in ids:
            raise TransactionRefused(
                "the transactional id has expired, or has another producer id",
                ErrorCode.INVALID_PRODUCER_ID_MAPPING,
            )
        if isinstance(command, AddPartitions):
            return _add_partitions(command, known, self._free_open_bytes, date_ms)
        if command.producer == known.former:
            return _retry_end(command, known)
        return _end_transaction(command, known, date_ms)

    def _create(self, command: InitProducer, date_ms: int) -> _Decided:
        if len(strip_namespace_prefix(command.transactional_id).encode()) > ID_BYTES_MAX:
            raise TransactionRefused(
                f"the transactional id is too long: it may have at most {ID_BYTES_MAX} bytes",
                ErrorCode.INVALID_REQUEST,
            )
        producer = _new_producer_epoch(command)
        created = StoredTransaction(
            command.transactional_id, producer, command.timeout_ms, date_ms, principal=command.principal
        )
        return created, producer

    def _make_room(self, command: InitProducer, now: Moment) -> list[IdExpired]:
        """Returns the expiry events that make the new id fit its principal's memory share. Raises
        TransactionRefused if the id cannot fit.
        """
        if command.transactional_id in self.by_id:
            return []
        ledgers = (machine.id_bytes for machine in {self, *self._neighbours()})
        room = room_on_node(ledgers, command.principal, self._settings.ids_bytes_max)
        missing = _id_bytes(command.transactional_id) - room
        replaced = []
        unused_ms = max(REPLACEABLE_MS, self._settings.timeout_max_ms)
        # Ids without a principal are never evicted, because they may belong to any user.
        own = self._by_age.get(command.principal, ()) if command.principal else ()
        for key in islice(own, IDS_TO_REPLACE if missing > 0 else 0):
            if missing > 0 and key not in self.open and self._unused_ms(self.by_id[key], now) >= unused_ms:
                replaced.append(IdExpired(key))
                missing -= _id_bytes(key)
        if missing > 0:
            raise TransactionRefused(
                "the user has used up its share of transactional.ids.max.bytes: delete unused ids",
                ErrorCode.POLICY_VIOLATION,
            )
        return replaced

    def _free_open_bytes(self, principal: str) -> int:
        ledgers = [machine.open_bytes for machine in {self, *self._neighbours()}]
        return room_on_node(ledgers, principal, self._settings.open_bytes_max)

    def _delete(self, command: DeleteId, now: Moment) -> IdExpired:
        known = self.by_id.get(command.transactional_id)
        if known is None:
            raise _unknown_id_error()
        _check_ended(known)
        if known.open:
            raise TransactionRefused(
                "the transactional id has an open transaction: abort that first", ErrorCode.INVALID_TXN_STATE
            )
        if command.unused_ms and self._unused_ms(known, now) < command.unused_ms:
            raise TransactionRefused(
                "the transactional id is in use: it changed too recently to be deleted",
                ErrorCode.INVALID_TXN_STATE,
            )
        return IdExpired(known.transactional_id)

    def _unused_ms(self, known: StoredTransaction, now: Moment) -> int:
        """How long a transactional id has certainly been unchanged: by its stored date or, in case that lies
        in the future, by the monotonic clock."""
        changed_ms = self._by_age[known.principal][known.transactional_id]
        since_ms = self._resumed_ms if changed_ms is None else changed_ms
        return max(now.expiry_ms - known.updated_ms, 0 if since_ms is None else now.steady_ms - since_ms)

    @property
    def _expiry_check_ms(self) -> int:
        return min(max(self._settings.expiration_ms // 10, EXPIRY_CHECK_MS_MIN), EXPIRY_CHECK_MS_MAX)

    def _expired_ids(self, now: Moment) -> Iterator[str]:
        """Yields the ids that have expired by their date, then those that have by the monotonic clock.

        An id may be yielded twice.
        """
        yield from self._expiries.due(now.expiry_ms, IDS_PER_WAKE)[0]
        for keys in self._by_age.values():
            for key in filterfalse(self.open.__contains__, keys):
                if self._unused_ms(self.by_id[key], now) < self._settings.expiration_ms:
                    break
                yield key

    def _wake(self, now: Moment) -> Outcome:
        """Aborts the transactions that have timed out, and removes expired ids, a bounded number of each."""
        due, again = self._timeouts.due(now.steady_ms, IDS_PER_WAKE)
        expired = list(islice(self._expired_ids(now), IDS_PER_WAKE))
        events: list[StoredTransaction | IdExpired] = [IdExpired(key) for key in dict.fromkeys(expired)]
        wakes = [] if again is None else [again]
        if self.by_id:
            wakes.append(now.steady_ms + (0 if len(expired) == IDS_PER_WAKE else self._expiry_check_ms))
        for key in due:
            known = self.open[key]
            if self._timeouts.get(key) == _LOADED:
                wakes.append(now.steady_ms + known.timeout_ms)
            else:
                events.append(replace(_fence_and_abort(known, known.producer), updated_ms=now.date_ms))
        resumed = (_Resumed(now.steady_ms),) if self._resumed_ms is None else ()
        timed = (_Timed(key, now.steady_ms) for key in due)
        return Outcome(tuple(events), (*resumed, *timed), (), min(wakes, default=None))


def _id_bytes(transactional_id: str) -> int:
    return ID_BYTES + 2 * text_bytes(transactional_id)


def _partition_bytes(partitions: Partitions) -> int:
    return PARTITION_BYTES * len(partitions) + sum(map(len, {topic for topic, _ in partitions}))


def _init_producer(command: InitProducer, known: StoredTransaction) -> _Decided:
    """Gives an existing transactional id to a new or recovering producer, under a higher epoch.

    A repeated request gets the epoch that its first attempt got.
    """
    asker = command.producer
    repeated = asker != NOBODY and asker == known.former
    if asker != NOBODY and not repeated:
        _check_owner(asker, known)
    _check_ended(known)
    if known.state is State.ONGOING:
        # The abort is stored, and the reply is an error: the request is repeated after the markers.
        return _fence_and_abort(known, asker), MarkersPending()
    producer = known.producer if repeated else _bump_epoch(known.producer)
    if producer.epoch >= FINAL_EPOCH:
        producer = _new_producer_epoch(command)
    # `decide` fills in the date of the change.
    renewed = StoredTransaction(
        known.transactional_id, producer, command.timeout_ms, 0, former=asker, principal=command.principal
    )
    return renewed, producer


def _add_partitions(
    command: AddPartitions, known: StoredTransaction, room: Callable[[str], int], date_ms: int
) -> _Decided:
    """Adds partitions, which begins a transaction if none is ongoing. The reply is those still missing.

    `room` gives the bytes that a principal's open transactions may still take.
    """
    _check_owner(command.producer, known)
    _check_ended(known)
    missing = command.partitions - known.partitions
    if command.verify_only or not missing:
        return None, missing
    if _partition_bytes(missing) > room(known.principal):
        raise TransactionRefused(
            "the user's open transactions have too many partitions", ErrorCode.POLICY_VIOLATION
        )
    if len(known.partitions) + len(missing) > PARTITIONS_MAX:
        raise TransactionRefused(
            f"the partitions cannot be added: a transaction has at most {PARTITIONS_MAX} partitions",
            ErrorCode.POLICY_VIOLATION,
        )
    if known.state is not State.ONGOING:
        known = replace(known, state=State.ONGOING, started_ms=date_ms, former=NOBODY, version=1)
    return replace(known, partitions=known.partitions | missing), frozenset()


def _end_transaction(command: EndTransaction, known: StoredTransaction, date_ms: int) -> _Decided:
    """Commits or aborts a transaction at its producer's request (EndTxn). The reply is the producer id and
    epoch for the next transaction.
    """
    _check_owner(command.producer, known)
    state = State.PREPARE_COMMIT if command.commit else State.PREPARE_ABORT
    # Version 1 keeps the epoch, so a repeated request is known only by asking for the same result.
    if command.version < 2:
        if known.state is State.ONGOING:
            return replace(known, state=state), known.owner
        if known.state is State.EMPTY or known.commits != command.commit:
            raise _wrong_state(known)
        return None, known.owner
    _check_ended(known)
    if known.state is not State.ONGOING:
        # A producer cannot know whether a failed Produce has begun a transaction, so it may always abort.
        if command.commit:
            raise _wrong_state(known)
        known = replace(known, started_ms=date_ms)
    ending = replace(_fence_and_abort(known, command.producer), state=state)
    if ending.producer.epoch == FINAL_EPOCH:
        ending = replace(ending, next_id=_new_producer_epoch(command).id)
    return ending, ending.owner


def _retry_end(command: EndTransaction, known: StoredTransaction) -> _Decided:
    """Handle EndTxn with the previous epoch: the producer missed the response that bumped its epoch, or its
    transaction has timed out.
    """
    # After a commit only a repeated commit is valid. After an abort, only a version 2 producer that aborts
    # too may go on; any other was fenced.
    if known.commits:
        if not command.commit:
            raise _wrong_state(known)
    elif command.commit or command.version < 2 or known.state is State.EMPTY:
        raise _fenced_error()
    # If the fencing has used up the last epoch, the producer needs a fresh id to go on.
    if known.owner.epoch < FINAL_EPOCH:
        return None, known.owner
    _check_ended(known)
    producer = _new_producer_epoch(command)
    return replace(known, producer=producer), producer


def _fence_and_abort(known: StoredTransaction, former: ProducerEpoch) -> StoredTransaction:
    """Returns the transaction as aborting, with a higher producer epoch, so that every partition refuses late
    batches once it has the abort marker.
    """
    return replace(
        known, state=State.PREPARE_ABORT, producer=_bump_epoch(known.producer), former=former, version=2
    )


def _as_completed(known: StoredTransaction) -> StoredTransaction:
    state = State.COMPLETE_COMMIT if known.commits else State.COMPLETE_ABORT
    return replace(known, state=state, partitions=NO_PARTITIONS, producer=known.owner, next_id=NO_ID)


def _bump_epoch(producer: ProducerEpoch) -> ProducerEpoch:
    return ProducerEpoch(producer.id, producer.epoch + 1)


def _new_producer_epoch(command: InitProducer | EndTransaction) -> ProducerEpoch:
    """Returns the first epoch of the command's fresh producer id. A pure machine cannot reserve one, so it
    raises NeedsProducerId if the command has none."""
    if command.fresh_id == NO_ID:
        raise NeedsProducerId
    return ProducerEpoch(command.fresh_id, 0)


def _check_owner(producer: ProducerEpoch, known: StoredTransaction) -> None:
    if producer != known.owner or producer.epoch == FINAL_EPOCH:
        raise _fenced_error()


def _check_ended(known: StoredTransaction) -> None:
    """Raises MarkersPending while the markers of the id's last transaction are being written."""
    if known.ending:
        raise MarkersPending("the previous transaction is still ending: its markers are being written")


def _unknown_id_error() -> RivvenError:
    return TransactionRefused("there is no such transactional id", ErrorCode.TRANSACTIONAL_ID_NOT_FOUND)


def _fenced_error() -> RivvenError:
    return TransactionRefused(
        "a newer producer has this transactional id, or the transaction timed out", ErrorCode.PRODUCER_FENCED
    )


def _wrong_state(known: StoredTransaction) -> RivvenError:
    return TransactionRefused(
        f"the transaction is in the state {known.state}, which does not allow this request",
        ErrorCode.INVALID_TXN_STATE,
    )
