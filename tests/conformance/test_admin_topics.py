"""The Admin API's topic routes follow the rules of Kafka's requests."""

import pytest
from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient

from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fresh
from tests.conformance.web import web_of
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import make_tenant
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

TOPICS = "/v1/topics"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"delete.topic.grace.ms": 3_600_000, "group.initial.rebalance.delay.ms": 0}
    with ShippedBroker(tmp_path_factory.mktemp("topics"), settings=settings).unharmed() as made:
        yield made


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as made:
        yield made


@pytest.fixture
def web(broker):
    return web_of(broker)


def refusal(web, method, path, body=None):
    """The problem of a request, which its dry run must have too."""
    dry, real = (web.ask(method, root + path, body) for root in ("/dry-run", ""))
    assert real.status >= 400 and dry.json == real.json
    return real.status, real.json.get("error")


def test_admin_api_creates_alters_and_deletes_a_topic(broker, client, web):
    one, new = f"{TOPICS}/sales", {"name": "sales", "partitions": 2, "settings": {"retention.ms": "1h"}}
    assert (web.post(f"/dry-run{TOPICS}", new).status, web.get(one).status) == (204, 404)
    made = web.post(TOPICS, new)
    assert (made.status, made.json) == (201, {"name": "sales", "partitions": 2, "replication_factor": 1})
    assert refusal(web, "POST", TOPICS, new) == (409, "TOPIC_ALREADY_EXISTS")
    client.produced("sales", b"a", b"b")
    shown = web.get(one).json
    assert (shown["settings"], shown["records"]) == ({"retention.ms": "3600000"}, 2) and shown["size_bytes"]
    change = {"partitions": 3, "settings": {"retention.ms": None, "retention.bytes": 5000}}
    assert web.ask("PATCH", f"/dry-run{one}", change).status == 204
    assert web.ask("DELETE", f"/dry-run{one}").status == 204
    assert web.ask("DELETE", f"{one}?dry_run=true").status == 422
    assert web.get(one).json == shown
    assert [web.ask("PATCH", one, change).status for _ in range(2)] == [204, 204]
    assert web.get(one).json["settings"] == {"retention.bytes": "5000"}
    admin = AdminClient(broker.connection().librdkafka())
    assert len(admin.list_topics(timeout=60).topics["sales"].partitions) == 3
    assert web.ask("DELETE", one).json == {"name": "sales", "grace_ms": 3_600_000}
    assert refusal(web, "DELETE", one)[0] == refusal(web, "PATCH", one, change)[0] == 404
    assert web.post("/v1/deleted-topics/sales/restore", {}).status == 200
    assert client.values("sales") == [b"a", b"b"]
    trail.wait_for(broker, lambda e: (e["event_type"], e["resource"]) == ("topic_delete", "topic:sales"))


def test_invalid_topic_request_to_the_admin_api_changes_nothing(client, web):
    one = f"{TOPICS}/{client.create_topic(partitions=2)}"
    before = web.get(TOPICS).json
    for body in (
        {"name": "a b"},
        {"name": "\ud800"},
        {"name": "@a/b.1/c"},
        {"partitions": 0},
        {"partitions": 2**31 - 1},
        {"replication_factor": 2},
        {"settings": {"retention.ms": "\ud800"}},
        {"settings": {"retention.ms": "é" * 30_000}},
    ):
        assert refusal(web, "POST", TOPICS, {"name": "bad"} | body)[0] == 422, body
    for body in (
        {},
        {"partitions": 3, "settings": {"retention.ms": "soon"}},
        {"partitions": 1, "settings": {"retention.ms": "1"}},
    ):
        assert refusal(web, "PATCH", one, body)[0] == 422
    assert web.get(TOPICS).json == before


def test_admin_api_refuses_to_delete_protected_and_internal_topics(broker, client, web):
    always, read = (client.create_topic(deletion_protection=kind) for kind in ("always", "while_read"))
    assert web.ask("DELETE", f"/dry-run{TOPICS}/{read}").status == 204
    consumer = Consumer(broker.connection().librdkafka() | {"group.id": read})
    try:
        consumer.subscribe([read])
        until(lambda: consumer.poll(0.05) is None and consumer.assignment())
        for name in always, read:
            assert refusal(web, "DELETE", f"{TOPICS}/{name}") == (422, "POLICY_VIOLATION")
    finally:
        consumer.close()
    assert refusal(web, "DELETE", f"{TOPICS}/__consumer_offsets")[0] == 422


def test_admin_api_lists_and_changes_only_topics_that_the_user_has_rights_on(client, web):
    prefix, account = fresh(), client.create_user()
    a, hidden, c, d = (client.create_topic(prefix + end) for end in "abcd")
    for name in a, c, d:
        client.allow(account.user, Operation.DESCRIBE, ResourceType.TOPIC, name)
    user = web.as_user(account)
    first = user.get(f"{TOPICS}?limit=2").json
    second = user.get(f"{TOPICS}?limit=2&after={first['next']}").json
    shown = [
        (each["name"], each["settings"], each["size_bytes"]) for each in first["items"] + second["items"]
    ]
    assert (shown, second["next"]) == ([(name, None, None) for name in (a, c, d)], None)
    assert len(web.get(f"{TOPICS}?prefix={prefix}").json["items"]) == 4
    assert user.get(f"{TOPICS}/{hidden}").status == 403
    for name in a, hidden, "absent":
        assert refusal(user, "POST", TOPICS, {"name": name})[0] == 403
        assert refusal(user, "DELETE", f"{TOPICS}/{name}")[0] == 403
        for body in {"partitions": 1}, {"settings": {"retention.ms": "1"}}:
            assert refusal(user, "PATCH", f"{TOPICS}/{name}", body)[0] == 403
    client.allow(account.user, Operation.CREATE, ResourceType.TOPIC, "own")
    assert user.post(TOPICS, {"name": "own"}).status == 201


def test_admin_topic_routes_hold_a_tenant_to_its_namespace_and_quota(broker, client, web):
    of_root, path = client.create_topic(), "/v1/tenants/acme/namespaces/prod/topics"
    tenant = web.as_user(make_tenant(broker, "acme", {"prod": {"topics": 1}}).account())
    assert tenant.post(path, {"name": "one"}).status == 201
    assert refusal(tenant, "POST", path, {"name": "two"}) == (422, "POLICY_VIOLATION")
    assert [each["name"] for each in tenant.get(path).json["items"]] == ["one"]
    assert refusal(tenant, "DELETE", f"{path}/{of_root}")[0] == 404
    assert refusal(web, "DELETE", f"{path}/one")[0] == 403
    assert refusal(web, "DELETE", f"{TOPICS}/@acme%2Fprod.1%2Fone")[0] == 404
    assert tenant.ask("DELETE", f"{path}/one").status == 200
