"""Log levels and the support bundle of a single node."""

import io
import json
import signal
import tarfile
import time

import pytest

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from rivven_cli.exits import Exit
from rivven_client.failures import ClientFailed, FailureKind
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.bundle import bundle_of, log_level
from tests.shipped.tenants import api_of, make_tenant, rivven_as
from tests.shipped.trail import wait_for

pytestmark = pytest.mark.slow
SET, DELETE, APPEND = range(3)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("debug")).unharmed() as running:
        yield running


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as connected:
        yield connected
    api_of(broker).patch("/v1/debug/nodes/1/log-levels", {"level": None})


def described(client, node="1"):
    kind = m.DescribeConfigsRequest
    asked = kind.DescribeConfigsResource(resource_type=8, resource_name=node, configuration_keys=None)
    return client.call(ApiKey.DESCRIBE_CONFIGS, 4, kind(resources=[asked])).results[0]


def levels(client):
    return {entry.name: entry.value for entry in described(client).configs}


def alter(client, *changes, node="1", **more):
    kind = m.IncrementalAlterConfigsRequest
    configs = [kind.AlterableConfig(name=name, config_operation=how, value=to) for name, how, to in changes]
    asked = kind.AlterConfigsResource(resource_type=8, resource_name=node, configs=configs)
    return (
        client.call(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, kind(resources=[asked], **more))
        .responses[0]
        .error_code
    )


def test_log_level_command_changes_what_is_logged_and_is_audited(broker, client):
    assert log_level(broker, "alter", "debug", "--for", "1h") == {(1, "root"): "debug"}
    client.metadata()
    assert broker.logs("METADATA of User:admin from 127.0.0.1 took")
    listed = api_of(broker).get("/v1/debug/nodes/1/log-levels")["loggers"]
    assert all(each["falls_back_at_ms"] > time.time() * 1000 for each in listed)
    for event in wait_for(broker, lambda event: "DEBUG:3600000ms" in str(event)):
        assert (event["resource"], event["principal"]) == ("broker-logger:1", "user:admin")
    assert not alter(client, ("rivven.tls", SET, "FATAL"))
    log_level(broker, "reset")
    assert set(levels(client).values()) == {"INFO"}


def test_temporary_log_level_falls_back_to_the_permanent_one(broker, client):
    for value in ("WARN", "TRACE:1h", "DEBUG:50ms"):
        assert not alter(client, ("rivven.keys", SET, value))
    assert broker.logs("the log level of rivven.keys has fallen back to warning")
    assert levels(client)["rivven.keys.kms"] == "WARN"
    assert not alter(client, ("rivven.keys", DELETE, None))
    assert levels(client)["rivven.keys.kms"] == "INFO"


def test_refused_log_level_change_leaves_all_levels_unchanged(client):
    good = ("rivven.api", SET, "DEBUG")
    for value in (None, "LOUD", "DEBUG:", "DEBUG:10", "DEBUG:0s", "DEBUG:-1s", "DEBUG:31d"):
        assert alter(client, good, ("root", SET, value)) == ErrorCode.INVALID_CONFIG, value
    assert alter(client, good, ("botocore", SET, "DEBUG")) == ErrorCode.INVALID_CONFIG
    for bad in (good, ("root", DELETE, None), ("root", APPEND, "DEBUG")):
        assert alter(client, good, bad) == ErrorCode.INVALID_REQUEST
    for node in ("", "2"):
        assert (
            alter(client, good, node=node) == described(client, node).error_code == ErrorCode.INVALID_REQUEST
        )
    assert not alter(client, good, validate_only=True)
    assert {(entry.value, entry.config_source) for entry in described(client).configs} == {("INFO", 6)}


def test_debug_routes_refuse_tenants_and_viewers(broker, client, tmp_path):
    viewer = client.create_user()
    client.allow(viewer.user, Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
    for account in (viewer, make_tenant(broker, "acme").account()):
        with Client(broker.connection(account=account)) as other:
            assert alter(other, ("root", SET, "ERROR")) == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
            assert described(other).error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        with pytest.raises(ClientFailed) as refused:
            api_of(broker, account).patch("/v1/debug/nodes/1/log-levels", {"level": "error"})
        assert refused.value.kind is FailureKind.DENIED
        assert rivven_as(broker, account, "debug", "bundle", cwd=tmp_path).returncode == Exit.DENIED
    assert not list(tmp_path.iterdir())
    assert levels(client)["root"] == "INFO"


def test_support_bundle_contains_every_part(broker):
    broker.signal(signal.SIGSTOP)
    time.sleep(0.2)  # This is the stall.
    broker.signal(signal.SIGCONT)
    files, problems = bundle_of(broker)
    assert problems == {1: ""}
    assert json.loads(files["node-1/configuration.json"])["data_dir"] == str(broker.data)
    assert json.loads(files["node-1/status.json"])["whole"]
    assert any(stall["seconds"] > 0.1 for stall in json.loads(files["node-1/stalls.json"]))
    assert "msgspec " in files["node-1/versions.json"]
    assert "# TYPE rivven_" in files["node-1/metrics.txt"]
    assert "admin listener ready" in files["node-1/log.txt"]
    assert wait_for(broker, lambda event: event["action"] == "diagnose")[0]["principal"] == "user:admin"


def test_support_bundle_overwrites_no_file_and_can_be_piped(broker, tmp_path):
    (tmp_path / "link").symlink_to(tmp_path / "target")
    assert rivven_as(broker, None, "debug", "bundle", "--file", tmp_path / "link").returncode == Exit.EXISTS
    assert not (tmp_path / "target").exists()
    piped = rivven_as(broker, None, "debug", "bundle", "--file", "-", text=False).stdout
    with tarfile.open(fileobj=io.BytesIO(piped)) as archive:
        assert archive.getnames()[0].endswith("/summary.json")
