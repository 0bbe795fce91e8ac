"""How the SDK resolves an Avro record into another version of its schema."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import pytest

from rivven_client import Avro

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
    ],
)
def test_default_has_its_logical_type(kind, given, read):
    writer, reader = record("Order", id="int"), record("Order", default(kind, given), id="int")
    assert resolve(writer, reader, {"id": 7}) == {"id": 7, "new": read}
    lists = ({"type": "array", "items": each} for each in (writer, reader))
    assert resolve(*lists, [{"id": 7}]) == [{"id": 7, "new": read}]
