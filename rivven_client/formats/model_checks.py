"""Checks that a pydantic model reads back what it writes.

pydantic lets the two directions differ, and a field that is not found gets its default without an error. A
model that names a field otherwise for writing is refused at once. All other differences show only in values,
so each value is read back before it is sent. A model that only reads never meets that second check.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any

from rivven_client.failures import FailureKind, WrongArgument

_HIDDEN = "**********"
"""What pydantic writes instead of a secret's value."""
_OWN_INPUT = ("function-before", "function-wrap", "function-plain")
"""The validators that get the raw input, and so may rename its members."""


def check_field_names(model: Any) -> None:
    """Raises WrongArgument if the model, or one in it, writes a field under an alias that is not read."""
    for name, alias in _unread_aliases(model.__pydantic_core_schema__, {}):
        raise WrongArgument(
            f"{model.__name__} writes the field {name} as {alias!r}, but does not read it by that name: "
            f"give it alias={alias!r}, or validation_alias=AliasChoices({alias!r}, {name!r})"
        )


def check_reads_back(model: Any, value: Any, payload: bytes) -> None:
    """Raises WrongArgument unless the model reads `payload` as the `value` from which it was written."""
    try:
        read = model.model_validate_json(payload)
        rewritten = model.__pydantic_serializer__.to_json(read, by_alias=True)
        if rewritten == payload and not _may_hide_a_loss(model, value, payload):
            return
        lost = _changed_fields(model, value, read)
    except Exception as error:  # noqa: BLE001 - the model's validators may raise anything
        lost = _invalid_fields(error)
    if lost:  # It is raised here, since pydantic's error shows the value.
        # Other names are the keys of a dictionary, which may be secret too.
        what = next((f"the field {name}" for name in lost if name in model.model_fields), "this value")
        raise WrongArgument(
            f"{model.__name__} would not read back {what} as it was given: check its aliases, serializers "
            "and validators",
            FailureKind.INVALID,
        )


def _may_hide_a_loss(model: Any, value: Any, payload: bytes) -> bool:
    """Whether the JSON may have a stand-in that reads back as itself: stars for a secret, or null for NaN."""
    if _HIDDEN.encode() in payload:
        return True
    if b"null" not in payload or not _has_floats(model):
        return False
    return _count_non_finite(model.__pydantic_serializer__.to_python(value, warnings=False)) > 0


@lru_cache(maxsize=256)
def _has_floats(model: Any) -> bool:
    return "'float'" in str(model.__pydantic_core_schema__)


def _count_non_finite(dumped: Any) -> int:
    if isinstance(dumped, dict):
        return sum(map(_count_non_finite, dumped.values()))
    if isinstance(dumped, (list, tuple, set, frozenset)):
        return sum(map(_count_non_finite, dumped))
    return isinstance(dumped, float) and not math.isfinite(dumped)


def _changed_fields(model: Any, given: Any, read: Any) -> list[Any]:
    """Returns the fields that differ both as objects and in JSON, or that are written as a stand-in.

    One form alone may differ without a loss: a set's order in JSON, or a tuple of type `Any` as an object.
    """

    def dump_fields(value: Any, mode: str) -> dict[Any, Any]:
        dumped = model.__pydantic_serializer__.to_python(value, mode=mode, by_alias=False, warnings=False)
        is_root = model.__pydantic_root_model__ or not isinstance(dumped, dict)
        return {"": dumped} if is_root else dict(dumped)

    objects, read_objects = dump_fields(given, "python"), dump_fields(read, "python")
    written, rewritten = dump_fields(given, "json"), dump_fields(read, "json")

    def is_changed(name: Any) -> bool:
        if _count_non_finite(objects.get(name)) > _count_non_finite(read_objects.get(name)):
            return True
        is_suspect = written[name] != rewritten.get(name) or _HIDDEN in str(written[name])
        return bool(is_suspect and objects.get(name) != read_objects.get(name))

    return list(filter(is_changed, written))


def _invalid_fields(error: Exception) -> list[Any]:
    """Returns the top-level fields that a ValidationError names, and "" for an error of the whole value."""
    problems = error.errors() if hasattr(error, "error_count") and hasattr(error, "errors") else []
    return [problem["loc"][0] for problem in problems if problem["loc"]] or [""]


def _unread_aliases(node: Any, config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yields the name and alias of each field in a core schema whose written alias is not read."""
    if isinstance(node, (list, tuple)):
        for item in node:
            yield from _unread_aliases(item, config)
    if not isinstance(node, dict) or node.get("type") in _OWN_INPUT or "serialization" in node:
        return
    config = node.get("config", config)
    for name, field in _fields_of(node):
        if field.get("serialization_exclude"):
            continue
        alias = field.get("serialization_alias")
        if alias is not None and [alias] not in _paths_read(name, field, config):
            yield name, alias
        yield from _unread_aliases(field["schema"], config)
    for member in ("schema", "definitions", "items_schema", "values_schema", "choices"):
        inner = node.get(member)
        is_by_tag = member == "choices" and isinstance(inner, dict)
        yield from _unread_aliases(list(node[member].values()) if is_by_tag else inner, config)


def _fields_of(node: dict[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    if node.get("type") == "dataclass-args":
        return [(field["name"], field) for field in node["fields"]]
    if node.get("type") in ("model-fields", "typed-dict"):
        return list(node["fields"].items())
    return []


def _paths_read(name: str, field: Mapping[str, Any], config: Mapping[str, Any]) -> list[Any]:
    """Returns the places in the input at which pydantic looks for a field, each as a list of keys."""
    alias = field.get("validation_alias")
    if alias is None or config.get("validate_by_alias") is False:
        return [[name]]
    if isinstance(alias, str):
        paths = [[alias]]
    elif isinstance(alias[0], list):
        paths = alias
    else:
        paths = [alias]
    by_name = config.get("validate_by_name") or config.get("populate_by_name")
    return [*paths, [name]] if by_name else paths
