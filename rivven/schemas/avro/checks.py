"""Whether a schema is valid: Apache's parser judges its structure, and fastavro its defaults.

Both refuse things that Java's parser takes and that registries therefore hold, such as a hyphen in a
namespace or a wrongly declared logical type. So they are given only the bare types.
"""

from __future__ import annotations

from typing import Any, Final

from avro.errors import AvroException
from avro.name import Names
from avro.schema import make_avsc_object
from fastavro.validation import validate

from rivven.schemas.avro.model import NAMED, AvroModel, AvroType
from rivven.schemas.avro.printing import text_of
from rivven.schemas.schema import NESTING_MAX, InvalidSchema

DEFAULT_STEPS_MAX: Final = 500_000
"""Limit (Avro): steps to check the defaults of a schema. Refusal: 42201."""


def check_schema(model: AvroModel) -> None:
    text_of(model.root)  # Raises if the references make the schema too deep.
    names = set(model.imported) | {each.full_name for each in model.defined}
    for first, second in model.repeated:
        names.remove(first.full_name)
        if text_of(first, names, normalize=True) != text_of(second, names, normalize=True):
            raise InvalidSchema(f"{first.full_name} is defined twice, in different ways")
        names.add(first.full_name)
    for named in model.defined:
        _check_structure(named)


def invalid_default_message(model: AvroModel) -> str | None:
    """Returns a message about the first default that does not fit its field, or None."""
    defaults = _DefaultCheck()
    for named in model.defined:
        for each in named.fields:
            if "default" in each.declared and not defaults.fits(each.type, each.declared["default"], 0):
                return (
                    f"the field {each.name} of {named.full_name} has an invalid default: "
                    f"it is not of the type {_type_label(each.type)}"
                )
    return None


def _type_label(of: AvroType) -> str:
    return " or ".join(each.full_name for each in of.inner[:10]) if of.kind == "union" else of.full_name


def _check_structure(named: AvroType) -> None:
    """Validate one named type with Apache's parser. Nested named types are validated separately."""
    bare: dict[str, Any] = {"type": named.kind, "name": "named"}
    if named.kind == "record":
        bare["fields"] = [
            {
                "name": each.name,
                "type": _without_named_types(each.type),
                "order": str(each.declared.get("order", "ascending")).lower(),
            }
            for each in named.fields
        ]
    elif named.kind == "fixed":
        bare["size"] = named.size
    else:
        bare["symbols"] = named.symbols
        if isinstance(default := named.declared.get("default"), str) and default not in named.symbols:
            raise InvalidSchema(f"the default of {named.full_name} is none of its symbols")
    try:
        make_avsc_object(bare, Names(), validate_enum_symbols=False)
    except AvroException as error:
        raise InvalidSchema(f"{named.full_name} is invalid: {str(error)[:300]}") from None


def _without_named_types(of: AvroType) -> Any:
    if of.kind == "union":
        return [_without_named_types(branch) for branch in of.inner if branch.kind not in NAMED]
    if of.inner:
        return {
            "type": of.kind,
            "items" if of.kind == "array" else "values": _without_named_types(of.inner[0]),
        }
    return "named" if of.kind in NAMED else of.kind


class _DefaultCheck:
    """Checks defaults within a step limit, because trying nested unions can take exponential time."""

    def __init__(self) -> None:
        self._steps = 0

    def fits(self, of: AvroType, value: Any, depth: int) -> bool:
        """Whether `value`, as written in JSON, is a valid default for the type `of`."""
        self._steps += 1
        if self._steps > DEFAULT_STEPS_MAX or depth > NESTING_MAX:
            raise InvalidSchema("the defaults of the schema are too large or too deep to be checked")
        if of.kind == "union":
            return any(self.fits(branch, value, depth) for branch in of.inner)
        if of.kind == "record":
            return isinstance(value, dict) and all(
                self.fits(each.type, value.get(each.name, each.declared.get("default")), depth + 1)
                for each in of.fields
            )
        if of.inner:  # An array or a map.
            if not isinstance(value, list if of.kind == "array" else dict):
                return False
            items = value.values() if isinstance(value, dict) else value
            return all(self.fits(of.inner[0], item, depth + 1) for item in items)
        if of.kind in ("float", "double") and isinstance(value, str):
            return _is_number(value)
        # JSON writes the defaults of these types as strings.
        kind = "string" if of.kind in ("bytes", "fixed", "enum") else of.kind
        return validate(value, kind, raise_errors=False)


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True
