"""Rules on write, as producers meet them."""

from __future__ import annotations

import io
import json
from datetime import timedelta

import fastavro
import pytest
from confluent_kafka import KafkaError, KafkaException, Producer

from rivven.errors import ErrorCode as E
from rivven.protocol.api import ApiKey
from rivven.testing.canary import leaks
from tests.conformance.client import Client, batch, fresh, produce_request
from tests.conformance.transactional import committed_values
from tests.conformance.web import web_of
from tests.interop.disk import codecs_on_disk
from tests.interop.samples import CODECS, Sample
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.on_disk import contents
from tests.shipped.tenants import admin_of, rivven_as

pytestmark = pytest.mark.slow

CANARY = "canary-5f3a9c71e2"
AVRO = {"type": "record", "name": "Order", "fields": [{"name": "card", "type": "string"}]}
JSON_SCHEMA = {"type": "object", "properties": {"card": {"type": "string", "maxLength": 4}}}
SCHEMAS = {
    "AVRO": (json.dumps(AVRO), b"\x04ok", b"\x7e" + CANARY.encode()),
    "PROTOBUF": (
        'syntax = "proto3"; message Order { string card = 1; }',
        b"\0\x0a\x02ok",
        b"\0\x0a\x7f" + CANARY.encode(),
    ),
    "JSON": (json.dumps(JSON_SCHEMA), b'{"card":"ok"}', json.dumps({"card": CANARY}).encode()),
}
"""A schema, a valid payload, and one whose field `card` is not."""


def order(number, card=CANARY):
    return json.dumps({"id": number, "card": card, "pad": "x" * 200}).encode()


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("writing")) as started:
        yield started


@pytest.fixture
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture
def topic(kafka):
    return kafka.create_topic()


def cover(broker, topic, kind, **config):
    rule = {"name": "the-rule", "topics": [topic], "type": kind, "config": config}
    answer = web_of(broker).ask("PUT", "/v1/rules", {"rules": [rule]})
    assert answer.status == 200, answer.text


def mask_cards(broker, topic, **more):
    cover(broker, topic, "MaskField", when="write", fields=["card"], **more)


def register(broker, subject, kind, text):
    answer = web_of(broker).post(
        f"/registry/subjects/{subject}/versions", {"schemaType": kind, "schema": text}
    )
    assert answer.status == 200, answer.text
    return b"\0" + answer.json["id"].to_bytes(4, "big")


def test_write_rule_refusal_names_the_records_and_rule_and_stores_nothing(broker, kafka, topic):
    cover(broker, topic, "Validate")
    entry = kafka.produce(topic, batch(b"{}", f'{{"a": {CANARY}}}'.encode(), None, b"[1,"))
    assert entry.error_code == E.INVALID_RECORD and CANARY not in repr(entry)
    assert [each.batch_index for each in entry.record_errors] == [1, 3]
    assert all("rule the-rule" in each.batch_index_error_message for each in entry.record_errors)
    assert kafka.produced(topic, b"{}", None) == 0


@pytest.mark.parametrize("kind", SCHEMAS)
def test_validate_rule_checks_the_entire_payload_and_needs_a_schema_id_of_its_subject(
    broker, kafka, topic, kind
):
    text, good, bad = SCHEMAS[kind]
    cover(broker, topic, "Validate")
    kafka.produced(topic, b'{"before": "the subject"}')
    prefix = register(broker, f"{topic}-value", kind, text)
    kafka.produced(topic, prefix + good)
    entry = kafka.produce(topic, batch(prefix + good, prefix + bad))
    [error] = entry.record_errors
    assert error.batch_index == 1 and "card" in error.batch_index_error_message and CANARY not in repr(entry)
    foreign = register(broker, fresh("other"), "JSON", "{}")
    for value in (b"{}", foreign + b"{}", b"\0\0\0\x7f\x7f" + good):
        assert kafka.produce(topic, batch(value)).error_code == E.INVALID_RECORD
    assert len(kafka.values(topic)) == 2


def test_a_mask_on_write_keeps_an_avro_record_readable(broker, kafka, topic):
    prefix = register(broker, f"{topic}-value", "AVRO", json.dumps(AVRO))
    mask_cards(broker, topic)
    kafka.produced(topic, prefix + bytes([2 * len(CANARY)]) + CANARY.encode())
    [value] = kafka.values(topic)
    assert (value[:5], fastavro.schemaless_reader(io.BytesIO(value[5:]), AVRO)) == (prefix, {"card": "****"})


def test_write_rule_warning_is_counted_and_audited_once(broker, kafka, topic):
    def warned():
        return broker.metric('rivven_rule_records_total{result="warned"}', required=False)

    cover(broker, topic, "Validate", action="warn")
    before = warned()
    for _ in range(3):
        kafka.produced(topic, b"{", b"{}")
    assert warned() == before + 3 and len(kafka.values(topic)) == 6
    kafka.delete_topic(topic)  # Its event follows all that the writes have caused.
    trail.wait_for(broker, lambda e: e["event_type"] == "topic_delete" and e["resource"] == f"topic:{topic}")
    [event] = [e for e in trail.events(broker) if e["action"] == "warn" and e["resource"] == f"topic:{topic}"]
    assert event["details"]["rule"] == "the-rule"


def test_repeated_produce_on_one_connection_is_checked_by_a_newly_added_write_rule(broker, kafka, topic):
    for number in range(5):
        kafka.produced(topic, order(number, "early"))
    mask_cards(broker, topic)
    for number in range(80):  # More than the pause after which a prepared request is tried again.
        kafka.produced(topic, order(number))
    assert kafka.values(topic, 5) == [order(number, "****") for number in range(80)]


def test_produce_retry_is_stored_once_even_if_a_new_write_rule_would_refuse_it(broker, kafka, topic):
    mask_cards(broker, topic)
    producer, epoch = kafka.producer_id()
    sent = batch(order(1), order(2), producer_id=producer, producer_epoch=epoch, base_sequence=0)
    assert [kafka.produce(topic, sent).base_offset for _ in range(2)] == [0, 0]
    register(broker, f"{topic}-value", "AVRO", json.dumps(AVRO))
    cover(broker, topic, "Validate")
    assert kafka.produce(topic, sent).error_code == E.DUPLICATE_SEQUENCE_NUMBER
    assert kafka.values(topic) == [order(1, "****"), order(2, "****")]


def test_batch_cannot_overtake_its_producers_first_batch_that_a_busy_write_rule_refused(broker, kafka, topic):
    """A busy engine refuses the first batch and not the second, which a log would take from a stranger."""
    mask_cards(broker, topic)
    producer, epoch = kafka.producer_id()
    first, second = (
        batch(order(n), producer_id=producer, producer_epoch=epoch, base_sequence=n) for n in (0, 1)
    )
    assert kafka.produce(topic, second).error_code == E.NOT_LEADER_OR_FOLLOWER
    assert [kafka.produce(topic, each).base_offset for each in (first, second)] == [0, 1]


def test_small_and_large_batches_keep_their_order_under_a_write_mask(broker, kafka, topic):
    mask_cards(broker, topic)
    batches = [[order(1_000 * turn + n) for n in range(300 if turn % 2 else 1)] for turn in range(1, 9)]
    sent = [kafka.send(ApiKey.PRODUCE, 9, produce_request(topic, batch(*values))) for values in batches]
    for each in sent:
        assert kafka.receive(ApiKey.PRODUCE, 9, each).responses[0].partition_responses[0].error_code == 0
    assert kafka.values(topic) == [
        value.replace(CANARY.encode(), b"****") for each in batches for value in each
    ]


def test_produce_is_refused_as_too_large_when_masking_grows_the_batch_beyond_the_limit(broker, kafka):
    topic = kafka.create_topic(**{"max.message.bytes": "1000"})
    mask_cards(broker, topic, mask_patterns={"card": "*" * 200})
    entry = kafka.produce(topic, batch(*[b'{"card":""}'] * 10))
    assert entry.error_code == E.MESSAGE_TOO_LARGE and "masks" in entry.error_message


def test_write_masks_apply_to_cache_puts(broker, kafka):
    name = fresh("cache")
    with admin_of(broker) as admin:
        admin.create_cache(name, ttl=timedelta(hours=1), partitions=1)
    cover(broker, "cache.*", "MaskField", when="write", fields=["card"], key="clear")
    web = web_of(broker)
    assert web.ask("PUT", f"/v1/caches/{name}/k", {"card": CANARY}).status == 204
    assert web.get(f"/v1/caches/{name}/k").json == {"card": "****"}
    refused = web.ask("PUT", f"/v1/caches/{name}/k", CANARY)
    assert (
        refused.status == 422 and "the-rule" in refused.json["detail"] and CANARY.encode() not in refused.text
    )
    assert kafka.delete_topic(f"cache.{name}") == 0  # It would keep later masks from changing keys.


@pytest.mark.parametrize("codec", CODECS)
def test_write_mask_on_all_topics_applies_to_librdkafka_transactions(broker, kafka, topic, codec):
    mask_cards(broker, "*")
    settings = {"transactional.id": topic, "compression.type": codec}
    producer = Producer(broker.connection().librdkafka() | settings)
    producer.init_transactions(60)
    for first, end in ((0, "commit"), (100, "abort"), (200, "commit")):
        producer.begin_transaction()
        for number in range(first, first + 50):
            producer.produce(topic, order(number))
        assert producer.flush(60) == 0
        getattr(producer, f"{end}_transaction")(60)
    producer.begin_transaction()
    producer.produce(topic, b"no json")
    with pytest.raises(KafkaException) as refused:
        producer.commit_transaction(60)
    assert refused.value.args[0].code() == KafkaError.INVALID_RECORD
    producer.abort_transaction(60)
    wanted = [order(number, "****") for number in (*range(50), *range(200, 250))]
    broker.until(lambda: committed_values(kafka, topic) == wanted)
    assert codecs_on_disk(broker.data, kafka.topic_id(topic)) == {codec, "none"}


def test_idempotent_producer_continues_after_a_write_rule_refusal(broker, kafka, topic):
    cover(broker, topic, "Validate")
    producer = Producer(
        broker.connection().librdkafka() | {"enable.idempotence": True, "batch.num.messages": 1}
    )
    values, failed = [b"{" if n % 5 == 0 else order(n, "ok") for n in range(20)], []
    for value in values:
        producer.produce(topic, value, on_delivery=lambda error, _: error and failed.append(error.code()))
    assert producer.flush(60) == 0 and failed == [KafkaError.INVALID_RECORD] * 4
    assert kafka.values(topic) == [value for value in values if value != b"{"]


@pytest.mark.nightly
@pytest.mark.parametrize("codec", CODECS)
def test_write_mask_applies_to_compressed_java_batches_and_keeps_their_codec(
    broker, kafka, topic, java, tmp_path, codec
):
    mask_cards(broker, topic)
    rows = [Sample(None, order(number), (), 1_700_000_000_000).to_json() for number in range(200)]
    done = java.run("produce", broker.connection(), tmp_path / "java", topic=topic, codec=codec, records=rows)
    assert done == {"offsets": list(range(200))}
    assert kafka.values(topic) == [order(number, "****") for number in range(200)]
    assert codecs_on_disk(broker.data, kafka.topic_id(topic)) == {codec}


@pytest.mark.nightly
def test_write_rules_mask_and_refuse_records_of_a_java_producer(broker, kafka, topic, java, tmp_path):
    actions, patterns = [{"type": "mask", "severity": "high"}], [{"name": "word", "regex": "second"}]
    cover(broker, topic, "DetectPii", patterns=patterns, actions=actions)
    assert java.run("transaction", broker.connection(), tmp_path / "java", topic=topic)["failed"]
    broker.until(lambda: len(committed_values(kafka, topic)) == 2)
    first, second = committed_values(kafka, topic)
    assert first == b"first" and set(second) == set(b"*")
    cover(broker, topic, "Validate")
    error = java.run("fails", broker.connection(), tmp_path / "java", topic=topic)["error"]
    assert error.startswith("InvalidRecordException: rule the-rule: record 0")


def test_value_masked_on_write_appears_in_no_file(tmp_path):
    """The control comes last, and shows that the search finds what no rule has masked."""
    with ShippedBroker(tmp_path, extra={"logging": {"level": "debug"}}) as broker:

        def found():
            outputs = {str(path): content for path, content in contents(tmp_path)}
            return leaks([CANARY], outputs | {"metrics": broker.metrics()})

        def write(topic):
            failed = []
            producer = Producer(broker.connection().librdkafka())
            for values in ([order(1)], [order(n) for n in range(500)], [order(1)[:-1]]):
                for value in values:
                    failure = {"on_delivery": lambda error, _: error and failed.append(error.str())}
                    producer.produce(topic, value, CANARY, headers={"h": CANARY}, **failure)
                assert producer.flush(60) == 0
            return failed

        with Client(broker.connection()) as kafka:
            masked, plain = kafka.create_topic(), kafka.create_topic()
        mask_cards(broker, masked)
        assert len(write(masked)) == 1
        broker.restart()
        assert found() == []
        assert write(plain) == []
        assert any("partitions" in place for place in found())


def test_command_refused_by_a_write_rule_explains_how_to_look_up_the_rule(broker, topic):
    cover(broker, topic, "Validate")
    done = rivven_as(broker, None, "produce", topic, "junk")
    assert done.returncode and f" rules test --topic {topic} --value" in done.stderr
    tried = rivven_as(broker, None, "rules", "test", "--topic", topic, "--value", "junk")
    assert "rule the-rule: record 0, value: it is not JSON" in tried.stdout
