"""Followers use the write-ahead log, and its replay brings back nothing that a former leader has cut."""

from __future__ import annotations

import signal

import pytest
from confluent_kafka import Producer

from tests.cluster.copies import values_at
from tests.cluster.workload import three_racks
from tests.shipped.wal import WIDE, in_wal, lose_unsynced, make_live, write_to_all

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_truncation_is_not_undone_by_a_wal_replay_after_a_power_failure(tmp_path):
    with three_racks(tmp_path) as cluster:
        wide = cluster.create_topic(replicas=[[1, 2, 3]] * WIDE)
        unclean = {"unclean_leader_election_enable": "true", "min_insync_replicas": 1}
        topic = cluster.create_topic(replicas=[[1, 2]], **unclean)
        make_live(cluster.connection(), wide, *cluster.nodes.values())

        def write(node, value):
            cluster.until(lambda: cluster.partitions(topic, node)[0].leader_id == node, f"leader {node}")
            connection = cluster[node].connection("sasl_plaintext")
            write_to_all(Producer(connection.librdkafka(enable_idempotence=True)), topic, value, 1)

        write(1, b"first")
        write(1, b"on both nodes")
        assert in_wal(cluster[1], b"on both nodes") and in_wal(cluster[2], b"on both nodes")
        assert cluster[2].stop() == 0
        write(1, b"only the old leader has this")
        assert in_wal(cluster[1], b"only the old leader")
        cluster[1].signal(signal.SIGSTOP)  # A start would replay and remove the frames before the cut.
        cluster.start(2)
        write(2, b"new")
        cluster[1].signal(signal.SIGCONT)
        assert cluster[1].logs("cut back to offset 2")
        assert not in_wal(cluster[1], b"only the old leader")
        cluster.until(lambda: len(cluster.partitions(topic, 2)[0].isr_nodes) == 2, "node 1 in sync")
        write(cluster.leader(topic), b"after the cut")
        assert in_wal(cluster[1], b"after the cut")
        cluster[1].kill()
        assert lose_unsynced(cluster[1])
        cluster.start(1)
        values = [b"first", b"on both nodes", b"new", b"after the cut"]
        cluster.until(lambda: values_at(cluster, 1, topic) == values_at(cluster, 2, topic) == values)
        assert " is offline" not in cluster[1].logged()
