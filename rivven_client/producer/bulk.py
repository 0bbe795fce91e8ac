"""Produces many records with little work for each: for a large input, none of our Python code runs when a
record is acknowledged.

Every record is acknowledged by every replica, or the failure is raised.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import repeat, starmap
from typing import TYPE_CHECKING, Any, NamedTuple

from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind, from_kafka_error, may_be_written

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message, Producer

Record = bytes | tuple[Any, ...]
"""A record for `BulkWriter`: a bare value, which is fastest, or a tuple from `record`.

One writer must not mix the two forms.
"""

ANY_PARTITION = -1
MANY = 10_000
"""A write of at least this many records is sent without a delivery report for each."""
SETTINGS = {
    "linger.ms": 5,
    "message.max.bytes": 100_000_000,  # The topic's own limit decides.
    "queue.buffering.max.messages": 500_000,
    "queue.buffering.max.kbytes": 262_144,
    "topic.metadata.propagation.max.ms": 5_000,  # Then a missing topic is an error.
}
PARTITIONERS = {"crc32": "consistent_random", "murmur2": "murmur2_random"}
"""librdkafka's names for the hashes of keys: its own default, and that of Java clients and caches."""
CONNECT_S = 0.25
QUEUE_POLL_S = 0.005  # short: the queue must not run empty while we wait for room in it
PURGE_S = 5.0
"""How long `stop` waits for the reports of the records that it has given up."""


def record(
    value: bytes | None,
    key: bytes | None = None,
    *,
    partition: int = ANY_PARTITION,
    timestamp: int = 0,
    headers: Sequence[tuple[str, bytes | None]] | None = None,
) -> Record:
    """Builds a record for `BulkWriter` as a tuple in librdkafka's argument order.

    A `timestamp` of 0 is now.
    """
    return (value, key, partition, None, None, timestamp, headers)


class WriteCounts(NamedTuple):
    """What has become of the records of a writer that was stopped."""

    written: int
    not_written: int
    unanswered: int
    """These may be written or not."""


class _DeliveryReports:
    """The delivery callback of a writer's producers."""

    def __init__(self) -> None:
        self.last: Message | None = None
        self.errors: Counter[KafkaError] = Counter()

    def __call__(self, error: KafkaError | None, message: Message) -> None:
        if error is None:
            self.last = message
        else:
            self.errors[error] += 1


class BulkWriter:
    """Sends lists of records to one topic, in order; `close` waits for the acknowledgements. Raises
    ClientFailed.

    A delivery report costs more than sending the record. So large inputs use a producer that reports only
    errors. The last record is held back until `pause`, and then sent by a producer that reports its offset.

    `partitioner` is one of `PARTITIONERS`. Without it, the connection's settings decide.

    `check_stop` is called during every wait, at points where it may raise without spoiling the counts.
    """

    def __init__(
        self,
        connection: Connection,
        topic: str,
        *,
        compression: str = "none",
        partitioner: str | None = None,
        progress: Callable[[int], None] = lambda _acknowledged: None,
        check_stop: Callable[[], None] = lambda: None,
    ) -> None:
        self._check_stop = check_stop
        self._connection = connection
        self._topic = topic
        self._progress = progress
        self._reports = _DeliveryReports()
        self._settings = {**SETTINGS, "compression.type": compression, "on_delivery": self._reports}
        if partitioner is not None:
            self._settings["partitioner"] = PARTITIONERS[partitioner]
        self._telling = connection.producer(self._settings)
        self._quick: Producer | None = None
        self._held: list[Record] = []
        self._connected: set[int] = set()
        self._given = 0
        self._sent = 0
        self._seen = 0

    @property
    def acknowledged(self) -> int:
        """How many records the brokers have acknowledged."""
        return max(0, self._sent - self._reports.errors.total() - sum(map(len, self._producers())))

    def _producers(self) -> list[Producer]:
        return [self._telling] if self._quick is None else [self._telling, self._quick]

    @property
    def last(self) -> tuple[int, int] | None:
        """Partition and offset of the record acknowledged last, once the writer is closed."""
        message = self._reports.last
        return None if message is None else (message.partition() or 0, message.offset() or 0)

    def write(self, records: Sequence[Record]) -> None:
        """Queue records; blocks while the queue is full."""
        if not records:
            return
        self._given += len(records)
        if self._sent + len(records) < MANY:
            self._send(self._telling, records)
            return
        if self._quick is None:
            only_errors = {**self._settings, "delivery.report.only.error": True}
            self._quick = self._connection.producer(only_errors)
        self._flush(self._telling)  # Its records must be written first.
        ready = [*self._held, *records]
        self._held = [ready.pop()]
        self._send(self._quick, ready)

    def _connect(self, producer: Producer) -> None:
        """Fetches metadata twice, so that librdkafka requests its producer id at once.

        Otherwise it waits half a second, or for metadata from a non-bootstrap broker. Sends report failures.
        """
        from confluent_kafka import KafkaException

        with suppress(KafkaException):
            found = producer.list_topics(self._topic, CONNECT_S).topics.get(self._topic)
            if found is not None and found.error is None:
                producer.list_topics(self._topic, CONNECT_S)

    def pause(self) -> None:
        """Sends the held-back last record, because further input may be slow or may never come."""
        if self._held and self._quick is not None:
            self._flush(self._quick)
            last, self._held = self._held, []
            self._send(self._telling, last)

    def close(self) -> None:
        """Wait until every record is acknowledged."""
        self.pause()
        self._flush(self._telling)

    def stop(self, wait_s: float) -> WriteCounts:
        """Ends the writing after a failure. Queued records get `wait_s`, and the rest is given up."""
        self._await_reports(wait_s)
        for producer in self._producers():
            producer.purge(blocking=False)
        self._await_reports(PURGE_S)
        not_written = self._given - self._sent
        for error, count in self._reports.errors.items():
            if not may_be_written(error.name(), from_kafka_error(error)):
                not_written += count
        written = self.acknowledged
        return WriteCounts(written, not_written, self._given - written - not_written)

    def _await_reports(self, wait_s: float) -> None:
        deadline = time.monotonic() + wait_s
        while any(map(len, self._producers())) and time.monotonic() < deadline:
            for producer in self._producers():
                with suppress(ClientFailed):
                    self._wait(producer.poll, QUEUE_POLL_S)

    def _send(self, producer: Producer, records: Sequence[Record]) -> None:
        from confluent_kafka import KafkaException

        send = partial(producer.produce, self._topic)
        deadline = time.monotonic() + self._connection.timeout_s
        while True:
            waiting: Iterator[Any] = iter(records)
            bare = records and isinstance(records[0], bytes)
            calls = map(producer.produce, repeat(self._topic), waiting) if bare else starmap(send, waiting)
            try:
                deque(calls, maxlen=0)  # This runs the loop in C.
                break
            except (BufferError, KafkaException) as error:
                left = len(list(waiting)) + 1  # including the record that was not taken
                self._sent += len(records) - left
                if isinstance(error, KafkaException):
                    raise from_kafka_error(error.args[0], self._topic) from None
            if left < len(records):
                deadline = time.monotonic() + self._connection.timeout_s
            elif time.monotonic() > deadline:
                raise self._timeout_error(producer)
            records = records[-left:]
            self._serve(producer, QUEUE_POLL_S)
        self._sent += len(records)
        if id(producer) not in self._connected:  # Records come first, so that a refusal is reported for them.
            self._connected.add(id(producer))
            self._connect(producer)
        self._serve(producer, 0)

    def _serve(self, producer: Producer, seconds: float) -> None:
        self._wait(producer.poll, seconds)
        self._check()

    def _wait(self, wait: Callable[[float], int], seconds: float) -> int:
        from confluent_kafka import KafkaException

        try:
            return wait(seconds)
        except KafkaException as error:  # A user who may write nowhere gets no producer id.
            raise from_kafka_error(error.args[0], self._topic) from None

    def _flush(self, producer: Producer) -> None:
        deadline, left = time.monotonic() + self._connection.timeout_s, len(producer)
        while left:
            before, left = left, self._wait(producer.flush, 0.1)
            self._check()
            if left < before:
                deadline = time.monotonic() + self._connection.timeout_s
            if left and time.monotonic() > deadline:
                raise self._timeout_error(producer)
        self._check()

    def _timeout_error(self, producer: Producer) -> ClientFailed:
        late = ClientFailed(f"{len(producer)} records were not acknowledged in time", FailureKind.TIMEOUT)
        self._connection.await_cause(producer)
        return self._connection.explained(late)

    def _check(self) -> None:
        if self._reports.errors:
            raise from_kafka_error(next(iter(self._reports.errors)), self._topic)
        self._check_stop()
        if self.acknowledged > self._seen:
            self._seen = self.acknowledged
            self._connection.connected()
            self._progress(self._seen)
        self._connection.check(awaits_failover=True)
