"""Decides authorization requests by Cedar policies, each of which is a *permit* or a *forbid*.

Three classes build on each other. `CompiledPolicies` turns Cedar's result into a `Decision`, `_Memory` caches
those decisions, and `CedarAuthorizer` is the `Authorizer` that the broker asks. An `Asker` is the caller as
Cedar sees it: user, groups, roles, and the request's *context*, such as its address and the hour.

A matching forbid denies, and so does a policy whose evaluation fails. Otherwise a matching permit allows, and
without a match there is no opinion. As in Kafka, an effective permit for Read, Write, Delete or Alter implies
Describe, and one for AlterConfigs implies DescribeConfigs.

Decisions are cached by user, groups, scope, the context attributes that policies use, operation and resource.
The cache is cleared when policies or roles change, and hourly if a policy uses the time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any

from rivven.rights.authorizer import NAME_CHARACTERS_KEPT, Action, Decision, Subject, Verdict
from rivven.rights.cedar import cedarpy_wrapper
from rivven.rights.cedar.evaluation import Asker, Evaluator, PolicyOutcome, scope_key
from rivven.rights.cedar.expressions import Json, without_resource
from rivven.rights.cedar.validated_policies import Policy, ValidatedPolicies
from rivven.rights.cedar.vocabulary import ENGINE, IMPLYING, OF_TIME, USER, action_of, is_valid
from rivven.rights.roles import Memberships
from rivven.text import is_address
from rivven.types import Operation, ResourceType

ANSWERS_MAX = 65_536
"""The size of the LRU cache of decisions, about 500 bytes each."""

HOUR_MS = 3_600_000

_OF_SESSION = {
    "address": "host",
    "listener": "listener",
    "mechanism": "mechanism",
    "tls": "tls",
    "client_id": "client_id",
}
"""Maps each attribute of a Cedar request's context to the `Subject` attribute that supplies it."""

_NO_PERMIT = Decision.no_opinion("no policy permits it", engine=ENGINE)
_NOT_A_USER = Decision.no_opinion("Cedar policies apply only to users", engine=ENGINE)
_NOT_IN_SCHEMA = Decision.no_opinion(
    "the Cedar schema does not cover this operation on this resource type", engine=ENGINE
)


class CompiledPolicies:
    """A set of Cedar policies, compiled for evaluation. `book` has the parsed policies. Compiling takes 0.1
    ms per policy, so keep it off a serving event loop.
    """

    def __init__(self, book: ValidatedPolicies) -> None:
        actions = cedarpy_wrapper.action_entities(book.schema)
        self.book = book
        self.timed = bool(book.context & OF_TIME)
        """Whether a policy uses the time, so that decisions may change every hour."""
        self.exact = Evaluator({name: policy.json for name, policy in book.policies.items()}, actions)
        blind = {name: without_resource(policy.json) for name, policy in book.policies.items()}
        self.blind = Evaluator({name: rule for name, rule in blind.items() if rule is not None}, actions)
        """An evaluator of the policies without their conditions on the resource. It decides whether an
        operation is allowed on some resource of a type (KIP-679).
        """

    def decide_named(
        self, asker: Asker, operation: Operation, resource_type: ResourceType, name: str
    ) -> Decision:
        """Evaluate the Cedar policies for one operation on one named resource."""
        outcome = self.exact.evaluate(asker, operation, resource_type, name)
        if outcome.errors:
            return self._failure_decision(outcome)
        if outcome.forbids:
            return self._forbid_decision(outcome)
        if outcome.permits:
            return self._permit_decision(outcome)
        # No policy speaks of this operation. A permit for one that implies it, such as Read, still allows it.
        asked = {self.exact.matching_groups(asker, operation, resource_type, name)}
        for other in implying_operations(operation, resource_type):
            reached = self.exact.matching_groups(asker, other, resource_type, name)
            if reached in asked and not self.exact.reads_action:
                continue  # the same policies already permitted nothing, and ignore the action
            asked.add(reached)
            outcome = self.exact.evaluate(asker, other, resource_type, name)
            if outcome.permitted:
                return self._permit_decision(outcome)
        return _NO_PERMIT

    def decide_any(self, asker: Asker, operation: Operation, resource_type: ResourceType) -> Decision:
        """Whether the policies permit the operation on some resource of the type, without naming one.

        It errs towards yes, because a condition on the resource counts as fulfilled.
        """
        outcome = self._evaluate_without_resource(asker, operation, resource_type)
        if outcome.errors:
            return self._failure_decision(outcome)
        if outcome.forbids:
            return self._forbid_decision(outcome)
        if outcome.permitted:
            return self._permit_decision(outcome)
        for other in implying_operations(operation, resource_type):
            candidate = self._evaluate_without_resource(asker, other, resource_type)
            if candidate.permitted:
                return self._permit_decision(candidate)
        return _NO_PERMIT

    def _evaluate_without_resource(
        self, asker: Asker, operation: Operation, resource_type: ResourceType
    ) -> PolicyOutcome:
        outcome = self.blind.evaluate(asker, operation, resource_type, "")
        # A failing permit may not apply to the resource used later, but these forbids always do.
        policies = self.book.policies
        outcome.errors = [
            (name, reason)
            for name, reason in outcome.errors
            if name not in policies or not policies[name].permits
        ]
        return outcome

    def refusals(
        self, asker: Asker, operation: Operation, resource_type: ResourceType, name: str
    ) -> list[Decision]:
        """Returns a denial for every Cedar policy that fails on an action or forbids it. The first is the one
        that `decide_named` returns.
        """
        outcome = self.exact.evaluate(asker, operation, resource_type, name)
        failed = [self._failure_decision(PolicyOutcome(errors=[error])) for error in sorted(outcome.errors)]
        return [
            *failed,
            *(
                self._forbid_decision(PolicyOutcome(forbids=[policy_id]))
                for policy_id in sorted(outcome.forbids)
            ),
        ]

    def _failure_decision(self, outcome: PolicyOutcome) -> Decision:
        name, reason = min(outcome.errors)
        rule = self._policy_label(name) if name else ""
        return Decision.deny(f"policy {rule or 'unknown'} failed: {reason}", engine=ENGINE, rule=rule)

    def _forbid_decision(self, outcome: PolicyOutcome) -> Decision:
        rule = self._policy_label(min(outcome.forbids))
        return Decision.deny(f"policy {rule} forbids it", engine=ENGINE, rule=rule)

    def _permit_decision(self, outcome: PolicyOutcome) -> Decision:
        rule = self._policy_label(min(outcome.permits))
        return Decision.allow(f"policy {rule} permits it", engine=ENGINE, rule=rule)

    def _policy_label(self, name: str) -> str:
        policy = self.book.policies.get(name)
        return policy.rule if policy is not None else name


def implying_operations(operation: Operation, resource_type: ResourceType) -> list[Operation]:
    """The operations whose permission implies this one on the resource type."""
    return [other for other in IMPLYING.get(operation, ()) if is_valid(other, resource_type)]


class _Memory:
    """The cached answers for one state of the policies, the roles and the hour."""

    def __init__(self, rules: CompiledPolicies, memberships: Memberships, now_ms: int, tenant: str) -> None:
        self._tenant = tenant
        self.rules = rules
        self.version = memberships.version
        self.hour = now_ms // HOUR_MS
        self._memberships = memberships
        self._mentioned = [name for name in _OF_SESSION if name in rules.book.context]
        """The attributes of the request's context that some policy reads. Only these are part of the cache
        key.
        """
        subject_attributes = [_OF_SESSION[name] for name in self._mentioned]
        # attrgetter builds the whole key in C; a tuple written out would cost twice as much.
        self.key: Callable[[Subject], tuple[Any, ...]] = attrgetter(
            "principal.kind", "principal.name", "groups", "scope", "with_suspended_roles", *subject_attributes
        )
        self._kept = lru_cache(ANSWERS_MAX)(self._decide_named)
        """Caches decisions by (key, resource type << 8 | operation, name). The enums are packed into one
        number, because hashing them runs Python code and would take a third of the time."""
        self.decide_any = lru_cache(ANSWERS_MAX)(self._decide_any)

    def decide_named(self, key: tuple[Any, ...], packed_action: int, name: str) -> Decision:
        """Returns the Cedar decision about one named resource, and caches it unless the name is very long."""
        return (self._kept if len(name) <= NAME_CHARACTERS_KEPT else self._decide_named)(
            key, packed_action, name
        )

    def _decide_named(self, key: tuple[Any, ...], packed_action: int, name: str) -> Decision:
        operation = Operation(packed_action & 0xFF)
        resource_type = ResourceType(packed_action >> 8)
        return self._decide_or_refuse(
            key,
            operation,
            resource_type,
            lambda asker: self.rules.decide_named(asker, operation, resource_type, name),
        )

    def _decide_any(
        self, key: tuple[Any, ...], operation: Operation, resource_type: ResourceType
    ) -> Decision:
        return self._decide_or_refuse(
            key,
            operation,
            resource_type,
            lambda asker: self.rules.decide_any(asker, operation, resource_type),
        )

    def _decide_or_refuse(
        self,
        key: tuple[Any, ...],
        operation: Operation,
        resource_type: ResourceType,
        decide: Callable[[Asker], Decision],
    ) -> Decision:
        principal_kind = key[0]
        if principal_kind != USER:
            return _NOT_A_USER
        if action_of(operation, resource_type) is None:
            return _NOT_IN_SCHEMA
        try:
            return decide(self.asker(key))
        except ValueError:
            # Cedar cannot evaluate names with lone surrogates, so they are denied.
            return Decision.deny("the policy engine cannot process these names", engine=ENGINE)

    def asker(self, key: tuple[Any, ...]) -> Asker:
        """Build the `Asker` (Cedar's principal and request context) from a subject's cache key."""
        _kind, user, groups, scope, with_suspended_roles, *values = key
        known = dict(zip(self._mentioned, values, strict=True))
        context = context_of({**known, **hour_and_weekday(self.hour)})
        roles = self._memberships.roles_of(user, groups)
        if with_suspended_roles:
            roles += self._memberships.suspended_roles_of(user, groups)
        return Asker(user, groups, roles, scope, context, self._tenant)


def context_of(known: Mapping[str, Any]) -> Json:
    """Convert the known attributes of a request to a request context in Cedar's JSON. An invalid address is
    omitted.
    """
    context = dict(known)
    if "address" in context:
        address = context.pop("address")
        if is_address(address):
            context["address"] = {"__extn": {"fn": "ip", "arg": address}}
    return context


def hour_and_weekday(hour: int) -> dict[str, int]:
    """Returns the context's UTC hour and weekday, given hours since the epoch (a Thursday)."""
    return {"hour": hour % 24, "weekday": (hour // 24 + 3) % 7 + 1}


class CedarAuthorizer:
    """Authorizes by the Cedar policies that `source` currently returns. It runs on the event loop."""

    settled = True
    """Tells `AuthorizerChain` that it may cache this engine's decisions per session. Its cache must then
    expire with `PolicyStore.stamp`, because policies may depend on the hour.
    """

    grants_erase = True
    """Tells `AuthorizerChain` that this engine may allow ERASE, because only a permit that names it does."""

    def __init__(
        self,
        source: Callable[[], CompiledPolicies],
        memberships: Memberships,
        now_ms: Callable[[], int],
        tenant: str = "",
    ) -> None:
        self._tenant = tenant
        self._source = source
        self._memberships = memberships
        self._now_ms = now_ms
        self._memory = _Memory(source(), memberships, now_ms(), tenant)

    @property
    def policies(self) -> list[Policy]:
        """The policies in force."""
        return list(self._source().book.policies.values())

    def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
        """Decides by the Cedar policies whether the subject may perform each action. The decisions are in the
        same order.
        """
        memory = self._current_cache()
        key = memory.key(subject)
        exactly = memory.decide_named
        return [exactly(key, kind << 8 | operation, name) for operation, kind, name in actions]

    def authorize_any(self, subject: Subject, operation: Operation, resource_type: ResourceType) -> Decision:
        """Whether the Cedar policies permit the operation on at least one resource of the type (KIP-679)."""
        memory = self._current_cache()
        return memory.decide_any(memory.key(subject), operation, resource_type)

    def denials(self, subject: Subject, action: Action) -> list[Decision]:
        """A decision for each policy that refuses the action. The first is the one that `authorize`
        returns.
        """
        decision = self.authorize(subject, [action])[0]
        if decision.verdict is not Verdict.DENY:
            return []
        if not decision.rule:  # The evaluation failed as a whole, so there is no policy to list.
            return [decision]
        memory = self._current_cache()
        return memory.rules.refusals(memory.asker(memory.key(subject)), *action)

    def about(self, subject: Subject) -> list[Policy]:
        """The policies whose scope can match a subject."""
        if subject.principal.kind != USER:
            return []
        memory = self._current_cache()
        uids = {None, *memory.asker(memory.key(subject)).uids}
        return [policy for policy in self.policies if scope_key(policy.json) in uids]

    def _current_cache(self) -> _Memory:
        """Return the cache of decisions, replaced by an empty one if the policies, roles or hour have
        changed.
        """
        memory = self._memory
        if (
            memory.rules is not self._source()
            or memory.version != self._memberships.version
            or (memory.rules.timed and memory.hour != self._now_ms() // HOUR_MS)
        ):
            memory = self._memory = _Memory(self._source(), self._memberships, self._now_ms(), self._tenant)
        return memory
