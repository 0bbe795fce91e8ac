"""Builds the reader's schema with which fastavro resolves the older records of one Avro type.

The reader is the newest schema. A consumer may lose or refuse what that schema cannot read, but a query
must not. So each older schema widens the reader:

| the older schema has                    | the reader gets                                    |
|-----------------------------------------|----------------------------------------------------|
| a field that was dropped                | that field                                         |
| another type in a field                 | that type as the last branch of a union            |
| a symbol that was dropped from an enum  | that symbol, unless the enum has a default         |
| aliases, or a default that was dropped  | those, for the schemas that are older still        |
| no value for a field without a default  | null as the default                                |

Each addition comes last, so it decides only what the newest schema leaves open.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import fastavro

from rivven_client.avro_format import whole_schema
from rivven_client.formats.avro_reading import payload_reader
from rivven_client.formats.avro_resolution import NAMED, NO_MATCH, PRIMITIVES, rank_match
from rivven_shared.varints import uvarint

Definition = dict[str, Any]

_CONTENTS = {"array": "items", "map": "values"}
_FORM = ("type", "size", "logicalType", "precision", "scale")
"""The members in which two named types must agree for one to read the other."""


class FlatSchema(NamedTuple):
    """An Avro schema that mentions named types only by name, so that each can be changed in one place."""

    root: Any
    named: dict[str, Definition]

    def whole(self) -> Any:
        return whole_schema(self.root, self.named.values())

    def outermost(self) -> Iterator[Definition]:
        """Yields the named types that a whole value, or an item of it, may have."""
        nodes = [self.root]
        for node in nodes:  # It grows.
            if isinstance(node, list):
                nodes += node
            elif isinstance(node, dict):
                nodes += [node[member] for member in _CONTENTS.values() if member in node]
            elif node in self.named:
                yield self.named[node]


def flatten(whole: Any) -> FlatSchema:
    """Takes a schema in which each name has a namespace, so that any type can refer to any other."""
    named: dict[str, Definition] = {}

    def walk(node: Any) -> Any:
        if isinstance(node, list):
            return list(map(walk, node))
        if isinstance(node, str):
            return node
        kind = node["type"]
        if kind in NAMED:
            name = node["name"]
            named[name] = dict(node)
            if "fields" in node:
                named[name]["fields"] = [field | {"type": walk(field["type"])} for field in node["fields"]]
            return name
        if member := _contents_of(node):
            return {"type": kind, member: walk(node[member])}
        return node if kind in PRIMITIVES and "logicalType" in node else walk(kind)

    return FlatSchema(walk(whole), named)


class Reader:
    """The reader's schema of one type. Widen it with each schema of that type, from newest to oldest.

    Its fields have the member `dropped`, which says whether the newest version of their record lacks them.
    """

    def __init__(self) -> None:
        self._root: Any = []
        self._named: dict[str, Definition] = {}
        self._written: dict[str, Definition] = {}
        self._widened: set[tuple[str, str]] = set()
        """The pairs of the reader's and the writer's types that are done. A type may contain itself."""

    def outermost(self) -> Iterator[Definition]:
        return FlatSchema(self._root, self._named).outermost()

    def widen(self, writer: FlatSchema) -> FlatSchema:
        """Returns a schema that reads every record of `writer`. It is valid until the next call."""
        self._written, self._widened = writer.named, set()
        self._root = self._widen(self._root, writer.root)
        named = {name: _with_defaults(each) for name, each in self._named.items()}
        return FlatSchema(self._root, named)

    def _widen(self, wanted: Any, written: Any) -> Any:
        branches = list(_branches(wanted))
        known = list(branches)  # One branch of the writer's union must not read another.
        for branch in _branches(written):
            if isinstance(branch, str) and branch in self._written:
                branch = self._widen_named(known, self._written[branch])
            elif member := _contents_of(branch):
                same = [each for each in branches if _contents_of(each) == member]
                if same:
                    same[0][member] = self._widen(same[0][member], branch[member])
                    continue
                branch = branch | {member: self._widen([], branch[member])}
            if branch not in branches:
                branches.append(branch)
        return branches[0] if len(branches) == 1 else branches

    def _widen_named(self, branches: list[Any], written: Definition) -> str:
        """Widens the reader's type that reads this named type, or adds one. Returns its name."""
        wanted = self._find_counterpart(branches, written)
        name: str = wanted["name"]
        if (name, written["name"]) in self._widened:
            return name
        self._widened.add((name, written["name"]))
        wanted["aliases"] = list(dict.fromkeys((*wanted.get("aliases", ()), *written.get("aliases", ()))))
        if "fields" in written:
            self._widen_fields(wanted, written["fields"])
        elif "symbols" in written and "default" not in wanted:
            wanted["symbols"] = list(dict.fromkeys((*wanted["symbols"], *written["symbols"])))
        return name

    def _find_counterpart(self, branches: list[Any], written: Definition) -> Definition:
        offered = [self._named[each] for each in branches if isinstance(each, str) and each in self._named]
        fitting = [each for each in offered if _have_one_form(each, written)]
        best = min(fitting, key=lambda each: rank_match(written, each), default=None)
        if best is not None and rank_match(written, best) != NO_MATCH:
            return best
        name = written["name"]
        if name not in self._named or not _have_one_form(self._named[name], written):
            self._named[name] = written | ({"fields": []} if "fields" in written else {})
        return self._named[name]

    def _widen_fields(self, record: Definition, written: list[Definition]) -> None:
        names = {field["name"] for field in written}
        # As in Avro, a name goes before an alias. But the newest schema's alias goes before a dropped field.
        aliased = {
            alias
            for field in record["fields"]
            if field["name"] not in names
            for alias in field.get("aliases", ())
        }
        fields = {
            field["name"]: field
            for field in record["fields"]
            if not (field["dropped"] and field["name"] in aliased)
        }
        is_older, read_into = bool(fields), _match_fields(written, fields.values())
        pairs = []
        for index, field in enumerate(written):
            if index in read_into:
                wanted = fields[read_into[index]]
            else:
                wanted = fields[field["name"]] = {"name": field["name"], "type": [], "dropped": is_older}
            pairs.append((wanted, field))
        record["fields"] = list(fields.values())
        claimed = {alias for field in record["fields"] for alias in field.get("aliases", ())}
        for wanted, field in pairs:
            unclaimed = [alias for alias in field.get("aliases", ()) if alias not in claimed]
            wanted["aliases"] = [*wanted.get("aliases", ()), *unclaimed]
            if "default" in field:
                wanted.setdefault("default", field["default"])
            wanted["type"] = self._widen(wanted["type"], field["type"])


def _match_fields(written: list[Definition], wanted: Iterable[Definition]) -> dict[int, str]:
    """Returns the name of the reader's field into which each of the writer's fields is read, by its index.

    fastavro decides that for the real records. So it is asked, with a record whose values are the indexes.
    """
    writer = [{"name": field["name"], "type": "int"} for field in written]
    reader = [
        {"name": field["name"], "aliases": field.get("aliases", []), "type": "int", "default": -1}
        for field in wanted
    ]
    root = {"type": "record", "name": "R"}
    load = payload_reader(fastavro, root | {"fields": writer}, root | {"fields": reader})
    read = load(b"".join(uvarint(2 * index) for index in range(len(written))))
    return {index: name for name, index in read.items() if index >= 0}


def added_fields(writer: FlatSchema, wanted: FlatSchema) -> list[Definition] | None:
    """Returns the fields that `wanted` adds to the outermost record, or None if it changes anything else."""
    root = writer.root
    if not isinstance(root, str) or root != wanted.root or "fields" not in writer.named.get(root, {}):
        return None
    written = _field_types(writer.named[root])
    added = [field for field in wanted.named[root]["fields"] if field["name"] not in written]
    kept = [field for field in wanted.named[root]["fields"] if field["name"] in written]
    readers = wanted.named | {root: wanted.named[root] | {"fields": kept}}
    for name, definition in writer.named.items():
        reader, types = readers.get(name), _field_types(definition)
        if reader is None or types != _field_types(reader):
            return None
        if not set(definition.get("symbols", ())) <= set(reader.get("symbols", ())):
            return None
        if any(_mentions(branches, root) for branches in types.values()):
            return None  # The inner records need the added fields too.
    return added


def _field_types(definition: Definition) -> dict[str, list[Any]]:
    """Returns the branches of each field's type, without the null that a reader may have added."""
    return {
        field["name"]: [branch for branch in _branches(field["type"]) if branch != "null"]
        for field in definition.get("fields", ())
    }


def _mentions(node: Any, name: str) -> bool:
    if member := _contents_of(node):
        return _mentions(node[member], name)
    return any(_mentions(branch, name) for branch in node) if isinstance(node, list) else node == name


def _branches(node: Any) -> list[Any]:
    return node if isinstance(node, list) else [node]


def _contents_of(node: Any) -> str | None:
    """Returns the member of an array's or a map's schema that has the type of its contents."""
    return _CONTENTS.get(node["type"]) if isinstance(node, dict) and isinstance(node["type"], str) else None


def _have_one_form(one: Definition, other: Definition) -> bool:
    return all(one.get(member) == other.get(member) for member in _FORM)


def _with_defaults(definition: Definition) -> Definition:
    if "fields" not in definition:
        return definition
    return definition | {"fields": list(map(_with_default, definition["fields"]))}


def _with_default(field: Definition) -> Definition:
    if field.get("default") is not None:
        return field
    # fastavro reads a union's default with its first branch.
    others = [branch for branch in _branches(field["type"]) if branch != "null"]
    return field | {"type": ["null", *others], "default": None}
