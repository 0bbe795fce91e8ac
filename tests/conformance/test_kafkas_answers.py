"""Kafka's ways in details: assignment intervals, dynamic broker settings, and producers' timestamps."""

import socket
import time
from contextlib import ExitStack

import pytest
from confluent_kafka import Producer

from rivven.protocol import messages as m
from tests.conformance.client import Client
from tests.conformance.member import Member
from tests.conformance.sharing import Sharer, ask, configure
from tests.conformance.streaming import Thread, converge, part
from tests.conformance.transactional import worst
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    settings = {
        f"group.{kind}.max.assignment.interval.ms": HOUR_MS for kind in ("consumer", "share", "streams")
    }
    settings |= {"producer.id.expiration.check.interval.ms": 100, "offsets.topic.num.partitions": 1}
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=settings) as broker:
        yield broker


@pytest.fixture
def client(node):
    with Client(node.connection()) as client:
        yield client


def set_dynamic(client, name, value):
    """None deletes the value."""
    kind = m.IncrementalAlterConfigsRequest
    config = kind.AlterableConfig(name=name, config_operation=int(value is None), value=str(value))
    resource = kind.AlterConfigsResource(resource_type=4, resource_name="", configs=[config])
    assert not worst(ask(client, kind(resources=[resource])))


def produce(node, topic):
    """Writes a record of an hour ago, and returns the timestamp with which it is stored."""
    producer, sent = Producer(node.connection().librdkafka() | {"enable.idempotence": True}), []
    producer.list_topics(topic, 60)
    created = int(time.time() * 1000) - HOUR_MS
    producer.produce(topic, b"x", timestamp=created, on_delivery=lambda _, record: sent.append(record))
    assert not producer.flush(60) and not sent[0].error()
    return sent[0].timestamp()[1]


def last_timestamps(client, topic):
    kind = m.DescribeProducersRequest
    answer = ask(client, kind(topics=[kind.TopicRequest(name=topic, partition_indexes=[0])]))
    assert not worst(answer)
    return [each.last_timestamp for each in answer.topics[0].partitions[0].active_producers]


def test_consumer_group_is_not_reassigned_within_its_assignment_interval(client):
    name = client.create_topic(partitions=2)
    set_dynamic(client, "group.consumer.assignment.interval.ms", HOUR_MS)
    first, second = Member(client, name, name), Member(client, name, name)
    assert first.join() == second.join() == first.acknowledge() == second.beat() == 0
    assert (first.partitions, second.partitions) == ([0, 1], [])
    assert not configure(client, name, "consumer", assignment_interval_ms=50)
    first.wait_for(1)
    assert not first.acknowledge()
    second.wait_for(1)


def test_streams_group_is_not_reassigned_within_its_assignment_interval(client):
    name = client.create_topic(partitions=2)
    assert not configure(
        client, name, "streams", assignment_interval_ms=HOUR_MS, initial_rebalance_delay_ms=0
    )
    first, second = Thread(client, name, part(name)), Thread(client, name, part(name))
    assert first.join() == second.join() == first.acknowledge() == second.acknowledge() == 0
    assert (first.partitions, second.partitions) == (["0_0", "0_1"], [])
    assert not configure(client, name, "streams", assignment_interval_ms=50)
    converge(first, second)
    assert len(first.partitions) == len(second.partitions) == 1


def test_share_group_gets_new_partitions_after_its_assignment_interval(client):
    name, kind = client.create_topic(), m.CreatePartitionsRequest
    assert not configure(client, name, assignment_interval_ms=HOUR_MS)
    member = Sharer(client, name)
    epoch = member.joined.member_epoch
    grown = kind.CreatePartitionsTopic(name=name, count=2, assignments=None)
    assert not worst(ask(client, kind(topics=[grown], timeout_ms=30_000)))
    assert member.beat(member_epoch=epoch).member_epoch == epoch
    assert not configure(client, name, assignment_interval_ms=50)
    until(lambda: member.beat(member_epoch=epoch).member_epoch > epoch)


@pytest.mark.parametrize("name", ["max.connections", "max.connections.per.ip"])
def test_dynamic_connection_limit_takes_effect_at_once(node, client, name):
    host, _, port = node.connection().bootstrap.rpartition(":")

    def refused(stack):
        link = stack.enter_context(socket.create_connection((host, int(port)), 30))
        link.settimeout(0.05)
        try:
            return link.recv(1) == b""
        except TimeoutError:
            return False
        except ConnectionError:
            return True

    set_dynamic(client, name, 5)
    with ExitStack() as stack:
        until(lambda: refused(stack), 30)
        set_dynamic(client, name, None)
        for _ in range(6):
            assert stack.enter_context(Client(node.connection())).metadata().brokers


def test_producer_last_timestamps_survive_restarts_until_a_lowered_expiration_removes_them(node, client):
    topics = [client.create_topic(message_timestamp_type=kind) for kind in ("CreateTime", "LogAppendTime")]
    expected = [[produce(node, topic)] for topic in topics]
    assert [last_timestamps(client, topic) for topic in topics] == expected
    for end in (node.kill, node.stop):  # The state comes from the batches, and then from a snapshot.
        end()
        node.start()
        with Client(node.connection()) as again:
            assert [last_timestamps(again, topic) for topic in topics] == expected
    with Client(node.connection()) as again:
        set_dynamic(again, "producer.id.expiration.ms", 1)
        until(lambda: not last_timestamps(again, topics[0]))


@pytest.mark.nightly
@pytest.mark.cluster
@pytest.mark.timeout(300)
def test_all_replicas_report_the_same_producer_timestamp(tmp_path):
    with ShippedCluster(tmp_path, 2) as cluster, cluster.client(1) as leader, cluster.client(2) as follower:
        topic = cluster.create_topic(replicas=[(1, 2)])
        expected = [produce(cluster, topic)]
        until(lambda: last_timestamps(leader, topic) == last_timestamps(follower, topic) == expected)
