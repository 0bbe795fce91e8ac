"""Copies of partitions on three real nodes. The tests share one cluster, and each leaves it whole."""

from __future__ import annotations

import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cluster.copies import values_at, wait_for
from tests.interop.logs import assert_logs
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    cluster = ShippedCluster(tmp_path_factory.mktemp("copies"), settings={"log.cleaner.backoff.ms": 100})
    # Compaction waits for a checkpoint. The other nodes are restarted often, and a patch slows each start.
    cluster.patch(1, "from rivven.log import checkpoint\ncheckpoint.CHECKPOINT_SECONDS = 0.2")
    with cluster:
        yield cluster


def produce(cluster, topic, *values, **arguments):
    node = cluster.leader(topic)
    with cluster.client(node) as client:
        cluster.until(lambda: client.list_offset(topic, -1).error_code == 0, "a leader that serves")
        return client.produced(topic, *values, **arguments)


def test_damaged_replica_is_copied_again_from_the_leader(cluster):
    topic = cluster.create_topic(replicas=[(3, 1, 2)])
    produce(cluster, topic, b"first", b"second")
    with cluster.client() as client:
        name = f"{client.topic_id(topic)}-0"
    cluster[3].kill()
    [segment] = cluster[3].directory.rglob(f"{name}/*.log")
    segment.write_bytes(segment.read_bytes().replace(b"first", b"worst"))
    cluster.start(3)
    wait_for(cluster, topic, [b"first", b"second"])
    assert_logs(cluster[3], f"{topic}-0 is copied anew")
    cluster.until(lambda: list(segment.parents[1].glob(f"{name}*")) == [segment.parent])
    assert cluster[3].metric("rivven_replica_renewals_total") == 1


def test_follower_behind_the_log_start_resumes_at_the_log_start(cluster):
    topic, asked = cluster.create_topic(replicas=[(1, 2, 3)]), m.DeleteRecordsRequest
    produce(cluster, topic, b"0")
    cluster[3].stop()
    produce(cluster, topic, b"1")
    produce(cluster, topic, b"2", b"3")
    topics = [asked.DeleteRecordsTopic(name=topic, partitions=[asked.DeleteRecordsPartition(offset=3)])]
    with cluster.client(cluster.leader(topic)) as client:
        answer = client.call(ApiKey.DELETE_RECORDS, 2, asked(topics=topics, timeout_ms=30_000))
    assert answer.topics[0].partitions[0].low_watermark == 3
    with cluster.client(2) as client:
        assert client.fetch(topic, 4).log_start_offset == 3
    cluster.start(3)
    wait_for(cluster, topic, [b"3"], 3)
    cluster.until(lambda: values_at(cluster, 3, topic, 2) is None)
    assert_logs(cluster[3], f"{topic}-0 is copied anew from offset 2")


def test_follower_that_was_down_during_a_tombstone_does_not_keep_the_deleted_value(cluster):
    topic = cluster.create_topic(
        replicas=[(1, 2, 3)], cleanup_policy="compact", delete_retention_ms=0, max_compaction_lag_ms=100
    )
    produce(cluster, topic, b"secret", keys=[b"deleted"])
    cluster[3].stop()
    produce(cluster, topic, None, keys=[b"deleted"])

    def only_other_keys():
        produce(cluster, topic, b"other", keys=[b"other"])
        return set(values_at(cluster, 1, topic)) == {b"other"}

    cluster.until(only_other_keys)
    cluster.start(3)
    assert set(cluster.until(lambda: values_at(cluster, 3, topic))) == {b"other"}


def test_unclean_election_loses_records_and_reports_the_loss(cluster):
    topic = cluster.create_topic(
        replicas=[(2, 3)], min_insync_replicas=1, unclean_leader_election_enable="true"
    )
    produce(cluster, topic, b"kept")
    cluster[3].stop()
    produce(cluster, topic, b"lost", b"lost too")
    cluster[2].stop()
    cluster.start(3)
    assert produce(cluster, topic, b"new") == 1
    cluster.start(2)
    cluster.until(lambda: values_at(cluster, 2, topic) == [b"kept", b"new"])
    assert cluster[2].metric("rivven_unclean_lost_records_total") == 2
    assert_logs(cluster[2], f"{topic}-0: 2 records are lost by an unclean election")


def test_records_stay_readable_after_a_full_restart_while_an_in_sync_replica_is_away(cluster):
    topic = cluster.create_topic(replicas=[(2, 3)])
    produce(cluster, topic, b"readable")
    cluster[3].kill()
    cluster[2].stop()
    cluster[1].kill()
    cluster.start(1, 2)
    cluster.until(lambda: values_at(cluster, 2, topic) == [b"readable"])
    cluster.until(lambda: cluster[2].metric("rivven_partitions_below_minimum") >= 1)
