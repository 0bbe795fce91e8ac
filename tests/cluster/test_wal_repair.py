"""A member that has lost its write-ahead log does not stay in sync without the records that were in it."""

import pytest
from confluent_kafka import Producer

from tests.cluster.copies import values_at
from tests.cluster.workload import three_racks
from tests.shipped.broker import RIVVEN
from tests.shipped.command import execute
from tests.shipped.wal import WIDE, in_wal, lose_unsynced, make_live, write_to_all

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.nightly]


def test_former_leader_resyncs_its_replicas_after_a_wal_repair(tmp_path):
    with three_racks(tmp_path) as cluster:
        wide = cluster.create_topic(replicas=[[1, 2, 3]] * WIDE)
        topic, values = cluster.create_topic(replicas=[[3, 1, 2]]), [b"synced", b"only in a frame"]
        make_live(cluster.connection(), wide, *cluster.nodes.values())
        for value in values:
            write_to_all(Producer(cluster.connection().librdkafka(enable_idempotence=True)), topic, value, 1)
        node = cluster[3]
        assert in_wal(node, values[1])
        node.kill()
        assert lose_unsynced(node)
        for path in node.data.glob("wal-*"):
            path.unlink()
        done = execute([RIVVEN, "log", "repair", node.data, "--yes"])
        assert done.returncode == 0 and "start the node" in done.stdout, done.stderr
        cluster.start(3)
        assert node.logs(f"{topic}-0 is copied anew")
        cluster.wait_whole()
        cluster.until(lambda: all(values_at(cluster, each, topic) == values for each in cluster.nodes))
