"""A consumer at the tail of a plain topic is served from memory, which deleted records leave."""

from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from rivven.errors import ErrorCode
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow


def test_newest_records_are_served_from_memory_until_they_are_deleted(broker, admin):
    def held():
        return float(broker.metrics().partition("\nrivven_hot_tail_bytes ")[2].split()[0])

    def passed_on():
        sent.append(b"record %d" % len(sent))
        producer.produce(topic, sent[-1])
        assert producer.flush(60) == 0 and consumer.poll(60).value() == sent[-1]
        return held()

    topic, sent, connection = admin.create_topic(), [], broker.connection()
    producer, operator = Producer(connection.librdkafka()), AdminClient(connection.librdkafka())
    with closing(Consumer(connection.librdkafka(group_id=topic, enable_auto_commit=False))) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        until(passed_on)
        [deleted] = operator.delete_records([TopicPartition(topic, 0, len(sent))]).values()
        deleted.result(60)
        assert held() == 0
        assert admin.fetch(topic, len(sent) - 1).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
        until(passed_on)
    operator.delete_topics([topic])[topic].result(60)
    assert held() == 0
