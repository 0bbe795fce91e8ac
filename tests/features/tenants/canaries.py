"""Requests with a secret in one field at a time, generated from the route tables and their models."""

from __future__ import annotations

import json
import re
from functools import cache
from urllib.parse import parse_qsl, quote, urlencode

import msgspec

from rivven.features.registry import route_table as registry
from rivven.features.registry.management_routes import OfferedMaxId, OfferedMode, OfferedSettings
from rivven.features.registry.registration_routes import OfferedSchema
from tests.features.tenants.isolation.aims import SHARED

MARK = "CANARY"
"""Stands for the secret in a generated request."""

_REGISTRY_BODIES = {
    "/config": (OfferedSettings, {}),
    "/mode": (OfferedMode, {"mode": "READWRITE"}),
    "/schemas/max-id": (OfferedMaxId, {"maxId": 0}),
    "/": (OfferedSchema, {"schema": '"string"'}),
}
_REGISTRY_QUERY = dict.fromkeys(("subject", "subjectPrefix", "key", "value", "format", MARK), MARK)
_GRANT = "urn:ietf:params:oauth:grant-type:"
_JWT = "urn:ietf:params:oauth:token-type:jwt"
_FORMS = (
    {"grant_type": "client_credentials", "client_id": "alice", "client_secret": "wrong"},
    {"grant_type": "client_credentials", "client_assertion": "a"}
    | {"client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"},
    {"grant_type": f"{_GRANT}jwt-bearer", "assertion": "a"},
    {"grant_type": f"{_GRANT}token-exchange", "subject_token": "a", "subject_token_type": _JWT}
    | {"requested_token_type": _JWT},
)


def filled(url, body, secret):
    """The request with the secret in the place of `MARK`."""
    word = quote(secret, safe="")
    if isinstance(body, bytes):
        return url.replace(MARK, word), body.replace(MARK.encode(), word.encode())
    return url.replace(MARK, word), json.loads(json.dumps(body).replace(MARK, secret))


def of_route(route, aim, realm, url):
    """Each URL and body for a route of the Admin API or the console."""
    row, own = route.row, route.paths()[0]

    def request(path):
        return route.request(path, aim, realm, "acme/default", url)

    target, body = request(own)
    place, _, query = target.partition("?")
    query = _with_required(_schema(row.query), dict(parse_qsl(query))) if row.query else {}
    body = _with_required(_schema(row.request), body) if row.request else body
    tail = f"?{urlencode(query)}" if query else ""
    for name in re.findall(r"\{\w+\}", own):
        yield request(own.replace(name, MARK))[0].partition("?")[0] + tail, body
    for each in _variants(_schema(row.query), query) if row.query else ():
        yield f"{place}?{urlencode(each, doseq=True)}", body
    for each in _variants(_schema(row.request), body) if row.request else ():
        yield place + tail, each
    for name in ("scope", "resource", "audience", MARK) if row.oauth_form else ():
        yield place, urlencode({"grant_type": "client_credentials", name: MARK}).encode()


def token_forms():
    """The logins at a tenant's token endpoint that bring their credential in the form."""
    return [urlencode(form | {name: MARK}).encode() for form in _FORMS for name in form]


def of_registry():
    """Each method, URL and body for the schema registry."""
    usual = {"{subject}": f"{SHARED}-value", "{context}": ".other"}
    for row in sorted(registry.ROUTES, key=lambda row: row.method == "DELETE"):
        model, body = next(v for start, v in _REGISTRY_BODIES.items() if f"{row.path}/".startswith(start))
        names = re.findall(r"\{\w+\}", row.path)
        for marked in (*names, None):
            url = row.path
            for name in names:
                url = url.replace(name, MARK if name == marked else usual.get(name, "1"))
            yield row.method, f"/registry{url}?{urlencode({} if marked else _REGISTRY_QUERY)}", body
        yield row.method, f"/registry/contexts/{MARK}{url}", body
        for each in _variants(_schema(model), body) if row.path and row.method in ("POST", "PUT") else ():
            yield row.method, f"/registry{url}", each


@cache
def _schema(model):
    """The model's JSON Schema without references. A model within itself is left open."""
    whole = msgspec.json.schema(model) if issubclass(model, msgspec.Struct) else model.model_json_schema()

    def inline(part, above):
        if isinstance(part, list):
            return [inline(each, above) for each in part]
        if not isinstance(part, dict):
            return part
        if name := part.get("$ref", "").rpartition("/")[2]:
            return {} if name in above else inline(whole["$defs"][name], {*above, name})
        return {key: inline(inner, above) for key, inner in part.items() if key != "$defs"}

    return inline(whole, set())


def _choices(schema):
    choices = schema.get("anyOf") or schema.get("oneOf") or [schema]
    return [each for each in choices if each.get("type") != "null"]


def _with_required(schema, given):
    return {name: _sample(schema["properties"][name]) for name in schema.get("required", ())} | given


def _sample(schema):
    schema = _choices(schema)[0]
    if "enum" in schema or "const" in schema:
        return schema["const"] if "const" in schema else schema["enum"][0]
    if schema.get("type") == "array":
        return [_sample(each) for each in schema.get("prefixItems") or [schema.get("items", {})]]
    if schema.get("type") == "object":
        return _with_required(schema, {})
    return {"integer": 1, "number": 1, "boolean": False}.get(schema.get("type"), SHARED)


def _variants(schema, valid=None):
    """`valid` with `MARK` in one place. Numbers and truth values are left out: they cannot hold a text."""
    for choice in _choices(schema):
        sample = _sample(choice)
        value = valid if isinstance(valid, type(sample)) or (valid and "type" not in choice) else sample
        if isinstance(value, str):
            yield MARK
            if value != SHARED and SHARED in value:  # Such as `user:orders`.
                yield value.replace(SHARED, MARK)
        elif isinstance(value, list):
            items = choice.get("prefixItems") or [choice.get("items") or {}]
            value = value or sample
            for at, item in enumerate(items):
                yield from ([*value[:at], each, *value[at + 1 :]] for each in _variants(item, value[at]))
        elif isinstance(value, dict):
            other = choice.get("additionalProperties")
            other = other if isinstance(other, dict) else {}
            if "properties" not in choice:
                yield value | {MARK: _sample(other)}
            for name, field in (choice.get("properties") or dict.fromkeys(value or [SHARED], other)).items():
                yield from (value | {name: each} for each in _variants(field, value.get(name)))
