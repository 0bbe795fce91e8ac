"""Nodes that differ from the others in their version, their clock, or the cluster that their data is from."""

from __future__ import annotations

import subprocess

import pytest

from rivven.core.failures import ExitCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.architecture.source import ROOT
from tests.cluster.workload import Workload, roles, three_racks
from tests.conformance.transactional import Transactional, committed_values
from tests.shipped.broker import FOR_EARLIER_COMMITS
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(480)]

LAST_OF_LEVEL_1 = "a1b1fa5"

# A later version is this one with other numbers.
LATER_VERSION = """
import rivven
rivven.__version__ = "99.0.0"
from rivven.cluster.metadata import nodes
nodes.LEVELS = (1, 4)
from rivven.peers import login
login.VERSIONS = ({oldest}, 2)
"""

# The time of day is ahead by as many seconds as the file `ahead` says.
WRONG_CLOCK = """
import time
from pathlib import Path
true_ns = time.time_ns
time.time_ns = lambda: true_ns() + int(Path("ahead").read_text() or 0) * 10**9
time.time = lambda: time.time_ns() / 1e9
"""


def refusal(node):
    """What a node says when the cluster does not take it."""
    before = len(node.logged())
    node.spawn()
    assert node.wait(60) == ExitCode.CLUSTER, node.tail()
    return node.logged()[before:]


def raise_level(cluster, level=4):
    update = m.UpdateFeaturesRequest.FeatureUpdateKey(
        feature="rivven.cluster.version", max_version_level=level
    )
    with cluster.client() as client:
        answer = client.call(ApiKey.UPDATE_FEATURES, 2, m.UpdateFeaturesRequest(feature_updates=[update]))
    return answer.error_message if answer.error_code else "raised"


def test_a_rolling_upgrade_under_load(tmp_path, java):
    with three_racks(tmp_path) as cluster, Workload(cluster, java) as load:
        for node in cluster.nodes:
            cluster.until(lambda: "not all nodes know level 4" in raise_level(cluster), "a refusal")
            load.burst()
            cluster.patch(node, LATER_VERSION.format(oldest=1))
            cluster[node].restart()
            load.prefer_leaders()  # Each version leads, and each follows the other.
            load.wait_for_producers()
            load.check()
        load.burst()
        cluster.until(lambda: raise_level(cluster) == "raised", "level 4")
        assert cluster[3].stop() == 0
        later, cluster[3].program = cluster[3].program, RIVVEN
        assert "the cluster is at level 4" in refusal(cluster[3])
        cluster[3].program = later
        cluster.start()
        load.check()


@pytest.mark.nightly
def test_an_encrypted_cluster_of_an_earlier_commit_is_upgraded_under_load(tmp_path):
    earlier = tmp_path / "earlier"
    archive = subprocess.run(
        ["git", "archive", "--prefix=earlier/", LAST_OF_LEVEL_1], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip("this checkout lacks the history")
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive.stdout, check=True)
    cluster = three_racks(tmp_path, settings=FOR_EARLIER_COMMITS, storage={"encryption": {"enabled": True}})
    for node in cluster.nodes:
        cluster.patch(node, f"import os, sys\nsys.path[0] = os.environ['PYTHONPATH'] = {str(earlier)!r}")
    with cluster, Workload(cluster) as load:
        for node in cluster.nodes:
            cluster.until(lambda: "not all nodes know level 2" in raise_level(cluster, 2), "a refusal")
            load.burst()
            cluster[node].program = RIVVEN
            cluster[node].restart()
            load.prefer_leaders()
            load.wait_for_producers()
            load.check()
        cluster.until(lambda: raise_level(cluster, 2) == "raised", "level 2")
        topic = cluster.create_topic(replicas=[[1, 2, 3]])
        with (
            cluster.client(1) as leader,
            cluster.client(Transactional(leader, "first").coordinator()) as client,
        ):
            producer = Transactional(client, "first")
            assert producer.init() == producer.send(topic, b"new", leader) == producer.end() == 0
            cluster.until(lambda: committed_values(leader, topic) == [b"new"])


@pytest.mark.nightly
def test_a_version_without_a_common_protocol_is_refused(tmp_path):
    with ShippedCluster(tmp_path, 1) as cluster:
        cluster.add(2)
        cluster.patch(2, LATER_VERSION.format(oldest=2))
        assert "node 2 speaks protocol versions 2 to 2" in refusal(cluster[2])


@pytest.mark.nightly
@pytest.mark.parametrize("seconds", [1800, -1800])
def test_a_clock_that_jumps_loses_nothing_and_is_refused_at_the_next_start(tmp_path, seconds):
    cluster = three_racks(tmp_path)
    for node_id, node in cluster.nodes.items():
        (node.directory / "ahead").touch()
        cluster.patch(node_id, WRONG_CLOCK)
    with cluster, Workload(cluster) as load:
        node = cluster[roles(cluster)[0]]
        load.burst()
        (node.directory / "ahead").write_text(str(seconds))
        load.wait_for_producers()
        assert node.stop() == 0
        assert "the clock of node" in refusal(node)
        load.wait_for_producers()
        (node.directory / "ahead").write_text(str(seconds // 15))  # Two minutes are tolerated.
        node.start()
        load.prefer_leaders()
        load.check()


def test_a_directory_of_another_cluster_is_refused_and_keeps_its_records(tmp_path):
    ours = ShippedCluster(tmp_path / "ours", 2)
    theirs = ShippedCluster(tmp_path / "theirs", 2, extra={"node": {}})  # This runs `init` for a new id.
    theirs.secret_path.write_bytes(ours.secret_path.read_bytes())
    with theirs:
        topic = theirs.create_topic(replicas=[[2]])
        with theirs.client(theirs.leader(topic)) as client:
            theirs.until(lambda: not client.fetch(topic, 0).error_code)
            client.produced(topic, b"theirs")
        assert theirs[2].stop() == 0
    with ours:
        assert ours[2].stop() == 0
        ours[2].change(data_dir=str(theirs[2].data))
        ours[2].spawn()  # It waits for its own cluster, which may only be down, and serves nobody.
        ours.until(lambda: all("belongs to another cluster" in ours[node].logged() for node in (1, 2)))
        assert [broker.node_id for broker in ours.metadata(1).brokers] == [1]
        ours[2].kill()
        for node in (1, 2):  # It gives up when there are strangers at all addresses that it knows.
            ours.change(node, **theirs.sections[node])
        ours[1].restart()
        assert "belongs to another cluster" in refusal(ours[2])
        assert not ours.partitions(topic)
    with theirs, theirs.client(theirs.leader(topic)) as client:
        theirs.until(lambda: client.fetch(topic, 0).records)
        assert client.values(topic) == [b"theirs"]
