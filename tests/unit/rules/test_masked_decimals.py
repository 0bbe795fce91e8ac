"""A masked decimal is a zero of one byte, because Java's BigInteger refuses an empty array."""

import json

import pytest

from rivven.rules.masks import Tokenizer
from rivven.rules.rule import MaskField
from tests.unit.rules.avro_values import read, walk, walker, written
from tests.unit.rules.harness import TOKEN_KEY, Rules, prefixed, shape, token
from tests.unit.rules.protobuf_values import library

AMOUNT = b"\x07\xcf"
PARTS = [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}]
DEBEZIUM = "io.debezium.data.VariableScaleDecimal"
PROTOBUF = """syntax = "proto3"; package t; import "confluent/type/decimal.proto";
message Root {
  confluent.type.Decimal one = 1; repeated confluent.type.Decimal many = 2;
  map<string, confluent.type.Decimal> named = 3; VariableScaleDecimal variable = 4; Decimal other = 5;
  message VariableScaleDecimal { int32 scale = 1; bytes value = 2; }
  message Decimal { bytes value = 1; }
}"""


def pay(kind):
    return {"type": "record", "name": "Pay", "fields": [{"name": "sum", "type": ["null", kind]}]}


@pytest.mark.parametrize(
    ("names", "zero"),
    [({"name": DEBEZIUM}, b"\0"), ({"name": "Sum", "connect.name": DEBEZIUM}, b"\0"), ({"name": "Sum"}, b"")],
)
def test_debeziums_decimal_in_avro_keeps_a_byte(names, zero):
    schema = pay({"type": "record", "fields": PARTS, **names})
    payload = written(schema, {"sum": {"scale": 2, "value": AMOUNT}})
    assert read(schema, walk(walker(schema, fields=("sum",)), payload)) == {
        "sum": {"scale": 0, "value": zero}
    }
    assert walk(walker(schema, fields=("other",)), payload) is None


def test_connects_decimal_in_avro_keeps_a_byte_without_its_logical_type():
    schema = pay({"type": "bytes", "connect.name": "org.apache.kafka.connect.data.Decimal"})
    masked = walk(walker(schema, fields=("sum",)), written(schema, {"sum": AMOUNT}))
    assert read(schema, masked) == {"sum": b"\0"}


def test_debeziums_decimal_in_an_avro_key_is_still_a_token():
    schema = pay({"type": "record", "name": DEBEZIUM, "fields": PARTS})
    payload = written(schema, {"sum": {"scale": 2, "value": AMOUNT}})
    assert len(read(schema, walk(walker(schema, keys=True, fields=("sum",)), payload))["sum"]["value"]) == 26


@pytest.mark.parametrize("config", [MaskField(except_=()), MaskField(fields=("value",))])
def test_decimals_in_protobuf_keep_a_byte(config):
    def message(value, other):
        each = {"value": value}
        return library(PROTOBUF)(
            one=each, many=[each], named={"a": each}, variable=each, other={"value": other}
        )

    rules = Rules(config, shapes={1: shape("PROTOBUF", PROTOBUF)})
    masked = rules.masked(prefixed(1, b"\0" + message(AMOUNT, AMOUNT).SerializeToString()))
    assert library(PROTOBUF).FromString(masked[6:]) == message(b"\0", b"")


@pytest.mark.parametrize(
    "config", [MaskField(except_=()), MaskField(fields=("one", "many", "named", "variable"))]
)
def test_decimal_in_protobuf_keeps_the_scale_of_its_column(config):
    def message(each, variable):
        return library(PROTOBUF)(one=each, many=[each], named={"a": each}, variable=variable)

    clear = message({"value": AMOUNT, "precision": 4, "scale": 2}, {"value": AMOUNT, "scale": 2})
    rules = Rules(config, shapes={1: shape("PROTOBUF", PROTOBUF)})
    masked = rules.masked(prefixed(1, b"\0" + clear.SerializeToString()))
    assert library(PROTOBUF).FromString(masked[6:]) == message({"value": b"\0", "scale": 2}, {"value": b"\0"})


def test_scale_in_protobuf_is_masked_if_a_rule_names_it():
    rules = Rules(MaskField(fields=("scale",)), shapes={1: shape("PROTOBUF", PROTOBUF)})
    masked = rules.masked(prefixed(1, b"\0" + library(PROTOBUF)(one={"scale": 2}).SerializeToString()))
    assert library(PROTOBUF).FromString(masked[6:]).one.scale == 0


def test_decimal_in_a_protobuf_key_keeps_its_tokens():
    shapes = {1: shape("PROTOBUF", PROTOBUF)}
    rules = Rules(MaskField(fields=("one",)), shapes=shapes, subjects={"t-key": (1,)})
    key = prefixed(1, b"\0" + library(PROTOBUF)(one={"value": AMOUNT, "scale": 2}).SerializeToString())
    masked = library(PROTOBUF).FromString(rules.seen((key, b"{}")).key[6:]).one
    assert (masked.value, masked.scale) == (token(AMOUNT), Tokenizer(TOKEN_KEY, "").of_number(2, 64))


@pytest.mark.parametrize("config", [MaskField(except_=("kept",)), MaskField(fields=("pay",))])
def test_decimals_under_a_json_schema_stay_base64(config):
    decimal = {"type": "number", "title": "org.apache.kafka.connect.data.Decimal", "connect.type": "bytes"}
    fields = {
        "one": decimal,
        "numeric": decimal,
        "optional": {"oneOf": [{"type": "null"}, {"$ref": "#/definitions/sum"}]},
        "many": {"type": "array", "items": decimal},
        "named": {"type": "object", "additionalProperties": decimal},
        "variable": {"type": "object", "title": DEBEZIUM},
        "text": {"type": "string"},
    }
    schema = {"properties": {"pay": {"properties": fields}, "kept": decimal}, "definitions": {"sum": decimal}}

    def document(value, number, text):
        pay = {"one": value, "optional": value, "many": [value], "named": {"a": value}, "text": text}
        return {"pay": {**pay, "numeric": number, "variable": {"value": value}}, "kept": "B88="}

    rules = Rules(config, shapes={1: shape("JSON", json.dumps(schema))})
    masked = rules.masked(prefixed(1, json.dumps(document("B88=", 19.99, "B88=")).encode()))
    assert json.loads(masked[5:]) == document("AA==", 0, "****")


def test_decimal_in_a_key_with_a_json_schema_is_still_a_token():
    schema = {"properties": {"sum": {"title": "org.apache.kafka.connect.data.Decimal"}}}
    shapes = {1: shape("JSON", json.dumps(schema))}
    rules = Rules(MaskField(fields=("sum",), when="write"), shapes=shapes, subjects={"t-key": (1,)})
    key = rules.stored((prefixed(1, b'{"sum": "B88="}'), b"{}")).key
    assert json.loads(key[5:]) == {"sum": token(b"B88=").decode()}
