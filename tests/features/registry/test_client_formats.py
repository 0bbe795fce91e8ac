"""The SDK's formats with schemas, against a broker and against confluent-kafka's serializers."""

import asyncio
import json
import socket
import sys
import threading
from contextlib import contextmanager, suppress
from datetime import date, timedelta
from decimal import Decimal
from io import BytesIO

import fastavro
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.confluent import meta_pb2
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from pydantic import BaseModel, Field

import rivven_client
from rivven.testing import Broker
from rivven_client import Avro, BadValue, JsonSchema, NotAllowed, Payloads, Protobuf, Refused, Unavailable
from rivven_client.formats.registry import RegistryApi
from rivven_client.sync import Admin, Cache, Consumer, Producer
from rivven_keys.keyring_file import keyring_at
from rivven_keys.provider import KeyGone
from tests.features.data_rules import samples
from tests.features.data_rules.samples import ID, ORDER, ORDER_JSON, TEA, generated, record
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

SECRET = "4111-canary"


@pytest.fixture(scope="module")
def broker():
    with Broker(tls=True, users={"shop": "pw"}) as running:
        yield running


@pytest.fixture
def login(broker):
    return broker.settings_for("rivven")


@pytest.fixture
def theirs(broker):
    with SchemaRegistryClient(broker.settings_for("confluent-registry")) as client:
        yield client


@pytest.fixture
def topic(request):
    return request.node.name.replace("[", "-").rstrip("]")


def send(login, topic, values, *sent, **options):
    with Producer(**({} if values is None else {"values": values}), **login) as producer:
        for value in sent:
            producer.send(topic, value, **options)


def read(login, topic, values, count=1):
    with Consumer(topic, values=values, **login) as consumer:
        return [next(consumer).value for _ in range(count)]


def pair(kind, registry, options, conf):
    """A value, our format, and their serializer and deserializer."""
    if kind in ("avro", "bytes"):
        text, value = json.dumps(ORDER), TEA | {"item": "green tea"}  # Theirs reads nothing below six bytes.
        if kind == "bytes":
            text, value = '"bytes"', b"\xff\0 and more"
        return (
            value,
            Avro(text, **options),
            AvroSerializer(registry, text, conf=conf),
            AvroDeserializer(registry),
        )
    if kind == "json":
        text = json.dumps(ORDER_JSON)
        reader = JSONDeserializer(text, schema_registry_client=registry)
        return TEA, JsonSchema(text, **options), JSONSerializer(text, registry, conf=conf), reader
    made = generated("Order" if kind == "protobuf" else "Refund.Line")
    value = made(id=7, to={"city": "Köln"}) if kind == "protobuf" else made(id=7)
    reader = ProtobufDeserializer(made, schema_registry_client=registry)
    return value, Protobuf(made, **options), ProtobufSerializer(made, registry, conf), reader


PLACE_IN_CI = {
    "avro": "prefix",
    "bytes": "header",
    "json": "header",
    "protobuf": "header",
    "nested": "prefix",
}


@pytest.mark.parametrize(
    ("kind", "place"),
    [
        pytest.param(kind, place, marks=[pytest.mark.nightly] * (place != PLACE_IN_CI[kind]))
        for kind in PLACE_IN_CI
        for place in ("prefix", "header")
    ],
)
def test_sdk_formats_and_confluent_serializers_read_each_others_records(
    broker, login, theirs, topic, kind, place
):
    conf = {"schema.id.serializer": header_schema_id_serializer} if place == "header" else {}
    value, ours, serialize, deserialize = pair(kind, theirs, {"id_in": place}, conf)
    send(login, topic, ours, value)
    context = SerializationContext(topic, MessageField.VALUE, [])
    send(login, topic, None, serialize(value, context), headers=context.headers)
    assert read(login, topic, ours, 2) == [value, value]
    first, second = broker.records(topic)
    assert (
        deserialize(first.value, SerializationContext(topic, MessageField.VALUE, list(first.headers)))
        == value
    )
    assert (first.value, first.headers) == (second.value, second.headers)
    assert theirs.get_versions(f"{topic}-value") == [1]


def test_bare_decimal_has_the_bytes_that_confluents_serializer_writes(broker, login, theirs, topic):
    price = json.dumps({"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2})
    send(login, topic, Avro(price), Decimal("5.12"))
    context = SerializationContext(topic, MessageField.VALUE)
    send(login, topic, None, AvroSerializer(theirs, price)((512).to_bytes(2), context))
    ours, other = (each.value for each in broker.records(topic))
    assert (ours, AvroDeserializer(theirs)(ours, context)) == (other, (512).to_bytes(2))
    # The changelog's steps for what earlier clients wrote: find the subject, and cut the length.
    schemas = Admin(**login).registry.schemas(deleted=True)
    assert [s["subject"] for s in schemas if s["schema"].startswith('{"type":"bytes"')] == [f"{topic}-value"]
    fastavro.schemaless_writer(payload := BytesIO(), json.loads(price), Decimal("5.12"))
    earlier = ours[:5] + payload.getvalue()
    send(login, topic, None, earlier[:5] + earlier[6:])
    assert read(login, topic, Avro(), 3) == [Decimal("5.12")] * 3


def test_sdk_reader_resolves_other_schema_versions_to_its_own_schema(login, topic):
    send(login, topic, Avro(ORDER), TEA)
    send(login, topic, Avro(samples.ORDER_WITH_NOTE), TEA | {"note": "hot"}, None)
    newer = [TEA | {"note": "none"}, TEA | {"note": "hot"}, None]
    assert read(login, topic, Avro(samples.ORDER_WITH_NOTE), 3) == newer
    assert read(login, topic, Avro(ORDER), 2) == [TEA, TEA]
    assert read(login, topic, Avro(), 2) == [TEA, newer[1]]
    with pytest.raises(Refused, match="price"):
        send(login, topic, Avro(samples.ORDER_WITH_PRICE), TEA | {"price": 1})


def test_sdk_model_may_gain_a_field_with_a_default(broker, login, theirs, topic):
    class Order(BaseModel):
        number: int = Field(alias="id")

    class Later(Order):
        note: str = "none"

    send(login, topic, JsonSchema(Order), Order(id=1), Later(id=2, note="not in the schema"))
    send(login, topic, JsonSchema(Later), Later(id=3, note="hot"))
    assert read(login, topic, JsonSchema(Later), 3) == [Later(id=1), Later(id=2), Later(id=3, note="hot")]
    context = SerializationContext(topic, MessageField.VALUE)
    deserialize = JSONDeserializer(None, schema_registry_client=theirs)
    assert deserialize(broker.records(topic)[2].value, context) == {"id": 3, "note": "hot"}


def test_sdk_registers_referenced_schemas_first(broker, login, theirs, topic):
    city = {"type": "enum", "name": "City", "namespace": "geo", "symbols": ["ROME"]}
    address = record("Address", {"name": "city", "type": "geo.City"})
    parcel = record(
        "Parcel", {"name": "to", "type": "Address"}, {"name": "back", "type": ["null", "Address"]}
    )
    value = {"to": {"city": "ROME"}, "back": {"city": "ROME"}}
    references = {"shop.Address": address, "geo.City": city}
    send(login, topic, Avro(parcel, references=references, reference_subjects={"geo.City": "cities"}), value)
    assert read(login, topic, Avro()) == [value]
    context = SerializationContext(topic, MessageField.VALUE)
    assert AvroDeserializer(theirs)(broker.records(topic)[0].value, context) == value
    assert [each.subject for each in theirs.get_latest_version("shop.Address").schema.references] == [
        "cities"
    ]
    wrapped = JsonSchema({"items": {"$ref": "order.json"}}, references={"order.json": ORDER_JSON})
    send(login, f"{topic}-2", wrapped, [TEA])
    assert read(login, f"{topic}-2", wrapped) == [[TEA]]
    with pytest.raises(Refused, match="/0/id"):
        send(login, f"{topic}-2", wrapped, [{}])


def test_sdk_formats_support_subject_templates_contexts_and_key_schemas(login, theirs, topic):
    for subject in ("{record}", "{topic}-{record}"):
        send(login, topic, Avro(ORDER, subject=subject), TEA)
    assert {"shop.Order", f"{topic}-shop.Order"} <= set(theirs.get_subjects())
    assert read(login, topic, Avro(), 2) == [TEA, TEA]
    send(login, f"{topic}-2", Avro(record("Other", ID), subject=":.trial:{topic}-value"), {"id": 1})
    assert read(login, f"{topic}-2", Avro(subject=":.trial:{topic}-value")) == [{"id": 1}]
    keys = Avro('"string"').for_topic(topic, key=True, **login)
    assert AvroDeserializer(theirs)(keys.dump("k"), SerializationContext(topic, MessageField.KEY)) == "k"
    assert keys.load(keys.dump("k")) == "k"


@pytest.mark.parametrize("template", ["{record}", "{topic}-value"])
def test_sdk_producer_writes_with_no_id_that_only_another_context_has(login, theirs, template):
    topic = f"staged{len(template)}"
    schema, subject = record(topic, ID), template.format(topic=topic, record=f"shop.{topic}")
    Admin(**login).register_schema(f":.test:{subject}", json.dumps(schema))
    with pytest.raises(Refused, match="register=False"):
        send(login, topic, Avro(schema, subject=template, register=False), {"id": 0})
    send(login, topic, Avro(schema, subject=template), {"id": 1})
    send(login, topic, Avro(schema, subject=template, register=False), {"id": 2})
    assert theirs.get_latest_version(subject).subject == subject
    Admin(**login).delete_schema(f":.test:{subject}", permanent=True)
    assert read(login, topic, Avro(), 2) == [{"id": 1}, {"id": 2}]


@pytest.mark.parametrize("target", ["aliased", ":.test:{topic}-value"])
@pytest.mark.parametrize("may_register", [True, False])
def test_sdk_producer_follows_an_alias(broker, login, target, may_register):
    topic, admin = f"alias-{len(target)}-{may_register}", Admin(**login)
    target = target.format(topic=topic)
    schema_id = admin.register_schema(target, json.dumps(ORDER))
    admin.registry.change_setting("config", f"{topic}-value", {"alias": target})
    send(login, topic, Avro(ORDER, register=may_register), TEA)
    assert broker.records(topic)[0].value[:5] == schema_id.to_bytes(5)
    assert read(login, topic, Avro()) == [TEA]


def test_sdk_writer_that_may_only_look_up_uses_its_own_subject(broker, login, topic):
    admin = Admin(**login)
    admin.register_schema(":.test:looked-up", json.dumps(ORDER))
    password = admin.api.post("/v1/users", {"name": "looker"})["password"]
    admin.create_role("looker", {f"topic:{topic}": ["produce"], "topic:looked-up": ["consume"]})
    admin.api.post("/v1/roles/looker/members", {"members": ["user:looker"]})
    admin.create_topic(topic)
    looker = login | {"auth": ("looker", password)}
    with pytest.raises(NotAllowed):
        send(looker, topic, Avro(ORDER, subject="looked-up"), TEA)
    schema_id = admin.register_schema("looked-up", json.dumps(ORDER))
    send(looker, topic, Avro(ORDER, subject="looked-up"), TEA)
    assert [each.value[:5] for each in broker.records(topic)] == [schema_id.to_bytes(5)]


def created_in(package):
    file = descriptor_pb2.FileDescriptorProto(name=f"{package}.proto", package=package, syntax="proto3")
    file.message_type.add(name="Created").field.add(name="id", number=1, type="TYPE_INT64")
    described = descriptor_pool.DescriptorPool().AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(described.message_types_by_name["Created"])


@pytest.mark.parametrize(
    ("subject", "place"), [("{topic}-{record}", "prefix"), ("{record}", "header"), ("of-{}", "prefix")]
)
def test_sdk_tells_protobuf_messages_of_one_short_name_apart(login, subject, place):
    topic = f"namesakes{len(subject)}"
    order, user = created_in(f"{topic}.orders"), created_in(f"{topic}.users")
    for number, kind in enumerate((user, order)):
        send(
            login, topic, Protobuf(kind, subject=subject.replace("{}", str(number)), id_in=place), kind(id=7)
        )
    for options in ({}, {"subject": subject.replace("{}", "1")}):
        with Consumer(topic, values=Protobuf(order, **options), **login) as consumer:
            with pytest.raises(BadValue) as raised:
                next(consumer)
            assert raised.value.record.offset == 0
            assert next(consumer).value == order(id=7)


def test_sdk_reads_a_protobuf_message_that_has_moved_within_its_subject(login, topic):
    old, new = created_in("sales"), created_in("billing")
    send(login, topic, Protobuf(old), old(id=1))
    assert read(login, topic, Protobuf(new)) == [new(id=1)]
    # A consumer need not name the subject, if that has both packages.
    Admin(**login).set_compatibility("NONE", "moving")
    for kind in (old, new):
        send(login, f"{topic}-2", Protobuf(kind, subject="moving"), kind(id=2))
    for kind in (old, new):
        assert read(login, f"{topic}-2", Protobuf(kind), 2) == [kind(id=2)] * 2


async def test_sdk_producer_can_use_a_schema_that_an_administrator_registered(login, topic):
    async with rivven_client.Producer(values=Avro(ORDER, register=False), **login) as producer:
        with pytest.raises(Refused, match="register=False"):
            await producer.send(topic, TEA)
        admin = rivven_client.Admin(**login)
        number = await admin.register_schema(f"{topic}-value", json.dumps(ORDER))
        assert (await producer.send(topic, TEA)).offset == 0
    subject = f"{topic}-value"
    assert (await admin.schema(subject))["schema"] == (await admin.schema_by_id(number))["schema"]
    assert "price" in (await admin.check_schema(subject, json.dumps(samples.ORDER_WITH_PRICE)))[0]
    await admin.set_compatibility("none", subject)
    assert (await admin.compatibility(subject), await admin.compatibility()) == ("NONE", "BACKWARD")
    assert await admin.schema_versions(subject) == await admin.delete_schema(subject, permanent=True) == [1]
    assert await admin.subjects(topic, deleted=True) == []


@pytest.mark.parametrize(
    ("values", "value", "named"),
    [
        (lambda: Avro(ORDER), {"id": SECRET, "item": "tea"}, "Order.id"),
        (lambda: Avro(ORDER), {"id": 1}, "Order.item"),
        (lambda: Avro(ORDER), TEA | {"card": SECRET}, "card"),
        (lambda: Avro(samples.ORDER_WITH_PRICE), TEA | {"price": 2**40}, "Order.price"),
        (lambda: JsonSchema(ORDER_JSON), {"id": SECRET}, "/id"),
        (lambda: Protobuf(generated("Order")), {"id": SECRET}, "shop.Order"),
        (Avro, TEA, "only reads"),
    ],
)
def test_sdk_schema_mismatch_error_names_the_field_but_not_the_value(login, values, value, named):
    with pytest.raises(Refused, match=named) as raised:
        send(login, "unfit", values(), value)
    assert SECRET not in str(raised.value)


@pytest.mark.parametrize("place", ["prefix", "header"])
def test_sdk_writes_and_refuses_later_records_like_the_first(broker, login, topic, place):
    with Producer(values=Avro(ORDER, id_in=place), **login) as producer:
        for _ in range(3):
            producer.send(topic, TEA, key="k")
        producer.send(topic, None, key="k")
        producer.send(topic, TEA, headers={"__value_schema_id": b"of another record"})
        for wrong in ({"key": 7}, {"key": bytearray(b"k")}, {"partition": "0"}):
            with pytest.raises(Refused, match=next(iter(wrong))):
                producer.send(topic, TEA, **wrong)
    first, *later, tombstone, copied = [(each.value, list(each.headers)) for each in broker.records(topic)]
    assert (later, tombstone, copied) == ([first, first], (None, []), first)
    assert read(login, topic, Avro(), 3) == [TEA] * 3


def test_sdk_reports_undecodable_records_individually(broker, login, topic):
    made = generated("Order")
    send(login, topic, Protobuf(made), made(id=1))
    send(login, topic, Protobuf(generated("Refund.Line")), generated("Refund.Line")(id=2))
    send(login, topic, Avro(ORDER, subject="{record}"), TEA)
    send(login, topic, None, b"plain", b"\0\0\1\0\0\0", broker.records(topic)[0].value + b"\xff")
    send(login, topic, Protobuf(made), made(id=3), headers={"__value_schema_id": b"of another record"})
    with Consumer(topic, values=Protobuf(made), **login) as consumer:
        assert next(consumer).value == made(id=1)
        for stored in broker.records(topic)[1:6]:
            with pytest.raises(BadValue) as raised:
                next(consumer)
            assert raised.value.record.value == stored.value
        assert next(consumer).value == made(id=3)


def test_sdk_cache_uses_the_schema_subject_of_its_topic(login, theirs):
    Admin(**login).create_cache("carts", ttl=timedelta(hours=1))
    Cache("carts", values=Avro(ORDER), **login).put("ann", TEA)
    assert Cache("carts", values=Avro(samples.ORDER_WITH_NOTE), **login).get("ann") == TEA | {"note": "none"}
    assert theirs.get_versions("cache.carts-value") == [1]


def test_sdk_reader_caches_few_schemas_and_refetches_evicted_ones(login, topic, monkeypatch):
    monkeypatch.setattr("rivven_client.formats.schemas.SCHEMAS_KEPT", 1)
    old, new = (Avro(each).for_topic(topic, **login).dump(TEA) for each in (ORDER, samples.ORDER_WITH_NOTE))
    reader = Avro(ORDER).for_topic(topic, **login)
    assert [reader.load(old), reader.load(new)] == [TEA, TEA]
    monkeypatch.setattr(RegistryApi, "by_id", lambda *_: pytest.fail("asked"))
    assert reader.load(new) == TEA
    with pytest.raises(pytest.fail.Exception):
        reader.load(old)


def test_sdk_transaction_aborts_if_the_schema_of_one_of_its_records_was_refused(broker, login, topic):
    send(login, topic, Avro(ORDER), TEA)
    priced = Avro(samples.ORDER_WITH_PRICE)
    producer = Producer(values=priced, transactional_id=topic, **login)
    with producer, pytest.raises(Refused, match="price"), producer.transaction():
        producer.send(f"{topic}-2", TEA | {"price": 1})
        with suppress(Refused):
            producer.send(topic, TEA | {"price": 1})
    assert broker.records(f"{topic}-2") == []


@pytest.fixture
def keyring(tmp_path):
    made = keyring_at(tmp_path / "keys" / "keyring")
    made.create()
    return made


def tagged_message():
    file = descriptor_pb2.FileDescriptorProto(name="person.proto", package="tagged", syntax="proto3")
    file.dependency.append(meta_pb2.DESCRIPTOR.name)
    field = file.message_type.add(name="Person").field.add(name="name", number=1, type="TYPE_STRING")
    field.options.Extensions[meta_pb2.field_meta].tags.append("PII")
    described = descriptor_pool.Default().AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(described.message_types_by_name["Person"])


def test_sdk_writes_nothing_in_clear_under_a_rule_that_encrypts(broker, login, theirs, topic, keyring):
    registry, subject = Admin(**login).registry, f"{topic}-value"
    tagged = record("Order", ID, samples.ITEM | {"confluent:tags": ["PII"]})
    send(login, topic, Avro(tagged), TEA)
    registry.register(subject, {"ruleSet": samples.ENCRYPT_PII})
    for schema in (tagged, samples.ORDER_WITH_NOTE):
        with pytest.raises(Refused, match="ENCRYPT"):
            send(login, topic, Avro(schema), TEA)
    with pytest.raises(Refused, match="ENCRYPT"):
        Avro(tagged).for_topic(topic, **login).dump(TEA)
    assert (theirs.get_versions(subject), len(broker.records(topic))) == ([1, 2], 1)
    with Payloads(keyring, plain=[topic]) as clear, pytest.raises(Refused, match="ENCRYPT"):
        send(login | {"payloads": clear}, topic, Avro(tagged), TEA)
    with Payloads(keyring) as whole:
        send(login | {"payloads": whole}, topic, Avro(tagged), TEA | {"item": SECRET})
    assert SECRET.encode() not in broker.records(topic)[1].value

    # A default rule reaches a schema only as it is registered, and concerns only those with its tags.
    for name in ("tagged", "untagged", "proto"):
        registry.change_setting("config", f"{topic}-{name}-value", {"defaultRuleSet": samples.ENCRYPT_PII})
    send(login, f"{topic}-untagged", Avro(ORDER), TEA)
    with pytest.raises(Refused, match="ENCRYPT"):
        send(login, f"{topic}-tagged", Avro(tagged), TEA)
    person = tagged_message()
    with pytest.raises(Refused, match="ENCRYPT"):
        send(login, f"{topic}-proto", Protobuf(person), person(name=SECRET))


def test_service_reads_clear_records_seals_new_ones_and_outlives_a_kek(broker, login, topic, keyring):
    fields, customer = {topic: ["/cards/*/number?"]}, {"cards": [{"number": SECRET}]}
    send(login, topic, rivven_client.JSON, customer)
    with Payloads(keyring, fields=fields, accept_plain=[topic], check_secs=0.05) as payloads:
        service = login | {"payloads": payloads}
        send(service, topic, rivven_client.JSON, customer)
        with pytest.raises(Refused, match="/cards"):
            send(service, topic, rivven_client.JSON, {"cards": {"number": SECRET}})
        assert read(service, topic, rivven_client.JSON, 2) == [customer, customer]
        _, sealed = broker.records(topic)
        assert SECRET.encode() not in sealed.value

        def is_erased():
            with suppress(KeyGone):
                return not payloads.open(topic, sealed.value, sealed.headers)
            return True

        old, new = keyring.current_id(""), keyring.rotate("")
        keyring.destroy(old)
        until(is_erased)
        until(lambda: new.encode() in payloads.seal(topic, "{}")[1][0][1])
        send(service, topic, rivven_client.JSON, customer)
    last = broker.records(topic)[2]
    with Payloads(keyring, fields=fields) as later:
        assert json.loads(later.open(topic, last.value, last.headers)) == customer


def test_sdk_resolves_namesakes_and_defaults_in_records_of_other_writers(login, theirs, topic):
    by_card = record("Paid", {"name": "card", "type": "string"}) | {"namespace": "cards"}
    payment = {"name": "payment", "type": [record("Paid"), by_card]}
    due = {"name": "due", "type": {"type": "int", "logicalType": "date"}, "default": 0}
    value, serialize = (
        {"payment": {"card": "visa"}},
        AvroSerializer(theirs, json.dumps(record("Bill", payment))),
    )
    send(login, topic, None, serialize(value, SerializationContext(topic, MessageField.VALUE)))
    assert read(login, topic, Avro(record("Bill", payment, due))) == [value | {"due": date(1970, 1, 1)}]


class RegistryGate:
    """A port before the registry that holds connections, and then lets them through or drops them."""

    def __init__(self, listener, url):
        self.url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        self.reached, self.decided, self.passes = threading.Event(), threading.Event(), False
        self._target = "127.0.0.1", int(url.rpartition(":")[2])
        threading.Thread(target=self._accept, args=(listener,), daemon=True).start()

    def _accept(self, listener):
        with suppress(OSError):
            while True:
                with listener.accept()[0] as near:
                    self.reached.set()
                    if self.decided.wait(60) and self.passes:
                        with socket.create_connection(self._target) as far:
                            threading.Thread(target=self._copy, args=(far, near), daemon=True).start()
                            self._copy(near, far)

    def _copy(self, source, sink):
        with suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)


@contextmanager
def gated(login):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        gate = RegistryGate(listener, login["admin_url"])
        try:
            yield gate, login | {"admin_url": gate.url}
        finally:
            listener.shutdown(socket.SHUT_RDWR)


@pytest.fixture(params=["plain", "sealed"])
def sealing(request, keyring):
    return {} if request.param == "plain" else {"payloads": Payloads(keyring)}


async def test_producer_waits_for_the_schema_registry_without_blocking_the_event_loop(login, topic):
    with gated(login) as (gate, through):
        async with rivven_client.Producer(values=Avro(ORDER), **through) as producer:
            waiting = [producer.send(topic, TEA) for _ in range(20)]
            assert await asyncio.to_thread(gate.reached.wait, 60)
            assert not any(each.done() for each in waiting)
            gate.decided.set()
            assert {type(each) for each in await asyncio.gather(*waiting, return_exceptions=True)} == {
                Unavailable
            }
            gate.passes, value, waiting = True, dict(TEA), []
            for value["id"] in range(20):
                waiting.append(producer.send(topic, value))
            await asyncio.gather(*waiting)
    assert [each["id"] for each in read(login, topic, Avro(), 20)] == list(range(20))


async def test_consumer_skips_no_record_while_the_schema_registry_is_down(login, topic, sealing):
    Admin(**login).create_topic(topic)
    login |= sealing
    with gated(login) as (gate, through):
        async with rivven_client.Consumer(topic, group=topic, values=Avro(), **through) as consumer:
            send(login, topic, Avro(ORDER), *(TEA | {"id": number} for number in range(3)))
            first = asyncio.ensure_future(anext(consumer))
            assert await asyncio.to_thread(gate.reached.wait, 60)
            assert not first.done()
            gate.decided.set()
            with pytest.raises(Unavailable, match="registry"):
                await first
            with pytest.raises(Unavailable, match="registry"):
                await anext(consumer)
            await consumer.commit()
            assert await consumer.lag() == {(topic, 0): 3}
            gate.passes = True
            assert [(await anext(consumer)).value["id"] for _ in range(3)] == [0, 1, 2]


def test_sdk_logs_in_to_the_registry_with_a_token_but_not_with_a_wrong_password(broker, login, topic):
    send(broker.settings_for("rivven", expires_in=600), topic, Avro(ORDER), TEA)
    with pytest.raises(NotAllowed):
        Avro(ORDER).for_topic(topic, **login | {"auth": ("shop", "wrong")}).dump(TEA)


def test_sdk_format_errors_name_a_missing_admin_url_reference_or_extra(login, monkeypatch):
    with pytest.raises(Refused, match="admin_url"):
        Producer(values=Avro(ORDER), **login | {"admin_url": ""})
    with pytest.raises(Refused, match="not a valid Avro schema"):
        Avro(record("Parcel", {"name": "to", "type": "Address"}))
    with pytest.raises(Refused, match="not a valid JSON Schema"):
        JsonSchema({"$ref": "other.json"})
    monkeypatch.setitem(sys.modules, "fastavro", None)
    with pytest.raises(Refused, match="extra `avro`"):
        Avro(ORDER)
