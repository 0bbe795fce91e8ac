"""Unmodified clients read a masked topic with every codec, emptied batches and transactions."""

import asyncio
from types import SimpleNamespace

import aiokafka
import confluent_kafka
import kafka
import pytest

from tests.conformance.client import Client, fresh
from tests.conformance.transactional import Transactional
from tests.features.data_rules.canary import (
    CARDS,
    DAMAGED,
    make_reader,
    masked_order,
    order,
    plant,
    planted_batch,
)
from tests.interop.samples import Sample
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

ABORTED, COMMITTED, LAST = 100, 101, 102


@pytest.fixture(scope="module")
def masked(tmp_path_factory):
    """`committed` and `all` are the values that a reader must get with and without read_committed."""
    with ShippedBroker(tmp_path_factory.mktemp("masked")).unharmed() as broker:
        with admin_of(broker) as admin, Client(broker.connection()) as owner:
            admin.apply_data_rules([CARDS])
            account, topic = make_reader(owner, admin), owner.create_topic(fresh("masked"))
            first = [value for _, value in plant(owner, topic).shown]
            producer = Transactional(owner)
            assert producer.init() == 0
            for values, commit in (
                ([DAMAGED[0], order(ABORTED)], False),
                ([DAMAGED[0]], False),
                ([order(COMMITTED), DAMAGED[0]], True),
            ):
                assert [producer.send(topic, value) for value in values] == [0] * len(values)
                assert producer.end(commit) == 0
            producer.wait_for("CompleteCommit")
            for values in ([order(LAST)], DAMAGED):
                assert owner.produce(topic, planted_batch(values, codec=4)).error_code == 0
            end = owner.list_offset(topic, -1).offset
        committed = [*first, masked_order(COMMITTED), masked_order(LAST)]
        yield SimpleNamespace(
            connection=broker.connection(account=account),
            topic=topic,
            end=end,
            committed=committed,
            all=[*first, masked_order(ABORTED), *committed[-2:]],
        )


@pytest.fixture(params=[1, 1 << 20], ids=["batch by batch", "at once"])
def fetch_bytes(request):
    """With one batch in each answer, some answers have nothing but an emptied one."""
    return request.param


@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
def test_librdkafka_reads_a_masked_topic_to_the_end(masked, fetch_bytes, isolation):
    settings = masked.connection.librdkafka(
        group_id=fresh("g"),
        isolation_level=isolation,
        enable_partition_eof=True,
        check_crcs=True,
        max_partition_fetch_bytes=fetch_bytes,
    )
    consumer, values = confluent_kafka.Consumer(settings), []
    try:
        consumer.assign([confluent_kafka.TopicPartition(masked.topic, 0, 0)])
        while not (message := until(lambda: consumer.consume(1, 1))[0]).error():
            values.append(message.value())
    finally:
        consumer.close()
    assert (message.error().code(), message.offset()) == (
        confluent_kafka.KafkaError._PARTITION_EOF,
        masked.end,
    )
    assert values == (masked.committed if isolation == "read_committed" else masked.all)


def test_kafka_python_reads_a_masked_topic_to_the_end(masked, fetch_bytes):
    place, values = kafka.TopicPartition(masked.topic, 0), []
    consumer = kafka.KafkaConsumer(
        **masked.connection.kafka_python(),
        isolation_level="read_committed",
        max_partition_fetch_bytes=fetch_bytes,
        auto_offset_reset="earliest",
    )

    def at_the_end():
        values.extend(record.value for record in consumer.poll(100).get(place, ()))
        return consumer.position(place) == masked.end

    try:
        consumer.assign([place])
        until(at_the_end)
    finally:
        consumer.close()
    assert values == masked.committed


async def test_aiokafka_reads_a_masked_topic_to_the_end(masked, fetch_bytes):
    place, values = aiokafka.TopicPartition(masked.topic, 0), []
    consumer = aiokafka.AIOKafkaConsumer(
        **masked.connection.aiokafka(),
        isolation_level="read_committed",
        max_partition_fetch_bytes=fetch_bytes,
        auto_offset_reset="earliest",
    )
    async with asyncio.timeout(60), consumer:
        consumer.assign([place])
        while await consumer.position(place) < masked.end:
            values += [record.value for record in (await consumer.getmany(timeout_ms=100)).get(place, ())]
    assert values == masked.committed


@pytest.mark.nightly
def test_java_client_reads_a_masked_topic_to_the_end(masked, java, tmp_path):
    def java_file(path):
        with masked.connection.java_file(path).open("a") as file:
            file.write("isolation.level=read_committed\nmax.partition.fetch.bytes=1\n")

    asked = {"topic": masked.topic, "group": fresh("g"), "count": len(masked.committed)}
    read = java.run("consume", SimpleNamespace(java_file=java_file), tmp_path / "client.properties", **asked)
    assert [Sample.from_json(row).value for row in read["records"]] == masked.committed
