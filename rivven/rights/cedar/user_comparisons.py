"""Rewrites a Cedar policy so that it knows a user resource by both its spellings. Pure.

`rights.user_resources` defines the spellings. The request's resource is the principal,
``User::"User:alice"``, and the request's context carries the other entities that stand for it.

Each comparison with the resource is made to hold if it holds for either spelling. Evaluating the whole policy
once for each spelling would be wrong: an exception such as ``unless { resource == User::"admin" }`` would be
missed in one of the two, so that a permit would allow the very user that it leaves out.
"""

from __future__ import annotations

from typing import Any

from rivven.rights.cedar.expressions import Json, Uid, constraint_of, reads_variable
from rivven.rights.cedar.vocabulary import USER
from rivven.rights.user_resources import USER_PREFIX, equivalent_resource_names
from rivven.types import ResourceType

_PLAIN = "resource by its plain name"
"""The context attribute with the resource's plain name, or its principal if the plain name is ambiguous."""
_AS_CALLER = "resource as a caller"
"""The context attribute with the entity that the resource would be as the principal of a request."""

_COMPARISONS = frozenset({"==", "!=", "in", "is", "like", "contains", "containsAll", "containsAny"})


def substitute_attributes(name: str) -> dict[str, Uid]:
    """Returns the context attributes that rewritten policies read, for a request about the user `name`."""
    return {
        _PLAIN: (USER, equivalent_resource_names(ResourceType.USER, name)[-1]),
        _AS_CALLER: (USER, name.removeprefix(USER_PREFIX)),
    }


def match_both_user_spellings(policy: Json) -> Json:
    """Returns the policy for requests about users.

    A user in the scope's resource is dropped, so the caller must use the policy only for that user.
    """
    scope = policy["resource"]
    target = constraint_of(scope).uid
    if target is not None and target[0] == USER:
        scope = {"op": "is", "entity_type": USER}
    return {**policy, "resource": scope, "conditions": _rewrite_comparisons(policy["conditions"])}


def _rewrite_comparisons(node: Any) -> Any:
    """Rewrites the innermost comparisons of an expression that read the resource."""
    if isinstance(node, list):
        return [_rewrite_comparisons(each) for each in node]
    if not isinstance(node, dict):
        return node
    if "Value" in node:
        return node
    if "Record" in node:  # The keys of a record are no operators, whatever they are called.
        return {"Record": {key: _rewrite_comparisons(value) for key, value in node["Record"].items()}}
    inner = {key: _rewrite_comparisons(value) for key, value in node.items()}
    operator = next(iter(node), "")
    if operator not in _COMPARISONS or inner != node or not reads_variable(node, "resource"):
        return inner
    if operator in ("==", "!=") and reads_variable(node, "principal"):
        # Callers have one spelling. The caller who is called "User:alice" must not pass for alice.
        return _substitute_resource(node, _AS_CALLER)
    return {"&&" if operator == "!=" else "||": {"left": node, "right": _substitute_resource(node, _PLAIN)}}


def _substitute_resource(node: Any, attribute: str) -> Any:
    """Returns the expression with an attribute of the context in place of the resource."""
    if node == {"Var": "resource"}:
        return {".": {"left": {"Var": "context"}, "attr": attribute}}
    if isinstance(node, list):
        return [_substitute_resource(each, attribute) for each in node]
    if isinstance(node, dict):
        return {key: _substitute_resource(value, attribute) for key, value in node.items()}
    return node
