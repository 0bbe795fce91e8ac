"""Real nodes elect the replica that still has the records, and not an empty one that comes first."""

import shutil

import pytest
from confluent_kafka import Consumer, ElectionType, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from rivven_client.failures import ClientFailed
from tests.cluster.machines import JOIN, Site, section, until
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import api_of

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(400)]

VALUES = [b"%d" % number for number in range(100)]
ELECTIONS = "/v1/cluster/elections"


def write(cluster, topics, values):
    producer, errors = Producer(cluster.connection().librdkafka(enable_idempotence=True)), []
    for topic in topics:
        for value in values:
            producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
    assert not producer.flush(60)
    assert not any(errors)


def read(cluster, topic):
    cluster.until(lambda: len(cluster.partitions(topic)[0].isr_nodes) == 2, f"two replicas of {topic}")
    consumer = Consumer(cluster.connection().librdkafka(group_id="unused", enable_auto_commit=False))
    try:
        _, end = consumer.get_watermark_offsets(TopicPartition(topic, 0), 60)
        consumer.assign([TopicPartition(topic, 0, 0)])
        return [message.value() for message in consumer.consume(end, 60)] if end else []
    finally:
        consumer.close()


def leave_an_empty_replica_and_a_stale_one(cluster, *topics):
    """Node 3 has all records but the last, and node 2 has a new disk."""
    for topic in topics:
        cluster.create_topic(name=topic, replicas=[(2, 3)], min_insync_replicas=1)
    write(cluster, topics, VALUES)
    assert cluster[3].stop() == 0
    write(cluster, topics, [b"only node 2 has this"])
    cluster[2].kill()
    shutil.rmtree(cluster[2].data)
    cluster.start(3)
    api = api_of(cluster[1])
    cluster.until(lambda: all(cluster.partitions(topic)[0].leader_id == -1 for topic in topics))
    api.post("/v1/cluster/nodes/2/replace", {"force": True})
    return api


@pytest.mark.slow
def test_each_kind_of_unclean_election_keeps_the_records_that_a_stale_replica_has(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        api = leave_an_empty_replica_and_a_stale_one(cluster, "by-kafka", "by-setting", "by-api")
        asked = {"topic": "by-api", "unclean": True}
        earlier = api.post(ELECTIONS, asked | {"dry_run": True})
        cluster.start(2)

        admin = AdminClient(cluster.connection().librdkafka())
        elected = admin.elect_leaders(ElectionType.UNCLEAN, [TopicPartition("by-kafka", 0)]).result(60)
        assert list(elected.values()) == [None]
        assert read(cluster, "by-kafka") == VALUES

        entry = ConfigEntry(
            "unclean.leader.election.enable", "true", incremental_operation=AlterConfigOpType.SET
        )
        resource = ConfigResource("topic", "by-setting", incremental_configs=[entry])
        admin.incremental_alter_configs([resource])[resource].result(60)
        assert read(cluster, "by-setting") == VALUES

        def confirmed(dry_run):
            items = [
                {key: item[key] for key in ("partition", "leader", "digest")} for item in dry_run["items"]
            ]
            return api.post(ELECTIONS, asked | {"items": items})

        assert "changed since the dry run" in confirmed(earlier)["items"][0]["refusal"]
        with pytest.raises(ClientFailed, match="one topic"):
            api.post(ELECTIONS, {"unclean": True, "items": []})
        assert confirmed(api.post(ELECTIONS, {"unclean": True, "dry_run": True}))["elected"] == 1
        assert read(cluster, "by-api") == VALUES


@pytest.mark.nightly
def test_runbook_for_a_lost_majority_keeps_the_records_of_a_survivor_outside_the_isr_twice(tmp_path):
    with Site(tmp_path) as site:
        site.found()
        site.types(f"{JOIN} # on 4\nrivven cluster status --wait")
        for _ in range(2):
            site.types("systemctl stop rivven # on 1\nrivven produce orders lost")
            site.lose(2, 3)
            assert "have a new leader: node 1 for" in site.types("".join(section("A lost majority")))
            site.check_records()


@pytest.mark.nightly
def test_runbook_for_a_partition_without_a_leader_asks_first_and_keeps_the_records_twice(tmp_path):
    with Site(tmp_path) as site:
        site.found()
        site.types("rivven topic alter orders --set min.insync.replicas=1")
        site.types("rivven topic alter orders --replication-factor 2")
        for _ in range(2):
            site.types("rivven cluster status --wait")
            rows = site.json("rivven topic describe orders")["partitions"]
            empty, stale = next(row["replicas"] for row in rows if 1 not in row["replicas"])
            site.types(f"systemctl stop rivven # on {stale}")
            site.lose(empty)
            site.types(f"systemctl start rivven # on {stale}")
            until(lambda empty=empty: site.nodes("state")[empty] == "down")
            question = site.types("rivven cluster elect --unclean --topic orders", code=2)
            assert f"Node {empty} was not compared" in question and f"Elect node {stale} for" in question
            site.types(f"rivven cluster replace {empty} --force --yes\n{JOIN} # on {empty}")
            typed = site.types("".join(section("A partition without a leader")))
            assert f"have a new leader: node {stale} for" in typed
            site.check_records()
