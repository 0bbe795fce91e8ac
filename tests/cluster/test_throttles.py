"""Throttled moves between real nodes. A rate of one byte a second lets a single batch through."""

import pytest

from rivven_client.failures import ClientFailed
from tests.cluster.served import coordinator, throttles, write
from tests.shipped.cluster import ShippedCluster
from tests.shipped.earlier import SECOND_RELEASE, program_of
from tests.shipped.tenants import api_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

VALUES = [bytes([number]) * 20_000 for number in range(8)]


def test_throttled_reassignment_blocks_no_other_survives_failover_and_finishes_once_unthrottled(cluster):
    topic, other = cluster.create_topic(replicas=[[1]]), cluster.create_topic(replicas=[[1, 2]])
    for value in VALUES:
        write(cluster, topic, value)
    move = {"topic": topic, "partition": 0, "before": [1], "after": [2]}
    api_of(cluster[3]).post("/v1/cluster/rebalance", {"items": [move], "throttle": 1})
    cluster.until(lambda: cluster[2].metric("rivven_replicated_bytes_total") > len(VALUES[0]))
    write(cluster, other, *VALUES)

    for node in {cluster.quorum().leader_id, 1}:
        cluster[node].restart()
    cluster.until(lambda: all(len(cluster.partitions(other, node)[0].isr_nodes) == 2 for node in (1, 2)))
    write(cluster, other, *VALUES)
    write(cluster, topic, b"meanwhile")
    row = cluster.partitions(topic, 1)[0]
    assert (row.replica_nodes, row.isr_nodes) == ([2, 1], [1])

    api_of(cluster[3]).post("/v1/cluster/rebalance", {"items": [], "throttle": 0})
    cluster.until(lambda: cluster.partitions(topic, 2)[0].replica_nodes == [2])
    write(cluster, topic, b"afterwards")
    with cluster.client(2) as client:
        assert client.values(topic) == [*VALUES, b"meanwhile", b"afterwards"]
    assert not throttles(cluster, topic)


@pytest.mark.nightly
def test_mixed_version_cluster_refuses_replication_throttles_but_still_measures_consumer_lag(tmp_path):
    cluster = ShippedCluster(tmp_path / "cluster", 2)
    cluster[2].program = program_of(SECOND_RELEASE, tmp_path)
    cluster.patch(1, "from rivven.cluster.metadata import nodes\nnodes.LEVELS = (1, 1)\n")
    with cluster:
        topic = cluster.create_topic(replicas=[[2, 1]])
        write(cluster, topic, b"a", b"b")
        with pytest.raises(ClientFailed, match="throttles need cluster level 5"):
            api_of(cluster[1]).post("/v1/cluster/nodes/2/drain", {"throttle": 1})
        group = next(name for name in map(str, range(99)) if coordinator(cluster, name) == 1)
        with cluster.client(1) as client:
            cluster.until(lambda: client.commit(group, topic, 0) == 0)
        cluster.until(lambda: cluster[1].metric("rivven_consumer_lag_records", required=False) == 2)
