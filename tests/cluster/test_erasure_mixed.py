"""Erasure and `audit report` where an earlier release and this version meet: as nodes, and as commands."""

from __future__ import annotations

import json

import pytest

from tests.conformance.client import Client
from tests.golden.released.sites import initialise
from tests.shipped.broker import ADMIN, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.connection import Account
from tests.shipped.earlier import FIFTH_RELEASE, program_of
from tests.shipped.on_disk import holding
from tests.shipped.tenants import admin_of, api_of

pytestmark = [pytest.mark.slow, pytest.mark.nightly, pytest.mark.timeout(480)]

NO_WAIT = {"erasure.wait.ms": 0}
ANN = "ann-the-customer"
OTHERS = [b'{"customerId": "bob"}', b'{"customer_id": "eve"}']
"""The first has the field under another name, which gives the search a doubt."""
RELEASED_LEVEL = 9


def found_with(released, nodes):
    """Lets the release initialise the directories, so that a cluster is at its level."""
    execute(["rm", "-rf", *nodes[0].directory.glob("broker-data*")], check=True)
    admin = Account(ADMIN, initialise(nodes[0], released))
    for node in nodes:
        node.program = released
        node.admin = admin


def typed(program, node, *words):
    settings = node.connection().librdkafka_file(node.directory / "command.properties")
    where = ["--command-config", settings, "--admin-url", node.admin_url(), "--timeout", "60"]
    done = execute([program, *where, *words], timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def allow_erasure(node):
    with admin_of(node) as admin:
        admin.create_role("erasers", {"topic:*": ["erase"]})
        admin.grant("erasers", f"user:{ADMIN}")
        admin.allow_bridge("west", topics=["*"])


def erase_ann(program, node, topic, leader):
    """Fills the topic, orders the erasure through `node`, and returns the id of the complete order."""
    with Client(leader.connection()) as client:
        client.produced(topic, OTHERS[0], json.dumps({"customer_id": ANN}).encode(), OTHERS[1])
        planned = typed(program, node, "erase", topic, "--field", f"customer_id={ANN}", "--yes", "-o", "json")
        [order] = json.loads(planned)["orders"]
        assert "complete" in typed(program, node, "erase", "describe", order["id"], "--wait")
        assert client.values(topic) == OTHERS
    return order["id"]


def verified(program, node, order):
    """What that version of the command prints about the certificate that the node issues."""
    certificate, key = node.directory / "erased.json", node.directory / "erasure.pub"
    node.until(lambda: api_of(node).get(f"/v1/erasures/{order}")["state"] == "complete")
    certificate.write_text(typed(program, node, "erase", "certificate", order, "-"))
    key.write_text(typed(program, node, "erase", "export-public-key"))
    return typed(program, node, "erase", "verify", certificate, "--public-key", key)


def assert_admits_doubt(printed):
    assert "a doubt of the search" in printed and ANN not in printed


@pytest.mark.cluster
@pytest.mark.parametrize("upgraded", ["the controller", "another node"])
def test_mixed_cluster_erases_keeps_the_doubts_on_every_node_and_reports_access(tmp_path, upgraded):
    cluster, released = ShippedCluster(tmp_path, 3, settings=NO_WAIT), program_of(FIFTH_RELEASE, tmp_path)
    nodes = list(cluster.nodes.values())
    found_with(released, nodes)
    with cluster:
        controller = cluster.quorum().leader_id
        others = [node for node_id, node in cluster.nodes.items() if node_id != controller]
        # Restarting the controller moves its role, so in the first case the other two are upgraded.
        for node in others if upgraded == "the controller" else others[:1]:
            node.program = RIVVEN
            node.restart()
            cluster.wait_whole()
        new, old = others[0], cluster[controller]
        while upgraded == "the controller" and cluster.quorum().leader_id == controller:
            old.restart()
            cluster.wait_whole()
        assert api_of(new).get("/v1/cluster")["level"] == RELEASED_LEVEL
        allow_erasure(new)

        for node in new, old:
            topic = cluster.create_topic(erasure_enable="true")
            order = erase_ann(RIVVEN, node, topic, cluster[cluster.leader(topic)])
            for program, issuer in (RIVVEN, old), (released, new):
                printed = verified(program, issuer, order)
                assert_admits_doubt(printed)
                assert program == released or "field customer_id" in printed
                assert node is old or f"to be searched again: the mirror of {topic}" in printed
        topic = cluster.create_topic(erasure_enable="true")
        order = erase_ann(released, new, topic, cluster[cluster.leader(topic)])
        assert "does not say what was searched" in verified(RIVVEN, new, order)
        assert [file for node in nodes for file in holding(node.directory, ANN.encode())] == []

        for program, node in (RIVVEN, old), (RIVVEN, new), (released, new):
            report = json.loads(typed(program, node, "audit", "report", "--json"))
            assert (report["verdict"], len(report["trails"])) == ("intact", 3)
            [row] = [each for each in report["topics"] if each["topic"] == topic]
            assert row["wrote"] and row["read"]
            assert {each["state"] for each in report["grants"] if each["name"] == "role:erasers"} == {"used"}


def test_single_node_keeps_the_doubts_of_an_order_when_it_goes_back_and_is_upgraded_again(tmp_path):
    node, released = ShippedBroker(tmp_path / "node", settings=NO_WAIT), program_of(FIFTH_RELEASE, tmp_path)
    found_with(released, [node])
    node.program = RIVVEN
    with node.unharmed():
        allow_erasure(node)
        with Client(node.connection()) as client:
            topic = client.create_topic(erasure_enable="true")
        order = erase_ann(RIVVEN, node, topic, node)
        before = verified(RIVVEN, node, order)
        node.program = released
        node.restart()
        assert_admits_doubt(verified(released, node, order))
        node.program = RIVVEN
        node.restart()
        assert verified(RIVVEN, node, order) == before
