"""Asks the authorizers on behalf of one request. Without a subject everything is refused.

The *chain* (`AuthorizerChain`) combines the verdicts of the engines. Its *observer* writes decisions to the
audit trail.

Decisions that answer a request are reported to the chain's observer. Those that only filter a listing are
not, because they would flood the audit trail. `used` shows whether a filtering handler asked at all. Answers
are not cached here, because only the engines know when they become stale.

| method                          | the observer is told of | meant for                          |
|---------------------------------|-------------------------|------------------------------------|
| `decide`, `allowed`             | grants and denials      | the permission that a caller needs |
| `allowed_with`                  | grants and denials      | the same, with a shortcut          |
| `probe`, `grants`, `grants_one` | grants only             | a check with another one behind it |
| `sees`, `filter`, `sees_with`   | nothing                 | listings and repeated checks       |
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any, cast

from rivven.rights import cluster_right_shortcuts
from rivven.rights.authorizer import Action, Decision, Subject
from rivven.rights.authorizer_chain import SUPER_USERS, AuthorizerChain, Unobserved, wildcard_action
from rivven.rights.operations import VALID_OPERATIONS
from rivven.types import CLUSTER_NAME, Operation, Principal, ResourceType

_NOBODY = Decision.deny("not authenticated")


class _UnobservedChain:
    """Stands for a chain in all but its observer."""

    observer = Unobserved()

    def __init__(self, chain: AuthorizerChain) -> None:
        self._chain = chain

    def __getattr__(self, name: str) -> Any:
        return getattr(self._chain, name)


class Access:
    """Checks the permissions of one request's caller, `subject`, with a chain of authorizers."""

    __slots__ = ("_chain", "subject", "used")

    def __init__(self, subject: Subject | None, chain: AuthorizerChain) -> None:
        self.subject = subject
        self._chain = chain
        self.used = False
        """Whether this request has asked for authorisation. `api.authorization_gate` fails a handler that had
        to and did not.
        """

    @property
    def version(self) -> int:
        """A number that increases whenever an earlier authorisation decision may have become stale."""
        return self._chain.version

    def allowed(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Whether the subject may perform `operation` on the named resource."""
        return self.decide(operation, resource_type, name).allowed

    def probe(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Whether the subject may perform `operation` on the named resource. A denial is not audited, because
        the caller goes on to check an alternative permission.
        """
        self.used = True
        subject = self.subject
        if subject is None:
            return False
        chain = self._chain
        action = Action(operation, resource_type, name)
        decision = chain.decide(subject, action)
        if decision.allowed:
            chain.observer.decided(subject, action, decision)
        return decision.allowed

    def sees(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Whether the subject may perform `operation` on the named resource. The decision is not audited."""
        self.used = True
        subject = self.subject
        action = tuple.__new__(Action, (operation, resource_type, name))
        return subject is not None and self._chain.decide(subject, action).allowed

    def of_owner(self) -> Access:
        """Returns the permissions of the caller's user, without the ceiling of a token's scope."""
        return Access(self.subject and replace(self.subject, scope=None), self._chain)

    def unaudited(self) -> Access:
        """Returns the same permissions for a health check, which only probes them: nothing is audited."""
        return Access(self.subject, cast(AuthorizerChain, _UnobservedChain(self._chain)))

    def grants(self, actions: Iterable[Action]) -> bool:
        """Whether the subject may perform all the actions. Only then are the decisions audited; otherwise the
        caller must check each action separately.
        """
        subject = self.subject
        chain = self._chain
        decided = []
        if subject is None:
            return False
        for action in actions:
            decision = chain.decide(subject, action)
            if not decision.allowed:
                return False
            decided.append((action, decision))
        for action, decision in decided:
            chain.observer.decided(subject, action, decision)
        return True

    def grants_one(self, action: Action) -> bool:
        """Whether the subject may perform the action. A grant is audited, but a denial is not. Every repeated
        Produce calls this.
        """
        subject = self.subject
        chain = self._chain
        if subject is None or not (decision := chain.decide(subject, action)).allowed:
            return False
        chain.observer.decided(subject, action, decision)
        return True

    def probe_cluster(self, operation: Operation) -> bool:
        """Whether the subject may perform `operation` on the cluster. A grant is audited, but a denial is
        not.
        """
        return self.probe(operation, ResourceType.CLUSTER, CLUSTER_NAME)

    def allowed_with(
        self, shortcut: cluster_right_shortcuts.Shortcut, name: str, kind: type[Action] = Action
    ) -> bool:
        """Whether the subject has the shortcut's right on the named resource, or else on the cluster."""
        self.used = True
        subject, chain = self.subject, self._chain
        if subject is None:
            return False
        action = kind(shortcut.operation, shortcut.resource_type, name)
        decision, through = cluster_right_shortcuts.decide(chain, subject, action, shortcut)
        if through is not None:
            chain.observer.decided(subject, through.cluster_action, decision)
        # A trial of other rules needs the topic's name too, to find a new denial. None stops a super user.
        deniable = through in cluster_right_shortcuts.GENERAL.values() and decision.engine != SUPER_USERS
        if through is None or deniable:
            chain.observer.decided(subject, action, decision)
        return decision.allowed

    def sees_with(self, shortcut: cluster_right_shortcuts.Shortcut, name: str) -> bool:
        """Like `allowed_with`, but the decision is not audited."""
        self.used = True
        if self.subject is None:
            return False
        action = Action(shortcut.operation, shortcut.resource_type, name)
        return cluster_right_shortcuts.decide(self._chain, self.subject, action, shortcut).decision.allowed

    def may_create_token(self, owner: Principal) -> bool:
        """Whether the subject may get a new secret for `owner`. For itself, only a denial is audited."""
        self.used = True
        subject = self.subject
        action = Action(Operation.CREATE_TOKENS, ResourceType.USER, str(owner))
        if subject is None or owner != subject.principal.plain:
            return self.allowed(*action)
        decision = cluster_right_shortcuts.decide(self._chain, subject, action).decision
        if not decision.allowed:
            self._chain.observer.decided(subject, action, decision)
        return decision.allowed

    def allowed_any(self, operation: Operation, resource_type: ResourceType) -> bool:
        """Whether the subject may perform `operation` on some resource of the type (KIP-679)."""
        self.used = True
        subject = self.subject
        if subject is None:
            return False
        decision = self._chain.authorize_any(subject, operation, resource_type)
        self._chain.observer.decided(subject, wildcard_action(resource_type, operation), decision)
        return decision.allowed

    def decide(
        self, operation: Operation, resource_type: ResourceType, name: str, kind: type[Action] = Action
    ) -> Decision:
        """Decide about one action, and report the decision to the audit trail's observer. `kind` is
        `SentAction` if the client has sent the resource's name itself.
        """
        self.used = True
        subject = self.subject
        if subject is None:
            return _NOBODY
        # Action's own constructor is Python code, and slower.
        chain = self._chain
        action = tuple.__new__(kind, (operation, resource_type, name))
        decision = chain.decide(subject, action)
        chain.observer.decided(subject, action, decision)
        return decision

    def mark_self_service(self) -> None:
        """Mark the request as needing no permission. Its handler must ensure that it concerns only the
        caller.
        """
        self.used = True

    def filter(self, operation: Operation, resource_type: ResourceType, names: Iterable[str]) -> set[str]:
        """The names on which the subject may perform `operation`."""
        wanted = list(dict.fromkeys(names))
        decisions = self._decide_all([Action(operation, resource_type, name) for name in wanted])
        return {name for name, decision in zip(wanted, decisions, strict=True) if decision.allowed}

    def split_by_verdict(
        self, operation: Operation, resource_type: ResourceType, names: Iterable[str]
    ) -> tuple[set[str], set[str]]:
        """The names on which `operation` is allowed, and those on which something denies it."""
        wanted = list(dict.fromkeys(names))
        decisions = self._decide_all([Action(operation, resource_type, name) for name in wanted])
        decided = list(zip(wanted, decisions, strict=True))
        allowed = {name for name, decision in decided if decision.allowed}
        return allowed, {name for name, decision in decided if cluster_right_shortcuts.is_denial(decision)}

    def authorized_operations(self, resource_type: ResourceType, name: str) -> int:
        """The bit field (``1 << code``) of the valid operations the subject may perform (KIP-430)."""
        valid = VALID_OPERATIONS[resource_type]
        actions = [Action(operation, resource_type, name) for operation in valid]
        field = 0
        for action, decision in zip(actions, self._decide_all(actions), strict=True):
            shortcut = (
                None
                if decision.allowed
                else cluster_right_shortcuts.GENERAL.get((action.operation, resource_type))
            )
            if decision.allowed or (shortcut is not None and self.sees_with(shortcut, name)):
                field |= 1 << action.operation
        return field

    def _decide_all(self, actions: list[Action]) -> list[Decision]:
        self.used = True
        if self.subject is None:
            return [_NOBODY] * len(actions)
        return self._chain.authorize(self.subject, actions)
