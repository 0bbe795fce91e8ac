"""Evaluates a request with Cedar, using only the policies that can match it.

A policy's *scope* is its part before the conditions, which names principal, actions and resource. Policies
are grouped by their scope. In Cedar any forbid wins, and otherwise any permit. Combining the answers of the
matching groups therefore gives the same result as evaluating all policies, and unrelated policies add no
cost.

A *uid* identifies a Cedar entity, as (type, id).

This module must not cache answers (`engine` does) or read policy files.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from rivven.rights.cedar import cedarpy_wrapper
from rivven.rights.cedar.expressions import Json, Uid, actions_of, constraint_of, mentions_of
from rivven.rights.cedar.nesting_limit import merge_conditions
from rivven.rights.cedar.user_comparisons import match_both_user_spellings, substitute_attributes
from rivven.rights.cedar.vocabulary import (
    ACTION,
    ACTIONS,
    GROUP,
    RESOURCES,
    ROLE,
    TENANT,
    UNNAMED,
    USER,
    action_of,
)
from rivven.rights.operations import NAMEABLE_OPERATIONS
from rivven.rights.user_resources import equivalent_resource_names
from rivven.types import Operation, ResourceType
from rivven_shared.names.certificates import user_key

PRINCIPALS_MAX = 4_096
"""The most principals whose parsed Cedar entities are cached, about 2 KB each."""

_POLICY_OF_ERROR = re.compile(r"error while evaluating policy `([^`]+)`: (.*)", re.DOTALL)

SUBJECT = "certificate subject"
"""The type under which a forbid is grouped if it names a user by a subject. No Cedar type has a space."""

_Principal = tuple[str, tuple[str, ...], tuple[str, ...], tuple[str, ...] | None, tuple[Uid, ...]]


@dataclass(frozen=True, slots=True)
class Asker:
    """The caller of a request as Cedar sees it: the user's name, groups, roles and token scope, and the
    request's context in Cedar's JSON.

    Unknown attributes are omitted. A policy that reads one fails, which denies the request.
    """

    user: str
    groups: tuple[str, ...]
    roles: tuple[str, ...]
    scope: tuple[str, ...] | None
    context: Json
    tenant: str = ""

    @property
    def tenants(self) -> tuple[Uid, ...]:
        """The Cedar entity of the user's tenant, which is the parent of the user and of every resource but
        the cluster. Empty for a user outside any tenant.
        """
        return ((TENANT, self.tenant),) if self.tenant else ()

    @property
    def uids(self) -> list[Uid]:
        """The `scope_key` of the policies about the principal, and about what it is a member of."""
        groups = [(GROUP, group) for group in self.groups]
        return [*uids_of_user(self.user), *groups, *((ROLE, role) for role in self.roles), *self.tenants]


def uids_of_user(name: str) -> list[Uid]:
    key = user_key(name)
    return [(USER, name), (SUBJECT, key)] if key else [(USER, name)]


def scope_key(policy: Json) -> Uid | None:
    """Whom a policy's scope names. A forbid holds for a certificate's subject in any spelling."""
    uid = constraint_of(policy["principal"]).uid
    if uid and uid[0] == USER and policy["effect"] == "forbid" and (key := user_key(uid[1])):
        return SUBJECT, key
    return uid


@dataclass(slots=True)
class PolicyOutcome:
    """What the policies say: ids of the forbids and permits that apply, and what failed (policy, reason)."""

    forbids: list[str] = field(default_factory=list)
    permits: list[str] = field(default_factory=list)
    errors: list[tuple[str, str]] = field(default_factory=list)

    @property
    def permitted(self) -> bool:
        return bool(self.permits) and not self.forbids and not self.errors


class Compiled:
    """Policies compiled together. Requests that match the same policies share one object."""

    __slots__ = ("handle",)

    def __init__(self, policies: Mapping[str, Json]) -> None:
        self.handle = cedarpy_wrapper.compile_policies(
            {name: merge_conditions(policy) for name, policy in policies.items()}
        )


_BUILT_IN_ACTIONS = frozenset(ACTIONS.values())
_ScopeGroup = dict[tuple[str, str], Compiled]
"""The compiled policies that share one principal and resource constraint, by (action, resource type)."""


def _compile_group(policies: Mapping[str, Json]) -> _ScopeGroup:
    """Compile policies per action and resource type, because Cedar evaluates every policy it is given."""
    targets = {name: constraint_of(policy["resource"]) for name, policy in policies.items()}
    compiled: dict[tuple[bool, tuple[str, ...]], Compiled] = {}
    by_action: _ScopeGroup = {}
    for resource_type, operations in NAMEABLE_OPERATIONS.items():
        kind = RESOURCES[resource_type]
        actions = [ACTIONS[operation] for operation in operations]
        if resource_type is ResourceType.CLUSTER:
            actions.append(UNNAMED)
        for action in actions:
            names = tuple(
                name
                for name, policy in policies.items()
                if can_match(policy, action) and targets[name].reaches_type(kind)
            )
            if names:
                chosen = {name: policies[name] for name in names}
                if kind == USER:
                    chosen = {name: match_both_user_spellings(policy) for name, policy in chosen.items()}
                rewritten = kind == USER and any(chosen[name] != policies[name] for name in names)
                key = (rewritten, names)
                if key not in compiled:
                    compiled[key] = Compiled({name: _for_any_action(chosen[name]) for name in names})
                by_action[action, kind] = compiled[key]
    return by_action


def can_match(policy: Json, action: str) -> bool:
    """Whether a policy's scope can match the action. An action group of a custom schema may match it.

    A permit matches Erase only by its name, so that a permit for any action does not include it.
    """
    actions = actions_of(policy["action"])
    if action == UNNAMED:
        return actions is None and policy["effect"] == "forbid"
    if action == ACTIONS[Operation.ERASE] and policy["effect"] == "permit":
        return (ACTION, action) in (actions or ())
    return actions is None or any(name == action or name not in _BUILT_IN_ACTIONS for _type, name in actions)


def _for_any_action(policy: Json) -> Json:
    """Drops the actions from a scope if `can_match` decides exactly what Cedar would. Comparing them again
    takes Cedar a third of its time. Only Cedar knows the action groups and types of a custom schema.
    """
    named = actions_of(policy["action"]) or ()
    if all(kind == ACTION and name in _BUILT_IN_ACTIONS for kind, name in named):
        return {**policy, "action": {"op": "All"}}
    return policy


def _reads_action(policy: Json) -> bool:
    """Whether the policy's result can differ between the actions that it is indexed under."""
    named = actions_of(policy["action"]) or ()
    return mentions_of(policy).action or any(name not in _BUILT_IN_ACTIONS for _type, name in named)


class Evaluator:
    """Evaluates policies (Cedar's JSON form by the id they report). Raises CedarRefused if they do not
    compile.

    `actions` are the entities of a schema's actions, for schemas that group them.
    """

    def __init__(self, policies: Mapping[str, Json], actions: Iterable[Json] = ()) -> None:
        self._actions = list(actions)
        by_scope: dict[tuple[Uid | None, Uid | None], dict[str, Json]] = {}
        for name, policy in policies.items():
            who = scope_key(policy)
            group = by_scope.setdefault((who, constraint_of(policy["resource"]).uid), {})
            group[name] = policy
            if who and who[0] == SUBJECT:  # Only that user reaches the group. Cedar would compare the text.
                group[name] = {**policy, "principal": {"op": "All"}}
        self._groups = {key: _compile_group(found) for key, found in by_scope.items()}
        self.reads_action = any(map(_reads_action, policies.values()))
        """Whether any policy's result can depend on which of its actions is requested."""
        self._principal = lru_cache(PRINCIPALS_MAX)(self._parse_principal)

    def evaluate(
        self, asker: Asker, operation: Operation, resource_type: ResourceType, name: str
    ) -> PolicyOutcome:
        """What the policies say about one action. Raises ValueError for names Cedar cannot take."""
        resource = (RESOURCES[resource_type], name)
        action = action_of(operation, resource_type)
        outcome = PolicyOutcome()
        reached = self.matching_groups(asker, operation, resource_type, name)
        if action is None or not reached:
            return outcome
        context = asker.context
        resources = {resource}
        if resource_type is ResourceType.USER:
            others = substitute_attributes(name)
            context = context | {key: {"__entity": _json_uid(uid)} for key, uid in others.items()}
            resources.update(others.values())
        request = {
            "principal": _json_uid((USER, asker.user)),
            "action": _json_uid((ACTION, action)),
            "resource": _json_uid(resource),
            "context": context,
        }
        entities = self._principal((asker.user, asker.groups, asker.roles, asker.scope, asker.tenants))
        # If the resource is the asking user, its entity is there already.
        resources.discard((USER, asker.user))
        if resources:
            added = [_resource_entity(each, asker.tenants) for each in resources]
            entities = entities.with_added_json_str(cedarpy_wrapper.as_json(added))
        for compiled in reached:
            _merge_into_outcome(
                outcome, *cedarpy_wrapper.evaluate_request(compiled.handle, request, entities)
            )
        return outcome

    def matching_groups(
        self, asker: Asker, operation: Operation, resource_type: ResourceType, name: str
    ) -> tuple[Compiled, ...]:
        """Returns the compiled groups of policies whose scope can match an action. Equal groups are the same
        object, so results can be compared.
        """
        kind = RESOURCES[resource_type]
        found = []
        question = (action_of(operation, resource_type) or "", kind)
        named = [(kind, spelling) for spelling in equivalent_resource_names(resource_type, name)]
        # None stands for the policies whose scope names no particular principal, or no particular resource.
        for principal in (None, *dict.fromkeys(asker.uids)):
            for target in (None, *named, *asker.tenants):
                by_action = self._groups.get((principal, target))
                if by_action is not None and question in by_action:
                    found.append(by_action[question])
        return tuple(found)

    def _parse_principal(self, principal: _Principal) -> Any:
        user, groups, roles, scope, tenants = principal
        attributes: Json = {"name": user}
        if scope is not None:
            attributes["scope"] = list(scope)
        parents = [(GROUP, group) for group in groups] + [(ROLE, role) for role in roles]
        entity = {
            "uid": _json_uid((USER, user)),
            "attrs": attributes,
            "parents": [_json_uid(uid) for uid in dict.fromkeys((*parents, *tenants))],
        }
        return cedarpy_wrapper.parse_entities([entity, *self._actions])


def _merge_into_outcome(outcome: PolicyOutcome, allowed: bool, reasons: list[str], errors: list[str]) -> None:
    """Adds Cedar's answer for one group of policies to `outcome`. `reasons` are the ids of the policies that
    decided it.
    """
    if allowed:
        outcome.permits.extend(reasons)
    else:
        outcome.forbids.extend(reasons)
    for error in errors:
        known = _POLICY_OF_ERROR.match(error)
        policy_id, reason = known.groups() if known else ("", error)
        outcome.errors.append((policy_id, cedarpy_wrapper.one_line(reason)))


def _json_uid(uid: Uid) -> Json:
    return {"type": uid[0], "id": uid[1]}


def _resource_entity(resource: Uid, tenants: tuple[Uid, ...]) -> Json:
    if resource[0] == RESOURCES[ResourceType.CLUSTER]:
        return {"uid": _json_uid(resource), "attrs": {}, "parents": []}
    return {
        "uid": _json_uid(resource),
        "attrs": {"name": resource[1]},
        "parents": list(map(_json_uid, tenants)),
    }
