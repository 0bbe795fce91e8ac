"""The console shows the operator all tenants, and a tenant's user only its own namespace."""

from base64 import b64decode
from contextlib import closing

import pytest
from confluent_kafka import Consumer

from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.console.pages import Console
from tests.console.visitor import Visitor
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.connection import Account
from tests.shipped.tenants import make_tenant
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("console")).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def acme(broker):
    """The root and both tenants have `orders` and `billing`, and a topic, a user and a rule of their own."""
    acme, zeta = make_tenant(broker, "acme", quotas={"topics": 5}), make_tenant(broker, "zeta")
    for name, owner in {"root": broker, "acme": acme, "zeta": zeta}.items():
        with Client(owner.connection()) as client:
            client.create_topic("orders")
            client.create_topic(f"of-{name}")
            client.produced("orders", f"order of-{name}".encode(), b"second")
            assert client.commit("billing", "orders", 1) == client.commit(f"of-{name}", "orders", 2) == 0
            client.create_user(f"of-{name}")
    return acme


def visitor(broker, account):
    return Visitor(web_of(broker).as_user(account))


def names(answer):
    return [item["name"] for item in answer["items"]]


def test_console_lets_a_tenant_see_and_change_only_its_own_resources(broker, acme):
    alice = visitor(broker, acme.account())
    assert names(alice.get("/topics")) == ["of-acme", "orders"]
    assert alice.get("/topics/orders")["end"] == 2
    (page,) = alice.pages("orders", text="order")
    assert [b64decode(item["value"]["data"]) for item in page["items"]] == [b"order of-acme"]
    assert names(alice.get("/groups")) == ["billing", "of-acme"]
    assert names(alice.get("/v1/users")) == ["alice", "of-acme"]
    assert [
        item["to"]
        for item in alice.get("/group/plan", group="billing", topic="orders", to="earliest")["items"]
    ] == [0]
    alice.do("PUT", "/group/offsets", group="billing", topic="orders", offsets={0: 0})
    alice.do(
        "POST", "/acls", principal="user:bob", resource="topic:orders", action="READ", permission="allow"
    )
    assert [rule["resource"] for rule in alice.get("/acls")["items"]] == ["topic:orders"]
    operator = visitor(broker, broker.admin)
    assert [who.get("/group", group="billing")["lag"] for who in (alice, operator)] == [2, 1]
    assert names(operator.get("/topics")) == ["of-root", "orders"] and operator.get("/acls")["items"] == []
    shown = [
        str(each)
        for each in (alice.get("/me"), alice.get("/partitions"), alice.get("/topics", internal=True))
    ]
    assert not [text for text in shown if "@acme" in text or "zeta" in text or "__consumer" in text]


def test_console_lets_a_tenant_produce_and_delete_in_its_namespace(broker, acme):
    alice, operator = visitor(broker, acme.account()), visitor(broker, broker.admin)
    for who in (alice, operator):
        who.do("POST", "/topics", name="notes", partitions=1)
        assert who.do("POST", "/topics/notes/messages", value={"text": "note"})["offset"] == 0
        who.do("PUT", "/group/offsets", group="readers", topic="notes", offsets={0: 0})
    with closing(
        Consumer(acme.connection().librdkafka(group_id="readers", client_id="own", enable_auto_commit=False))
    ) as consumer:
        consumer.subscribe(["notes"])
        assert consumer.poll(60).value() == b"note"
        readers = [who.get("/partitions", topic="notes")["items"][0]["readers"] for who in (alice, operator)]
        assert [[(each["group"], each["client_id"]) for each in some] for some in readers] == [
            [("readers", "own")],
            [],
        ]
    alice.do("DELETE", "/topics/notes/messages", offsets={0: 1})
    until(lambda: alice.ask("DELETE", "/group", group="readers").status == 204)
    assert [who.found("notes") for who in (alice, operator)] == [[], [(0, 0)]]
    assert [names(who.get("/groups", topic="notes")) for who in (alice, operator)] == [[], ["readers"]]
    operator.do("DELETE", "/group", group="readers")
    for who in (alice, operator):
        who.do("DELETE", "/topics/notes")


def test_console_denies_a_tenant_access_to_operator_pages_and_other_tenants(broker, acme):
    alice = visitor(broker, acme.account())
    for route in ("/sessions", "/expiries"):
        assert alice.ask("GET", route, node=1).status == 403
    for route in ("tenants", "tenants/zeta", "tenants/zeta/usage", "tenants/zeta/users", "cluster", "keys"):
        assert alice.ask("GET", f"/v1/{route}").status == 403, route
    assert alice.ask("PATCH", "/v1/tenants/acme", quotas={"topics": 100}).status == 403
    for name in ("of-root", "of-zeta", "@zeta%2Fprod.6%2Forders", "__consumer_offsets"):
        assert alice.ask("GET", f"/topics/{name}").status == 404, name
    assert alice.ask("GET", "/group", group="of-zeta").status == 404


def test_console_shows_a_namespace_its_own_charts_and_quotas(broker, acme):
    alice, idle, operator = (
        visitor(broker, who) for who in (acme.account(), acme.account(None), broker.admin)
    )

    def stored(who):
        return who.get("/history")["charts"]["storage"][-1]

    own = sum(topic["bytes"] for topic in alice.get("/topics")["items"])
    broker.until(lambda: stored(alice) == own)
    assert stored(operator) > 3 * own - 10 and not stored(idle)
    written = [any(who.get("/history")["charts"]["produced_records"]) for who in (alice, idle)]
    assert written == [True, False] and alice.ask("GET", "/disks").status == 403
    alice.do("PATCH", "/quotas", entity={"user": "bob"}, values={"producer_byte_rate": "1MiB"})
    assert [len(who.get("/quotas")["items"]) for who in (alice, idle, operator)] == [1, 0, 0]


def test_console_login_to_a_tenant_selects_its_default_namespace(broker, acme):
    alice = visitor(broker, acme.account(None))
    alice.do("POST", "/topics", name="plain", partitions=1)
    assert (alice.get("/me")["namespace"], names(alice.get("/topics"))) == ("acme/default", ["plain"])
    alice.do("DELETE", "/topics/plain")


def test_console_shows_no_tenants_to_a_read_only_root_user(broker, acme):
    operator, account = web_of(broker), Account("of-root", "Pass-word 42!")
    assert operator.post("/v1/roles/readonly/members", {"members": ["user:of-root"]}).status < 300
    reader = visitor(broker, account)
    with Client(acme.connection()) as client:
        client.describe_topic("orders")
        sessions = [who.get("/sessions", node=1)["items"] for who in (reader, visitor(broker, broker.admin))]
    assert ["acme/prod" in str(each) for each in sessions] == [False, True]
    assert {
        reader.ask("GET", route).status for route in ("/v1/tenants", "/v1/namespaces", "/v1/tenants/acme")
    } == {403}
    snapshots = [who.get("/v1/metadata") for who in (operator.as_user(account), operator)]
    assert [(each.status, b"acme" in each.text) for each in snapshots] == [(200, False), (200, True)]
    kinds = {item["kind"] for item in snapshots[1].json["items"] if "acme" in str(item)}
    assert kinds == {"tenant", "namespace", "topic"}


@pytest.mark.interop
@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
@pytest.mark.nightly
def test_console_creates_a_tenant_and_a_namespace_in_a_browser(broker, acme, tmp_path):
    with Console(tmp_path, broker.pki.certificate) as console:
        console.open(f"{broker.admin_url()}/console")
        console.sees("Log in")
        console.log_in(broker.admin)
        console.go("tenants")
        console.click("New tenant")
        console.submit("Create", name="nova", admin="nora", quotas="storage=1TB")
        password = console.secret()
        console.sees("nova active", "storage 1 TiB")
        console.go("tenant?name=acme")
        console.sees("acme/prod active 2", "Partitions")

        console.log_in(acme.account())
        assert not {"Brokers", "Sessions", "Keys", "Expiry", "Tenants"} & set(console.texts("nav a"))
        for page, text in {
            "overview": "Messages in",
            "quotas": "New quota",
            "transactions": "No transactions",
            "topics": "of-acme",
            "topic?name=orders": "order of-acme",
            "groups": "billing",
            "users": "of-acme",
            "tokens": "No tokens",
            "roles": "built-in",
            "acls": "New ACL",
            "rights": "user:alice",
            "denials?action=consume&resource=topic:orders": "orders",
            "usage": "Tenant acme",
            "tenants": "There is no such page",
        }.items():
            console.go(page)
            console.sees(text)
            assert not [
                word
                for word in ("zeta", "of-root", "@acme", "do not have permission")
                if word in console.text()
            ], page

        console.log_in(Account("nora@nova/default", password))
        console.go("namespaces")
        console.click("New namespace")
        console.submit("Create", name="test", quotas="topics=3")
        console.sees("nova/test active", "topics 3")
        assert not console.errors
