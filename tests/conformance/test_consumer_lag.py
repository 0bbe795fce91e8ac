"""The metric of consumer lag on one broker."""

import re

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient

from rivven.telemetry.lag_metrics import LAG_SERIES_MAX
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client
from tests.conformance.sharing import ACCEPT, RELEASE, queue
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def lagging(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("lag")).unharmed() as broker:
        yield broker


@pytest.fixture
def client(lagging):
    with Client(lagging.connection()) as client:
        yield client


def lags(broker, topic):
    found = re.findall(
        rf'(?m)^rivven_consumer_lag_records{{group="(.*)",topic="{topic}"}} (.+)$', broker.metrics()
    )
    assert len(found) == len(dict(found))
    return {group: float(lag) for group, lag in found}


def test_consumer_lag_metric_follows_commits_and_deletions(lagging, client):
    topic, admin = client.create_topic(partitions=2), AdminClient(lagging.connection().librdkafka())
    for index in (0, 1):
        client.produced(topic, *[b"x"] * 10, partition=index)
    consumer = Consumer(lagging.connection().librdkafka(group_id="readers"))
    consumer.commit(offsets=[TopicPartition(topic, 0, 1), TopicPartition(topic, 1, 7)], asynchronous=False)
    consumer.close()
    assert client.commit("ahead", topic, 99) == 0
    assert lags(lagging, topic) == {"readers": 12, "ahead": 0}
    for done in admin.delete_records([TopicPartition(topic, 0, 6)]).values():
        done.result(60)
    assert lags(lagging, topic) == {"readers": 7, "ahead": 0}
    admin.delete_consumer_groups(["readers"])["readers"].result(60)
    assert lags(lagging, topic) == {"ahead": 0}
    assert client.delete_topic(topic) == 0
    assert not lags(lagging, topic)


def test_share_group_lag_metric_counts_unfinished_records(lagging, client):
    topic, member, _ = queue(client, b"a", b"b", b"c")
    assert len(member.wait()) == 3
    assert member.acknowledge((0, 2, RELEASE, ACCEPT, ACCEPT)) == 0
    client.produced(topic, b"d")
    assert lags(lagging, topic) == {topic: 2}
    assert client.delete_topic(topic) == 0
    assert not lags(lagging, topic)


def test_lag_metric_keeps_odd_names_distinct_and_omits_the_smallest_lags(lagging, client):
    topic = client.create_topic()
    client.produced(topic, *[b"x"] * 1000)
    for name in ("a\x1b", "a\\x1b", 'a"\n', "b" * 999, "b" * 998):
        assert client.commit(name, topic, 0) == 0
    assert len(lags(lagging, topic)) == 5 and max(map(len, lags(lagging, topic))) < 300
    for offset in range(1, LAG_SERIES_MAX):
        assert client.commit(f"g{offset}", topic, offset) == 0
    shown = lags(lagging, topic)
    assert (len(shown), min(shown.values())) == (LAG_SERIES_MAX, 1000 - LAG_SERIES_MAX + 5)
    assert lagging.metric("rivven_consumer_lag_omitted_series") == 4
    assert client.delete_topic(topic) == 0


def test_lag_metric_hides_tenants_groups_from_a_user_who_may_only_describe_the_cluster(lagging, client):
    with Client(make_tenant(lagging, "secret").connection()) as theirs:
        theirs.produced(theirs.create_topic("orders"), b"x", b"y")
        assert theirs.commit("hidden", "orders", 1) == 0
    reader = client.create_user()
    client.allow(reader.user, Operation.DESCRIBE, ResourceType.CLUSTER, "kafka-cluster")
    labels = 'group="hidden",namespace="prod",tenant="secret",topic="orders"'
    line = f"rivven_tenant_consumer_lag_records{{{labels}}} 1.0"
    assert line in api_of(lagging).get_bytes("/metrics").decode() and line in lagging.metrics()
    assert not re.search("hidden|tenant_consumer", api_of(lagging, reader).get_bytes("/metrics").decode())
