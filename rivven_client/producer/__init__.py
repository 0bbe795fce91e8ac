"""Producing with asyncio: `Producer`, whose every send can be awaited, and `PipelinedClient`, for many
records.

    async with Producer(servers="broker:9093", auth=("shop", "...")) as producer:
        await producer.send("orders", b"one")

Both belong to the event loop of their first use. Records are idempotent and acknowledged by all replicas;
librdkafka repeats what was lost on the way, and nothing else does.
"""

from __future__ import annotations

import asyncio
import time
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from types import MethodType, TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, Unpack, overload

from rivven_client.arguments import check
from rivven_client.client_thread import ClientWorker
from rivven_client.failures import ClientFailed, FailureKind, Refused
from rivven_client.formats import BYTES, Format, Sendable
from rivven_client.inputs import BlockOutcome
from rivven_client.process import tell_of_fork
from rivven_client.producer.core import (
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
from rivven_client.producer.transactions import ProducerTransactions, outcome_of
from rivven_client.records import Sent
from rivven_client.transactions import Transaction

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message

BUSY_S, IDLE_S = 0.001, 0.25
"""The polling intervals for delivery reports: while some are outstanding, and while idle."""


class _Producing:
    """The base of the asyncio producers: a `Sender` whose delivery reports the event loop polls."""

    def __init__(self, options: ProducerOptions, transactional_id: str | None = None) -> None:
        self._sender = Sender(options, transactional_id)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._idle = True
        self._waiters: list[asyncio.Future[None]] = []
        """The futures of the tasks that wait for the next poll of delivery reports."""
        self._closed = False
        tell_of_fork(self)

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
        return 0 if self._closed else len(self._sender)

    async def flush(self) -> None:
        """Waits until every record is acknowledged or has failed."""
        if self._sender.forked:
            self._sender.check_open()
        while not self._closed and len(self._sender):
            await self._answers()

    async def close(self, timeout_s: float = 30) -> None:
        """Flushes for up to `timeout_s`, and then closes the producer. Records still unsent fail."""
        check("timeout_s", timeout_s, float | None)
        if self._closed or self._sender.forked:
            return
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
        self._sender.check_open()
        if self._closed:
            raise Refused("the producer is closed", FailureKind.INVALID)
        if self._loop is None:
            self._loop = asyncio.get_running_loop()
        return self._loop

    async def _answers(self) -> None:
        """Waits until delivery reports have been polled once more."""
        waiter = self._running_loop().create_future()
        self._waiters.append(waiter)
        if self._idle:
            self._awake()
        await waiter

    def _awake(self) -> None:
        """Switches to the short polling interval for delivery reports."""
        if self._timer is not None:
            self._timer.cancel()
        self._idle = False
        self._timer = self._running_loop().call_later(BUSY_S, self._turn)

    def _turn(self) -> None:
        try:
            self._idle = not self._sender.turn()
        finally:  # a callback of the program may raise, such as its source of tokens
            self._wake_waiters()
            self._timer = self._running_loop().call_later(IDLE_S if self._idle else BUSY_S, self._turn)

    def _wake_waiters(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)


class Producer(_Producing, Generic[Sendable]):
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
        self._answer, self._begin = self._answered, self._sender.begin  # bound once, for all records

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
        answer: asyncio.Future[Sent] = asyncio.Future(loop=self._loop or self._running_loop())
        if self._idle:
            self._sender.turn()  # Notice an outage first, to know that the record was never sent.
        # A bound method is one object and `partial` is three, which counts when it is done for every record.
        callback = MethodType(self._answer, answer)
        if headers is None and partition is None and timestamp_ms is None and delay is None:
            self._begin(topic, value, key, NO_OPTIONS, callback)
        else:
            options = record_options(headers, partition, timestamp_ms, delay)
            self._begin(topic, value, key, options, callback)
        if self._idle:
            self._awake()
        return answer

    def _answered(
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
                except (asyncio.InvalidStateError, RuntimeError):  # Nobody waits, or the loop is closed.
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
            await self._step(partial(steps.begin, transaction))
            self._aborting = False
            steps.open()
            yield transaction
            await self.flush()
            self._sender.turn()
            steps.seal(transaction)
            await self._step(partial(steps.prepare, transaction))
            committing = self._step(steps.commit)
        except BaseException as error:
            self._aborting = True
            steps.leave(transaction, BlockOutcome.ABORTED)
            if self._closed or self._sender.closed:
                raise
            aborting = self._step(steps.abort)
            if not isinstance(error, Exception):  # A cancellation does not wait for the broker.
                raise
            await aborting
            if (explained := steps.explained(error)) is not error:
                raise explained from error
            raise
        try:
            await committing
        except BaseException as error:
            steps.leave(transaction, outcome_of(error))
            raise
        steps.leave(transaction, BlockOutcome.COMMITTED)

    def _step(self, step: Callable[[], None]) -> asyncio.Future[None]:
        self._running_loop()
        if self._worker is None:
            self._worker = ClientWorker("rivven-transactions")
            weakref.finalize(self, self._worker.stop)
        if self._timer is None:
            self._awake()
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


class PipelinedClient(_Producing, Generic[Sendable]):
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
        """Send a record as soon as there is room for it. Raises the failure of an earlier one."""
        pipeline = self._pipeline
        if (pipeline.due() or self._idle) and not self._closed:
            self._sender.turn()
            pipeline.check()
        while pipeline.unanswered >= self._in_flight:
            await self._answers()
            pipeline.check()
        if self._closed:
            raise Refused("the producer is closed", FailureKind.INVALID)
        pipeline.begin(topic, value, key, record_options(headers, partition, timestamp_ms, delay))
        if self._idle:
            self._awake()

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
