"""The walker of Avro values, judged by what fastavro reads from its results."""

from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest

from rivven.records.batch import Record, build_batch
from rivven.rules.engine import RuleEngine
from rivven.rules.rule import DataRule, MaskField, RulePlan
from rivven.rules.walk_avro import EMPTY_ITEMS_MAX
from rivven.rules.walker import NotUnderstood
from tests.unit.rules.avro_values import read, shape_of, walk, walker, written
from tests.unit.rules.harness import word_inspector, words_seen
from tests.unit.schemas.avro_schemas import LIST, array, chain, decimal, enum, field, fixed, logical, record


def masked(schema, value, hook=None, **config):
    payload = written(schema, value)
    result = walk(walker(schema, **config), payload, hook)
    return read(schema, payload if result is None else result)


@pytest.mark.parametrize(
    ("type", "value", "mask"),
    [
        ("string", "é" * 100, "****"),
        ("long", -(2**63), 0),
        ("float", 1.5, 0.0),
        ("boolean", True, False),
        ("bytes", b"abc", b""),
        (fixed(3), b"abc", b"\0\0\0"),
        (enum("A", "B"), "B", "A"),
        (["null", "string"], None, None),
        (["null", "int", "string"], "x", "****"),
        (decimal(9, 2), Decimal("12.34"), Decimal(0)),
        (logical("string", "uuid"), UUID(int=7), UUID(int=0)),
        (
            logical("long", "timestamp-millis"),
            datetime(2020, 1, 1, tzinfo=UTC),
            datetime.fromtimestamp(0, UTC),
        ),
        (array(record(field("b", "int"), name="S")), [{"b": 1}, {"b": 2}], [{"b": 0}, {"b": 0}]),
        ({"type": "map", "values": "string"}, {"k": "v"}, {"k": "****"}),
    ],
)
def test_masked_avro_value_keeps_its_type(type, value, mask):
    schema = record(field("before", "int"), field("a", type), field("after", "string"))
    rest = {"before": 1, "after": "z"}
    assert masked(schema, rest | {"a": value}, fields=("a",)) == rest | {"a": mask}


def test_avro_masks_select_by_names_aliases_pointers_and_map_keys():
    schema = record(
        field("cc", "string", aliases=["card"]), field("more", {"type": "map", "values": "string"})
    )
    value = {"cc": "4111111111111234", "more": {"card": "x", "pin": "y", "city": "z"}}
    shown = masked(schema, value, fields=("card", "/more/pin"), mask_patterns={"card": "#{last4}"})
    assert shown == {"cc": "#1234", "more": {"card": "#", "pin": "****", "city": "z"}}
    assert masked(schema, value, except_=("city",))["more"] == {"card": "****", "pin": "****", "city": "z"}


def test_mask_pointer_selects_one_level_of_a_recursive_avro_type():
    value = {"value": 1, "next": {"value": 2, "next": {"value": 3, "next": None}}}
    shown = masked(LIST, value, fields=("/next/value",))
    assert (shown["value"], shown["next"]["value"], shown["next"]["next"]["value"]) == (1, 0, 3)


def test_token_of_an_avro_uuid_is_a_uuid():
    schema, config = record(field("id", logical("string", "uuid"))), {"mask_patterns": {"id": "{token}"}}
    ids = [masked(schema, {"id": UUID(int=n)}, fields=("id",), **config)["id"] for n in (1, 2, 1)]
    assert ids[0] == ids[2] and len({*ids, UUID(int=0), UUID(int=1)}) == 4


PCI = {"confluent:tags": ["PCI"]}


@pytest.mark.parametrize(
    ("own", "other"),
    [
        (record(field("card", "string")), record(field("card", "string", **PCI))),
        (record(field("card", "string"), name="new.R"), record(field("card", "string", **PCI), name="old.R")),
        (record(field("card", "string", aliases=["cc"])), record(field("cc", "string", **PCI))),
        (record(field("card", "string")), record(field("cc", "string", aliases=["card"], **PCI))),
        (record(field("card", "string"), name="S", aliases=["R"]), record(field("card", "string", **PCI))),
        (record(field("card", "string")), record(field("card", ["null", {"type": "string", **PCI}]))),
        (record(field("card", "string")), record(field("card", "string"), **PCI)),
    ],
)
def test_avro_mask_uses_the_tags_of_all_schema_versions(own, other):
    assert masked(own, {"card": "x"}, versions=[other], tags=("PCI",)) == {"card": "****"}
    assert masked(own, {"card": "x"}, tags=("PCI",)) == {"card": "x"}


def test_avro_tag_follows_field_renames_whose_aliases_are_gone():
    fields = [
        field("card", "string", **PCI),
        field("cc", "string", aliases=["card"]),
        field("pan", "string", aliases=["cc"]),
        field("pan", "string"),
    ]
    rule = DataRule("cards", ("t",), MaskField(tags=("PCI",)))
    engine = RuleEngine(RulePlan("t", (rule,), subjects={"t-value": (1, 2, 3, 4)}))
    for number, each in enumerate(fields, 1):
        engine.supply(number, number, shape_of(record(each)))
    batch = build_batch([Record(0, 0, None, b"\0\0\0\0\4" + written("string", "secret"))])
    assert b"\0\0\0\0\4\x08****" in engine.read([bytes(batch)]).batches


def test_avro_tag_does_not_reach_a_field_of_the_same_name_in_another_record():
    schema = record(field("name", "string", **PCI), field("shop", record(field("name", "string"), name="S")))
    shown = masked(schema, {"name": "x", "shop": {"name": "y"}}, tags=("PCI",))
    assert shown == {"name": "****", "shop": {"name": "y"}}


def test_avro_masking_rewrites_sized_array_blocks_only_when_something_is_masked():
    schema, payload = record(field("a", array("string"))), b"\x01\x04\x02x" + b"\x02\x02y" + b"\0"
    assert walk(walker(schema, fields=("a",)), payload) == b"\x02\x08****" * 2 + b"\0"
    assert walk(walker(schema, fields=("b",)), payload) is None


def test_avro_masking_passes_unmasked_strings_bytes_and_map_keys_to_the_text_scanner():
    schema = record(
        field("a", "string"),
        field("b", {"type": "map", "values": ["null", "bytes"]}),
        field("c", fixed(3)),
        field("d", "string"),
    )
    hook = word_inspector("pii", "found", "ok")
    value = {"a": "pii", "b": {"pii": b"ok"}, "c": b"pii", "d": "pii"}
    shown = masked(schema, value, hook, fields=("d",))
    assert shown == {"a": "found", "b": {"found": b"ok"}, "c": b"\0\0\0", "d": "****"}
    assert words_seen(hook) == [("/a", "found"), ("/b/*", "found"), ("/b/*", "ok"), ("/c", "found")]


@pytest.mark.parametrize(
    ("schema", "payload"), [("string", b"\2x"), (["null", "long"], b"\2\2"), ("bytes", b"x")]
)
def test_primitive_avro_value_is_valid_but_has_no_field_to_mask(schema, payload):
    assert walk(walker(schema), payload) is None
    with pytest.raises(NotUnderstood, match="a single string or number"):
        walk(walker(schema, fields=("a",)), payload)


@pytest.mark.parametrize(
    ("type", "payload", "problem"),
    [
        ("string", b"\4x", "cut off"),
        ("string", b"\1", "negative"),
        ("string", b"\2\xff", "not UTF-8"),
        ("string", b"\xff" * 9 + b"\1", "too large"),
        ("int", b"\xff\xff\xff\xff\x1f", "too large"),
        ("long", b"\xff" * 9 + b"\2", "too large"),
        ("double", b"\0" * 7, "cut off"),
        ("boolean", b"\2", "neither 0 nor 1"),
        (enum("A"), b"\2", "no such symbol"),
        (["null", "int"], b"\1", "no such branch"),
        ({"type": "map", "values": "null"}, b"\2\2\xff\0", "key of a map"),
        (array("int"), b"\1\4\0\0", "another size"),
        (array("int"), b"\xfe\xff\xff\xff\x0f\0", "cut off"),
        (
            array(record(field("b", "null"), name="S")),
            written("long", EMPTY_ITEMS_MAX) + b"\2\0",
            "items of zero bytes",
        ),
        (["null", "R"], b"\2" * 64 + b"\0", "levels of nesting"),
    ],
)
def test_avro_masker_names_the_field_that_violates_the_schema(type, payload, problem):
    with pytest.raises(NotUnderstood, match=problem) as refusal:
        walk(walker(record(field("a", type))), payload)
    assert refusal.value.field.startswith("/a")


def test_avro_masker_refuses_trailing_bytes_and_keeps_none_for_the_next_value():
    masking = walker(record(field("b", "string"), field("a", "string")), fields=("a",))
    with pytest.raises(NotUnderstood, match="bytes follow"):
        walk(masking, b"\2b\2a\2x")
    assert walk(masking, b"\0\0") == b"\0\x08****"


def test_avro_masking_of_a_deeply_recursive_value_keeps_a_bounded_number_of_field_paths():
    def tree(depth):
        return b"\0\0" + b"\2x" if depth == 0 else (b"\2" + tree(depth - 1)) * 2 + b"\2x"

    masking = walker(
        record(field("l", ["null", "R"]), field("r", ["null", "R"]), field("a", "string")), fields=("a",)
    )
    assert walk(masking, tree(11)) == tree(11).replace(b"\2x", b"\x08****")
    assert len(masking._nodes) < 3000


def test_avro_masking_skips_an_exponentially_nested_zero_byte_type_in_one_step():
    assert walk(walker(chain(60, "a", "b", first="null"), fields=("a",)), written("int", 60)) is None
