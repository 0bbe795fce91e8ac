"""Every key of the configuration is classified as equal on all nodes, or as each node's own."""

from pathlib import Path
from typing import Any, get_args

from pydantic import BaseModel

from rivven.config import node_consistency
from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.models import Config
from rivven.config.node_consistency import Sameness, consistency_rule_of, table_keys
from rivven.config.secrets import SecretReference


def types_in(annotation):
    yield annotation
    for inner in get_args(annotation):
        yield from types_in(inner)


def keys_of(model, prefix=""):
    """Yields each key that is no section, with the types that it may hold."""
    for attribute, field in model.model_fields.items():
        key, types = prefix + (field.alias or attribute), list(types_in(field.annotation))
        if field.exclude:
            continue
        if key == "broker":
            yield from ((f"broker.{name}", []) for name, each in BROKER_SETTINGS.items() if not each.file_key)
        elif inner := [each for each in types if isinstance(each, type) and issubclass(each, BaseModel)]:
            yield from keys_of(inner[0], "listeners.*." if key == "listeners" else f"{key}.")
        else:
            yield key, types


KEYS = dict(keys_of(Config))


def test_every_key_is_classified():
    assert [key for key in KEYS if consistency_rule_of(key) is None] == [], (
        "add them to rivven/config/node_consistency.py"
    )


def test_every_entry_names_a_key_and_no_key_has_two():
    tables = node_consistency.EQUAL, node_consistency.CONTENT, node_consistency.OWN
    listed = [entry for table in tables for entry in table_keys(table)]
    covering = {key: [entry for entry in listed if f"{key}.".startswith(f"{entry}.")] for key in KEYS}
    assert {key: found for key, found in covering.items() if found[1:]} == {}
    assert set(listed) - {entry for found in covering.values() for entry in found} == set()


def test_no_secret_and_no_path_is_compared():
    for key, types in KEYS.items():
        if SecretReference in types or Any in types or key.endswith((".options", "key_path", "token_path")):
            assert consistency_rule_of(key) is Sameness.OWN, key
        elif Path in types:
            assert consistency_rule_of(key) in (Sameness.OWN, Sameness.CONTENT), key
        else:
            assert consistency_rule_of(key) is not Sameness.CONTENT, key
