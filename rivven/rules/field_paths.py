"""Lists the fields of a schema or a JSON value, for the review of masks. Only workers import it."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from rivven.rules.field_selection import Spot
from rivven.rules.walker import NESTING_MAX, NotUnderstood, display_name
from rivven.schemas.protobuf.field_table import FieldRow, MessageRow, ProtobufTable
from rivven.schemas.schema import AVRO, JSON, PROTOBUF, SchemaSource
from rivven.schemas.shape import Shape

Path = tuple[str, ...]
"""The names that lead to a field. `*` stands for the items of an array and the entries of a map."""

Leaf = tuple[int, Path, Spot]
"""A field without fields: the position of its root in the schema, its path, and its `Spot`."""

PATHS_MAX: Final = 2_000
"""The most field paths of one schema or value that are searched for the most similar name."""

_STEPS_MAX: Final = 50_000
_FOR_ITEMS: Final = ("items", "prefixItems", "additionalItems", "unevaluatedItems", "contains")
_FOR_ENTRIES: Final = ("patternProperties", "additionalProperties", "unevaluatedProperties")
_FOR_NO_VALUE: Final = ("properties", "definitions", "$defs", "propertyNames", "not")


class _Edge(NamedTuple):
    kind: str
    """How one type contains another: as a `field`, an array's `item` or a map's `entry`. `same` leads to an
    alternative type of the same value.
    """
    node: Any
    names: tuple[str, ...] = ()
    identities: tuple[str, ...] = ()


class SchemaGraph:
    """The types of a schema in any format, and how they contain each other."""

    def __init__(self, shape: Shape) -> None:
        self._roots, self._edges = {AVRO: _avro_graph, PROTOBUF: _protobuf_graph, JSON: _json_graph}[
            shape.type
        ](shape)

    def visit(self, root: Spot) -> list[Path]:
        """Runs the masks' field selection over every field of the schema, as masking a record would, and
        returns the field paths. Raises NotUnderstood.
        """
        waiting = deque[tuple[Any, Spot, Path]]((node, root, ()) for node in self._roots)
        seen: set[tuple[Any, Spot]] = set()
        paths: list[Path] = []
        while waiting:
            node, spot, path = waiting.popleft()
            if (node, spot) in seen or len(path) > NESTING_MAX:
                continue
            seen.add((node, spot))
            for kind, inner, names, identities in self._edges(node):
                if kind == "field":
                    waiting.append((inner, spot.field(names, identities), (*path, names[0])))
                    paths += [(*path, names[0])] if len(paths) < PATHS_MAX else []
                elif kind == "entry":  # A map may have any key to which a path leads.
                    keys = (b"", *spot.pointed)
                    waiting += ((inner, spot.member(key, 0, len(key)), (*path, "*")) for key in keys)
                else:
                    waiting.append(
                        (inner, spot.item(), (*path, "*")) if kind == "item" else (inner, spot, path)
                    )
        return paths

    def masked(self, root: Spot) -> list[Path]:
        """Returns the paths of masked fields that have no fields of their own. Raises NotUnderstood."""
        leaves, _ = self._find_leaves(root)
        return [path for _, path, spot in leaves if path and spot.mask is not None][:PATHS_MAX]

    def all_leaves(self, root: Spot) -> list[Leaf]:
        """Returns every field that has no fields of its own. Raises NotUnderstood, also for too many."""
        leaves, is_complete = self._find_leaves(root)
        if not is_complete:
            raise NotUnderstood(f"a schema has more than {_STEPS_MAX} paths to its fields")
        return leaves

    def _find_leaves(self, root: Spot) -> tuple[list[Leaf], bool]:
        """Unlike `visit`, this follows a type on each path to it. It follows a recursive type once."""
        waiting = deque[tuple[int, Any, Spot, Path, tuple[Any, ...]]](
            (start, node, root, (), ()) for start, node in enumerate(self._roots)
        )
        leaves: list[Leaf] = []
        steps, containers = 0, set[tuple[int, Path]]()
        while waiting and steps < _STEPS_MAX:
            start, node, spot, path, within = waiting.popleft()
            edges = [] if (node, spot) in within or len(path) > NESTING_MAX else list(self._edges(node))
            if not edges:
                leaves.append((start, path, spot))
            if path:
                containers.add((start, path[:-1]))
            steps, within = steps + len(edges), (*within, (node, spot))
            for kind, inner, names, identities in edges:
                if kind == "field":
                    waiting.append((start, inner, spot.field(names, identities), (*path, names[0]), within))
                elif kind == "entry":
                    for key in sorted({b"*", *spot.pointed}):
                        member = spot.member(key, 0, len(key))
                        waiting.append((start, inner, member, (*path, key.decode()), within))
                elif kind == "item":
                    waiting.append((start, inner, spot.item(), (*path, "*"), within))
                else:
                    waiting.append((start, inner, spot, path, within))
        # The null beside a record is no leaf.
        return [leaf for leaf in leaves if leaf[:2] not in containers], not waiting


_Graph = tuple[list[Any], Callable[[Any], Iterator[_Edge]]]


def _avro_graph(shape: Shape) -> _Graph:
    kinds = {"record": "field", "array": "item", "map": "entry", "union": "same"}

    def edges(index: int) -> Iterator[_Edge]:
        kind, _, _, children = shape.table[index]
        return (_Edge(kinds[kind], *child) for child in children if kind in kinds)

    return [0], edges


def _protobuf_graph(shape: Shape) -> _Graph:
    """Returns the type graph of a Protobuf schema. A node is a message's row in the table, or a repeated
    field.
    """
    table = ProtobufTable(*shape.table)

    def edges(node: int | FieldRow) -> Iterator[_Edge]:
        if isinstance(node, FieldRow) and node.type == "map":
            yield _Edge("entry", FieldRow(*table.messages[node.message][1][-1]).message)
        elif isinstance(node, FieldRow):
            yield _Edge("item", node.message)
        elif node >= 0:
            message = MessageRow(*table.messages[node])
            for row in (FieldRow(*each) for each in message.fields):
                inner = row if row.label == "repeated" else row.message
                yield _Edge("same" if message.transparent else "field", inner, row.names, row.identities)

    return [row for _, row in table.roots], edges


def _json_graph(shape: Shape) -> _Graph:
    """Returns the type graph of a JSON Schema. A node is the Python `id` of a subschema."""
    from rivven.schemas.json.documents import SchemaDocuments, subschemas  # It needs the extra `registry`.

    documents = SchemaDocuments(SchemaSource(JSON, *shape.table))
    schemas: dict[int, Any] = {}

    def node_of(schema: object) -> int:
        schemas[id(schema)] = schema
        return id(schema)

    def edges(node: int) -> Iterator[_Edge]:
        if not isinstance(schema := schemas[node], dict):
            return
        yield from (_Edge("same", node_of(each)) for each in documents.targets(schema))
        if isinstance(properties := schema.get("properties"), dict):
            yield from (_Edge("field", node_of(each), (name,)) for name, each in properties.items())
        for keyword, each in subschemas(schema):
            if keyword not in _FOR_NO_VALUE:
                kind = "item" if keyword in _FOR_ITEMS else "entry" if keyword in _FOR_ENTRIES else "same"
                yield _Edge(kind, node_of(each))

    return [node_of(documents.root)], edges


def paths_in_json(payload: bytes) -> set[Path]:
    """Returns the field paths of a JSON value, including those of JSON nested in strings. A name that looks
    like data becomes `*`.
    """
    paths: set[Path] = set()
    waiting = deque[tuple[Path, Any]]([((), payload.decode(errors="replace").lstrip())])
    while waiting and len(paths) < PATHS_MAX:
        path, value = waiting.popleft()
        if isinstance(value, str) and value.startswith(("{", "[")):
            with suppress(ValueError, RecursionError):
                value = json.loads(value)
        if isinstance(value, list) and len(path) < NESTING_MAX:
            waiting += (((*path, "*"), item) for item in value)
        elif isinstance(value, dict) and len(path) < NESTING_MAX:
            for name, member in value.items():
                below = (*path, display_name(name.encode(errors="replace")))
                paths.add(below)
                waiting.append((below, member))
    return paths
