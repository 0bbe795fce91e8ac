"""Protobuf through a broker, with Confluent's serializer and deserializer."""

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.message_factory import GetMessageClass

from rivven.schemas.protobuf.files import load
from rivven.schemas.schema import PROTOBUF, SchemaSource
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import RegistryHttp, confluent_client
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.slow

FIRST = """syntax = "proto3"; package shop; import "google/protobuf/wrappers.proto";
message Shop {
  map<string, string> labels = 1;
  message Order { int64 id = 1; repeated Payment payments = 2; map<string, string> notes = 3; }
}
message Payment { google.protobuf.StringValue card = 1; int32 cents = 2; }
"""
SECOND = FIRST.replace("package shop", "package shop.v2").replace(
    "card = 1", 'pan = 1 [(confluent.field_meta).tags = "PCI"]'
)
RULES = [
    {"type": "Validate", "config": {}},
    {"type": "MaskField", "config": {"tags": ["PCI"], "mask_patterns": {"PCI": "****{last4}"}}},
    {"type": "MaskField", "config": {"patterns": [{"name": "email"}]}},
]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("protobuf")) as started:
        yield started


def first_value(broker, topic, account):
    consumer = Consumer(broker.connection(account=account).librdkafka(group_id="g", enable_auto_commit=False))
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        return broker.until(lambda: (found := consumer.poll(0.2)) and not found.error() and found.value())
    finally:
        consumer.close()


def test_tag_added_later_masks_a_nested_protobuf_message_in_an_old_record(broker):
    kind = GetMessageClass(load(SchemaSource(PROTOBUF, FIRST)).pool.FindMessageTypeByName("shop.Shop.Order"))
    order = kind(id=7, payments=[{"card": {"value": "4111111111111234"}, "cents": 5}])
    order.notes["n"] = "ask ann@example.com"
    with Client(broker.connection()) as kafka, confluent_client(broker) as client, admin_of(broker) as admin:
        topic, analyst = kafka.create_topic(), kafka.create_user()
        kafka.allow(analyst.user, Operation.READ, ResourceType.TOPIC, topic)
        context = SerializationContext(topic, MessageField.VALUE)
        value = ProtobufSerializer(kind, client)(order, context)
        admin.apply_data_rules(
            [{"name": f"r{at}", "topics": [topic], **each} for at, each in enumerate(RULES)]
        )
        producer, errors = Producer(broker.connection().librdkafka()), []
        for each in value[:-1], value:
            producer.produce(topic, each, on_delivery=lambda error, _: errors.append(error and error.name()))
            assert producer.flush(60) == 0
        assert errors == ["INVALID_RECORD", None]
        with RegistryHttp(broker) as registry:
            registry.ask("PUT", f"/config/{topic}-value", {"compatibility": "NONE"})  # for the new package
            assert isinstance(registry.register(f"{topic}-value", SECOND, schemaType=PROTOBUF), int)
        assert first_value(broker, topic, None) == value
        order.payments[0].card.value, order.notes["n"] = "****1234", "ask ****"
        assert ProtobufDeserializer(kind, {}, client)(first_value(broker, topic, analyst), context) == order


def test_registry_refuses_hostile_and_incompatible_protobuf_schemas_and_keeps_serving(broker):
    with RegistryHttp(broker) as registry:
        for text in "message A {" * 10_000, f'import "{broker.config_path}";', "message A { int32 }":
            assert registry.register("hostile", text, schemaType=PROTOBUF) == "E42201"
        number = registry.register("hostile", FIRST, schemaType=PROTOBUF)
        descriptor = registry.read(f"/schemas/ids/{number}", format="serialized")["schema"]
        assert registry.register("hostile", descriptor, schemaType=PROTOBUF) == number
        assert registry.register("hostile", FIRST.replace("int32", "float"), schemaType=PROTOBUF) == "E409"
        assert "FIELD_SCALAR_KIND_CHANGED at #/Payment/2: the field Payment.cents" in registry.message
