"""A tenant's quotas hold for three nodes together, also under a new controller."""

import time

import pytest

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven_client.admin.http import path
from rivven_client.failures import ClientFailed
from tests.conformance.client import batch, produce_request
from tests.conformance.wire import Refused
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import api_of, make_tenant

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ShippedCluster(tmp_path_factory.mktemp("quotas")) as cluster:
        yield cluster


def used(cluster, node, tenant):
    try:
        return api_of(cluster[node]).get(path("tenants", tenant, "usage"))["used"]
    except ClientFailed:
        return {}


def spread(cluster, name, **quotas):
    """A tenant whose topic `orders` has partition n - 1 led by node n, with a copy on every node."""
    account, asked = make_tenant(cluster[1], name, quotas=quotas).account(), m.CreateTopicsRequest
    cluster.until(lambda: all(used(cluster, node, name).get("namespaces") == 2 for node in (1, 2, 3)))
    places = [
        asked.CreatableReplicaAssignment(partition_index=index, broker_ids=nodes)
        for index, nodes in enumerate(([1, 2, 3], [2, 3, 1], [3, 1, 2]))
    ]
    topic = asked.CreatableTopic(name="orders", num_partitions=-1, replication_factor=-1, assignments=places)
    topic.configs = [asked.CreatableTopicConfig(name="flush.messages", value="1000")]
    with cluster.client(1, account) as client:
        client.call(ApiKey.CREATE_TOPICS, 7, asked(topics=[topic], timeout_ms=30_000))
    for node in 1, 2, 3:
        with cluster.client(node, account) as client:
            cluster.until(lambda at=node - 1: client.fetch("orders", 0, partition=at).error_code == 0)
    return account


def write(cluster, account, node, size):
    """The error code and the throttle time."""
    with cluster.client(node, account) as client:
        answer = client.call(
            ApiKey.PRODUCE, 9, produce_request("orders", batch(bytes(size)), partition=node - 1, acks=1)
        )
    return answer.responses[0].partition_responses[0].error_code, answer.throttle_time_ms


@pytest.mark.nightly
def test_tenant_rate_quota_is_split_evenly_over_three_nodes_and_unused_parts_go_to_the_busy_node(cluster):
    account = spread(cluster, "rated", producer_byte_rate=100_000)
    assert write(cluster, account, 2, 80_000)[1] > 0, "one node took the whole rate for its own"

    def unthrottled_after_a_rest():
        time.sleep(1.5)
        return write(cluster, account, 2, 80_000) == (0, 0)

    cluster.until(unthrottled_after_a_rest)


def test_full_storage_quota_frees_every_replica_without_a_write(cluster):
    # The live record alone fills the quota. Otherwise a slow follower might never see it full.
    live, asked = b"last" * 500, m.CreateTopicsRequest
    account = make_tenant(cluster[1], "stuck", quotas={"storage": len(live)}).account()
    cluster.until(lambda: all(used(cluster, node, "stuck").get("namespaces") == 2 for node in (1, 2, 3)))
    topic = asked.CreatableTopic(
        name="state",
        num_partitions=-1,
        replication_factor=-1,
        assignments=[asked.CreatableReplicaAssignment(partition_index=0, broker_ids=[1, 2, 3])],
        configs=[asked.CreatableTopicConfig(name="cleanup.policy", value="compact")],
    )
    with cluster.client(1, account) as client:
        client.call(ApiKey.CREATE_TOPICS, 7, asked(topics=[topic], timeout_ms=30_000))
        cluster.until(lambda: client.fetch("state", 0).error_code == 0)
        client.produced("state", bytes(100_000), live)
        folders = [cluster[node].data / "partitions" / f"{client.topic_id('state')}-0" for node in (1, 2, 3)]

        def is_compacted(folder):
            first = folder / f"{0:020d}.log"
            return (folder / "compaction.checkpoint").exists() and first.stat().st_size < len(live) + 1000

        cluster.until(lambda: all(map(is_compacted, folders)))
        assert client.values("state") == [live]
        api_of(cluster[1]).patch(path("tenants", "stuck"), {"quotas": {"storage": 50_000}})
        cluster.until(lambda: client.produce("state", batch(b"more")).error_code == 0)


def test_tenant_quotas_count_usage_across_nodes_once_per_partition_and_survive_controller_failover(cluster):
    account = spread(cluster, "summed", storage=100_000)
    for node in 1, 2:
        assert write(cluster, account, node, 40_000) == (0, 0)
    cluster.until(
        lambda: all(80_000 < used(cluster, n, "summed").get("storage", 0) < 81_000 for n in (1, 2, 3))
    )
    assert write(cluster, account, 3, 40_000) == (0, 0)
    cluster.until(
        lambda: all(write(cluster, account, n, 1)[0] == ErrorCode.POLICY_VIOLATION for n in (1, 2, 3))
    )

    controller = cluster.quorum().leader_id
    cluster[controller].stop()
    first, second = {1, 2, 3} - {controller}
    cluster.until(lambda: 120_000 < used(cluster, first, "summed").get("storage", 0) < 160_000)
    cluster.until(lambda: write(cluster, account, second, 1)[0] == ErrorCode.POLICY_VIOLATION)

    api_of(cluster[first]).patch(path("tenants", "summed"), {"quotas": {"connections": 1}})

    def refused_elsewhere():
        try:
            cluster.client(second, account).close()
        except Refused as error:
            return "connections=1 of tenant summed" in str(error)

    def logged_in():
        try:
            return cluster.client(first, account)
        except Refused:
            return None

    with cluster.until(logged_in):
        cluster.until(refused_elsewhere)
