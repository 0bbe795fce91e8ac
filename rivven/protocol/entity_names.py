"""Finds where a message names its topics or groups, from the ``entity=`` marks of its declaration. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, NamedTuple
from uuid import UUID

from rivven.protocol.schema import FOREVER, NO_NAME, NULL_UUID, PATTERN, ByType, Field, Struct


class EntityField(NamedTuple):
    """A field of a message that holds one name, a list of names, or a list of structs with a name each."""

    name: str
    is_list: bool
    item_field: str | None
    """The field of each struct that holds the name, or None if there are no structs."""
    ids_from: int = FOREVER
    """The first version in which the structs have a `topic_id` instead of the name."""

    def items(self, message: Struct) -> list[Any]:
        """The entries of the list. A null list has none."""
        return getattr(message, self.name) or []

    def name_of(self, item: Any) -> str:
        """The name that an entry of the list carries."""
        name: str = item if self.item_field is None else getattr(item, self.item_field)
        return name


@cache
def entity_field(message: type[Struct], entity: str) -> EntityField:
    """The field of `message` that is marked with `entity`, itself or in the structs that it lists.

    Raises ValueError unless there is exactly one and every version has it or a topic id. Otherwise some
    version of a request could name something that is never checked.
    """
    marked = []
    for field in message.__fields__:
        if field.entity == entity:
            marked.append((EntityField(field.name, field.kind == "array", None), {field.versions}))
        inners = _nested_struct(message, field).__fields__
        ids = next((inner.versions for inner in inners if inner.name == "topic_id"), None)
        for inner in inners:
            if inner.entity == entity:
                (first, last), ids_from = inner.versions, FOREVER
                if ids == (last + 1, FOREVER):
                    ids_from, last = ids
                marked.append(
                    (EntityField(field.name, True, inner.name, ids_from), {field.versions, (first, last)})
                )
    if len(marked) != 1 or marked[0][1] != {(0, FOREVER)}:
        raise ValueError(
            f"the schema of {message.__name__} must mark exactly one field as {entity}, in all its versions"
        )
    return marked[0][0]


def unmarked_strings(message: type[Struct]) -> list[str]:
    """Returns the string fields of a message whose declaration does not say whether they hold names."""
    return [
        f"{struct.__qualname__}.{field.name}"
        for struct, field in _fields_within(message, message)
        if "string" in (field.kind, field.element) and field.entity is None
    ]


def entities_of(message: type[Struct]) -> set[str | ByType]:
    """Returns the kinds of names (topic, group, ...) that a message holds.

    A `topic_id` counts as a topic name.
    """
    return {
        "topicName" if field.name == "topic_id" else field.entity or NO_NAME
        for _, field in _fields_within(message, message)
        if "string" in (field.kind, field.element) or field.name == "topic_id"
    } - {NO_NAME, PATTERN}


def own_names(part: Struct, entity: str | None, version: int) -> Iterator[tuple[str, str]]:
    """Yield (entity, name) for the struct's own fields marked `entity`. None selects `ByType` fields."""
    for field in _entity_fields(part.__class__, entity, version):
        found = field.entity.entity(part) if isinstance(field.entity, ByType) else entity
        assert found is not None
        for name in _field_values(part, field):
            yield found, name


def all_names(message: Struct, entity: str) -> Iterator[str]:
    """The names of one kind (`entity`), such as topic names, at any depth of a message, in field order."""
    return _names_within(message, message.__class__, entity)


def _names_within(part: Struct, message: type[Struct], entity: str) -> Iterator[str]:
    for field in _fields_leading_to(message, part.__class__, entity):
        if field.entity == entity:
            yield from _field_values(part, field)
        else:
            for inner in _field_values(part, field):
                yield from _names_within(inner, message, entity)


def topic_key(part: Struct, version: int, ids_from: int) -> str | UUID:
    """Returns a struct's topic name, or else its topic id. Ids count from version `ids_from` on."""
    fields = _entity_fields(part.__class__, "topicName", version)
    name: str | None = getattr(part, fields[0].name) if fields else None
    if name:
        return name
    topic_id: UUID = getattr(part, "topic_id", NULL_UUID) if version >= ids_from else NULL_UUID
    # Java leaves the name empty, not null, when it asks by id.
    return "" if name == "" and topic_id == NULL_UUID else topic_id


def _field_values(part: Struct, field: Field) -> list[Any]:
    value = getattr(part, field.name)
    return [] if value is None else value if field.kind == "array" else [value]


def _nested_struct(message: type[Struct], field: Field) -> type[Struct]:
    """Returns the struct class that a field holds or lists, or the empty `Struct` for a primitive."""
    return getattr(message, field.element or "", Struct)


def _fields_within(message: type[Struct], struct: type[Struct]) -> Iterator[tuple[type[Struct], Field]]:
    for field in struct.__fields__:
        yield struct, field
        yield from _fields_within(message, _nested_struct(message, field))


@cache
def _entity_fields(struct: type[Struct], entity: str | None, version: int) -> tuple[Field, ...]:
    return tuple(
        field
        for field in struct.__fields__
        if field.in_version(version)
        and (isinstance(field.entity, ByType) if entity is None else field.entity == entity)
    )


@cache
def _fields_leading_to(message: type[Struct], struct: type[Struct], entity: str) -> tuple[Field, ...]:
    return tuple(
        field
        for field in struct.__fields__
        if field.entity == entity or _fields_leading_to(message, _nested_struct(message, field), entity)
    )
