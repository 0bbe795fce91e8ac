"""Consumer groups move with the leadership of their partition, and their members do not notice."""

import aiokafka
import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from tests.cluster.served import coordinator, move_coordinator, write
from tests.conformance.client import fresh
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.medium, pytest.mark.cluster]


def join_request(group):
    protocols = [m.JoinGroupRequest.JoinGroupRequestProtocol(name="range")]
    return m.JoinGroupRequest(
        group_id=group,
        session_timeout_ms=300_000,
        rebalance_timeout_ms=300_000,
        protocol_type="test",
        protocols=protocols,
    )


def described(cluster, group):
    with cluster.client(coordinator(cluster, group)) as client:
        return client.call(ApiKey.DESCRIBE_GROUPS, 5, m.DescribeGroupsRequest(groups=[group])).groups[0]


def test_consumer_group_has_exactly_one_coordinator_node(cluster):
    group = fresh()
    own = coordinator(cluster, group)
    topic = cluster.create_topic(replicas=[(own % 3 + 1,)])
    for node in cluster.running:
        with cluster.client(node) as client:
            assert client.commit(group, topic, 7) == (0 if node == own else E.NOT_COORDINATOR)
            listed = cluster.until(
                lambda: (
                    (found := client.call(ApiKey.LIST_GROUPS, 4, m.ListGroupsRequest())).error_code == 0
                    and found
                )
            )
            assert (group in [entry.group_id for entry in listed.groups]) == (node == own)
    admin = AdminClient(cluster.connection().librdkafka())
    assert [entry.group_id for entry in admin.list_consumer_groups().result(60).valid].count(group) == 1
    admin.delete_topics([topic])[topic].result(60)
    with cluster.client(own) as client:
        cluster.until(lambda: client.committed(group, topic).committed_offset == -1, "forgotten offsets")


async def test_aiokafka_finds_its_offset_after_the_coordinator_has_moved(cluster):
    partition, group = aiokafka.TopicPartition(cluster.create_topic(), 0), fresh()
    settings = cluster.connection().aiokafka()
    async with aiokafka.AIOKafkaConsumer(group_id=group, enable_auto_commit=False, **settings) as consumer:
        with cluster.client(coordinator(cluster, group)) as client:
            assert client.commit(group, partition.topic, 7) == 0
        assert await consumer.committed(partition) == 7
        move_coordinator(cluster, group)
        assert await consumer.committed(partition) == 7


@pytest.mark.nightly_variants
@pytest.mark.parametrize("end", ["kill", "stop"])
def test_group_member_continues_without_a_rebalance_when_its_coordinator_moves(cluster, end):
    topic, group, assignments = cluster.create_topic(), fresh(), []
    write(cluster, topic, b"before")

    def committed(message):
        try:
            return consumer.commit(message, asynchronous=False)
        except KafkaException:  # librdkafka gives a commit up after a few attempts.
            return None

    settings = cluster.connection().librdkafka(
        group_id=group, auto_offset_reset="earliest", enable_auto_commit=False
    )
    with Consumer(settings) as consumer:
        consumer.subscribe([topic], on_assign=lambda _, partitions: assignments.append(partitions))
        assert committed(cluster.until(lambda: consumer.poll(0.1)))
        before = described(cluster, group)
        getattr(cluster[coordinator(cluster, group)], end)()
        assert described(cluster, group) == before
        assert consumer.committed([TopicPartition(topic, 0)], 60)[0].offset == 1
        write(cluster, topic, b"after")
        message = cluster.until(lambda: consumer.poll(0.1))
        assert message.value() == b"after"
        assert cluster.until(lambda: committed(message))[0].offset == 2
        assert (len(assignments), described(cluster, group)) == (1, before)


def test_waiting_group_join_is_answered_when_its_coordinator_stops(cluster):
    group = fresh()
    own = coordinator(cluster, group)
    with cluster.client(own) as client:
        assert client.call(ApiKey.JOIN_GROUP, 3, join_request(group)).error_code == 0
        waiting = client.send(ApiKey.JOIN_GROUP, 3, join_request(group))
        cluster.until(lambda: len(described(cluster, group).members) == 2)
        assert cluster[own].stop() == 0
        assert client.receive(ApiKey.JOIN_GROUP, 3, waiting).error_code == E.NOT_COORDINATOR


@pytest.mark.slow
def test_group_coordinator_confirms_no_offset_commit_while_its_followers_are_down(cluster):
    topic, group = cluster.create_topic(), fresh()
    own = coordinator(cluster, group)
    with cluster.client(own) as client:
        assert client.commit(group, topic, 1) == 0
        for node in {1, 2, 3} - {own}:
            cluster[node].kill()
        # NOT_COORDINATOR is right too, if an election has moved the group just before the kills.
        assert client.commit(group, topic, 2) in (E.COORDINATOR_NOT_AVAILABLE, E.NOT_COORDINATOR)
    cluster.start()
    cluster.wait_whole()
    with cluster.client(coordinator(cluster, group)) as client:
        assert client.committed(group, topic).committed_offset in (1, 2)
        assert client.commit(group, topic, 3) == 0


@pytest.mark.slow
def test_per_user_offset_storage_limit_still_applies_after_the_group_coordinator_moves(tmp_path):
    settings = {"group.offsets.max.bytes": 200_000, "offsets.topic.num.partitions": 1}
    with ShippedCluster(tmp_path, settings=settings) as cluster:
        topic = cluster.create_topic()
        with cluster.client(old := coordinator(cluster, "g")) as admin:
            account = admin.create_user()
            for kind in (ResourceType.GROUP, ResourceType.TOPIC):
                admin.allow(account.user, Operation.ALL, kind, "*")
        with cluster.client(old, account) as app:
            cluster.until(lambda: app.commit("g", topic, 1) == 0, "the first commit")
            codes = [app.commit(f"g{number}", topic, 1, "x" * 4_000) for number in range(25)]
        assert (codes[0], codes[-1]) == (0, E.INVALID_COMMIT_OFFSET_SIZE)
        move_coordinator(cluster, "g")
        with cluster.client(new := coordinator(cluster, "g"), account) as app, cluster.client(new) as other:
            cluster.until(lambda: app.commit("g", topic, 2) == 0, "a commit at the new coordinator")
            assert app.commit("g24", topic, 1, "x" * 4_000) == E.INVALID_COMMIT_OFFSET_SIZE
            assert other.commit("other", topic, 1, "x" * 4_000) == 0


@pytest.mark.slow
def test_lag_is_reported_once_by_a_coordinator_that_does_not_lead_the_topic(cluster):
    group = fresh()
    first = coordinator(cluster, group)
    far = first % 3 + 1
    topic = cluster.create_topic(replicas=[[far]])
    write(cluster, topic, b"a", b"b", b"c")
    with cluster.client(first) as client:
        cluster.until(lambda: client.commit(group, topic, 1) == 0)

    def reported(name=f'rivven_consumer_lag_records{{group="{group}"'):
        lags = {node: cluster[node].metric(name, required=False) for node in cluster.running}
        return {node: lag for node, lag in lags.items() if lag}

    cluster.until(lambda: reported() == {first: 2})
    cluster[far].stop()
    cluster.until(lambda: not reported() and first in reported("rivven_consumer_lag_unknown_offsets"))
    cluster.start(far)
    cluster.wait_whole()
    cluster[first].stop()
    cluster.until(lambda: reported() == {coordinator(cluster, group): 2})
