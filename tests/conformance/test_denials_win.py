"""A denial holds against rights on the cluster, and reaches a client whose user joins a denied group."""

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import CLUSTER_NAME, Operation, PatternType, Permission, ResourceType
from tests.conformance import bearer, delegation
from tests.conformance.client import Client, batch, fresh
from tests.conformance.live import Live
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.tenants import make_tenant

pytestmark = pytest.mark.slow

POLICIES = """
@id("suspended") forbid(principal in Group::"suspended", action, resource);
@id("closed") forbid(principal, action, resource is Topic) when { resource.name like "forbidden*" };
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    policies = tmp_path_factory.mktemp("policies")
    (policies / "all.cedar").write_text(POLICIES)
    extra = {
        "authorization": {"authorizers": ["acl", "rbac", "cedar"], "cedar": {"policy_dir": str(policies)}},
        "tenants": {"policy_dir": str(policies)},
        "auth": {"mechanism": ["SCRAM-SHA-256", "PLAIN", "OAUTHBEARER"]},
        "admin": {"enabled": True, "bind": "127.0.0.1:0"},
    }
    with ShippedBroker(tmp_path_factory.mktemp("broker"), extra=extra) as made:
        yield made


@pytest.fixture
def admin(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture
def operator(admin):
    """A user with every right on the cluster, who is denied the topics and groups `denied*`."""
    account = admin.create_user()
    admin.allow(account.user, Operation.ALL, ResourceType.CLUSTER, CLUSTER_NAME)
    for kind in (ResourceType.TOPIC, ResourceType.GROUP):
        admin.allow(
            account.user,
            Operation.ALL,
            kind,
            "denied",
            permission=Permission.DENY,
            pattern=PatternType.PREFIXED,
        )
    return account


def suspend(web, user):
    assert web.ask("PATCH", f"/v1/users/{user}", {"add_groups": ["suspended"]}).status == 200


@pytest.mark.parametrize("prefix", ["open", "denied", "forbidden"])
def test_topics_are_created_and_deleted_as_explained(broker, admin, operator, prefix):
    old, new = admin.create_topic(fresh(prefix)), fresh(prefix)
    client = AdminClient(broker.connection(account=operator).librdkafka())
    errors = {
        f"action=create&resource=topic:{new}": client.create_topics([NewTopic(new, 1)])[new].exception(60),
        f"action=delete&resource=topic:{old}": client.delete_topics([old])[old].exception(60),
    }
    web, allowed = web_of(broker).as_user(operator), prefix == "open"
    for query, error in errors.items():
        assert (error and error.args[0].code()) == (None if allowed else E.TOPIC_AUTHORIZATION_FAILED)
        assert web.get(f"/v1/authz/explain?{query}").json["allowed"] is allowed
        holders = [each["principal"] for each in web.get(f"/v1/authz/who-can?{query}").json["holders"]]
        assert (f"user:{operator.user}" in holders) is allowed


def test_denied_topic_survives_the_other_ways_to_delete_it(broker, admin, operator):
    topic, web = admin.create_topic(fresh("denied")), web_of(broker).as_user(operator)
    by_id = m.DeleteTopicsRequest.DeleteTopicState(name=None, topic_id=admin.topic_id(topic))
    with Client(broker.connection(account=operator)) as client:
        [answer] = client.call(ApiKey.DELETE_TOPICS, 6, m.DeleteTopicsRequest(topics=[by_id])).responses
    assert answer.error_code == E.TOPIC_AUTHORIZATION_FAILED
    assert web.ask("DELETE", f"/v1/topics/{topic}").status == 403
    assert web.post("/v1/keys/shred", {"topic": topic}).status == 403
    assert admin.delete_topic(topic) == E.NONE
    assert web.post(f"/v1/deleted-topics/{topic}/purge", {}).status == 403


def test_listing_through_the_cluster_leaves_out_denied_groups(broker, admin, operator):
    topic = admin.create_topic()
    for group in ("open", "denied"):
        assert admin.commit(group, topic, 0) == E.NONE
    with Client(broker.connection(account=operator)) as client:
        listed = client.call(ApiKey.LIST_GROUPS, 4, m.ListGroupsRequest()).groups
    assert [each.group_id for each in listed] == ["open"]


def test_user_who_is_forbidden_everything_can_only_give_up_its_tokens(broker, admin, operator):
    web = web_of(broker).as_user(operator)
    token = web.post("/v1/tokens", {"name": "before"}).json["info"]["id"]
    suspend(web_of(broker), operator.user)
    with Client(broker.connection(account=operator)) as client:
        assert client.delete_topic(admin.create_topic()) == E.TOPIC_AUTHORIZATION_FAILED
        made = client.call(ApiKey.CREATE_DELEGATION_TOKEN, 2, m.CreateDelegationTokenRequest())
    assert made.error_code == E.DELEGATION_TOKEN_AUTHORIZATION_FAILED
    assert web.post("/v1/tokens", {"name": "after"}).status == 403
    assert web.post(f"/v1/tokens/{token}/rotate", {}).status == 403
    assert web.ask("DELETE", f"/v1/tokens/{token}").status < 300


@pytest.mark.parametrize("login", ["password", "token"])
def test_joining_a_denied_group_stops_parked_and_busy_clients(broker, admin, login):
    account = admin.create_user()
    admin.allow(account.user, Operation.ALL, ResourceType.TOPIC, "*")
    connection = broker.connection(account=account)
    if login == "token":
        token = web_of(broker).as_user(account).post("/v1/tokens", {"name": "t"}).json["token"]
        connection = broker.connection(account=Account(account.user, token)).with_mechanism("PLAIN")
    topic = admin.create_topic()
    with Client(connection) as reader, Client(connection) as writer:
        running = Live(reader, "parked", admin.create_topic()), Live(writer, "busy", topic)
        suspend(web_of(broker), account.user)
        for live in running:
            live.wait_until_closed()
    with Client(connection) as again:
        assert again.produce(topic, batch(b"v")).error_code == E.TOPIC_AUTHORIZATION_FAILED


def test_joining_a_denied_group_ends_sessions_of_the_console_and_of_delegation_tokens(broker, admin):
    account, topic = admin.create_user(), admin.create_topic()
    admin.allow(account.user, Operation.ALL, ResourceType.TOPIC, topic)
    connection = broker.connection(account=account)
    with Client(connection) as owner:
        token = delegation.made(owner)
    visitor = Visitor(web_of(broker).as_user(account))
    assert visitor.ask("GET", f"/topics/{topic}").status == 200
    with delegation.logged_in(connection, token) as running:
        running.produced(topic, b"v")
        suspend(web_of(broker), account.user)
        assert running.is_closed()
    broker.until(lambda: visitor.ask("GET", f"/topics/{topic}").status == 401)
    with delegation.logged_in(connection, token) as again:
        assert again.produce(topic, batch(b"v")).error_code == E.TOPIC_AUTHORIZATION_FAILED


@pytest.mark.parametrize("origin", ["password", "token"])
def test_joining_a_denied_group_ends_an_exchanged_token(broker, origin):
    tenant = make_tenant(broker, f"by-{origin}")
    owner = asking = web_of(broker).as_user(tenant.account())
    if origin == "token":
        asking = owner.with_token(owner.post("/v1/tokens", {"name": "t"}).json["token"])
    exchanged = asking.post(f"/v1/tenants/{tenant.name}/token/exchange", {}).json["access_token"]
    with bearer.login(broker, exchanged) as running:
        assert bearer.works(running)
        suspend(owner, tenant.user)
        assert running.is_closed()
    assert owner.with_token(exchanged).get("/v1/whoami").status == 401


def test_suspended_delegate_of_a_tenant_loses_its_sessions_and_its_rights_on_roles(broker):
    owner = web_of(broker).as_user(make_tenant(broker, "acme", ("prod",)).account())
    account = Account("dan@acme/prod", owner.post("/v1/users", {"name": "dan"}).json["password"])
    rbac, delegate = "/v1/tenants/acme/rbac", owner.as_user(account)
    policy = {"subject": "role:viewer", "action": "rbac.view", "object": "namespace:acme/prod"}
    assert owner.post(f"{rbac}/policies", policy).status == 204
    assert owner.post(f"{rbac}/groupings", {"role": "role:viewer", "user": "user:dan"}).status == 204

    def served_and_explained():
        explained = delegate.get("/v1/authz/explain?action=rbac.view&resource=topic:t").json["allowed"]
        return delegate.get(f"{rbac}/policies").status, explained

    assert served_and_explained() == (200, True)
    with Client(broker.connection(account=account)) as client:
        live = Live(client, "idle", "")
        suspend(owner, "dan")
        live.wait_until_closed()
    assert served_and_explained() == (403, False)
