"""Metrics that clients push through the shipped broker, as a collector receives them (KIP-714)."""

import socket
import ssl
import subprocess
import threading
from base64 import urlsafe_b64encode
from http.server import BaseHTTPRequestHandler, HTTPServer
from uuid import UUID, uuid4

import pytest
import yaml
from confluent_kafka import Producer
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.metrics.v1.metrics_pb2 import MetricsData

from rivven.api.client_metrics.sink import PUSH_BYTES_MAX
from rivven.cluster.metadata.client_metrics import SUBSCRIPTIONS_MAX
from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import API_RANGES, TELEMETRY_APIS
from rivven.records.compression import GZIP, LZ4, NONE, ZSTD, compress
from rivven.telemetry.client_metrics_export import RESOURCES_MAX, export_metrics
from tests.conformance.client import Client
from tests.conformance.sharing import ask
from tests.deployment.sites import section
from tests.deployment.spans import attributes
from tests.interop.subscriptions import listed, subscribe
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN, execute
from tests.shipped.pki import make_pki
from tests.shipped.trail import events
from tests.shipped.waiting import until

pytestmark = pytest.mark.medium


HOUR = 3_600_000


class Collector(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        sent = self.path, self.headers["Content-Type"], self.headers["Authorization"]
        status = self.server.status if sent == ("/v1/metrics", "application/x-protobuf", "Bearer b") else 401
        if status == 200:
            self.server.received += ExportMetricsServiceRequest.FromString(body).resource_metrics
        self.send_response(status)
        self.end_headers()


@pytest.fixture(scope="module")
def collector(tmp_path_factory):
    pki, context = make_pki(tmp_path_factory.mktemp("collector")), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pki.certificate, pki.key)
    with HTTPServer(("127.0.0.1", 0), Collector) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.received, server.status, server.ca = [], 200, pki.ca
        server.url = f"https://127.0.0.1:{server.server_port}/v1/metrics"
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def server(tmp_path_factory, collector):
    secret = tmp_path_factory.mktemp("broker") / "secret"
    secret.write_text("Bearer b\n")
    sink = {"endpoint": collector.url, "ca_path": str(collector.ca), "authorization": f"file:{secret}"}
    with ShippedBroker(secret.parent, extra={"client_metrics": sink}).unharmed() as broker:
        yield broker


@pytest.fixture
def wire(server):
    with Client(server.connection()) as client:
        yield client
        for name in listed(client):
            assert subscribe(client, name, metrics=None, interval_ms=None, match=None) == 0


def get(client, **fields):
    return client.call(71, 0, m.GetTelemetrySubscriptionsRequest(**fields))


def push(client, got, metrics=b"", **fields):
    ids = {"client_instance_id": got.client_instance_id, "subscription_id": got.subscription_id}
    return client.call(72, 0, m.PushTelemetryRequest(metrics=metrics, **ids | fields)).error_code


def push_once(login, metrics, codec=NONE):
    with Client(login) as client:
        return push(client, get(client), metrics, compression_type=codec)


def payload(**claims):
    claimed = {"attributes": [{"key": key, "value": {"string_value": text}} for key, text in claims.items()]}
    scope = {
        "scope": claimed,
        "metrics": [{"name": "n", "gauge": {"data_points": [claimed | {"as_int": 7}]}}],
    }
    return MetricsData(resource_metrics=[{"resource": claimed, "scope_metrics": [scope]}]).SerializeToString()


def received(collector, **wanted):
    return [each for each in collector.received if wanted.items() <= attributes(each.resource).items()]


def names(entries):
    return {metric.name for each in entries for scope in each.scope_metrics for metric in scope.metrics}


def counted(broker, result):
    lines = broker.metrics().splitlines()
    return sum(float(line.split()[1]) for line in lines if f'pushes_total{{result="{result}"}}' in line)


def test_librdkafka_pushes_client_metrics_and_follows_a_changed_subscription(server, wire, collector):
    user, prefix = wire.create_user(), "org.apache.kafka.producer.connection.creation."
    match = "client_id=till-.*, client_software_name=confluent-kafka-python"
    assert subscribe(wire, "tills", metrics=prefix, interval_ms=100, match=match) == 0
    with Producer(server.connection(account=user).librdkafka(client_id="till-1")):
        who = {"client_id": "till-1", "principal": f"User:{user.user}"}
        assert until(lambda: names(received(collector, **who))) == {f"{prefix}rate", f"{prefix}total"}
        assert subscribe(wire, "tills", metrics="*") == 0
        until(lambda: len(names(received(collector, **who))) > 2)


@pytest.mark.slow
@pytest.mark.timeout(400)
@pytest.mark.nightly
def test_java_client_pushes_the_metrics_subscribed_with_the_kafka_tool(
    java, server, wire, collector, tmp_path
):
    file = server.connection().java_file(tmp_path / "admin.properties")
    where = "--bootstrap-server", server.connection().bootstrap, "--command-config", str(file)

    def tool(arguments):
        done = java.tool("org.apache.kafka.tools.ClientMetricsCommand", *where, *arguments.split())
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    tool(
        "--alter --name java --metrics org.apache.kafka.producer. --interval 100 --match client_id=console.*"
    )
    assert "match=client_id=console.*" in tool("--describe")
    command = [*java.tool_command("org.apache.kafka.tools.ConsoleProducer"), *where, "--topic", "unused"]
    with subprocess.Popen(command, stdin=subprocess.PIPE):
        found = until(
            lambda: received(collector, client_software_name="apache-kafka-java", principal="User:admin")
        )
    assert "org.apache.kafka.producer.record.send.total" in names(found)
    tool("--delete --name java")
    assert listed(wire) == []


def test_client_pushing_metrics_cannot_impersonate_another_client(server, wire, collector):
    assert subscribe(wire, "all", metrics="*") == 0
    user, stolen = wire.create_user(), get(wire).client_instance_id
    forged = dict.fromkeys(["principal", "Client.Instance-Id", "service_instance_id"], "forged")
    with Client(server.connection(account=user)) as client:
        assert push(client, get(client, client_instance_id=stolen), payload(own="1", **forged) * 20) == 0
    (entry,) = until(lambda: received(collector, own="1"))
    found, instance = attributes(entry.resource), urlsafe_b64encode(stolen.bytes).decode()[:22]
    assert (found["principal"], found["client_instance_id"]) == (f"User:{user.user}", instance)
    assert found["service.instance.id"] == f"User:{user.user}/{instance}"
    assert b"forged" not in entry.SerializeToString()
    points = [scope.metrics[0].gauge.data_points[0] for scope in entry.scope_metrics]
    assert [(attributes(point), point.as_int) for point in points] == [({"own": "1"}, 7)] * 20


def test_client_telemetry_apis_are_advertised_and_need_a_login(server, wire):
    assert {each.api_key for each in wire.call(18, 0, m.ApiVersionsRequest()).api_keys} == set(API_RANGES)
    for key in TELEMETRY_APIS:
        with Client(server.connection(), login=False) as stranger:
            stranger.send(key, 0, m.REQUESTS[key]())
            assert stranger.is_closed()


def test_matching_client_metrics_subscriptions_are_merged(wire):
    place = rf"client_source_address=127\.0\.0\.1,client_source_port={wire.sock.getsockname()[1]}"
    assert subscribe(wire, "a", metrics="a,b", interval_ms=2000, match=place) == 0
    assert subscribe(wire, "b", metrics="b,c", interval_ms=1000, match="") == 0
    assert (
        subscribe(wire, "c", metrics="*", interval_ms=100, match=f"{place},client_instance_id=((.*)*)*!") == 0
    )
    assert subscribe(wire, "d", metrics="*", match="client_source_address=127") == 0
    got = get(wire)
    assert (got.requested_metrics, got.push_interval_ms) == (["a", "b", "c"], 1000)


def test_invalid_client_telemetry_requests_get_their_kafka_error_codes(server, wire):
    assert subscribe(wire, "all", metrics="a", interval_ms=HOUR) == 0
    old = get(wire)
    assert get(wire).error_code == E.THROTTLING_QUOTA_EXCEEDED
    assert (push(wire, old, compression_type=9), get(wire)) == (E.UNSUPPORTED_COMPRESSION_TYPE, old)
    assert push(wire, old, client_instance_id=uuid4()) == E.INVALID_REQUEST
    assert [push(wire, old), push(wire, old)] == [0, E.THROTTLING_QUOTA_EXCEEDED]
    assert subscribe(wire, "all", metrics="b") == 0
    assert push(wire, old) == E.UNKNOWN_SUBSCRIPTION_ID
    new = get(wire)
    assert [push(wire, new, terminating=last) for last in (False, True, True)] == [0, 0, E.INVALID_REQUEST]
    with Client(server.connection()) as again:
        assert [push(again, new, client_instance_id=UUID(int=0)), push(again, new)] == [E.INVALID_REQUEST, 0]


@pytest.mark.parametrize("codec", [NONE, GZIP, LZ4, ZSTD])
def test_client_metrics_push_is_decompressed_only_up_to_its_limit(server, wire, collector, codec):
    assert subscribe(wire, "all", metrics="*") == 0
    login = server.connection()
    assert push_once(login, compress(codec, bytes(PUSH_BYTES_MAX + 1)), codec) == E.TELEMETRY_TOO_LARGE
    assert not codec or push_once(login, b"not compressed", codec) == E.INVALID_RECORD
    assert push_once(login, compress(codec, payload(codec=str(codec))), codec) == 0
    until(lambda: received(collector, codec=str(codec)))


def test_unwanted_invalid_or_refused_metrics_push_blocks_no_later_push(server, wire, collector, monkeypatch):
    login = server.connection()
    assert push_once(login, payload(lost="1")) == subscribe(wire, "all", metrics="*") == 0
    for invalid in (b"\xff", b"".join(payload(lost="1", n=str(n)) for n in range(RESOURCES_MAX + 1))):
        assert push_once(login, invalid) == 0
    until(lambda: counted(server, "invalid") == 2)
    with monkeypatch.context() as patch:
        patch.setattr(collector, "status", 503)
        assert push_once(login, payload(lost="1")) == 0
        until(lambda: counted(server, "failed") == 1 and "status 503" in server.logged())
    assert push_once(login, payload(lost="0")) == 0
    assert until(lambda: received(collector, lost="0")) and not received(collector, lost="1")


def test_metrics_collector_with_an_untrusted_certificate_gets_nothing(collector):
    with pytest.raises(ssl.SSLCertVerificationError):
        export_metrics(collector.url, None, "Bearer b", [({}, payload())])


def test_export_of_client_metrics_reads_a_changed_ca_file(collector, tmp_path):
    trusted = tmp_path / "ca.crt"
    trusted.write_bytes(make_pki(tmp_path / "other").ca.read_bytes())
    with pytest.raises(ssl.SSLCertVerificationError):
        export_metrics(collector.url, str(trusted), "Bearer b", [({}, payload())])
    trusted.write_bytes(collector.ca.read_bytes())
    assert export_metrics(collector.url, str(trusted), "Bearer b", [({}, payload())]) == 1


def test_client_metrics_subscriptions_are_validated_authorized_and_audited(server, wire):
    for match in ("client_id", "colour=red", "client_id=(", r"client_id=(a)\1"):
        assert subscribe(wire, "s", match=match) == E.INVALID_CONFIG
    for wrong in ({"interval_ms": 99}, {"interval_ms": HOUR + 1}, {"colour": 1}, {"metrics": "m" * 4097}):
        assert subscribe(wire, "s", **wrong) == E.INVALID_REQUEST
    with Client(server.connection(account=wire.create_user())) as nobody:
        assert subscribe(nobody, "s", metrics="*") == E.CLUSTER_AUTHORIZATION_FAILED
    codes = [subscribe(wire, f"s{number}", metrics="*") for number in range(SUBSCRIPTIONS_MAX + 1)]
    assert codes == [0] * SUBSCRIPTIONS_MAX + [E.POLICY_VIOLATION]
    recorded = [each["result"] for each in events(server) if each.get("resource") == "client-metrics:s0"]
    assert recorded == ["intent", "success"]
    asked = m.DescribeConfigsRequest.DescribeConfigsResource(resource_type=16, resource_name="s0")
    (result,) = ask(wire, m.DescribeConfigsRequest(resources=[asked])).results
    described = [(each.name, each.value, each.config_source) for each in result.configs]
    assert described == [("interval.ms", "300000", 5), ("match", "", 5), ("metrics", "*", 7)]


@pytest.mark.nightly
def test_unresponsive_metrics_collector_blocks_neither_clients_nor_shutdown(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        extra = yaml.safe_load(
            section("Metrics of clients", "monitoring.md")[0].replace("4318", str(silent.getsockname()[1]))
        )
        with ShippedBroker(tmp_path, extra=extra) as broker:
            with Client(broker.connection()) as client:
                assert subscribe(client, "all", metrics="*") == 0
                user, large = client.create_user(), payload(text="x" * 300_000)
            assert not any(push_once(broker.connection(), large) for _ in range(12))
            dropped = counted(broker, "dropped")
            assert push_once(broker.connection(account=user), large) == 0
            assert counted(broker, "dropped") == dropped > 0, "another principal still has room"
            assert broker.stop() == 0
            with Client(broker.start().connection()) as client:
                assert get(client).requested_metrics == ["*"]
    assert "Traceback" not in broker.logged()


@pytest.mark.parametrize(
    ("key", "value"),
    [("endpoint", "http://collector.invalid"), ("ca_path", "missing"), ("authorization", "file:missing")],
)
def test_invalid_client_metrics_configuration_is_named_in_the_error(tmp_path, key, value):
    broker = ShippedBroker(
        tmp_path, extra={"client_metrics": {"endpoint": "https://127.0.0.1:0", key: value}}
    )
    done = execute([RIVVEN, "config", "check", broker.config_path])
    assert done.returncode == 3 and f"client_metrics.{key}: " in done.stderr
