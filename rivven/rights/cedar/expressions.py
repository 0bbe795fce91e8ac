"""Inspects a Cedar policy in its JSON form, without evaluating it. Pure.

A policy has an *effect* (permit or forbid), a *scope* that constrains its principal, action and resource, and
*conditions* (``when`` and ``unless``). A condition is a tree of ``{operator: operands}``. For example,
``context.tls`` is ``{".": {"left": {"Var": "context"}, "attr": "tls"}}``.

The callers index policies by their scope, and learn from `mentions_of` what a cached decision depends on.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec import Struct

from rivven.rights.cedar.vocabulary import TENANT

Json = dict[str, Any]
Uid = tuple[str, str]
"""An entity as (type, id)."""


class Constraint(Struct, frozen=True):
    """The scope's constraint on the principal or the resource. If both fields are None, anything matches."""

    kind: str | None = None
    """The entity type that the principal or resource must have."""
    uid: Uid | None = None
    """The entity that the principal or resource must equal or be a member of."""

    def covers_type(self, kind: str) -> bool:
        """Whether every entity of the type satisfies the constraint."""
        return self.uid is None and self.kind in (None, kind)

    def reaches_type(self, kind: str) -> bool:
        """Whether some entity of the type can match. A resource's only parent entity is its tenant."""
        if self.kind not in (None, kind):
            return False
        return self.uid is None or self.uid[0] in (kind, TENANT)


class Mentions(Struct, frozen=True):
    """What the conditions of a policy refer to."""

    context: frozenset[str]
    """The context attributes that the policy reads, or ``*`` for the whole context."""
    probed: frozenset[str]
    """The context attributes tested with `has`, which gives false instead of an error if missing."""
    principal: frozenset[str]
    """The principal's attributes that the policy reads."""
    resource: bool
    action: bool
    entities: frozenset[Uid]


def constraint_of(scope: Json) -> Constraint:
    """Parse the principal or resource part of a Cedar policy's scope into a `Constraint`."""
    op = scope["op"]
    if op == "All":
        return Constraint()
    if op == "is":
        inner = scope.get("in")
        return Constraint(scope["entity_type"], _uid(inner["entity"]) if inner else None)
    return Constraint(uid=_uid(scope["entity"]))


def actions_of(scope: Json) -> tuple[Uid, ...] | None:
    """The actions (or action groups) the scope names, None for every action."""
    match scope["op"]:
        case "All":
            return None
        case "==":
            return (_uid(scope["entity"]),)
    named = scope["entities"] if "entities" in scope else [scope["entity"]]
    return tuple(_uid(entity) for entity in named)


def mentions_of(policy: Json) -> Mentions:
    """Returns the attributes and entities that a Cedar policy's conditions refer to, and the entities of its
    scope.
    """
    context: set[str] = set()
    probed: set[str] = set()
    entities: set[Uid] = set()
    principal: set[str] = set()
    variables: set[str] = set()
    for condition in policy["conditions"]:
        for name, node in nodes_of(condition["body"]):
            if _reads_context_attribute(name, node):
                attribute = str(node["attr"])
                context.add(attribute)
                if name == "has":
                    probed.add(attribute)
            elif name in (".", "has") and isinstance(node, dict) and node.get("left") == {"Var": "principal"}:
                principal.add(str(node["attr"]))
            elif name == "Var":
                variables.add(str(node))
            elif name == "__entity" and isinstance(node.get("type"), str):
                entities.add(_uid(node))
    if "context" in variables:
        context.add("*")
    for part in ("principal", "resource"):
        uid = constraint_of(policy[part]).uid
        if uid is not None:
            entities.add(uid)
    return Mentions(
        frozenset(context),
        frozenset(probed),
        frozenset(principal),
        "resource" in variables,
        "action" in variables,
        frozenset(entities),
    )


def unconditional(policy: Json) -> bool:
    """Whether no condition can keep the policy from applying within its scope."""
    return all(
        # Only `when { true }` and `unless { false }` are recognised.
        condition["body"] == {"Value": condition["kind"] == "when"}
        for condition in policy["conditions"]
    )


def without_resource(policy: Json) -> Json | None:
    """Rewrites a Cedar policy for the question whether an action is allowed on *some* resource of a type.

    A permit keeps its scope and the conditions that do not read the resource. A forbid applies to all
    resources only if neither its scope nor a condition depends on one; otherwise the result is None.
    """
    resource = constraint_of(policy["resource"])
    independent = [c for c in policy["conditions"] if not reads_variable(c["body"], "resource")]
    if policy["effect"] == "permit":
        kind = resource.kind or (resource.uid and resource.uid[0])
        scope = {"op": "is", "entity_type": kind} if kind else {"op": "All"}
        return {**policy, "resource": scope, "conditions": independent}
    if resource.uid is not None or len(independent) != len(policy["conditions"]):
        return None
    return policy


def reads_variable(body: Any, variable: str) -> bool:
    """Whether an expression reads `variable`, which is ``principal`` or ``resource``."""
    return any(name == "Var" and node == variable for name, node in nodes_of(body))


def nodes_of(body: Any) -> Iterator[tuple[str, Any]]:
    """Yield every (operator, operand) of an expression. Keys of record literals appear as operators too.

    The variable ``context`` within ``context.x`` is not yielded separately.
    """
    waiting = [body]
    while waiting:
        node = waiting.pop()
        if isinstance(node, list):
            waiting.extend(node)
        elif isinstance(node, dict):
            for name, value in node.items():
                yield name, value
                if not _reads_context_attribute(name, value):
                    waiting.append(value)


def _reads_context_attribute(name: str, node: Any) -> bool:
    """Whether an operator reads one attribute of the context."""
    return name in (".", "has") and isinstance(node, dict) and node.get("left") == {"Var": "context"}


def _uid(entity: Json) -> Uid:
    return (str(entity["type"]), str(entity["id"]))
