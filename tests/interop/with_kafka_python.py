"""Produces samples with kafka-python."""

from __future__ import annotations

from typing import Any

from kafka import KafkaProducer

from tests.interop.samples import Sample
from tests.shipped.connection import Connection

QUICK = {"bootstrap_timeout_ms": 2000}  # a refused login must end the test, not the suite


def produce(connection: Connection, topic: str, rows: list[Sample], **settings: Any) -> list[int]:
    conf = connection.kafka_python() | {"acks": "all", "linger_ms": 20, "max_block_ms": 10_000} | settings
    producer = KafkaProducer(**conf)
    try:
        futures = [
            producer.send(
                topic,
                value=row.value,
                key=row.key,
                headers=list(row.headers),
                partition=0,
                timestamp_ms=row.timestamp,
            )
            for row in rows
        ]
        return [future.get(20).offset for future in futures]
    finally:
        producer.close(timeout=5)
