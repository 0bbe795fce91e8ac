"""The audit trails of several nodes."""

import json
import shutil

import pytest

from rivven.config.audit import AUDIT_TOPIC
from tests.conformance.client import Client, read_all
from tests.conformance.keys_commands import KeysCommand
from tests.golden.released.sites import initialise
from tests.shipped import trail
from tests.shipped.broker import ADMIN, RIVVEN
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.earlier import FIFTH_RELEASE, program_of
from tests.shipped.tenants import api_of, rivven_as

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

REQUIRED_TOPIC = {"audit": {"output": [{"type": "file"}, {"type": "topic", "required": True}]}}


def in_topic(cluster, key):
    found = []
    with cluster.client(cluster.leader(AUDIT_TOPIC)) as client:
        while records := read_all(client.fetch(AUDIT_TOPIC, len(found)).records):
            found += records
    return {record.value for record in found if record.key == b"%d" % key}


def assert_delivered(cluster, *keys):
    for key in keys:
        lines = set(trail.log_of(cluster[key]).read_bytes().split(b"\n")[:-1])
        cluster.until(lambda key=key, lines=lines: lines <= in_topic(cluster, key), f"the lines of {key}")


def actions(node):
    return [event["action"] for event in trail.events(node)]


def test_every_nodes_audit_lines_reach_a_required_topic_through_a_failover(tmp_path):
    with ShippedCluster(tmp_path, extra=REQUIRED_TOPIC) as cluster:
        assert_delivered(cluster, 1, 2, 3)
        leader = cluster.leader(AUDIT_TOPIC)
        cluster[leader].kill()
        survivors = cluster.running
        assert_delivered(cluster, *survivors)
        cluster.create_topic()
        cluster.start()
        cluster.wait_whole()
        assert cluster[survivors[0]].stop() == 0
        assert_delivered(cluster, *survivors)
        assert "stop" in actions(cluster[survivors[0]])


@pytest.mark.nightly
def test_audit_lines_missing_from_the_audit_topic_are_reported_after_a_full_cluster_restart(tmp_path):
    with ShippedCluster(tmp_path, extra=REQUIRED_TOPIC) as cluster:
        assert_delivered(cluster, 3)
        assert [node.stop() for node in cluster.nodes.values()] == [0, 0, 0]
        cluster.start()
        cluster.wait_whole()
        cluster.until(lambda: "sink_gap" in actions(cluster[3]))
        cluster.create_topic()


def test_shortened_audit_trail_is_reported_unless_its_node_was_replaced(tmp_path):
    with ShippedCluster(tmp_path, 2) as cluster:
        cluster[1].restart()
        cluster.wait_whole()
        cluster[2].stop()
        assert "truncated" not in actions(cluster[1]) + actions(cluster[2])
        shutil.rmtree(cluster[2].data / "audit")
        cluster.start()
        cluster[2].stop()
        assert "truncated" in actions(cluster[2])
        assert KeysCommand(cluster[1]).run("cluster", "replace", 2, "--yes").returncode == 0
        cluster.add(2).start().stop()
        assert "truncated" not in actions(cluster[2])


@pytest.mark.nightly
def test_upgraded_cluster_compresses_audit_logs_at_its_old_cluster_level_and_sets_no_size_limit(tmp_path):
    cluster = ShippedCluster(
        tmp_path, 2, extra={"audit": {"allowed": "each", "rotation": {"max_bytes": 65_536}}}
    )
    nodes, released = list(cluster.nodes.values()), program_of(FIFTH_RELEASE, tmp_path)
    for directory in nodes[0].directory.glob("broker-data*"):
        shutil.rmtree(directory)
    admin = Account(ADMIN, initialise(nodes[0], released))
    for node in nodes:
        node.admin, node.program = admin, released

    def suffixes_after_load(node):
        with Client(node.connection()) as client:
            for _ in range(150):
                client.fetch("nowhere", 0)
        return {path.suffix for path in node.data.glob("audit/audit.log.0*")}

    with cluster:
        for node in nodes:
            node.end()
            node.program = RIVVEN
        cluster.start()
        cluster.wait_whole()
        for node in nodes:
            node.until(lambda node=node: ".gz" in suffixes_after_load(node))
            assert api_of(node).get("/v1/audit/head")["space"]["bound_bytes"] is None
        words = "audit", "search", "--remote", "--since", "1h", "--action", "start", "-o", "json"
        starts = rivven_as(nodes[0], None, *words, check=True).stdout.splitlines()
        assert sorted(json.loads(line)["node"] for line in starts) == [1, 1, 2, 2]
