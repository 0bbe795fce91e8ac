"""The Python client's producers, consumers and formats. Each turn creates its client, and closes it."""

from __future__ import annotations

import asyncio
import base64
import json
import os
import runpy
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import cache
from itertools import islice
from typing import Any, NamedTuple

import aiokafka
import confluent_kafka
from confluent_kafka.schema_registry import SchemaRegistryClient, avro, json_schema, protobuf
from confluent_kafka.serialization import MessageField, SerializationContext
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

import rivven_client
from benches.features import inputs
from benches.features.inputs import AVRO, JSON, JSON_SCHEMA, PROTOBUF, Kind
from benches.features.rows import Peer, Row
from benches.features.testbed import PARTITIONS, WAIT_SECONDS_MAX, Testbed, require
from rivven_client import sync
from rivven_keys.keyring_file import keyring_at

CIPHER, NONCE_BYTES = AESGCM(AESGCM.generate_key(256)), 12
SEALED_FIELDS = ("name", "email")

Convert = Callable[[Any], Any]


class Codec(NamedTuple):
    """How a program on confluent-kafka turns a value into bytes, and back."""

    dump: Convert
    load: Convert


class Format(NamedTuple):
    """`options` are those of our clients for a topic. `value` makes a value from an order's JSON."""

    name: str
    title: str
    peer: str
    kind: Kind
    options: Callable[[Testbed, str], dict[str, Any]]
    codec: Callable[[Testbed, str], Codec]
    value: Callable[[Testbed, bytes], Any] = lambda _, line: json.loads(line)
    sent: int = inputs.FEW_ORDERS
    read: int = inputs.ORDERS
    bare: int = inputs.FEW_ORDERS
    """The large inputs: of our producer, of our consumer, and of both peers."""

    def values(self, testbed: Testbed, count: int) -> list[Any]:
        return [self.value(testbed, line) for line in inputs.lines(JSON, count)]


def bare_producer(testbed: Testbed, topic: str, linger_ms: int) -> confluent_kafka.Producer:
    producer = confluent_kafka.Producer(
        testbed.settings | {"enable.idempotence": True, "linger.ms": linger_ms}
    )
    for _ in range(2):  # Otherwise librdkafka waits for a timer before it asks for its producer id.
        producer.list_topics(topic, WAIT_SECONDS_MAX)
    return producer


def _send(form: Format, testbed: Testbed, topic: str, count: int) -> float:
    values, options = form.values(testbed, count), form.options(testbed, topic)
    with testbed.meter() as meter, sync.PipelinedClient(**testbed.login, **options) as client:
        for value in values:
            client.submit(topic, value)
    return meter.seconds


def _send_bare(form: Format, testbed: Testbed, topic: str, count: int) -> float:
    values = form.values(testbed, count)
    with testbed.meter() as meter:
        producer, dump = bare_producer(testbed, topic, 1), form.codec(testbed, topic).dump
        for value in values:
            producer.produce(topic, dump(value))
        producer.flush(WAIT_SECONDS_MAX)
        del producer  # That closes it.
    return meter.seconds


Send = Callable[[Format, Testbed, str, int], float]


@cache
def _written_by(send: Send, form: Format, testbed: Testbed, count: int) -> str:
    """Each side reads what it has written, since only it can decrypt that."""
    testbed.create_topic(topic := testbed.new_name("written"))
    send(form, testbed, topic, count)
    return topic


def _read(form: Format, testbed: Testbed, count: int) -> float:
    topic = _written_by(_send, form, testbed, count)
    options = form.options(testbed, topic)
    with testbed.meter() as meter, sync.Consumer(topic, **testbed.login, **options) as consumer:
        read = sum(record.value is not None for record in islice(consumer, count))
    require(read == count, f"{read} values")
    return meter.seconds


def _read_bare(form: Format, testbed: Testbed, count: int) -> float:
    topic = _written_by(_send_bare, form, testbed, count)
    settings = testbed.settings | {"group.id": "bare", "enable.auto.commit": False}
    with testbed.meter() as meter, closing(confluent_kafka.Consumer(settings)) as consumer:
        load = form.codec(testbed, topic).load
        consumer.assign([confluent_kafka.TopicPartition(topic, number, 0) for number in range(PARTITIONS)])
        read = sum(load(consumer.poll(WAIT_SECONDS_MAX).value()) is not None for _ in range(count))
    require(read == count, f"{read} values")
    return meter.seconds


def _rows_of(form: Format) -> list[Row]:
    def sending(send: Send) -> Callable[[Testbed, int], float]:
        def work(testbed: Testbed, count: int) -> float:
            with testbed.sink(form.kind, count) as topic:
                return send(form, testbed, topic, count)

        return work

    return [
        Row(
            f"sdk-send-{form.name}",
            "SDK",
            f"`sync.PipelinedClient`: {form.title}",
            sending(_send),
            Peer(form.peer, sending(_send_bare), form.bare),
            form.sent,
            target=1.3 if form.kind is AVRO else None,
        ),
        Row(
            f"sdk-read-{form.name}",
            "SDK",
            f"`sync.Consumer`: {form.title}",
            lambda testbed, count: _read(form, testbed, count),
            Peer(form.peer, lambda testbed, count: _read_bare(form, testbed, count), form.bare),
            form.read,
        ),
    ]


@cache
def _order_class(testbed: Testbed) -> Any:
    schema = testbed.schema_file(PROTOBUF)
    testbed.execute(sys.executable, "-m", "grpc_tools.protoc", "-I.", "--python_out=.", schema.name)
    return runpy.run_path(str(schema.with_name(f"{schema.stem}_pb2.py")))["Order"]


def _registry(testbed: Testbed) -> SchemaRegistryClient:
    broker = testbed.broker
    login = {"basic.auth.user.info": f"{broker.admin.user}:{broker.admin.password}"}
    url = f"{broker.admin_url()}/registry"
    return SchemaRegistryClient({"url": url, "ssl.ca.location": str(broker.pki.ca), **login})


def _confluent(topic: str, serializer: Any, deserializer: Any) -> Codec:
    context = SerializationContext(topic, MessageField.VALUE)
    return Codec(lambda value: serializer(value, context), lambda data: deserializer(data, context))


def _confluent_avro(testbed: Testbed, topic: str) -> Codec:
    registry = _registry(testbed)
    return _confluent(topic, avro.AvroSerializer(registry, AVRO.schema), avro.AvroDeserializer(registry))


def _confluent_protobuf(testbed: Testbed, topic: str) -> Codec:
    kind = _order_class(testbed)
    serializer = protobuf.ProtobufSerializer(kind, _registry(testbed))
    return _confluent(topic, serializer, protobuf.ProtobufDeserializer(kind))


def _confluent_json_schema(testbed: Testbed, topic: str) -> Codec:
    serializer = json_schema.JSONSerializer(JSON_SCHEMA.schema, _registry(testbed))
    return _confluent(topic, serializer, json_schema.JSONDeserializer(JSON_SCHEMA.schema))


@cache
def _keyring(testbed: Testbed) -> Any:
    keyring = keyring_at(str(testbed.directory / "payload-keys/keyring"))
    keyring.create()
    return keyring


def _sealed_fields(testbed: Testbed, topic: str) -> dict[str, Any]:
    fields = {topic: [f"/customer/{name}" for name in SEALED_FIELDS]}
    return {
        "values": rivven_client.JSON,
        "payloads": rivven_client.Payloads(_keyring(testbed), fields=fields),
    }


def _seal(data: bytes) -> bytes:
    nonce = os.urandom(NONCE_BYTES)
    return nonce + CIPHER.encrypt(nonce, data, None)


def _open(data: bytes) -> bytes:
    return CIPHER.decrypt(data[:NONCE_BYTES], data[NONCE_BYTES:], None)


def _seal_fields(order: dict[str, Any]) -> str:
    customer = order["customer"]
    sealed = {name: base64.b64encode(_seal(customer[name].encode())).decode() for name in SEALED_FIELDS}
    return json.dumps(order | {"customer": customer | sealed})


def _open_fields(data: bytes) -> Any:
    order = json.loads(data)
    for name in SEALED_FIELDS:
        order["customer"][name] = _open(base64.b64decode(order["customer"][name])).decode()
    return order


FORMATS = [
    Format(
        "bytes",
        "bytes",
        "confluent-kafka",
        JSON,
        lambda *_: {},
        lambda *_: Codec(bytes, bytes),
        lambda _, line: line,
        sent=inputs.ENCODED_ORDERS,
        read=inputs.MANY_ORDERS,
        bare=inputs.ENCODED_ORDERS,
    ),
    Format(
        "json",
        "JSON",
        "confluent-kafka with `json`",
        JSON,
        lambda *_: {"values": rivven_client.JSON},
        lambda *_: Codec(json.dumps, json.loads),
    ),
    Format(
        "avro",
        "Avro",
        "Confluent's serializer",
        AVRO,
        lambda *_: {"values": rivven_client.Avro(AVRO.schema)},
        _confluent_avro,
        read=inputs.ENCODED_ORDERS,
    ),
    Format(
        "protobuf",
        "Protobuf",
        "Confluent's serializer",
        PROTOBUF,
        lambda testbed, _: {"values": rivven_client.Protobuf(_order_class(testbed))},
        _confluent_protobuf,
        lambda testbed, line: _order_class(testbed)(**json.loads(line)),
    ),
    Format(
        "schema",
        "JSON Schema",
        "Confluent's serializer",
        JSON_SCHEMA,
        lambda *_: {"values": rivven_client.JsonSchema(JSON_SCHEMA.schema)},
        _confluent_json_schema,
        read=inputs.FEW_ORDERS,
        bare=3_000,
    ),
    Format(
        "sealed-values",
        "encrypted values",
        "AES-GCM by hand",
        JSON,
        lambda testbed, _: {"payloads": rivven_client.Payloads(_keyring(testbed))},
        lambda *_: Codec(_seal, _open),
        lambda _, line: line,
        read=inputs.ENCODED_ORDERS,
        bare=inputs.ENCODED_ORDERS,
    ),
    Format(
        "sealed-fields",
        "two encrypted fields",
        "`json` and AES-GCM",
        JSON,
        _sealed_fields,
        lambda *_: Codec(_seal_fields, _open_fields),
        sent=10_000,
        read=inputs.FEW_ORDERS,
    ),
]


def _sending_in_a_loop(send: Callable[[Testbed, str, list[bytes]], Awaitable[None]]) -> Callable[..., float]:
    def work(testbed: Testbed, count: int) -> float:
        values = inputs.lines(JSON, count)
        with testbed.sink(JSON, count) as topic, testbed.meter() as meter:
            asyncio.run(send(testbed, topic, values))
        return meter.seconds

    return work


def _reading_in_a_loop(read: Callable[[Testbed, str, int], Awaitable[None]]) -> Callable[..., float]:
    def work(testbed: Testbed, count: int) -> float:
        topic = testbed.topic(JSON, count)
        with testbed.meter() as meter:
            asyncio.run(read(testbed, topic, count))
        return meter.seconds

    return work


async def _send_async(testbed: Testbed, topic: str, values: list[bytes]) -> None:
    async with rivven_client.Producer(**testbed.login) as producer:
        await asyncio.gather(*[producer.send(topic, value) for value in values])


async def _send_aiokafka(testbed: Testbed, topic: str, values: list[bytes]) -> None:
    settings = testbed.broker.connection().aiokafka()
    async with aiokafka.AIOKafkaProducer(enable_idempotence=True, **settings) as producer:
        await asyncio.gather(*[await producer.send(topic, value) for value in values])


async def _read_async(testbed: Testbed, topic: str, count: int) -> None:
    async with rivven_client.Consumer(topic, group=testbed.new_name("group"), **testbed.login) as consumer:
        records = aiter(consumer)
        for _ in range(count):
            await anext(records)
        await consumer.commit()


async def _read_aiokafka(testbed: Testbed, topic: str, count: int) -> None:
    settings = testbed.broker.connection().aiokafka() | {"auto_offset_reset": "earliest"}
    async with aiokafka.AIOKafkaConsumer(topic, group_id=testbed.new_name("group"), **settings) as consumer:
        for _ in range(count):
            await consumer.getone()


ROWS = [
    *(row for form in FORMATS for row in _rows_of(form)),
    Row(
        "sdk-send-asyncio",
        "SDK",
        "asyncio `Producer`",
        _sending_in_a_loop(_send_async),
        Peer("aiokafka", _sending_in_a_loop(_send_aiokafka)),
        inputs.FEW_ORDERS,
    ),
    Row(
        "sdk-read-asyncio",
        "SDK",
        "asyncio `Consumer` in a group",
        _reading_in_a_loop(_read_async),
        Peer("aiokafka", _reading_in_a_loop(_read_aiokafka)),
        inputs.ORDERS,
    ),
]
