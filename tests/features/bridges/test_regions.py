"""Nodes, buckets and tenants that lie outside their regions are refused, and each refusal is audited."""

from __future__ import annotations

import json
import shlex
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import yaml

from rivven.core.start_failures import ExitCode
from rivven_client.failures import ClientFailed
from tests.architecture.source import ROOT
from tests.cluster.processes import Machine
from tests.conformance.client import Client
from tests.dev.runbook import blocks
from tests.dev.transcript import assert_shown, parse_steps
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.ports import free_port
from tests.shipped.tenants import admin_of, rivven_as

pytestmark = pytest.mark.slow

PAGE = ROOT / "docs/operate/regions.md"
CENTRAL, WEST, FAR = "eu-central-1", "eu-west-1", "us-west-2"
PAPER = {
    "region": CENTRAL,
    "data_residency": {"allow_cross_region": False, "allowed_regions": [CENTRAL, WEST]},
}


def refused_start(node, code):
    before = len(node.logged())
    node.spawn()
    assert node.wait(60) == code, node.tail()
    return node.logged()[before:]


def refusals(node, resource):
    found = trail.wait_for(node, lambda e: (e["event_type"], e["resource"]) == ("residency", resource))
    assert {event["result"] for event in found} == {"denied"}
    return [event["reason"] for event in found]


def bucket_in(region, directory, port=None):
    """Without a port nothing listens there, so the node knows only what is declared."""
    secret = directory / "secret"
    secret.touch(0o600)
    secret.write_text("not a real key")
    remote = {"bucket": "rivven-test", "endpoint_url": f"http://127.0.0.1:{port or free_port()}"}
    remote |= {"access_key_id": f"file:{secret}", "secret_access_key": f"file:{secret}"}
    return {"remote": remote | ({"region": region} if region else {})}


def test_single_node_enforces_its_own_region_and_the_regions_of_its_tenants(tmp_path):
    with ShippedBroker(tmp_path, extra={"cluster": PAPER}) as broker, admin_of(broker) as admin:
        assert "peers" not in broker.ready
        with pytest.raises(ClientFailed, match=f"node 1 lies in {CENTRAL}, but the data of tenant acme"):
            admin.create_tenant("acme", regions=[FAR])
        assert FAR in refusals(broker, "tenant:acme")[0]
        assert rivven_as(broker, None, "tenant", "create", "acme", "--region", CENTRAL).returncode == 0
        assert admin.tenant("acme")["regions"] == [CENTRAL]
        assert "may only be in" in rivven_as(broker, None, "tenant", "alter", "acme", "--region", WEST).stderr
        broker.stop()

        broker.change(cluster={"region": WEST})
        assert f"node 1 lies in {WEST}, but the cluster lies in {CENTRAL}" in refused_start(
            broker, ExitCode.CONFIG
        )
        broker.change(cluster={"region": WEST, "former_region": CENTRAL})
        assert "the data of tenant acme" in refused_start(broker, ExitCode.CONFIG)
        assert len(refusals(broker, "node:1")) == 2

        broker.change(cluster=PAPER, storage=bucket_in(WEST, tmp_path))
        assert f"the bucket of node 1 lies in {WEST}" in refused_start(broker, ExitCode.CONFIG)
        assert refusals(broker, "bucket")


@pytest.mark.nightly
def test_node_region_can_be_corrected_and_bucket_must_be_in_a_permitted_region(tmp_path):
    with ShippedBroker(tmp_path, extra={"cluster": {"region": "eu-centrl-1"}}) as broker:
        broker.change(cluster=PAPER | {"former_region": "eu-centrl-1"})
        broker.restart()
        broker.stop()
        broker.change(cluster=None)
        assert "has no cluster.region" in refused_start(broker, ExitCode.CONFIG)
        for region, said in ((None, "lies in no known region"), (WEST, f"lies in {WEST}")):
            broker.change(cluster=PAPER, storage=bucket_in(region, tmp_path))
            assert f"the bucket {said}, but the data of this cluster" in refused_start(
                broker, ExitCode.CONFIG
            )

        broker.change(
            cluster=PAPER | {"data_residency": PAPER["data_residency"] | {"allow_cross_region": True}}
        )
        broker.start()
        file = tmp_path / "acme.yaml"
        tenant = {"apiVersion": "felix.io/v1", "kind": "Tenant", "metadata": {"name": "acme"}}
        file.write_text(yaml.safe_dump(tenant | {"spec": {"regions": [CENTRAL]}}))
        done = rivven_as(broker, None, "apply", "-f", file)
        assert f"the bucket of node 1 lies in {WEST}" in done.stdout + done.stderr
        file.write_text(yaml.safe_dump(tenant | {"spec": {"regions": [WEST, CENTRAL]}}))
        assert rivven_as(broker, None, "apply", "-f", file).returncode == 0
        [exported] = yaml.safe_load(rivven_as(broker, None, "export").stdout)["tenants"]
        assert exported["regions"] == [CENTRAL, WEST]
        done = rivven_as(broker, None, "tenant", "alter", "acme", "--any-region", "-o", "json")
        assert json.loads(done.stdout)["regions"] == []


@pytest.mark.cluster
def test_cluster_gains_a_region_node_by_node_and_refuses_a_node_from_another_region(tmp_path):
    with ShippedCluster(tmp_path, 2) as cluster:
        cluster.change(2, region=CENTRAL)
        cluster[2].restart()
        with (
            admin_of(cluster[2]) as admin,
            pytest.raises(ClientFailed, match="node 1 lies in no known region"),
        ):
            admin.create_tenant("acme", regions=[CENTRAL])
        said = refused_start(cluster.add(3, region=FAR), ExitCode.CLUSTER)
        assert f"node 3 lies in {FAR}, but the cluster lies in {CENTRAL}" in said
        assert [node.node_id for node in cluster.metadata().brokers] == [1, 2]
        assert [(cluster[key].data / "quorum.journal").exists() for key in (2, 3)] == [True, False]
        cluster.until(
            lambda: any(e["resource"] == "node:3" for n in (1, 2) for e in trail.events(cluster[n]))
        )
        cluster[1].stop()
        cluster.change(1, region=FAR)
        assert f"the cluster lies in {CENTRAL}" in refused_start(cluster[1], ExitCode.CLUSTER)
        cluster.change(1, region=CENTRAL)
        cluster[1].start()
        with admin_of(cluster[1]) as admin:
            assert admin.create_tenant("acme", regions=[CENTRAL])["tenant"]["regions"] == [CENTRAL]


@pytest.mark.cluster
@pytest.mark.nightly
def test_all_broker_processes_of_one_machine_share_the_configured_region(tmp_path):
    machine = Machine(broker := ShippedBroker(tmp_path, extra={"cluster": PAPER}), count=2)
    with machine.broker, admin_of(broker) as admin:
        with Client(broker.connection()) as client:
            broker.until(lambda: len(client.metadata().brokers) == 2)
        assert admin.create_tenant("acme", regions=[CENTRAL])["tenant"]["regions"] == [CENTRAL]


@pytest.mark.nightly
def test_documented_region_commands_correct_a_region_and_restrict_bridge_consents(tmp_path):
    mistyped = ShippedBroker(tmp_path, extra={"cluster": {"region": "eu-centrl-1"}})
    with mistyped as broker:
        for heading in ("Set or correct a region", "Name the region"):
            broker.change(**yaml.safe_load(blocks(PAGE, heading)[0][1]))
            broker.restart()
        for step in parse_steps(blocks(PAGE, "The regions of a tenant")[0][1]):
            done = rivven_as(broker, None, *shlex.split(step.command)[1:])
            assert done.returncode == 0, done.stderr
            if step.shown:
                assert_shown(step.shown, done.stdout + done.stderr)
        assert CENTRAL in done.stdout and WEST not in done.stdout
        with admin_of(broker) as admin:
            assert admin.allow_bridge("near", topics=["*"])["region"] == CENTRAL
            with pytest.raises(ClientFailed, match=f"may only be in {CENTRAL}$"):
                admin.allow_bridge("west", topics=["*"], region=WEST)


def test_nothing_is_uploaded_to_a_bucket_that_reports_a_different_region(tmp_path):
    written = []

    class Elsewhere(BaseHTTPRequestHandler):
        def do_GET(self):
            found = "location" in self.path
            body = f"<LocationConstraint>{FAR}</LocationConstraint>".encode() if found else b""
            self.send_response(200 if found else 404)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def do_PUT(self):
            written.append(self.path)
            self.send_error(500)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Elsewhere) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        storage = bucket_in(CENTRAL, tmp_path, server.server_port)
        try:
            with ShippedBroker(tmp_path, extra={"cluster": PAPER, "storage": storage}) as broker:
                broker.until(lambda: broker.metric('rivven_remote_faults{reason="wrong_region"'))
                assert f"the bucket says that it lies in {FAR}" in refusals(broker, "bucket")[0]
        finally:
            server.shutdown()
    assert not written
