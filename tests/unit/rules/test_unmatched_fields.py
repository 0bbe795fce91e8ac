"""Which entries of a mask match nothing in schemas and sampled records, and which name is nearest."""

from __future__ import annotations

import json

import pytest
from msgspec import msgpack

from rivven.rules.mask_comparison import Comparison, MaskVerdict
from rivven.rules.rule import MaskField
from rivven.rules.rule_parser import unused_mask_patterns
from rivven.rules.unmatched_fields import unmatched_in_topic
from tests.shipped.registry import record

TEXT = {"type": "string"}
PAN = {"name": "card_no", **TEXT, "confluent:tags": ["PII", "PCI"]}
SCHEMAS = {
    "AVRO": record(
        {"name": "cards", "type": {"type": "array", "items": json.loads(record(PAN, name="Card"))}},
        {"name": "extra", "type": {"type": "map", "values": "string"}},
        {"name": "next", "type": ["null", "Order"]},
    ),
    "PROTOBUF": """syntax = "proto3"; import "confluent/meta.proto";
        message Order { repeated Card cards = 1; map<string, string> extra = 2; Order next = 3;
          message Card { string card_no = 1 [(confluent.field_meta) = {tags: ["PII", "PCI"]}]; } }""",
    "JSON": json.dumps(
        {
            "properties": {
                "cards": {"items": {"properties": {"card_no": {"confluent:tags": ["PII", "PCI"]}}}},
                "extra": {"additionalProperties": TEXT},
                "next": {"$ref": "#"},
            }
        }
    ),
}


def verdict(config, kind=None, samples=(), metadata=""):
    schemas = {1: ((kind, SCHEMAS[kind], ()), metadata)} if kind else {}
    comparison = Comparison([(config, tuple(schemas))], schemas, samples=list(samples))
    [found] = msgpack.decode(unmatched_in_topic(msgpack.encode(comparison)), type=list[MaskVerdict])
    return found


def misses(*arguments, **options):
    return [(each.kind, each.entry, each.nearest) for each in verdict(*arguments, **options).misses]


@pytest.mark.parametrize("kind", SCHEMAS)
def test_mask_entries_that_select_a_field_are_not_reported_as_unmatched(kind):
    fields = ("card_no", "cards", "cards.card_no", "/cards/*/card_no", "/cards/0", "/extra/ssn", "extra.ssn")
    fields += ("/next/next/next/cards", "$.next.cards[*].card_no")
    config = MaskField(fields=fields, tags=("PCI", "PII", "meta"), except_=("extra", "/next/extra"))
    assert misses(config, kind, metadata='{"tags": {"**.extra": ["meta"]}}') == []


@pytest.mark.parametrize("kind", SCHEMAS)
def test_each_unmatched_mask_entry_is_reported_with_the_nearest_name(kind):
    fields = ("cards", "CardNumber", "/cards/card_no", "card.card_no")
    assert misses(MaskField(fields=fields, tags=("pii",), except_=("extar", "cards.card_no")), kind) == [
        ("tag", "pii", "PII"),
        ("field", "CardNumber", "card_no"),
        ("field", "/cards/card_no", "/cards/*/card_no"),
        ("field", "card.card_no", "cards.card_no"),
        ("except", "extar", "extra"),
        ("except", "cards.card_no", "/cards/*/card_no"),
    ]


@pytest.mark.parametrize("kind", SCHEMAS)
def test_mask_tag_whose_path_names_no_field_is_reported(kind):
    metadata = '{"tags": {"**.card_number": ["meta"]}}'
    assert misses(MaskField(tags=("meta",)), kind, metadata=metadata) == [("tag", "meta", "meta")]


def test_mask_field_not_declared_by_any_schema_is_looked_up_in_sampled_records():
    samples = [(-1, b"\xff"), (-1, b"7"), (-1, b'{"a.b": 1, "user": [{"e_mail": null}]}')]
    config = MaskField(fields=("a.b", "user.e_mail", "email"))
    assert misses(config, samples=samples) == [("field", "email", "e_mail")]
    with_key = [(1, b"\0\2\6ssn\2x\0\0")]
    assert (
        misses(MaskField(fields=("ssn",)), "AVRO")
        != misses(MaskField(fields=("ssn",)), "AVRO", with_key)
        == []
    )


def test_unmatched_mask_report_never_suggests_a_name_that_looks_like_data():
    samples = [(-1, b'{"4111111111111234": 1, "ada@example.com": 2}')]
    assert misses(MaskField(fields=("4111", "/ada")), samples=samples) == [
        ("field", "4111", ""),
        ("field", "/ada", "/*"),
    ]


def test_mask_pattern_overruled_by_another_mask_is_reported():
    patterns = {"cards.card_no": "{last4}"}
    alone = MaskField(fields=("cards.card_no",), mask_patterns=patterns | {"card_no": "x"})
    assert not verdict(alone, "AVRO").overruled and not unused_mask_patterns(alone)
    assert verdict(MaskField(fields=("cards",), mask_patterns=patterns), "AVRO").overruled


def test_mask_field_found_inside_embedded_json_is_not_reported_as_unmatched():
    samples = [(-1, json.dumps({"payload": json.dumps({"card": {"pan": "x"}})}).encode())]
    config = MaskField(fields=("pan", "card.pan", "/payload/card", "pam"))
    assert misses(config, samples=samples) == [("field", "pam", "pan")]
