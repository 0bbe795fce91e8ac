"""HTTP requests that are generated from the catalogues of all routes."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from functools import cache
from hashlib import sha256
from urllib.parse import quote, urlencode

from rivven.api.permissions import Reach
from rivven.app.routes import all_console_routes, all_routes
from rivven.features.rest.cursor import decode_cursor
from rivven.features.rest.routes import ROUTES as RECORD_ROUTES
from rivven.http.admin.openapi_route import OpenApiDocument
from rivven.http.admin.routes import Route
from rivven_shared.wasm_signatures import split
from tests.features.tenants.isolation.aims import Ids, by_chance
from tests.features.tenants.isolation.modules import module
from tests.features.tenants.isolation.route_cases import (
    ALSO_THE_OPERATORS,
    CASES,
    LEFT_OUT,
    OPERATORS,
    TRAILS,
    VALUES,
)

CONSOLE = "/console/api"
REST = "/rest"
_NO_IDS = Ids()
_MOUNT = re.compile(r"/v1/tenants/\{tenant\}(/namespaces/\{namespace\})?(?=/)")


@dataclass(frozen=True)
class Listed:
    """A route without its mounts. `prefix` is empty in the Admin API."""

    row: Route
    prefix: str
    key: str
    """What `route_cases` calls it."""
    query: tuple[str, ...] = ()
    """The names in the query of a route for records, whose row has no models."""

    @property
    def carries_records(self):
        return self.row.path.startswith(f"{REST}/")

    @property
    def operators(self):
        return self.key in OPERATORS

    @property
    def manages_tenants(self):
        """Whether the operator may use it to look into a tenant, or to change one."""
        return self.operators or self.row.operator is not None or self.key in ALSO_THE_OPERATORS

    @property
    def shows_a_trail(self):
        return self.key in TRAILS

    @property
    def reads(self):
        return self.row.method == "GET"

    def paths(self):
        """The route's own path, and all mounts that it could have, whether the broker serves them or not."""
        path = self.row.path
        root = REST if self.carries_records else "/v1"
        if self.prefix or self.operators or not path.startswith(f"{root}/") or "{tenant}" in path:
            return [self.prefix + path]
        mounts = ("", "/tenants/{tenant}", "/tenants/{tenant}/namespaces/{namespace}")
        return [root + mount + path.removeprefix(root) for mount in mounts]

    def fields(self):
        """The names of the parameters and of all fields in the query and the body that can hold a text."""
        models = [model for model in (self.row.query, self.row.request) if model]
        texts = [name for model in models for name in _texts(model)]
        return [*self.row.parameters, *texts, *self.query]

    def varies_in(self, path, aim):
        """Equal for aims that give the same request, whatever the ids happen to be."""
        uses_ids, shares = (word in repr(CASES.get(self.key)) for word in ("{ids.", "{other}"))
        return repr(self.request(path, replace(aim, ids=_NO_IDS), "a/b")), (
            uses_ids and id(aim.ids),
            shares and aim.own,
        )

    def request(self, path, aim, realm, other="nobody/prod", url=""):
        """The URL and the body. `realm` fills the tenant and the namespace of the path."""
        tenant, _, namespace = realm.partition("/")
        place = {name: value for name, value in (("tenant", tenant), ("namespace", namespace)) if value}
        known = place | VALUES | CASES.get(self.key, {})
        words = {"name": aim.name, "ids": aim.ids, "realm": realm, "url": url}
        words["hex"] = sha256(aim.name.encode()).hexdigest()[:31]
        words["other"], _, words["other_namespace"] = other.partition("/")

        def filled(model):
            names = model.model_fields if model else ()
            # Without a namespace, a grouping is about the whole tenant, where a role's name is shared.
            required = [name for name in names if name in place or model.model_fields[name].is_required()]
            given = [name for name in (required if aim.null else names) if name in known]
            return {name: _formatted(known[name], words) for name in given}

        target = re.sub(r"\{(\w+)\}", lambda found: quote(_formatted(known[found[1]], words), safe=""), path)
        query = urlencode(filled(self.row.query), doseq=True)
        body = urlencode(CASES[self.key]).encode() if self.row.oauth_form else filled(self.row.request)
        if self.row.reads_body:
            body = module(aim.name, 2)
        if self.carries_records:
            case = _formatted(CASES[self.key], words)
            query = "" if aim.null else urlencode({name: case[name] for name in self.query if name in case})
            body = {"records": case.get("records")}
        return target + (query and f"?{query}"), None if self.reads else body


class _Unused:
    """Stands for the services that rows keep for their handlers. No handler runs here."""

    def __getattr__(self, _name):
        return self

    def __call__(self, *_given, **_named):
        return self


@cache
def catalogue():
    """Building the rows calls no service, so none has to run."""
    rows = all_routes(_Unused(), _Unused(), OpenApiDocument())
    paths = {(row.method, row.path) for row in rows}
    unmounted = [
        row
        for row in rows
        if not _MOUNT.match(row.path) or (row.method, _MOUNT.sub("/v1", row.path)) not in paths
    ]
    listed = [Listed(row, "", f"{row.method} {row.path}") for row in unmounted]
    for row in all_console_routes(unmounted, _Unused(), _Unused(), 1):
        shared = (row.method, row.path) in paths
        listed.append(Listed(row, CONSOLE, f"{row.method} {'' if shared else CONSOLE}{row.path}"))
    for row, query in RECORD_ROUTES:
        listed.append(Listed(row, "", f"{row.method} {row.path}", tuple(query)))
    return listed


def unclassified(listed):
    """What the author of a new route or field has to add to `route_cases`."""
    for route in listed:
        if route.key not in CASES and not route.operators:
            if route.row.reach is Reach.OPERATOR:
                yield f'Add "{route.key}" to OPERATORS.'
            else:
                yield f'Add "{route.key}" to CASES, with the values that let it succeed beyond VALUES.'
        elif route.operators != (route.row.reach is Reach.OPERATOR):
            yield f"{route.key} has the reach {route.row.reach.name}, and is listed otherwise."
        else:
            known = {"tenant", "namespace", *VALUES, *CASES.get(route.key, ()), *LEFT_OUT}
            for name in route.row.parameters if route.operators else route.fields():
                if name not in known:
                    yield f'{route.key} takes "{name}". Add it to VALUES, its case, or LEFT_OUT.'
    for key in (CASES.keys() | OPERATORS) - {route.key for route in listed}:
        yield f'There is no route "{key}". Remove it.'


@cache
def _texts(model):
    properties = model.model_json_schema().get("properties", {})
    return [name for name, schema in properties.items() if re.search(r"string|object|\$ref", repr(schema))]


def _formatted(value, words):
    if isinstance(value, dict):
        return {key: _formatted(inner, words) for key, inner in value.items()}
    if isinstance(value, list):
        return [_formatted(inner, words) for inner in value]
    return value.format(**words) if isinstance(value, str) else value


_CHANCE = re.compile(
    r".*_(at|until|for)_ms|created_ms|signature|time(stamp)?(_ms)?|instance|cluster_id|producer_id|session"
    r"|at_ms|token|kafka_password|password|access_token|felix_token|expires_in|kid|x|key_id|pem|rate"
    r"|statement|(name_)?digest|(requested|starts|finished)_ms|etags"
    r"|seconds_behind|causes"  # A cause of lag appears once it has lasted for some seconds.
)


_MEASURED = re.compile(r"request|seconds|fetched|storage|connections|groups|transactional_ids")
"""Figures of usage that count time or repeated requests, or that are measured once a second."""

_TIMED_FINDINGS = ("DISK_KEEPS_UP", "NEXT_EXPIRY")
"""Their texts have the duration of a node's syncs, and the minute in which its certificate expires."""

_TOLD_TO_THE_OPERATOR = "the revocation holds only outside tenants"
"""An operator who revokes a JWT learns which tenants trust its issuer, because these must revoke it too."""


def comparable(value):
    """JSON without what differs between any two brokers."""
    if isinstance(value, dict):
        if isinstance(used := value.get("used"), dict):
            value = value | {"used": {name: used[name] for name in used if not _MEASURED.search(name)}}
        if value.keys() in ({"records", "cursor"}, {"error_code", "message", "cursor"}):
            cursor = decode_cursor(value["cursor"])._replace(topic_id=None, valid_ms=0)
            value = value | {"cursor": repr(cursor)}
        if isinstance(value.get("healthy"), bool) and "findings" in value:
            # The parties' transforms have no runner, which becomes a finding at some time during a sweep.
            kept = [each for each in value["findings"] if each["code"] != "TRANSFORM_WITHOUT_RUNNER"]
            value = value | {"findings": kept, "healthy": not any(each["unhealthy"] for each in kept)}
        if isinstance(reason := value.get("reason"), str):  # A transform's description says the same.
            value = value | {"reason": reason.removeprefix("no runner is working on it").removeprefix("; ")}
        if value.get("code") in _TIMED_FINDINGS:
            value = value | {"text": None}
        if any(each.startswith(_TOLD_TO_THE_OPERATOR) for each in value.get("left_out") or ()):
            value = {key: inner for key, inner in value.items() if key != "left_out"}
        return {key: None if _CHANCE.fullmatch(key) else comparable(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return sorted((comparable(inner) for inner in value), key=repr)
    if isinstance(value, str):
        if value.startswith("rivven_"):  # A line of metrics.
            name, _, figure = value.rpartition(" ")
            return name if _MEASURED.search(name.partition("{")[0]) else (name, figure)
        return by_chance(value)
    return value


def without_the_chain(event):
    """An audit event without its place in the trail, the count of repeats, and a guessed serial number."""
    kept = {key: value for key, value in event.items() if key not in ("sequence", "previous", "signature")}
    kept["details"] = {
        key: value for key, value in event.get("details", {}).items() if key not in ("count", "key", "serial")
    }
    kept["reason"] = re.sub(r"#[0-9a-f]{16}", "#", event["reason"] or "")  # Each broker has its own key.
    # A Kafka request's id ends in the client's own correlation id.
    kept["request_id"] = re.sub(r"^(req-.*)-[0-9]+$", r"\1", event["request_id"] or "")
    kept["resource"] = re.sub(r"(?<=^exchanged-token:).*", "*", event["resource"] or "")
    if kept["details"].get("operator"):  # The request that makes the first tenant still has a counted id.
        del kept["request_id"]
    return kept


def content_of(answer):
    """The JSON of an answer, or else the lines of its text."""
    if answer.headers.get("content-type") == "application/wasm":  # Each broker signs with its own key.
        return repr(split(answer.text).code)
    is_json = "json" in answer.headers.get("content-type", "")
    return answer.json if is_json else answer.text.decode().splitlines()
