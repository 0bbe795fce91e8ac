"""kafkajs and @platformatic/kafka with three nodes: they find leaders and coordinators, also after a kill."""

import pytest

from tests.cluster.served import coordinator
from tests.conformance.client import fresh
from tests.conformance.transactional import committed_values
from tests.interop.groups import SIZES, assert_history

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


@pytest.fixture(params=["kafkajs", "platformatic"])
def client(request):
    return request.param


def test_nodejs_group_members_share_the_partitions_of_all_nodes(cluster, node, client):
    topic = cluster.create_topic(6)
    settings = {"topic": topic, "group": topic, "partitions": 6, "sizes": list(SIZES)}
    assert_history(node.run(client, "group", cluster.connection(), **settings)["history"], 6)


def test_nodejs_clients_administer_topics_groups_and_acls_of_a_cluster(cluster, node, client):
    name = fresh()
    result = node.run(client, "admin", cluster.connection(), topic=name, group=name)
    expected = {"brokers": 3, "partitions": 3, "retention": "7200000", "principals": ["User:bob"]}
    assert {key: result[key] for key in expected} == expected
    assert [int(result[key]) for key in ("byTime", "committed", "low", "removed")] == [1, 2, 1, 1]
    assert all(result[key] for key in ("created", "listed", "grouped", "ungrouped", "gone"))


def test_zombie_nodejs_producer_is_fenced(cluster, node, client):
    topic = cluster.create_topic()
    assert node.run(client, "transaction", cluster.connection(), topic=topic)["failed"]
    with cluster.client(cluster.leader(topic)) as wire:
        assert committed_values(wire, topic) == [b"first", b"second"]


def test_nodejs_clients_lose_and_duplicate_nothing_when_the_leader_is_killed(cluster, node, client):
    topic, count = cluster.create_topic(), 1000
    leader = cluster.leader(topic)
    program = node.start(client, "steady", cluster.connection(), topic=topic, count=count)
    while program.line()["sent"] < 300:
        pass
    cluster[leader].kill()
    assert program.result() == {"sent": count}
    coordinator(cluster, topic)
    got = node.run(client, "consume", cluster.connection(), topic=topic, group=topic, count=count)
    assert [row["value"] for row in got["records"]] == [str(index) for index in range(count)]
