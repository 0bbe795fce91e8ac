"""The fields of a JSON Schema that have `confluent:tags`, or that `metadata.tags` names."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from rivven.schemas.json.documents import SchemaDocuments, subschemas
from rivven.schemas.schema import NESTING_MAX
from rivven.schemas.shape import TaggedField
from rivven.schemas.tag_paths import ANY_NAME, TagPath, pointer

_POINTERS_MAX: Final = 10_000
"""Limit (JSON Schema and patterns): exact field paths that tags resolve to in a JSON Schema. Refusal: a tag
covers its field's name at any depth."""

_MATCHING_STEPS_MAX: Final = 10_000_000
"""Limit (Data rules): steps to match the `metadata.tags` of a JSON Schema. Refusal: further paths with
wildcards inside tag the whole value."""

_FOR_CONTENTS: Final = frozenset(
    ("items", "prefixItems", "additionalItems", "unevaluatedItems", "contains")
) | {"patternProperties", "additionalProperties", "unevaluatedProperties"}
_FOR_NO_VALUE: Final = frozenset(("properties", "definitions", "$defs", "propertyNames", "contentSchema"))


def child_schemas(
    documents: SchemaDocuments, schema: dict[str, Any]
) -> Iterator[tuple[str | None, dict[str, Any]]]:
    """Yield (path step, subschema) for each subschema. The step is None if it applies to the same value."""
    yield from ((None, each) for each in documents.targets(schema) if isinstance(each, dict))
    yield from inner_schemas(schema)


def inner_schemas(schema: dict[str, Any]) -> Iterator[tuple[str | None, dict[str, Any]]]:
    """Like `child_schemas`, but without the subschemas that a `$ref` leads to."""
    properties = schema.get("properties")
    if isinstance(properties, dict):
        yield from ((name, each) for name, each in properties.items() if isinstance(each, dict))
    for keyword, each in subschemas(schema):
        if keyword not in _FOR_NO_VALUE:
            yield ANY_NAME if keyword in _FOR_CONTENTS else None, each


def tags_of(schema: dict[str, Any]) -> list[str]:
    tags = schema.get("confluent:tags")
    return [tag for tag in (tags if isinstance(tags, list) else [tags]) if isinstance(tag, str)]


def subschema_paths(
    documents: SchemaDocuments, start: dict[str, Any] | None = None
) -> Iterator[tuple[tuple[str, ...], bool, dict[str, Any]]]:
    """Yield (path, exact, subschema) for every subschema, with the path of the values that it validates.

    Recursion makes paths endless, and references can multiply them. An inexact path has only the last name.
    The paths begin at the subschema `start`, by default at the root.
    """
    root = documents.root if start is None else start
    if not isinstance(root, dict):
        return
    exact_left = _POINTERS_MAX
    seen: set[tuple[tuple[str, ...], int]] = set()
    # Each entry is (path, ids of the enclosing schemas, schema). The ids are None once the path is inexact.
    # From there on a schema is visited once for each last name, so the walk ends.
    waiting: list[tuple[tuple[str, ...], tuple[int, ...] | None, dict[str, Any]]] = [((), (), root)]
    while waiting:
        path, above, schema = waiting.pop()
        exact_left -= 1
        if above is None or id(schema) in above or len(path) > NESTING_MAX or exact_left < 0:
            above, path = None, tuple(step for step in path if step != ANY_NAME)[-1:]
            if (path, id(schema)) in seen:
                continue
            first = ((ANY_NAME,), id(schema)) not in seen
            seen.update(((path, id(schema)), ((ANY_NAME,), id(schema))))
        else:
            above, first = (*above, id(schema)), True
        yield path, above is not None, schema
        for step, inner in child_schemas(documents, schema):
            if step is None or step == ANY_NAME or first:
                waiting.append((path if step is None else (*path, step), above, inner))


def tagged_fields(documents: SchemaDocuments) -> tuple[TaggedField, ...]:
    if not any(map(tags_of, documents.schemas)):
        return ()
    found: dict[tuple[str, str], set[str]] = {}
    for path, exact, schema in subschema_paths(documents):
        if tags := tags_of(schema):
            name = path[-1] if path else ANY_NAME
            # Where no name can say which field is meant, the tag covers the whole value.
            whole = not path or (not exact and name.startswith("/"))
            identity = "/*" if whole else pointer(path) if exact else ""
            found.setdefault((identity, name), set()).update(tags)
    return tuple(TaggedField(*field, tuple(sorted(tags))) for field, tags in sorted(found.items()))


def paths_as_fields(documents: SchemaDocuments, tags: Mapping[str, Sequence[str]]) -> dict[str, set[str]]:
    """Translate the paths of `metadata.tags` to a data rule's field selectors, each with its tags."""
    found: dict[str, set[str]] = {}
    declared = {
        (path, exact) for path, exact, _ in subschema_paths(documents) if path and path[-1] != ANY_NAME
    }
    names = {each: ".".join(["$", *(step for step in each[0] if step != ANY_NAME)]) for each in declared}
    steps_left, characters = _MATCHING_STEPS_MAX, sum(map(len, names.values()))
    for text, given in tags.items():
        # A value may have fields that its schema does not declare, so the path itself selects if it can.
        dotted = text.removeprefix("**.")
        dotted = "$.*" if dotted in ("**", ANY_NAME) else dotted[:-1] if dotted.endswith(".**") else dotted
        plain = all(step == ANY_NAME or not {"*", "?"} & set(step) for step in dotted.split("."))
        fields = [dotted] if plain and dotted else []
        wanted, last = TagPath(text), TagPath(text.rpartition(".")[2])
        steps_left -= characters if "*" in text or "?" in text else len(names)
        if steps_left < 0 and not plain:  # Matching ran out of steps, so the tag covers the whole value.
            fields.append("/*")
        if steps_left >= 0:
            for (path, exact), name in names.items():
                if wanted.matches(name) if exact else not plain and last.matches(path[-1]):
                    fields.append(pointer(path) if exact else path[-1])
        for field in fields:
            found.setdefault(field, set()).update(given)
    return found
