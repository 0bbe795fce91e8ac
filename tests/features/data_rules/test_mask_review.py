"""A mask selects what its author meant, or the author is told."""

from __future__ import annotations

import json

import pytest
import yaml

from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fresh
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import RegistryHttp, record, user_with
from tests.shipped.tenants import admin_of, make_tenant, rivven_as
from tests.unit.rules.harness import batch_of, prefixed

pytestmark = pytest.mark.slow

CARD = b"4111111111111234"
AVRO_CARD = bytes([2 * len(CARD)]) + CARD
PROTO_CARD = b"\x0a\x10" + CARD


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("mask-review")) as started:
        yield started


@pytest.fixture
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture
def registry(broker):
    with RegistryHttp(broker) as http:
        yield http


def mask(*topics, **config):
    return {"name": "m", "topics": list(topics), "type": "MaskField", "config": config}


def warnings(broker, rule, account=None):
    with admin_of(broker, account) as admin:
        answer = admin.apply_data_rules([rule])
    return [each.removeprefix("rule m: ") for each in answer["warnings"][len(answer["lifted"]) :]]


def masked_values(broker, topic):
    with Client(broker.connection(account=user_with(broker, {f"topic:{topic}": ["consume"]}))) as client:
        return client.values(topic)


def proto(name, field, more=""):
    return f'syntax = "proto3"; package shop; {more} message {name} {{ {field} = 1; }}'


@pytest.mark.nightly_variants
@pytest.mark.parametrize("subject", ["{topic}-value", "shop.{name}", "{topic}-shop.{name}"])
def test_renamed_schema_field_stays_masked_under_every_subject_name_strategy(
    broker, kafka, registry, subject
):
    topic, name = kafka.create_topic(), fresh("M").replace("-", "")
    subject = subject.format(topic=topic, name=name)
    assert warnings(broker, mask(topic, fields=["card"])) == []
    for field in ("pan", "card", "number"):  # The first record is older than the name that the rule has.
        schema_id = registry.register(subject, proto(name, f"string {field}"), schemaType="PROTOBUF")
        kafka.produced(topic, prefixed(schema_id, b"\0" + PROTO_CARD))
    assert [value[5:] for value in masked_values(broker, topic)] == [b"\0\x0a\x04****"] * 3
    assert warnings(broker, mask(topic, fields=["card"])) == []
    [warning] = warnings(broker, mask(topic, fields=["crad"]))
    assert warning.startswith("the field crad selects nothing") and warning.endswith(
        "the nearest name is card"
    )


def test_mask_matches_a_field_alias_after_a_later_schema_version_dropped_it(broker, kafka, registry):
    topic, pan = kafka.create_topic(), {"name": "pan", "type": "string"}
    for field in ("card", pan | {"aliases": ["card"]}, pan):
        schema_id = registry.register("shop.Aliased", record(field, name="Aliased"))
    kafka.produced(topic, prefixed(schema_id, AVRO_CARD))
    assert warnings(broker, mask(topic, fields=["card"])) == []
    assert masked_values(broker, topic) == [prefixed(schema_id, b"\x08****")]


@pytest.mark.parametrize("config", [{"fields": ["card"]}, {"tags": ["PII"]}])
def test_mask_considers_other_versions_of_a_referenced_schema(broker, kafka, registry, config):
    topic, subject = kafka.create_topic(), fresh("card")
    tags = {"tags": {"shop.Card.card": ["PII"]}}
    registry.register(subject, proto("Card", "string card"), schemaType="PROTOBUF", metadata=tags)
    registry.register(subject, proto("Card", "string pan"), schemaType="PROTOBUF", metadata={"tags": {}})
    schema_id = registry.register(
        f"{topic}-value",
        proto("Order", "Card paid", 'import "card.proto";'),
        schemaType="PROTOBUF",
        references=[{"name": "card.proto", "subject": subject, "version": 2}],
    )
    kafka.produced(topic, prefixed(schema_id, b"\0\x0a\x12" + PROTO_CARD))
    assert warnings(broker, mask(topic, **config)) == []
    assert masked_values(broker, topic) == [prefixed(schema_id, b"\0\x0a\x06\x0a\x04****")]


def test_applying_a_mask_to_several_topics_warns_about_those_where_it_probably_matches_nothing(broker, kafka):
    prefix = fresh()
    for suffix, name in (("a", "card_no"), ("b", "cardNo"), ("c", "id")):
        kafka.produced(kafka.create_topic(prefix + suffix, 3), json.dumps({name: 1}).encode(), partition=2)
    said = "the field {} selects nothing in 1 sampled record of " + prefix + "{}; the nearest name is {}"
    assert warnings(broker, mask(f"{prefix}*", fields=["card_no", "cardNo"])) == []
    assert warnings(broker, mask(f"{prefix}*", fields=["card_no"])) == [said.format("card_no", "b", "cardNo")]
    assert warnings(broker, mask(f"{prefix}*", fields=["ids"])) == [
        said.format("ids", "c, nor in 2 other topics", "id")
    ]
    assert warnings(broker, mask(prefix + "a", prefix + "c", fields=["card_no"])) == [
        said.format("card_no", "c", "id")
    ]
    [warning] = warnings(broker, mask(prefix + "a", tags=["PII"]))
    assert warning.startswith(f"the tag PII selects nothing in {prefix}a; no schema")


def test_applying_a_mask_warns_of_a_field_rename_that_no_schema_declares(broker, kafka, registry):
    topic = kafka.create_topic()
    for name in ("card", "card_no"):
        registry.register(f"{topic}-value", record({"name": name, "type": "string", "default": ""}))
    assert warnings(broker, mask(topic, fields=["card"])) == [
        f"the field card is only in older schemas of {topic}; the newest has card_no, which is not masked"
    ]
    assert warnings(broker, mask(topic, fields=["card", "card_no"])) == []


def test_applying_a_mask_warns_of_existing_records_that_it_would_withhold(broker, kafka, registry):
    topic, tagged = kafka.create_topic(), {"name": "card", "type": "string", "confluent:tags": ["PII"]}
    for name in ("Paid", "Refunded"):
        schema_id = registry.register(f"shop.{name}", record(tagged, name=name))
        kafka.produced(topic, prefixed(schema_id, AVRO_CARD))
    reason = f"the newest records of {topic}; value: it has no schema id of the topic's subjects"
    for when, verb in (("read", "withholds"), ("write", "refuses writes like")):
        rule = mask(topic, tags=["PII"], subjects=["shop.Paid"], when=when)
        assert warnings(broker, rule) == [f"it {verb} some of {reason}"]
    assert warnings(broker, mask(topic, tags=["PII"], subjects=["shop.Paid", "shop.Refunded"])) == []
    assert "until `subjects` lists it" in warnings(broker, mask(topic, tags=["PII"]))[0]

    topic = kafka.create_topic()
    key = prefixed(registry.register(f"{topic}-key", record({"name": "vip", "type": "boolean"})), b"\1")
    assert kafka.produce(topic, batch_of((key, b'{"vip": true}'))).error_code == 0
    [warning] = warnings(broker, mask(topic, fields=["vip"]))
    assert warning.startswith("it withholds") and "cannot become a token" in warning


def test_mask_rule_gets_a_warning_if_it_exempts_part_of_a_string_or_breaks_a_tagged_fields_schema(
    broker, kafka, registry
):
    topic = kafka.create_topic()
    kafka.produced(topic, json.dumps({"payload": '{"id": 1}'}).encode())
    [warning] = warnings(broker, mask(topic, **{"except": ["/payload/id"]}))
    assert warning.endswith("that text is masked as a whole")
    topic, schema = kafka.create_topic(), json.dumps({"properties": {"card": {"minLength": 12}}})
    registry.register(f"{topic}-value", schema, schemaType="JSON", metadata={"tags": {"$.card": ["PII"]}})
    assert warnings(broker, mask(topic, tags=["PII"])) == [
        f"in {topic}-value, the mask of /card breaks the schema's minLength"
    ]


def test_mask_warnings_reveal_no_field_name_that_the_caller_may_not_read(broker, kafka, registry):
    plain, framed, account = kafka.create_topic(), kafka.create_topic(), kafka.create_user()
    kafka.produced(plain, b'{"secret_name": 1}')
    kafka.produced(framed, prefixed(registry.register("shop.Secret", record("secret_name")), AVRO_CARD))
    kafka.allow(account.user, Operation.ALTER, ResourceType.CLUSTER, "kafka-cluster")
    assert warnings(broker, mask("*", fields=["secret"]), account) == []
    kafka.allow(account.user, Operation.DESCRIBE, ResourceType.TOPIC, plain)
    kafka.allow(account.user, Operation.READ, ResourceType.TOPIC, framed)
    assert warnings(broker, mask(plain, framed, fields=["secret"]), account) == [
        f"its fields were not compared with {plain}: the topic has no schema, and you may not"
        " read its records",
        f"its fields were not compared with {framed}: you may not describe all of the topic's schemas",
    ]


def test_every_data_rules_command_warns_of_a_mask_that_selects_no_field(broker, kafka, tmp_path):
    topic, file = kafka.create_topic(), tmp_path / "rules.yaml"
    kafka.produced(topic, b'{"credit_card": 1}')
    file.write_text(yaml.safe_dump({"rules": [mask(topic, fields=["creditcard"])]}))
    assert warnings(broker, mask(topic, fields=["creditcard"], key="clear"))
    for words in (
        ("rules", "test", "--topic", topic, "-f", file),
        ("rules", "apply", "--dry-run", "-f", file),
        ("apply", "--dry-run", "--allow-delete", "masks", "-f", file),
        ("apply", "--allow-delete", "masks", "-f", file),
        ("apply", "-f", file),
        ("rules", "test", "--topic", topic),
    ):
        done = rivven_as(broker, None, *words)
        assert done.returncode == 0, done.stderr
        assert done.stderr.count("the field creditcard selects nothing") == 1, words
        assert "the nearest name is credit_card" in done.stderr
    done = rivven_as(broker, None, "rules", "test", "--topic", topic, "--value", '{"creditcard": 1}')
    assert done.returncode == 0 and "selects nothing" not in done.stderr


def test_mask_warnings_in_a_namespace_consider_only_that_namespaces_topics(broker, kafka, registry):
    """It comes last, because the first tenant changes the broker for good."""
    acme = make_tenant(broker, "acme")
    registry.register("orders-value", record("card"))
    kafka.produced(kafka.create_topic("orders"), b'{"card": 1}')
    with Client(acme.connection()) as theirs:
        theirs.produced(theirs.create_topic("orders"), b'{"cart": 1}')
    for topic in ("orders", "*"):
        assert warnings(broker, mask(topic, fields=["card"]), acme.account()) == [
            "the field card selects nothing in 1 sampled record of orders; the nearest name is cart"
        ]
    assert warnings(broker, mask("orders", fields=["card"])) == []
    assert "cart" not in str(warnings(broker, mask("*", fields=["kart"])))
    with Client(acme.connection("default")) as theirs:
        theirs.produced(theirs.create_topic("orders"), b'{"cord": 1}')
    [warning] = acme.api(None).put("/v1/rules", {"rules": [mask("orders", fields=["card"])]})["warnings"]
    assert warning.endswith("the nearest name is cord")
