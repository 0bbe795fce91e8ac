"""A sender that cannot add a schema id posts JSON to a topic with the rule `Validate`."""

import json
from itertools import count

import pytest
from confluent_kafka import KafkaError
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext

from tests.features.rest.door import V2
from tests.features.rest.reading import refused, stored
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = pytest.mark.slow

ID_HEADER = "__value_schema_id"
PAYMENT = {
    "type": "object",
    "required": ["amount"],
    "properties": {"amount": {"type": "integer"}, "card": {"type": "string"}},
}
AVRO = {"type": "record", "name": "Payment", "fields": [{"name": "amount", "type": "int"}]}
BODY = b'{ "amount" : 2,\r\n "card": "\\u0034111" }\n'
"""No encoder would write it this way, so it shows whether the body is stored as it was sent."""

_numbers = count(1)


def registry_of(door, account=None):
    account = account or door.broker.admin
    login = f"{account.user}:{account.password}"
    settings = {"ssl.ca.location": str(door.ca), "basic.auth.user.info": login}
    return SchemaRegistryClient({"url": f"{door.broker.admin_url()}/registry", **settings})


@pytest.fixture(scope="module")
def registry(door):
    with registry_of(door) as client:
        client.set_compatibility(level="NONE")
        yield client
        client.set_compatibility(level="BACKWARD")


def register(registry, topic, schema=PAYMENT, kind="JSON"):
    return registry.register_schema_full_response(f"{topic}-value", Schema(json.dumps(schema), kind))


def add_rule(admin, topic, kind="Validate", **config):
    rule = {"name": f"webhooks-{next(_numbers)}", "topics": [topic], "type": kind, "config": config}
    admin.add_data_rules([rule])


@pytest.fixture
def admin(door):
    with admin_of(door.broker) as client:
        yield client


@pytest.fixture
def topic(door, admin):
    name = door.topic()
    add_rule(admin, name)
    return name


def post(web, topic, body=BODY, **options):
    return web.post(f"/topics/{topic}/records", content=body, **options)


def contents(door, topic):
    return [(each.value(), each.headers()) for each in stored(door, topic).values()]


def test_body_that_fits_is_stored_as_sent_and_confluents_deserializer_finds_its_schema(door, registry, topic):
    sender = door.user((f"topic:{topic}", "produce"))
    with door.client(door.token_of(sender.user)) as web:
        assert post(web, topic).status_code == 200
        register(registry, topic)
        assert post(web, topic, headers={ID_HEADER: "1"}).status_code == 200
        message = refused(post(web, topic, b'{"amount": "secret"}'), 42206)
        assert "amount" in message and "secret" not in message
        for body in (b"amount=2", b""):
            refused(post(web, topic, body), 42206)

    before, after = stored(door, topic).values()
    assert (before.value(), before.headers()) == (BODY, None)
    assert (after.value(), [name for name, _ in after.headers()]) == (BODY, [ID_HEADER])
    context = SerializationContext(topic, MessageField.VALUE, after.headers())
    assert JSONDeserializer(None, schema_registry_client=registry)(BODY, context) == json.loads(BODY)


def test_latest_version_that_is_not_deleted_decides(web, registry, topic):
    register(registry, topic)
    register(registry, topic, PAYMENT | {"required": ["amount", "currency"]})
    assert "currency" in refused(post(web, topic), 42206)
    registry.delete_version(f"{topic}-value", 2)
    assert post(web, topic).status_code == 200


def test_values_with_an_id_other_topics_and_kafkas_producers_get_no_header(door, web, registry, topic):
    with_id = b"\0" + register(registry, topic).schema_id.to_bytes(4) + BODY
    register(registry, topic, PAYMENT | {"required": ["currency"]})
    assert post(web, topic, with_id).status_code == 200
    assert [error.code() for error in door.kafka.produce(topic, [BODY])] == [KafkaError.INVALID_RECORD]
    assert contents(door, topic) == [(with_id, None)]

    unvalidated = door.topic()
    register(registry, unvalidated)
    assert post(web, unvalidated, b"{}").status_code == 200
    assert contents(door, unvalidated) == [(b"{}", None)]


@pytest.mark.parametrize("records", [1, 2])
def test_any_other_missing_id_is_refused_with_the_remedy(web, registry, topic, records):
    register(registry, topic)
    batch, kind = {"records": [{"value": {"amount": 2}}] * records}, {"Content-Type": V2.format("json")}
    assert "/topics/TOPIC/records" in refused(web.post(f"/topics/{topic}", json=batch, headers=kind), 42206)
    register(registry, topic, AVRO, "AVRO")
    assert "serializer" in refused(post(web, topic), 42206)


def test_warning_rule_stores_a_body_that_does_not_fit(door, web, admin, registry):
    topic = door.topic()
    add_rule(admin, topic, action="warn")
    register(registry, topic)
    assert post(web, topic, b"{}").status_code == 200
    assert [value for value, _ in contents(door, topic)] == [b"{}"]


def test_mask_on_write_masks_a_large_body_and_keeps_its_schema_id(door, web, admin, registry, topic):
    register(registry, topic)
    add_rule(admin, topic, "MaskField", when="write", fields=["card"])
    body = {"amount": 2, "card": "4111", "note": "x" * 200_000}  # A worker process builds its batch.
    assert post(web, topic, json.dumps(body)).status_code == 200
    [(value, headers)] = contents(door, topic)
    assert (json.loads(value), [name for name, _ in headers]) == (body | {"card": "****"}, [ID_HEADER])


def test_tenants_webhook_is_checked_against_the_schema_of_its_namespace(door, registry, topic):
    register(registry, topic, PAYMENT | {"required": ["currency"]})
    tenant = make_tenant(door.broker, "webhooks")
    account = tenant.account()
    with tenant.admin() as admin, registry_of(door, account) as own_registry:
        admin.create_topic(topic)
        add_rule(admin, topic)
        register(own_registry, topic)
    with door.client("", auth=(account.user, account.password)) as web:
        assert post(web, topic).status_code == 200
        assert "amount" in refused(post(web, topic, b"{}"), 42206)
