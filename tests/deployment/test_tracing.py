"""Spans of the shipped broker, as a collector receives them."""

from __future__ import annotations

import os
import socket
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import yaml
from confluent_kafka import Consumer, Producer, TopicPartition
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from rivven.app.tracing import Tracing
from rivven.config.models import Config
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, fetch_request, read_all
from tests.deployment.sites import section
from tests.deployment.spans import attributes
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN, execute

TRACE, SPAN = "1f" * 16, "2e" * 8
SETTINGS = {"auto.create.topics.enable": True}


class Collector(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
            self.server.spans += [span for scope in resource.scope_spans for span in scope.spans]
        self.send_response(200)
        self.end_headers()


@pytest.fixture
def collector():
    with HTTPServer(("127.0.0.1", 0), Collector) as server:
        server.spans = []
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.shutdown()


def traced(directory, port, ratio=1):
    tracing = yaml.safe_load(section("Traces", "monitoring.md")[0].replace(":4318", f":{port}"))["tracing"]
    tracing["sample_ratio"] = ratio
    return ShippedBroker(directory, settings=SETTINGS, extra={"tracing": tracing})


def produce(broker, value, **settings):
    producer, errors = Producer(broker.connection().librdkafka(client_id="till", **settings)), []
    headers = {"traceparent": f"00-{TRACE}-{SPAN}-01"}
    producer.produce("orders", value, headers=headers, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0
    return errors[0]


@pytest.mark.medium
def test_produce_and_fetch_spans_link_to_the_trace_context_in_the_record_headers(tmp_path, collector):
    with traced(tmp_path, collector.server_port) as broker:
        assert produce(broker, b"private") is None
        consumer = Consumer(broker.connection().librdkafka(client_id="till", group_id="readers"))
        consumer.assign([TopicPartition("orders", 0, 0)])
        assert consumer.poll(60).value() == b"private"
        consumer.close()
        assert produce(broker, bytes(2 << 20), message_max_bytes=4 << 20) is not None
    written, read, refused = collector.spans
    assert [span.name for span in collector.spans] == ["produce", "fetch", "produce"]
    for span in (written, read):
        found = attributes(span)
        assert found["messaging.destination.name"] == "orders" and found["messaging.client.id"] == "till"
        assert found["rivven.principal"] == "User:admin"
        assert found["rivven.bytes"] == attributes(written)["rivven.bytes"] > 0
        assert [(link.trace_id.hex(), link.span_id.hex()) for link in span.links] == [(TRACE, SPAN)]
        assert span.start_time_unix_nano < span.end_time_unix_nano and not span.status.code
        assert b"private" not in span.SerializeToString()
    assert attributes(refused)["error.type"] == "MESSAGE_TOO_LARGE"
    assert refused.status.code == refused.status.STATUS_CODE_ERROR


@pytest.mark.slow
def test_large_fetch_response_sent_by_sendfile_is_traced(tmp_path, collector):
    value = bytes(900_000)
    with traced(tmp_path, collector.server_port) as broker:
        for _ in range(3):
            # The value comes before the headers, so a small record must carry the trace.
            producer = Producer(broker.connection().librdkafka(linger_ms=60_000))
            producer.produce("orders", b"", partition=0, headers={"traceparent": f"00-{TRACE}-{SPAN}-01"})
            producer.produce("orders", value, partition=0)
            assert producer.flush(60) == 0
        with Client(broker.connection()) as client:
            entry = client.call(ApiKey.FETCH, 12, fetch_request("orders", 0)).responses[0].partitions[0]
        assert [record.value for record in read_all(entry.records)] == [b"", value] * 3
    read = collector.spans[-1]
    assert read.name == "fetch" and attributes(read)["rivven.bytes"] == len(entry.records)
    assert [(link.trace_id.hex(), link.span_id.hex()) for link in read.links] == [(TRACE, SPAN)]


@pytest.mark.slow
def test_client_cannot_force_its_trace_to_be_sampled(tmp_path, collector):
    with traced(tmp_path, collector.server_port, ratio=1e-12) as broker:
        assert produce(broker, b"one") is None
    assert not collector.spans


@pytest.mark.slow
def test_unresponsive_trace_collector_blocks_neither_clients_nor_shutdown(tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "600")
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        traced(tmp_path, silent.getsockname()[1]) as broker,
    ):
        assert produce(broker, b"one", acks=0) is None and produce(broker, b"two") is None
        assert broker.stop() == 0
    assert "Traceback" not in broker.logged()


@pytest.mark.nightly
def test_opentelemetry_packages_are_needed_only_when_tracing_is_enabled(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.modules['opentelemetry.sdk'] = None")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with ShippedBroker(tmp_path / "broker", settings=SETTINGS) as broker:
        assert produce(broker, b"one") is None
    environment = os.environ | {"RIVVEN_TRACING__ENDPOINT": "http://127.0.0.1:0/v1/traces"}
    done = execute([RIVVEN, "server", "--config", broker.config_path], env=environment)
    assert done.returncode == 3 and "opentelemetry-exporter-otlp-proto-http" in done.stderr


def test_requests_are_not_traced_without_a_tracing_endpoint():
    table = object()
    assert Tracing(Config.model_construct()).traced(table, None) is table


def test_trace_spans_are_not_exported_to_a_remote_host_without_tls(tmp_path):
    broker = ShippedBroker(tmp_path, extra={"tracing": {"endpoint": "http://collector.invalid/v1/traces"}})
    done = execute([RIVVEN, "config", "check", broker.config_path])
    assert done.returncode == 3 and "tracing.endpoint: the endpoint must be https" in done.stderr
