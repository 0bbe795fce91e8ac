"""Produces samples with kafka-python."""

from __future__ import annotations

from typing import Any

import pytest
from kafka import KafkaAdminClient, KafkaProducer
from kafka.errors import KafkaError

from tests.interop.samples import Sample
from tests.shipped.connection import Connection

QUICK = {"bootstrap_timeout_ms": 2000}  # a refused login must end the test, not the suite


def refusal(connection: Connection) -> str:
    """The error of an admin client that cannot log in."""
    client = KafkaAdminClient.__new__(KafkaAdminClient)
    try:
        with pytest.raises(KafkaError) as caught:
            client.__init__(**(connection.kafka_python() | QUICK))
    finally:
        client._net.stop()  # A failed constructor leaves its thread running, and `close` then does nothing.
    return str(caught.value)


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
