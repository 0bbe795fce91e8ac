"""A query has a row for each record that `consume --decode` reads, however odd its schema or its values."""

import json
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest

from tests.cli.in_process import Terminal
from tests.cli.query_site import answer, running_site
from tests.unit.schemas.avro_schemas import array, decimal, field, fixed, logical, record

pytestmark = pytest.mark.slow

MILLIS = logical("long", "timestamp-millis")
LARGEST_LONG = b"\xfe" + b"\xff" * 8 + b"\1"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("query")) as site:
        site.admin.registry.change_setting("config", None, {"validateNewSchemas": False})  # as in an import
        yield site


def write(site, topic, schema, *payloads, kind="AVRO"):
    text = schema if isinstance(schema, str) else json.dumps(schema)
    number = site.admin.register_schema(f"{topic}-value", text, kind)
    site.topic(topic, *(number.to_bytes(5) + payload for payload in payloads))


def test_avro_name_in_an_object_and_a_custom_attribute_cost_no_row(site):
    first, second = field("a", fixed(1, name="Byte")), field("b", {"type": "Byte"})
    write(site, "spelled", record(first, second, field("n", {"type": "int", "values": {"one": 1}})), b"xy\2")
    assert answer(site, "SELECT a, b, n FROM spelled") == ([(b"x", b"y", 1)], "")


def test_avro_schema_that_fastavro_refuses_or_converts_has_its_rows(site):
    odd = [
        (field("id", fixed(16, logicalType="uuid")), UUID(int=7).bytes, str(UUID(int=7))),
        (field("blank", logical("string", "uuid")), b"\0", ""),
        (field("span", fixed(12, logicalType="duration", name="Span")), b"\1" * 12, b"\1" * 12),
        (field("note", "string", default=None), b"\2a", "a"),
        (field("n", "int", default="0"), b"\2", 1),
        (field("oracle", decimal(64, 127)), b"\2\1", b"\1"),
    ]
    fields, payloads, row = zip(*odd, strict=True)
    write(site, "odd", record(*fields), b"".join(payloads))
    added = [field("wrong", "double", default=None), field("right", "int", default=3)]
    site.admin.register_schema("odd-value", json.dumps(record(*fields, *added)))
    assert "n" in json.loads(Terminal(site.broker)("consume odd --from-beginning -n 1 --decode").out)
    assert answer(site, "SELECT id, blank, span, note, n, oracle, wrong, odd.right FROM odd") == (
        [(*row, None, 3)],
        "",
    )


def test_value_that_its_column_cannot_hold_is_null_with_a_warning(site):
    term = record(field("ends", array(MILLIS)), field("price", decimal(2, 0)), name="Term")
    payloads = b"\2" + b"\4\0" + LARGEST_LONG + b"\0" + b"\2\x7f", b"\4" + b"\0" + b"\2\1"
    write(site, "terms", record(field("id", "int"), field("term", term)), *payloads)
    rows, warnings = answer(site, "SELECT id, term.ends, term.price FROM terms")
    assert rows == [(1, [datetime(1970, 1, 1, tzinfo=UTC), None], None), (2, [], Decimal(1))]
    assert [line.split()[1] for line in warnings.splitlines()] == ["term.ends", "term.price"]
    assert answer(site, "SELECT id FROM terms") == ([(1,), (2,)], "")


def test_key_that_is_a_bare_decimal_has_no_length(site):
    number = site.admin.register_schema("rows-key", json.dumps(decimal(10, 0)))
    site.topic("rows")
    for key in (512, 4711):
        site.send("rows", {"a": 1}, key=number.to_bytes(5) + key.to_bytes(2))
    assert answer(site, "SELECT _key::INT FROM rows") == ([(512,), (4711,)], "")


def test_protobuf_schema_may_import_the_compilers_files_and_hold_any_time(site):
    imports = ("go_features", "java_features", "cpp_features", "compiler/plugin", "timestamp")
    text = 'edition = "2023";' + "".join(f'import "google/protobuf/{name}.proto";' for name in imports)
    text += "option features.(pb.go).api_level = API_OPAQUE;"
    text += "message R { int32 id = 1; google.protobuf.Timestamp ends = 2; }"
    write(site, "editions", text, bytes.fromhex("00 0805 1208 0880808080808001"), kind="PROTOBUF")
    rows, warnings = answer(site, "SELECT id, ends FROM editions")
    assert (rows, warnings.split()[1]) == ([(5, None)], "ends")


def test_half_a_character_in_a_json_document_stays_an_escape(site):
    write(site, "cut", {"type": "object"}, rb'{"text": "\ud83d\ude00 \ud83d"}', kind="JSON")
    assert answer(site, "SELECT text FROM cut") == ([("😀 \\ud83d",)], "")
