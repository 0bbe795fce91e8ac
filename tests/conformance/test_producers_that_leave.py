"""A producer with acks=0 closes as soon as it has written. The broker still stores what it sent."""

import pytest
from aiokafka import AIOKafkaProducer

pytestmark = pytest.mark.slow

SHARES_BROKER = True
PARTITIONS = 210
"""So many make a Produce long: it runs as a task, and later requests wait in the queue."""


async def test_records_without_acks_are_stored_after_their_producer_has_closed(broker, plain, admin):
    topic = admin.create_topic(partitions=PARTITIONS)
    async with AIOKafkaProducer(acks=0, **plain.aiokafka()) as producer:
        for _ in range(5):
            for index in range(PARTITIONS):
                await producer.send(topic, b"v", partition=index)
            await producer.flush()
    for index in range(PARTITIONS):
        broker.until(lambda index=index: admin.fetch(topic, 0, partition=index).high_watermark == 5, 30)
    assert admin.delete_topic(topic) == 0
