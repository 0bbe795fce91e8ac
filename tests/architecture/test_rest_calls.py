"""`rivven_client.admin.rest` spells each call of the Admin API once, as the broker serves it."""

from __future__ import annotations

import ast
import re
from functools import cache
from types import SimpleNamespace
from typing import get_args

import pytest
from pydantic import BaseModel

from rivven.app.routes import all_routes
from rivven.http.admin.openapi_route import OpenApiDocument
from rivven.http.admin.pagination import Listing
from rivven.http.admin.quorum_check import UNHEARD_FIELD
from rivven.http.admin.realm_routing import realm_paths
from rivven.http.admin.routes import Media
from rivven_client.admin import rest
from rivven_shared import admin_answers
from tests.architecture.source import Module, modules, select
from tools.pages.admin_answers import class_name

CALLS = {name: call for name, call in vars(rest).items() if isinstance(call, rest.RestCall)}
MAY_SPELL = ("rivven_client.admin.rest", "rivven_client.admin.http")
REGISTRY = ("rivven_client.formats.registry", "rivven_client.admin.registry_import")


class Anything:
    """Stands for the services, which building the table does not use."""

    def __getattr__(self, _name):
        return self

    def __call__(self, *_given, **_named):
        return self


@cache
def served():
    rows = all_routes(Anything(), Anything(), OpenApiDocument())
    return {(row.method, path): row for row in rows for path in (row.path, *realm_paths(row))}


def declared(name):
    """The answer and the arguments that a row's annotation names, as text."""
    annotation = ast.parse(rest.__annotations__[name], mode="eval").body
    assert ast.unparse(annotation.value) == type(CALLS[name]).__name__, name
    types = annotation.slice.elts if isinstance(annotation.slice, ast.Tuple) else [annotation.slice]
    texts = [ast.unparse(each) for each in types]
    if isinstance(CALLS[name], rest.GetBytes | rest.PutBytes):
        return "Any", texts
    return texts[0], texts[1:]


def generated_name(model):
    if issubclass(model, Listing):
        return "Listing"
    qualified = class_name(f"{model.__module__}.{model.__name__}".replace(".", "__"))
    return qualified if hasattr(admin_answers, qualified) else model.__name__


def models_in(annotation):
    """The models that a type has, at any depth."""
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        inner = [field.annotation for field in annotation.model_fields.values()]
        return {annotation}.union(*map(models_in, inner))
    return set().union(*map(models_in, get_args(annotation)))


def spelled(module: Module) -> list[int]:
    """The lines that begin a path, or use a function that makes one."""
    makers = {"rivven_client.admin.http.path"}
    if module.name not in REGISTRY:
        makers.add("rivven_client.formats.registry.registry_path")
    return [line for line, name in module.uses() if name in makers] + [
        node.lineno for node in module.of(ast.Constant) if re.match("/v1(/|$)", str(node.value))
    ]


def test_each_rest_client_call_is_a_route_of_the_broker():
    assert len(CALLS) > 100
    assert [name for name, call in CALLS.items() if (call.method, call.route) not in served()] == []


def test_no_admin_api_call_is_declared_twice_in_the_rest_client():
    assert len({(call.method, call.route) for call in CALLS.values()}) == len(CALLS)


def test_rest_client_call_arguments_match_those_of_the_route():
    for name, call in CALLS.items():
        members = getattr(call, "members", ())
        assert len(declared(name)[1]) == call.route.count("{") + len(members), name
        if members:
            assert set(members) <= served()[call.method, call.route].request.model_fields.keys(), name


def test_each_rest_client_call_names_the_answer_of_its_route():
    for name, call in CALLS.items():
        model = served()[call.method, call.route].response
        if isinstance(call, rest.GetAll):
            [model] = get_args(model.model_fields["items"].annotation)
        if model is None:
            assert declared(name)[0] == "None" or isinstance(call, rest.PutBytes), name
        elif isinstance(model, Media):
            assert declared(name)[0] == "Any", name
        else:
            assert declared(name)[0] == f"answers.{generated_name(model)}", name


def test_generated_types_have_the_fields_of_the_models():
    """tests/dev/test_admin_manual.py compares the whole file, but needs a broker for that."""
    models = set().union(*(models_in(row.response) for row in served().values()))
    assert len(models) > 100
    for model in models:
        sent = {field.serialization_alias or name for name, field in model.model_fields.items()}
        typed = getattr(getattr(admin_answers, generated_name(model), None), "__annotations__", {})
        assert typed.keys() | {UNHEARD_FIELD} == sent | {UNHEARD_FIELD}, (
            f"{model.__name__}: run `python tools/write_admin_docs.py`"
        )


@pytest.mark.medium
def test_types_of_answers_are_imported_only_for_the_type_check():
    """Making their classes would slow down the start of every command."""
    for module in modules():
        guards = [node for node in module.of(ast.If) if ast.unparse(node.test) == "TYPE_CHECKING"]
        guarded = [statement for guard in guards for statement in guard.body]
        for node in module.of(ast.Import, ast.ImportFrom):
            names = [getattr(node, "module", None) or "", *(each.name for each in node.names)]
            assert node in guarded or not any(name.endswith("admin_answers") for name in names), module.path


def test_each_rest_client_call_is_used_and_no_api_path_is_hard_coded_elsewhere():
    clients = [each for name, each in select("rivven_cli", "rivven_client").items() if name not in MAY_SPELL]
    assert {each.path: lines for each in clients if (lines := spelled(each))} == {}
    used = {name.split(".")[3] for each in clients for _, name in each.uses() if ".rest." in name}
    assert CALLS.keys() - used == set()


@pytest.mark.parametrize(
    "text",
    [
        'api.get("/v1/users")',
        'api.get(f"/v1/{noun}")',
        'from rivven_client.admin.http import path; path("users")',
    ],
)
def test_rest_call_check_detects_a_hard_coded_api_path(text):
    assert spelled(Module("new", "new.py", text)) == [1]


@pytest.mark.parametrize(
    ("realm", "prefix"),
    [("", "/v1"), ("a b", "/v1/tenants/a%20b"), ("acme/p?", "/v1/tenants/acme/namespaces/p%3F")],
)
def test_rest_client_escapes_path_names_and_puts_other_arguments_into_the_body(realm, prefix):
    api = SimpleNamespace(post=lambda *sent: sent)
    sent = rest.add_members(api, "{a}/b", ["user:c"], realm=realm)
    assert sent == (f"{prefix}/roles/%7Ba%7D%2Fb/members", {"members": ["user:c"]})
