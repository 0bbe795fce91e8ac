"""A deeply nested record is refused, and does not crash the validator of a recursive JSON Schema."""

import pytest

from rivven_client import JsonSchema

NESTED_LISTS = {"type": "array", "items": {"$ref": "#"}}


def load(payload):
    return JsonSchema(NESTED_LISTS).reader("", list)(payload)


def test_deeply_nested_record_is_refused_under_a_recursive_json_schema():
    with pytest.raises((ValueError, RecursionError)):  # Before Python 3.14, the parser gives up first.
        load(b"[" * 30_000 + b"]" * 30_000)


def test_record_with_many_shallow_lists_is_read():
    assert load(b"[" + b"[[]]," * 5_000 + b"[]]") == [[[]]] * 5_000 + [[]]
