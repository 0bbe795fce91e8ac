"""Derives the Arrow type of a topic's values from their JSON Schema.

Types that the schema leaves open are inferred from the records.
"""

from __future__ import annotations

import json
from functools import reduce
from typing import Any
from urllib.parse import unquote

import pyarrow as pa

from rivven_client.tables.columns import DEPTH_MAX, JSON, TEXT, TIME, UNKNOWN, Type, merge_types, struct

_TYPES = {"string": TEXT, "integer": pa.int64(), "number": pa.float64(), "boolean": pa.bool_()}
_FORMATS = {"date-time": TIME, "date": pa.date32()}


def declared_type(text: str, references: list[tuple[str, str]]) -> Type:
    documents = {name: json.loads(other) for name, other in [*references, ("", text)]}
    followed: dict[tuple[str, str], Type] = {}

    def follow(reference: str, document: str, depth: int) -> Type:
        name, _, pointer = reference.partition("#")
        target = name or document, pointer
        if target not in followed:
            followed[target] = JSON  # for a schema that contains itself
            node = documents.get(target[0]) if pointer[:1] in ("", "/") else None
            for step in unquote(pointer).split("/")[1:]:
                node = node.get(step.replace("~1", "/").replace("~0", "~")) if type(node) is dict else None
            followed[target] = walk(node, target[0], depth)
        return followed[target]

    def walk(node: Any, document: str, depth: int) -> Type:
        if not isinstance(node, dict) or depth > DEPTH_MAX:
            return UNKNOWN
        names = node["type"] if isinstance(node.get("type"), list) else [node.get("type", "")]
        types = _TYPES | {"string": _FORMATS.get(node.get("format", ""), TEXT)}
        found = [types.get(name, UNKNOWN) for name in names]
        if "$ref" in node:
            found.append(follow(node["$ref"], document, depth))
        if "array" in names:
            found.append(pa.list_(walk(node.get("items"), document, depth + 1)))
        if "properties" in node:
            found.append(
                struct((n, walk(each, document, depth + 1)) for n, each in node["properties"].items())
            )
        for keyword in ("allOf", "anyOf", "oneOf"):
            found += [walk(branch, document, depth) for branch in node.get(keyword, ())]
        return reduce(merge_types, found, UNKNOWN)

    return follow("", "", 0)
