"""Finds the first errors of a long request, without paying for the others. Pure.

Pydantic collects every error, and describing one costs far more than reading a valid value. A body can hold
half a million. So a long request first meets a copy of its model's schema, in which each list and map stops
at its first wrong item, and each object at a few unknown fields. The copy is derived from the model, so it
states no rule of its own. It only refuses: what it accepts is then validated by the model itself.
"""

from __future__ import annotations

from functools import cache, partial
from itertools import islice
from typing import Any

from pydantic import BaseModel
from pydantic_core import SchemaValidator, core_schema

from rivven.http.admin.problem_details import FIELDS_MAX


def raise_first_errors(model: type[BaseModel], value: Any) -> None:
    """Raises pydantic's ValidationError if `value` does not fit the model, with only its first errors."""
    _validator(model).validate_python(value, from_attributes=True)


@cache
def _validator(model: type[BaseModel]) -> SchemaValidator:
    return SchemaValidator(_failing_fast(model.__pydantic_core_schema__))


def _failing_fast(part: Any) -> Any:
    """Returns a copy of a part of a core schema, which gives up early."""
    if type(part) in (list, tuple):
        return type(part)(map(_failing_fast, part))
    if not isinstance(part, dict):
        return part
    copy = {key: _failing_fast(each) for key, each in part.items()}
    match copy:
        case {"type": "list" | "tuple" | "set" | "frozenset" | "dict"}:
            copy["fail_fast"] = True
        case {"type": "model", "cls": model}:
            # For a class that has its own validator, pydantic would use that one, and ignore this copy.
            copy["cls"] = type(model.__name__, (model,), {"__module__": __name__}, defer_build=True)
        case {"type": "model-fields", "fields": fields}:
            return _object_schema(copy, {each.get("validation_alias", name) for name, each in fields.items()})
        case {"type": "dataclass-args", "fields": fields}:
            return _object_schema(copy, {each["name"] for each in fields})
    return copy


def _object_schema(fields: Any, known: set[str]) -> core_schema.CoreSchema:
    return core_schema.no_info_before_validator_function(partial(_with_few_unknown_fields, known), fields)


def _with_few_unknown_fields(known: set[str], value: Any) -> Any:
    """Leaves out those unknown fields of an object that no response would have room for."""
    if not isinstance(value, dict) or len(value) <= len(known) + FIELDS_MAX:
        return value
    first = dict(islice(value.items(), len(known) + FIELDS_MAX))
    return first | {name: value[name] for name in known if name in value}
