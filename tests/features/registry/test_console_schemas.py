"""The console shows messages by their schemas, subjects, rules and findings within the caller's rights."""

import json
from base64 import b64decode
from urllib.parse import quote
from uuid import UUID

import pytest

from rivven.records.batch import Record, build_batch
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, now_ms, read_all
from tests.conformance.web import web_of
from tests.console.test_browser import HOSTILE, Console
from tests.console.visitor import Visitor
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.registry import RegistryHttp
from tests.shipped.tenants import make_tenant
from tests.unit.rules.test_walk_avro import written
from tests.unit.schemas.test_avro import field, record

pytestmark = pytest.mark.slow

CARD = "4111111111111111"
FIELDS = [field("id", "long"), field("card", "string", **{"confluent:tags": ["PCI"]})]
ORDER = record(*FIELDS, name="Order")
WITH_NOTE = record(*FIELDS, field("note", "string", default=""), name="Order")
PAYMENT = 'syntax = "proto3"; message Payment { int32 cents = 1; string currency = 2; }'
CARDS = {"name": "cards", "topics": ["orders"], "type": "MaskField"}
PII = {"name": "pii", "topics": ["notes"], "type": "DetectPii"}


def register(broker, subject, schema, type="AVRO", account=None):
    """What stands before a payload of the schema."""
    text = schema if type == "PROTOBUF" else json.dumps(schema)
    with RegistryHttp(broker, account) as registry:
        return b"\0" + registry.register(quote(subject, safe=""), text, schemaType=type).to_bytes(4)


def produce(kafka, topic, *messages):
    kafka.create_topic(topic)
    records = [Record(offset, now_ms(), *message) for offset, message in enumerate(messages)]
    assert kafka.produce(topic, bytes(build_batch(records))).error_code == 0


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("console")).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def kafka(broker):
    web = web_of(broker)
    first, second = (register(broker, "orders-value", schema) for schema in (ORDER, WITH_NOTE))
    name = register(broker, "orders-key", "string")
    payment = register(broker, "payments-value", PAYMENT, "PROTOBUF")
    price = register(broker, "prices-value", {"type": "object"}, "JSON")
    guid = UUID(web.get("/registry/subjects/payments-value/versions/1").json["guid"])
    with Client(broker.connection()) as kafka:
        produce(
            kafka,
            "orders",
            (name + b"\6ada", first + written(ORDER, {"id": 7001, "card": CARD}), []),
            (None, second + written(WITH_NOTE, {"id": 7002, "card": CARD, "note": HOSTILE}), []),
            (None, first + b"\2\x7e", []),
        )
        in_header = [("__value_schema_id", b"\1" + guid.bytes + b"\0")]
        produce(
            kafka, "payments", (None, payment + b"\0\x08\x2a\x12\3EUR", []), (None, b"\x08\x07", in_header)
        )
        produce(kafka, "prices", (bytes(8), price + b'{"net":1.50}', []))
        produce(kafka, "copies", (None, payment + b"\0\x08\x2a", []))
        tags = {"tags": ["PCI"], "key": "clear"}
        actions = [{"type": "warn", "severity": "high"}]
        pii = PII | {"config": {"patterns": [{"name": "credit_card"}], "actions": actions}}
        last4 = {"mask_patterns": {"PCI": "****{last4}"}}
        for rules in ([CARDS | {"config": tags}], [CARDS | {"config": tags | last4}, pii]):
            assert (answer := web.ask("PUT", "/v1/rules", {"rules": rules})).status == 200, answer.text
        produce(kafka, "notes", (None, json.dumps({"text": f"my card is {CARD}"}).encode(), []))
        yield kafka


@pytest.fixture(scope="module")
def admin(broker, kafka):
    return Visitor(web_of(broker))


@pytest.fixture(scope="module")
def analyst(broker, kafka):
    account = kafka.create_user()
    for topic in ("orders", "copies"):
        kafka.allow(account.user, Operation.READ, ResourceType.TOPIC, topic)
    return Visitor(web_of(broker).as_user(account))


def values(visitor, topic, **wanted):
    return [
        item["value"] for page in visitor.pages(topic, newest_first=False, **wanted) for item in page["items"]
    ]


def decoded(value):
    return json.loads(b64decode(value["decoded"]["data"]))


def test_messages_are_decoded_in_all_formats_and_keep_their_bytes(admin):
    first, second, damaged = values(admin, "orders")
    assert decoded(first) == {"id": 7001, "card": CARD} and decoded(second)["note"] == HOSTILE
    assert second["schema"] == {"type": "AVRO", "id": 2, "subject": "orders-value", "version": 2}
    assert b64decode(first["data"])[5:] == written(ORDER, {"id": 7001, "card": CARD})
    assert damaged["problem"] == "the field card is cut off" and "decoded" not in damaged
    prefixed, by_header = map(decoded, values(admin, "payments"))
    assert prefixed == {"cents": 42, "currency": "EUR"} and by_header["cents"] == 7
    (page,) = admin.pages("prices")
    assert b64decode(page["items"][0]["value"]["decoded"]["data"]) == b'{"net":1.50}'
    assert page["items"][0]["key"].keys() == {"size", "data"}


def test_the_search_finds_what_is_shown(admin):
    assert admin.found("orders", text="7002") == admin.found("orders", text='"NOTE"') == [(0, 1)]
    assert admin.found("orders", key="ada") == admin.found("payments", text='"cents": 42') == [(0, 0)]
    assert admin.found("orders", key="ad") == admin.found("orders", text="7003") == []


def test_a_masked_reader_sees_and_searches_only_masks(admin, analyst):
    assert [decoded(value)["card"] for value in values(analyst, "orders")] == ["****1111"] * 2
    assert len(admin.found("orders", text=CARD)) == 2 and analyst.found("orders", text=CARD) == []
    for condition, clear, masked in [
        (f"card = {CARD}", 2, 0),
        ("card > 4", 2, 0),
        ("card = ****1111", 0, 2),
        ("id > 7001", 1, 1),
    ]:
        counts = [len(who.found("orders", field=condition)) for who in (admin, analyst)]
        assert counts == [clear, masked], condition
    exported = values(analyst, "orders", left={0: [0, 2]}, whole=True)
    assert [decoded(value)["card"] for value in exported] == ["****1111"] * 2
    assert not [value for value in exported if CARD.encode() in b64decode(value["data"])]


def test_a_message_is_produced_by_its_schema(broker, kafka, admin):
    topic, order = kafka.create_topic(), {"id": 2**53 + 1, "card": "1"}

    def sent(text, visitor=admin, headers=(), **schema):
        value = {"text": text, "format": "schema", **schema}
        return visitor.ask("POST", f"/topics/{topic}/messages", value=value, headers=headers)

    for text, schema in [
        (json.dumps(order), {"subject": "orders-value", "version": 1}),
        ('{"cents": 42, "currency": "EUR"}', {"subject": "payments-value"}),
        ('{"net": 1.50}', {"subject": "prices-value"}),
    ]:
        assert sent(text, **schema).status == 200
    avro, protobuf, plain = kafka.values(topic)
    assert avro == register(broker, "orders-value", ORDER) + written(ORDER, order)
    assert (protobuf[5:], plain[5:]) == (b"\0\x08\x2a\x12\3EUR", b'{"net": 1.50}')
    for text, reason in [
        ('{"id": "x", "card": ""}', "field id"),
        ('{"id":\n', "line 1"),
        ('{"id": 1, "id": 2}', "twice"),
    ]:
        assert reason in sent(text, subject="orders-value").json["detail"]
    assert sent("{}", subject="prices-value", headers=[["__value_schema_id", ""]]).status == 422
    account = kafka.create_user()
    kafka.allow(account.user, Operation.WRITE, ResourceType.TOPIC, topic)
    writer = Visitor(web_of(broker).as_user(account))
    assert [sent("{}", writer, subject=name).status for name in ("prices-value", "nothing-value")] == [
        403
    ] * 2
    assert len(kafka.values(topic)) == 3


def test_rules_on_write_hold_for_the_console(broker, kafka):
    web = web_of(broker).as_user(make_tenant(broker, "ruled").account())
    actions = [{"type": "reject", "severity": "high"}]
    rule = PII | {"config": {"patterns": [{"name": "credit_card"}], "actions": actions}}
    assert (answer := web.ask("PUT", "/v1/rules", {"rules": [rule]})).status == 200, answer.text
    alice = Visitor(web)
    alice.do("POST", "/topics", name="notes", partitions=1)
    refused = alice.ask("POST", "/topics/notes/messages", value={"text": json.dumps({"card": CARD})})
    assert refused.status == 422 and "pii" in refused.json["detail"] and CARD not in refused.json["detail"]
    assert alice.do("POST", "/topics/notes/messages", value={"text": "{}"})["offset"] == 0


def test_only_schemas_that_the_caller_may_read_are_used_or_listed(admin, analyst):
    assert decoded(values(admin, "copies")[0])["cents"] == 42
    assert values(analyst, "copies")[0].keys() == {"size", "data"}
    assert analyst.found("copies", text="cents") == []
    assert [item["name"] for item in analyst.get("/subjects")["items"]] == ["orders-key", "orders-value"]
    assert [each["version"] for each in analyst.get("/subject", name="orders-value")["versions"]] == [2, 1]
    for name in ("payments-value", "nothing-value"):
        assert analyst.ask("GET", "/subject", name=name).status == 403
        assert analyst.ask("GET", "/subject/version", name=name, version=1).status == 403
    assert admin.ask("GET", "/subject/version", name="orders-value", version=3).status == 404
    assert analyst.ask("GET", "/v1/rules").status == analyst.ask("GET", "/v1/rules/findings").status == 403
    assert admin.ask("PUT", "/v1/rules", rules=[]).status == 405


def test_a_namespace_has_its_own_ids_and_an_import_those_of_the_exporter(broker, kafka):
    tenants, webs = {name: make_tenant(broker, name) for name in ("acme", "zeta")}, {}
    for name, tenant in tenants.items():
        webs[name] = web_of(broker).as_user(tenant.account())
        assert Visitor(webs[name]).get("/subjects")["items"] == []
        mark = register(broker, "orders-value", record(field(name, "int")), account=tenant.account())
        with Client(tenant.connection()) as client:
            produce(client, "orders", (None, mark + b"\2", []))
    assert webs["acme"].post("/v1/exports", {"topic": "orders", "to": "zeta/prod"}).status < 300
    assert webs["zeta"].post("/v1/imports", {"source": "acme/prod/orders", "alias": "theirs"}).status < 300
    zeta = Visitor(webs["zeta"])
    assert [decoded(values(zeta, topic)[0]) for topic in ("orders", "theirs")] == [{"zeta": 1}, {"acme": 1}]
    assert [item["name"] for item in zeta.get("/subjects")["items"]] == ["orders-value"]
    assert "acme" in zeta.get("/subject/version", name="theirs-value", version=1)["text"]
    assert zeta.get("/v1/rules")["rules"] == zeta.get("/v1/rules/findings")["findings"] == []


@pytest.mark.interop
@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
def test_the_pages_in_a_browser(broker, kafka, tmp_path):
    pages = {
        "decoded": ("topic?name=orders", '{"id": 7001, "card"', '"ada"'),
        "subjects": ("subjects", "orders-value AVRO 2 2 BACKWARD", "PROTOBUF"),
        "subject": ("subject?name=orders-value&version=2&against=1", '+ "name": "note",', "Changes from 1"),
        "rules": ("rules", "cards MaskField orders", "2 in force", "added pii", "changed cards"),
        "findings": ("findings", "notes /text credit_card"),
    }
    with Console(tmp_path, broker.pki.certificate) as console:
        console.open(f"{broker.admin_url()}/console")
        console.sees("Log in")
        console.log_in(broker.admin)
        for name, (address, *expected) in pages.items():
            console.screen()
            console.go(address)
            console.sees(*expected)
            assert not console.texts(".notice.bad, .notice.warn") and console.fits()
            assert not console.raw_values() and "false" not in console.text()
            console.picture(name)
            console.screen(360)
            assert console.fits()
        console.go("rules")
        console.click("2")
        console.sees('+ mask_patterns: {"PCI":"****{last4}"}')
        console.go("topic?name=orders")
        console.click("1")
        console.sees('"id": 7002,', "onerror=window.hacked", "AVRO schema 2, orders-value, version 2")
        console.click("Produce a copy")
        console.sees("orders-value, version 2 (AVRO)")
        console.submit("Produce")
        console.sees("at offset 3")
        first, copy = (read_all(kafka.fetch("orders", 0).records)[offset] for offset in (1, 3))
        assert (copy.key, copy.value) == (None, first.value)
        console.screen()
        console.click("Produce")
        console.sees("Produce to orders")
        console.enter(key='"bea"', value='{"id": "7003", "card": ""}')
        console.click("Produce")
        console.sees("The value does not fit its schema")
        console.enter(value='{"id": 7003, "card": "5500005555555559", "note": ""}')
        console.submit("Produce")
        console.sees('"bea" {"id": 7003, "card"')
        register(broker, HOSTILE, record(doc=HOSTILE))
        console.go("subjects")
        console.click(HOSTILE)
        console.sees(HOSTILE, '"doc"')
        assert not console.errors and not console.run("window.hacked")
