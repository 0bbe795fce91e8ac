"""A query treats a batch of like records at once, and gets what it would get from each record alone."""

import base64
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pyarrow as pa
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.text_format import Parse

from rivven_client.payloads.format import HEADER as SEALED_HEADER
from rivven_client.tables import columns
from rivven_client.tables.record_decoding import decode_batch, shared_head, split_schema_id
from rivven_client.tables.schemas import TopicSchemas

FILE = """syntax: "proto3"
    message_type {name: "A" field {name: "a" number: 1 type: TYPE_INT32 label: LABEL_OPTIONAL}}
    message_type {name: "B" field {name: "b" number: 1 type: TYPE_INT32 label: LABEL_REPEATED}}"""
PROTOBUF_ID, AVRO_ID = (1).to_bytes(5), (2).to_bytes(5)
SCHEMAS = {
    1: ("PROTOBUF", base64.b64encode(Parse(FILE, FileDescriptorProto()).SerializeToString()).decode()),
    2: ("AVRO", '{"type": "array", "items": "int"}'),
}
FIVE, SIX = PROTOBUF_ID + b"\0\x08\5", PROTOBUF_ID + b"\0\x08\6"


def schemas_of(contents, headers):
    schemas = TopicSchemas(None, "orders-value")
    schemas._registry = SimpleNamespace(
        by_id=lambda number, *_: dict(zip(("schemaType", "schema"), SCHEMAS[number], strict=True)),
        referenced=lambda *_: [],
    )
    pairs = zip(contents, headers, strict=True)
    marked = [split_schema_id(content, own, "value") for content, own in pairs if content is not None]
    schemas.collect_schemas(list(filter(None, marked)))
    schemas.build_decoders()
    return schemas


@pytest.mark.parametrize(
    ("content", "pairs", "value", "reason", "is_alike"),
    [
        pytest.param(PROTOBUF_ID + b"\0", None, {"a": 0}, "", True, id="defaults"),
        pytest.param(None, None, None, "", True, id="tombstone"),
        pytest.param(FIVE, [("trace", b"1")], {"a": 5}, "", True, id="another header"),
        pytest.param(FIVE[:-1], None, None, "schema 1", True, id="cut"),
        pytest.param(PROTOBUF_ID + b"\2\2\x08\7", None, {"b": [7]}, "", False, id="another message"),
        pytest.param(PROTOBUF_ID, None, None, "no message", False, id="no indexes"),
        pytest.param(AVRO_ID + b"\0", None, [], "", False, id="another schema"),
        pytest.param(FIVE, [("__value_schema_id", AVRO_ID)], None, "schema 2", False, id="id in a header"),
        pytest.param(FIVE, [(SEALED_HEADER, b"")], None, "encrypted", False, id="sealed"),
        pytest.param(b'{"a": 1}', None, {"a": 1}, "", False, id="JSON"),
        pytest.param(b"", None, None, "no JSON", False, id="empty"),
    ],
)
@pytest.mark.parametrize("at", range(3))
def test_one_record_among_like_ones_keeps_its_own_value(content, pairs, value, reason, is_alike, at):
    contents, headers, expected, bad = [FIVE, SIX], [None, None], [{"a": 5}, {"a": 6}], {}
    for batch, odd in ((contents, content), (headers, pairs), (expected, value)):
        batch.insert(at, odd)
    schemas = schemas_of(contents, headers)
    assert (shared_head(schemas, contents, headers, "value") is not None) == is_alike
    assert decode_batch(schemas, contents, headers, "value", bad) == expected
    assert list(bad) == ([at] if reason else []) and reason in bad.get(at, "")
    assert 1 in schemas.used


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (pa.int32(), 7),
        (pa.int32(), 1 << 40),
        (pa.float64(), (1 << 53) + 1),
        (columns.TEXT, 7),
        (columns.TEXT, b"\xff"),
        (columns.TEXT, columns.Unfit(7)),
        (columns.JSON, "text"),
        (columns.TIME, "2027-01-31T08:00:00Z"),
        (columns.TIME, datetime(2027, 1, 31, tzinfo=UTC)),
        (columns.TIME, columns.Unfit()),
        (pa.month_day_nano_interval(), timedelta(days=2, seconds=1)),
        (pa.map_(columns.TEXT, pa.int32()), {"a": 1}),
    ],
    ids=lambda each: str(each) if isinstance(each, pa.DataType) else type(each).__name__,
)
def test_nested_value_becomes_what_it_would_be_in_a_column_of_its_own(kind, value):
    own, nested = set(), set()
    [cell] = columns.column([value], kind, own, ("field",)).to_pylist()
    rows = [[{"field": value}, {}, None], [], None]
    built = columns.column(rows, pa.list_(pa.struct([("field", kind)])), nested)
    assert built.to_pylist() == [[{"field": cell}, {"field": None}, None], [], None]
    assert nested == own
