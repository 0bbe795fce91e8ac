"""A sample value fits its schema and shows its fields, or there is a clear error."""

import io
import json

import fastavro
import pytest

from rivven.schemas.json_input import payload_of, sample_text
from rivven.schemas.schema import InvalidValue, SchemaSource, format_of


def sample(kind, schema):
    source = SchemaSource(kind, schema if kind == "PROTOBUF" else json.dumps(schema))
    payload = payload_of(source, text := sample_text(source))
    format_of(kind).decode(source, payload)
    return json.loads(text), payload


def record(name, *types):
    return {
        "type": "record",
        "name": name,
        "fields": [{"name": f"f{at}", "type": each} for at, each in enumerate(types)],
    }


def test_sample_value_of_an_avro_schema_is_valid_and_shows_its_fields():
    times = ("time-micros", "timestamp-millis", "local-timestamp-micros")
    schema = record(
        "All",
        *(["null", "string"], ["null", "All"], {"type": "array", "items": "All"}, ["int", "long"]),
        *("null", "boolean", "float", "bytes", {"type": "map", "values": ["null", record("Inner", "int")]}),
        *({"type": "long", "logicalType": each} for each in times),
        *({"type": "int", "logicalType": each} for each in ("date", "time-millis")),
        {"type": "string", "logicalType": "uuid"},
        {"type": "bytes", "logicalType": "decimal", "precision": 2, "scale": 2},
        {"type": "fixed", "name": "Hash", "size": 5},
        {"type": "enum", "name": "State", "symbols": ["NEW"]},
    )
    value, payload = sample("AVRO", schema)
    assert list(value.values())[:4] == ["f0", None, [], {"int": 1}]
    assert fastavro.schemaless_reader(io.BytesIO(payload), schema)["f8"] == {"key": {"f0": 1}}


def test_sample_value_of_a_protobuf_schema_is_valid_and_shows_its_fields():
    files = ("any", "duration", "empty", "field_mask", "struct", "timestamp", "wrappers")
    known = (
        "Any",
        "Duration",
        "Empty",
        "FieldMask",
        "Struct",
        "Value",
        "ListValue",
        "Timestamp",
        "BoolValue",
    )
    types = [*(f"google.protobuf.{each}" for each in known), "map<bool, State>", "map<int64, bytes>"]
    types += ["repeated double", "optional fixed64"]
    imports = "".join(f'import "google/protobuf/{each}.proto";' for each in files)
    fields = "".join(f"{kind} f{at} = {at + 4};" for at, kind in enumerate(types))
    choice = "oneof pay { All again = 1; string card = 2; string iban = 3; }"
    value, _ = sample(
        "PROTOBUF",
        f'syntax = "proto3"; {imports} enum State {{ NEW = 0; }} message All {{ {choice} {fields} }}',
    )
    assert list(value) == ["card", *(f"f{at}" for at in range(len(types)))]


@pytest.mark.parametrize(
    "schema",
    [
        True,
        {"type": ["null", "string"], "minLength": 12, "maxLength": 12},
        {"type": "string", "format": "date-time"},
        {"type": "string", "pattern": r"^(?:[A-Z]{2}|x)-\d{4,}\.[^a-z]\s\p{L}$"},
        {"type": "string", "pattern": r"^\+[1-9]\d+$", "minLength": 14},
        {"type": "string", "pattern": r"^(?=.*[A-Z])(?=.*\d).{8,}$"},
        {"type": "integer", "exclusiveMinimum": 100, "multipleOf": 7, "default": 3, "examples": ["x"]},
        {"type": "number", "exclusiveMinimum": 0, "exclusiveMaximum": 0.1},
        {"type": "number", "maximum": -3, "multipleOf": 0.25},
        {"enum": ["a", "b"], "not": {"const": "a"}},
        {"type": "array", "items": {"type": "integer"}, "minItems": 3, "uniqueItems": True},
        {"type": "array", "items": [{"const": 1}, {"type": "boolean"}], "additionalItems": False},
        {"type": "array", "contains": {"const": 4}},
        {"oneOf": [{"$ref": "#"}, {"type": "null"}]},
        {"type": "array", "items": {"$ref": "#"}},
        {"allOf": [{"required": ["a"]}, {"properties": {"a": {"minimum": 5}}}], "type": "object"},
        {"properties": {"a": {}, "b": {}}, "oneOf": [{"required": ["a"]}, {"required": ["b"]}]},
        {"required": ["a"], "if": {"properties": {"a": {"type": "string"}}}, "then": {"required": ["b"]}},
        {
            "patternProperties": {"^x-": {"type": "integer"}},
            "additionalProperties": False,
            "minProperties": 1,
        },
    ],
    ids=json.dumps,
)
def test_sample_value_of_a_json_schema_is_valid_and_shows_its_fields(schema):
    value, _ = sample("JSON", {"type": "object", "properties": {"it": schema}, "required": ["it"]})
    assert list(value) == ["it"]


def test_generated_json_sample_uses_optional_properties_and_the_schemas_examples():
    members = {"city": {"examples": ["Oslo"]}, "next": {"$ref": "#"}, "note": {"type": ["null", "string"]}}
    assert sample("JSON", {"properties": members})[0] == {"city": "Oslo", "note": "note"}


@pytest.mark.parametrize(
    ("kind", "schema", "reason"),
    [
        ("AVRO", record("Loop", "Loop"), "contains itself"),
        ("AVRO", {"type": "fixed", "name": "Huge", "size": 2**30}, "too many fields and items"),
        ("PROTOBUF", 'syntax = "proto2"; message Loop { required Loop next = 1; }', "contains itself"),
        ("PROTOBUF", 'syntax = "proto3"; enum Only { A = 0; }', "no message"),
        ("JSON", False, "add `examples`"),
        ("JSON", {"minLength": 2**40}, "too many fields and items"),
    ],
)
def test_schema_without_a_possible_sample_value_gives_a_clear_error(kind, schema, reason):
    with pytest.raises(InvalidValue, match=reason):
        sample(kind, schema)
