"""Consumers of others, with their default settings, get the fast path of Fetch while they keep up."""

import json
import subprocess
import sys
from contextlib import contextmanager

import pytest
from confluent_kafka import Producer

from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import make_tenant

pytestmark = pytest.mark.slow

PARTITIONS, RECORDS = 12, 60

CONFLUENT = """
import json, sys
from confluent_kafka import Consumer, TopicPartition
settings, partitions, *topics = sys.argv[1:]
consumer = Consumer(json.loads(settings))
consumer.assign([TopicPartition(topic, index, 0) for topic in topics for index in range(int(partitions))])
while True:
    if (message := consumer.poll(1)) is not None and not message.error():
        print(message.value().decode(), flush=True)
"""
KAFKA_PYTHON = """
import sys
from kafka import KafkaConsumer
for message in KafkaConsumer(*sys.argv[2:], bootstrap_servers=sys.argv[1], auto_offset_reset="earliest"):
    print(message.value.decode(), flush=True)
"""
AIOKAFKA = """
import asyncio, sys
from aiokafka import AIOKafkaConsumer
async def main():
    consumer = AIOKafkaConsumer(*sys.argv[2:], bootstrap_servers=sys.argv[1], auto_offset_reset="earliest")
    async with consumer:
        async for message in consumer:
            print(message.value.decode(), flush=True)
asyncio.run(main())
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    extra = {
        "authorization": {"super_users": ["User:admin", "User:ANONYMOUS"]},
        "storage": {"encryption": {"enabled": True}},
    }
    with ShippedBroker(
        tmp_path_factory.mktemp("node"), protocols=("sasl_ssl", "plaintext"), extra=extra
    ) as made:
        yield made


def make_topics(connection, count=1, **settings):
    """The topics are encrypted, unless the settings turn that off."""
    with Client(connection) as client:
        return [client.create_topic(partitions=PARTITIONS, **settings) for _ in range(count)]


def confluent(connection, topics):
    settings = json.dumps(connection.librdkafka(group_id="unused", enable_auto_commit=False))
    return [sys.executable, "-c", CONFLUENT, settings, str(PARTITIONS), *topics]


@contextmanager
def running(command):
    with subprocess.Popen(["timeout", "120", *command], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


def fetches(nodes, path):
    series = f'rivven_request_paths_total{{api="FETCH",path="{path}"}}'
    return sum(node.metric(series, required=False) for node in nodes)


def assert_reads_on_the_fast_path(command, nodes, connection, topics):
    """The consumer gets each record before the next is sent. It has read from each partition before."""
    producer = Producer(connection.librdkafka(linger_ms=0))
    places = [(topic, index) for index in range(PARTITIONS) for topic in topics]
    for topic, index in places:
        producer.produce(topic, b"first", partition=index)
    assert producer.flush(60) == 0
    with running(command) as consumer:
        assert [consumer.stdout.readline() for _ in places] == ["first\n"] * len(places)
        fast, general = fetches(nodes, "fast"), fetches(nodes, "general")
        for number in range(RECORDS):
            topic, index = places[number % len(places)]
            producer.produce(topic, b"%d" % number, partition=index)
            assert consumer.stdout.readline() == f"{number}\n"
        assert fetches(nodes, "fast") - fast >= RECORDS * 0.8
        assert fetches(nodes, "general") - general <= RECORDS * 0.2


@pytest.mark.parametrize("encrypted", ["false", "true"])
def test_librdkafka_reads_several_topics_on_the_fast_path(node, encrypted):
    topics = make_topics(node.connection(), 2, encryption_enabled=encrypted)
    assert_reads_on_the_fast_path(confluent(node.connection(), topics), [node], node.connection(), topics)


def test_tenant_with_a_quota_reads_on_the_fast_path(node):
    connection = make_tenant(node, "acme", {"prod": {"consumer_byte_rate": 10**9}}).connection()
    topics = make_topics(connection, 2)
    assert_reads_on_the_fast_path(confluent(connection, topics), [node], connection, topics)


@pytest.mark.parametrize("script", [KAFKA_PYTHON, AIOKAFKA], ids=["kafka-python", "aiokafka"])
def test_pure_python_client_reads_on_the_fast_path(node, script):
    connection = node.connection("plaintext")
    topics = make_topics(connection, 2)
    command = [sys.executable, "-c", script, connection.bootstrap, *topics]
    assert_reads_on_the_fast_path(command, [node], connection, topics)


def test_kcat_reads_on_the_fast_path(node):
    connection = node.connection("plaintext")
    topics = make_topics(connection)
    command = ["kcat", "-C", "-q", "-u", "-b", connection.bootstrap, "-t", topics[0]]
    assert_reads_on_the_fast_path(command, [node], connection, topics)


def test_java_client_reads_on_the_fast_path(node, java, tmp_path):
    connection = node.connection()
    topics = make_topics(connection)
    command = [*java.line_consumer(), str(connection.java_file(tmp_path / "settings")), topics[0], ""]
    assert_reads_on_the_fast_path(command, [node], connection, topics)


def test_leaders_of_three_replicas_serve_on_the_fast_path(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        topics, connection = [cluster.create_topic(PARTITIONS, factor=3)], cluster.connection()
        cluster.wait_whole()
        assert_reads_on_the_fast_path(
            confluent(connection, topics), cluster.nodes.values(), connection, topics
        )
