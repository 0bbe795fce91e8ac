"""Masks on change events, decimals and plain text, and the files that declare them, through a broker."""

from __future__ import annotations

import json

import pytest

from rivven_cli.exits import Exit
from tests.conformance.client import Client, fresh
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import RegistryHttp, user_with
from tests.shipped.tenants import admin_of, rivven_as
from tests.unit.rules.harness import prefixed

pytestmark = pytest.mark.slow

ALIASED = """x-mask: &mask {type: MaskField, topics: [TOPIC]}
rules:
  - {<<: *mask, name: one, config: {fields: &fields [card]}}
  - {<<: *mask, name: two, config: {fields: *fields}}
---
topics: [{name: TOPIC}]
rules:
  - {type: MaskField, topics: [TOPIC], name: one, config: {fields: [card]}}
  - name: three
    topics: [TOPIC]
    type: Validate
    config:
      action: warn
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("shapes")) as started:
        yield started


@pytest.fixture
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture
def with_file(broker, tmp_path):
    def run(text, *words):
        (tmp_path / "rules.yaml").write_text(text)
        return rivven_as(broker, None, *words, "-f", tmp_path / "rules.yaml")

    with admin_of(broker) as admin:
        admin.apply_data_rules([])
    return run


def warnings_of(broker, topic, **config):
    rule = {"name": fresh("m"), "topics": [topic], "type": "MaskField", "config": config}
    with admin_of(broker) as admin:
        return [each.partition(": ")[2] for each in admin.add_data_rules([rule])["warnings"]]


def masked_values(broker, topic):
    with Client(broker.connection(account=user_with(broker, {f"topic:{topic}": ["consume"]}))) as client:
        return client.values(topic)


def rule_names(broker):
    return [
        each["name"]
        for each in json.loads(rivven_as(broker, None, "rules", "list", "-o", "json").stdout)["rules"]
    ]


@pytest.mark.parametrize("when", ["read", "write"])
def test_mask_reaches_the_updated_fields_of_a_mongodb_event(broker, kafka, when):
    topic, changes = kafka.create_topic(), {"owner.phone": "555-0100", "keys.2.pin": "8642", "keys.2.id": "k"}
    event = json.dumps({"updateDescription": {"updatedFields": json.dumps(changes)}}).encode()
    assert warnings_of(broker, topic, when=when, fields=["phone", "keys.pin"]) == []
    kafka.produced(topic, event)
    [value] = masked_values(broker, topic) if when == "read" else kafka.values(topic)
    shown = json.loads(json.loads(value)["updateDescription"]["updatedFields"])
    assert shown == {"owner.phone": "****", "keys.2.pin": "****", "keys.2.id": "k"}


def test_field_that_only_a_dotted_name_has_gets_no_warning(broker, kafka):
    topic = kafka.create_topic()
    kafka.produced(topic, b'{"owner.phone": "555-0100"}')
    assert warnings_of(broker, topic, fields=["phone", "/owner/phone"]) == []
    assert "matches nothing" in warnings_of(broker, topic, **{"except": ["phone"]})[0]


def test_further_rule_leaves_the_stored_token_of_a_dotted_name(broker, kafka):
    topic, event = kafka.create_topic(), b'{"owner.phone": "555-0100", "shop.phone": "555-0199"}'
    warnings_of(broker, topic, when="write", fields=["owner.phone"], mask_patterns={"owner.phone": "{token}"})
    kafka.produced(topic, event)
    warnings_of(broker, topic, when="write", fields=["phone"])
    kafka.produced(topic, event)
    first, second = map(json.loads, kafka.values(topic))
    assert len(first["owner.phone"]) == 26 and second == first | {"shop.phone": "****"}


def test_log_line_that_quotes_a_url_is_shown_and_cut_off_json_is_withheld(broker, kafka):
    topic = kafka.create_topic()
    texts = ('{"id": 1, "owner.phone": "555-01', '[WARN] Get "https://eu.phone.example/v2": EOF')
    cut_off, line = (json.dumps({"text": each}).encode() for each in texts)
    warnings_of(broker, topic, fields=["phone"])
    kafka.produced(topic, cut_off)
    kafka.produced(topic, line)
    assert masked_values(broker, topic) == [line]


def test_masked_reader_gets_a_protobuf_decimal_with_one_byte_and_its_scale(broker, kafka):
    topic = kafka.create_topic()
    text = 'syntax = "proto3"; import "confluent/type/decimal.proto";'
    text += "message M { confluent.type.Decimal fee = 1; }"
    with RegistryHttp(broker) as registry:
        schema_id = registry.register(f"{topic}-value", text, schemaType="PROTOBUF")
    kafka.produced(topic, prefixed(schema_id, b"\0\x0a\x05\x0a\x01\x2a\x18\x01"))
    assert warnings_of(broker, topic, fields=["fee"]) == []
    assert masked_values(broker, topic) == [prefixed(schema_id, b"\0\x0a\x05\x0a\x01\0\x18\x01")]


@pytest.mark.parametrize("config", [{"patterns": ["email"]}, {"except": []}])
@pytest.mark.parametrize(("when", "verb"), [("read", "withholds"), ("write", "refuses")])
def test_mask_without_fields_warns_of_plain_text_as_one_with_fields_does(broker, kafka, config, when, verb):
    lines, events = kafka.create_topic(), kafka.create_topic()
    kafka.produced(lines, b"WARN disk is full")
    kafka.produced(events, b'{"level": "WARN"}')
    [warning] = warnings_of(broker, lines, when=when, **config)
    assert verb in warning and lines in warning
    assert warning in warnings_of(broker, lines, when=when, fields=["email"])
    assert warnings_of(broker, events, when=when, **config) == []


def test_prefix_without_a_topic_and_a_star_in_headers_get_warnings(broker, kafka):
    topic = kafka.create_topic()
    assert warnings_of(broker, f"{topic}*", fields=["a"], headers=["ce_id"]) == []
    prefix, header = warnings_of(broker, f"{topic}.*", fields=["a"], headers=["ce_*"])
    assert f"{topic}." in prefix and "ce_*" in header


@pytest.mark.parametrize("words", [("rules", "create"), ("rules", "apply"), ("apply",)])
def test_every_command_reads_aliases_and_several_documents(broker, kafka, with_file, words):
    done = with_file(ALIASED.replace("TOPIC", kafka.create_topic()), *words)
    assert done.returncode == 0, done.stderr
    assert sorted(rule_names(broker)) == ["one", "three", "two"]
    assert ("skipped topics" in done.stderr) == (words != ("apply",))


def test_fault_in_a_later_document_is_named_by_its_line(with_file):
    done = with_file(ALIASED.replace("warn", "shout"), "rules", "create")
    assert done.returncode == Exit.REFUSED and "line 13" in done.stderr


def test_only_a_file_with_a_list_of_rules_can_remove_them(broker, with_file):
    assert with_file(ALIASED, "rules", "create").returncode == 0
    for text in (
        "",
        "x-a: 1",
        "topics: []",
        "rules:",
        "rule: []",
        "kind: Topic\nrules: []",
        "rules: []\ntopics: []",
    ):
        assert with_file(text, "rules", "apply").returncode == Exit.FAILED, text
    assert len(rule_names(broker)) == 3
    assert with_file("rules: []", "rules", "apply").returncode == 0
    assert rule_names(broker) == []
