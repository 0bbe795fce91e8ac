"""What the tests of tiered topics with real processes share."""

from __future__ import annotations

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.shipped.waiting import until

EARLIEST, EARLIEST_LOCAL = -2, -4
QUICK = {"log.retention.check.interval.ms": 100}
TIERED = {
    "remote_storage_enable": "true",
    "segment_bytes": "20000",
    "local_retention_bytes": "0",
    "file_delete_delay_ms": "0",
}


def produce(connection, topic, values, partition=0, key=None):
    """The batches are full, so that segments end at the same offsets."""
    failures = []
    producer = Producer(connection.librdkafka(enable_idempotence=True, batch_size=8000, linger_ms=200))
    for value in values:
        producer.produce(
            topic, value, key, partition=partition, on_delivery=lambda error, _: failures.append(error)
        )
    assert producer.flush(60) == 0
    assert not any(failures)


def consume(connection, topic, partitions=(0,)):
    """The offsets and values of each partition from offset 0, as librdkafka reads them. A reset fails."""
    settings = connection.librdkafka(group_id="unused", auto_offset_reset="error", enable_partition_eof=True)
    consumer = Consumer(settings | {"enable.auto.commit": False, "fetch.wait.max.ms": 50})
    rows, ended = {index: [] for index in partitions}, set()

    def has_ended():
        for message in consumer.consume(10_000, 0.05):
            if message.error() is None:
                rows[message.partition()].append((message.offset(), message.value()))
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                ended.add(message.partition())
        return len(ended) == len(rows)

    try:
        consumer.assign([TopicPartition(topic, index, 0) for index in partitions])
        until(has_ended)
    finally:
        consumer.close()
    return rows


def segments(broker, topic_id, partition=0):
    """The base offsets of the segments on a broker's disk."""
    return sorted(int(path.stem) for path in broker.data.glob(f"partitions/{topic_id}-{partition}/*.log"))


def alter(client, topic, **settings):
    kind = m.IncrementalAlterConfigsRequest
    configs = [
        kind.AlterableConfig(name=name.replace("_", "."), config_operation=0, value=value)
        for name, value in settings.items()
    ]
    resource = kind.AlterConfigsResource(resource_type=2, resource_name=topic, configs=configs)
    return client.call(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, kind(resources=[resource])).responses[0]


def delete_records(client, topic, offset):
    kind = m.DeleteRecordsRequest
    asked = kind.DeleteRecordsTopic(
        name=topic, partitions=[kind.DeleteRecordsPartition(partition_index=0, offset=offset)]
    )
    return (
        client.call(ApiKey.DELETE_RECORDS, 2, kind(topics=[asked], timeout_ms=30_000)).topics[0].partitions[0]
    )


def wait_for_retention(broker, client):
    """Topics are looked at in the order of their creation, so a pass has then seen all others."""
    witness = client.create_topic(retention_ms="1")
    client.produced(witness, b"old")
    broker.until(lambda: client.list_offset(witness, EARLIEST).offset == 1)
