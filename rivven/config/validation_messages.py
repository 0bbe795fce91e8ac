"""Rewords the validation errors of msgspec and pydantic for the author of a file or a request. Pure.

A reason is a predicate, such as "must be a list", and its caller puts the key before it. It never repeats
a value, which may be a secret.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

_TYPES = {
    **dict.fromkeys(("str", "string"), "a text"),
    **dict.fromkeys(("array", "list", "tuple", "set", "frozen"), "a list"),
    **dict.fromkeys(("object", "dict", "mapping", "model", "dataclass"), "a mapping of keys to values"),
    **dict.fromkeys(("float", "decimal", "finite"), "a number"),
    **dict.fromkeys(("datetime", "timezone"), "a time such as 2026-01-31T12:00:00Z"),
    "int": "a whole number",
    "bool": "true or false",
    "bytes": "a text",
    "date": "a date",
    "path": "a path",
    "url": "a URL",
    "uuid": "a UUID",
    "null": "null",
}
_BOUNDS = {">=": "at least", ">": "more than", "<=": "at most", "<": "less than"}
_PYDANTIC_BOUNDS = {"ge": ">=", "gt": ">", "le": "<=", "lt": "<", "min_length": ">=", "max_length": "<="}
_REQUIRED, _UNKNOWN, _INVALID = "is required", "unknown key", "is not a valid value"


def from_msgspec(error: Exception) -> tuple[tuple[str | int, ...], str]:
    """Returns the path of the wrong value, and the reason, for a `msgspec.ValidationError`."""
    text, location = str(error), ""
    if located := re.fullmatch(r"(.*) - at (?:`key` in )?`\$([^`]*)`", text, re.DOTALL):
        text, location = located.groups()
    path = tuple(name or int(index) for name, index in re.findall(r"\.([\w-]+)|\[(\d+)\]", location))
    if key := re.fullmatch(r"Object (missing required|contains unknown) field `(.*)`", text, re.DOTALL):
        return (*path, key[2]), _REQUIRED if key[1] == "missing required" else _UNKNOWN
    # A cause is the error of one of our own hooks.
    return path, text if error.__cause__ is not None else _msgspec_reason(text)


def _msgspec_reason(text: str) -> str:
    if found := re.fullmatch(r"Expected `([^`]*)`, got `([^`]*)`", text):
        wanted = [_TYPES.get(name, "another type") for name in found[1].split(" | ") if name != "null"]
        if wanted == ["a text"] and found[2] in ("bool", "null", "int", "float"):
            return "must be a text; numbers, true, false and null are texts only in quotes"
        return f"must be {' or '.join(wanted) or 'null'}"
    if found := re.fullmatch(r"Expected `(\w+)` (of length )?([<>]=?) (\S+)", text):
        unit = "characters" if found[1] == "str" else "entries"
        return _limit_reason(found[3], found[4], unit if found[2] else "")
    if found := re.fullmatch(r"Expected `str` matching regex '(.*)'", text):
        return "must match " + found[1].replace("\\\\", "\\")
    return "is not one of the choices" if re.match("Invalid (enum )?value", text) else _INVALID


def from_pydantic(detail: Mapping[str, Any]) -> str:
    """Returns the reason for one entry of `pydantic.ValidationError.errors()`."""
    kind, facts = detail["type"], detail.get("ctx", {})
    for name, sign in _PYDANTIC_BOUNDS.items():
        if name in facts:
            unit = "characters" if kind.startswith("string") else "entries"
            return _limit_reason(sign, str(facts[name]), unit if name.endswith("length") else "")
    match kind:
        case "missing":
            return _REQUIRED
        case "extra_forbidden" | "invalid_key":
            return _UNKNOWN
        case "value_error":  # One of our own validators has worded it.
            return str(detail["msg"]).removeprefix("Value error, ")
        case "literal_error" | "enum":
            return f"must be {facts['expected']}"
        case "union_tag_invalid":
            return f"its {facts['discriminator']} must be one of {facts['expected_tags']}"
        case "union_tag_not_found":
            return f"its {facts['discriminator']} {_REQUIRED}"
        case "string_pattern_mismatch":
            return f"must match {facts['pattern']}"
        case "string_unicode":
            return "must be valid Unicode"
    wanted = _TYPES.get(kind.partition("_")[0])
    return f"must be {wanted}" if wanted else _INVALID


def _limit_reason(sign: str, limit: str, unit: str) -> str:
    if not unit:
        return f"must be {_BOUNDS[sign]} {limit.removesuffix('.0')}"
    if limit == "1":
        unit = "entry" if unit == "entries" else "character"
    return f"must have {_BOUNDS[sign]} {limit} {unit}"
