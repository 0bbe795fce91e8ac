"""A cluster for the tests of clients: three nodes, each in a rack of its own."""

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.shards.sharding import shard_of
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


def reassigned(client, topic):
    """Ask for the move of one partition. A metadata election can make that fail."""
    request = m.AlterPartitionReassignmentsRequest(topics=[topic])
    answer = client.call(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, request)
    return not (answer.error_code or answer.responses[0].partitions[0].error_code)


def throttles(cluster, topic, node=1):
    """Those of Kafka's four settings that are set for a topic or a node."""
    asked = m.DescribeConfigsRequest
    resources = [
        asked.DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=None)
        for kind, name in ((2, topic), (4, str(node)))
    ]
    with cluster.client(node) as client:
        results = client.call(ApiKey.DESCRIBE_CONFIGS, 4, asked(resources=resources)).results
    entries = [entry for result in results for entry in result.configs]
    return {entry.name: entry.value for entry in entries if ".throttled." in entry.name and entry.value}


def write(cluster, topic, *values):
    """Write one batch to partition 0, once its leader has opened it."""
    with cluster.client(cluster.leader(topic)) as client:
        cluster.until(lambda: client.list_offset(topic, -1).error_code == 0, f"the leader of {topic}")
        return client.produced(topic, *values)


def move(cluster, name, replicas):
    asked = m.AlterPartitionReassignmentsRequest
    topic = asked.ReassignableTopic(name=name, partitions=[asked.ReassignablePartition(replicas=replicas)])
    with cluster.client() as client:
        cluster.until(lambda: reassigned(client, topic), f"the move of {name}")
    cluster.until(
        lambda: all(cluster.partitions(name, key)[0].replica_nodes == replicas for key in cluster.running)
    )


def move_coordinator(cluster, group):
    """All nodes keep running, so the old coordinator still answers."""
    name, move, elect = "__consumer_offsets", m.AlterPartitionReassignmentsRequest, m.ElectLeadersRequest
    old, index = coordinator(cluster, group), shard_of(group, len(cluster.partitions(name)))
    target = move.ReassignablePartition(partition_index=index, replicas=[*{1, 2, 3} - {old}, old])
    with cluster.client(old) as client:
        moved = move.ReassignableTopic(name=name, partitions=[target])
        cluster.until(lambda: reassigned(client, moved), "the new order of the replicas")
        elected = elect.TopicPartitions(topic=name, partitions=[index])

        def replaced():
            client.call(ApiKey.ELECT_LEADERS, 2, elect(topic_partitions=[elected]))
            return client.describe_topic(name).partitions[index].leader_id != old

        cluster.until(replaced, "another leader")
    cluster.until(lambda: coordinator(cluster, group) != old, "another coordinator")
