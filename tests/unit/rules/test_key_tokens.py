"""Different keys stay different under a mask, or their records are withheld."""

import json

import pytest

from rivven.rules.masks import Tokenizer
from rivven.rules.rule import MaskField, TextPattern
from rivven.schemas.shape import Shape
from tests.unit.rules.avro_values import read, written
from tests.unit.rules.harness import TOKEN_KEY, Rules, batch_of, prefixed, shape, token
from tests.unit.rules.protobuf_values import INTEGERS, library
from tests.unit.schemas.avro_schemas import decimal, enum, fixed, logical

IDS = MaskField(fields=("id",))
TOKENS = Tokenizer(TOKEN_KEY, "")


def key_rules(known, config=IDS):
    return Rules(config, shapes={1: known}, subjects={"t-key": (1,)})


def seen(rules, key):
    record = rules.seen((prefixed(1, key), None))
    return record and record.key[5:]


def avro_key(kind):
    fields = [{"name": "id", "type": kind}, {"name": "region", "type": "int"}]
    schema = {"type": "record", "name": "Key", "fields": fields}
    return schema, key_rules(shape("AVRO", json.dumps(schema)))


def test_tokenising_numeric_keys_is_a_permutation_that_stays_within_each_integer_type():
    small = [TOKENS.of_number(each, 8) for each in range(-128, 128)]
    assert sorted(small) == list(range(-128, 128)) != small
    for least, beyond in ((0, 31), (2**31, 32), (2**32, 53), (2**53, 63), (2**63, 64)):
        numbers = [*range(least, least + 20), 2**beyond - 1]
        tokens = {TOKENS.of_number(each, 64) for each in numbers}
        assert len(tokens) == len(numbers) and tokens.isdisjoint(numbers)
        assert all(least <= each < 2**beyond for each in tokens)
    others = (Tokenizer(TOKEN_KEY, "other"), Tokenizer(b"other", ""))
    assert len({each.of_number(7, 64) for each in (TOKENS, *others)}) == 3


def test_tokens_of_numeric_keys_match_their_golden_values():
    assert [TOKENS.of_number(each, 64) for each in (7, -7, 2**40)] == [
        1929115043,
        -231770788,
        4865560700812797,
    ]


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("int", [0, 1, 2, -1, 2**31 - 1, -(2**31)]),
        (["null", "long"], [1, 2**63 - 1, -(2**63)]),
        ("bytes", [b"", b"a", b"b"]),
        (fixed(3), [b"abc", b"abd", bytes(3)]),
    ],
)
def test_tokenised_avro_key_keeps_its_type_and_stays_distinct(kind, values):
    schema, rules = avro_key(kind)
    keys = [read(schema, seen(rules, written(schema, {"id": each, "region": 5}))) for each in values]
    tokens = {key["id"] for key in keys}
    assert len(tokens) == len(values) and tokens.isdisjoint(values)
    assert {key["region"] for key in keys} == {5}


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("boolean", b"\1"),
        ("float", bytes(4)),
        (enum("A", "B"), b"\2"),
        (decimal(9, 2), b"\2\1"),
        (logical("int", "date"), b"\2"),
    ],
)
def test_record_whose_key_type_has_no_tokens_is_withheld_with_the_reason(kind, value):
    masked = avro_key(kind)[1].read(batch_of((prefixed(1, value + b"\2"), None)))
    assert masked.withheld == {"r0": 1} and "would make keys equal" in masked.reasons[0].problem


@pytest.mark.parametrize("kind", INTEGERS)
def test_protobuf_keys_get_the_same_tokens_as_other_formats(kind):
    text = f'syntax = "proto3"; package t; message Root {{ {kind} id = 1; repeated {kind} ids = 2; }}'
    rules, message = key_rules(shape("PROTOBUF", text), MaskField(fields=("id", "ids"))), library(text)
    bits, signed = int(kind[-2:]), kind.startswith(("int", "s"))
    for number in (7, -7, -(2 ** (bits - 1))) if signed else (7, 2**bits - 1):
        key = seen(rules, b"\0" + message(id=number, ids=[number, 0]).SerializeToString())
        expected = TOKENS.of_number(number, 64)
        assert message.FromString(key[1:]) == message(id=expected, ids=[expected, TOKENS.of_number(0, 64)])


def test_masking_withholds_a_record_whose_protobuf_key_cannot_be_fully_tokenised():
    rules = key_rules(shape("PROTOBUF", 'syntax = "proto3"; message K { bool id = 1; bytes b = 2; }'))
    assert seen(rules, b"\0\x12\1a") == b"\0\x12\1a"
    assert seen(rules, b"\0\x08\1") is None and seen(rules, b"\0\x18\1") is None


def test_json_and_primitive_keys_are_tokenised_or_withheld_if_they_cannot_be():
    rules, seven = key_rules(Shape("JSON", None)), TOKENS.of_number(7, 64)
    assert json.loads(seen(rules, b'{"id":[7,"a",null],"n":7}')) == {
        "id": [seven, token(b"a").decode(), None],
        "n": 7,
    }
    assert json.loads(seen(rules, b"7")) == seven
    assert read("long", seen(key_rules(shape("AVRO", '"long"')), b"\x0e")) == seven
    for word in (b"1.5", b"1e3", b"true", b"-0", b"9" * 20, b"9" * 5000):
        assert seen(rules, b'{"id":%s}' % word) is None


def test_pii_match_in_a_non_text_key_field_withholds_the_record_instead_of_zeroing_the_field():
    cards = MaskField(patterns=(TextPattern("credit_card"),))
    assert seen(key_rules(Shape("JSON", None), cards), b'{"id":4111111111111111}') is None
    assert (
        seen(key_rules(shape("AVRO", json.dumps(avro_key(fixed(16))[0])), cards), b"4" + b"1" * 15 + b"\2")
        is None
    )
