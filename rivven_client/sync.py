"""The same clients for programs without an event loop: every call waits for its answer.

with Producer(servers="broker:9093", auth=("shop", "...")) as producer:
    producer.send("orders", b"one")
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, Unpack, overload

from rivven_client.administration import Admin
from rivven_client.failures import ClientFailed, FailureKind, Refused
from rivven_client.formats import BYTES, Format
from rivven_client.producer import DROP_S, SETTLE_S
from rivven_client.reading import ConsumerOptions, Hook, Reading, ReadingOptions, record_of
from rivven_client.records import Record, Sent
from rivven_client.resilient import Core, ResilientOptions, Stats
from rivven_client.sending import (
    Headers,
    Pipeline,
    ProducerOptions,
    Sender,
    record_options,
)
from rivven_client.transactions import Transaction, Transactions

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message

__all__ = ["Admin", "Consumer", "PipelinedClient", "Producer", "ResilientClient"]

Value = TypeVar("Value")

SLICE_S = 0.1
"""How long a call waits at a time, so that Ctrl-C ends it."""


class _Producing:
    """A sender whose answers are served by whoever waits; threads may share it."""

    def __init__(self, options: ProducerOptions, transactional_id: str | None = None) -> None:
        self._sender = Sender(options, transactional_id)
        self._lock = threading.RLock()
        self._closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __len__(self) -> int:
        """How many records have no answer yet."""
        return 0 if self._closed else len(self._sender)

    def flush(self) -> None:
        """Return when every record has its answer."""
        self._wait(lambda: self._closed or not len(self._sender))

    def close(self, timeout_s: float = 30) -> None:
        """Send what there is, for so long at most, and let go of everything. What was not sent by then
        fails."""
        if self._closed:
            return
        deadline = time.monotonic() + timeout_s
        self._wait(lambda: not len(self._sender) or time.monotonic() > deadline)
        with self._lock:
            if len(self._sender):
                self._sender.drop()
                self._sender.turn(DROP_S)
            self._closed = True
            self._sender.close()

    def _wait(self, enough: Callable[[], bool]) -> None:
        """Serve answers until it is `enough`: one thread at a time, for all that wait."""
        while not enough():
            if self._lock.acquire(timeout=SLICE_S):
                try:
                    if not enough():
                        self._sender.turn(SLICE_S)
                finally:
                    self._lock.release()

    def _check_open(self) -> None:
        if self._closed:
            raise ClientFailed("the producer is closed")


class _Answer:
    """What became of one record."""

    __slots__ = ("done", "error", "message")

    def __init__(self) -> None:
        self.done = False

    def __call__(self, error: KafkaError | ClientFailed | None, message: Message) -> None:
        self.error, self.message = error, message
        self.done = True


class Producer(_Producing):
    """Sends records and waits for each. With a `transactional_id` they go in transactions."""

    def __init__(self, *, transactional_id: str | None = None, **options: Unpack[ProducerOptions]) -> None:
        super().__init__(options, transactional_id)
        self._transactions = Transactions(self._sender)

    def send(
        self,
        topic: str,
        value: Any = None,
        *,
        key: bytes | str | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> Sent:
        """Send a record and return where it was written. Raises ClientFailed."""
        answer = _Answer()
        with self._lock:
            self._check_open()
            self._sender.begin(topic, value, key, record_options(headers, partition, timestamp_ms), answer)
        self._wait(lambda: answer.done)
        if answer.error is not None:
            raise self._sender.failure(answer.error, topic)
        return Sent(answer.message)

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """What is sent inside becomes visible together at the end, or never, where an exception leaves it."""
        self._transactions.begin()
        transaction = Transaction()
        try:
            yield transaction
            self.flush()
            self._transactions.commit(transaction)
        except BaseException:
            deadline = time.monotonic() + SETTLE_S  # brokers may refuse to abort what they have not heard of
            self._wait(lambda: not len(self._sender) or time.monotonic() > deadline)
            self._transactions.abort()
            self.flush()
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

    def submit(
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
        if pipeline.due():
            with self._lock:
                self._sender.turn()
            pipeline.check()
        if pipeline.unanswered >= self._in_flight:
            self._wait(lambda: pipeline.unanswered < self._in_flight)
            pipeline.check()
        with self._lock:
            self._check_open()
            pipeline.begin(topic, value, key, record_options(headers, partition, timestamp_ms))

    def drain(self) -> None:
        """Return when every record is acknowledged. Raises the first failure that was not raised before."""
        self.flush()
        self._pipeline.check()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
        if error is None:
            self._pipeline.check()


class Consumer(Generic[Value]):
    """Reads topics; belongs to one thread.

    A record counts as processed when the next one is asked for, and the last one when `with` is left without
    an exception. `on_assigned` and `on_revoked` hear which partitions came and are about to go.
    """

    @overload
    def __init__(
        self: Consumer[bytes],
        *topics: str,
        group: str | None = None,
        on_assigned: Hook | None = None,
        on_revoked: Hook | None = None,
        **options: Unpack[ConsumerOptions],
    ) -> None: ...

    @overload
    def __init__(
        self,
        *topics: str,
        values: Format[Value],
        group: str | None = None,
        on_assigned: Hook | None = None,
        on_revoked: Hook | None = None,
        **options: Unpack[ConsumerOptions],
    ) -> None: ...

    def __init__(
        self,
        *topics: str,
        values: Format[Any] = BYTES,
        group: str | None = None,
        on_assigned: Hook | None = None,
        on_revoked: Hook | None = None,
        **options: Unpack[ConsumerOptions],
    ) -> None:
        self._load = None if values is BYTES else values.load
        self._reading = Reading(topics, group, options, on_assigned, on_revoked)
        self.commit = self._reading.commit
        self.seek = self._reading.seek
        self.seek_time = self._reading.seek_time
        self.assignment = self._reading.assignment
        self.pause = self._reading.pause
        self.resume = self._reading.resume
        self.lag = self._reading.lag
        self.places = self._reading.places
        self.close = self._reading.close

    def __enter__(self) -> Self:
        try:
            self._reading.fetch(0)  # joins, and says at once what is wrong
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None:
            self._reading.give_back()
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Record[Value]:
        while (message := self._reading.take()) is None:
            if self._reading.closed:
                raise StopIteration
            self._reading.fetch(SLICE_S)
        return record_of(message, self._load)

    def batches(self, max_records: int = 500) -> Iterator[list[Record[Value]]]:
        """Whatever there is, at most so many records at a time; a batch is processed when the next is asked
        for."""
        for first in self:
            yield self._reading.batch(first, max_records, self._load)


class ResilientClient:
    """Producing, consuming and administration over one login."""

    def __init__(self, **options: Unpack[ResilientOptions]) -> None:
        self._core = Core(options)
        self._producer = Producer(**self._core.producer_options)
        self.admin: Admin = self._core.admin
        """Administration; calls that only read are repeated."""
        self.processing = self._core.processing

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def send(
        self,
        topic: str,
        value: Any = None,
        *,
        key: bytes | str | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> Sent:
        """Send a record; where it was written, once it is. Raises CircuitOpen before anything is sent."""
        with self._core.sending(topic, headers) as traced:
            return self._producer.send(
                topic, value, key=key, headers=traced, partition=partition, timestamp_ms=timestamp_ms
            )

    def consumer(
        self,
        *topics: str,
        values: Format[Value] = BYTES,  # type: ignore[assignment]
        group: str | None = None,
        on_assigned: Hook | None = None,
        on_revoked: Hook | None = None,
        **options: Unpack[ReadingOptions],
    ) -> Consumer[Value]:
        """A consumer with the same login and `payloads`."""
        return Consumer(
            *topics,
            values=values,
            group=group,
            on_assigned=on_assigned,
            on_revoked=on_revoked,
            **self._core.consumer_options(options),
        )

    def stats(self) -> Stats:
        """What has been done so far."""
        return self._core.stats()

    def close(self) -> None:
        """Wait for what was sent, and let go of everything."""
        self._producer.close()
        self.admin.close()
