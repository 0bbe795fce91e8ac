"""Finds where a message names its topics or groups, from the ``entity=`` marks of its declaration. Pure."""

from __future__ import annotations

from functools import cache
from typing import Any, NamedTuple

from rivven.protocol.schema import FOREVER, Struct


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
        inners = getattr(getattr(message, field.element or "", None), "__fields__", ())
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
        raise ValueError(f"{message.__name__} does not mark exactly one {entity} in all its versions")
    return marked[0][0]
