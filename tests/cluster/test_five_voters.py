"""Five voters lose two under librdkafka, aiokafka and a consumer group, and then one too many."""

import re

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.cluster.workload import Workload, roles, status, typed
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

NODES = [1, 2, 3, 4, 5]
OFFSETS, TRANSACTIONS = "__consumer_offsets", "__transaction_state"


def refusal_of_new_topic(cluster, name, seconds):
    admin = AdminClient(cluster.connection().librdkafka())
    asked = admin.create_topics([NewTopic(name, 1)], operation_timeout=seconds, request_timeout=seconds + 5)
    error = asked[name].exception()
    return error and error.args[0].code()


def topics_at(cluster, node):
    return {topic.name for topic in cluster.metadata(node).topics}


def internal_replicas(cluster):
    topics = (topic for topic in cluster.metadata().topics if topic.is_internal)
    return {topic.name: {len(row.replica_nodes) for row in topic.partitions} for topic in topics}


def transact(cluster, topic, count):
    """Commits offsets in transactions, with so many ids that they have several coordinators."""
    for number in range(count):
        producer = Producer(cluster.connection().librdkafka() | {"transactional.id": f"job-{number}"})
        consumer = Consumer(cluster.connection().librdkafka() | {"group.id": f"group-{number}"})
        producer.init_transactions(120)
        producer.begin_transaction()
        producer.send_offsets_to_transaction(
            [TopicPartition(topic, 0, 1)], consumer.consumer_group_metadata(), 120
        )
        producer.commit_transaction(120)
        consumer.close()


@pytest.mark.timeout(600)
def test_internal_topics_get_five_replicas_with_five_voters_unless_the_operator_sets_a_count(tmp_path):
    with ShippedCluster(tmp_path, 5, cluster={"voters": 5}) as cluster:
        cluster.create_topic(name="orders")
        transact(cluster, "orders", 1)
        found = status(cluster, "--wait")
        assert (found["bears_losses"], found["bear_fewer"]["names"]) == (2, ["orders"])
        replicas = internal_replicas(cluster)
        assert replicas.keys() >= {OFFSETS, TRANSACTIONS} and all(each == {5} for each in replicas.values())

        typed(cluster, "topic", "alter", OFFSETS, "--replication-factor", "3")
        table = typed(cluster, "cluster", "status", "--wait").stdout
        assert re.search(rf"bears_losses: +2\ntopics_that_bear_fewer: +2 .*{OFFSETS}", table), table
        assert internal_replicas(cluster)[OFFSETS] == {3}
        assert (
            "only an internal topic"
            in typed(cluster, "topic", "alter", "orders", "-r", "auto", check=False).stderr
        )
        typed(cluster, "topic", "alter", OFFSETS, "--replication-factor", "auto")
        assert status(cluster, "--wait")["bear_fewer"]["names"] == ["orders"]

        for node in roles(cluster)[:2]:
            cluster[node].kill()
        transact(cluster, "orders", 4)
        cluster.until(lambda: status(cluster)["bears_losses"] == 0, "the status to count the losses")
        cluster.start()
        status(cluster, "--wait")
        typed(cluster, "cluster", "shrink", "--to", "3", "--yes")
        assert all(each == {3} for each in internal_replicas(cluster).values())


@pytest.mark.timeout(900)
def test_cluster_of_five_voters_survives_losing_two_and_refuses_metadata_changes_after_losing_three(tmp_path):
    cluster = ShippedCluster(
        tmp_path, 5, cluster={"voters": 5}, extra=lambda node: {"node": {"rack": f"rack-{node}"}}
    )
    with cluster, Workload(cluster, replicas=[NODES[turn:] + NODES[:turn] for turn in range(5)]) as load:
        cluster.until(lambda: cluster.voters() == NODES, "five voters")
        status(cluster, "--wait")
        load.burst()
        for node in roles(cluster)[:2]:
            cluster[node].kill()
        load.burst()
        load.check()
        assert refusal_of_new_topic(cluster, "with-three", 60) is None
        cluster.until(lambda: all("with-three" in topics_at(cluster, node) for node in cluster.running))
        assert cluster.voters() == NODES

        cluster[roles(cluster)[0]].kill()
        refusals = KafkaError.NOT_CONTROLLER, KafkaError.REQUEST_TIMED_OUT, KafkaError._TIMED_OUT
        assert refusal_of_new_topic(cluster, "with-two", 3) in (*refusals, KafkaError._TRANSPORT)
        assert not any("with-two" in topics_at(cluster, node) for node in cluster.running)

        cluster.start()
        load.burst()
        load.check()
        assert all("with-three" in topics_at(cluster, node) for node in NODES)
