"""A `bind` without a host serves IPv4 and IPv6, on the ports of Kafka's protocol and of HTTP."""

import json
import socket
import ssl

import confluent_kafka
import httpx
import pytest

from rivven.config.value_types import parse_bind
from rivven.http.base_listener import listening_socket
from rivven.server.listener import bind_sockets
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection
from tests.shipped.dev import has_ipv6_loopback


@pytest.mark.slow
@pytest.mark.skipif(not has_ipv6_loopback(), reason="this machine has no IPv6 loopback address")
def test_bind_without_a_host_serves_ipv4_and_ipv6(tmp_path):
    listener = {"name": "both", "bind": ":0", "advertised": "localhost:0", "protocol": "sasl_ssl"}
    admin_api = {"bind": ":0", "names": ["127.0.0.1", "::1"]}
    with ShippedBroker(tmp_path, extra={"listeners": [listener], "admin": admin_api}) as broker:
        kafka = broker.ready["listeners"]["both"].rpartition(":")[2]
        admin = broker.ready["admin"].rpartition(":")[2]
        context = ssl.create_default_context(cafile=broker.pki.ca)
        for host in "127.0.0.1", "[::1]":
            settings = Connection(f"{host}:{kafka}", broker.pki.ca, broker.admin).librdkafka()
            assert len(confluent_kafka.Producer(settings).list_topics(timeout=60).brokers) == 1
            with httpx.Client(verify=context, timeout=60, auth=("nobody", "a wrong password")) as http:
                answer = http.get(f"https://{host}:{admin}/v1/topics")
            assert answer.status_code == 401
    lines = (broker.data / "audit/audit.log").read_text().splitlines()
    refused = [event for event in map(json.loads, lines) if event.get("result") == "failure"]
    assert {event["client_ip"] for event in refused} == {"127.0.0.1", "::1"}


def test_bind_without_a_host_takes_ipv4_on_a_machine_without_ipv6(monkeypatch):
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    [kafka] = bind_sockets(":0")
    with kafka, listening_socket(parse_bind(":0")) as http:
        assert (kafka.family, http.family) == (socket.AF_INET, socket.AF_INET)
