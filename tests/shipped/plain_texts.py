"""Has real clients put recognisable texts into the broker's own topics."""

from __future__ import annotations

from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

from tests.shipped.on_disk import holding

GROUP, METADATA, TRANSACTIONAL_ID = PLAIN_TEXTS = (
    "group-of-payroll",
    "note-of-a-commit",
    "writer-of-payroll",
)


def leave_plain_texts(settings, topic: str) -> None:
    consumer = Consumer({**settings, "group.id": GROUP})
    consumer.commit(offsets=[TopicPartition(topic, 0, 1, METADATA)], asynchronous=False)
    consumer.close()
    producer = Producer({**settings, "transactional.id": TRANSACTIONAL_ID})
    producer.init_transactions(60)


def plain_files(data: Path, *values: bytes) -> list[str]:
    """The files that hold one of those texts or of `values`. The audit trail may hold the names."""
    names = [name for text in (GROUP, TRANSACTIONAL_ID) for name in holding(data, text.encode())]
    contents = [name for value in (METADATA.encode(), *values) for name in holding(data, value)]
    return [name for name in names if not name.startswith("audit/")] + contents


def offset_metadata(settings, topic: str) -> str:
    consumer = Consumer({**settings, "group.id": GROUP})
    [committed] = consumer.committed([TopicPartition(topic, 0)], 60)
    consumer.close()
    return committed.metadata
