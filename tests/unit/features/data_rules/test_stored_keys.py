"""When the rules on write store a key in another form than before."""

from __future__ import annotations

import json
from uuid import UUID

import pytest

from rivven.cluster.metadata.data_rules import RulesRevision
from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import StoredSchema, SubjectVersion
from rivven.features.data_rules.stored_keys import find_last_change_ms, find_possible_fields, key_form
from rivven.rules.rule import DataRule, MaskField
from tests.shipped.registry import record


def rules(**config):
    return (DataRule("m", ("t",), MaskField(**{"when": "write", "fields": ("email",), **config})),)


def registry_with(*key_schemas):
    """The versions are registered at 100 ms, 200 ms, and so on."""
    registry = SubjectIndex()
    for number, text in enumerate(key_schemas, 1):
        registry.apply(StoredSchema("", number, UUID(int=number), str(number), "AVRO", text), number)
        registry.apply(SubjectVersion("t-key", number, number, created_ms=100 * number), number)
    return registry


@pytest.mark.parametrize(
    ("schemas", "change", "is_same"),
    [
        ((), {"fields": ("id",)}, True),
        ((), {"token_domain": "other"}, False),
        ((), {"key": "clear"}, False),
        ((record("id", "email"),), {"fields": ("email", "phone")}, True),
        ((record("id", "email"),), {"tags": ("PII",)}, True),
        ((record("id", "email"),), {"fields": ("email", "/id")}, False),
        ((record("id", "email"),), {"except_": ("email",)}, False),
    ],
)
def test_key_form_changes_only_with_what_decides_a_keys_token(schemas, change, is_same):
    registry = registry_with(*schemas)
    assert (key_form("t", rules(), registry) == key_form("t", rules(**change), registry)) == is_same


@pytest.mark.parametrize(
    ("first", "history", "schemas", "since_ms"),
    [
        (1, [(), rules(key="clear")], (), None),
        (1, [rules(), rules(fields=("id",))], (), 10),
        (1, [(), rules(), ()], (), 30),
        (1, [rules()], (record("email"), record("email", "id")), 100),
        (7, [rules(), rules(fields=("id",))], (), 10),
    ],
)
def test_last_change_of_the_key_form_comes_from_revisions_and_key_schemas(first, history, schemas, since_ms):
    revisions = [RulesRevision(first + at, each, "", 10 * (at + 1)) for at, each in enumerate(history)]
    assert find_last_change_ms("t", revisions, (), registry_with(*schemas)) == since_ms


def test_exception_changes_the_key_form_only_if_a_key_schema_had_the_field_by_then():
    registry = registry_with(record("id"), record("id", "name"))
    for at_ms, since_ms in ((150, 100), (250, 250)):
        revisions = [
            RulesRevision(1, rules(except_=("id",)), "", 10),
            RulesRevision(2, rules(except_=("id", "name")), "", at_ms),
        ]
        assert find_last_change_ms("t", revisions, (), registry) == since_ms


CLOSED = {"type": "object", "properties": {"user_id": {"type": "string"}}, "additionalProperties": False}
FIELDS = ("user_id", "/user_id", "/*", "id", "name", "/user_id/type")


@pytest.mark.parametrize(
    ("kind", "text", "is_closed"),
    [
        ("AVRO", record("user_id"), True),
        ("AVRO", record({"name": "user", "aliases": ["old", "user_id"], "type": "string"}), True),
        ("AVRO", record({"name": "parts", "type": {"type": "map", "values": "string"}}), False),
        ("PROTOBUF", "message Key { string userId = 1; }", True),
        ("PROTOBUF", "message Key { map <string, string> parts = 1; }", False),
        ("PROTOBUF", 'import "google/protobuf/struct.proto"; message Key {}', False),
        ("JSON", json.dumps(CLOSED), True),
        ("JSON", json.dumps(CLOSED | {"additionalProperties": True}), False),
        ("JSON", json.dumps(CLOSED | {"properties": {"user_id": {"type": "object"}}}), False),
        ("JSON", "true", False),
    ],
)
def test_field_is_possible_if_a_schema_declares_it_or_takes_any_name(kind, text, is_closed):
    schema = StoredSchema("", 1, UUID(int=1), "1", kind, text)
    assert find_possible_fields([schema], FIELDS) == set(FIELDS[:3] if is_closed else FIELDS)
