"""What each node's copy of a partition holds."""

from __future__ import annotations


def values_at(cluster, node, topic, offset=0):
    with cluster.client(node) as client:
        return None if client.fetch(topic, offset).error_code else client.values(topic, offset)


def wait_for(cluster, topic, values, offset=0):
    cluster.until(lambda: all(values_at(cluster, node, topic, offset) == values for node in cluster.running))
