"""Producing with asyncio: `Producer`, whose every send can be awaited, and `PipelinedClient`, for many
records.

    async with Producer(servers="broker:9093", auth=("shop", "...")) as producer:
        await producer.send("orders", b"one")

Records are idempotent and acknowledged by all replicas; librdkafka repeats what was lost on the way, and
nothing else does.

A producer belongs to one event loop at a time, whose timer polls the delivery reports. Another loop takes it
over if that one is closed, or stands still and waits for nothing. Otherwise the other loop is refused before
anything is sent. So two threads never use the sender at once, and sending needs no lock.
"""

from __future__ import annotations

import asyncio
import time
import weakref
from asyncio import Future
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from threading import get_ident
from types import MethodType, TracebackType
from typing import TYPE_CHECKING, Any, Self, Unpack, overload

from rivven_client.arguments import check
from rivven_client.client_thread import ClientWorker
from rivven_client.failures import ClientFailed, FailureKind, Refused
from rivven_client.fork_and_exit import notice_fork, register_after_fork
from rivven_client.formats import BYTES, Format
from rivven_client.producer.core import (
    ANY_PARTITION,
    NO_OPTIONS,
    Headers,
    OnFailure,
    Pipeline,
    ProducerOptions,
    Sender,
    SendingOptions,
    check_pipeline,
    record_options,
    without_linger,
)
from rivven_client.producer.late_sends import Stragglers
from rivven_client.producer.transactions import ProducerTransactions, outcome_of
from rivven_client.records import Sent
from rivven_client.transaction_inputs import BlockOutcome
from rivven_client.transactions import Transaction
from rivven_shared.per_process import ProcessLock

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message

BUSY_S, IDLE_S = 0.001, 0.25
"""The polling intervals for delivery reports: while some are outstanding, and while idle."""


def _used_by_another_loop() -> Refused:
    return Refused(
        "another event loop is using this producer: make one for each loop, "
        "or use rivven_client.sync, whose producers threads may share",
        FailureKind.INVALID,
    )


class _Producing:
    """The base of the asyncio producers: a `Sender` whose delivery reports the event loop polls."""

    def __init__(self, options: ProducerOptions, transactional_id: str | None = None) -> None:
        self._sender = Sender(options, transactional_id)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: int | None = None
        """The loop's thread. While the loop runs, a caller on this thread is on it. A busy producer checks
        only that."""
        self._changing_loop = ProcessLock()
        self._timer: asyncio.TimerHandle | None = None
        self._idle = True
        self._waiters: list[asyncio.Future[None]] = []
        """The futures of the tasks that wait for the next poll of delivery reports."""
        self._closed = False
        register_after_fork(self)

    def after_fork(self) -> None:
        """Forgets the parent's event loop, so that the producer belongs to that of its next use."""
        self._loop = self._timer = None
        self._idle = True
        self._waiters = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __len__(self) -> int:
        """Returns the number of records without a delivery report."""
        notice_fork()
        return 0 if self._closed else len(self._sender)

    async def flush(self) -> None:
        """Waits until every record is acknowledged or has failed."""
        notice_fork()
        if self._sender.forked:
            self._sender.check_open()
        while not self._closed and len(self._sender):
            await self._await_next_poll()

    async def close(self, timeout_s: float = 30) -> None:
        """Flushes for up to `timeout_s`, and then closes the producer. Records still unsent fail."""
        check("timeout_s", timeout_s, float | None)
        notice_fork()
        if self._closed or self._sender.forked:
            return
        self._running_loop()
        try:
            with self._sender.report_losses("when the producer was closed"), suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self.flush()
        finally:
            if not self._closed:  # another task may have closed it meanwhile
                self._closed, self._loop = True, None
                if self._timer is not None:
                    self._timer.cancel()
                self._wake_waiters()
                await self._release()

    async def _release(self) -> None:
        await asyncio.to_thread(self._sender.close)

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        """Returns the caller's event loop, to which the producer then belongs. Raises Refused."""
        notice_fork()
        self._sender.check_open()
        if self._closed:
            raise Refused("the producer is closed", FailureKind.INVALID)
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            if self._loop is None or self._loop.is_closed():
                raise
            if self._loop.is_running():
                raise _used_by_another_loop() from None
            return self._loop  # as in `loop.run_until_complete(producer.send(...))`
        if loop is not self._loop:
            self._move_to_loop(loop)
        self._thread = get_ident()
        return loop

    def _move_to_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        with self._changing_loop:
            if self._loop is loop:
                return
            # It is taken away first: should the old loop start just now, it has to wait for the lock.
            old, self._loop = self._loop, None
            if old is not None and not old.is_closed() and (old.is_running() or not self._idle):
                self._loop = old
                raise _used_by_another_loop()
            if self._timer is not None:
                self._timer.cancel()
            self._timer = None
            self._idle = True
            self._waiters = []
            self._loop = loop

    async def _await_next_poll(self) -> None:
        """Waits until delivery reports have been polled once more."""
        waiter = self._running_loop().create_future()
        self._waiters.append(waiter)
        if self._idle:
            self._start_fast_polling()
        await waiter

    def _start_fast_polling(self) -> None:
        """Switches to the short polling interval for delivery reports."""
        if self._timer is not None:
            self._timer.cancel()
        loop = self._running_loop()
        self._idle = False
        self._timer = loop.call_later(BUSY_S, self._poll_and_reschedule, loop)

    def _poll_and_reschedule(self, loop: asyncio.AbstractEventLoop) -> None:
        if loop is not self._loop:
            with self._changing_loop:
                if loop is not self._loop:
                    return
        try:
            self._idle = not self._sender.poll_and_advance()
        finally:  # a callback of the program may raise, such as its source of tokens
            self._wake_waiters()
            self._timer = loop.call_later(IDLE_S if self._idle else BUSY_S, self._poll_and_reschedule, loop)

    def _wake_waiters(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)


class Producer[Sendable = Any](_Producing):
    """An asyncio producer whose sends can each be awaited. A `transactional_id` enables transactions."""

    @overload
    def __init__(
        self: Producer[bytes | str], *, transactional_id: str | None = None, **options: Unpack[SendingOptions]
    ) -> None: ...

    @overload
    def __init__(
        self,
        *,
        values: Format[Sendable],
        transactional_id: str | None = None,
        **options: Unpack[SendingOptions],
    ) -> None: ...

    def __init__(
        self,
        *,
        values: Format[Any] = BYTES,
        transactional_id: str | None = None,
        **options: Unpack[SendingOptions],
    ) -> None:
        super().__init__(without_linger({"values": values, **options}), transactional_id)
        self._transactions = ProducerTransactions(
            self._sender, time.sleep
        )  # The event loop serves meanwhile.
        self._worker: ClientWorker | None = None
        """Runs the blocking transaction steps in order, even if their caller was cancelled."""
        self._aborting = False
        self._stragglers = Stragglers()
        self._answer = self._on_delivery  # bound once, for all records

    def send(
        self,
        topic: str,
        value: Sendable | None = None,
        *,
        key: bytes | str | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        delay: float | timedelta | None = None,
    ) -> asyncio.Future[Sent]:
        """Queues a record at once. The future gives its partition and offset, or raises ClientFailed.

        Records with one key, or for one partition, are written in the order of the calls, awaited or not.
        A queue starts the job only after `delay`, in seconds.
        """
        sender = self._sender
        loop = self._loop
        if loop is None or self._idle or get_ident() != self._thread or not loop.is_running():
            loop = self._running_loop()
            sender.poll_and_advance()  # Notice an outage first, to know that the record was never sent.
        if sender.transactional:
            self._stragglers.check_caller()
        answer: Future[Sent] = Future(loop=loop)
        # A bound method is one object and `partial` is three, which counts when it is done for every record.
        callback = MethodType(self._answer, answer)
        if headers is not None or partition is not None or timestamp_ms is not None or delay is not None:
            sender.begin(topic, value, key, record_options(headers, partition, timestamp_ms, delay), callback)
        elif (
            sender.is_direct
            and sender.dump is None
            and isinstance(topic, str)
            and topic in sender.direct_topics
        ):
            try:  # This is the fast path of `begin`, whose call would be a fifth of the work here.
                sender.produce(topic, value, key, ANY_PARTITION, callback)
                sender.handed_over += 1
            except sender.not_taken:
                sender.begin(topic, value, key, NO_OPTIONS, callback)
        else:
            sender.begin(topic, value, key, NO_OPTIONS, callback)
        if self._idle:
            self._start_fast_polling()
        return answer

    def _on_delivery(
        self,
        answer: asyncio.Future[Sent],
        error: KafkaError | ClientFailed | None,
        message: Message,
    ) -> None:
        if error is None:
            message.set_value(None)  # An answer that is kept must not keep a copy of the value.
            if not self._aborting:
                try:
                    answer.set_result(Sent(message))
                except asyncio.InvalidStateError, RuntimeError:  # Nobody waits, or the loop is closed.
                    pass
                return
        result = (
            Sent(message) if error is None else self._sender.failure(error, message.topic() or "", message)
        )
        with suppress(RuntimeError):
            if self._aborting:  # librdkafka's abort serves answers on the worker's thread.
                answer.get_loop().call_soon_threadsafe(self._resolve, answer, result)
            else:
                self._resolve(answer, result)

    def _resolve(self, answer: asyncio.Future[Sent], result: Sent | ClientFailed) -> None:
        if answer.done():
            return
        if isinstance(result, Sent):
            answer.set_result(result)
            return
        if answer.get_loop().is_closed():
            self._sender.untold += 1
        answer.set_exception(result)
        if self._sender.transactional or answer.get_loop().is_closed():
            answer.exception()  # The block or the end of the program reports it; asyncio need not log it.

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Transaction]:
        """Commits the records sent in the block atomically. An exception or a failed send aborts them. Raises
        OutcomeUnknown if the commit gets no response."""
        self._running_loop()
        steps = self._transactions
        transaction = steps.enter()
        try:
            await self._run_transaction_step(partial(steps.begin, transaction))
            self._aborting = False
            steps.open()
            with self._stragglers.track_tasks(transaction):
                yield transaction
            await self.flush()
            self._sender.poll_and_advance()
            steps.seal(transaction)
            await self._run_transaction_step(partial(steps.prepare, transaction))
            committing = self._run_transaction_step(steps.commit)
        except BaseException as error:
            self._aborting = True
            steps.end_block(transaction, BlockOutcome.ABORTED)
            if self._closed or self._sender.closed:
                raise
            aborting = self._run_transaction_step(steps.abort)
            if not isinstance(error, Exception):  # A cancellation does not wait for the broker.
                raise
            await aborting
            if (explained := steps.abort_error(error)) is not error:
                raise explained from error
            raise
        try:
            await committing
        except BaseException as error:
            steps.end_block(transaction, outcome_of(error))
            raise
        steps.end_block(transaction, BlockOutcome.COMMITTED)

    def _run_transaction_step(self, step: Callable[[], None]) -> asyncio.Future[None]:
        self._running_loop()
        if self._worker is None:
            self._worker = ClientWorker("rivven-transactions")
            weakref.finalize(self, self._worker.stop)
        if self._timer is None:
            self._start_fast_polling()
        return self._worker.run(step)

    async def _release(self) -> None:
        if self._worker is None:
            await super()._release()
            return
        self._transactions.closing = self._aborting = True
        self._sender.close_block()
        self._worker.run(self._transactions.finish)
        closing = self._worker.run(self._sender.close)
        self._worker.stop()
        await closing


class PipelinedClient[Sendable = Any](_Producing):
    """A high-throughput asyncio producer with at most `in_flight` unacknowledged records.

    `submit` waits while the pipeline is full, and `drain` waits for all records. The next of these calls
    raises the first failure. `on_failure` is called with each failure and its record.
    """

    @overload
    def __init__(
        self: PipelinedClient[bytes | str],
        *,
        in_flight: int = 10_000,
        on_failure: OnFailure | None = None,
        **options: Unpack[SendingOptions],
    ) -> None: ...

    @overload
    def __init__(
        self,
        *,
        values: Format[Sendable],
        in_flight: int = 10_000,
        on_failure: OnFailure | None = None,
        **options: Unpack[SendingOptions],
    ) -> None: ...

    def __init__(
        self,
        *,
        values: Format[Any] = BYTES,
        in_flight: int = 10_000,
        on_failure: OnFailure | None = None,
        **options: Unpack[SendingOptions],
    ) -> None:
        check_pipeline(in_flight, on_failure)
        super().__init__({"values": values, **options})
        self._in_flight = in_flight
        self._pipeline = Pipeline(self._sender, on_failure)

    async def submit(
        self,
        topic: str,
        value: Sendable | None = None,
        *,
        key: bytes | str | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        delay: float | timedelta | None = None,
    ) -> None:
        """Sends a record as soon as there is room for it, even if it raises an earlier record's failure."""
        pipeline = self._pipeline
        loop = self._loop
        if loop is None or self._idle or get_ident() != self._thread or not loop.is_running():
            self._running_loop()
        if headers is None and partition is None and timestamp_ms is None and delay is None:
            options: Mapping[str, Any] = NO_OPTIONS  # saves a call for each record
        else:
            options = record_options(headers, partition, timestamp_ms, delay)
        if pipeline.due() or self._idle:
            self._sender.poll_and_advance()
        elif pipeline.unanswered < self._in_flight:
            pipeline.begin(topic, value, key, options)
            return
        while pipeline.unanswered >= self._in_flight:
            await self._await_next_poll()
        self._running_loop()  # It may have been closed meanwhile.
        if self._idle:
            self._start_fast_polling()
        pipeline.begin_and_check(topic, value, key, options)

    async def drain(self) -> None:
        """Return when every record is acknowledged. Raises the first failure that was not raised before."""
        await self.flush()
        self._pipeline.check()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
        if error is None:
            self._pipeline.check()
