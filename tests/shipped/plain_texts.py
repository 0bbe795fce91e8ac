"""Has real clients put recognisable texts into the broker's own topics."""

from __future__ import annotations

from confluent_kafka import Consumer, Producer, TopicPartition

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


def offset_metadata(settings, topic: str) -> str:
    consumer = Consumer({**settings, "group.id": GROUP})
    [committed] = consumer.committed([TopicPartition(topic, 0)], 60)
    consumer.close()
    return committed.metadata
