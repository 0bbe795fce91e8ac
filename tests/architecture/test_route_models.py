"""A handler's annotation names the models of its route. mypy cannot see that through a `partial` or a
wrapper.
"""

from __future__ import annotations

import ast
import inspect
from functools import partial

from tests.features.tenants.isolation.routes import catalogue


def declared_models(function):
    """The names that a function's `AdminRequest[Body, Query]` allows for the body and for the query."""
    while isinstance(function, partial):
        function = function.func
    for annotation in getattr(inspect.unwrap(function), "__annotations__", {}).values():
        if isinstance(annotation, str) and annotation.startswith("AdminRequest["):
            given = ast.parse(annotation, mode="eval").body.slice
            parts = given.elts if isinstance(given, ast.Tuple) else [given]
            return [set(ast.unparse(part).split(" | ")) for part in parts]
    return []


def misfits(route):
    is_raw = route.raw_body or route.oauth_form
    for function in (route.handler, route.names, route.facts, route.concerns):
        models = zip(("body", "query"), (route.request, route.query), declared_models(function), strict=False)
        for part, model, names in models:
            if names & {"object", "Any"} or (part == "body" and is_raw):
                continue
            classes = {"None"} if model is None else {each.__name__ for each in model.__mro__}
            may_be_absent = part == "body" and route.optional_body
            if not names & classes or (may_be_absent and "None" not in names):
                yield f"{route.method} {route.path}: the {part} is {model}, and not {sorted(names)}"


def test_each_handler_and_audit_callback_declares_the_models_of_its_route():
    routes = [listed.row for listed in catalogue() if not listed.carries_records]  # Those have no models.
    assert sum(bool(declared_models(route.handler)) for route in routes) > 50
    assert [misfit for route in routes for misfit in misfits(route)] == []
