"""Measures a cluster's throughput and latency with librdkafka in this process.

Each function states what it counts. The results exclude other clients' traffic but include this process's own
work, which `cores` reports. Raises ClientFailed.
"""

from __future__ import annotations

import random
import statistics
import string
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from rivven_cli.bench.librdkafka_batches import BatchProducer, read
from rivven_client.admin.groups import target_offsets
from rivven_client.admin.topics import partition_numbers
from rivven_client.connection import Connection
from rivven_client.consumer.record_reader import NO_GROUP
from rivven_client.failures import ClientFailed, FailureKind, from_kafka_error

if TYPE_CHECKING:
    from confluent_kafka import Consumer, KafkaError, Message, Producer

WARM_UP_S = 1.0
PARTS = 5
"""The number of throughput samples per run. A single sample would not show the variance."""
PROGRESS_S = 0.2
DIFFERENT_VALUES, DIFFERENT_BYTES_MAX = 1_000, 2_000_000
FETCH_MAX = 10_000
LARGE = {"message.max.bytes": 100_000_000}
"""Lifts the client's size limit, so that only the topic limits the size of a record."""

Progress = Callable[[int], None]


@dataclass(frozen=True, slots=True)
class Throughput:
    """Records and value bytes per second for each sample, and the CPU cores that this process used."""

    records_per_s: tuple[float, ...]
    bytes_per_s: tuple[float, ...]
    cores: float

    @property
    def median(self) -> float:
        """The median of the samples, in records per second."""
        return statistics.median(self.records_per_s)


@dataclass(frozen=True, slots=True)
class Latency:
    """A latency benchmark's results: the milliseconds from each record's scheduled send time until it was
    acknowledged, and until a consumer received it."""

    acknowledged_ms: tuple[float, ...]
    received_ms: tuple[float, ...]


def produce(
    connection: Connection, topic: str, *, size: int, seconds: float, compression: str, progress: Progress
) -> Throughput:
    """Measures produce throughput by writing as fast as possible.

    It counts the records that all replicas have acknowledged, after a warm-up.
    """
    rates = []
    with _producer(connection, topic, size, compression) as producer:
        producer.write(1)
        producer.flush()
        producer.write_for(WARM_UP_S)
        busy, began = time.process_time(), time.perf_counter()
        for _ in range(PARTS):
            before, start = producer.acknowledged, time.perf_counter()
            while (left := start + seconds / PARTS - time.perf_counter()) > 0:
                producer.write_for(min(left, PROGRESS_S))
                progress(producer.acknowledged)
            rates.append((producer.acknowledged - before) / (time.perf_counter() - start))
        cores = (time.process_time() - busy) / (time.perf_counter() - began)
        producer.flush()
    return Throughput(tuple(rates), tuple(rate * size for rate in rates), cores)


def fill(connection: Connection, topic: str, *, size: int, count: int, progress: Progress) -> None:
    """Writes `count` records for the fetch benchmark to read."""
    with _producer(connection, topic, size, "none") as producer:
        while producer.sent < count:
            producer.write(min(FETCH_MAX, count - producer.sent))
            progress(producer.acknowledged)
        producer.flush()


def fetch(connection: Connection, topic: str, *, count: int, progress: Progress) -> Throughput:
    """Measures fetch throughput by reading the first `count` records of a topic, or all if it has fewer.

    They are read once to warm up, and then PARTS times. Each read is timed from the first record's arrival to
    the last one's.
    """
    starts = target_offsets(connection, [topic], to="earliest")
    ends = target_offsets(connection, [topic], to="latest")
    count = min(count, sum(ends[partition] - starts[partition] for partition in starts))
    if count < FETCH_MAX:
        raise ClientFailed(f"{topic} has {count} records: too few to measure", FailureKind.INVALID)
    offsets = [starts[partition] for partition in sorted(starts)]
    size = _mean_size(connection, topic, count, progress)
    busy, began = time.process_time(), time.perf_counter()
    rates = [
        read(_settings(connection), topic, offsets, count, connection.timeout_s)[1] for _ in range(PARTS)
    ]
    cores = (time.process_time() - busy) / (time.perf_counter() - began)
    return Throughput(tuple(rates), tuple(rate * size for rate in rates), cores)


def latency(
    connection: Connection, topic: str, *, size: int, seconds: float, rate: float, progress: Progress
) -> Latency:
    """Measures latency at a steady rate: first until acknowledgement, then until consumption.

    Each phase runs for `seconds` after a warm-up. Latency counts from a record's scheduled send time, so a
    stall affects every record that it delays.
    """
    pace = _Pace(connection, topic, _records(size), seconds, rate, progress)
    return Latency(pace.acknowledged(), pace.received())


def back_to_back(connection: Connection, topic: str, size: int) -> Callable[[float], list[float]]:
    """Provides a function that measures produce latency with one record in flight at a time.

    That function runs for a given number of seconds, and returns each record's latency in seconds.
    """
    value = _records(size)[0]
    reported: dict[KafkaError | None, Message] = {}
    settings = {"linger.ms": 0, "socket.nagle.disable": True, "enable.idempotence": False, "retries": 0}
    producer = connection.producer({**settings, **LARGE, "acks": "all", "on_delivery": reported.__setitem__})

    def run(seconds: float) -> list[float]:
        durations: list[float] = []
        end = time.perf_counter() + seconds
        while (began := time.perf_counter()) < end or not durations:
            producer.produce(topic, value)
            if producer.flush(connection.timeout_s):
                raise ClientFailed(f"{topic}: a record was not acknowledged", FailureKind.TIMEOUT)
            durations.append(time.perf_counter() - began)
            if (error := reported.popitem()[0]) is not None:
                raise from_kafka_error(error, topic)
        return durations

    return run


def _records(size: int) -> list[bytes]:
    """Returns values of random letters and digits, so that they compress no better than text."""
    letters = (string.ascii_letters + string.digits).encode()
    count = min(DIFFERENT_VALUES, 1 + DIFFERENT_BYTES_MAX // size)
    return [bytes(random.choices(letters, k=size)) for _ in range(count)]  # noqa: S311


def _settings(connection: Connection) -> dict[str, Any]:
    return {"client.id": "rivven-cli", **connection.profile.librdkafka()}


def _producer(connection: Connection, topic: str, size: int, compression: str) -> BatchProducer:
    settings = {**_settings(connection), **LARGE, "enable.idempotence": True, "compression.type": compression}
    partitions = len(partition_numbers(connection, topic))
    return BatchProducer(settings, topic, partitions, _records(size), connection.timeout_s)


def _mean_size(connection: Connection, topic: str, count: int, progress: Progress) -> float:
    """Returns the mean value size of the first `count` records. The timed reads do not inspect values."""
    consumer = _consumer(connection, topic, "earliest")
    try:
        got = size = 0
        while got < count:
            found = _consume(connection, consumer, topic, min(FETCH_MAX, count - got))
            got, size = got + len(found), size + sum(map(len, found))
            progress(got)
        return size / got
    finally:
        consumer.close()


def _consumer(connection: Connection, topic: str, start: str) -> Consumer:
    """Returns a consumer of all partitions of the topic, which starts at their `earliest` or `latest`
    offset."""
    from confluent_kafka import TopicPartition

    consumer = connection.consumer({"group.id": NO_GROUP, "enable.auto.commit": False})
    begin = target_offsets(connection, [topic], to=start)
    consumer.assign([TopicPartition(*where, offset) for where, offset in begin.items()])
    return consumer


def _consume(connection: Connection, consumer: Consumer, topic: str, count: int) -> list[Any]:
    """Waits for records, and returns between one and `count` of them."""
    deadline = time.monotonic() + connection.timeout_s
    while not (found := consumer.consume(count, 1.0)):
        connection.check()
        if time.monotonic() > deadline:
            raise ClientFailed(f"{topic}: timed out: no more records came", FailureKind.TIMEOUT)
    error = found[-1].error() or found[0].error()
    if error is not None:
        raise from_kafka_error(error, topic)
    return found


@dataclass(frozen=True, slots=True)
class _Pace:
    """Produces at a steady rate, and only polls between sends, so that each response is timed at once."""

    connection: Connection
    topic: str
    records: list[bytes]
    seconds: float
    rate: float
    progress: Progress

    def acknowledged(self) -> tuple[float, ...]:
        """Returns each record's latency until its acknowledgement, in milliseconds."""
        times: list[float] = []
        errors: list[KafkaError] = []
        producer = self._producer()

        def report(error: KafkaError | None, _message: Message, due: float) -> None:
            times.append(1000 * (time.perf_counter() - due))
            if error is not None:
                errors.append(error)

        for number, due in self._scheduled_sends(producer.poll):
            producer.produce(self.topic, self._value(number), on_delivery=partial(report, due=due))
        self._await_in_flight(lambda: not producer.flush(0.1))
        if errors:
            raise from_kafka_error(errors[0], self.topic)
        return tuple(times[self._warm_up_count :])

    def received(self) -> tuple[float, ...]:
        """Returns each record's latency until a consumer received it, in milliseconds."""
        producer, consumer = self._producer(), _consumer(self.connection, self.topic, "latest")
        expected: dict[bytes, float] = {}  # by key: others may write to the topic too
        times: list[float] = []

        def wait(seconds: float) -> bool:
            """Polls once and records the latency. Returns whether all sent records have arrived."""
            message = consumer.poll(seconds)
            due = None if message is None else expected.pop(message.key() or b"", None)
            if due is not None:
                times.append(1000 * (time.perf_counter() - due))
            return not expected

        run = uuid.uuid4().hex[:8]
        try:
            for number, due in self._scheduled_sends(wait):
                key = f"{run}-{number}".encode()
                expected[key] = due
                producer.produce(self.topic, self._value(number), key=key)
            producer.flush(self.connection.timeout_s)
            self._await_in_flight(lambda: wait(0.1))
        finally:
            consumer.close()
        return tuple(times[self._warm_up_count :])

    def _value(self, number: int) -> bytes:
        return self.records[number % len(self.records)]

    @property
    def _warm_up_count(self) -> int:
        """The number of warm-up records, which are excluded from the result."""
        return int(WARM_UP_S * self.rate)

    def _producer(self) -> Producer:
        producer = self.connection.producer({"linger.ms": 0})
        producer.list_topics(self.topic, self.connection.timeout_s)  # the first record need not connect
        return producer

    def _scheduled_sends(self, wait: Callable[[float], object]) -> Iterator[tuple[int, float]]:
        """Yields each record's index and scheduled send time, once that time has come."""
        began = time.perf_counter()
        for number in range(self._warm_up_count + int(self.seconds * self.rate)):
            due = began + number / self.rate
            while (left := due - time.perf_counter()) > 0:
                wait(left if left > 0.001 else 0)  # librdkafka waits for whole milliseconds
            yield number, due
            self.progress(number)

    def _await_in_flight(self, done: Callable[[], bool]) -> None:
        """Waits for the records in flight until `done` returns True, or raises ClientFailed on timeout."""
        deadline = time.monotonic() + self.connection.timeout_s
        while not done():
            self.connection.check()
            if time.monotonic() > deadline:
                raise ClientFailed(f"{self.topic}: some records did not come back", FailureKind.TIMEOUT)
