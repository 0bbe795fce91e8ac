"""`rivven cluster recover --dry-run` reads a directory that a start would change, and leaves it alone."""

import pytest
from confluent_kafka import Producer

from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.on_disk import contents
from tests.shipped.wal import WIDE, lose_unsynced, make_live, write_to_all

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

ENCRYPTED = {"storage": {"encryption": {"enabled": True}}}


def dry_run_and_recover(cluster, topic):
    node = cluster[1]
    recover = [RIVVEN, "cluster", "recover", "--config", node.config_path]
    before = dict(contents(node.directory))
    assert "Node 1 becomes the only voter" in execute([*recover, "--dry-run"], check=True).stdout
    after = dict(contents(node.directory))
    assert not {path for path in before | after if before.get(path) != after.get(path)}

    execute([*recover, "--yes"], check=True)
    node.start()
    cluster.leader(topic)
    with cluster.client() as client:
        cluster.until(lambda: client.fetch(topic, 0).error_code == 0)
        assert client.values(topic) == [b"kept"]


def topic_with_a_record(cluster):
    topic = cluster.create_topic()
    with cluster.client() as client:
        client.produced(topic, b"kept")
    return topic


def test_recover_dry_run_after_a_power_failure_neither_replays_nor_cuts_anything(tmp_path):
    with ShippedCluster(tmp_path, 1, extra=ENCRYPTED) as cluster:
        node, topic = cluster[1], topic_with_a_record(cluster)
        wide = cluster.create_topic(WIDE)
        make_live(cluster.connection(), wide, node)
        producer = Producer(cluster.connection().librdkafka())
        for _ in range(3):  # The write-ahead log may only just have begun, and be empty.
            write_to_all(producer, wide)
        node.kill()
        assert lose_unsynced(node)
        with (node.data / "quorum.journal").open("ab") as journal:
            journal.write(b"torn")
        dry_run_and_recover(cluster, topic)


def test_cluster_recover_dry_run_creates_no_keys_on_a_node_with_newly_enabled_encryption(tmp_path):
    with ShippedCluster(tmp_path, 1) as cluster:
        node, topic = cluster[1], topic_with_a_record(cluster)
        assert node.stop() == 0
        node.change(**ENCRYPTED)
        dry_run_and_recover(cluster, topic)
