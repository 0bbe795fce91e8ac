"""One node of three has a wrong clock."""

import json

import pytest

from tests.cluster.served import coordinator, write
from tests.shipped.clocks import DAY, OFTEN, WallClock, first_offset, typed
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(300)]


def problems(node):
    return "\n".join(each["problem"] for each in json.loads(typed(node, "cluster status -o json"))["advice"])


def expires(cluster, topic):
    """Waits for a pass of retention on the topic's leader."""
    offset = write(cluster, topic, b"short-lived")
    cluster.until(lambda: first_offset(cluster[cluster.leader(topic)], topic) > offset, "retention")


def test_controller_whose_clock_is_eight_days_ahead_deletes_no_records_early(tmp_path):
    cluster = ShippedCluster(tmp_path, settings=OFTEN | {"delete.topic.grace.ms": DAY * 1000})
    clocks = {node_id: WallClock(node) for node_id, node in cluster.nodes.items()}
    with cluster:
        wrong = cluster.quorum().leader_id
        right, spare = cluster.nodes.keys() - {wrong}
        orders, kept = (cluster.create_topic(replicas=[[wrong, right, spare]]) for _ in range(2))
        brief = cluster.create_topic(replicas=[[wrong]], retention_ms=500)
        for topic in (orders, kept):
            write(cluster, topic, b"young")
        group = next(name for name in map(str, range(100)) if coordinator(cluster, name) == wrong)
        with cluster.client(wrong) as client:
            assert client.commit(group, orders, 1) == client.delete_topic(kept) == 0

        clocks[wrong].set(8 * DAY)
        cluster.until(lambda: cluster[wrong].metric("rivven_clock_skew_seconds") > 7 * DAY, "the metric")
        cluster.until(lambda: "clock has jumped 8d ahead" in cluster[wrong].logged(), "the log line")
        named = f"the clock of node {wrong} is 8d ahead of the majority's"
        cluster.until(lambda: named in problems(cluster[right]), "the status")
        assert f"node {right}" not in problems(cluster[wrong])
        expires(cluster, brief)
        expires(cluster, brief)
        assert first_offset(cluster[cluster.leader(orders)], orders) == 0
        with cluster.client(coordinator(cluster, group)) as client:
            assert client.committed(group, orders).committed_offset == 1
        typed(cluster[wrong], f"topic restore {kept}")

        # The two that are left disagree, so neither deletes by age.
        cluster[spare].kill()
        for node in (wrong, right):
            cluster.until(lambda node=node: "rivven cluster trust-clock" in cluster[node].logged(), "a doubt")
            assert cluster[node].metric("rivven_clock_expiry_held") == 1
        assert "because no majority of the machines agrees on the time" in problems(cluster[right])
        sized = cluster.create_topic(replicas=[[wrong]], retention_bytes=1, segment_bytes=65_536)
        waiting = write(cluster, brief, b"waits")
        for _ in range(3):
            write(cluster, sized, bytes(40_000))
        cluster.until(lambda: first_offset(cluster[wrong], sized) > 0, "deletion by size")
        assert first_offset(cluster[wrong], brief) == waiting
        assert f"the clock of node {right}" in typed(cluster[wrong], "cluster trust-clock --yes")
        cluster.until(lambda: first_offset(cluster[wrong], brief) > waiting, "the release")
        assert first_offset(cluster[cluster.leader(orders)], orders) == 0
