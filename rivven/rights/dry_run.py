"""Evaluates candidate rules on recorded or test requests, whose details may be incomplete.

If an answer depends on unknown details, it names them instead of guessing. It must not read files or logs,
and its only state is in the engines' caches.

A `Question` is one authorization request. Each engine of the candidate either decides it, or names the
attributes that it lacks. The answer is certain if all engines decide, or if one denies, because no other
engine can undo a denial.

Policy tests and the replay of an audit trail use it. An operation may be *implied* by another, as Describe is
by Read, so the policies for both count.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from rivven.rights import cluster_right_shortcuts
from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer import Action, Authorizer, Decision, Subject, Verdict
from rivven.rights.authorizer_chain import combine
from rivven.rights.cedar.engine import CompiledPolicies, context_of, implying_operations
from rivven.rights.cedar.evaluation import SUBJECT, Asker, PolicyOutcome, can_match, scope_key, uids_of_user
from rivven.rights.cedar.validated_policies import Policy
from rivven.rights.cedar.vocabulary import CONTEXT, GROUP, RESOURCES, ROLE, USER, action_of
from rivven.rights.rbac import RbacAuthorizer, ScopeCeiling
from rivven.rights.roles import FileRoles, RoleDirectory
from rivven.rights.user_resources import equivalent_resource_names
from rivven.types import WILDCARD, AclBinding, Operation, Principal, ResourceType

_LACKING = re.compile(r"record does not have the attribute `(\w+)`")

_NOT_IN_SCHEMA = Decision.no_opinion("the Cedar schema does not cover this operation on this resource type")


@dataclass(frozen=True, slots=True)
class Question:
    """One authorisation request to evaluate, whose details may be partly unknown.

    `groups` is None if unknown. `roles` are added to those of the candidate. `scope` is the token's, None
    without one. `context` holds plain values of the attributes in `vocabulary.CONTEXT` that are known. A
    resource of the name ``*`` stands for some resource of its type (see `authorizer_chain.wildcard_action`).
    """

    principal: Principal
    action: Action
    groups: tuple[str, ...] | None = ()
    roles: tuple[str, ...] = ()
    scope: tuple[str, ...] | None = None
    scope_known: bool = True
    context: Mapping[str, Any] = field(default_factory=dict)

    @property
    def subject(self) -> Subject:
        """The subject to pass to the engines."""
        return Subject(self.principal, str(self.context.get("address", "")), groups=self.groups or ())

    @property
    def is_about_any_resource(self) -> bool:
        """Whether this authorization request asks about any resource of a type, and not about a named one."""
        return self.action.resource_name == WILDCARD


@dataclass(frozen=True, slots=True)
class TrialAnswer:
    """The answer of candidate rules to one authorization request. `decision` is None if it depends on unknown
    attributes of the request, which `missing` lists.
    """

    decision: Decision | None
    missing: tuple[str, ...] = ()


class _GivenRoles:
    """A `roles.UserRoles` that holds the roles given in a `Question`."""

    def __init__(self) -> None:
        self.version = 0
        self._roles: dict[str, tuple[str, ...]] = {}

    def roles_of(self, name: str) -> tuple[str, ...]:
        return self._roles.get(name, ())

    def names(self) -> list[str]:
        return list(self._roles)

    def replace(self, name: str, roles: tuple[str, ...]) -> None:
        given = {name: roles} if roles else {}
        if given != self._roles:
            self._roles = given
            self.version += 1


class Candidate:
    """A set of Cedar policies, roles and ACLs to try out. Each of the three is optional.

    Roles grant permissions only if `decides_by_roles`. Otherwise they just give the memberships that policies
    and ACLs refer to. `roles` is None if the memberships are unknown.
    """

    def __init__(
        self,
        policies: CompiledPolicies | None,
        roles: FileRoles | None,
        *,
        decides_by_roles: bool,
        acls: tuple[AclBinding, ...] | None = None,
    ) -> None:
        self._policies = policies
        self._given = _GivenRoles()
        self._roles = RoleDirectory(users=self._given)
        self._roles_known = roles is not None
        if roles is not None:
            self._roles.replace_file(roles)
        self._by_group = any(binding.member.startswith("Group:") for binding in self._roles.bindings())
        """Whether any role is bound to a group, so that a user's roles depend on its groups."""
        self._rbac = RbacAuthorizer(self._roles) if decides_by_roles else None
        self._acl = None if acls is None else AclAuthorizer(lambda: (1, acls), self._roles)
        self._attributes_used = _attributes_used(acls or ())

    def ask(self, question: Question, *, scoped: bool = False) -> TrialAnswer:
        """Returns the decision that a request would get, or the missing attributes that it depends on.

        The token's scope limits the decision only if `scoped`.
        """
        rules = _RulesOnTrial(self, question, scoped)
        try:
            own = rules.decide(question.subject, question.action)
            # A grant is certain, even if the right on the cluster depends on something unknown.
            if own.allowed or question.is_about_any_resource:
                return TrialAnswer(own)
            subject = replace(question.subject, scope=question.scope)
            return TrialAnswer(cluster_right_shortcuts.decide(rules, subject, question.action).decision)
        except _Undecided as undecided:
            return TrialAnswer(None, undecided.args)

    def ask_engines(self, question: Question) -> TrialAnswer:
        """Like `ask`, but without shortcuts and scopes."""
        self._given.replace(question.principal.name, question.roles)
        answers = []
        if self._acl is not None:
            answers.append(self._ask_acls(self._acl, question))
        if self._rbac is not None:
            answers.append(self._ask_roles(self._rbac, question))
        if self._policies is not None:
            answers.append(self._ask_policies(self._policies, question))
        decisions = [answer.decision for answer in answers if answer.decision is not None]
        denied = any(decision.verdict is Verdict.DENY for decision in decisions)
        if denied or len(decisions) == len(answers):
            return TrialAnswer(combine(decisions))
        return TrialAnswer(None, tuple(dict.fromkeys(name for answer in answers for name in answer.missing)))

    def within_scope(self, question: Question) -> Decision:
        """Whether the action of an authorization request is within the scope of the request's token."""
        assert question.scope is not None
        operation, resource_type, _name = question.action
        ceiling = ScopeCeiling(self._roles)
        if question.is_about_any_resource:
            return ceiling.permits_any(question.scope, operation, resource_type)
        return ceiling.permits(question.scope, question.action)

    def _ask_acls(self, engine: AclAuthorizer, question: Question) -> TrialAnswer:
        decision = _ask_engine(engine, question)
        # Unknown details can only make more rules apply, and no rule undoes a denial.
        if decision.verdict is Verdict.DENY:
            return TrialAnswer(decision)
        used = self._attributes_used.get(question.action.resource_type, ())
        by_role = "Role" in used
        missing = []
        if question.groups is None and ("Group" in used or (by_role and self._by_group)):
            missing.append("groups")
        if by_role and not self._roles_known:
            missing.append("roles")
        if "address" in used and "address" not in question.context:
            missing.append("context.address")
        return TrialAnswer(None, tuple(missing)) if missing else TrialAnswer(decision)

    def _ask_roles(self, engine: RbacAuthorizer, question: Question) -> TrialAnswer:
        decision = _ask_engine(engine, question)
        # Roles only allow: what is allowed without the groups is allowed with them.
        if question.groups is None and self._by_group and not decision.allowed:
            return TrialAnswer(None, ("groups",))
        return TrialAnswer(decision)

    def _ask_policies(self, rules: CompiledPolicies, question: Question) -> TrialAnswer:
        """Evaluate the Cedar policies for a request, unless their decision depends on an attribute that the
        request lacks.
        """
        operation, resource_type, name = question.action
        if question.principal.kind != USER or action_of(operation, resource_type) is None:
            return TrialAnswer(_NOT_IN_SCHEMA)
        user = question.principal.name
        groups = question.groups or ()
        roles = self._roles.roles_of(user, groups)
        asker = Asker(user, groups, roles, question.scope, context_of(question.context))
        # This loop only looks for unknowns that matter. It ends once the answer is certain, and the broker's
        # own evaluation below then gives the decision.
        for asked in (operation, *implying_operations(operation, resource_type)):
            if question.is_about_any_resource:
                outcome = rules.blind.evaluate(asker, asked, resource_type, "")
            else:
                outcome = rules.exact.evaluate(asker, asked, resource_type, name)
            if outcome.forbids:
                # A forbid on an implying operation only grants nothing. One on the requested operation
                # denies.
                if asked is operation:
                    break
                continue
            # An implying operation can only grant, so its unknowns matter only if a permit is involved.
            unsure, missing = self._missing_attributes(rules, question, asked, outcome)
            may_grant = bool(outcome.permits) or any(policy.permits for policy in unsure)
            if missing and (asked is operation or may_grant):
                return TrialAnswer(None, missing)
            if outcome.permitted or (asked is operation and outcome.errors):
                break
        if question.is_about_any_resource:
            return TrialAnswer(rules.decide_any(asker, operation, resource_type))
        return TrialAnswer(rules.decide_named(asker, operation, resource_type, name))

    def _missing_attributes(
        self, rules: CompiledPolicies, question: Question, asked: Operation, outcome: PolicyOutcome
    ) -> tuple[list[Policy], tuple[str, ...]]:
        """Returns the policies that depend on unknown attributes, and the names of those attributes."""
        unknown = set(CONTEXT) - set(question.context)
        lacking: dict[str, set[str]] = {}
        # A policy that reads an attribute which the context lacks fails, and Cedar's error names it.
        for name, reason in outcome.errors:
            read = _LACKING.search(reason)
            if read and read[1] in unknown:
                lacking.setdefault(name, set()).add(f"context.{read[1]}")
        unsure = []
        names = dict[str, None]()
        for policy in _policies_in_scope(rules, question, asked):
            found = lacking.get(policy.id, set()) | self._silently_missing_attributes(
                policy, question, unknown
            )
            if found:
                unsure.append(policy)
                names.update(dict.fromkeys(sorted(found)))
        return unsure, tuple(names)

    def _silently_missing_attributes(self, policy: Policy, question: Question, unknown: set[str]) -> set[str]:
        """Returns the names of the unknown request attributes that a Cedar policy depends on, but whose
        absence would not make its evaluation fail.
        """
        mentions = policy.mentions
        kinds = {kind for kind, _name in mentions.entities}
        found = {f"context.{name}" for name in mentions.probed & unknown}
        if "*" in mentions.context:
            found |= {f"context.{name}" for name in unknown}
        if question.groups is None and (GROUP in kinds or (ROLE in kinds and self._by_group)):
            found.add("groups")
        if not self._roles_known and ROLE in kinds:
            found.add("roles")
        if not question.scope_known and "scope" in mentions.principal:
            found.add("scope")
        return found


class _Undecided(Exception):
    """A decision depends on the unknown attributes that are the arguments."""


@dataclass(frozen=True, slots=True)
class _RulesOnTrial:
    """A candidate as `cluster_right_shortcuts.DecidingRules`, for the caller of one question. Raises
    `_Undecided`.
    """

    candidate: Candidate
    question: Question
    scoped: bool

    def decide(self, subject: Subject, action: Action) -> Decision:
        answer = self.candidate.ask_engines(replace(self.question, action=action))
        if answer.decision is None:
            raise _Undecided(*answer.missing)
        return self.within_scope(subject, action, answer.decision)

    def within_scope(self, subject: Subject, action: Action, decision: Decision) -> Decision:
        if not self.scoped or self.question.scope is None or not decision.allowed:
            return decision
        within = self.candidate.within_scope(replace(self.question, action=action))
        return decision if within.allowed else within


def _ask_engine(engine: Authorizer, question: Question) -> Decision:
    """Returns one authorization engine's decision about the request `question`."""
    operation, resource_type, _name = question.action
    if question.is_about_any_resource:
        return engine.authorize_any(question.subject, operation, resource_type)
    return engine.authorize(question.subject, [question.action])[0]


def _attributes_used(acls: Iterable[AclBinding]) -> dict[ResourceType, set[str]]:
    """Returns, by resource type, what the ACLs depend on: the kinds of principals that they name, and
    ``address`` if one names a host.
    """
    found: dict[ResourceType, set[str]] = {}
    for rule in acls:
        kinds = found.setdefault(rule.resource_type, set())
        kinds.add(rule.principal.partition(":")[0])
        if rule.host != WILDCARD:
            kinds.add("address")
    return found


def _policies_in_scope(rules: CompiledPolicies, question: Question, asked: Operation) -> Iterator[Policy]:
    """Returns the Cedar policies whose scope can match the authorization request."""
    _operation, resource_type, name = question.action
    action = action_of(asked, resource_type)
    assert action is not None
    kind = RESOURCES[resource_type]
    named = [(kind, spelling) for spelling in equivalent_resource_names(resource_type, name)]
    for policy in rules.book.policies.values():
        if not can_match(policy.json, action):
            continue
        who = scope_key(policy.json)
        target = policy.resource
        if who is not None and who[0] in (USER, SUBJECT) and who not in uids_of_user(question.principal.name):
            continue
        if not target.reaches_type(kind):
            continue
        covers_resource = target.uid in (None, *named)
        # A permit for any single resource also answers whether some resource is allowed.
        if covers_resource or (question.is_about_any_resource and policy.permits):
            yield policy
