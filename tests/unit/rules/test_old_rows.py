"""A mask on a change event's `after` covers the same fields of `before`, and changes no token."""

import json

import pytest

from rivven.rules.rule import MaskField
from rivven.schemas.schema import SchemaSource, format_of
from rivven.schemas.tagged_shape import shape_with_metadata
from tests.unit.rules.harness import Rules, prefixed, shape, token

ANN = "ann@example.com"
ROW, MASKED_ROW = {"email": ANN, "plan": "free"}, {"email": "****", "plan": "free"}
TOKEN = token(ANN.encode()).decode()


def event(row):
    return {"before": row, "after": row, "op": "u"}


def seen(value, *configs):
    return json.loads(Rules(*configs).masked(json.dumps(value).encode()))


def with_pattern(field, pattern, **more):
    return MaskField(fields=(field,), mask_patterns={field: pattern}, **more)


@pytest.mark.parametrize("field", ["after.email", "$.after.email", "/after/email"])
def test_path_through_after_covers_before_on_read_and_on_write(field):
    assert seen(event(ROW), MaskField(fields=(field,))) == event(MASKED_ROW)
    stored = Rules(MaskField(when="write", fields=(field,))).stored(json.dumps(event(ROW)).encode())
    assert json.loads(stored.value) == event(MASKED_ROW)


@pytest.mark.parametrize(
    ("field", "value", "expected"),
    [
        ("after.email", {"before.email": ANN}, {"before.email": "****"}),
        ("/after/email", {"before.email": ANN}, {"before.email": "****"}),
        ("/after.email", {"before.email": ANN}, {"before.email": "****"}),
        ("after.email", {"before": json.dumps(ROW)}, {"before": json.dumps(MASKED_ROW)}),
        ("after[*].email", {"before": [ROW]}, {"before": [MASKED_ROW]}),
        ("/payload/after/email", {"payload": {"before": ROW}}, {"payload": {"before": MASKED_ROW}}),
        ("after", {"before": ROW}, {"before": {"email": "****", "plan": "****"}}),
        ("/after", {"before": ROW}, {"before": {"email": "****", "plan": "****"}}),
    ],
)
def test_old_row_is_covered_in_every_shape(field, value, expected):
    assert seen(value, MaskField(fields=(field,))) == expected


@pytest.mark.parametrize("field", ["after.email", "/after/email"])
@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF"])
def test_old_row_is_covered_in_avro_and_protobuf(kind, field):
    row = {"type": "record", "name": "Row", "fields": [{"name": each, "type": "string"} for each in ROW]}
    rows = [{"name": "before", "type": row}, {"name": "after", "type": "Row"}]
    text = {
        "AVRO": json.dumps({"type": "record", "name": "Event", "fields": rows}),
        "PROTOBUF": 'syntax = "proto3"; message Event { Row before = 1; Row after = 2; }'
        " message Row { string email = 1; string plan = 2; }",
    }[kind]

    def encoded(row):
        return prefixed(1, format_of(kind).encode(SchemaSource(kind, text), {"before": row, "after": row}))

    rules = Rules(MaskField(fields=(field,)), shapes={1: shape(kind, text)})
    assert rules.masked(encoded(ROW)) == encoded(MASKED_ROW)


def test_tag_on_a_path_through_after_covers_before():
    metadata = json.dumps({"tags": {"$.after.email": ["PII"]}})
    tagged = shape_with_metadata(SchemaSource("JSON", "{}"), metadata)
    rules = Rules(MaskField(tags=("PII",)), shapes={1: tagged})
    assert json.loads(rules.masked(prefixed(1, json.dumps(event(ROW)).encode()))[5:]) == event(MASKED_ROW)


@pytest.mark.parametrize("field", ["balance.after", "/balance/after", "after", "thereafter.x", "before.x"])
def test_other_fields_named_before_and_after_are_left_alone(field):
    value = {"balance": {"before": 5}, "therebefore": {"x": 1}, "after": None, "next": {"after": None}}
    assert seen(value, MaskField(fields=(field,))) == value


def test_exception_for_after_spares_nothing_in_before():
    masked = seen(event(ROW), MaskField(fields=("after.email",), except_=("/after/plan", "op")))
    assert masked == event(MASKED_ROW) | {"before": {"email": "****", "plan": "****"}}


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        (with_pattern("after.email", "{token}"), TOKEN),
        (with_pattern("/after/email", "***@{domain}"), "***@example.com"),
        (MaskField(fields=("after.email",), mask_patterns={"email": "{token}"}), TOKEN),
        (MaskField(fields=("/after/email",), mask_patterns={"after.email": "{domain}"}), "****"),
    ],
)
def test_old_row_gets_the_pattern_of_the_new_row(config, expected):
    assert seen(event({"email": ANN}), config) == event({"email": expected})


@pytest.mark.parametrize("own", ["before.email", "/before/email"])
def test_field_of_the_old_row_that_a_rule_selects_keeps_its_mask(own):
    for further in (
        MaskField(fields=("after.email",)),
        with_pattern("/after/email", "{token}", token_domain="x"),
    ):
        assert seen(event(ROW), with_pattern(own, "{token}"), further)["before"]["email"] == TOKEN
    both = MaskField(fields=("after.email", own), mask_patterns={"after.email": "{token}"})
    assert seen(event(ROW), both)["before"]["email"] == "****"


def test_old_row_shows_no_part_that_a_mask_on_the_new_row_hides():
    rules = with_pattern("before.email", "{domain}"), MaskField(fields=("after.email",))
    assert seen(event(ROW), *rules) == event(MASKED_ROW)


def test_stored_keys_stay_as_they_were():
    config = MaskField(when="write", fields=("after.email",))
    rules = Rules(config, shapes={1: shape("JSON", "{}")}, subjects={"t-key": (1,)})
    key = rules.stored((prefixed(1, json.dumps(event({"email": ANN})).encode()), b"{}")).key
    assert json.loads(key[5:]) == event({"email": TOKEN}) | {"before": {"email": ANN}}
