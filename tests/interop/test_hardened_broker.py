"""One file with every section about security, and the commands that go with it."""

import json
import pty
import shlex
import socket
import subprocess
from contextlib import ExitStack
from dataclasses import replace
from functools import reduce
from types import SimpleNamespace

import pytest
import yaml

from rivven.errors import ErrorCode
from tests.conformance.client import Client, batch
from tests.conformance.wire import Closed
from tests.interop.reference import Reference
from tests.shipped import kms
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.client_certificates import ClientFiles
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import execute
from tests.shipped.connection import Account, Connection
from tests.shipped.ports import free_port
from tests.shipped.tenants import rivven_as

pytestmark = [pytest.mark.interop, pytest.mark.slow]

PASSWORD = "Wonder-land 42!"

CERTIFICATES = """
openssl genrsa -out ca.key 4096
openssl req -x509 -new -nodes -key ca.key -sha256 -days 3650 -out ca.crt -subj "/CN=Rivven CA"
openssl genrsa -out server.key 2048
openssl req -new -key server.key -out server.csr -subj "/CN=localhost"
openssl x509 -req -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out server.crt -days 365 -sha256
openssl genrsa -out client.key 2048
openssl req -new -key client.key -out client.csr -subj "/CN=client-app"
openssl x509 -req -in client.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out client.crt -days 365 -sha256
"""

MUTUAL_TLS = """
server:
  tls: {enabled: true, cert_path: $HERE/server.crt, key_path: $HERE/server.key, min_version: "1.3",
        ca_path: $HERE/ca.crt, client_auth: required}
auth:
  mtls_mapping: {type: common_name}
"""

USERS = """
users:
  admin: {password_hash: "$HASH", roles: [admin]}
  producer-app: {password_hash: "$HASH", roles: [producer]}
"""

ROLES = """
roles:
  admin:
    permissions: [{resource: "*", actions: ["*"]}]
  producer:
    permissions:
      - {resource: "topic:events-*", actions: [produce]}
      - {resource: "topic:logs-*", actions: [produce]}
  consumer:
    permissions:
      - {resource: "topic:events-*", actions: [consume]}
      - {resource: "group:*", actions: [join, describe]}
  readonly:
    permissions: [{resource: "*", actions: [describe, list]}]
"""

SECTIONS = r"""
auth: {mechanism: scram-sha-256, users_file: $HERE/users.yaml}
authorization:
  rbac: {file: $HERE/rbac.yaml}
listeners:
  - name: sasl_ssl
    bind: 127.0.0.1:0
    protocol: tls
    allowed_cidrs: [127.0.0.0/8, 172.16.0.0/12]
    tls: {cert_path: $HERE/pki/server.crt, key_path: $HERE/pki/server.key}
security:
  ip_allowlist: {enabled: true, cidrs: [127.0.0.0/8, 192.168.1.0/24, 203.0.113.50/32]}
storage:
  encryption:
    enabled: true
    algorithm: aes-256-gcm
    key_rotation_days: 90
    key_source: kms
    kms: {provider: aws, key_id: alias/rivven, region: eu-central-1}
data_governance:
  pii_detection:
    enabled: true
    actions: [{type: warn, severity: high}, {type: mask, severity: medium}]
    patterns:
      - {name: credit_card, regex: '\d{4}[- ]?\d{4}[- ]?\d{4}[- ]?\d{4}', severity: high}
      - {name: ssn, regex: '\d{3}-\d{2}-\d{4}', severity: high}
limits:
  max_message_size: 10485760
  max_batch_size: 104857600
  max_key_size: 1048576
  max_connections: 10000
  max_connections_per_ip: 100
  rate_limit_per_ip: 1000
  connection_timeout_secs: 30
  idle_timeout_secs: 300
rate_limiting:
  enabled: true
  global: {requests_per_second: 100000, burst: 10000}
  per_client: {requests_per_second: 10000, burst: 1000}
  per_topic: {requests_per_second: 50000, burst: 5000}
validation:
  topic_name: {pattern: "^[a-zA-Z0-9._-]+$", max_length: 249}
  key: {max_size: 1048576, required: false}
  headers: {max_count: 100, max_key_size: 1024, max_value_size: 32768}
audit:
  enabled: true
  log_path: $HERE/audit.log
  events: [authentication, authorization, topic_create, topic_delete, acl_change, config_change]
  format: json
  output:
    - {type: file, path: $HERE/audit.log}
    - {type: stream, bootstrap_servers: "$ARCHIVE", topic: security-audit, ca_path: $HERE/archive/pki/ca.crt}
    - {type: syslog, address: "$SYSLOG", facility: auth}
"""


def filled(text, **values):
    return reduce(lambda text, name: text.replace(f"${name}", str(values[name])), values, text)


def typed(broker, line):
    done = rivven_as(broker, None, *shlex.split(line)[1:])
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    here = tmp_path_factory.mktemp("hardened")
    with ExitStack() as stack:
        variables, keys = (
            stack.enter_context(pytest.MonkeyPatch.context()),
            stack.enter_context(kms.ScriptedKms()),
        )
        archive = stack.enter_context(ShippedBroker(here / "archive", protocols=("ssl",)))
        Reference(archive.connection("ssl")).create_topic("security-audit")
        syslog = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        syslog.bind(("127.0.0.1", 0))
        syslog.settimeout(60)
        for name, value in kms.environment().items():
            variables.setenv(name, value)
        variables.setenv("AWS_ENDPOINT_URL_KMS", keys.url)

        (here / "password").touch(0o600)
        (here / "password").write_text(PASSWORD)
        hashing = ["auth", "hash-password", "--iterations", "4096", "--password-file", here / "password"]
        (here / "users.yaml").touch(0o600)
        (here / "users.yaml").write_text(
            filled(USERS, HASH=execute([RIVVEN, *hashing], check=True).stdout.strip())
        )
        (here / "rbac.yaml").write_text(ROLES)
        addresses = {
            "ARCHIVE": archive.connection("ssl").bootstrap,
            "SYSLOG": f"127.0.0.1:{syslog.getsockname()[1]}",
        }
        broker = ShippedBroker(here, extra=yaml.safe_load(filled(SECTIONS, HERE=here, **addresses)))
        broker.admin = Account("admin", PASSWORD)
        stack.enter_context(broker.unharmed())
        yield SimpleNamespace(broker=broker, archive=archive, syslog=syslog, here=here)


def test_hardened_config_enforces_roles_limits_and_encryption(site):
    broker = site.broker
    with Client(broker.connection()) as admin:
        for topic in ("events-1", "payments"):
            admin.create_topic(topic)
        with Client(broker.connection(account=Account("producer-app", PASSWORD))) as app:
            app.produced("events-1", b"card 4111 1111 1111 1111", bytes(2 << 20))
            assert app.produce("payments", batch(b"x")).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
            assert app.produce("events-1", batch(bytes(11 << 20))).error_code == ErrorCode.MESSAGE_TOO_LARGE
    assert Reference(broker.connection()).read("events-1")[0].value == b"card 4111 1111 1111 1111"
    assert not any(b"4111 1111" in path.read_bytes() for path in broker.data.rglob("*") if path.is_file())
    assert broker.metric("rivven_pii_findings_total") >= 1


def test_listener_with_protocol_tls_requires_a_login(site):
    with (
        pytest.raises((Closed, OSError)),
        Client(replace(site.broker.connection(), account=None)) as stranger,
    ):
        stranger.metadata()


def test_all_three_audit_outputs_of_the_hardened_config_get_the_trail(site):
    typed(site.broker, "rivven topic create audited")
    site.broker.until(lambda: "topic:audited" in (site.here / "audit.log").read_text())
    archived = Reference(site.archive.connection("ssl"))
    site.broker.until(lambda: any(b"topic:audited" in line.value for line in archived.read("security-audit")))
    assert site.syslog.recv(65_536).startswith(tuple(b"<%d>" % (4 * 8 + severity) for severity in range(8)))


def test_token_commands_create_list_and_revoke_on_a_hardened_broker(site):
    assert "rvn_" in typed(site.broker, "rivven auth token create --name service-a --ttl 365d")
    assert "service-a" in typed(site.broker, "rivven auth token list")
    ours, terminal = pty.openpty()
    with open(ours, "wb", 0) as keyboard, open(terminal, "rb") as stdin:
        keyboard.write(b"y\n")
        settings = site.broker.connection().librdkafka_file(site.here / "admin.properties")
        command = [RIVVEN, "--command-config", settings, "--admin-url", site.broker.admin_url()]
        subprocess.run(
            [*command, "auth", "token", "revoke", "service-a"], stdin=stdin, check=True, timeout=60
        )
    assert "service-a" not in typed(site.broker, "rivven auth token list")


def test_acl_commands_create_rules_that_a_hardened_broker_enforces(site):
    for line in (
        "rivven acl create --principal user:producer-app --resource topic:orders --action produce --allow",
        "rivven acl create --principal group:analytics-team --resource topic:events-*"
        " --action consume --allow",
        'rivven acl create --principal user:suspicious --resource topic:* --action "*" --deny',
        "rivven topic create orders",
    ):
        typed(site.broker, line)
    listed = typed(site.broker, "rivven acl list")
    assert all(name in listed for name in ("producer-app", "analytics-team", "suspicious"))
    with Client(site.broker.connection(account=Account("producer-app", PASSWORD))) as app:
        app.produced("orders", b"allowed")


@pytest.mark.nightly
def test_client_certificates_made_with_openssl_authenticate_the_client_by_name(tmp_path):
    execute(["sh", "-ec", CERTIFICATES], cwd=tmp_path, check=True)
    port = free_port()
    broker = ShippedBroker(tmp_path, extra=yaml.safe_load(filled(MUTUAL_TLS, HERE=tmp_path)))
    listener = {
        "name": "ssl",
        "bind": f"127.0.0.1:{port}",
        "advertised": f"localhost:{port}",
        "protocol": "ssl",
    }
    broker.change(listeners=[listener], authorization={"super_users": ["User:client-app"]})
    anonymous = Connection(f"localhost:{port}", tmp_path / "ca.crt")
    with broker.unharmed():
        known = anonymous.with_certificate(ClientFiles(tmp_path / "client.crt", tmp_path / "client.key"))
        Reference(known).create_topic("mine")
        with pytest.raises((Closed, OSError)), Client(anonymous) as stranger:
            stranger.metadata()


@pytest.mark.cluster
def test_cluster_forms_with_transport_tcp_and_its_secret_in_an_environment_variable(tmp_path):
    cluster = ShippedCluster(tmp_path, 2, cluster={"transport": "tcp"})
    del cluster.sections[2]["secret"]
    cluster.change(2)
    cluster.patch(
        2, f"import os\nos.environ['RIVVEN_CLUSTER_SECRET'] = {json.dumps(cluster.secret_path.read_text())}"
    )
    with cluster:
        assert cluster.partitions(cluster.create_topic(replicas=[[1, 2]]))[0].isr_nodes == [1, 2]


@pytest.mark.parametrize(
    ("section", "words"),
    [
        (
            "listeners: [{name: a, bind: '127.0.0.1:0', protocol: plaintext, allowed_cidrs: [10.0.0.0/8]}]",
            ["lets in everybody without a password", "`protocol: tls`"],
        ),
        (
            "cluster: {transport: quic, quic: {keep_alive_interval_secs: 15, max_idle_timeout_secs: 30}}",
            ["always use TLS 1.3", "a third of its speed", "`transport: tcp`", "remove this section"],
        ),
    ],
    ids=["plaintext", "quic"],
)
def test_invalid_security_setting_stops_the_start_with_a_reason_and_a_corrected_config_line(
    tmp_path, section, words
):
    broker = ShippedBroker(tmp_path, extra=yaml.safe_load(section))
    done = execute([RIVVEN, "server", "--config", broker.config_path])
    assert done.returncode == 3 and all(word in done.stderr for word in words), done.stderr
