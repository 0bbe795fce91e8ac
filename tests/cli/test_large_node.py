"""Commands and the SDK on a node with more users than librdkafka can list, and with many or large schemas."""

import json

import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven_cli.exits import Exit
from rivven_client import ClientFailed, FailureKind
from rivven_client.formats.registry import RegistryApi
from rivven_client.sync import Admin
from tests.cli.in_process import Terminal, quick_broker, run_command
from tests.conformance.client import Client
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = pytest.mark.slow

DEVICES = [f"device-{number:05}" for number in range(10_001)]


def add_devices(connection):
    request = m.AlterUserScramCredentialsRequest
    secret = {"mechanism": 1, "iterations": 4096, "salt": b"s" * 16, "salted_password": b"p" * 32}
    wanted = request(upsertions=[request.ScramCredentialUpsertion(name=name, **secret) for name in DEVICES])
    with Client(connection) as client:
        answer = client.call(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, wanted)
    assert not any(each.error_code for each in answer.results)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("large")) as running:
        add_devices(running.connection())
        yield running


@pytest.fixture
def rivven(broker, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return Terminal(broker)


def test_user_commands_work_beyond_10000_users(rivven):
    rivven("user create newcomer --generate")
    rivven("user create newcomer --generate", Exit.EXISTS)
    rivven("user passwd newcomer --generate --mechanism SCRAM-SHA-512")
    listed = {row["name"]: row["iterations"] for row in rivven.json("user list")}
    assert [name for name in listed if name.startswith("device-")] == DEVICES
    assert listed["newcomer"] == {"SCRAM-SHA-512": 8192}
    rivven("user delete newcomer --yes")
    for line in ("passwd newcomer --generate", "passwd '' --generate", "delete newcomer --yes"):
        assert "there is no user" in rivven(f"user {line}", Exit.NOT_FOUND).err


def test_user_commands_name_a_missing_right_beyond_10000_users(broker, rivven):
    nobody = rivven.as_user("nobody", api_of(broker).post("/v1/users", {"name": "nobody"})["password"])
    for line in ("list", "create other --generate", "passwd device-00007 --generate"):
        assert "describe the cluster" in nobody(f"user {line}", Exit.DENIED).err


def test_without_the_admin_api_only_the_listing_is_refused_beyond_10000_users(broker, rivven, tmp_path):
    login = ["--command-config", str(broker.connection().librdkafka_file(tmp_path / "kafka.properties"))]
    for line in ("create kafka-only --generate", "passwd kafka-only --generate", "delete kafka-only --yes"):
        run_command([*login, "--timeout", "120", "user", *line.split()])
    with Admin(**broker.connection().sdk(), timeout_s=60) as admin, pytest.raises(ClientFailed) as refusal:
        admin.users()
    assert refusal.value.kind is FailureKind.SETTINGS and "10,000 users" in refusal.value.reason


def test_sdk_lists_only_a_tenants_own_users_also_beyond_10000(broker):
    acme = make_tenant(broker, "acme")
    with acme.admin() as admin:
        [alice] = admin.users()
        add_devices(acme.connection())
        first, *devices = admin.users()
    assert first == alice
    assert [each.user for each in devices] == DEVICES


def test_schema_listing_takes_few_requests_also_if_some_schemas_are_large(broker, rivven, monkeypatch):
    requests, get = [], RegistryApi.get
    monkeypatch.setattr(RegistryApi, "get", lambda *given: requests.append(given[1]) or get(*given))

    def register(subjects, doc):
        with admin_of(broker) as admin:
            for subject in subjects:
                admin.register_schema(
                    subject, json.dumps({"type": "record", "name": "R", "doc": doc, "fields": []})
                )
        requests.clear()

    small = [f"small-{number:03}" for number in range(300)]
    register(small, "")
    assert rivven.column("schema list", "subject") == small
    assert requests.count("/registry/schemas") == 1

    large = [f"large-{number:02}" for number in range(35)]  # Together they exceed the size of a response.
    register(large, "x" * 500_000)
    assert rivven.column("schema list", "subject") == large + small
    assert 1 < requests.count("/registry/schemas") < len(large + small) / 30
