"""A refusal explains itself: in the log, in `rivven authz denials`, and in `rivven doctor`."""

import json
import subprocess

import pytest

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, Permission, ResourceType
from rivven_cli.exits import Exit
from rivven_cli.main import run
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed
from tests.conformance.client import Client
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.slow

TOKEN = "rvn_" + "a" * 16 + "b2" * 20


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    no_trail = {"audit": {"enabled": False}}
    with PlainLoginBroker(tmp_path_factory.mktemp("denials"), extra=no_trail).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def admin(broker):
    with Client(broker.connection()) as admin:
        yield admin


@pytest.fixture
def user(admin):
    return admin.create_user()


@pytest.fixture
def client(broker, user):
    with Client(broker.connection(account=user)) as client:
        yield client


@pytest.fixture
def rivven(broker, capsys, tmp_path):
    def printed(*words, by=None, code=0, settings=""):
        file = broker.connection(account=by).librdkafka_file(tmp_path / "client.properties")
        file.write_text(f"{file.read_text()}\nadmin.url={broker.admin_url()}\n{settings}\n")
        ended = run(["--command-config", str(file), "--timeout", "90", *words])
        said = capsys.readouterr()
        assert ended == code, said
        return said.out

    return printed


def commands(printed):
    """The words of each command that a shell would run, if it got the whole output."""
    script = 'rivven() { printf "%s\\t" "$@"; echo; }\n' + printed
    done = subprocess.run(["sh", "-c", script], text=True, capture_output=True, timeout=60, check=True)
    assert not done.stderr
    return [call.split("\t")[:-1] for call in done.stdout.splitlines()]


def granted(printed):
    return [
        (each[each.index("--action") + 1], each[each.index("--resource") + 1]) for each in commands(printed)
    ]


def look_up(client, key, key_type=0):
    request = m.FindCoordinatorRequest(key=key, key_type=key_type)
    return client.call(ApiKey.FIND_COORDINATOR, 3, request).error_code


def listed(api, **query):
    return {each["resource"]: each for each in rest.denials(api, query=query)["items"]}


def test_commands_from_authz_denials_fix_the_denial_and_the_following_ones(
    broker, admin, rivven, user, client
):
    topic, who = admin.create_topic(), f"user:{user.user}"
    assert look_up(client, "tx", 1) and look_up(client, "billing") and look_up(client, "billing")
    assert client.describe_topic(topic).error_code
    printed = rivven("authz", "denials", who)
    assert sorted(granted(printed)) == [
        ("consume", "group:billing"),
        ("consume", f"topic:{topic}"),
        ("describe", "transactional-id:tx"),
        ("list", "group:billing"),
        ("list", f"topic:{topic}"),
        ("produce", f"topic:{topic}"),
        ("produce", "transactional-id:tx"),
    ]
    assert f"# {who} was refused describe on group:billing: 2 times" in printed
    assert rivven("authz", "denials", by=user).count(" acl create ") == 7
    explained = rivven(
        "authz", "explain", "--principal", who, "--action", "list", "--resource", "group:billing"
    )
    assert all(line in explained for line in printed.splitlines() if "--resource group:" in line)
    assert all("127.0.0.1" in each for each in commands(rivven("authz", "denials", who, "--by-address")))
    assert client.describe_topic(topic).error_code, "nothing was granted"
    for command in commands(printed):
        if "consume" in command:
            rivven(*command)
    assert client.commit("billing", topic, 0) == 0 and client.fetch(topic, 0).error_code == 0
    assert client.produce(topic, None).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert rivven("authz", "denials", who).count("It is allowed now") == 2
    broker.until(
        lambda: any(who in line and "group:billing" in line for line in broker.logged().splitlines())
    )


@pytest.mark.parametrize("name", ["--allow", "a b'; echo $(id) \\ \"`id`", "g*", "é\u00e9:x"])
def test_suggested_grant_command_quotes_a_hostile_resource_name_correctly(rivven, user, client, name):
    assert look_up(client, name)
    join, _see = commands(rivven("authz", "denials", user.user))
    rivven(*join)
    assert look_up(client, name) != ErrorCode.GROUP_AUTHORIZATION_FAILED
    assert look_up(client, name[:-1] + "other") == ErrorCode.GROUP_AUTHORIZATION_FAILED


def test_no_grant_command_is_suggested_for_a_name_that_it_cannot_express(broker, rivven, user, client):
    names = ["*", "", " g", "g\nrivven x", "\x1b[2J", "g" * 2_000, TOKEN, "last"]
    for name in names[:-1]:
        assert look_up(client, name)
    printed = rivven("authz", "denials", user.user)
    assert commands(printed) == [] and printed.count("was refused") == len(names) - 1
    look_up(client, names[-1])
    broker.until(lambda: "group:last" in broker.logged())
    for text in printed, broker.logged():
        assert TOKEN not in text and "\x1b" not in text and "\nrivven x" not in text


def test_suggested_grant_lifts_neither_a_deny_rule_nor_a_token_scope(broker, admin, rivven, user, client):
    admin.allow(user.user, Operation.READ, ResourceType.TOPIC, "wages", permission=Permission.DENY)
    admin.allow(user.user, Operation.ALL, ResourceType.GROUP, "g", permission=Permission.DENY)
    assert client.describe_topic("wages").error_code and look_up(client, "g")
    printed = rivven("authz", "denials", user.user)
    assert granted(printed) == [("produce", "topic:wages"), ("list", "topic:wages")]
    assert printed.count("It is denied by: 'acl: DENY") == 2
    made = api_of(broker, user).post("/v1/tokens", {"name": "narrow", "scope": ["topic:other:list"]})
    scoped = api_of(broker, token=made["token"])
    with pytest.raises(ClientFailed):
        scoped.get("/v1/users")
    assert {name: each["state"] for name, each in listed(scoped).items()} == {"cluster": "forbidden"}
    rivven("user", "disable", user.user)
    assert "The user is disabled" in rivven("authz", "denials", user.user)


def test_denial_list_reveals_no_other_users_and_no_name_the_caller_did_not_send(
    broker, admin, rivven, user, client
):
    topic = admin.create_topic()
    asked = m.MetadataRequest.MetadataRequestTopic(topic_id=admin.topic_id(topic), name=None)
    client.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=[asked]))
    assert list(listed(api_of(broker), principal=f"user:{user.user}")) == [f"topic:{topic}"]
    assert listed(api_of(broker, user)) == {}
    rivven("authz", "denials", "user:admin", by=user, code=Exit.DENIED)


def test_tenant_sees_its_own_denials_with_unprefixed_resource_names(broker, rivven):
    tenant, other = make_tenant(broker, "acme", ("prod", "dev")), make_tenant(broker, "other")
    alice = tenant.account()
    password = json.loads(rivven("user", "create", "bob", "--generate", "-o", "json", by=alice))["password"]
    bob = Account("bob@acme/prod", password)
    with Client(broker.connection(account=bob)) as client:
        assert look_up(client, "ledger")
        for path in "/v1/users", "/v1/tenants":
            with pytest.raises(ClientFailed):
                api_of(broker, bob).get(path)
        seen = rest.denials(tenant.api(None))["items"]
        assert sorted((each["realm"], each["resource"], each["state"]) for each in seen) == [
            ("acme", "cluster", "missing"),
            ("acme/prod", "cluster", "forbidden"),
            ("acme/prod", "group:ledger", "missing"),
        ]
        for api in api_of(broker), other.api(), other.api(None), tenant.api("dev"):
            assert "group:ledger" not in listed(api)
        assert "group:ledger" in listed(api_of(broker, bob))
        for command in commands(rivven("authz", "denials", "bob", by=alice)):
            rivven(*command, by=alice)
        assert look_up(client, "ledger") != ErrorCode.GROUP_AUTHORIZATION_FAILED
    api_of(broker, bob).get("/v1/users")
    rivven("topic", "create", "cards", by=alice)
    for resource, action in ("cluster", "ALTER"), ("topic:cards", "consume"):
        rivven(
            *f"acl create --principal user:bob --resource {resource} --action {action} --allow".split(),
            by=alice,
        )
    with pytest.raises(ClientFailed):
        api_of(broker, bob).post("/v1/exports", {"topic": "cards", "to": "other/prod", "unmask": ["pan"]})
    printed = rivven("authz", "denials", "bob", by=alice)
    assert commands(printed) == [] and "unmask on rule:pan" in printed


@pytest.mark.parametrize(
    "dialect", ["", "key.serializer=org.apache.kafka.common.serialization.StringSerializer"]
)
def test_doctor_command_checks_access_to_the_group_and_the_transactional_id(admin, rivven, user, dialect):
    topic, name = admin.create_topic(), user.user
    for operation in Operation.READ, Operation.WRITE:
        admin.allow(name, operation, ResourceType.TOPIC, topic)
    admin.allow(name, Operation.DESCRIBE, ResourceType.GROUP, name)

    def doctor(code):
        settings = f"group.id={name}\ntransactional.id={name}\n{dialect}"
        printed = rivven("doctor", "--topic", topic, "-o", "json", by=user, code=code, settings=settings)
        return {each["check"]: each for each in json.loads(printed)}

    found = doctor(Exit.DENIED)
    assert [found[check]["result"] for check in ("record", "group", "txn")] == ["ok", "failed", "failed"]
    assert f"--resource group:{name} --action consume" in found["group"]["cure"]
    for command in commands(rivven("authz", "denials", name)):
        rivven(*command)
    found = doctor(0)
    assert found["group"]["result"] == found["txn"]["result"] == "ok"
    assert name not in rivven("group", "list") + rivven("transaction", "list", "--all")
