"""Writes the values of plain pydantic models without reading each of them back, which triples the work.

A *plain* model has only simple types, and nothing that makes writing and reading differ: no validator,
serializer, constraint or union. Whatever this module does not know makes a model not plain.

A valid value of such a model reads back, except for a float that is not finite, which is written as `null`.
An assignment can make a value invalid. pydantic then warns, except of None, which is `null` too. So a value
is left to `model_checks` if it causes a warning, or has a `null` where none is expected.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

Node = Mapping[str, Any]

_ANYWHERE: Final = {"type", "metadata", "ref"}
_MEMBERS: Final[dict[str, set[str]]] = {
    **{name: set() for name in ("str", "int", "bool", "float", "date", "uuid")},
    "datetime": {"microseconds_precision"},
    "enum": {"cls", "members", "sub_type"},
    "list": {"items_schema"},
    "nullable": {"schema"},
    "default": {"schema", "default", "default_factory", "default_factory_takes_data"},
    "model": {"schema", "cls", "config", "custom_init", "root_model", "frozen"},
    "model-fields": {"fields", "model_name", "computed_fields"},
    "model-field": {"schema", "serialization_alias", "validation_alias", "frozen"},
    "definitions": {"schema", "definitions"},
    "definition-ref": {"schema_ref"},
}
"""The members that a node of a plain model's core schema may have, by its type."""
_HARMLESS_CONFIG: Final = {"title", "validate_by_name", "validate_by_alias", "serialize_by_alias"}


class PlainWriter:
    """Writes the values of one model, as far as that needs no further check."""

    def __init__(self, model: Any) -> None:
        self._model = model
        self._unexpected_null: re.Pattern[bytes] | None = None
        """None if the model is not plain."""
        schema = model.__pydantic_core_schema__
        if not isinstance(schema, dict) or _has_own_methods(model):  # It is no dict while it is incomplete.
            return
        nodes = list(_walk_nodes(schema))
        if all(map(_is_plain, nodes)):
            expected = (re.escape(f"{json.dumps(name)}:null") for name in _nullable_names(nodes))
            self._unexpected_null = re.compile(
                ("null" + "".join(f"(?<!{each})" for each in expected)).encode()
            )

    def write(self, value: Any) -> bytes | None:
        """Returns a value's JSON, or None if it must be written and read back in the ordinary way."""
        if self._unexpected_null is None or type(value) is not self._model:
            return None
        try:
            payload: bytes = self._model.__pydantic_serializer__.to_json(
                value, by_alias=True, warnings="error"
            )
        except ValueError:
            return None
        return None if self._unexpected_null.search(payload) else payload


def _has_own_methods(model: Any) -> bool:
    methods = model.model_dump_json, model.model_validate_json
    return any(method.__module__ != "pydantic.main" for method in methods)


def _walk_nodes(node: Node) -> Iterator[Node]:
    yield node
    if node["type"] not in _MEMBERS:
        return
    inner = [node[member] for member in ("schema", "items_schema") if member in node]
    for each in (*inner, *node.get("fields", {}).values(), *node.get("definitions", ())):
        yield from _walk_nodes(each)


def _is_plain(node: Node) -> bool:
    kind = node["type"]
    if kind not in _MEMBERS or not node.keys() <= _MEMBERS[kind] | _ANYWHERE:
        return False
    if kind == "model":
        is_special = node.get("custom_init") or node.get("root_model")
        return not is_special and node.get("config", {}).keys() <= _HARMLESS_CONFIG
    if kind == "model-fields":
        return not node.get("computed_fields") and len(dict(_written_fields(node))) == len(node["fields"])
    if kind == "model-field":
        return bool(node.get("serialization_alias") == node.get("validation_alias"))
    if kind == "definitions":
        return all(each["type"] in ("model", "enum") for each in node["definitions"])
    if kind == "enum":
        return node.get("sub_type") in ("str", "int")
    return True


def _written_fields(node: Node) -> Iterator[tuple[str, Node]]:
    """Yields the name in JSON and the type of each field of a node, if it has fields."""
    for name, field in node.get("fields", {}).items():
        schema = field["schema"]
        yield (
            field.get("serialization_alias", name),
            schema["schema"] if schema["type"] == "default" else schema,
        )


def _nullable_names(nodes: list[Node]) -> list[str]:
    """Returns the names under which a `null` is a valid None in each of the models."""
    nullable, others = set[str](), set[str]()
    for node in nodes:
        for name, schema in _written_fields(node):
            if schema["type"] == "nullable" and schema["schema"]["type"] != "float":
                nullable.add(name)
            else:
                others.add(name)
    return sorted(nullable - others)
