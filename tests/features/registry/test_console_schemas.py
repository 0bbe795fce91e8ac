"""The console shows messages by their schemas, subjects, rules and findings within the caller's rights."""

import json
from base64 import b64decode
from dataclasses import replace
from urllib.parse import quote
from uuid import UUID

import pytest

from rivven.records.batch import Record, build_batch
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, now_ms, read_all
from tests.conformance.web import web_of
from tests.console.pages import HOSTILE, Console
from tests.console.shop import PASSWORD
from tests.console.visitor import Visitor
from tests.features.data_rules.samples import ENCRYPT_PII
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.connection import Account
from tests.shipped.registry import RegistryHttp
from tests.shipped.tenants import make_tenant
from tests.unit.rules.avro_values import written
from tests.unit.schemas.avro_schemas import field, record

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
    extra = {"auth": {"scram": {"iterations": 4096}}}
    with ShippedBroker(tmp_path_factory.mktemp("console"), extra=extra).unharmed() as broker:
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


def test_console_decodes_messages_of_all_schema_formats_and_keeps_their_bytes(admin):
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


def test_console_search_matches_the_decoded_text_of_messages(admin):
    assert admin.found("orders", text="7002") == admin.found("orders", text='"NOTE"') == [(0, 1)]
    assert admin.found("orders", key="ada") == admin.found("payments", text='"cents": 42') == [(0, 0)]
    assert admin.found("orders", key="ad") == admin.found("orders", text="7003") == []


def test_console_shows_and_searches_only_masked_values_for_a_masked_reader(admin, analyst):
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


def test_console_encodes_a_produced_message_by_its_schema(broker, kafka, admin):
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


def test_console_writes_nothing_in_clear_under_a_rule_that_encrypts(broker, kafka):
    tenant = make_tenant(broker, "encrypting").account()
    alice = Visitor(web_of(broker).as_user(tenant))
    schema = json.dumps(record(field("name", "string", **{"confluent:tags": ["PII"]})))

    def sent(**version):
        value = {"text": '{"name": "Ada"}', "format": "schema", **version}
        return alice.ask("POST", "/topics/people/messages", value=value)

    with Client(broker.connection(account=tenant)) as client, RegistryHttp(broker, tenant) as registry:
        client.create_topic("people")
        registry.register("people-value", schema)
        assert sent().status == 200
        registry.register("people-value", schema, ruleSet=ENCRYPT_PII)
        for refused in (sent(), sent(version=1)):
            assert refused.status == 422 and "ENCRYPT" in refused.json["detail"]
        assert len(client.values("people")) == 1


def test_write_rules_apply_to_messages_produced_in_the_console(broker, kafka):
    web = web_of(broker).as_user(make_tenant(broker, "ruled").account())
    actions = [{"type": "reject", "severity": "high"}]
    rule = PII | {"config": {"patterns": [{"name": "credit_card"}], "actions": actions}}
    assert (answer := web.ask("PUT", "/v1/rules", {"rules": [rule]})).status == 200, answer.text
    alice = Visitor(web)
    alice.do("POST", "/topics", name="notes", partitions=1)
    refused = alice.ask("POST", "/topics/notes/messages", value={"text": json.dumps({"card": CARD})})
    assert refused.status == 422 and "pii" in refused.json["detail"] and CARD not in refused.json["detail"]
    assert alice.do("POST", "/topics/notes/messages", value={"text": "{}"})["offset"] == 0


def test_console_uses_and_lists_only_schemas_that_the_caller_may_read(admin, analyst):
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


def test_console_decodes_each_topic_with_the_schemas_of_the_namespace_that_owns_it(broker, kafka):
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
    mask = CARDS | {"config": {"fields": ["acme"]}}
    assert webs["acme"].ask("PUT", "/v1/rules", {"rules": [mask]}).status == 200
    assert zeta.get("/topics/theirs/rules") == {"items": [], "imported": True, "problem": None}
    assert zeta.get("/topics/orders/rules")["items"] == []
    zeta.do("POST", "/acls", principal="user:bea", permission="allow", action="consume", resource="topic:*")
    assert decoded(values(zeta, "theirs", member="user:bea")[0]) == {"acme": 0}
    for stranger in ("user:bea", "user:bea@zeta/prod", "user:admin"):
        assert values(Visitor(webs["acme"]), "orders", member=stranger) == []


def test_console_preview_as_another_user_applies_the_masks_of_both_users(broker, kafka):
    tenant = make_tenant(broker, "viewed")
    web = web_of(broker).as_user(tenant.account())
    owner, people = Visitor(web), {}
    rules = [CARDS | {"name": name, "config": {"fields": [name]}} for name in ("card", "mail")]
    assert web.ask("PUT", "/v1/rules", {"rules": rules}).status == 200
    order = {"card": CARD, "to": [{"mail": "ada@example.com"}]}
    with Client(tenant.connection()) as client:
        produce(client, "orders", (b"ada", json.dumps(order).encode(), []), (None, b"withheld", []))
    reads, alters = {"topic:orders": "consume"}, {"cluster": "alter"}
    for name, rights in {
        "viewer": reads | alters | {"rule:card": "unmask"},
        "mailer": reads | {"rule:mail": "unmask"},
        "plain": reads,
        "blind": alters | {"topic:orders": "describe"},
    }.items():
        permissions = [{"resource": resource, "actions": [action]} for resource, action in rights.items()]
        owner.do("POST", "/v1/users", name=name, password=PASSWORD)
        owner.do("POST", "/v1/roles", name=name, permissions=permissions)
        owner.do("POST", f"/v1/roles/{name}/members", members=[f"user:{name}"])
        people[name] = Visitor(web.as_user(Account(f"{name}@viewed/prod", PASSWORD)))

    def page(visitor, **wanted):
        return next(visitor.pages("orders", whole=True, **wanted))

    viewer = people["viewer"]
    for name in ("viewer", "mailer", "plain"):
        assert page(owner, member=f"user:{name}")["items"] == page(people[name])["items"] != []
    both = page(viewer, member="user:mailer")
    assert both["items"] == page(people["plain"])["items"]
    assert (both["reader"]["masks"], both["reader"]["own_masks"]) == (["card"], ["mail"])
    for wanted in (
        {"text": CARD},
        {"text": "ada@"},
        {"field": "card > 4"},
        {"key": "ada"},
        {"text": "withheld"},
    ):
        assert owner.found("orders", **wanted) and not viewer.found("orders", member="user:mailer", **wanted)
    assert viewer.found("orders", text=CARD)
    nothing = page(owner, member="user:blind")
    assert not nothing["reader"]["may_read"] and nothing["items"] == []
    for name, reader, status in [
        ("plain", "user:viewer", 403),
        ("blind", "user:plain", 403),
        ("viewer", "x", 422),
    ]:
        assert people[name].ask("POST", "/topics/orders/search-as", member=reader).status == status

    listed = [(each["fields"], each["masks_caller"]) for each in viewer.get("/topics/orders/rules")["items"]]
    assert listed == [([["card"]], False), ([["to", "*", "mail"]], True)]
    assert [each["fields"] for each in people["blind"].get("/topics/orders/rules")["items"]] == [[], []]
    assert people["plain"].ask("GET", "/topics/orders/rules").status == 403
    views = [
        each for each in trail.events(broker) if each["action"] == "view_as" and "viewer" in each["principal"]
    ]
    assert [each["result"] for each in views[:2]] == ["intent", "success"] and CARD not in json.dumps(views)
    assert (views[1]["details"]["as"], views[1]["details"]["masks"]) == ("user:mailer", ["card"])


@pytest.mark.parametrize(
    ("kind", "text", "broken"),
    [
        ("AVRO", json.dumps(ORDER), json.dumps(ORDER).replace("long", "string")),
        ("PROTOBUF", PAYMENT, PAYMENT.replace("int32", "string")),
        (
            "JSON",
            '{"properties": {"sku": {"pattern": "^A-[0-9]{4}$"}}, "required": ["sku"]}',
            '{"type": "null"}',
        ),
    ],
    ids=["Avro", "Protobuf", "JSON"],
)
def test_console_checks_and_registers_a_schema_and_produces_its_sample(
    broker, kafka, admin, analyst, kind, text, broken
):
    topic = kafka.create_topic(f"samples-{kind.lower()}")
    draft = {"name": f"{topic}-value", "type": kind, "text": text}
    checked = admin.do("POST", "/subject/check", **draft)
    assert checked["is_compatible"] and checked["versions"] == 0
    assert admin.ask("GET", "/subject/sample", name=draft["name"]).status == 404
    assert [admin.do("POST", "/subject/versions", **draft)["known"] for _ in range(2)] == [False, True]
    for wrong, status in ((broken, 409), ("{", 422)):
        assert not admin.do("POST", "/subject/check", **draft | {"text": wrong})["is_compatible"]
        assert admin.ask("POST", "/subject/versions", **draft | {"text": wrong}).status == status
    changes = [each for each in trail.events(broker) if each["resource"] == f"subject:{topic}-value"]
    assert (changes[1]["event_type"], changes[1]["details"]["version"]) == ("schema_change", 1)
    sample = admin.get("/subject/sample", name=draft["name"])["text"]
    admin.do("POST", f"/topics/{topic}/messages", value={"text": sample, "format": "schema"})
    assert decoded(values(admin, topic)[0]) == json.loads(sample) != {}
    assert analyst.ask("POST", "/subject/check", **draft).status == 403
    assert analyst.ask("GET", "/subject/sample", name=draft["name"]).status == 403
    assert analyst.ask("POST", "/subject/versions", **draft | {"name": "orders-value"}).status == 403


def test_console_preview_as_another_user_is_limited_by_the_callers_token_scope(broker, admin):
    scope = ["topic:orders:consume", "cluster:alter"]
    token = admin.do("POST", "/v1/tokens", name="viewing", scope=scope)["token"]
    scoped = Visitor(replace(web_of(broker), authorization=f"Bearer {token}"))
    assert decoded(values(scoped, "orders", member="user:admin")[0])["card"] == "****1111"
    assert scoped.ask("POST", "/topics/payments/search-as", member="user:admin").status == 403


def test_console_lists_masked_fields_on_each_path_of_a_schema(broker):
    account = make_tenant(broker, "marked").account()
    owner = Visitor(web := web_of(broker).as_user(account))
    party, ref = (
        record(field("card", "string"), field("id", "int"), name="Party"),
        {"$ref": "#/definitions/party"},
    )
    schemas = {
        "AVRO": record(field("by", ["null", party]), field("to", {"type": "array", "items": "Party"})),
        "PROTOBUF": 'syntax = "proto3"; message Order { Party by = 1; repeated Party to = 2; }'
        " message Party { string card = 1; int32 id = 2; }",
        "JSON": {
            "properties": {"by": ref, "to": {"items": ref}},
            "definitions": {"party": {"properties": {"card": {}, "id": {}}}},
        },
    }
    rule = CARDS | {"topics": ["*"], "config": {"except": ["id"]}}
    assert web.ask("PUT", "/v1/rules", {"rules": [rule]}).status == 200
    for kind, schema in schemas.items():
        owner.do("POST", "/topics", name=kind, partitions=1)
        register(broker, f"{kind}-value", schema, kind, account)
        alone = [["card"]] * (kind == "PROTOBUF")  # A record may hold any message of its schema.
        (listed,) = owner.get(f"/topics/{kind}/rules")["items"]
        assert listed["fields"] == [*alone, ["by", "card"], ["to", "*", "card"]]


def test_console_shows_broker_settings_only_with_the_required_permission(broker, admin, analyst):
    answer = admin.ask("GET", "/broker-settings", node=1)
    settings = {each["name"]: (each["value"], each["source"]) for each in answer.json["items"]}
    assert settings["node.id"] == ("1", "configuration") and settings["num.io.threads"] == ("1", None)
    assert broker.admin.password.encode() not in answer.text
    assert not [name for name in settings if name.endswith(("password", "secret", ".key", "jaas.config"))]
    assert analyst.ask("GET", "/broker-settings", node=1).status == 403
    assert admin.ask("GET", "/broker-settings", node=7).status == 503


def views_as_others(console, kafka):
    kafka.allow("marketer", Operation.READ, ResourceType.TOPIC, "orders")
    console.go("topic?name=orders")
    assert console.texts("td mark") == [f'"{CARD}"'] * 2
    console.enter(reader="marketer")
    console.click("Search")
    console.sees("Viewing as user:marketer, who reads this topic masked by cards")
    assert console.texts("td mark") == ['"****1111"'] * 2
    console.picture("view-as")
    console.click("0")
    console.sees("offset 0, as user:marketer")
    assert CARD not in console.text()
    console.click("Close")
    console.enter(reader=HOSTILE)
    console.click("Search")
    console.sees(f"{HOSTILE} may not read this topic at all")
    console.go("audit")
    console.sees("view_as")


def registers_and_produces_a_sample(console):
    console.go("topic?name=orders&tab=schema")
    console.click("New version")
    console.enter(text=json.dumps(record(*FIELDS, field("total", "double"), name="Order"), indent=2))
    console.click("Register")
    console.sees("This schema cannot be registered.", "total", "compared with version 2")
    assert "errorType" not in console.text()
    console.picture("schema-check")
    console.enter(text=json.dumps(record(*FIELDS, field("total", "double", default=0), name="Order")))
    console.click("Check")
    console.sees("The schema is compatible with orders-value.")
    console.submit("Register")
    console.sees("orders-value, version 3")
    console.go("topic?name=orders")
    console.click("Produce")
    console.click("Sample value")
    console.until("document.querySelector('dialog [name=value]').value.includes('total')")
    console.submit("Produce")
    console.sees('{"id": 1, "card": "card", "total": 1.5}')
    console.go("subjects")
    console.click("Register a schema")
    console.click("Add reference")
    console.enter(
        name="carts-value",
        text='{"type": "array", "items": "Order"}',
        reference="Order",
        reference_subject="orders-value",
    )
    console.click("Check")
    console.sees("carts-value has no version to compare it with")
    console.submit("Register")
    console.click("Sample value")
    console.sees('[ { "id": 1,')


@pytest.mark.interop
@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
def test_console_schema_and_rule_pages_render_in_a_browser_without_errors(broker, kafka, tmp_path):
    pages = {
        "decoded": ("topic?name=orders", '{"id": 7001, "card"', '"ada"', "Masked for others: card"),
        "topic-schema": ("topic?name=orders&tab=schema", "orders-value, version 2", "orders-key, version 1"),
        "topic-rules": (
            "topic?name=orders&tab=rules",
            "Readers without rule:cards:unmask",
            "card, all headers",
        ),
        "subjects": ("subjects", "orders-value AVRO 2 2 BACKWARD", "PROTOBUF"),
        "subject": ("subject?name=orders-value&version=2&against=1", '+ "name": "note",', "Changes from 1"),
        "rules": ("rules", "cards MaskField orders", "2 current", "added pii", "changed cards"),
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
        console.screen()
        views_as_others(console, kafka)
        console.screen(360)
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
        registers_and_produces_a_sample(console)
        register(broker, HOSTILE, record(doc=HOSTILE))
        console.go("subjects")
        console.click(HOSTILE)
        console.sees(HOSTILE, '"doc"')
        assert not console.errors and not console.run("window.hacked")
