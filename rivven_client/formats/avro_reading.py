"""Makes fastavro read whatever the registry and Java accept.

fastavro refuses some schemas that registries hold, and raises for a value that its logical type cannot
express. Either would cost a reader the whole record. So it parses only the bare types, gets their other
members afterwards, and converts values through a logical type of Rivven's.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from decimal import MAX_PREC
from io import BytesIO
from typing import Any

from rivven_client.formats.avro_resolution import NAMED, PRIMITIVES, nodes, valid_defaults, with_parts
from rivven_shared.varints import uvarint

_LOGICAL_TYPE = "rivven"
_BARE_TYPES: dict[str, dict[str, Any]] = {"enum": {"symbols": ["A"]}, "fixed": {"size": 1}}
_STRUCTURE = ("type", "name", "items", "values", "fields")
_HINTS = {"__fastavro_parsed", "__named_schemas"}
"""What fastavro adds to a schema. A program may have registered one with them."""


def lacks_length(root: Any) -> bool:
    """Whether a schema has the type `bytes`, as a decimal has. Confluent's serializers omit its length."""
    return bool(root == "bytes" or (isinstance(root, dict) and root.get("type") == "bytes"))


def payload_reader(
    avro: Any, writer: Any, reader: Any = None, unfit: Callable[[Any], Any] = lambda plain: plain
) -> Callable[[bytes], Any]:
    """Returns the function that reads a writer's payloads, as they were written or by a reader's schema.

    `avro` is fastavro, and the schemas are whole. A value that its logical type cannot express, such as a
    date beyond the year 9999, is passed through `unfit`.
    """
    is_bare, writer = lacks_length(writer), without_flaws(writer)
    if reader is not None:
        reader = _parse(avro, _wrapped(without_flaws(reader)), unfit)
        for field, default in valid_defaults(reader):
            field["default"] = default
    is_wrapped = reader is not None or not (isinstance(writer, dict) and "fields" in writer)
    read, writer = avro.schemaless_reader, _parse(avro, _wrapped(writer) if is_wrapped else writer, unfit)

    def load(payload: bytes) -> Any:
        if is_bare:
            payload = uvarint(2 * len(payload)) + payload
        stream = BytesIO(payload)
        value = read(stream, writer, reader)
        if stream.tell() != len(payload):
            raise ValueError("extra bytes follow the end of the Avro value")
        return value["value"] if is_wrapped else value

    return load


def without_flaws(whole: Any) -> Any:
    """Returns a copy of a schema without wrongly declared decimals and defaults, which Java ignores.

    Each name gets a namespace, since fastavro cannot refer from within one to a type that has none.
    """
    whole = _copy(whole)
    valid = {id(field) for field, _ in valid_defaults(whole)}
    for node in nodes(whole):
        for field in node.get("fields", ()):
            if id(field) not in valid:
                field.pop("default", None)
        if is_wrong_decimal(node):
            del node["logicalType"]
    return whole


def is_wrong_decimal(node: dict[str, Any]) -> bool:
    """Whether a type is a decimal without a valid precision and scale. Its values are read as bytes."""
    digits, scale = node.get("precision"), node.get("scale", 0)
    is_valid = type(digits) is type(scale) is int and digits > 0 and 0 <= scale <= digits
    return node.get("logicalType") == "decimal" and not is_valid


def _copy(node: Any) -> Any:
    if isinstance(node, str):
        return node if node in PRIMITIVES else _in_a_namespace(node)
    node = with_parts(node, _copy)
    if isinstance(node, dict) and node["type"] in NAMED:
        node["name"] = _in_a_namespace(node["name"])
        node["aliases"] = [_in_a_namespace(each) if "." in each else each for each in node.get("aliases", ())]
    return node


def _in_a_namespace(name: str) -> str:
    return name if "." in name[1:] else f"_.{name.removeprefix('.')}"


def _wrapped(whole: Any) -> dict[str, Any]:
    """Returns a schema as the field `value` of a record, which changes no byte.

    fastavro would parse any other kind of schema again for each value, and then refuse it. It also keeps a
    copy of the outermost record, which would lack the aliases that resolving needs.
    """
    return {"type": "record", "name": "Rivven__Root", "fields": [{"name": "value", "type": whole}]}


def _parse(avro: Any, root: dict[str, Any], unfit: Callable[[Any], Any]) -> Any:
    parsed = avro.parse_schema(_bare(root))
    for node in nodes(parsed):
        for each in (node, *node.get("fields", ())):
            each.update(each.pop("withheld"))
        _wrap_logical_type(node, avro.read.LOGICAL_READERS, unfit)
    return parsed


def _bare(node: Any) -> Any:
    if isinstance(node := with_parts(node, _bare), dict):
        node = _withhold(node) | _BARE_TYPES.get(node["type"], {})
        if "fields" in node:
            node["fields"] = list(map(_withhold, node["fields"]))
    return node


def _withhold(node: dict[str, Any]) -> dict[str, Any]:
    structure = {member: node[member] for member in _STRUCTURE if member in node}
    return structure | {
        "withheld": {member: node[member] for member in node.keys() - structure.keys() - _HINTS}
    }


def _wrap_logical_type(node: dict[str, Any], readers: dict[str, Any], unfit: Callable[[Any], Any]) -> None:
    """Makes fastavro pass the values and defaults of a known logical type through `_convert`."""
    logical = node.get("logicalType")
    if (read := readers.get(f"{node['type']}-{logical}")) is None or "fields" in node:
        return
    # fastavro would round a decimal that has more digits than its schema declares.
    declared = node | ({"precision": MAX_PREC} if logical == "decimal" else {})
    is_time_of_day = logical in ("time-millis", "time-micros")
    node.update(logicalType=_LOGICAL_TYPE, conversion=(read, declared, is_time_of_day, unfit))
    readers[f"{node['type']}-{_LOGICAL_TYPE}"] = _convert


def _convert(plain: Any, node: dict[str, Any], _reader: Any) -> Any:
    """fastavro calls this for each value of a logical type, so it calls no further Python code."""
    read, declared, is_time_of_day, unfit = node["conversion"]
    try:
        return unfit(plain) if is_time_of_day and plain < 0 else read(plain, declared, None)
    except ValueError, OverflowError, struct.error:
        return unfit(plain)
