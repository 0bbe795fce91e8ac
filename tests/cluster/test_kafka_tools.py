"""Kafka's own command line tools, unchanged, against three real nodes."""

import json
import re

import pytest

from rivven.cluster.metadata.nodes import LEVELS
from tests.cluster.served import coordinator, in_racks, throttles, write
from tests.conformance.client import fresh
from tests.shipped.trail import events

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

REASSIGN = "reassign.ReassignPartitionsCommand"


@pytest.fixture(scope="module")
def cluster(java, tmp_path_factory):
    with in_racks(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def run(java, cluster, tmp_path):
    def call(tool, arguments, *, before="", fails=False):
        connection = cluster.connection()
        file = connection.java_file(tmp_path / "command.properties")
        where = ["--bootstrap-server", connection.bootstrap, "--command-config", str(file)]
        done = java.tool(f"org.apache.kafka.tools.{tool}", *before.split(), *where, *arguments.split())
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stdout + done.stderr

    return call


def changes(cluster, action):
    lines = [line for node in cluster.nodes.values() for line in events(node)]
    return [line for line in lines if (line["event_type"], line["action"]) == ("cluster_change", action)]


def test_kafka_tools_create_and_reassign_a_partition_and_elect_its_preferred_leader(cluster, run, tmp_path):
    topic, file = fresh(), tmp_path / "plan.json"
    run("TopicCommand", f"--create --topic {topic} --replica-assignment 1:2")
    values = [b"a" * 50_000, b"b" * 50_000]
    for value in values:
        write(cluster, topic, value)
    file.write_text(
        json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": [3, 1]}]})
    )
    plan = f"--reassignment-json-file {file}"
    run(REASSIGN, f"{plan} --execute --throttle 1")
    other = cluster.create_topic(replicas=[[1, 3]])
    write(cluster, other, b"passes")
    assert "is still in progress" in run(REASSIGN, f"{plan} --verify")
    assert throttles(cluster, topic) == {
        "leader.replication.throttled.replicas": "0:1,0:2",
        "follower.replication.throttled.replicas": "0:3",
        "leader.replication.throttled.rate": "1",
        "follower.replication.throttled.rate": "1",
    }
    run(REASSIGN, f"{plan} --execute --additional --throttle 50000000")
    cluster.until(
        lambda: all(cluster.partitions(topic, node)[0].replica_nodes == [3, 1] for node in (1, 2, 3))
    )
    assert re.search("(?s)is completed.*Clearing topic-level throttles", run(REASSIGN, f"{plan} --verify"))
    cluster.until(lambda: not throttles(cluster, topic))
    assert f"{topic}-0" in run("LeaderElectionCommand", "--election-type preferred --all-topic-partitions")
    cluster.until(lambda: all(cluster.partitions(topic, node)[0].leader_id == 3 for node in (1, 2, 3)))
    assert "Leader: 3\tReplicas: 3,1\tIsr: 3,1" in run("TopicCommand", f"--describe --topic {topic}")
    with cluster.client(3) as client:
        cluster.until(lambda: client.values(topic) == values)
    assert changes(cluster, "reassign")[0]["details"]["replicas"] == ["3,1"]
    assert changes(cluster, "elect-leaders")[0]["details"]["unclean"] is False


def test_kafka_reassign_tool_refuses_a_disallowed_replication_factor_change(cluster, run, tmp_path):
    move, file = {"topic": cluster.create_topic(), "partition": 0, "replicas": [1]}, tmp_path / "plan.json"
    file.write_text(json.dumps({"version": 1, "partitions": [move]}))
    arguments = f"--reassignment-json-file {file} --execute --disallow-replication-factor-change"
    assert "would change from 3 to 1" in run(REASSIGN, arguments, fails=True)


def test_kafka_metadata_quorum_tool_shows_three_voters_and_one_leader(run):
    status = run("MetadataQuorumCommand", "describe --status")
    voters = json.loads(re.search(r"CurrentVoters:\s*(.*)", status)[1])
    assert sorted(voter["id"] for voter in voters) == [1, 2, 3]
    roles = re.findall("Leader|Follower", run("MetadataQuorumCommand", "describe --replication"))
    assert roles == ["Leader", "Follower", "Follower"]


def test_kafka_features_tool_shows_the_cluster_level_and_refuses_an_unknown_one(run):
    assert re.search(
        rf"rivven\.cluster\.version.*FinalizedVersionLevel: {LEVELS[1]}\b", run("FeatureCommand", "describe")
    )
    refusal = run("FeatureCommand", "upgrade --feature rivven.cluster.version=99", fails=True)
    assert "not all nodes support cluster level 99" in refusal


def test_kafka_consumer_groups_tool_shows_offsets_and_lag(cluster, run):
    topic, group = cluster.create_topic(), fresh()
    write(cluster, topic, b"a", b"b", b"c")
    with cluster.client(coordinator(cluster, group)) as client:
        assert client.commit(group, topic, 1) == 0
    described = run("consumer.group.ConsumerGroupCommand", "--describe --all-groups")
    assert re.search(rf"{group} +{topic} +0 +1 +3 +2 ", described)


def test_kafka_cluster_tool_unregisters_a_node_without_replicas(cluster, run):
    cluster.add(4)
    cluster.start(4)
    assert cluster[4].stop() == 0
    cluster.until(
        lambda: re.search(
            r"(?m)^4 .* fenced", run("ClusterTool", "--include-fenced-brokers", before="list-endpoints")
        )
    )
    run("ClusterTool", "--id 4", before="unregister")
    cluster.until(lambda: not cluster.quorum().observers)
    assert ("node:4", "success") in [
        (line["resource"], line["result"]) for line in changes(cluster, "remove")
    ]
