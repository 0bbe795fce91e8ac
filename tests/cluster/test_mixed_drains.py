"""Drains while some nodes run 0.6.0, under a controller of either version."""

import pytest
from confluent_kafka import Producer

from tests.cli.operating import Cli
from tests.shipped.cluster import ShippedCluster
from tests.shipped.earlier import SIXTH_RELEASE, program_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(400)]


def test_dry_run_of_an_undo_says_what_the_controllers_release_will_do_and_an_old_node_is_drained(tmp_path):
    cluster = ShippedCluster(tmp_path / "nodes", 4)
    old, new = program_of(SIXTH_RELEASE, tmp_path), cluster[2].program
    for node in (1, 3):
        cluster[node].program = old
    with cluster:
        cluster.wait_whole()
        cluster.create_topic(name="large", replicas=[(3, 1, 2), (1, 3, 2)])
        producer = Producer(cluster.connection().librdkafka())
        for number in range(12):  # At one byte a second, a move copies one of these batches and then waits.
            producer.produce("large", b"x" * 20_000, partition=number % 2)
            assert not producer.flush(60)
        command = Cli(cluster.connection(), cluster[2].admin_url(), tmp_path / "cli")

        def types(line):
            done = command("cluster", *line.split())
            assert done.returncode == 0, done.stderr
            return done.stdout

        def replicas():
            return [sorted(row.replica_nodes) for row in cluster.partitions("large", 2)]

        def undo_a_drain(kept):
            types("drain 3 --throttle 1 --no-wait")
            cluster.until(lambda: replicas() == [[1, 2, 3, 4]] * 2)
            assert f"would keep {kept} replicas" in types("drain 3 --undo --dry-run")
            assert f"keeps {kept} replicas" in types("drain 3 --undo")

        while (controller := cluster.quorum().leader_id) not in (1, 3):
            cluster[controller].restart()
        undo_a_drain(kept=0)

        assert cluster[1].stop() == 0
        cluster[1].program = new
        cluster.start(1)
        while cluster.quorum().leader_id == 3:
            cluster[3].restart()
        undo_a_drain(kept=2)
        assert replicas() == [[1, 2, 3]] * 2

        types("drain 3 --within 60s")
        types("remove 3 --yes")
        assert replicas() == [[1, 2, 4]] * 2
