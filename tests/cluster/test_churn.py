"""Equal rounds of churn on three nodes take equal memory.

In each round, short connections of every kind visit each node. A wide topic, one-off groups and namespaces
are made, used and deleted. Monitors keep the nodes busy throughout. The seed chooses the order.

Resident memory moves with the allocator, and the first rounds fill caches. So a node fails only if the least
of its last rounds is well above the most of its early ones. A leak does that, and one peak or dip cannot.
"""

from __future__ import annotations

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benches.harness.churn import MIX, WIDE_PARTITIONS, Visitor, monitoring
from rivven_client.admin.http import path
from tests.conformance.client import fresh
from tests.conformance.process import resident_bytes
from tests.seeds import seeds
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import api_of, make_tenant

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.no_fork, pytest.mark.timeout(900)]

SEEDS = seeds(1)

ROUNDS = 9
EARLY, LATE = slice(1, 3), slice(-2, None)
GROWTH_MAX = 1.1
VISITS = 6
"""To each node in each round, of 60 connections each."""
GROUPS, NAMESPACES = 6, 2
WAIT_SECONDS = 120


def write(connection, topic, partitions):
    failures = []
    producer = Producer(connection.librdkafka())
    for partition in partitions:
        producer.produce(topic, bytes(1000), partition=partition, on_delivery=lambda e, _: failures.append(e))
    assert producer.flush(WAIT_SECONDS) == 0 and not any(failures), failures


def use_topic(connection, partitions):
    admin, topic = AdminClient(connection.librdkafka()), fresh()
    admin.create_topics([NewTopic(topic, partitions)])[topic].result(WAIT_SECONDS)
    write(connection, topic, range(0, partitions, 10))
    admin.delete_topics([topic])[topic].result(WAIT_SECONDS)


def use_group(connection, topic, protocol):
    group = fresh("group")
    settings = connection.librdkafka(group_id=group, group_protocol=protocol, auto_offset_reset="earliest")
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe([topic])
        record = consumer.poll(WAIT_SECONDS)
        assert record is not None and record.error() is None, record and record.error()
        consumer.commit(record, asynchronous=False)
    admin = AdminClient(connection.librdkafka())
    admin.delete_consumer_groups([group])[group].result(WAIT_SECONDS)


def use_namespace(cluster, tenant):
    name, namespaces = fresh("trial"), path("tenants", tenant.name, "namespaces")

    def nodes_with_it():
        listings = (api_of(node).listing(path("namespaces")) for node in cluster.nodes.values())
        return sum(name in str(list(listing)) for listing in listings)

    tenant.api(None).post(namespaces, {"name": name})
    cluster.until(lambda: nodes_with_it() == len(cluster.nodes))
    connection, topic = cluster.connection(account=tenant.account(name)), "orders"
    admin = AdminClient(connection.librdkafka())
    admin.create_topics([NewTopic(topic, 3)])[topic].result(WAIT_SECONDS)
    write(connection, topic, range(3))
    use_group(connection, topic, "classic")
    del admin  # It would go on trying to log in.
    tenant.api(None).delete(f"{namespaces}/{name}")
    cluster.until(lambda: nodes_with_it() == 0)


def work_of_a_round(cluster):
    connection, tenant = cluster.connection(), make_tenant(cluster[1], "acme")
    work = [partial(use_topic, connection, WIDE_PARTITIONS)]
    work += [partial(use_namespace, cluster, tenant)] * NAMESPACES
    for node_id, node in cluster.nodes.items():
        topic = cluster.create_topic(replicas=[[node_id]], min_insync_replicas=1)
        write(connection, topic, [0])
        visitor = Visitor(node.connection(), node.ready["admin"], topic)
        work += [partial(visitor.visit, MIX)] * VISITS
    for protocol in ("classic", "consumer"):
        work += [partial(use_group, connection, topic, protocol)] * (GROUPS // 2)
    return work


@pytest.mark.parametrize("seed", SEEDS)
def test_equal_rounds_of_churn_take_equal_memory_on_every_node(tmp_path, seed):
    chance = random.Random(seed)
    with ShippedCluster(tmp_path) as cluster, ExitStack() as stack:
        nodes = cluster.nodes
        assert {node.ready["tls_engines"]["sasl_ssl"] for node in nodes.values()} == {"rustls"}
        work, watched = work_of_a_round(cluster), cluster.create_topic(WIDE_PARTITIONS, factor=1)
        for node in nodes.values():
            stack.enter_context(monitoring(node.connection(), watched))
        threads = stack.enter_context(ThreadPoolExecutor(4))
        megabytes = {node_id: [] for node_id in nodes}
        for _ in range(ROUNDS):
            chance.shuffle(work)
            list(threads.map(lambda step: step(), work))
            for node_id, node in nodes.items():
                megabytes[node_id].append(resident_bytes(node) >> 20)
            print(f"seed {seed}, MiB by node: {megabytes}", flush=True)
    for sizes in megabytes.values():
        assert min(sizes[LATE]) <= GROWTH_MAX * max(sizes[EARLY]), megabytes
