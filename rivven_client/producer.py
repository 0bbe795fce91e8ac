"""Producing with asyncio: `Producer`, whose every send can be awaited, and `PipelinedClient`, for many
records.

    async with Producer(servers="broker:9093", auth=("shop", "...")) as producer:
        await producer.send("orders", b"one")

Both belong to the event loop of their first use. Records are idempotent and acknowledged by all replicas;
librdkafka repeats what was lost on the way, and nothing else does.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from types import MethodType, TracebackType
from typing import TYPE_CHECKING, Any, Self, Unpack

from rivven_client.failures import ClientFailed, FailureKind, Refused
from rivven_client.records import Record, Sent
from rivven_client.sending import NO_OPTIONS, Headers, Pipeline, ProducerOptions, Sender, record_options
from rivven_client.transactions import Transaction, Transactions

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message

BUSY_S, IDLE_S = 0.001, 0.25
"""How often answers are looked for while some are to come, and else."""

SETTLE_S = 5.0
"""How long a transaction that is aborted waits for the answers to its records."""

DROP_S = 1.0
"""How long the answers to records that are given up may take."""


class _Producing:
    """A sender whose answers are served by the event loop."""

    def __init__(self, options: ProducerOptions, transactional_id: str | None = None) -> None:
        self._sender = Sender(options, transactional_id)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._idle = True
        self._waiters: list[asyncio.Future[None]] = []
        """Who waits for answers, whichever they are."""
        self._closed = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __len__(self) -> int:
        """How many records have no answer yet."""
        return 0 if self._closed else len(self._sender)

    async def flush(self) -> None:
        """Return when every record has its answer."""
        while not self._closed and len(self._sender):
            await self._answers()

    async def close(self, timeout_s: float = 30) -> None:
        """Send what there is, for so long at most, and let go of everything. What was not sent by then
        fails."""
        if self._closed:
            return
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self.flush()
        finally:
            if not self._closed:  # another task may have closed it meanwhile
                if len(self._sender):
                    self._sender.drop()
                    self._sender.turn(DROP_S)
                self._closed, self._loop = True, None
                if self._timer is not None:
                    self._timer.cancel()
                self._wake_waiters()
                await asyncio.to_thread(self._sender.close)

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        if self._closed:
            raise ClientFailed("the producer is closed")
        if self._loop is None:
            self._loop = asyncio.get_running_loop()
        return self._loop

    async def _answers(self) -> None:
        """Return after the next look at answers."""
        waiter = self._running_loop().create_future()
        self._waiters.append(waiter)
        if self._idle:
            self._awake()
        await waiter

    def _awake(self) -> None:
        """Look for answers often."""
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


class Producer(_Producing):
    """Sends records, each with an answer that can be awaited. With a `transactional_id` they go in
    transactions."""

    def __init__(self, *, transactional_id: str | None = None, **options: Unpack[ProducerOptions]) -> None:
        super().__init__(options, transactional_id)
        self._transactions = Transactions(self._sender)
        self._aborting = False
        self._answer, self._begin = self._answered, self._sender.begin  # bound once, for all records

    def send(
        self,
        topic: str,
        value: Any = None,
        *,
        key: bytes | str | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> asyncio.Future[Sent]:
        """Send a record at once. Awaited, the answer is where it was written, or ClientFailed is raised.

        Records with one key, or for one partition, are written in the order of the calls, awaited or not.
        """
        answer: asyncio.Future[Sent] = asyncio.Future(loop=self._loop or self._running_loop())
        # A bound method is one object and `partial` is three, which counts when it is done for every record.
        callback = MethodType(self._answer, answer)
        if headers is None and partition is None and timestamp_ms is None:
            self._begin(topic, value, key, NO_OPTIONS, callback)
        else:
            options = record_options(headers, partition, timestamp_ms)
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
            try:
                answer.set_result(Sent(message))
            except asyncio.InvalidStateError:  # nobody waits any more
                pass
            return
        if answer.done():
            return
        answer.set_exception(self._sender.failure(error, message.topic() or ""))
        if self._aborting:
            answer.exception()  # whoever leaves a transaction knows; asyncio need not log it

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Transaction]:
        """What is sent inside becomes visible together at the end, or never, where an exception leaves it."""
        await asyncio.to_thread(self._transactions.begin)
        transaction = Transaction()
        try:
            yield transaction
            await self.flush()
            await asyncio.to_thread(self._transactions.commit, transaction)
        except BaseException:
            self._aborting = True
            try:
                with suppress(TimeoutError):  # brokers may refuse to abort what they have not heard of
                    async with asyncio.timeout(SETTLE_S):
                        await self.flush()
                await asyncio.shield(asyncio.to_thread(self._transactions.abort))
                await self.flush()
            finally:
                self._aborting = False
            raise


class PipelinedClient(_Producing):
    """Sends many records, at most `in_flight` of them unanswered: `submit` waits while it is full, `drain`
    for all.

    The first failure is raised by whichever of them comes next; `on_failure` is called with each, and its
    record.
    """

    def __init__(
        self,
        *,
        in_flight: int = 10_000,
        on_failure: Callable[[ClientFailed, Record[bytes]], None] | None = None,
        **options: Unpack[ProducerOptions],
    ) -> None:
        if in_flight < 1:
            raise Refused("in_flight must be at least 1", FailureKind.SETTINGS)
        super().__init__(options)
        self._in_flight = in_flight
        self._pipeline = Pipeline(self._sender, on_failure)

    async def submit(
        self,
        topic: str,
        value: Any = None,
        *,
        key: bytes | str | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> None:
        """Send a record as soon as there is room for it. Raises the failure of an earlier one."""
        pipeline = self._pipeline
        if pipeline.due() and not self._closed:
            self._sender.turn()
            pipeline.check()
        while pipeline.unanswered >= self._in_flight:
            await self._answers()
            pipeline.check()
        if self._closed:
            raise ClientFailed("the producer is closed")
        pipeline.begin(topic, value, key, record_options(headers, partition, timestamp_ms))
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
