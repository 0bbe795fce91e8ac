"""What dotted paths, `metadata.tags` and the versions of other subjects select."""

from __future__ import annotations

import json
import random
import re

import pytest

from rivven.rules.rule import RELATIVES_MAX, MaskField, TextPattern
from rivven.schemas.schema import SchemaSource, format_of
from rivven.schemas.tag_paths import TagPath
from rivven.schemas.tagged_shape import shape_with_metadata
from tests.unit.rules.harness import Rules, prefixed

PAN = "4111111111111234"
TEXT = {"type": "string"}
CARD = {"type": "record", "name": "Card", "namespace": "com.shop", "fields": [{"name": "pan", **TEXT}]}
ORDER = {
    "AVRO": {
        "type": "record",
        "name": "Order",
        "namespace": "com.shop",
        "fields": [{"name": "pan", **TEXT}, {"name": "cards", "type": {"type": "array", "items": CARD}}],
    },
    "PROTOBUF": """syntax = "proto3"; package com.shop;
        message Order { string pan = 1; repeated Card cards = 2; } message Card { string pan = 1; }""",
    "JSON": {"properties": {"pan": TEXT, "cards": {"items": {"properties": {"pan": TEXT}}}}},
}
VALUE = {"pan": "outer", "cards": [{"pan": "inner"}]}


def source(kind, schema):
    return SchemaSource(kind, schema if isinstance(schema, str) else json.dumps(schema))


def shape(kind, schema, **tags):
    return shape_with_metadata(source(kind, schema), json.dumps({"tags": tags}))


def clear_parts(rules, kind, schema_id=1):
    masked = rules.masked(prefixed(schema_id, format_of(kind).encode(source(kind, ORDER[kind]), VALUE)))
    return {word for word in ("outer", "inner") if word.encode() in masked}


def seen(value, *configs):
    return json.loads(Rules(*configs).masked(json.dumps(value).encode()))


@pytest.mark.parametrize("kind", ORDER)
@pytest.mark.parametrize(
    "path", ["cards.pan", "cards.*.pan", "cards[*].pan", "$.cards[0].pan", "cards.0.pan"]
)
def test_dotted_mask_path_selects_only_the_nested_field(kind, path):
    assert clear_parts(Rules(MaskField(fields=(path,)), shapes={1: shape(kind, ORDER[kind])}), kind) == {
        "outer"
    }


def test_dotted_mask_path_begins_at_any_depth_and_also_matches_a_name_with_a_dot():
    value = {"a.b": "x", "a": {"b": "x", "c": {"b": "x"}}, "in": {"a": [[{"b": "x"}]]}}
    assert seen(value, MaskField(fields=("a.b",))) == {
        "a.b": "****",
        "a": {"b": "****", "c": {"b": "x"}},
        "in": {"a": [[{"b": "****"}]]},
    }
    assert seen(value, MaskField(fields=("$.a.b",)))["in"] == value["in"]


def test_dotted_name_in_the_except_list_of_a_mask_leaves_the_nested_field_masked():
    assert seen({"a.b": "x", "a": {"b": "x"}}, MaskField(except_=("a.b",))) == {
        "a.b": "x",
        "a": {"b": "****"},
    }


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ({"fields": ("card.pan",)}, "1234"),
        ({"fields": ("card.pan", "pan")}, "****"),
        ({"fields": ("card",)}, "****"),
        ({"fields": ("card.pan",), "except_": ()}, "****"),
        ({"fields": ("card.pan",), "patterns": (TextPattern("credit_card"),)}, "****"),
    ],
)
def test_partial_mask_format_for_a_dotted_path_does_not_weaken_a_full_mask_of_the_same_field(more, expected):
    config = MaskField(mask_patterns={"card.pan": "{last4}"}, **more)
    assert seen({"card": {"pan": PAN}}, config) == {"card": {"pan": expected}}


@pytest.mark.parametrize(
    ("kind", "path", "clear"),
    [
        *[(kind, path, set()) for kind in ORDER for path in ("**.pan", "pan", "**.p?n", "**")],
        *[
            (kind, path, {"outer"})
            for kind in ("AVRO", "PROTOBUF")
            for path in ("com.shop.Card.pan", "Card.pan", "com.*.Card.*", "**.Order.cards")
        ],
        *[(kind, "com.*.pan", {"outer", "inner"}) for kind in ORDER],
        *[("JSON", path, {"outer"}) for path in ("$.cards.pan", "$.*.pan", "$.c*.p*", "$.cards.**")],
        ("JSON", "$.pan", {"inner"}),
    ],
)
def test_schema_metadata_tags_select_fields_by_full_name_in_all_versions(kind, path, clear):
    shapes = {1: shape(kind, ORDER[kind]), 2: shape(kind, ORDER[kind], **{path: ["PII"], "**.*": ["other"]})}
    rules = Rules(MaskField(tags=("PII",)), shapes=shapes)
    assert clear_parts(rules, kind, 1) == clear_parts(rules, kind, 2) == clear


def test_partial_mask_format_for_a_schema_tag_does_not_weaken_the_mask_of_a_named_field():
    shapes = {1: shape("JSON", {}, **{"**.pan": ["PII"], "$.iban": ["PII"]})}
    rules = Rules(MaskField(fields=("pan",), tags=("PII",), mask_patterns={"PII": "{last4}"}), shapes=shapes)
    masked = rules.masked(prefixed(1, json.dumps({"pan": PAN, "iban": PAN}).encode()))
    assert json.loads(masked[5:]) == {"pan": "****", "iban": "1234"}


def test_schema_tag_paths_with_wildcards_match_like_the_equivalent_regex():
    rng, meanings = random.Random(0), {"**": ".*", "*": "[^.]*", "?": "[^.]", ".": r"\."}
    for _ in range(2_000):
        path, name = ("".join(rng.choices(letters, k=rng.randint(1, 5))) for letters in ("ab.**?", "ab."))
        expression = re.sub(r"\*\*+|[*?.]", lambda found: meanings[found[0][:2]], path)
        expression = expression if path[0] in "*?" else rf"(.*\.)?{expression}"
        assert TagPath(path).matches(name) == bool(re.fullmatch(expression, name)), (path, name)


def renamed(config, relatives):
    texts = (f'syntax = "proto3"; message Order {{ string {name} = 1; }}' for name in ("card", "pan"))
    rules = Rules(config, shapes=dict(enumerate((shape("PROTOBUF", text) for text in texts), 1)), subjects={})
    rules.engine.supply(2, 2, rules.shapes[2], relatives)
    return rules.masked(prefixed(2, b"\0\x0a\x10" + PAN.encode()))


@pytest.mark.parametrize("relatives", [((1, 2), ()), ((), (1,))])
@pytest.mark.parametrize("field", ["card", "/card", "$.card"])
def test_field_that_another_schema_subject_renames_stays_masked(field, relatives):
    assert renamed(MaskField(fields=(field,), mask_patterns={field: "{last4}"}), relatives).endswith(
        b"\x041234"
    )


def test_old_field_name_neither_exempts_nor_weakens_the_mask_of_the_new_name():
    for config in (
        MaskField(except_=("card",)),
        MaskField(fields=("card", "pan"), mask_patterns={"card": "{last4}"}),
    ):
        assert renamed(config, ((1, 2), ())).endswith(b"\x04****")


@pytest.mark.parametrize("siblings", [(1, 2, 3), tuple(range(RELATIVES_MAX + 1))])
def test_masked_record_is_withheld_if_its_subjects_schema_versions_cannot_be_read(siblings):
    assert renamed(MaskField(fields=("card",)), (siblings, ())) is None


def test_tag_path_that_takes_too_long_to_match_masks_the_entire_value(monkeypatch):
    monkeypatch.setattr("rivven.schemas.json.tags._MATCHING_STEPS_MAX", 1)
    rules = Rules(MaskField(tags=("PII",)), shapes={1: shape("JSON", ORDER["JSON"], **{"$.c*.p*": ["PII"]})})
    assert clear_parts(rules, "JSON") == set()
