"""Produces and consumes samples with aiokafka."""

from __future__ import annotations

import asyncio
from typing import Any

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

from tests.interop.samples import Sample
from tests.shipped.connection import Connection


async def produce(connection: Connection, topic: str, rows: list[Sample], **settings: Any) -> list[int]:
    async with AIOKafkaProducer(**connection.aiokafka(), acks="all", linger_ms=20, **settings) as producer:
        futures = [
            await producer.send(
                topic,
                row.value,
                row.key,
                partition=0,
                timestamp_ms=row.timestamp,
                headers=list(row.headers),
            )
            for row in rows
        ]
        return [(await future).offset for future in futures]


def subscriber(connection: Connection, group: str, topic: str, **settings: Any) -> AIOKafkaConsumer:
    defaults = {
        "group_id": group,
        "auto_offset_reset": "earliest",
        "session_timeout_ms": 6000,
        "heartbeat_interval_ms": 200,
        "fetch_max_wait_ms": 200,
        "metadata_max_age_ms": 1000,
    }
    return AIOKafkaConsumer(topic, **(connection.aiokafka() | defaults | settings))


async def consume(consumer: AIOKafkaConsumer, count: int) -> list[Sample]:
    rows: list[Sample] = []
    async with asyncio.timeout(30):
        while len(rows) < count:
            row = await consumer.getone()
            rows.append(Sample(row.key, row.value, tuple(row.headers), row.timestamp))
    return rows
