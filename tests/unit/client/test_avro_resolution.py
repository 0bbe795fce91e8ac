"""How the SDK resolves an Avro record into another version of its schema."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import fastavro
import pytest
from fastavro import parse_schema

from rivven_client import Avro, Refused
from rivven_client.formats.avro_reading import payload_reader

DATE = {"type": "int", "logicalType": "date"}
DECIMAL = {"logicalType": "decimal", "precision": 4, "scale": 2}
DAY = date(1970, 1, 2)


def record(name, *defaults, aliases=(), **fields):
    listed = [{"name": field, "type": kind} for field, kind in fields.items()]
    return {
        "type": "record",
        "name": name,
        "namespace": "",
        "aliases": aliases,
        "fields": [*listed, *defaults],
    }


def default(kind, value):
    return {"name": "new", "type": kind, "default": value}


def resolve(writer, reader, value):
    return Avro(reader).reader(json.dumps(writer), list)(Avro(writer).encode(value))


@pytest.mark.parametrize("names", [("a.Paid", "b.Paid"), ("Paid", "b.Paid"), ("a.Paid", "Paid")])
def test_union_branches_that_differ_only_in_their_namespace_are_told_apart(names):
    branches = [record(names[0], default("int", 0)), record(names[1], card="string")]
    fields = {"defined": branches, "named": {"type": "array", "items": ["null", *names]}}
    writer, reader = record("Event", **fields), record("Event", default("int", 1), **fields)
    first, second = {"new": 5}, {"card": "visa"}
    for one in (first, second):
        value = {"defined": one, "named": [second, None, first]}
        assert resolve(writer, reader, value) == value | {"new": 1}
    assert resolve(branches[1], branches, second) == second


def test_alias_beats_a_namesake_and_a_moved_type_still_resolves():
    writer, namesake = record("a.Paid", card="string"), record("b.Paid", default("int", 0))
    renamed = record("c.Settled", aliases=["a.Paid"], card="string")
    assert resolve(writer, [namesake, renamed], {"card": "visa"}) == {"card": "visa"}
    assert resolve(writer, ["null", record("b.Paid", card="string")], {"card": "visa"}) == {"card": "visa"}


@pytest.mark.parametrize(
    ("kind", "given", "read"),
    [
        (DATE, 1, DAY),
        ([DATE, "null"], 1, DAY),
        (["null", DATE], None, None),
        ({"type": "long", "logicalType": "timestamp-millis"}, 0, datetime(1970, 1, 1, tzinfo=UTC)),
        ({"type": "bytes", **DECIMAL}, "\u00ff", Decimal("-0.01")),
        ({"type": "fixed", "name": "Money", "size": 2, **DECIMAL}, "\u0000d", Decimal("1.00")),
        ({"type": "string", "logicalType": "uuid"}, str(UUID(int=1)), UUID(int=1)),
        ({"type": "string", "logicalType": "uuid"}, "", ""),
        ({"type": "map", "values": {"type": "array", "items": DATE}}, {"a": [1]}, {"a": [DAY]}),
        (record("Term", since=DATE), {"since": 1}, {"since": DAY}),
        (DATE, 2**31 - 1, 2**31 - 1),
    ],
)
def test_default_has_its_logical_type(kind, given, read):
    writer, reader = record("Order", id="int"), record("Order", default(kind, given), id="int")
    assert resolve(writer, reader, {"id": 7}) == {"id": 7, "new": read}
    lists = ({"type": "array", "items": each} for each in (writer, reader))
    assert resolve(*lists, [{"id": 7}]) == [{"id": 7, "new": read}]


@pytest.mark.parametrize("names", [("email", "contact"), ("contact", "email"), ("mail", "email", "contact")])
def test_field_is_read_by_its_own_name_although_the_writer_also_has_its_alias(names):
    writer = record("User", **dict.fromkeys(names, "string"))
    reader = record("User", {"name": "contact", "type": "string", "aliases": ["email", "mail"]})
    assert resolve(writer, reader, {name: name for name in names}) == {"contact": "contact"}
    assert resolve(record("User", email="string"), reader, {"email": "renamed"}) == {"contact": "renamed"}


def test_reused_name_is_read_into_the_field_that_has_it_as_an_alias():
    renamed = [{"name": new, "type": "string", "aliases": [old]} for old, new in ("bc", "cd")]
    writer = record("Row", b="string", c="string")
    assert resolve(writer, record("Row", *renamed), {"b": "b", "c": "c"}) == {"c": "b", "d": "c"}


@pytest.mark.parametrize(
    ("kind", "given", "read"),
    [
        ("bytes", "a\u20ac", b"a?"),
        (["null", "bytes"], "\u00ff", b"\xff"),
        (record("Term", since=DATE, until=["null", DATE]), {"since": 1}, {"since": DAY, "until": None}),
        (["Day", "null"], "\u0001", b"\1"),
    ],
)
def test_default_that_java_accepts_is_read(kind, given, read):
    day = {"type": "fixed", "name": "Day", "size": 1}
    writer, reader = record("Order", day=day), record("Order", default(kind, given), day=day)
    assert payload_reader(fastavro, writer, reader)(b"x") == {"day": b"x", "new": read}


def test_bytes_have_a_length_only_within_another_type():
    price = {"type": "bytes", **DECIMAL}
    assert Avro(price).encode(Decimal("1.00")) == b"d"
    assert Avro({"type": "bytes", "connect.name": "Blob"}).encode(bytes(200)) == bytes(200)
    assert Avro(record("Row", price=price)).encode({"price": Decimal("1.00")}) == b"\2d"
    assert Avro(["null", price]).encode(Decimal("1.00")) == b"\2\2d"
    for reader in (price | {"precision": 9}, ["null", price]):
        assert resolve(price, reader, Decimal("5.12")) == Decimal("5.12")


@pytest.mark.parametrize(
    ("kind", "payload", "read"),
    [
        ({"type": "bytes", **DECIMAL}, b"\6\x12\xd6\x87", Decimal("12345.67")),
        (DATE, b"\xfe\xff\xff\xff\x0f", 2**31 - 1),
        ({"type": "string", "logicalType": "uuid"}, b"\0", ""),
        ({"type": "bytes", **DECIMAL, "scale": 127}, b"\2\1", b"\1"),
        ({"type": "fixed", "name": "Nothing", "size": 0}, b"", b""),
    ],
)
def test_value_beyond_its_logical_type_is_read_as_it_was_written(kind, payload, read):
    assert Avro().reader(json.dumps(record("Row", a=kind)), list)(payload) == {"a": read}


@pytest.mark.parametrize(
    "flaw", [default("int", "0"), default({"type": "bytes", **DECIMAL, "scale": 127}, "")]
)
def test_flaw_is_overlooked_in_a_writers_schema_and_refused_in_the_own(flaw):
    flawed = record("Order", flaw, id="int")
    assert Avro(record("Order", id="int")).reader(json.dumps(flawed), list)(b"\x0e\0") == {"id": 7}
    with pytest.raises(Refused, match="not a valid Avro schema"):
        Avro(flawed)


@pytest.mark.parametrize("kind", ["bytes", {"type": "bytes", **DECIMAL}])
def test_writer_may_omit_a_field_whose_default_is_bytes(kind):
    assert Avro(record("Order", default(kind, "\u00ff"))).encode({}) == b"\2\xff"


def test_name_in_an_object_and_attributes_named_like_the_members_of_other_types_are_read():
    suit = {"type": "enum", "name": "Suit", "symbols": ["A", "B"], "fields": 1}
    odd = record("Hand", low=suit, high={"type": "Suit"}, n={"type": "int", "values": {"one": 1}})
    odd["items"] = {"sold": True}
    value = {"low": "A", "high": "B", "n": 1}
    assert resolve(odd, None, value) == value
    assert resolve(odd, record("Hand", high=suit), value) == {"high": "B"}


def test_schema_that_fastavro_has_parsed_is_as_good_as_its_text():
    old, new = record("Order", id="int"), record("Order", default("bytes", "x"), id="int")
    assert resolve(parse_schema(old), parse_schema(new), {"id": 7}) == {"id": 7, "new": b"x"}
    assert resolve(parse_schema(old), None, {"id": 7}) == {"id": 7}
