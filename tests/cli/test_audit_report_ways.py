"""Each way to a topic, and each kind of login, stands in the report under the right name."""

from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from confluent_kafka import Producer, ShareConsumer

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven_client.admin.security import Rule
from tests.cluster.processes import Machine
from tests.conformance import bearer, delegation
from tests.conformance.client import Client, batch
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.caches.web import web
from tests.features.data_rules.masks import mask
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.erasures import NO_WAIT
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.pki import make_pki
from tests.shipped.tenants import admin_of, make_tenant, rivven_as
from tests.shipped.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]

PASSWORD = "Pass-word 42!"
CARD = b'{"card": "4111 1111"}'
READS = {"topic:orders": ["consume"], "rule:cards": ["unmask"]}
WRITES = {"topic:orders": ["produce"]}
ROLES = {
    "queue": READS | {"group:workers": ["consume"]},
    "browser": READS,
    "eraser": READS | {"topic:orders": ["consume", "erase"]},
    "cacher": {"topic:cache.logins": ["produce", "consume"]},
    "delegate": WRITES,
    "transactor": WRITES | {"transactional-id:pay-*": ["produce"]},
    "careless": {"topic:valid": ["produce"]},
}
POLICIES = """
@id("audits") permit(principal == User::"policed", action == Action::"Read", resource == Topic::"orders");
@id("silent") permit(principal == User::"nobody", action == Action::"Read", resource == Topic::"orders");
"""


@pytest.fixture(scope="module")
def issuer(tmp_path_factory):
    with ScriptedIssuer(make_pki(tmp_path_factory.mktemp("issuer") / "pki")) as issuer:
        yield issuer


@pytest.fixture(scope="module", params=[1, pytest.param(2, marks=pytest.mark.cluster)])
def broker(request, tmp_path_factory, issuer):
    policies = tmp_path_factory.mktemp("policies")
    (policies / "all.cedar").write_text(POLICIES)
    engines = {"authorizers": ["acl", "rbac", "cedar"], "cedar": {"policy_dir": str(policies)}}
    trusted = issuer.settings(groups_claim="groups", group_roles={"staff": "browser", "zoo": "delegate"})
    extra = {
        "authorization": engines | {"super_users": ["User:admin"]},
        "auth": {"oidc": {"issuers": [trusted]}},
    }
    broker = ShippedBroker(tmp_path_factory.mktemp("ways"), settings=NO_WAIT, extra=extra)
    listener = bearer.LISTENER
    if request.param > 1:
        machine = Machine(broker)
        machine.with_count(request.param)
        listener = listener | {"bind": f"127.0.0.1:{machine.port}"}
    broker.change(listeners=[listener])
    with broker.unharmed():
        yield broker


def topics(report):
    return {
        (row["topic"], row["principal"].removeprefix("user:")): " ".join(
            [*(each for each in ("wrote", "read", "refused") if row[each]), *row["unmasked"]]
        )
        for row in report["topics"]
        if row["principal"] != "user:admin"
    }


def not_used(report, *sections):
    rows = (row for section in sections for row in report[section] if row["state"] != "used")
    return {f"{row['holder']} {row['name'].partition(' (')[0]}".strip(): row["state"] for row in rows}


def at_leader(connection, topic):
    with Client(connection) as client:
        found = client.metadata(topic)
    [leader] = (each for each in found.brokers if each.node_id == found.topics[0].partitions[0].leader_id)
    return replace(connection, bootstrap=f"{leader.host}:{leader.port}")


def test_audit_report_attributes_every_access_path_and_login_type_to_the_right_user(broker, issuer):
    def connection(name, topic="orders"):
        return at_leader(broker.connection(), topic).as_user(Account(name, PASSWORD))

    with admin_of(broker) as admin:
        admin.create_topic("orders", partitions=1, settings={"erasure.enable": "true"})
        admin.create_topic("valid", partitions=1)
        admin.create_cache("logins", timedelta(hours=1), partitions=1)
        admin.add_data_rules([mask("orders"), {"name": "valid", "topics": ["valid"], "type": "Validate"}])
        admin.alter_group("workers", {"share.auto.offset.reset": "earliest"})
        admin.put_user("policed", PASSWORD)
        for name, permissions in ROLES.items():
            admin.put_user(name, PASSWORD)
            admin.create_role(name, permissions)
            admin.grant(name, f"user:{name}")

        producer = Producer(connection("transactor").librdkafka(transactional_id="pay-1"))
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce("orders", CARD, key=b"ann")
        producer.commit_transaction(60)
        with Client(connection("delegate")) as client:
            token, _ = delegation.made(client), delegation.made(client)
        with delegation.logged_in(connection("delegate"), token) as client:
            client.produced("orders", CARD)
        with ShareConsumer(connection("queue").librdkafka(group_id="workers")) as consumer:
            consumer.subscribe(["orders"])
            assert CARD in until(lambda: [each.value() for each in consumer.poll(1)], 120)
        with web(broker, Account("cacher", PASSWORD)) as http:
            assert http.put("/v1/caches/logins/ann", content=b"dark").status_code == 204
            assert http.get("/v1/caches/logins/ann").content == b"dark"
        assert Visitor(web_of(broker).as_user(Account("browser", PASSWORD))).found("orders")
        # The trail has only the first hundred groups of a user.
        groups = ["staff", *(f"team-{number}" for number in range(150)), "zoo"]
        with Client(connection("jo"), login=False) as client:
            client.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism=bearer.MECHANISM))
            assert not client.token(bearer.message(issuer.token("jo", groups=groups)))
            client.produced("orders", CARD)
            assert CARD in client.values("orders")
        with Client(connection("policed")) as client:
            assert CARD not in client.values("orders")
        with Client(connection("careless", "valid")) as client:
            assert client.produce("valid", batch(b"no schema")).error_code
        done = rivven_as(broker, Account("eraser", PASSWORD), "erase", "orders", "--key", "ann", "--yes")
        assert done.returncode == 0, done.stderr

        report = admin.audit_report()
    assert topics(report) == {
        ("cache.logins", "cacher"): "wrote read",
        ("orders", "browser"): "read cards",
        ("orders", "delegate"): "wrote",
        ("orders", "eraser"): "read cards",
        ("orders", "jo"): "wrote read cards",
        ("orders", "policed"): "read",
        ("orders", "queue"): "read cards",
        ("orders", "transactor"): "wrote",
        ("valid", "careless"): "wrote refused",
    }
    assert not any(row["maybe_unmasked"] or row["note"] for row in report["topics"])
    assert not_used(report, "grants", "users") == {
        "silent": "cannot tell",
        "group:zoo role:delegate": "cannot tell",
    }
    assert {token.token_id in row["name"]: row["state"] for row in report["tokens"]} == {
        True: "used",
        False: "unused",
    }
    assert report["verdict"] == "intact"
    assert len(report["trails"]) == len(broker.ready.get("processes", [broker]))


@pytest.mark.parametrize("realm", ["", "@acme/prod"])
def test_audit_report_accounts_for_sessions_opened_before_its_period(broker, realm):
    """The lister's requests leave no line, and the reader's only a count."""

    def login(name):
        connection = at_leader(admin_connection, "long").as_user(Account(name + realm, PASSWORD))
        return stack.enter_context(Client(connection))

    tenant = make_tenant(broker, "acme") if realm else None
    admin_connection = tenant.connection() if realm else broker.connection()
    with ExitStack() as stack:
        admin = stack.enter_context(tenant.admin() if realm else admin_of(broker))
        admin.create_topic("long", partitions=1)
        for name, right in {
            "stays": "read",
            "lists": "describe",
            "leaves": "describe",
            "new": "read",
        }.items():
            admin.put_user(name, PASSWORD)
            admin.add_rules(Rule(f"User:{name}", "*", "topic", "long", "literal", right, "allow"))
        stays, lists, leaves = map(login, ("stays", "lists", "leaves"))
        assert not stays.fetch("long", 0, max_wait_ms=0).error_code
        admin.audit_report()
        since = datetime.now(UTC)
        assert not stays.fetch("long", 0, max_wait_ms=0).error_code
        for client in lists, leaves:
            assert client.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=None)).topics
        end = datetime.now(UTC)
        leaves.close()
        new = login("new")
        for _ in range(3):
            assert not new.fetch("long", 0, max_wait_ms=0).error_code
        until(lambda: datetime.fromisoformat(admin.audit_report()["until"]) > end)
        report = admin.audit_report(since=since, until=end)
    assert {name: uses for name, uses in topics(report).items() if name[0] == "long"} == {
        ("long", "stays"): "read"
    }
    for section in "grants", "users":
        states = {row["holder"].removeprefix("user:"): row["state"] for row in report[section]}
        assert [states[name] for name in ("stays", "lists", "leaves", "new")] == [
            *("used", "cannot tell", "cannot tell", "needed")
        ]
