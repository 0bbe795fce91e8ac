"""A query reads older records as Avro's and Protobuf's libraries do, and keeps what those would lose."""

import json
from datetime import date
from decimal import Decimal
from io import BytesIO

import fastavro
import pytest

from tests.cli.query_site import FIELDS, running_site
from tests.shipped.registry import RegistryHttp

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("query")) as site:
        yield site


def record(name, *fields, **more):
    return {"type": "record", "name": name, "fields": list(fields), **more}


def field(name, kind, **more):
    return {"name": name, "type": kind, **more}


def enum(name, symbols, **more):
    return {"type": "enum", "name": name, "symbols": symbols.split(), **more}


def encoded(schema, value):
    fastavro.schemaless_writer(stream := BytesIO(), schema, value)
    return stream.getvalue()


class Topic:
    def __init__(self, site, name):
        self.site, self.name = site, name
        site.topic(name)
        with RegistryHttp(site.broker) as registry:
            registry.ask("PUT", f"/config/{name}-value", {"compatibility": "NONE"})

    def avro(self, schema, *values, subject=None):
        number = self.site.admin.register_schema(subject or f"{self.name}-value", json.dumps(schema))
        self.site.send(self.name, *(number.to_bytes(5) + encoded(schema, value) for value in values))

    def protobuf(self, text, *values, subject=None, indexes="00"):
        text = f'syntax = "proto3"; {text}'
        number = self.site.admin.register_schema(subject or f"{self.name}-value", text, "PROTOBUF")
        self.site.send(self.name, *(number.to_bytes(5) + bytes.fromhex(indexes + each) for each in values))

    def rows(self):
        query = self.site.query(f"SELECT {FIELDS} FROM {self.name}")
        rows = query.read_all().to_pylist()
        assert query.left_out == []
        return rows


@pytest.fixture
def topic(site, request):
    return Topic(site, request.node.name[5:60])


def test_avro_record_equals_what_fastavro_reads_with_the_newest_schema(topic):
    place = record("Place", field("zip", "int"))
    old = record(
        "Order",
        field("amount", "int"),
        field("state", enum("State", "NEW LOST OTHER")),
        field("stops", {"type": "array", "items": place}),
        field("home", ["null", "Place"]),
        namespace="shop",
    )
    address = record(
        "Address",
        field("code", "long", aliases=["zip"]),
        field("country", "string", default="DE"),
        aliases=["shop.Place"],
    )
    new = record(
        "Order",
        field("total", ["null", "double"], aliases=["amount"]),
        field("state", enum("State", "NEW OTHER", default="OTHER")),
        field("stops", {"type": "array", "items": address}),
        field("home", ["null", "Address"]),
        field("currency", "string", default="EUR"),
        namespace="shop.sales",
    )
    value = {"amount": 10, "state": "LOST", "stops": [{"zip": 1}], "home": {"zip": 2}}
    topic.avro(old, value)
    topic.avro(new)
    expected = fastavro.schemaless_reader(BytesIO(encoded(old, value)), old, new)
    assert topic.rows() == [expected]
    assert (expected["state"], expected["home"]) == ("OTHER", {"code": 2, "country": "DE"})


def test_avro_defaults_have_logical_types_and_a_named_type_may_move(topic):
    price = {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}
    added = [
        field("price", price, default="\u0000\u0096"),
        field("day", {"type": "int", "logicalType": "date"}, default=1),
    ]
    old = record("R", field("a", record("P", field("n", "int"))), field("b", "P"))
    part = record("P", field("n", "int"), *added)
    topic.avro(old, {"a": {"n": 1}, "b": {"n": 2}})
    topic.avro(record("R", field("b", ["null", part]), field("a", ["null", "P"])))
    defaults = {"price": Decimal("1.50"), "day": date(1970, 1, 2)}
    assert topic.rows() == [{"a": {"n": 1} | defaults, "b": {"n": 2} | defaults}]


def test_avro_fields_that_are_only_added_have_their_defaults(topic):
    old = record("R", field("at", record("P", field("n", "int"))))
    added = [field("day", {"type": "int", "logicalType": "date"}, default=1), field("needed", "int")]
    topic.avro(old, {"at": {"n": 1}})
    topic.avro(record("R", *added, *old["fields"], field("to", "P", default={"n": 2})))
    assert topic.rows() == [{"day": date(1970, 1, 2), "needed": None, "at": {"n": 1}, "to": {"n": 2}}]


def test_avro_record_within_itself_gets_an_added_field_too(topic):
    old = record("R", field("parts", {"type": "array", "items": "R"}))
    topic.avro(old, {"parts": [{"parts": []}]})
    topic.avro(record("R", *old["fields"], field("n", "int", default=1)))
    [row] = topic.rows()
    assert (row["n"], json.loads(row["parts"][0])) == (1, {"parts": [], "n": 1})


def test_avro_record_keeps_what_the_newest_schema_cannot_read(topic):
    inner = record("Inner", field("kept", "int"), field("gone", enum("E", "X")))
    first = record("R", field("a", "int"), field("id", "int"), field("in", inner), field("e", "E"))
    topic.avro(first, {"a": 1, "id": 7, "in": {"kept": 1, "gone": "X"}, "e": "X"})
    topic.avro(record("R", field("b", "int", aliases=["a"])), {"b": 2})
    newest = record(
        "R",
        field("c", "int", aliases=["b"]),
        field("id", "string"),
        field("in", record("Inner", field("kept", "int"))),
        field("e", enum("E", "Y")),
        field("needed", "double"),
        namespace="moved",
    )
    topic.avro(newest, {"c": 3, "id": "x", "in": {"kept": 3}, "e": "Y", "needed": 0.5})
    assert topic.rows() == [
        {"c": 1, "id": "7", "in": {"kept": 1, "gone": "X"}, "e": "X", "needed": None},
        {"c": 2, "id": None, "in": None, "e": None, "needed": None},
        {"c": 3, "id": "x", "in": {"kept": 3, "gone": None}, "e": "Y", "needed": 0.5},
    ]


def test_avro_name_that_was_reused_is_read_as_a_consumer_reads_it(topic):
    topic.avro(record("R", field("b", "int"), field("c", "string")), {"b": 1, "c": "old"})
    newest = record("R", field("c", "int", aliases=["b"]), field("d", "string", aliases=["c"]))
    topic.avro(newest, {"c": 2, "d": "new"})
    assert topic.rows() == [{"c": 1, "d": "old"}, {"c": 2, "d": "new"}]


def test_avro_alias_of_two_fields_loses_no_record(topic):
    topic.avro(record("R", field("name", "string")), {"name": "old"})
    newest = record("R", field("first", "int", aliases=["name"]), field("last", "long", aliases=["name"]))
    topic.avro(newest, {"first": 1, "last": 2})
    assert topic.rows() == [{"first": None, "last": "old"}, {"first": 1, "last": "2"}]


def test_avro_types_in_one_topic_each_have_their_own_reader(topic):
    topic.avro(record("users.Created", field("n", "int")), {"n": 1}, subject="users.Created")
    topic.avro(record("orders.Created", field("n", "int")), {"n": 2}, subject="orders.Created")
    newest = record("orders.Created", field("n", "int"), field("paid", "boolean", default=True))
    topic.avro(newest, {"n": 3, "paid": False}, subject="orders.Created")
    assert [row["paid"] for row in topic.rows()] == [None, True, False]


def test_avro_union_of_referenced_types_follows_their_versions(topic):
    admin, sale = topic.site.admin, record("x.Sale", field("n", "int"), field("next", ["null", "x.Sale"]))
    newer = record("x.Sale", field("count", "int", aliases=["n"]), field("next", ["null", "x.Sale"]))
    refund = record("x.Refund", field("why", "string"))
    numbers = []
    for version, schema in enumerate((sale, newer), 1):
        admin.register_schema("sale", json.dumps(schema))
        references = [{"name": "x.Sale", "subject": "sale", "version": version}]
        text = json.dumps(["x.Sale", refund])
        numbers.append(admin.register_schema(f"{topic.name}-value", text, references=references))
    values = {"n": 1, "next": {"n": 2, "next": None}}, {"why": "late"}
    topic.site.send(topic.name, *(numbers[0].to_bytes(5) + encoded([sale, refund], each) for each in values))
    assert topic.rows() == [
        {"count": 1, "next": '{"count":2,"next":null}', "why": None},
        {"count": None, "next": None, "why": "late"},
    ]


def test_protobuf_record_is_parsed_with_the_newest_message_type(topic):
    old = """package shop; message Order { int32 n = 1; State state = 2; map<string, Part> parts = 3;
        string tag = 4; optional int32 unset = 5; Order next = 6; }
        message Part { int32 size = 1; } enum State { NEW = 0; SENT = 1; }"""
    new = """package sales; message Order { int64 count = 1; State state = 2; map<string, Piece> parts = 3;
        repeated string tags = 4; int32 unset = 5; Order next = 6; bool cancelled = 7;
        optional int32 rank = 8; oneof pay { string card = 9; } repeated int32 more = 10; }
        message Piece { int32 width = 1; State state = 2; } enum State { FRESH = 0; SHIPPED = 1; }"""
    topic.protobuf(old, "0807 1001 1a070a016b12020802 220178 32020801")
    topic.protobuf(new)
    parts = [("k", {"width": 2, "state": "FRESH"})]
    [row] = topic.rows()
    nested = json.loads(row.pop("next"))
    assert [row] == [
        {"count": 7, "state": "SHIPPED", "parts": parts, "tags": ["x"], "unset": 0}
        | {"cancelled": False, "rank": None, "card": None, "more": []}
    ]
    zeros = {"state": "FRESH", "parts": {}, "tags": [], "unset": 0, "cancelled": False, "more": []}
    assert nested == {"count": "1"} | zeros


def test_protobuf_record_keeps_what_the_newest_type_would_lose(topic):
    old = """message R { int64 big = 1; int32 id = 2; E e = 3; P p = 4; int32 price = 5;
        message P { int32 gone = 1; } enum E { A = 0; B = 1; } }"""
    new = """message R { int32 big = 1; string code = 2; E e = 3; P p = 4; double price = 6;
        message P { bool fresh = 2; } enum E { A = 0; } }"""
    topic.protobuf(old, "088080808020 1007 1801 22020803 2809")
    topic.protobuf(new)
    assert topic.rows() == [
        {"big": 2**33, "code": "7", "e": "B", "p": {"fresh": False, "gone": 3}, "price": 0.0, "price_5": 9}
    ]


def test_protobuf_types_in_one_topic_each_have_their_own_reader(topic):
    topic.protobuf("package users; message Made { int32 age = 1; }", "0801", subject="users.Made")
    text = "package orders; message Other {{ int32 x = 1; }} message Made {{ {} }}"
    topic.protobuf(text.format("int32 n = 1;"), "0802", indexes="0202")
    topic.protobuf(text.format("int32 count = 1; bool paid = 2;"))
    assert topic.rows() == [{"age": 1, "count": None, "paid": None}, {"age": None, "count": 2, "paid": False}]
