"""Others' clients write to, read from and administer three real nodes."""

import asyncio
import json
import signal

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
)

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cluster.served import write
from tests.conformance.client import batch, fresh

pytestmark = pytest.mark.cluster


def result(futures):
    (future,) = futures.values()
    return future.result(60)


def read(cluster, consumer, count):
    messages = []
    cluster.until(lambda: messages.extend(consumer.consume(count, 0.1)) or len(messages) >= count, "records")
    assert not [message.error() for message in messages if message.error()]
    return messages


@pytest.mark.medium
def test_librdkafka_administers_all_nodes(cluster):
    admin, name = AdminClient(cluster.connection().librdkafka()), fresh()
    described = admin.describe_cluster().result(60)
    assert {node.id: node.rack for node in described.nodes} == {key: f"rack-{key}" for key in (1, 2, 3)}
    result(admin.create_topics([NewTopic(name, 3)]))
    cluster.until(lambda: all(cluster.partitions(name, node) for node in cluster.running))
    result(admin.create_partitions([NewPartitions(name, 6)]))
    cluster.until(lambda: all(len(cluster.partitions(name, node)) == 6 for node in cluster.running))
    rows = admin.list_topics(name, 60).topics[name].partitions.values()
    assert sorted(row.leader for row in rows) == [1, 1, 2, 2, 3, 3]
    assert all(sorted(row.isrs) == [1, 2, 3] for row in rows)
    settings = result(admin.describe_configs([ConfigResource("broker", "2")]))
    wanted = {"broker.rack": "rack-2", "min.insync.replicas": "2", "default.replication.factor": "3"}
    assert {key: settings[key].value for key in wanted} == wanted
    write(cluster, name, b"a", b"b", b"c")
    assert result(admin.delete_records([TopicPartition(name, 0, 2)])).low_watermark == 2
    for node in cluster.running:
        with cluster.client(node) as client:
            entry = cluster.until(lambda: (found := client.fetch(name, 2)).error_code == 0 and found)
            assert entry.log_start_offset == 2
    result(admin.delete_topics([name]))
    cluster.until(lambda: not any(cluster.partitions(name, node) for node in cluster.running))


def test_produce_to_a_non_leader_node_returns_not_leader_with_the_current_leader(cluster):
    topic = cluster.create_topic(replicas=[(2, 3)])
    write(cluster, topic, b"a")
    for node in (1, 3):
        with cluster.client(node) as client:
            entry = client.produce(topic, batch(b"b"), version=10)
            assert (entry.error_code, entry.current_leader.leader_id) == (E.NOT_LEADER_OR_FOLLOWER, 2)
            assert client.fetch(topic, 0, version=10).error_code == E.NOT_LEADER_OR_FOLLOWER
            assert client.list_offset(topic, -1).error_code == E.NOT_LEADER_OR_FOLLOWER


def test_producer_ids_are_unique_and_valid_at_every_node(cluster):
    topic, ids = cluster.create_topic(replicas=[(1, 2)]), set()
    write(cluster, topic, b"a")
    for node in cluster.running:
        with cluster.client(node) as client:
            ids.add(client.producer_id()[0])
    with cluster.client(1) as client:
        offsets = [
            client.produced(topic, b"x", producer_id=key, producer_epoch=0, base_sequence=0) for key in ids
        ]
    assert offsets == [1, 2, 3]


def test_each_node_describes_the_sizes_and_producers_of_its_own_replicas(cluster):
    topic, asked = cluster.create_topic(replicas=[(1, 2), (2, 3)]), m.DescribeProducersRequest
    write(cluster, topic, b"a")
    with cluster.client(1) as client:
        key = client.producer_id()[0]
        client.produced(topic, b"b", b"c", producer_id=key, producer_epoch=0, base_sequence=0)
        size = len(client.fetch(topic, 0).records)

    def sizes():
        [found] = client.call(ApiKey.DESCRIBE_LOG_DIRS, 4, m.DescribeLogDirsRequest(topics=None)).results
        copies = [copy for each in found.topics if each.name == topic for copy in each.partitions]
        return {copy.partition_index: copy.partition_size for copy in copies}

    request = asked(topics=[asked.TopicRequest(name=topic, partition_indexes=[0, 2])])
    for node, copies in {1: {0: size}, 2: {0: size, 1: 0}, 3: {1: 0}}.items():
        with cluster.client(node) as client:
            cluster.until(lambda copies=copies: sizes() == copies, f"the sizes {copies} at node {node}")
            entry, unknown = client.call(ApiKey.DESCRIBE_PRODUCERS, 0, request).topics[0].partitions
        found = entry.error_code, [(each.producer_id, each.last_sequence) for each in entry.active_producers]
        assert found == ((0, [(key, 1)]) if 0 in copies else (E.NOT_LEADER_OR_FOLLOWER, []))
        assert unknown.error_code == E.UNKNOWN_TOPIC_OR_PARTITION


def test_librdkafka_fetches_from_the_replica_in_its_rack_and_falls_back_when_that_node_stops(cluster):
    topic, sources = cluster.create_topic(replicas=[(1, 2, 3)]), set()

    def counted(text):
        sources.add(
            json.loads(text)["topics"].get(topic, {}).get("partitions", {}).get("0", {}).get("broker")
        )

    settings = cluster.connection().librdkafka(
        group_id=topic, client_rack="rack-3", statistics_interval_ms=100, enable_auto_commit=False
    )
    with Consumer(settings | {"stats_cb": counted}) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        cluster.until(lambda: consumer.poll(0.1) or 3 in sources, "a fetch from node 3")
        write(cluster, topic, b"near")
        assert read(cluster, consumer, 1)[0].value() == b"near"
        assert cluster[3].stop() == 0
        write(cluster, topic, b"far")
        assert read(cluster, consumer, 1)[0].value() == b"far"


def test_librdkafka_loses_and_doubles_nothing_when_a_leader_is_killed(cluster):
    topic, errors, connection = fresh(), [], cluster.connection()
    values = [b"%d" % number for number in range(600)]
    settings = connection.librdkafka(group_id=topic, auto_offset_reset="error", enable_auto_commit=False)
    producer = Producer(connection.librdkafka(enable_idempotence=True, batch_num_messages=2))
    with Consumer(settings) as consumer:
        for value in values[:100]:
            producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0
        consumer.assign([TopicPartition(topic, 0, 0)])
        messages, leader = read(cluster, consumer, 100), cluster.leader(topic)
        for value in values[100:]:
            producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
        producer.poll(60)
        cluster[leader].kill()
        assert producer.flush(60) == 0
        messages += read(cluster, consumer, 500)
    assert errors == [None] * 600
    assert [message.value() for message in messages] == values


@pytest.mark.nightly_variants
@pytest.mark.slow
@pytest.mark.parametrize("end", ["kill", "stop"])
async def test_aiokafka_keeps_producing_and_consuming_across_leader_changes(cluster, end):
    topic, settings = cluster.create_topic(replicas=[(2, 3, 1)]), cluster.connection().aiokafka()
    async with (
        AIOKafkaProducer(enable_idempotence=True, **settings) as producer,
        AIOKafkaConsumer(topic, group_id=topic, auto_offset_reset="earliest", **settings) as consumer,
    ):
        for number in range(10):
            if number == 5:
                await asyncio.to_thread(getattr(cluster[2], end))
            assert (await producer.send_and_wait(topic, b"%d" % number)).offset == number
            assert (await consumer.getone()).value == b"%d" % number
            await consumer.commit()


@pytest.mark.slow
def test_each_acks_setting_waits_for_the_right_replicas_when_a_follower_is_missing(cluster):
    topic = cluster.create_topic(replicas=[(1, 3)])
    write(cluster, topic, b"first")
    with cluster.client(1) as client:
        cluster[3].signal(signal.SIGSTOP)
        assert client.produce(topic, batch(b"unsure"), timeout_ms=100).error_code == E.REQUEST_TIMED_OUT
        cluster[3].kill()
        cluster.until(lambda: client.describe_topic(topic).partitions[0].isr_nodes == [1])
        assert client.produce(topic, batch(b"refused")).error_code == E.NOT_ENOUGH_REPLICAS
        # This times out while the lease has lapsed, as it may on a loaded machine.
        cluster.until(lambda: client.produce(topic, batch(b"alone"), acks=1, timeout_ms=1000).error_code == 0)
        assert client.values(topic) == [b"first"]
        cluster.start()
        cluster.until(lambda: client.values(topic)[:3] == [b"first", b"unsure", b"alone"])


@pytest.mark.slow
def test_allowing_unclean_elections_brings_an_offline_partition_back(cluster):
    topic = cluster.create_topic(replicas=[(2, 3)], min_insync_replicas=1)
    write(cluster, topic, b"kept")
    assert cluster[3].stop() == 0
    write(cluster, topic, b"lost")
    cluster[2].kill()
    cluster.start(3)
    cluster.until(lambda: cluster.partitions(topic)[0].leader_id == -1)
    admin = AdminClient(cluster.connection().librdkafka())
    entry = ConfigEntry("unclean.leader.election.enable", "true", incremental_operation=AlterConfigOpType.SET)
    result(admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[entry])]))
    write(cluster, topic, b"new")
    with cluster.client(3) as client:
        assert client.values(topic) == [b"kept", b"new"]


def test_skipped_producer_sequence_is_refused_at_once(cluster):
    topic = cluster.create_topic(factor=2)
    with cluster.client(cluster.leader(topic)) as client:
        producer_id, epoch = client.producer_id()

        def send(sequence):
            numbered = batch(b"x", producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence)
            return client.produce(topic, numbered).error_code

        cluster.until(lambda: send(0) == 0)
        assert [send(5), send(1)] == [E.OUT_OF_ORDER_SEQUENCE_NUMBER, 0]
