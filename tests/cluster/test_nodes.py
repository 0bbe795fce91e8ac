"""Nodes that come and go, and the metadata that they share."""

import json
import shutil
import signal
import time
from contextlib import suppress

import pytest

from rivven.errors import ErrorCode
from rivven.types import Operation, ResourceType
from tests.cluster.served import write
from tests.conformance.client import batch, fresh
from tests.conformance.wire import Closed, Refused
from tests.interop.logs import assert_logs
from tests.shipped.broker import BrokerDidNotStart
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.medium, pytest.mark.cluster]


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with ShippedCluster(tmp_path_factory.mktemp("nodes")) as cluster:
        yield cluster


def counter(cluster, node_id, at):
    """The counter of one node as the member file of another has it."""
    content = (cluster[at].data / "member").read_bytes()
    state = json.loads(content[content.index(b'{"member"') : -4])
    if node_id == at:
        return state["counter"]
    return max(
        (seen[1] for member, seen in state["seen"].items() if int(member) % 2**32 == node_id), default=0
    )


def values(cluster, topic, count):
    def read():
        with cluster.client(cluster.leader(topic)) as client:
            return client.fetch(topic, 0).high_watermark >= count and client.values(topic)

    return cluster.until(read, "the records")


def committed(client, topic):
    with suppress(IndexError):  # A node that is not the coordinator names no topics.
        return client.committed("readers", topic).committed_offset


def test_every_node_accepts_a_metadata_change_and_has_applied_it_when_it_answers(cluster):
    producer_ids = set()
    for node_id in cluster.running:
        with cluster.client(node_id) as client:
            topic, account = client.create_topic(), client.create_user()
            client.allow(account.user, Operation.DESCRIBE, ResourceType.TOPIC, topic)
            producer_ids.add(client.producer_id())
        with cluster.client(node_id, account) as client:
            assert client.describe_topic(topic).error_code == 0
        for other in cluster.running:
            with cluster.client(other) as client:
                assert client.try_create_topic(topic).error_code == ErrorCode.TOPIC_ALREADY_EXISTS
            with cluster.client(other, account) as client:
                assert client.describe_topic(topic).error_code == 0
    assert len(producer_ids) == 3
    trails = [node.data / "audit/audit.log" for node in cluster.nodes.values()]
    cluster.until(lambda: any("command:CreateAcls" in trail.read_text() for trail in trails))


def test_stopping_node_hands_over_its_leadership_before_it_exits(cluster):
    node_id = cluster.quorum().leader_id
    others = [other for other in cluster.running if other != node_id]
    topic = cluster.create_topic(replicas=[[node_id, *others]])
    write(cluster, topic, b"kept")
    assert cluster[node_id].stop() == 0
    assert values(cluster, topic, 1) == [b"kept"]
    assert not any(f"fencing node {node_id}: its process" in cluster[other].logged() for other in others)


def test_node_restored_from_a_backup_is_refused_even_after_the_other_nodes_restart(cluster):
    node, topic = cluster[3], cluster.create_topic(replicas=[[3, 1, 2]])
    backup, current = node.directory / "backup", node.directory / "current"
    node.kill()
    shutil.copytree(node.data, backup)
    before = counter(cluster, 3, at=3)
    node.start()
    cluster.until(lambda: min(counter(cluster, 3, at) for at in (1, 2)) > before)
    write(cluster, topic, b"after the backup")
    node.kill()
    node.data.rename(current)
    backup.rename(node.data)
    for others in ((), (1, 2)):
        for other in others:
            cluster[other].kill()
        with pytest.raises(BrokerDidNotStart, match="exit code 17"):
            node.start()
        assert "rivven cluster replace 3" in node.tail(200)
    shutil.rmtree(node.data)
    current.rename(node.data)
    cluster.start()
    assert values(cluster, topic, 1) == [b"after the backup"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "said"), [("nothing", "a member already"), ("copy", "is outdated"), ("single", "single node")]
)
def test_second_node_with_a_duplicate_id_is_refused_and_the_first_keeps_running(cluster, content, said):
    first, section = cluster[2], cluster.sections[2]
    second = cluster.add(2)
    cluster.nodes[2], cluster.sections[2] = first, section
    if content == "copy":
        first.kill()
        shutil.copytree(first.data, second.data)
        before = counter(cluster, 2, at=2)
        first.start()
        cluster.until(lambda: counter(cluster, 2, at=1) > before)
    elif content == "single":
        second.init()
    with pytest.raises(BrokerDidNotStart, match=f"(?s)exit code 17.*{said}"):
        second.start()
    cluster.wait_whole()
    assert cluster.running == [1, 2, 3]


@pytest.mark.slow
def test_cluster_member_refuses_to_start_standalone_or_with_other_topic_defaults(cluster):
    node = cluster[2]
    node.stop()
    node.change(cluster=None)
    with pytest.raises(BrokerDidNotStart, match=r"(?s)exit code 17.*belongs to a node of a cluster"):
        node.start()
    cluster.change(2)
    node.change(broker={"log.retention.ms": 5})
    with pytest.raises(BrokerDidNotStart, match=r"(?s)exit code 17.*log.retention.ms is 5 on node 2"):
        node.start()
    node.change(broker={})


@pytest.mark.slow
def test_a_single_node_grows_into_a_cluster_without_moving_its_data(tmp_path):
    cluster = ShippedCluster(tmp_path)
    cluster[1].change(cluster=None)
    with cluster[1], cluster.client(1) as client:
        topic, account = client.create_topic(), client.create_user()
        client.produced(topic, b"before")
        cluster.until(lambda: client.commit("readers", topic, 1) == 0)
        [segment] = cluster[1].data.glob(f"partitions/{client.topic_id(topic)}-0/*.log")
        inode, cluster_id = segment.stat().st_ino, cluster[1].ready["cluster_id"]
        cluster[1].kill()
    cluster.change(1)
    with cluster:
        write(cluster, topic, b"after")
        assert values(cluster, topic, 2) == [b"before", b"after"]
        assert (segment.stat().st_ino, cluster[3].ready["cluster_id"]) == (inode, cluster_id)
        cluster[1].kill()
        cluster.client(3, account).close()
        with cluster.client(2) as second, cluster.client(3) as third:
            cluster.until(lambda: 1 in [committed(client, topic) for client in (second, third)])


@pytest.mark.slow
def test_metadata_snapshot_removes_topics_deleted_while_a_node_was_down(tmp_path):
    cluster = ShippedCluster(tmp_path, 2)
    cluster.patch(1, "from rivven.machine import local_journal\nlocal_journal.COMPACTION_BYTES_MIN = 1")
    with cluster, cluster.client(1) as client:
        account = client.create_user()
        client.allow(account.user, Operation.DESCRIBE, ResourceType.TOPIC, "*")
        topic, journal = cluster.create_topic(replicas=[[2]]), cluster[1].data / "quorum.journal"
        directory = cluster[2].data / f"partitions/{client.topic_id(topic)}-0"
        cluster.until(directory.exists)
        with cluster.client(2, account) as user:
            assert user.describe_topic(topic).error_code == 0
            cluster[2].signal(signal.SIGSTOP)
            cluster.until(lambda: len(client.metadata().brokers) == 1)
            client.revoke_all(account.user)
            assert client.delete_topic(topic) == 0
            later = client.create_topic()
            cluster.until(lambda: client.create_user() and topic.encode() not in journal.read_bytes())
            time.sleep(5)  # Entries that wait for a connection are dropped when the attempt fails.
            cluster[2].signal(signal.SIGCONT)
            cluster.until(lambda: cluster.partitions(later, 2) and not directory.exists())
            assert user.describe_topic(later).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        assert_logs(cluster[2], "a snapshot has replaced")
        cluster.wait_whole()


@pytest.mark.nightly
def test_without_a_quorum_metadata_changes_fail_and_each_node_serves_or_stops_as_configured(tmp_path):
    cluster = ShippedCluster(tmp_path, 5)
    cluster.change(5, isolated="stop")
    later = {node_id: cluster.nodes.pop(node_id) for node_id in (4, 5)}
    with cluster:
        cluster.nodes |= later
        cluster.start()
        topic, name = cluster.create_topic(replicas=[[4]]), fresh()
        with cluster.client(cluster.leader(topic)) as serving, cluster.client(5) as stopping:
            cluster.until(lambda: serving.list_offset(topic, -1).error_code == 0)
            for voter in (1, 2, 3):
                cluster[voter].kill()
            assert stopping.is_closed(30)
            with pytest.raises((Closed, Refused)), cluster.client(5) as again:
                again.metadata()
            assert serving.try_create_topic(name).error_code in (
                ErrorCode.NOT_CONTROLLER,
                ErrorCode.REQUEST_TIMED_OUT,
            )
            assert serving.produce(topic, batch(b"goes on")).error_code == 0
        cluster.start()
        cluster.until(lambda: "reaches the voters again" in cluster[5].logged())
        cluster.wait_whole()
        assert not cluster.partitions(name)


@pytest.mark.nightly
def test_learner_replaces_a_long_absent_voter_which_regains_its_leaderships_on_return(tmp_path):
    cluster = ShippedCluster(tmp_path, 4)
    for node_id in cluster.nodes:
        cluster.patch(
            node_id,
            "from rivven.cluster.membership import supervisor as s\n"
            "s.VOTER_GONE_SECONDS = s.PREFERRED_SECONDS = 2",
        )
    with cluster:
        gone = cluster.voters()[-1]
        others = sorted(cluster.nodes.keys() - {gone})
        topic = cluster.create_topic(replicas=[[gone, *others[:2]]])
        cluster[gone].kill()
        cluster.until(lambda: cluster.voters() == others)
        assert cluster.leader(topic) != gone
        cluster.start()
        cluster.until(lambda: cluster.leader(topic) == gone)


def test_cluster_start_without_the_raft_engine_says_what_to_install(tmp_path):
    cluster = ShippedCluster(tmp_path, 1)
    cluster.patch(1, "import sys\nsys.modules['rivven_raft'] = None")
    with pytest.raises(
        BrokerDidNotStart, match="exit code 3: rivven: cluster: needs the package rivven-raft"
    ):
        cluster.start()
