"""The types and decoders of the Avro schemas of one topic."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import reduce
from typing import Any

import pyarrow as pa

from rivven_client.avro_format import Avro, whole_schema
from rivven_client.failures import WrongArgument
from rivven_client.formats.avro_resolution import named_types
from rivven_client.tables.columns import (
    DEPTH_MAX,
    JSON,
    TEXT,
    TIME,
    UNKNOWN,
    Type,
    decimal,
    merge_types,
    struct,
)

_TYPES = {
    "null": UNKNOWN,
    "boolean": pa.bool_(),
    "int": pa.int32(),
    "long": pa.int64(),
    "float": pa.float32(),
    "double": pa.float64(),
    "bytes": pa.binary(),
    "fixed": pa.binary(),
    "string": TEXT,
    "enum": TEXT,
}
_LOGICAL = {
    "int date": pa.date32(),
    "int time-millis": pa.time64("us"),
    "long time-micros": pa.time64("us"),
    "long timestamp-millis": TIME,
    "long timestamp-micros": TIME,
    "long timestamp-nanos": pa.timestamp("ns"),
    "long local-timestamp-millis": pa.timestamp("us"),
    "long local-timestamp-micros": pa.timestamp("us"),
    "long local-timestamp-nanos": pa.timestamp("ns"),
}


class AvroVersions:
    """Gives each Avro schema of a topic its Arrow type and decoder.

    Add schemas from newest to oldest, so that older ones get the field names and defaults of newer ones.
    """

    def __init__(self) -> None:
        self._names: dict[tuple[str, str], str] = {}
        self._defaults: dict[str, dict[str, Any]] = {}

    def add(self, text: str, references: list[tuple[str, str]]) -> tuple[Type, Callable[[bytes], Any]]:
        root = whole_schema(json.loads(text), [json.loads(other) for _, other in references])
        named = {node["name"]: node for node in named_types(root)}
        for record in named.values():
            self._rename(record)
        kind, load = _type(root, named, ()), Avro().reader(json.dumps(root), list)
        if not isinstance(root, dict) or "fields" not in root:
            return kind, load
        newer = self._defaults.get(root["name"], {})
        self._defaults[root["name"]] = dict(_defaults(root)) | newer
        return kind, (lambda payload: newer | load(payload)) if newer else load

    def _rename(self, record: dict[str, Any]) -> None:
        taken = {field["name"] for field in record.get("fields", ())}
        for field in record.get("fields", ()):
            if (name := self._names.get((record["name"], field["name"]), field["name"])) not in taken:
                field["name"] = name
                taken.add(name)
            for alias in field.get("aliases", ()):
                self._names.setdefault((record["name"], alias), field["name"])


def _defaults(record: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yields the name and default value of each field of an Avro record that has one.

    Each default is encoded and decoded again, which applies its logical type.
    """
    for field in record["fields"]:
        if field.get("default") is not None:
            alone = whole_schema({"type": "record", "name": "rivven.Default", "fields": [field]}, [record])
            with suppress(WrongArgument):  # fastavro cannot write a default of bytes.
                yield from Avro().reader(json.dumps(alone), list)(Avro(alone).encode({})).items()


def _type(node: Any, named: dict[str, Any], within: tuple[str, ...]) -> Type:
    """Returns the Arrow type of an Avro schema node.

    `named` has each named type's definition, which is replaced by its Arrow type once that is known.
    """
    if isinstance(node, list):
        return reduce(merge_types, (_type(branch, named, within) for branch in node), UNKNOWN)
    if isinstance(node, str):
        return _TYPES[node] if node in _TYPES else _type(named[node], named, within)
    if not isinstance(node, dict):
        return node
    base, logical = node["type"], f"{node['type']} {node.get('logicalType')}"
    if logical in ("bytes decimal", "fixed decimal"):
        return decimal(node["precision"], node.get("scale", 0))
    if base == "array":
        return pa.list_(_type(node["items"], named, within))
    if base == "map":
        return pa.map_(TEXT, _type(node["values"], named, within))
    if base not in ("record", "error"):
        return _LOGICAL[logical] if logical in _LOGICAL else _type(base, named, within)
    if (name := node["name"]) in within or len(within) > DEPTH_MAX:
        return JSON
    named[name] = struct((f["name"], _type(f["type"], named, (*within, name))) for f in node["fields"])
    return named[name]
