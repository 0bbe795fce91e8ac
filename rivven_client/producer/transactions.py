"""Transactions over one producer of librdkafka: begin, commit with the consumed offsets, abort.

A block is `enter`, `begin`, `open`, the program's part, `seal`, `prepare`, `commit` and `end_block`, with
`abort` after a failure before the commit. `begin`, `prepare`, `commit`, `abort` and `finish` wait for the
broker and run one after the other, on any thread. The others never wait, so that no cancellation comes
between them.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Literal
from weakref import WeakSet

from rivven_client.client_thread import in_thread
from rivven_client.error_texts import is_outside_transaction
from rivven_client.failures import (
    ClientFailed,
    FailureKind,
    NotAllowed,
    OutcomeUnknown,
    Refused,
    Unavailable,
    from_kafka_error,
)
from rivven_client.gevent_support import call_blocking
from rivven_client.producer.core import Sender
from rivven_client.transaction_inputs import BlockOutcome, ConsumerInput
from rivven_client.transactions import Transaction

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, TopicPartition

SLICE_S = 1.0
OFFSETS_SLICE_S = 5.0
"""The timeout of one attempt to send a consumer's offsets to a transaction.

Each attempt sends them anew, so it must be long enough for a slow broker's answer.
"""

TRANSACTION_S_MAX = 60.0
"""How long one transaction step is retried. This is librdkafka's default transaction timeout."""

SETTLE_S = 5.0
"""How long an abort waits for outstanding delivery reports, and then for its own response."""

_NOT_YET = frozenset(
    {
        "COORDINATOR_LOAD_IN_PROGRESS",
        "COORDINATOR_NOT_AVAILABLE",
        "NOT_COORDINATOR",
        "CONCURRENT_TRANSACTIONS",
    }
)


class _MustAbort(Unavailable):
    """The transaction cannot be committed any more."""


class ProducerTransactions:
    """Runs the transactions of one `transactional.id`, one after the other.

    `serve` is a function that polls the producer's delivery reports and errors, for at most the given
    seconds. Methods raise ClientFailed.
    """

    def __init__(self, sender: Sender, serve: Callable[[float], object]) -> None:
        self._sender = sender
        self._serve = serve
        self._ready = False
        self._fenced: str | None = None
        self._owed: Literal["commit", "abort"] | None = None
        """The commit or abort that is still pending. librdkafka accepts no other call until then."""
        self._adding: Future[None] | None = None
        """The running `send_offsets_to_transaction` call, if any."""
        self._block: Transaction | None = None
        self._known: WeakSet[ConsumerInput] = WeakSet()
        self._failed_alone = 0.0
        """The time at which a transaction last failed before any consumer was added to it with
        `consumed()`."""
        self.closing = False

    def enter(self) -> Transaction:
        """Reserves the producer for a new transaction. Raises Refused if one is already open."""
        self._sender.check_open()
        if not self._sender.transactional:
            raise Refused("a transaction needs a producer with a transactional_id", FailureKind.SETTINGS)
        if self._block is not None:
            raise Refused("a producer has one transaction at a time, and one is open", FailureKind.INVALID)
        self._block = Transaction()
        return self._block

    def begin(self, transaction: Transaction) -> None:
        """Finishes the previous transaction if it is still pending, and begins a new one.

        The first call fences older producers with the same transactional id.
        """
        if transaction.left:
            return
        self._serve(0)
        self._finish_pending(TRANSACTION_S_MAX, transaction)
        if not self._ready or (self._sender.refusal is not None and not self._sender.ended):
            self._renew()
        if not self._ready:
            self._init_transactions(TRANSACTION_S_MAX, transaction)
        self._owed = "abort"
        self._call(lambda _: self._sender.client.begin_transaction(), TRANSACTION_S_MAX)

    def open(self) -> None:
        """Lets the sender accept the transaction's records."""
        self._sender.open_block()

    def seal(self, transaction: Transaction) -> None:
        """Stops accepting records, and raises the first record failure. Call it after a flush."""
        self._sender.close_block()
        if self._sender.first_failure is not None:
            raise self._sender.first_failure
        for found in transaction.inputs:
            found.used = self._sender.sent_in_block

    def prepare(self, transaction: Transaction) -> None:
        """Sends the consumers' offsets to the transaction, once a broker is reachable for the commit."""
        offsets = transaction.offsets()
        for found in transaction.inputs:
            found.check(transaction.began, self._failed_alone)
        self._serve(0)
        waiting_since = time.monotonic()
        while self._sender.cut_off and not transaction.left:
            self._sender.check_reachable(waiting_since)
            self._serve(0.01)
        for partitions, group in offsets:
            if partitions and not transaction.left:
                step = partial(self._add_offsets, partitions, group)
                self._call(step, TRANSACTION_S_MAX, transaction, OFFSETS_SLICE_S)

    def commit(self) -> None:
        """Commits the transaction. Raises OutcomeUnknown if no broker reports the outcome."""
        self._owed = "commit"
        try:
            self._call(self._commit, TRANSACTION_S_MAX)
        except _MustAbort as failure:
            self._owed = "abort"
            self.abort()
            raise self.abort_error(failure) from None
        except ClientFailed as failure:
            if self._fenced is not None:
                raise
            raise OutcomeUnknown(
                "the commit got no answer, so its outcome is unknown until the next transaction begins: "
                f"{failure.reason}",
                failure.kind,
            ) from None
        self._owed = None
        if self._sender.sent_in_block:
            # A new client fences all others. Just after a commit it is certain that there is no successor.
            with suppress(ClientFailed):
                if self._renew():
                    self._init_transactions(SETTLE_S)

    def end_block(self, transaction: Transaction, outcome: BlockOutcome) -> None:
        """Ends the `with` block of a transaction, and tells the consumers that were added to it whether
        their offsets were committed."""
        self._sender.close_block()
        transaction.left, self._block = True, None
        if outcome is BlockOutcome.ABORTED and not transaction.inputs:
            # The block may have failed before `consumed()`, while processing a consumer's record.
            self._failed_alone = time.monotonic()
            if len(known := [found for found in self._known if not found.closed]) == 1:
                known[0].note_outcome(BlockOutcome.INTERRUPTED)
        for found in transaction.inputs:
            found.note_outcome(outcome)
        self._known.update(transaction.inputs)

    def abort(self) -> None:
        """Aborts the transaction. If that fails, the next `begin` or the broker's timeout aborts it."""
        if self._owed != "abort" or self._adding is not None:
            return
        deadline = time.monotonic() + SETTLE_S  # Brokers may refuse to abort an unknown transaction.
        while len(self._sender) and time.monotonic() < deadline:
            self._serve(0.005)
        with suppress(ClientFailed):
            self._finish_pending(0 if self._sender.cut_off else SETTLE_S)
            if not self._ready:
                self._init_transactions(SETTLE_S)

    def finish(self) -> None:
        """Ends a pending transaction before closing, since it would block read_committed consumers."""
        if self._owed is not None and self._adding is None:
            with suppress(ClientFailed):
                self._finish_pending(0 if self._sender.cut_off else SETTLE_S)

    def abort_error(self, error: BaseException) -> BaseException:
        """Returns the error to raise for an aborted transaction.

        If the producer was fenced, the error says that, instead of the failure that the fencing caused.
        """
        if self._fenced is not None and isinstance(error, ClientFailed):
            return self._fenced_error()
        return Unavailable(error.reason, error.kind) if isinstance(error, _MustAbort) else error

    def _init_transactions(self, seconds: float, asker: Transaction | None = None) -> None:
        self._call(partial(call_blocking, self._sender.client.init_transactions), seconds, asker)
        self._ready = True

    def _add_offsets(self, partitions: list[TopicPartition], group: Any, slice_s: float) -> None:
        send = self._sender.client.send_offsets_to_transaction
        self._adding = in_thread(partial(call_blocking, send, partitions, group, slice_s))
        self._wait_for_offsets(self._adding)

    def _wait_for_offsets(self, adding: Future[None]) -> None:
        """Waits for `send_offsets_to_transaction`, which ignores its timeout while the group coordinator is
        down, and hangs if that broker has left. Then a new client is started, which aborts the transaction.
        """
        began = connected = checked_at = time.monotonic()
        while not wait([adding], 0.05).done:
            self._serve(0)
            self._sender.check_reachable(began)
            if self.closing:
                raise Refused("the producer is closed", FailureKind.INVALID)
            before, checked_at = checked_at, time.monotonic()
            # A process that was paused may have a successor by now, which a new client would fence.
            if self._sender.cut_off or self._sender.throttled or checked_at - before > SLICE_S:
                connected = checked_at
            elif checked_at - connected > OFFSETS_SLICE_S + SLICE_S:
                self._adding, self._owed, self._ready, self._sender.ended = None, None, False, True
                self._renew()
                self._init_transactions(SETTLE_S)
                raise _MustAbort("the transaction is aborted: its group has no coordinator", FailureKind.BUSY)
        self._adding = None
        adding.result()

    def _renew(self) -> bool:
        renewed = self._sender.renew()
        self._ready &= not renewed
        return renewed

    def _finish_pending(self, seconds: float, asker: Transaction | None = None) -> None:
        from confluent_kafka import KafkaException

        if self._fenced is not None:
            raise self._fenced_error()
        if self._adding is not None:
            with suppress(KafkaException, _MustAbort):
                self._wait_for_offsets(self._adding)
        if self._owed == "commit":
            try:
                self._call(self._commit, seconds, asker)
            except _MustAbort:
                self._owed = "abort"
        if self._owed == "abort":
            self._call(self._abort, seconds, asker)
            if self._sender.gap:  # The abort has shown that there is no successor to fence.
                self._renew()
        self._owed = None

    def _commit(self, slice_s: float) -> None:
        call_blocking(self._sender.client.commit_transaction, slice_s)

    def _abort(self, slice_s: float) -> None:
        from confluent_kafka import KafkaException

        try:
            call_blocking(self._sender.client.abort_transaction, slice_s)
        except KafkaException as raised:
            error = raised.args[0]
            if error.name() == "INVALID_TXN_STATE":
                # The broker knew of nothing to abort. That ends the client, but nobody has fenced it.
                self._sender.ended = True
                self._renew()
            # Ctrl-C can come between an abort and updating `_owed`.
            elif not is_outside_transaction(error.str()):
                raise

    def _call(
        self,
        step: Callable[[float], Any],
        seconds: float,
        asker: Transaction | None = None,
        slice_s: float = SLICE_S,
    ) -> None:
        """Retries a step on transient errors for `seconds`, or until the transaction `asker` has ended."""
        from confluent_kafka import KafkaException

        began = time.monotonic()
        while True:
            try:
                step(slice_s)
                return
            except KafkaException as raised:
                error = raised.args[0]
            if error.fatal() or self._sender.ended:
                raise self._handle_fatal_error(error)
            if error.txn_requires_abort():
                raise self._must_abort(error)
            self._serve(0)
            self._sender.check_reachable(began)
            if not _is_retriable(error):
                if is_outside_transaction(error.str()) and self._owed == "commit":
                    return  # Ctrl-C came between a successful commit and updating `_owed`.
                raise _failure(error)
            waited_s = time.monotonic() - began
            if waited_s > seconds or (self.closing and waited_s > SETTLE_S) or (asker and asker.left):
                raise _failure(error)
            self._serve(0.01)

    def _must_abort(self, error: KafkaError) -> ClientFailed:
        failure = from_kafka_error(error, "transaction")
        if isinstance(failure, NotAllowed) and self._owed != "commit":
            return failure
        return _MustAbort(f"the transaction is aborted and may be run again: {error.str()}", FailureKind.BUSY)

    def _handle_fatal_error(self, error: KafkaError) -> ClientFailed:
        """Handles a fatal error of the transactional producer.

        A client whose transactions were initialized is not replaced, because a new one would fence the
        producer that took over the id.
        """
        self._sender.ended = True
        if self._ready:
            self._fenced, self._owed = error.str(), None
            return self._fenced_error()
        failure = from_kafka_error(error, "transaction")
        if isinstance(failure, NotAllowed):
            return failure
        return Refused(failure.reason, FailureKind.INVALID).with_code_of(failure)

    def _fenced_error(self) -> Refused:
        return Refused(
            f"the producer may not go on: {self._fenced}; does another producer use its transactional_id, "
            "or did a transaction outlast delivery_timeout_s?",
            FailureKind.INVALID,
        )


def outcome_of(failure: BaseException) -> BlockOutcome:
    """Tells from the error of a failed `commit` what became of the transaction."""
    return BlockOutcome.ABORTED if isinstance(failure, Unavailable) else BlockOutcome.UNKNOWN


def _is_retriable(error: KafkaError) -> bool:
    """Whether a transaction's error is transient.

    If `init_transactions` times out, the error has the code of the last response, such as "coordinator
    loading".
    """
    return bool(error.retriable()) or error.name() in _NOT_YET


def _failure(error: KafkaError) -> ClientFailed:
    """Classifies an error before the commit. Nothing is visible yet, so the outcome is never unknown."""
    failure = from_kafka_error(error, "transaction")
    if _is_retriable(error) and isinstance(failure, Refused):
        return Unavailable(failure.reason, FailureKind.BUSY).with_code_of(failure)
    if isinstance(failure, (NotAllowed, Refused)):
        return failure
    return Unavailable(failure.reason, failure.kind).with_code_of(failure)
