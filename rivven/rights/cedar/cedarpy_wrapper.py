"""Wraps the optional package `cedarpy`, which parses, validates and evaluates Cedar policies.

No other module imports it, and it is imported only when policies are first needed. Everything handed over and
returned is text, JSON or a *handle*, an object of `cedarpy` that callers only pass back. This module decides
nothing.
"""

from __future__ import annotations

import importlib
import json
from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any

from rivven.rights.cedar.nesting_limit import check_json

REASON_MAX = 500
"""The most characters of a Cedar error message that are shown."""


class CedarMissing(Exception):
    """The optional `cedarpy` package is not installed. The message is one line."""


class CedarRefused(Exception):
    """Cedar rejected a policy or schema. The message is its reason, in one line."""


@cache
def cedarpy() -> Any:
    """Import and return the `cedarpy` module. Raises CedarMissing."""
    try:
        return importlib.import_module("cedarpy")
    except ImportError as error:
        raise CedarMissing(f"the authorizer cedar needs a package: {error}") from None


def parse_schema(text: str) -> Any:
    """Parses a schema in Cedar's schema syntax, and returns `cedarpy`'s object for it. Raises
    CedarRefused.
    """
    try:
        return cedarpy().Schema.from_str(text, release_gil=True)
    except ValueError as error:
        raise CedarRefused(one_line(error)) from None


def parse_policy(text: str) -> dict[str, Any]:
    """Parses one Cedar policy, and returns its JSON form. Raises CedarRefused, also for a policy template."""
    try:
        form = cedarpy().policies_to_json_str(text)
        check_json(form)
        parsed = json.loads(form)
    except ValueError as error:
        raise CedarRefused(one_line(error)) from None
    if parsed["templates"]:
        raise CedarRefused(
            "the policy is a template with ?principal or ?resource, and templates are not supported"
        )
    (policy,) = parsed["staticPolicies"].values()
    return dict(policy)


def count_policies(text: str) -> int:
    """How many policies Cedar's own parser finds in a file. Raises CedarRefused."""
    try:
        parsed = json.loads(cedarpy().policies_to_json_str(text))
    except ValueError as error:
        raise CedarRefused(one_line(error)) from None
    return len(parsed["staticPolicies"]) + len(parsed["templates"])


def compile_policies(policies: Mapping[str, Mapping[str, Any]]) -> Any:
    """Compiles Cedar policies, given in JSON form by their ids, into a `cedarpy` policy set. Raises
    CedarRefused.
    """
    document = {"staticPolicies": policies, "templates": {}, "templateLinks": []}
    try:
        return cedarpy().PolicySet.from_json_str(json.dumps(document), release_gil=True)
    except ValueError as error:
        raise CedarRefused(one_line(error)) from None


def validate(statements: Iterable[str], schema: Any) -> list[tuple[str, str]]:
    """Returns the errors of Cedar's strict validation, as (policy @id or empty, reason)."""
    result = cedarpy().validate_policies("\n".join(statements), schema, release_gil=True)
    ids = result.id_annotations_by_policy_id
    found = []
    for error in result.errors:
        reason = one_line(error.error)
        own = f"for policy `{error.policy_id}`, "
        found.append((ids.get(error.policy_id, ""), reason.removeprefix(own)))
    if not result.validation_passed and not found:
        found.append(("", "the policies do not validate"))
    return found


def action_entities(schema: Any) -> list[dict[str, Any]]:
    """The actions a schema declares, with their groups, as entities."""
    known = json.loads(str(cedarpy().Entities.from_json_str("[]", schema)))
    return [entity for entity in known if entity["uid"]["type"].split("::")[-1] == "Action"]


def parse_entities(entities: list[dict[str, Any]]) -> Any:
    """Parse Cedar entities into a handle. Its `with_added_json_str` returns an extended copy. Raises
    ValueError.
    """
    return cedarpy().Entities.from_json_str(as_json(entities))


def as_json(entities: list[dict[str, Any]]) -> str:
    """Serialize entities to the JSON text that Cedar parses."""
    return json.dumps(entities)


def evaluate_request(
    policies: Any, request: dict[str, Any], entities: Any
) -> tuple[bool, list[str], list[str]]:
    """Evaluate a request: (allowed, ids of the determining policies, errors). Raises ValueError."""
    answer = cedarpy().is_authorized(request, policies, entities)
    diagnostics = answer.diagnostics
    return answer.allowed, diagnostics.reasons, diagnostics.errors


def one_line(error: object) -> str:
    """A library's error as one line. It is truncated, because some errors repeat their input."""
    text = " ".join(str(error).split())
    return text if len(text) <= REASON_MAX else text[:REASON_MAX] + "..."
