"""The operator makes tenants and namespaces with the command line, the client library and the routes."""

import json
from dataclasses import replace

import pytest

from rivven.errors import ErrorCode
from rivven_cli.exits import Exit
from rivven_client.admin.http import path
from rivven_client.admin.security import Rule
from rivven_client.failures import ClientFailed, FailureKind
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    extra = {"auth": {"scram": {"iterations": 4096}}}
    settings = {"connection.failed.authentication.delay.ms": 0}
    with ShippedBroker(
        tmp_path_factory.mktemp("operator"), settings=settings, extra=extra
    ).unharmed() as broker:
        yield broker


def typed(broker, line, account=None):
    done = rivven_as(broker, account, *line.split(), "-o", "json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def refused(call, *arguments, **named):
    with pytest.raises(ClientFailed) as failure:
        call(*arguments, **named)
    return failure.value


def test_operator_creates_a_tenant_with_one_command(broker):
    made = typed(broker, "tenant create acme --admin alice --quota topics=1000 --quota storage=1TB")
    assert made["admin"] == "alice" and made["password"]
    typed(broker, "namespace create acme/prod --quota producer_record_rate=50000")
    assert typed(broker, "tenant describe acme")["quotas"] == {"storage": 2**40, "topics": 1000}
    assert typed(broker, "namespace describe acme/prod")["quotas"] == {"producer_record_rate": 50000}
    assert rivven_as(broker, None, "tenant", "create", "acme").returncode == Exit.EXISTS


def test_client_library_updates_a_tenants_settings(broker):
    make_tenant(broker, "changing", quotas={"topics": 5, "users": 3})
    with admin_of(broker) as operator:
        changed = operator.alter_tenant("changing", quotas={"topics": None}, networks=["10.0.0.0/8"])
        assert (changed["quotas"], changed["networks"]) == ({"users": 3}, ["10.0.0.0/8"])
        assert operator.alter_namespace("changing/prod", quotas={"storage": "1KB"})["quotas"] == {
            "storage": 1024
        }
        assert changed in operator.tenants()


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ({"name": "Upper"}, "lower-case"),
        ({"name": "a--b"}, "single hyphens"),
        ({"name": "a" * 31}, "at most 30"),
        ({"quotas": {"topic": 1}}, "'topic' is not a tenant or namespace quota"),
        ({"quotas": {"topics": 1.5}}, "whole number"),
        ({"quotas": {"topics": "nan"}}, "whole number"),
        ({"quotas": {"storage": "much"}}, "not a valid number or size"),
        ({"quotas": {"namespaces": 0}}, "quota namespaces=0"),
        ({"networks": ["10.0.0.1/8"]}, "not a network"),
        ({"password": "short"}, "the password needs"),
        ({"invite": True, "admin": "alice"}, "an invitation must not name administrators"),
        ({"key": "alias/acme"}, "storage.encryption"),
        ({"initial_admin_principals": ["group:"]}, "A member must be written"),
    ],
)
def test_invalid_tenant_create_request_creates_no_tenant(broker, body, reason):
    api = api_of(broker)
    before = api.get(path("tenants"))
    failure = refused(api.post, path("tenants"), {"name": "bad"} | body)
    assert failure.kind is FailureKind.INVALID and reason in failure.reason
    assert api.get(path("tenants")) == before


def test_tenant_invitation_creates_an_administrator_only_once(broker):
    token = typed(broker, "tenant create invited --invite")["invitation"]
    make_tenant(broker, "other")
    operator, route = web_of(broker), "/v1/tenants/invited/initialize"
    body = {"admin": "ida", "password": "Only-ida-knows-1", "display_name": "Invited"}
    guest = operator.with_token(token)
    wrong = [
        operator.post(route, body),
        operator.as_nobody().post(route, body),
        operator.with_token(token[:-1]).post(route, body),
        guest.post("/v1/tenants/other/initialize", body),
        guest.post("/v1/tenants/unknown/initialize", body),
        guest.get("/v1/tenants/invited"),
    ]
    assert {(answer.status, answer.text) for answer in wrong} == {(401, wrong[0].text)}
    assert guest.post(route, body | {"password": "weak"}).status == 422
    by_header = replace(operator.as_nobody(), headers={"X-Felix-Bootstrap-Token": token})
    assert by_header.post(route, body).json["admin"] == "ida"
    assert guest.post(route, {"admin": "second"}).status == 401
    shown = api_of(broker, Account("ida@invited", body["password"])).get(path("tenants", "invited"))
    assert (shown["display_name"], shown["invitation_expires_at_ms"]) == ("Invited", None)
    files = [file for file in broker.data.rglob("*") if file.is_file()]
    assert not [file for file in (*files, broker.log) if token.encode() in file.read_bytes()]


def test_a_tenant_manages_its_namespaces_but_not_its_own_quotas(broker):
    own = make_tenant(broker, "own", quotas={"namespaces": 3})
    alice = own.account()
    typed(broker, "namespace create own/test", alice)
    assert typed(broker, "namespace alter own/test --quota topics=1", alice)["quotas"] == {"topics": 1}
    listed = typed(broker, "namespace list", alice)
    assert [each["name"] for each in listed] == ["own/default", "own/prod", "own/test"]
    assert listed == typed(broker, "namespace list own")
    full = own.rivven("namespace", "create", "own/more")
    assert full.returncode and "quota namespaces=3 of tenant own" in full.stderr
    for line in (
        "tenant alter own --quota namespaces=9",
        "tenant list",
        "tenant create mine",
        "namespace create acme/x",
    ):
        assert own.rivven(*line.split()).returncode == Exit.DENIED, line


def test_kafka_error_message_names_the_tenant_quota_that_was_exceeded(broker):
    small = make_tenant(
        broker, "small", {"prod": {"partitions": 2, "rules": 1}}, quotas={"topics": 2, "users": 2}
    )
    with small.admin() as prod, small.admin("default") as default:
        prod.create_topic("a", partitions=2)
        assert "partitions=2 of namespace small/prod" in refused(prod.add_partitions, "a", 3).reason
        default.create_topic("a")
        assert "topics=2 of tenant small" in refused(default.create_topic, "b").reason
        prod.add_rules(Rule("User:bob", "*", "topic", "a", "literal", "read", "allow"))
        second = Rule("User:bob", "*", "topic", "a", "literal", "write", "allow")
        assert "acls=1 of namespace" in refused(prod.add_rules, second).reason
        prod.put_user("bob", "Pass-word 42!")
        assert "users=2 of tenant" in refused(prod.put_user, "carol", "Pass-word 42!").reason
    answer = web_of(broker).as_user(small.account()).post("/v1/users", {"name": "carol"})
    assert (answer.status, answer.json["error"]) == (422, "POLICY_VIOLATION")
    with Client(small.connection()) as client:
        assert (
            client.metadata("by-itself", auto_create=True).topics[0].error_code == ErrorCode.POLICY_VIOLATION
        )


def test_a_suspended_tenant_keeps_its_data(broker):
    paused = make_tenant(broker, "paused")
    with Client(paused.connection()) as client:
        client.produced(client.create_topic("orders"), b"kept")
    assert typed(broker, "tenant suspend paused")["state"] == "suspended"
    assert refused(paused.api().get, path("whoami")).kind is FailureKind.AUTHENTICATION
    assert typed(broker, "tenant resume paused")["state"] == "active"
    with Client(paused.connection()) as client:
        assert client.values("orders") == [b"kept"]


def test_recovery_of_a_tenant_administrator_is_recorded_in_the_tenants_audit_trail(broker):
    lost = make_tenant(broker, "lost", quotas={"users": 1})
    lost.api().patch(path("users", "alice"), {"enabled": False})
    old, lost.password = lost.account(), typed(broker, "tenant recover-admin lost --admin alice")["password"]
    assert refused(api_of(broker, old).get, path("whoami")).kind is FailureKind.AUTHENTICATION
    with Client(lost.connection("default")) as client:
        until(lambda: any(b"recover-admin" in line for line in client.values("__rivven_audit")))
    token = typed(broker, "tenant recover-admin lost --invite")["invitation"]
    made = api_of(broker, token=token).post(path("tenants", "lost", "initialize"), {"admin": "second"})
    assert api_of(broker, Account("second@lost", made["password"])).get(path("users", "alice"))["enabled"]


def test_creating_the_first_tenant_warns_of_affected_users_and_is_refused_if_existing_ids_clash(tmp_path):
    with ShippedBroker(tmp_path).unharmed() as broker, admin_of(broker) as operator:
        operator.grant("consumer", "user:reader", "user:chief")
        operator.grant("admin", "user:chief")
        operator.grant("producer", "user:writer")
        with Client(broker.connection()) as client:
            assert client.commit("@acme/default.2/billing", client.create_topic(), 0) == 0
        assert "group @acme/default.2/billing" in refused(operator.create_tenant, "acme").reason
        assert operator.tenants() == []
        operator.delete_group("@acme/default.2/billing")
        made = rivven_as(broker, None, "tenant", "create", "acme")
        assert "admin@acme/default" in made.stdout and made.stderr.endswith("lack it: user:reader\n")
        assert operator.create_tenant("zeta")["affected"] == []
        broker.restart()
        assert [each["name"] for each in operator.namespaces()] == ["acme/default", "zeta/default"]


def test_tenant_is_created_together_with_its_issuers_and_their_administrators(broker, tmp_path):
    issuer = {"issuer": "https://login.invalid", "audiences": ["rivven"], "groups_claim": "groups"}
    file = tmp_path / "issuers.json"
    file.write_text(json.dumps([issuer, issuer | {"issuer": "https://other.invalid"}]))
    line = f"tenant create sso --issuers {file} --admin-principal group:platform --admin-principal p:ida"
    assert "prefix" in rivven_as(broker, None, *line.split()).stderr
    file.write_text(json.dumps([issuer]))
    made = typed(broker, line)
    assert (made["admin"], made["password"], made["tenant"]["used"]["users"]) == (None, None, 0)
    token = typed(broker, "tenant recover-admin sso --invite")["invitation"]
    with admin_of(broker, Account("nobody", "no password")) as guest:
        password = guest.initialize_tenant("sso", token)["password"]
    api = api_of(broker, Account("admin@sso", password))
    assert [each["issuer"] for each in api.listing(path("tenants", "sso", "idp-issuers"))] == [
        issuer["issuer"]
    ]
    members = api.listing(path("tenants", "sso", "roles", "admin", "members"))
    assert {each["member"] for each in members} == {"group:platform", "user:ida", "user:admin"}
