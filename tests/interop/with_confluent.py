"""Produces and consumes samples with confluent-kafka."""

from __future__ import annotations

import time
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer

from tests.interop.reference import as_sample
from tests.interop.samples import Sample
from tests.shipped.connection import Connection

DELIVERY_MS = 30_000


def produce(connection: Connection, topic: str, rows: list[Sample], **settings: object) -> list[int]:
    """Produce with acks=all; returns the offsets, raises the first failure."""
    answers: list[Any] = []
    producer = Producer(connection.librdkafka(acks="all", delivery_timeout_ms=DELIVERY_MS, **settings))
    for row in rows:
        producer.produce(
            topic,
            key=row.key,
            value=row.value,
            headers=list(row.headers),
            timestamp=row.timestamp,
            partition=0,
            on_delivery=lambda error, message: answers.append(error or message.offset()),
        )
    producer.flush(DELIVERY_MS / 1000)
    for answer in answers:
        if isinstance(answer, KafkaError):
            raise KafkaException(answer)
    return answers


def subscriber(connection: Connection, group: str, topic: str, **settings: object) -> Consumer:
    defaults: dict[str, object] = {
        "group_id": group,
        "auto_offset_reset": "earliest",
        "session_timeout_ms": 6000,
        "heartbeat_interval_ms": 200,
        "fetch_wait_max_ms": 200,
        "topic_metadata_refresh_interval_ms": 1000,
    }
    consumer = Consumer(connection.librdkafka(**(defaults | settings)))
    consumer.subscribe([topic])
    return consumer


def consume(consumer: Consumer, count: int, seconds_max: float = 30.0) -> list[Sample]:
    rows: list[Sample] = []
    deadline = time.monotonic() + seconds_max
    while len(rows) < count:
        assert time.monotonic() < deadline, f"{len(rows)} of {count} records within {seconds_max} s"
        message = consumer.poll(0.5)
        if message is None:
            continue
        if message.error():
            raise KafkaException(message.error())
        rows.append(as_sample(message))
    return rows
