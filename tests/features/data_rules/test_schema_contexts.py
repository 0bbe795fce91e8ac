"""Masks, validation, the console and clients read an id alike while schemas change. Confluent's serializers
write the records.
"""

import json

import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.message_factory import GetMessageClass

from rivven.errors import ErrorCode
from rivven.schemas.protobuf.files import load
from rivven.schemas.schema import PROTOBUF, SchemaSource
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.data_rules.patience import PATIENT_RULES
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import RegistryHttp, confluent_client, record, user_with
from tests.shipped.tenants import admin_of, make_tenant
from tests.unit.rules.harness import batch_of

pytestmark = pytest.mark.slow

EMAIL = "ann@example.com"
LATEST = {"auto.register.schemas": False, "use.latest.version": True}
CUSTOMER = "message Customer { string id = 1; string email = 2; }"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("contexts")).patch(PATIENT_RULES) as started:
        yield started


@pytest.fixture
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture
def http(broker):
    with RegistryHttp(broker) as client:
        yield client


@pytest.fixture(scope="module")
def analyst(broker):
    return user_with(broker, {"topic:*": ["consume"]})


def masked_values(broker, analyst, topic):
    with Client(broker.connection(account=analyst)) as client:
        return client.values(topic)


def put_rule(broker, topic, kind="MaskField", **config):
    with admin_of(broker) as admin:
        rule = {"name": "r", "topics": [topic], "type": kind, "config": config}
        return " ".join(admin.apply_data_rules([rule])["warnings"])


def in_context(broker, context):
    return confluent_client(broker, url=f"{broker.admin_url()}/registry/contexts/{context}")


def value_of(topic):
    return SerializationContext(topic, MessageField.VALUE)


def proto(text):
    return f'syntax = "proto3"; {text}'


def customer_class():
    pool = load(SchemaSource(PROTOBUF, proto(CUSTOMER))).pool
    return GetMessageClass(pool.FindMessageTypeByName("Customer"))


def test_mask_reads_the_topics_context_and_passes_no_id_that_two_contexts_claim(broker, kafka, http, analyst):
    topic, customer = kafka.create_topic(), customer_class()
    product = proto("message Product { string sku = 1; string title = 2; }")
    number = http.register("products-value", product, schemaType=PROTOBUF)
    with in_context(broker, ".crm") as client:
        http.import_schema(f":.crm:{topic}-value", proto(CUSTOMER), number, schemaType=PROTOBUF)
        serialize = ProtobufSerializer(customer, client, LATEST)
        clear, masked = (serialize(customer(id="7", email=each), value_of(topic)) for each in (EMAIL, "****"))
    assert int.from_bytes(clear[1:5]) == number
    kafka.produced(topic, clear)
    put_rule(broker, topic, fields=["email"])
    assert masked_values(broker, analyst, topic) == [masked]
    assert "Customer" in http.read(f"/schemas/ids/{number}", subject=f"{topic}-value")["schema"]
    [shown] = [item for page in Visitor(web_of(broker)).pages(topic) for item in page["items"]]
    assert shown["value"]["schema"]["subject"] == f":.crm:{topic}-value"

    other = f":.shop:{topic}-value"
    assert http.import_schema(other, product, number, schemaType=PROTOBUF)["id"] == number
    assert http.read(f"/schemas/ids/{number}", subject=f"{topic}-value") == "E40403"
    assert masked_values(broker, analyst, topic) == []
    http.ask("DELETE", f"/subjects/{other}")
    assert http.ask("DELETE", f"/subjects/{other}", permanent=True) == "E42206"
    assert "several contexts" in put_rule(broker, topic, when="write", fields=["email"])
    assert kafka.produce(topic, batch_of(clear)).error_code == ErrorCode.INVALID_RECORD
    put_rule(broker, topic, when="write", fields=["email"], subjects=[":.crm:"])
    kafka.produced(topic, clear)
    assert kafka.values(topic) == [clear, masked]
    assert http.ask("DELETE", f"/subjects/{other}", permanent=True) == [1]


def test_new_id_is_unique_across_the_contexts_of_one_namespace(broker, http):
    account = make_tenant(broker, "unique").account()
    http.register(":.staging:unseen-value", record("unseen"))
    order = {"email": EMAIL}

    def write(context, topic):
        url = f"{broker.admin_url()}/registry{context}"
        with confluent_client(broker, account, url) as client:
            payload = AvroSerializer(client, record("email"))(order, value_of(topic))
        for reader_url in (url, None):
            with confluent_client(broker, account, reader_url) as client:
                assert AvroDeserializer(client)(payload, value_of(topic)) == order
        return int.from_bytes(payload[1:5])

    first = write("", "a")
    assert [write("/contexts/.staging", "b"), write("", "c")] == [first + 1, first]
    with RegistryHttp(broker, account) as own:
        for permanent in (False, True):
            assert own.ask("DELETE", "/subjects/:.staging:b-value", permanent=permanent) == [1]
        assert own.register("after-deletion", '"int"') == first + 2
        own.import_schema(":.eu:imported", '"long"', first + 40)
        assert write("/contexts/.us", "d") == first + 41
        own.ask("PUT", "/contexts/.eu/schemas/max-id", {"maxId": first + 90})
        assert own.register("after-reservation", '"float"') == first + 91


def test_only_an_import_hides_masked_copies_and_it_names_each_topic(broker, kafka, http, analyst):
    origin, retries, with_subject, empty = (kafka.create_topic() for _ in range(4))
    with confluent_client(broker) as client:
        serialize = AvroSerializer(client, record("email", name="Copied"))
        clear, masked = (serialize({"email": each}, value_of(origin)) for each in (EMAIL, "****"))
    http.register(f"{with_subject}-value", record("email", "phone"))
    holders, number = [retries, with_subject], int.from_bytes(clear[1:5])
    for topic in holders:
        kafka.produced(topic, clear)
    with admin_of(broker) as admin:
        rule = {
            "name": "r",
            "topics": [*holders, empty],
            "type": "MaskField",
            "config": {"fields": ["email"]},
        }
        admin.apply_data_rules([rule])

    http.ask("PUT", "/contexts/.weather/schemas/max-id", {"maxId": number - 1})
    answer = http.ask("POST", "/subjects/:.weather:rain-value/versions", {"schema": record("city")})
    assert answer["id"] > number and "warnings" not in answer
    assert [masked_values(broker, analyst, topic) for topic in holders] == [[masked], [masked]]

    warnings = http.import_schema(":.weather:wind-value", record("speed"), number)["warnings"]
    assert len(warnings) == len(holders)
    for topic in holders:
        assert any(f"records of {topic} that have the schema id {number}" in each for each in warnings)
        assert masked_values(broker, analyst, topic) == []


def test_client_without_a_context_gets_the_references_of_the_schemas_own_context(broker, http):
    street = {"name": "at", "type": "Street"}
    http.register("street", record("number", "name", name="Street"))
    http.register("home", record("city", name="Home"))
    value = {"home": {"at": {"name": "High Street", "number": "7"}}}
    with in_context(broker, ".test") as client:
        client.register_schema("street", Schema(record("name", "number", name="Street"), "AVRO"))
        needed = [SchemaReference("Street", "street", 1)]
        client.register_schema("home", Schema(record(street, name="Home"), "AVRO", needed))
        needed = [SchemaReference("Home", "home", 1)]
        schema = Schema(record({"name": "home", "type": "Home"}), "AVRO", needed)
        payload = AvroSerializer(client, schema)(value, value_of("people"))
    with confluent_client(broker) as client:
        assert AvroDeserializer(client)(payload, value_of("people")) == value
    guid = http.read("/subjects/people-value/versions/1")["guid"]
    for path, query, expected in (
        (f"/schemas/guids/{guid}", {}, ":.test:home"),
        ("/subjects/people-value/versions/1", {"relativeReferences": True}, ":.test:home"),
        ("/subjects/:.test:people-value/versions/1", {"relativeReferences": True}, "home"),
        ("/contexts/.test/subjects/people-value/versions/1", {}, "home"),
    ):
        assert [each["subject"] for each in http.read(path, **query)["references"]] == [expected], path


def test_later_tag_in_a_referenced_json_schema_masks_older_records(broker, kafka, http, analyst):
    def register(subject, properties, **more):
        text = json.dumps({"type": "object", "properties": properties})
        assert isinstance(http.register(subject, text, schemaType="JSON", **more), int)
        return text

    topic = kafka.create_topic()
    register("contact", {"name": {"type": "string"}})
    needed = [{"name": "contact.json", "subject": "contact", "version": 1}]
    order = register(f"{topic}-value", {"to": {"$ref": "contact.json"}}, references=needed)
    with confluent_client(broker) as client:
        serialize = JSONSerializer(order, client, conf=LATEST)
        kafka.produced(topic, serialize({"name": "tea", "to": {"name": "Ann"}}, value_of(topic)))
    register("contact", {"name": {"type": "string", "confluent:tags": ["PII"]}})
    put_rule(broker, topic, tags=["PII"])
    [seen] = masked_values(broker, analyst, topic)
    assert json.loads(seen[5:]) == {"name": "tea", "to": {"name": "****"}}


def test_older_class_with_the_latest_id_does_not_show_a_moved_message(broker, kafka, http, analyst):
    topic, customer = kafka.create_topic(), customer_class()
    for text in (CUSTOMER, "message Address { string street = 1; string city = 2; }" + CUSTOMER):
        assert isinstance(http.register(f"{topic}-value", proto(text), schemaType=PROTOBUF), int)
        with confluent_client(broker) as client:
            serialize = ProtobufSerializer(customer, client, LATEST)
            kafka.produced(topic, serialize(customer(id="7", email=EMAIL), value_of(topic)))
    assert "message indexes" in put_rule(broker, topic, fields=["email"])
    [seen] = masked_values(broker, analyst, topic)
    assert customer.FromString(seen[6:]) == customer(id="7", email="****")


def test_validate_takes_json_and_not_the_schema_once_the_subject_is_deleted(broker, kafka, http):
    topic = kafka.create_topic()
    put_rule(broker, topic, "Validate")
    with confluent_client(broker) as client:
        old = AvroSerializer(client, record("item"))({"item": "tea"}, value_of(topic))

    def accepted():
        return [not kafka.produce(topic, batch_of(each)).error_code for each in (old, b'{"item": "tea"}')]

    assert accepted() == [True, False]
    for permanent in (False, True):
        assert http.ask("DELETE", f"/subjects/{topic}-value", permanent=permanent) == [1]
        assert accepted() == [False, True]
