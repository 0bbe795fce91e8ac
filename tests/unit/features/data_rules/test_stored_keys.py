"""When the rules on write store a key in another form than before."""

from __future__ import annotations

from uuid import UUID

import pytest

from rivven.cluster.metadata.data_rules import RulesRevision
from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import StoredSchema, SubjectVersion
from rivven.features.data_rules.stored_keys import find_last_change_ms, key_form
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
