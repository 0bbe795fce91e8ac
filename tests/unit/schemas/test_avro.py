"""Avro schemas: what is valid, the text that is returned, compatibility, and values for people."""

import io
import json
import subprocess
import sys
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import fastavro
import pytest

from rivven.schemas.avro import format as avro
from rivven.schemas.json_input import payload_of
from rivven.schemas.schema import NESTING_MAX, InvalidSchema, InvalidValue
from tests.unit.schemas.avro_schemas import (
    LIST,
    array,
    chain,
    decimal,
    enum,
    field,
    fixed,
    logical,
    record,
    source,
)

A_ONCE_B = field("a", "int", aliases=["b"])


def text_of(schema, *references, normalize=False):
    parsed = avro.parse(source(schema, *references), normalize)
    assert avro.parse(source(parsed.text, *references), normalize) == parsed
    return parsed.text


def test_avro_schema_text_matches_that_of_the_java_library():
    inner = record(name="b.Inner", aliases=["b.Old", "c.Older", ".Oldest"])
    schema = {
        "z": 1,
        "fields": [
            {"x": [], "order": "descending", "default": "é", "type": {"type": "string"}, "name": "a"},
            field("b", inner, order="ascending", doc="two"),
            field("c", ["b.Inner", "a.R", {"name": "N", "namespace": "", "type": "fixed", "size": 1}]),
        ],
        "doc": "one",
        "name": "a.R",
        "type": "record",
    }
    assert text_of(schema) == (
        '{"type":"record","name":"R","namespace":"a","doc":"one","fields":['
        '{"name":"a","type":"string","default":"é","order":"descending","x":[]},'
        '{"name":"b","type":{"type":"record","name":"Inner","namespace":"b","fields":[],'
        '"aliases":["Old","c.Older",".Oldest"]},"doc":"two"},'
        '{"name":"c","type":["b.Inner","R",{"type":"fixed","name":"N","namespace":"","size":1}]}],"z":1}'
    )
    assert text_of({"type": "string"}) == '"string"'


def test_avro_type_without_a_namespace_is_distinct_from_its_namespaced_namesake():
    schema = record(
        field("a", enum("A", namespace="")), field("b", enum("B")), field("c", ".E"), namespace="n"
    )
    assert avro.decode(source(text_of(schema)), bytes(3)) == {"a": "A", "b": "B", "c": "A"}


def test_avro_schema_identity_includes_defaults_tags_and_docs():
    variants = [
        {},
        {"default": 1},
        {"default": 2},
        {"confluent:tags": ["PII"]},
        {"doc": "d"},
        {"aliases": ["b"]},
    ]
    for normalize in (False, True):
        parsed = [avro.parse(source(record(field("a", "int", **more))), normalize) for more in variants]
        assert len({each.identity for each in parsed}) == len(variants)


def test_normalising_an_avro_schema_sorts_properties_and_aliases():
    one = record(field("a", "double", default=0, aliases=["y", "x"], p={"b": 1, "a": 2}, o=1))
    other = record(field("a", "double", default=0.0, aliases=["x", "y"], o=1, p={"a": 2, "b": 1}))
    assert text_of(one) != text_of(other)
    assert text_of(one, normalize=True) == text_of(other, normalize=True)


def test_avro_references_stay_names_unless_resolved():
    address = record(field("city", "string"), name="a.Address")
    person = record(field("home", "Address"), name="a.Person")
    order = record(field("who", "a.Person"), field("where", "a.Address"))
    assert json.loads(text_of(order, address, person)) == order
    assert text_of(["a.Person", "a.Address"], address, person) == '["a.Person","a.Address"]'
    resolved = avro.formatted(source(order, address, person), "resolved")
    assert text_of(resolved) == resolved and fastavro.parse_schema(json.loads(resolved))
    assert avro.formatted(source(order, address, person), "serialized") == source(order).text


def test_two_avro_references_may_define_the_same_type_if_they_agree():
    first, second = (record(field("e", enum("A")), name=name) for name in "PQ")
    assert text_of(["P", "Q"], first, second)
    with pytest.raises(InvalidSchema, match="E is defined twice, in different ways"):
        text_of(["P", "Q"], first, record(field("e", enum("B")), name="Q"))


@pytest.mark.parametrize(
    "schema",
    [
        record(name="Value", namespace="my-server.shop.1"),
        record(field("größe", enum("Ä")), name="Maß"),
        record(field("a", enum("A")), field("b", {"type": "E"})),
        record(field("a", ["null", "string"], default="x")),
        record(field("a", "double", default="NaN"), field("b", "float", default=1)),
        record(field("a", decimal(2, 5)), field("b", logical("int", "unheard-of"))),
        record(field("a", "int", order="IGNORE")) | {"type": "error"},
        record(field("a", enum("A", namespace="")), field("b", "E"), namespace="n"),
        '/* a "licence" */ {"type": "string", "see": "http://x/*"} // the end',
        [],
    ],
)
def test_avro_schemas_that_java_accepts_are_accepted(schema):
    assert text_of(schema)


@pytest.mark.parametrize(
    ("schema", "reason"),
    [
        ("{", "not JSON"),
        ('"int" 1', "not JSON"),
        ("5", "has no type"),
        ({"type": {"type": "int"}}, "has no type"),
        ({"type": "record", "name": "R"}, "R needs `fields`"),
        ({"type": "array"}, "no `items`"),
        (record(field("a", "Missing")), "the field a of R has the undefined type 'Missing'"),
        (record(field("a-b", "int")), "illegal name 'a-b'"),
        (record(5), "a field of R has no name"),
        (record(name="int"), "name of the primitive type"),
        (record(field("a", "int"), field("a", "long")), "R is invalid: .* a .*already in use"),
        (record(field("a", "int", order="up")), "order"),
        (record(field("a", "int", aliases="b")), "aliases"),
        (record(field("a", record())), "R is defined twice"),
        (record(field("a", "string", default=None)), "the field a of R has an invalid default"),
        (record(field("a", "int", default=2**31)), "invalid default"),
        (record(field("a", "int", default=True)), "invalid default"),
        (record(field("a", ["null", array("int")], default=["x"])), "invalid default"),
        (record(field("a", record(field("b", "int"), name="S"), default={})), "invalid default"),
        (["int", "int"], "same type twice"),
        (["int", ["long"]], "union directly within a union"),
        (enum("A", "A"), "Duplicate symbol"),
        (enum("A", default="B"), "default"),
        (fixed(-1), "size"),
        ('{"type": "int", "x": 1e999}', "too large"),
        ('{"type": "int", "x": "\\ud800"}', "half a character"),
    ],
)
def test_invalid_avro_schema_is_refused_with_the_location_of_the_error(schema, reason):
    with pytest.raises(InvalidSchema, match=reason):
        avro.parse(source(schema), False)


@pytest.mark.parametrize(
    ("reader", "writer", "rule"),
    [
        ("long", "int", None),
        ("bytes", "string", None),
        ("int", "long", "TYPE_MISMATCH"),
        (array("int"), {"type": "map", "values": "int"}, "TYPE_MISMATCH"),
        (["null", "double"], "int", None),
        ("long", ["int", "long"], None),
        ("int", ["null", "int"], "TYPE_MISMATCH"),
        (["null", "int"], ["null", "int", "string"], "MISSING_UNION_BRANCH"),
        (record(field("a", "int", default=0)), record(field("b", "int")), None),
        (record(field("a", "int")), record(), "READER_FIELD_MISSING_DEFAULT_VALUE"),
        (record(field("a", "int", aliases=["b"])), record(field("b", "int")), None),
        (record(field("a", "int", aliases=["a", "b"])), record(field("a", "int")), None),
        (record(A_ONCE_B), record(field("b", "int"), field("a", "int")), "READER_FIELD_AMBIGUOUS"),
        (record(A_ONCE_B, field("b", "int")), record(field("b", "int")), "READER_FIELD_AMBIGUOUS"),
        (record(A_ONCE_B, A_ONCE_B | {"name": "c"}), record(field("b", "int")), "READER_FIELD_AMBIGUOUS"),
        (record(A_ONCE_B, field("b", "int", default=0)), record(A_ONCE_B), None),
        (record(name="new.R"), record(name="old.R"), None),
        (record(name="S"), record(), "NAME_MISMATCH"),
        (["null", record(name="n.S", aliases=["R"])], record(name="n.R"), None),
        (enum("A"), enum("A", "B"), "MISSING_ENUM_SYMBOLS"),
        (enum("A", default="A"), enum("A", "B"), None),
        (fixed(4), fixed(5), "FIXED_SIZE_MISMATCH"),
        (decimal(9, 2), decimal(9, 3), "DECIMAL_MISMATCH"),
        (decimal(8, 2), decimal(9, 2), "DECIMAL_MISMATCH"),
        (decimal(12, 2), decimal(10, 2), None),
        (decimal(12, 3), decimal(10, 2), "DECIMAL_MISMATCH"),
        (decimal(9, 0), logical("bytes", "decimal", precision=9), None),
        (record(field("value", "long"), field("next", ["null", "R"])), LIST, None),
        (LIST, record(field("value", "long"), field("next", ["null", "R"])), "TYPE_MISMATCH"),
    ],
)
def test_avro_compatibility_check_names_the_violated_rule(reader, writer, rule):
    messages = avro.incompatibilities(source(reader), source(writer), False)
    assert messages[0].startswith(f"{{errorType:'{rule}'") if rule else messages == []


def test_avro_incompatibility_names_the_field_even_inside_a_union():
    def order(price):
        return source(record(field("lines", ["null", array(record(field("price", price), name="Line"))])))

    union, cause = avro.incompatibilities(order(decimal(9, 2)), order(decimal(9, 3)), False)
    assert "MISSING_UNION_BRANCH" in union and "field:'lines'" in union
    assert "DECIMAL_MISMATCH" in cause and "field:'lines.price'" in cause


@pytest.mark.parametrize(
    ("schema", "shown", "native"),
    [
        (decimal(9, 2), "-1.28", Decimal("-1.28")),
        (fixed(4, logicalType="decimal", precision=9, scale=3), "0.050", Decimal("0.050")),
        (logical("int", "date"), "1969-12-31", date(1969, 12, 31)),
        (logical("int", "time-millis"), "23:59:01.250", time(23, 59, 1, 250_000)),
        (
            logical("long", "timestamp-micros"),
            "1960-01-02T03:04:05.000006Z",
            datetime(1960, 1, 2, 3, 4, 5, 6, UTC),
        ),
        (logical("string", "uuid"), str(UUID(int=5)), UUID(int=5)),
        ("bytes", "AP8=", b"\0\xff"),
        ("float", 0.5, 0.5),
        ("double", "-Infinity", -float("inf")),
        (["null", "string"], "x", "x"),
        (["string", "bytes"], {"bytes": "eA=="}, b"x"),
        (["null", {"type": "map", "values": "string"}], {"map": "x"}, {"map": "x"}),
    ],
)
def test_avro_values_are_decoded_to_readable_json(schema, shown, native):
    schema = record(field("a", schema))
    payload = avro.encode(source(schema), {"a": shown})
    assert fastavro.schemaless_reader(io.BytesIO(payload), schema) == {"a": native}
    assert avro.decode(source(schema), payload) == {"a": shown}


def test_avro_encoding_fills_in_defaults_and_accepts_named_union_branches():
    schema = source(
        record(field("a", "bytes", default="ÿ"), field("b", ["null", "int"]), field("c", "float"))
    )
    assert avro.decode(schema, avro.encode(schema, {"c": 0.1})) == {"a": "/w==", "b": None, "c": 0.1}
    assert avro.encode(schema, {"b": {"int": 1}, "c": 1}) == avro.encode(schema, {"b": 1, "c": 1})


@pytest.mark.parametrize(
    ("branches", "typed", "shown"),
    [
        (["float", "double", "long"], "1234567.89", {"double": 1234567.89}),
        (["float", "double", "long"], "0.1", {"double": 0.1}),
        (["float", "double", "long"], "0.5", {"float": 0.5}),
        (["float", "double", "long"], "9007199254740993", {"long": 9007199254740993}),
        (["float", "int"], "16777217.0", {"int": 16777217}),
        (["float", "double"], "0.12345678901234567890", {"double": 0.12345678901234568}),
        (["float", "double"], "1e300", {"double": 1e300}),
        (["double", "float"], "1e300", {"double": 1e300}),
        (["float", decimal(12, 2)], "1234567.89", {"bytes": "1234567.89"}),
        (["double", decimal(30, 2)], "12345678901234567890.1", "12345678901234567890.10"),
        ([decimal(30, 2), "double"], "0.1", 0.1),
        (["float", "long"], '{"float": 16777217}', {"float": 16777216}),
        (["float", "long"], "0.1", {"float": 0.1}),
        (["null", "float"], "16777217", 16777216),
    ],
)
def test_number_goes_to_a_branch_that_holds_it_unless_one_is_named(branches, typed, shown):
    assert avro.decode(source(branches), payload_of(source(branches), typed)) == shown


def test_number_that_is_a_default_has_the_first_branch():
    schema = source(record(field("a", ["float", "double"], default=0.1)))
    assert avro.decode(schema, payload_of(schema, "{}")) == {"a": {"float": 0.1}}


@pytest.mark.parametrize(
    ("kind", "cell", "shown"),
    [
        ("long", "-9007199254740993", -9007199254740993),
        ("int", " 007", 7),
        ("double", "1.5E3", 1500),
        ("double", "NaN", "NaN"),
        ("boolean", "TRUE", True),
        (["null", "long"], "", None),
        (["null", "string"], "", ""),
        (["null", logical("string", "uuid")], "", None),
        (["long", "string"], "007", "007"),
        (["float", "double"], "0.1", {"double": 0.1}),
        (decimal(30, 2), "12345678901234567890.10", "12345678901234567890.10"),
        (logical("long", "timestamp-millis"), "1799091212345", "2027-01-04T19:33:32.345Z"),
        (logical("long", "timestamp-millis"), "2027-01-04 19:33", "2027-01-04T19:33:00.000Z"),
        (logical("int", "time-millis"), "1000", "00:00:01.000"),
        (logical("int", "date"), "20270104", "2027-01-04"),
        (logical("int", "date"), "1", "1970-01-02"),
    ],
)
def test_cell_of_a_csv_row_has_the_type_of_its_field(kind, cell, shown):
    schema = source(record(field("a", kind)))
    assert avro.decode(schema, payload_of(schema, json.dumps({"a": cell}), is_row=True)) == {"a": shown}


@pytest.mark.parametrize(
    ("kind", "text", "is_row"),
    [
        *(("int", cell, True) for cell in ("", "1.5", "1,000", "1_000", "true", "2147483648")),
        ("double", "1,5", True),
        ("long", "7", False),
        (logical("long", "timestamp-millis"), "1799091212345", False),
    ],
)
def test_text_is_a_number_only_if_it_is_a_cell_that_spells_one(kind, text, is_row):
    with pytest.raises(InvalidValue, match="the field a is not a valid"):
        payload_of(source(record(field("a", kind))), json.dumps({"a": text}), is_row=is_row)


def test_avro_value_of_the_plain_bytes_schema_has_no_length_prefix():
    assert avro.encode(source("bytes"), "eHl6" * 30) == b"xyz" * 30
    assert avro.decode(source("bytes"), b"xyz") == "eHl6"


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ({}, "the field a is missing"),
        ({"a": {"b": "secret"}}, "the field a.b is not a valid decimal"),
        ({"a": {"b": "1.234"}}, "the field a.b is not a valid decimal"),
        ({"a": {"b": 100}}, "the field a.b is not a valid decimal"),
        ({"a": {"b": 1}, "c": 1}, "has the member 'c'"),
    ],
)
def test_value_that_does_not_fit_its_avro_schema_is_refused(value, reason):
    with pytest.raises(InvalidValue, match=reason) as refusal:
        avro.encode(source(record(field("a", record(field("b", decimal(4, 2)), name="S")))), value)
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize(
    ("schema", "payload", "reason"),
    [
        (record(field("a", "string")), b"\xfe\xff\xff\xff\x0f", "the field a is cut off"),
        (record(field("a", "string")), b"\1secret", "^the field a is cut off$"),
        (record(field("a", "long")), b"\x80", "^the field a is cut off$"),
        (
            record(field("a", array(LIST)), name="S"),
            b"\2\0\2\0\4",
            "^the field a.next.next has an unknown branch$",
        ),
        (record(field("a", "string")), b"\x0esecret\xff", "^the field a is not UTF-8$"),
        (["null", "int"], b"\1", "unknown branch"),
        (enum("A"), b"\2", "unknown symbol"),
        ("boolean", b"\2", "unknown boolean"),
        ("int", b"\xff\xff\xff\xff\x10", "more than 32 bits"),
        ("long", b"\x80" * 10 + b"\0", "more than 64 bits"),
        ("int", b"\0\0", "bytes follow"),
        (array(record(field("a" * 1000, "null"))), b"\xd0\x0f\0", "too many fields and items"),
        (array(enum("A" * 1000)), b"\xa0\x1f" + bytes(2001), "too many fields and items"),
        (array("null"), b"\xfe" + b"\xff" * 8 + b"\x01\0", "too many fields and items"),
        (LIST, b"\0\2" * 100, "levels of nesting"),
    ],
)
def test_hostile_avro_payload_is_refused(schema, payload, reason):
    with pytest.raises(InvalidValue, match=reason):
        avro.decode(source(schema), payload)


def test_recursive_avro_value_is_decoded_up_to_the_limit_of_nesting():
    value = None
    for _ in range(NESTING_MAX):
        value = {"value": 0, "next": value}
    payload = avro.encode(source(LIST), value)
    assert avro.decode(source(LIST), payload) == value
    with pytest.raises(InvalidValue, match="levels of nesting"):
        avro.decode(source(LIST), b"\0\2" + payload)


def try_hostile_schemas():
    def refused(reason, function, *arguments):
        with pytest.raises((InvalidSchema, InvalidValue), match=reason):
            function(*arguments)

    refused("nesting", avro.parse, source("[" * 250_000), False)
    refused("nesting", avro.parse, source('{"type":"array","items":' * 65 + '"int"' + "}" * 65), False)
    refused("nesting", avro.parse, source('{"type":"int","x":' + "[" * 400 + "]" * 400 + "}"), False)
    refused("nesting", avro.parse, source("R5000", chain(5000, "a")), False)
    refused("not JSON", avro.parse, source("/*" + '"\\' * 100_000 + "/* " * 100_000), False)
    refused(
        "10000 fields", avro.parse, source(record(*(field(f"f{n}", "int") for n in range(10_001)))), False
    )
    refused("more than", avro.parse, source("int", *(" " * (500_000 + n) + "[]" for n in range(100))), False)
    aliases = [f"a{n}" for n in range(20_000)]
    refused(
        "too many", avro.parse, source(record(field("a", "int", aliases=aliases), aliases=aliases)), False
    )
    doubling = [record(name="R0")]
    doubling += [record(*(field(x, f"R{n}", default={}) for x in "ab"), name=f"R{n + 1}") for n in range(60)]
    refused("defaults", avro.parse, source(doubling), False)
    refused("too many fields and items", avro.decode, source("R60", doubling), b"")
    refused("too many fields and items", avro.encode, source("R60", doubling), {})
    for count in (60, 4000):
        ints, longs = source(chain(count, "a", "b")), source(chain(count, "a", "b", first="long"))
        assert avro.parse(ints, True) and avro.incompatibilities(longs, ints, False) == []
        assert 0 < len(avro.incompatibilities(ints, longs, False)) <= 50
    namesakes = source([record(name=f"n{n}.R") for n in range(5000)])
    refused("steps", avro.incompatibilities, namesakes, namesakes, False)


@pytest.mark.slow
def test_hostile_avro_schemas_finish_within_memory_and_time_limits():
    program = f"""
import resource
from {__name__} import try_hostile_schemas
resource.setrlimit(resource.RLIMIT_DATA, (512 << 20, 512 << 20))
resource.setrlimit(resource.RLIMIT_CPU, (60, 60))
try_hostile_schemas()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
