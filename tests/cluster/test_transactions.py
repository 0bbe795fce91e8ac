"""Transactions whose coordinator and partitions are on different nodes, and outlive each of them."""

import copy
import signal

import pytest
from confluent_kafka import Producer

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cli.operating import Cli
from tests.cluster.served import coordinator
from tests.conformance.client import fresh
from tests.conformance.transactional import Transactional, committed_values, stable_offset, worst
from tests.shipped.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]


def coordinator_of(cluster, name):
    with cluster.client() as client:
        return until(lambda: (node := Transactional(client, name).coordinator()) in cluster.running and node)


def values(cluster, topic):
    with cluster.client(cluster.leader(topic)) as client:
        return committed_values(client, topic)


def test_next_transaction_coordinator_writes_the_missing_markers(cluster):
    name = fresh()
    own = coordinator_of(cluster, name)
    away, third = {1, 2, 3} - {own}
    late, early = (cluster.create_topic(replicas=[(node,)]) for node in (away, third))
    with cluster.client(own) as client:
        producer = Transactional(client, name, 2)
        assert producer.init() == 0
        for topic, node in ((late, away), (early, third)):
            with cluster.client(node) as leader:
                assert producer.produce(topic, b"not added", 11, leader) == E.TRANSACTION_ABORTABLE
                assert producer.send(topic, b"a", leader) == 0
        with cluster.client(coordinator(cluster, name)) as leader:
            assert producer.send_offset(name, late, 7, leader) == 0
        assert cluster[away].stop() == 0
        assert copy.copy(producer).end() == 0
        cluster.until(lambda: values(cluster, early) == [b"a"], "the first marker")
        assert producer.described().transaction_state == "PrepareCommit"
    cluster[own].kill()
    cluster.start(away)
    cluster.until(lambda: values(cluster, late) == [b"a"], "the second marker")
    with cluster.client(coordinator_of(cluster, name)) as producer.client:
        assert (producer.end(), producer.epoch) == (0, 1)
        producer.wait_for("CompleteCommit")
    with cluster.client(coordinator(cluster, name)) as client:
        assert stable_offset(client, name, late) == 7


@pytest.mark.nightly
def test_librdkafka_commits_a_transaction_after_its_coordinator_and_partition_leader_is_killed(cluster):
    name = fresh()
    own = coordinator_of(cluster, name)
    topic = cluster.create_topic(replicas=[(own, *{1, 2, 3} - {own})])
    producer = Producer(
        cluster.connection().librdkafka(transactional_id=name, transaction_timeout_ms=300_000)
    )
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic, b"before")
    assert producer.flush(60) == 0
    cluster[own].kill()
    producer.produce(topic, b"after")
    producer.commit_transaction(120)
    cluster.until(lambda: values(cluster, topic) == [b"before", b"after"], "the commit")


@pytest.mark.nightly
def test_transaction_command_finds_the_coordinator_from_any_node(cluster, tmp_path):
    name = fresh()
    other = cluster[coordinator_of(cluster, name) % 3 + 1]
    command = Cli(cluster.connection(), other.admin_url(), tmp_path / "admin")
    with cluster.client(coordinator_of(cluster, name)) as client:
        producer = Transactional(client, name)
        assert producer.init() == producer.add_offsets(name) == 0
    until(lambda: name in command("transaction", "list").stdout)
    command.json("transaction", "abort", name, "--yes")
    assert command.json("transaction", "describe", name)["producer_epoch"] == 1
    assert command.json("transaction", "delete", name, "--yes") == {"deleted": name}

    def one_id_for_each_node():
        # A node that an earlier test has restarted coordinates nothing until it gets its partitions back.
        with cluster.client(1) as client:
            client.call(ApiKey.ELECT_LEADERS, 2, m.ElectLeadersRequest(topic_partitions=None))
        names = {coordinator_of(cluster, each := f"{name}-{number}"): each for number in range(30)}
        return len(names) == 3 and names

    for node, each in cluster.until(one_id_for_each_node, "three coordinators").items():
        with cluster.client(node) as client:
            assert Transactional(client, each).init() == 0
    assert command.json("transaction", "delete", "--prefix", name, "--yes") == {"deleted": 3, "kept": 0}
    assert name not in command("transaction", "list", "--all").stdout


def test_stopping_node_stays_listed_until_its_transactional_producer_knows_the_new_group_coordinator(cluster):
    name, topic = fresh(), cluster.create_topic()
    old = coordinator(cluster, name)
    other = min(set(cluster.running) - {old})
    with cluster.client(coordinator_of(cluster, name)) as client, cluster.client(old) as cached:
        producer = Transactional(client, name, 2)
        assert producer.init() == 0
        assert producer.send_offset(name, topic, 7, cached) == 0
        with cluster.client(other) as asking:
            cluster[old].signal(signal.SIGTERM)
            find = m.FindCoordinatorRequest(key=name)
            until(lambda: asking.call(ApiKey.FIND_COORDINATOR, 3, find).node_id not in (old, -1))
            brokers = asking.call(ApiKey.METADATA, 9, m.MetadataRequest(topics=[])).brokers
            assert old in {broker.node_id for broker in brokers}
        commit = producer.offset_request(name, topic, 8)
        until(lambda: worst(cached.call(ApiKey.TXN_OFFSET_COMMIT, 5, commit)) == E.NOT_COORDINATOR)
    assert cluster[old].wait() == 0
