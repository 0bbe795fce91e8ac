"""Corrects how fastavro resolves a writer's schema into a reader's.

- In a union it takes the first branch with the writer's short name, although another has its full name.
- It returns a field's default without the logical type, so that a date is a number.
- It fails where the writer defines a type that the reader's union only names, or the other way round.

All are corrected in the schemas, once for each writer's schema, so that no record pays for it. The schemas
must be whole: without references to others, and with full names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from typing import Any

NAMED = ("record", "error", "enum", "fixed")

_SAME_NAME, _ALIAS, SAME_SHORT_NAME, NO_MATCH = range(4)
_DEFAULTS: dict[str, type | tuple[type, ...]] = {
    "null": type(None),
    "boolean": bool,
    "int": int,
    "long": int,
    "float": (int, float),
    "double": (int, float),
    "array": list,
    "map": dict,
    "record": dict,
    "error": dict,
}
"""What a default of each type is in JSON. All other types have strings."""


def named_types(schema: Any) -> Iterator[dict[str, Any]]:
    """Yields the definitions of the records, enums and fixed types in an Avro schema."""
    for node in _nodes(schema):
        if isinstance(node, dict) and "name" in node and node["type"] in NAMED:
            yield node


def parse_for_resolution(avro: Any, writer: Any, reader: Any) -> tuple[Any, Any]:
    """Returns both schemas as the module `avro`, which is fastavro, needs them to resolve records.

    Each is wrapped in a record with the one field `value`, which changes no byte. fastavro parses any other
    kind of schema again for each value, and would then refuse the converted defaults.
    """
    writer, reader = deepcopy(writer), deepcopy(reader)
    writer = _rename_types(writer, _add_aliases(writer, reader))
    writer, reader = (
        avro.parse_schema(
            {"type": "record", "name": "Rivven__Root", "fields": [{"name": "value", "type": each}]}
        )
        for each in (writer, reader)
    )
    named = {node["name"]: node for node in named_types(reader)}
    for record in named.values():
        for field in record.get("fields", ()):
            if "default" in field:
                field["default"] = _convert_default(field["default"], field["type"], named, avro)
    _refer_by_name(writer)
    _refer_by_name(reader)
    return writer, reader


def _refer_by_name(parsed: dict[str, Any]) -> None:
    """Replaces each definition within a parsed schema by its name, under which fastavro has kept it."""

    def refer(node: Any) -> Any:
        return node["name"] if isinstance(node, dict) and node["type"] in NAMED else node

    _replace_parts(parsed, refer)


def _nodes(node: Any) -> Iterator[Any]:
    """Yields a schema, and all unions and definitions in it."""
    if isinstance(node, list):
        inner = node
    elif isinstance(node, dict):
        fields = [field["type"] for field in node.get("fields", ())]
        inner = [node["type"], node.get("items"), node.get("values"), *fields]
    else:
        return
    yield node
    for each in inner:
        yield from _nodes(each)


def _add_aliases(writer: Any, reader: Any) -> dict[str, str]:
    """Finds the writer's types that a wrong branch of a reader's union would take, and returns new names.

    No type of the reader has such a name. Those that should read the type get it as an alias.
    """
    named = {node["name"]: node for node in named_types(reader)}
    unions = [_named_branches(node, named) for node in _nodes(reader) if isinstance(node, list)]
    renamed: dict[str, str] = {}
    for written in named_types(writer):
        ranks = {name: rank_match(written, node) for name, node in named.items()}
        matching = {name for name, rank in ranks.items() if rank != NO_MATCH}
        wrong: set[str] = set()
        for union in unions:
            rivals = matching.intersection(union)
            best = min((ranks[name] for name in rivals), default=NO_MATCH)
            wrong.update(name for name in rivals if ranks[name] > best)
        if wrong:
            new_name = renamed[written["name"]] = f"{written['name']}__{len(renamed)}"
            for name in matching - wrong:
                named[name]["aliases"] = [*named[name].get("aliases", ()), new_name]
    return renamed


def _named_branches(union: list[Any], named: dict[str, Any]) -> list[str]:
    names = (branch.get("name") if isinstance(branch, dict) else branch for branch in union)
    return [name for name in names if isinstance(name, str) and name in named]


def rank_match(written: dict[str, Any], wanted: dict[str, Any]) -> int:
    """Returns how well a reader's named type matches a writer's. Lower is better."""
    name, aliases = written["name"], wanted.get("aliases", ())
    short_name = name.rpartition(".")[2]
    if name == wanted["name"]:
        return _SAME_NAME
    if name in aliases or (short_name in aliases and _namespace(name) == _namespace(wanted["name"])):
        return _ALIAS
    if short_name in (wanted["name"].rpartition(".")[2], *aliases):
        return SAME_SHORT_NAME
    return NO_MATCH


def _namespace(name: str) -> str:
    return name.rpartition(".")[0]


def _rename_types(schema: Any, names: dict[str, str]) -> Any:
    """Renames types in place, in their definitions and wherever they are used, and returns the schema."""

    def rename(node: Any) -> Any:
        return names.get(node, node) if isinstance(node, str) else node

    for node in list(named_types(schema)):
        node["name"] = rename(node["name"])
    _replace_parts(schema, rename)
    return schema


def _replace_parts(schema: Any, other: Callable[[Any], Any]) -> None:
    """Replaces, in place, the type of each branch, item, value and field in a schema by `other` of it."""
    for node in list(_nodes(schema)):
        if isinstance(node, list):
            node[:] = map(other, node)
            continue
        node.update({member: other(node[member]) for member in ("items", "values") if member in node})
        for field in node.get("fields", ()):
            field["type"] = other(field["type"])


def _convert_default(default: Any, node: Any, named: dict[str, Any], avro: Any) -> Any:
    """Returns a default as the value that a record with that content would have."""
    branches = [
        named.get(branch, {"type": branch}) if isinstance(branch, str) else branch
        for branch in (node if isinstance(node, list) else [node])
    ]
    fitting = [branch for branch in branches if isinstance(default, _DEFAULTS.get(branch["type"], str))]
    if not fitting:
        return default
    node, kind = fitting[0], fitting[0]["type"]
    if kind == "array":
        return [_convert_default(item, node["items"], named, avro) for item in default]
    if kind == "map":
        return {key: _convert_default(item, node["values"], named, avro) for key, item in default.items()}
    if kind in ("record", "error"):
        types = {field["name"]: field["type"] for field in node["fields"]}
        return {key: _convert_default(item, types.get(key, []), named, avro) for key, item in default.items()}
    read_logical = avro.read.LOGICAL_READERS.get(f"{kind}-{node.get('logicalType')}")
    with suppress(Exception):  # A default that its logical type refuses stays as it is, like "" for a UUID.
        value = default.encode("latin-1") if kind in ("bytes", "fixed") else default
        return value if read_logical is None else read_logical(value, node, None)
    return default
