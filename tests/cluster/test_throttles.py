"""Throttled moves between real nodes. A rate of one byte a second lets a single batch through."""

import pytest

from tests.cluster.served import throttles, write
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
