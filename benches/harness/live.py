"""The live load: keyed records at a fixed rate, and consumers that wait at the tail of every partition.

A delay runs from when a record was due until a consumer has it, so a producer that stalls hides nothing.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from benches.harness import measures
from benches.harness.java import JAVA_LIVE
from tests.shipped.connection import Connection

RECORD_BYTES = 1024
PATIENCE_S = 60

Run = Callable[[float], Sequence[float]]
"""Takes seconds. Returns the number of records, and the p50 and p99 of their delays in microseconds."""


class Traffic(NamedTuple):
    """`rate` is the records a second of all producers, and 0 is as fast as it goes (Java only)."""

    partitions: int
    rate: int
    producers: int = 1
    consumers: int = 1
    """Each of them reads every record."""


def java(connection: Connection, topic: str, traffic: Traffic) -> AbstractContextManager[Run]:
    return JAVA_LIVE.client("open", connection, topic, RECORD_BYTES, *traffic)


@contextmanager
def librdkafka(
    connection: Connection,
    topic: str,
    traffic: Traffic,
    record_bytes: int = RECORD_BYTES,
    idempotent: bool = False,
) -> Iterator[Run]:
    """confluent-kafka with its defaults, as a Python application uses it."""
    chance, errors = random.Random(1), []
    filling, partitions = chance.randbytes(record_bytes - 8), range(traffic.partitions)
    reports = {"delivery.report.only.error": True, "on_delivery": lambda error, _: errors.append(error)}
    producing = connection.librdkafka(enable_idempotence=idempotent) | reports
    producers = [Producer(producing) for _ in range(traffic.producers)]

    def flush() -> None:
        if sum(producer.flush(PATIENCE_S) for producer in producers) or errors:
            raise RuntimeError(f"{topic}: records were not acknowledged: {errors[:1]}")

    def run(seconds: float) -> tuple[float, ...]:
        count = max(1, int(seconds * traffic.rate))
        with ThreadPoolExecutor(len(consumers)) as pool:
            readers = [pool.submit(_delays, consumer, count) for consumer in consumers]
            began = time.monotonic_ns()
            for number in range(count):
                due = began + number * 10**9 // traffic.rate
                if (early := due - time.monotonic_ns()) > 0:
                    time.sleep(early / 1e9)
                value = due.to_bytes(8) + filling
                producers[number % len(producers)].produce(topic, value, chance.randbytes(8))
            flush()
            found = measures.percentiles([delay for reader in readers for delay in reader.result()])
        return count, found.p50, found.p99

    for producer in producers:  # No turn pays for a partition's first write.
        for index in partitions:
            producer.produce(topic, b"x", partition=index)
    flush()
    with ExitStack() as stack:
        settings = connection.librdkafka(group_id=topic, enable_auto_commit=False)
        consumers = [stack.enter_context(closing(Consumer(settings))) for _ in range(traffic.consumers)]
        for consumer in consumers:
            consumer.assign([TopicPartition(topic, index, len(producers)) for index in partitions])
        yield run
    producers.clear()


def _delays(consumer: Consumer, count: int) -> list[float]:
    delays = []
    for _ in range(count):
        if (message := consumer.poll(PATIENCE_S)) is None or message.error():
            raise KafkaException(message.error() if message else "no more records came")
        delays.append((time.monotonic_ns() - int.from_bytes(message.value()[:8])) / 1e9)
    return delays
