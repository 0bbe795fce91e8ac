"""Three nodes with a tiered topic on SeaweedFS, under load from librdkafka."""

import itertools
import threading
from contextlib import contextmanager

import pytest

from rivven.core.start_failures import ExitCode
from tests.cluster.stock_clients import Librdkafka
from tests.cluster.workload import SPREAD, three_racks
from tests.durability.ledger import Ledger
from tests.features.tiered_storage.tiered import QUICK, TIERED, consume, produce, segments
from tests.shipped.tenants import rivven_as

pytestmark = pytest.mark.cluster

PARTITIONS = range(len(SPREAD))
UNANSWERED_MAX = 60


@pytest.fixture
def cluster(tmp_path, seaweed):
    storage = {"remote": seaweed.settings()}
    with three_racks(tmp_path, settings=QUICK, protocol="sasl_ssl", storage=storage) as cluster:
        yield cluster


@contextmanager
def load(cluster, topic, ledger):
    """Every few records close a segment, so each leader is nearly always in an upload."""
    producer, stop = Librdkafka(cluster.connection(), topic), threading.Event()

    def feed():
        partitions = itertools.cycle(PARTITIONS)
        while not stop.wait(0.01):
            if producer.sent - len(producer.records) < UNANSWERED_MAX:
                partition, value = next(partitions), b"load:%d " % producer.sent + bytes(3000)
                ledger.sent(partition, value)
                producer.sent += 1
                producer.send(partition, value)

    feeder = threading.Thread(target=feed)
    producer.start()
    feeder.start()
    try:
        yield
        stop.set()
        feeder.join()
        cluster.until(lambda: len(producer.records) + len(producer.errors) == producer.sent, "all answers")
    finally:
        stop.set()
        producer.close()
    assert not producer.errors
    for record in producer.records:
        ledger.acknowledge(*record)


def wait_for_uploads(cluster, node):
    metric = "rivven_remote_uploaded_bytes_total"
    before = cluster[node].metric(metric)
    cluster.until(lambda: cluster[node].metric(metric) > before, f"an upload of node {node}")


def replace_node(cluster, node):
    other = next(key for key in cluster.running if key != node)
    replace = ("cluster", "replace", str(node), "--yes", "--force")
    cluster.until(lambda: rivven_as(cluster[other], None, *replace).returncode == 0, "the replacement")
    cluster.add(node).start()


@pytest.mark.slow
@pytest.mark.parametrize("kills", [1, pytest.param(6, marks=pytest.mark.nightly)])
def test_tiering_survives_leader_kills_and_a_replaced_node_copies_only_local_segments(cluster, kills):
    topic, ledger = cluster.create_topic(replicas=SPREAD, **TIERED), Ledger()
    with cluster.client() as client:
        topic_id = client.topic_id(topic)
    with load(cluster, topic, ledger):
        for number in range(kills):
            victim = cluster.leader(topic, number % len(SPREAD))
            wait_for_uploads(cluster, victim)
            cluster.until(
                lambda v=victim: all(segments(cluster[v], topic_id, at)[:1] > [0] for at in PARTITIONS)
            )
            cluster[victim].kill()
            wait_for_uploads(cluster, cluster.leader(topic, number % len(SPREAD)))
            if number < kills - 1:
                cluster.start()
                cluster.wait_whole()
    replace_node(cluster, victim)
    cluster.wait_whole()
    stored = consume(cluster.connection(), topic, PARTITIONS)
    ledger.check(stored)
    assert all([offset for offset, _ in rows] == list(range(len(rows))) for rows in stored.values())
    assert sum(map(len, stored.values())) == ledger.acknowledged
    copied = cluster[victim].metric("rivven_replicated_bytes_total")
    assert copied < 3000 * ledger.acknowledged
    cluster.until(lambda: all(0 not in segments(cluster[victim], topic_id, index) for index in PARTITIONS))


@pytest.mark.nightly
def test_cluster_with_a_node_lacking_the_bucket_refuses_tiering_and_loses_nothing(cluster, seaweed):
    topic, values = cluster.create_topic(replicas=[(1, 3, 2)], **TIERED), [bytes(400)] * 300
    with cluster.client() as client:
        topic_id = client.topic_id(topic)
    produce(cluster.connection(), topic, values)
    cluster.until(lambda: all(len(segments(node, topic_id)) == 1 for node in cluster.nodes.values()))
    [base] = segments(cluster[3], topic_id)

    cluster[3].stop()
    cluster[3].change(storage={"remote": seaweed.settings()})
    cluster[3].spawn()
    assert cluster[3].wait(60) == ExitCode.CLUSTER
    assert "storage.remote is logs/" in cluster[3].logged()

    cluster[3].change(storage={})
    cluster.start()
    cluster.wait_whole()
    with cluster.client() as client:
        assert "start node 3 with storage.remote" in client.try_create_topic("new", **TIERED).error_message
    produce(cluster.connection(), topic, values)
    cluster.until(lambda: all(len(segments(cluster[node], topic_id)) == 1 for node in (1, 2)))
    assert segments(cluster[3], topic_id)[0] == base
    assert consume(cluster.connection(), topic) == {0: list(enumerate(values * 2))}
