"""The cluster secret and the certificates of nodes, with real processes."""

from __future__ import annotations

import asyncio
import base64
import os
import socket
from dataclasses import replace
from pathlib import Path

import pytest
from confluent_kafka import Producer

from rivven.config.value_types import parse_address
from rivven.core.start_failures import ExitCode
from rivven.peers.certificates import node_name
from rivven.peers.secret import Secret
from tests.cluster.joining import secret_file
from tests.cluster.served import write
from tests.conformance.client import Client
from tests.conformance.wire import Closed
from tests.interop.logs import assert_logs
from tests.shipped import trail
from tests.shipped.broker import BrokerDidNotStart
from tests.shipped.client_certificates import ClientFiles
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.unit.peers.nodes import Authority, Cable

pytestmark = pytest.mark.cluster


def id_of(reference):
    return Secret(Path(reference.removeprefix("file:")).read_text()).id


def assert_refused(connection, node, reason):
    with pytest.raises((OSError, Closed)), Client(connection) as client:
        client.metadata()
    trail.wait_for(node, lambda event: event["result"] == "failure" and reason in str(event["reason"]))


@pytest.mark.slow_variants
@pytest.mark.parametrize(("secret", "reason"), [("hunter2", "too weak"), (None, "no such variable")])
def test_weak_or_missing_cluster_secret_ends_the_start_with_one_line(tmp_path, secret, reason):
    cluster = ShippedCluster(tmp_path, 1)
    del cluster.sections[1]["secret"]
    cluster.change(1)
    env = {name: value for name, value in os.environ.items() if not name.startswith("RIVVEN_")}
    if secret is not None:
        env["RIVVEN_CLUSTER_SECRET"] = secret
    for command in (["server", "--config"], ["config", "check"]):
        done = execute([RIVVEN, *command, cluster[1].config_path], env=env)
        assert done.returncode == ExitCode.CONFIG
        line, hint = done.stderr.splitlines()
        assert "cluster.secret" in line
        assert reason in line
        assert "rivven cluster secret" in hint
        assert "hunter2" not in done.stdout + done.stderr
    assert not (cluster[1].data / "peer.key").exists()


@pytest.mark.slow
async def test_only_the_cluster_secret_opens_the_peer_port_and_its_traffic_is_encrypted(tmp_path):
    cluster = ShippedCluster(tmp_path, 1)
    bind = cluster.sections[1]["listener"]["bind"]

    def run(address):
        cluster.change(1, listener={"bind": bind, "advertised": address})
        with cluster:
            node = cluster.add(2, join=[address], secret=secret_file(tmp_path / "other"))
            with pytest.raises(BrokerDidNotStart, match="another cluster secret"):
                node.start()
            trail.wait_for(cluster[1], lambda event: "another cluster secret" in str(event["reason"]))
            assert_logs(cluster[1], "the cluster listener refused 127.0.0.1")
            own_port = replace(cluster[1].connection(), bootstrap=bind, ca=None)
            assert_refused(own_port, cluster[1], "does not speak the protocol of nodes")
            cluster.change(2, secret=cluster.sections[1]["secret"])
            node.start()
            topic = cluster.create_topic(name="confidential-topic", replicas=[[1, 2]])
            write(cluster, topic, b"confidential" * 20_000)
            return cluster.metadata().cluster_id

    async with Cable(bind) as cable:
        cluster_id = await asyncio.to_thread(run, cable.address)
    assert len(cable.recorded) > 240_000, "the copy went through the cable"
    secret = cluster.secret_path.read_bytes()
    for text in (b"confidential", b"rivven", cluster_id.encode(), secret, base64.b64decode(secret)):
        assert text not in cable.recorded


@pytest.mark.slow
def test_cluster_secret_rotation_under_load_loses_no_record_and_moves_no_leader(tmp_path):
    with ShippedCluster(tmp_path, cluster={"session_timeout_secs": 20}) as cluster:
        old, new = cluster.sections[1]["secret"], secret_file(tmp_path / "next")
        topic = cluster.create_topic(3)
        for index in range(3):  # The producer repeats nothing, so each leader must have opened its log.
            with cluster.client(cluster.leader(topic, index)) as client:
                cluster.until(lambda index=index: not client.fetch(topic, 0, partition=index).error_code)
        before = cluster.partitions(topic)
        producer = Producer(cluster.connection().librdkafka(acks="all", retries=0))
        sent, errors = [], []

        def load_until(node_id, line):
            def logged():
                for _ in range(30):
                    index, value = len(sent) % 3, b"%1000d" % len(sent)
                    producer.produce(topic, value, partition=index, on_delivery=lambda e, _: errors.append(e))
                    sent.append(value)
                return line in cluster[node_id].logged()

            cluster.until(logged, line)

        for secret, accepted in ((old, new), (new, old), (new, None)):
            ids = " and also accepts ".join(id_of(each) for each in (secret, accepted) if each)
            for node_id in cluster.nodes:
                cluster.change(node_id, secret=secret, accepted_secret=accepted)
                load_until(node_id, f"this node uses {ids}\n")
            assert producer.flush(60) == 0
        assert errors == [None] * len(sent)
        assert cluster.partitions(topic) == before
        for index in range(3):
            with cluster.client(cluster.leader(topic, index)) as client:
                assert client.values(topic, partition=index) == sent[index::3]
        cluster[3].kill()
        cluster.change(3, secret=old)
        with pytest.raises(BrokerDidNotStart, match="another cluster secret"):
            cluster[3].start()
        cluster.change(3, secret=new)
        cluster[3].start()
        cluster.wait_whole()


@pytest.mark.slow
def test_node_and_client_certificates_from_one_ca_are_accepted_only_on_their_own_ports(tmp_path):
    authority, cluster = Authority(), ShippedCluster(tmp_path, 2, protocols=("sasl_ssl", "ssl"))
    alice, one = authority.issue(tmp_path, "alice", "client"), cluster[1]
    for node_id in cluster.nodes:
        cluster.change(node_id, tls=authority.issue(tmp_path, node_name(node_id)))
    own = {"cert_path": str(one.pki.certificate), "key_path": str(one.pki.key)}
    one.change(server={"tls": {**own, "ca_path": alice["ca_path"], "client_auth": "optional"}})

    def showing(tls):
        return one.connection("ssl").with_certificate(
            ClientFiles(Path(tls["cert_path"]), Path(tls["key_path"]))
        )

    with cluster:
        topic = cluster.create_topic(replicas=[[1, 2]])
        assert write(cluster, topic, b"on both nodes") == 0
        with Client(showing(alice)) as client:
            assert len(client.metadata().brokers) == 2
        assert_refused(showing(cluster.sections[2]["tls"]), one, "belongs to a cluster node")

        context = showing(alice).with_ca(alice["ca_path"]).ssl_context()
        plain = socket.create_connection(parse_address(cluster.sections[1]["listener"]["bind"]), 30)
        with context.wrap_socket(plain, server_hostname=node_name(1)) as sock:
            assert sock.recv(1) == b""
        trail.wait_for(one, lambda event: event["reason"] == "the peer's certificate names no node")

        tls = authority.issue(tmp_path, node_name(3))
        with pytest.raises(BrokerDidNotStart, match="same cluster secret"):
            cluster.add(3, tls=tls, secret=secret_file(tmp_path / "other")).start()
