"""What lets a mask apply the tags of one version of a referenced JSON Schema to records of another.

JSON Schema has no names by which a field could be recognized across subjects. So the referring schema notes
where in the value each reference is used (a `Mount`), and the referenced schema notes the tags in each of its
parts (a `PartTag`). A part is the whole document, or an object that only a `$ref` reaches, such as a
definition. `rules/schema_versions.py` joins the two.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from rivven.schemas.json.documents import SchemaDocuments
from rivven.schemas.json.tags import inner_schemas, subschema_paths, tags_of
from rivven.schemas.shape import Mount, PartTag
from rivven.schemas.tag_paths import pointer

_STEPS_MAX: Final = 200_000
"""Limit (JSON Schema and patterns): steps to find the tagged fields of a JSON Schema's definitions. Refusal:
the tags of further definitions cover their fields' names at any depth."""

_STEPS_PER_TAG: Final = 20
"""A tag that is found counts as so many steps, which bounds the size of the result too."""


class _Place(NamedTuple):
    part: str
    """The JSON pointer of the part within its document."""
    path: tuple[str, ...]
    """The path of the values that the subschema describes, from those that the part describes."""


def find_mounts(documents: SchemaDocuments) -> tuple[tuple[Any, ...], ...]:
    """Returns a `Mount` for each `$ref` that leads into another, referenced document."""
    if not documents.references:
        return ()
    places = {
        id(schema): (name, place)
        for name, document in documents.references.items()
        for schema, place, _ in _walk_document(document)
    }
    found: set[Mount] = set()
    for path, exact, schema in subschema_paths(documents):
        within = places[id(schema)][0] if id(schema) in places else None
        for target in documents.targets(schema):
            name, place = places.get(id(target), (None, None))
            if name is not None and place is not None and name != within:
                found.add(Mount(name, place.part, place.path, path, exact))
    return tuple(map(tuple, sorted(found)))


def find_part_tags(documents: SchemaDocuments) -> tuple[tuple[Any, ...], ...]:
    """Returns a `PartTag` for each tagged field of each part of the schema's own document."""
    walked = list(_walk_document(documents.root))
    tagged = [(place.path, tuple(tags)) for schema, place, _ in walked if (tags := tags_of(schema))]
    if not tagged and not any(map(tags_of, documents.schemas)):
        return ()
    found: set[PartTag] = set()
    steps = 0
    for root, place in [(schema, place) for schema, place, begins_part in walked if begins_part]:
        if steps > _STEPS_MAX:
            found.update(PartTag(None, path, False, tags) for path, tags in tagged)
            break
        for path, exact, schema in subschema_paths(documents, root):
            steps += 1
            if tags := tags_of(schema):
                steps += _STEPS_PER_TAG
                found.add(PartTag(place.part, path, exact, tuple(tags)))
    return tuple(map(tuple, sorted(found, key=lambda each: (each.part or "", *each[1:]))))


def _walk_document(document: Any) -> Iterator[tuple[dict[str, Any], _Place, bool]]:
    """Yields each object of a document with its place, and whether a part begins there. Follows no `$ref`."""
    places: dict[int, _Place] = {}
    waiting: list[tuple[tuple[str, ...], Any]] = [((), document)]
    while waiting:
        location, node = waiting.pop()
        if isinstance(node, list):
            waiting += [((*location, str(at)), each) for at, each in enumerate(node)]
        elif isinstance(node, dict):
            begins_part = id(node) not in places
            place = _Place(pointer(location), ()) if begins_part else places[id(node)]
            for step, inner in inner_schemas(node):
                path = place.path if step is None else (*place.path, step)
                places.setdefault(id(inner), _Place(place.part, path))
            yield node, place, begins_part
            for name, each in node.items():
                # The object of `properties` is no schema, even if a field in it is called like a keyword.
                if name == "properties" and isinstance(each, dict):
                    waiting += [((*location, name, field), inner) for field, inner in each.items()]
                else:
                    waiting.append(((*location, name), each))
