"""Masks reach into JSON that travels as a text, in every format, and leave other texts alone."""

import json

import pytest

from rivven.rules.outcomes import NeedsWorker
from rivven.rules.rule import MaskField, TextPattern
from rivven.rules.walk_json import TEXT_LEVELS_MAX
from tests.unit.rules.avro_values import written
from tests.unit.rules.harness import Rules, batch_of, prefixed, shape

CARDS = MaskField(fields=("card",))
FORMATS = ["json", "avro string", "avro bytes", "protobuf string", "protobuf bytes"]


def carried(form, text):
    """The shapes, and a value whose field `body` has this text."""
    kind, _, field = form.partition(" ")
    if kind == "json":
        return {}, json.dumps({"body": text}, ensure_ascii=False).encode()
    if kind == "avro":
        schema = {"type": "record", "name": "R", "fields": [{"name": "body", "type": ["null", field]}]}
        body = text if field == "string" else text.encode()
        return {1: shape("AVRO", json.dumps(schema))}, prefixed(1, written(schema, {"body": body}))
    proto = shape("PROTOBUF", f'syntax = "proto3"; message R {{ {field} body = 1; }}')
    return {1: proto}, prefixed(1, b"\0\x0a" + bytes([len(text.encode())]) + text.encode())


def nested(text, levels):
    for _ in range(levels):
        text = json.dumps({"body": text})
    return text


@pytest.mark.parametrize("form", FORMATS)
def test_mask_reaches_a_field_of_json_inside_a_string_and_changes_no_other_byte(form):
    for frame in (
        '{"id":7,"card":"@"}',
        '  [ {"é": 1.50, "c\\u0061rd" : "@"} ] ',
        '\ufeff{"card":["@"]}',
        nested('{"card":"@"}', 2),
        json.dumps('{"card":"@"}'),
    ):
        shapes, value = carried(form, frame.replace("@", "4111"))
        expected = carried(form, frame.replace("@", "****"))[1]
        assert Rules(CARDS, shapes=shapes).masked(value) == expected
        assert Rules(MaskField("write", ("card",)), shapes=shapes).stored(value).value == expected


@pytest.mark.parametrize("form", FORMATS)
def test_masking_withholds_broken_embedded_json_that_names_a_masked_field_but_keeps_other_strings(form):
    for text in ("[INFO] card accepted", "{card}", "[", '{"id":', '["card"]', "[" * 100, '"card": so', ""):
        shapes, value = carried(form, text)
        assert Rules(CARDS, shapes=shapes).masked(value) == value
    for text in (
        '{"card":"4111',
        '{"n":NaN,"card":4111}',
        '{}\n{"card":4111}',
        "{'card': 4111}",
        nested('{"c\\u0061rd":4111}', 1)[:-1],
    ):
        shapes, value = carried(form, text)
        assert Rules(CARDS, shapes=shapes).masked(value) is None
        assert "malformed" in Rules(MaskField("write", ("card",)), shapes=shapes).refusal(value).problem


def test_embedded_json_is_masked_although_its_bracket_or_leading_blanks_are_escaped():
    masked = Rules(CARDS).masked(rb'{"body":"\n\u0020\u007b\"card\":4111}"}')
    assert json.loads(masked) == {"body": '\n {"card":0}'}


def test_mask_pointers_reach_into_embedded_json_but_except_entries_do_not():
    value = nested('{"a":{"card":1},"card":2}', 1).encode()

    def body(**config):
        return json.loads(Rules(MaskField(**config)).masked(value))["body"]

    assert body(fields=("/body/a/card",)) == body(fields=("a.card",)) == '{"a":{"card":0},"card":2}'
    assert body(except_=("card",)) == "****"
    assert body(except_=("body",), fields=("a",)) == '{"a":{"card":0},"card":2}'
    assert Rules(MaskField(fields=("/body/a/card",))).masked(value.replace(b"2}", b"")) is None


def test_pii_patterns_see_through_escapes_in_embedded_json_and_keep_it_valid():
    patterns = (TextPattern("credit_card"),)
    value = nested('{"a":"\\u0034111111111111111"}', 1).encode()
    assert Rules(MaskField(patterns=patterns)).masked(value) == nested('{"a":"****"}', 1).encode()
    both = MaskField(fields=("a",), patterns=patterns, mask_patterns={"a": "{last4}"})
    value = nested('{"a":"4111111111111111","n":4111111111111111}', 1).encode()
    assert Rules(both).masked(value) == nested('{"a":"****","n":0}', 1).encode()


@pytest.mark.parametrize("part", [".", "[0]"])
def test_each_part_of_a_name_in_malformed_json_counts_as_work(part):
    rules = Rules(MaskField(fields=("/t" + "/c" * 20,)))
    start = '{"c": ' * 10
    plain, path = (batch_of(json.dumps({"t": f'{start}{{"{x * 999}": '}).encode()) for x in ("x", part))
    rules.read(plain, work_max=3 * len(plain))
    with pytest.raises(NeedsWorker):
        rules.read(path, work_max=3 * len(path))


def test_masking_embedded_json_is_bounded_in_depth_and_work():
    rules = Rules(CARDS)
    deepest = nested('{"card":4111}', TEXT_LEVELS_MAX)
    assert rules.masked(deepest.encode()) == deepest.replace("4111", "0").encode()
    assert rules.masked(nested(deepest, 1).encode()) is None
    assert rules.masked(nested("[" * 99 + '{"card":1}' + "]" * 99, 1).encode()) is None
    batch = batch_of(nested(json.dumps({"pad": "x" * 500}), 4).encode())
    with pytest.raises(NeedsWorker):
        rules.read(batch, work_max=2 * len(batch))
