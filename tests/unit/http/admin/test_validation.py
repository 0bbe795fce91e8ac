"""A request with very many errors is refused after the first few, and a short one is told all of them."""

import json
from types import SimpleNamespace

import pytest
from pydantic import Field, ValidationError

from rivven.app.routes import all_console_routes, all_routes
from rivven.http.admin import validation
from rivven.http.admin.first_errors import raise_first_errors
from rivven.http.admin.openapi_route import OpenApiDocument
from rivven.http.admin.problem_details import FIELDS_MAX, Problem
from rivven.http.admin.routes import Input

MANY = 5_000
UNKNOWN = {f"unknown-{number}": 1 for number in range(MANY)}


class Rule(Input):
    topics: list[str] = []
    kind: str = Field(alias="type")


class Body(Input):
    rules: list[Rule] = []
    first: Rule | None = None
    settings: dict[str, str] = {}


class Unused:
    """Stands for the services while the routes are only listed."""

    def __getattr__(self, _name):
        return self

    def __call__(self, *_arguments, **_keywords):
        return self


def validate(body, query=b""):
    row = SimpleNamespace(query=Body, request=Body, optional_body=False)
    return validation.validate_request(row, query, json.dumps(body).encode())


def refused_fields(body, query=b""):
    with pytest.raises(Problem) as refusal:
        validate(body, query)
    assert refusal.value.status == 422
    return [each.field for each in refusal.value.fields]


@pytest.mark.parametrize(
    ("body", "query", "first"),
    [
        ({"rules": [1] * MANY}, b"", "body.rules.0"),
        ({"rules": [{"type": "a", "topics": [1] * MANY}]}, b"", "body.rules.0.topics.0"),
        ({"rules": [{"type": "a", "topics": [1] * 50}] * 100}, b"", "body.rules.0.topics.0"),
        ({"rules": [{"type": "a"}] * MANY + [{}] * MANY}, b"", f"body.rules.{MANY}.type"),
        ({"settings": UNKNOWN}, b"", "body.settings.unknown-0"),
        (UNKNOWN, b"", "body.unknown-0"),
        ({"first": UNKNOWN | {"type": "a"}}, b"", "body.first.unknown-0"),
        ({}, "&".join(UNKNOWN).encode(), "query.unknown-0"),
    ],
    ids=range(8),
)
def test_only_a_few_errors_of_a_long_request_are_collected(monkeypatch, body, query, first):
    counts, from_validation = [], validation.from_validation
    monkeypatch.setattr(
        validation, "from_validation", lambda all_: counts.append(len(all_)) or from_validation(all_)
    )
    assert refused_fields(body, query)[0] == first
    assert counts[0] < 2 * FIELDS_MAX


def test_short_request_is_told_every_error():
    assert refused_fields({"rules": [1, {"type": "a"}, {}]}) == ["body.rules.0", "body.rules.2.type"]


def test_long_valid_request_is_read_whole_into_its_own_model():
    body = {"rules": [{"type": "a", "topics": ["t"]}] * MANY}
    assert validate(body)["body"] == Body.model_validate(body)


@pytest.mark.medium
def test_every_request_model_stops_early_and_names_errors_that_the_model_has():
    services = Unused()
    rows = all_routes(services, services, OpenApiDocument())
    rows += all_console_routes(rows, services, services, 1)
    wrong = [[[[]]]] * 300
    for model in {each for row in rows for each in (row.request, row.query) if each is not None}:
        names = [field.alias or name for name, field in model.model_fields.items()]
        unknown = dict.fromkeys(list(UNKNOWN)[:300], wrong)
        for value in (unknown | dict.fromkeys(names, wrong), dict.fromkeys(names, unknown)):
            every = error_places(model.model_validate, value)
            first = error_places(lambda given, model=model: raise_first_errors(model, given), value)
            assert len(first) < 200, model
            assert bool(first) == bool(every), model
            # The model may refuse a list for its length, where the search has stopped at its first item.
            assert {place[:1] for place in first} <= {place[:1] for place in every}, model


def error_places(check, value):
    try:
        check(value)
    except ValidationError as error:
        return [each["loc"] for each in error.errors()]
    return []
