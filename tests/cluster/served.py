"""A cluster for the tests of clients: three nodes, each in a rack of its own."""

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.shipped.cluster import ShippedCluster

SETTINGS = {"offsets.topic.num.partitions": 6, "group.initial.rebalance.delay.ms": 0}


def in_racks(directory):
    return ShippedCluster(directory, settings=SETTINGS, extra=lambda node: {"node": {"rack": f"rack-{node}"}})


def coordinator(cluster, group):
    """Wait until a running node coordinates the group and has loaded it."""

    def loaded():
        with cluster.client() as client:
            node = client.call(ApiKey.FIND_COORDINATOR, 3, m.FindCoordinatorRequest(key=group)).node_id
        if node not in cluster.running:
            return None
        with cluster.client(node) as client:
            answer = client.call(ApiKey.OFFSET_FETCH, 7, m.OffsetFetchRequest(group_id=group))
        return None if answer.error_code else node

    return cluster.until(loaded, f"a coordinator of {group}")


def write(cluster, topic, *values):
    """Write one batch to partition 0, once its leader has opened it."""
    with cluster.client(cluster.leader(topic)) as client:
        cluster.until(lambda: client.list_offset(topic, -1).error_code == 0, f"the leader of {topic}")
        client.produced(topic, *values)
