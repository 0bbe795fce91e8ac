"""Validates a request's query and body against its route's models, and serialises the result. Pure."""

from __future__ import annotations

import json
from typing import Any, get_origin
from urllib.parse import parse_qs

from pydantic import BaseModel, ValidationError

from rivven.http.admin.first_errors import raise_first_errors
from rivven.http.admin.problem_details import Problem, from_validation, wrong_field
from rivven.http.admin.routes import AnyRoute

SHORT_BYTES = 4_096
"""A query or body up to this size is searched for all its errors, which takes a few milliseconds at worst."""


def validate_request(row: AnyRoute, query: bytes, body: bytes) -> dict[str, BaseModel]:
    """Returns the validated `query` and `body`, if the route takes them.

    Raises a problem with the wrong fields.
    """
    given: list[tuple[str, type[BaseModel], Any, int]] = []
    if row.query is not None:
        given.append(("query", row.query, _query_values(row.query, query), len(query)))
    if row.request is not None and body:
        given.append(("body", row.request, _parse_json_body(body), len(body)))
    models, errors = {}, list[Any]()
    for part, model, value, size in given:
        try:
            if size > SHORT_BYTES:
                raise_first_errors(model, value)
            models[part] = model.model_validate(value, from_attributes=True)
        except ValidationError as error:
            errors += [{**wrong, "loc": (part, *wrong["loc"])} for wrong in error.errors(include_url=False)]
    if row.request is not None and not body and not row.optional_body:
        errors.append({"loc": ("body",), "type": "missing"})
    if errors:
        raise from_validation(errors)
    return models


def answer_json(model: type[BaseModel], result: BaseModel) -> bytes:
    """Serialise a result with only the fields of `model`, even if it is of a subclass with more."""
    checked = model.model_validate(result, from_attributes=True)
    return model.__pydantic_serializer__.to_json(checked, by_alias=True)


def _query_values(model: type[BaseModel], query: bytes) -> dict[str, str | list[str]]:
    """Parse a query string. A repeated parameter gives a list field all values, and others the last."""
    fields = model.model_fields.items()
    lists = {field.alias or name for name, field in fields if get_origin(field.annotation) is list}
    sent = parse_qs(query.decode("latin-1"), keep_blank_values=True)
    return {name: values if name in lists else values[-1] for name, values in sent.items()}


def _parse_json_body(body: bytes) -> Any:
    try:
        return json.loads(body)
    except json.JSONDecodeError as error:
        reason = f"is not JSON at line {error.lineno} column {error.colno}"
        raise wrong_field(f"body.{error.pos}", reason) from None
    except ValueError, RecursionError:
        raise Problem(400, "the body is not JSON") from None
