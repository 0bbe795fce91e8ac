"""What every refusal must look like, and what librdkafka finds in a topic."""

from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

from tests.shipped.records_http import Read
from tests.shipped.waiting import until


def assert_refused(answer, naming=""):
    assert 400 <= answer.status < 500, (answer.status, answer.text)
    assert str(answer.json["error_code"])[:3] == str(answer.status), answer.text
    assert naming in answer.json["message"], answer.text


def consumed(broker, topic, partitions):
    """All that a consumer with `read_committed` gets, in the order of partitions and offsets."""
    settings = {"group_id": "unused", "enable_auto_commit": False, "isolation_level": "read_committed"}
    settings |= {"enable_partition_eof": True, "fetch_wait_max_ms": 10}
    found, ended = [], set()

    def is_at_the_end():
        for each in consumer.consume(10_000, 0.02):
            if each.error():
                assert each.error().code() == KafkaError._PARTITION_EOF, each.error()
                ended.add(each.partition())
            else:
                place = each.partition(), each.offset(), each.timestamp()[1]
                found.append(Read(*place, each.key(), each.value(), each.headers() or []))
        return len(ended) == partitions

    with closing(Consumer(broker.connection().librdkafka(**settings))) as consumer:
        consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(partitions)])
        until(is_at_the_end)
    return sorted(found, key=lambda record: record[:2])
