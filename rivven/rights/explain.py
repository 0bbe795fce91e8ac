"""Explains why an action is allowed or denied, what would change that, and who else may do it.

This module asks the broker's own `AuthorizerChain`, so an explanation shows what would happen now. It does no
I/O and audits no decision, because an explanation does not use a permission.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Protocol

from msgspec import Struct, structs

from rivven.core.permission_actions import (
    CLUSTER,
    RBAC_ACTIONS,
    TYPE_WORDS,
    WordError,
    operations_for,
    parse_member,
    parse_resource,
    pattern_text,
)
from rivven.rights import cluster_right_shortcuts
from rivven.rights.acl import ENGINE as ACL
from rivven.rights.acl import AclAuthorizer, AclSource, describe_rule
from rivven.rights.acl_index import keys_of, principal_key
from rivven.rights.authorizer import Action, Decision, Subject, Verdict
from rivven.rights.authorizer_chain import SCOPE, AuthorizerChain, Explanation
from rivven.rights.cedar.engine import CedarAuthorizer
from rivven.rights.cedar.validated_policies import Policy
from rivven.rights.cedar.vocabulary import ACTIONS as POLICY_ACTIONS
from rivven.rights.cedar.vocabulary import GROUP, RESOURCES, ROLE, USER
from rivven.rights.denial_advice import NEXT_RIGHTS, Adviser, Remedy
from rivven.rights.operations import NAMEABLE_OPERATIONS, VALID_OPERATIONS
from rivven.rights.rbac import ENGINE as RBAC
from rivven.rights.roles import RoleDirectory, member_text, roles_of_subject, rules_of
from rivven.rights.user_resources import in_request_spelling
from rivven.types import (
    CLUSTER_NAME,
    WILDCARD,
    AclBinding,
    Operation,
    Permission,
    Principal,
    ResourceType,
)

ANY_ADDRESS = "127.0.0.1"
"""The client address that is assumed when a request for an explanation gives none."""

_NOBODY = ""
"""The name of a placeholder user without permissions of its own. No real user can have it."""

_EVERY_TOPIC = "topic:*"


class LocalUsers(Protocol):
    """The users this broker knows."""

    def names(self) -> list[str]: ...
    def groups_of(self, name: str) -> tuple[str, ...]: ...


class Account(Struct, frozen=True):
    """Explains the decision about one operation. `denials` lists every rule that denies it. `remedies`
    suggests grants that would allow it, but only if no rule denies it.
    """

    explanation: Explanation
    denials: tuple[Decision, ...]
    remedies: tuple[Remedy, ...]
    note: str = ""
    """Why no grant can be suggested for a refused operation, although no rule denies it."""
    warning: str = ""
    following: tuple[tuple[str, Account], ...] = ()
    """Further operations that a client may need next and that are denied too, as (purpose, explanation)."""


class Effect(Struct, frozen=True):
    """One row in the listing of a principal's permissions and denials."""

    verdict: Verdict
    resource: str
    operation: str
    host: str
    via: str
    """Where the permission or denial comes from: an ACL, a role, a policy, or being a super user."""


def parse_question(action: str, resource: str) -> list[Action]:
    """Parse an action word and a resource, such as ``produce`` and ``topic:orders``, into one `Action` for
    each operation that the word stands for. Kafka's names of operations are accepted too.

    ``*`` and ``admin`` mean everything that they grant on the resource. Raises WordError.
    """
    if resource == WILDCARD:
        raise WordError(
            "The resource * is too wide to explain. Name one resource: topic:NAME, group:NAME, cluster, ..."
        )
    (pattern,) = parse_resource(resource, "literal")
    kind = pattern.resource_type
    operations = operations_for(action, TYPE_WORDS[kind])
    if not NAMEABLE_OPERATIONS[kind].union((Operation.ALL, *RBAC_ACTIONS.values())).issuperset(operations):
        raise WordError(f"The action {action} has no meaning on a {TYPE_WORDS[kind]}.")
    if Operation.ALL in operations:
        operations = tuple(sorted(VALID_OPERATIONS[kind]))
    return [Action(operation, kind, in_request_spelling(pattern).name) for operation in operations]


class Explainer:
    """Explains the decisions of the running broker's authorizers. `walled` returns the denial by tenant
    isolation, if there is one.
    """

    def __init__(
        self,
        chain: AuthorizerChain,
        roles: RoleDirectory,
        users: LocalUsers,
        rules: AclSource,
        walled: Callable[[Subject, Action], Decision | None] = lambda _subject, _action: None,
    ) -> None:
        self._walled = walled
        self._chain = chain
        self._roles = roles
        self._users = users
        self._rules = rules
        self._nobody = Principal("User", _NOBODY, roles.realm)

    def subject(self, member: str, host: str = "", groups: tuple[str, ...] = ()) -> Subject:
        """The subject for ``user:x`` with its local groups and `groups`, or for a member of ``group:g``, as
        if it connected over TLS. Raises WordError."""
        principal = Principal.parse(parse_member(member))
        if principal.kind == "Group":
            return Subject(self._nobody, host or ANY_ADDRESS, groups=(principal.name,), tls=True)
        known = (*self._users.groups_of(principal.name), *groups)
        return Subject(
            replace(principal, realm=self._roles.realm),
            host or ANY_ADDRESS,
            groups=tuple(dict.fromkeys(known)),
            tls=True,
        )

    def unprivileged_subject(self, host: str = "") -> Subject:
        """The subject of a user without permissions of its own."""
        return Subject(self._nobody, host or ANY_ADDRESS, tls=True)

    def roles_of(self, subject: Subject) -> tuple[str, ...]:
        """The roles of a subject."""
        return roles_of_subject(self._roles, subject)

    def suspended_roles_of(self, subject: Subject) -> tuple[str, ...]:
        """The further roles that a subject would have without suspensions."""
        in_force = self.roles_of(subject)
        every = self.roles_of(replace(subject, with_suspended_roles=True))
        return tuple(role for role in every if role not in in_force)

    # -- one question ----------------------------------------------------------------------------------------

    def explain(self, subject: Subject, action: Action, *, anywhere: bool = True) -> Account:
        """Explain whether the subject may perform the action: the decision, each engine's verdict, the rules
        that deny it, and the grants that would allow it.

        Unless `anywhere` is true, the suggested grants are limited to the subject's address.
        """
        account = self._explain_with_remedies(subject, action, anywhere)
        if not account.remedies:
            return account
        following = (
            (purpose, self._explain_with_remedies(subject, action._replace(operation=operation), anywhere))
            for purpose, operation in NEXT_RIGHTS.get((action.operation, action.resource_type), ())
        )
        lacking = tuple(pair for pair in following if not pair[1].explanation.decision.allowed)
        return structs.replace(account, following=lacking)

    def decide_any(self, subject: Subject, action: Action) -> Decision:
        """Decide whether the subject may perform the action's operation on at least one resource of that
        type.
        """
        return self._chain.authorize_any(subject, action.operation, action.resource_type)

    def _explain_with_remedies(self, subject: Subject, action: Action, anywhere: bool) -> Account:
        if denial := self._walled(subject, action):
            return Account(Explanation(subject, action, denial, ((denial.engine, denial),)), (denial,), ())
        found = self._chain.explain(subject, action)
        found = replace(found, decision=self._effective_decision(subject, action))
        if found.decision.allowed:
            return Account(found, (), ())
        if denials := tuple(self._denials(found)):
            return Account(found, denials, ())
        if found.decision.verdict is Verdict.DENY and found.decision.rule:  # It is about the cluster.
            return Account(found, (found.decision,), ())
        found = replace(found, decision=self._add_shortcut_exceptions(subject, action, found.decision))
        adviser = Adviser(self._chain.engines, self._roles, self._names_role)
        advice = adviser.advise(_member_name(subject), action, WILDCARD if anywhere else subject.host)
        return Account(found, (), advice.remedies, advice.note, advice.warning)

    def _denials(self, found: Explanation) -> Iterator[Decision]:
        """Yield each rule that denies the action. Only a token's scope can stand in a super user's way."""
        is_super_user = self._chain.super_user_grant(found.subject, found.action.operation) is not None
        for name, decision in found.verdicts:
            if decision.verdict is not Verdict.DENY or (is_super_user and name != SCOPE):
                continue
            engine = self._chain.engines.get(name)
            each_denial: list[Decision] = []
            if isinstance(engine, AclAuthorizer | CedarAuthorizer):
                each_denial = engine.denials(found.subject, found.action)
            yield from each_denial or [decision]

    def _names_role(self, name: str) -> bool:
        in_acl = any(rule.principal == f"Role:{name}" for rule in self._rules()[1])
        return in_acl or len(self._roles.parts_of(name)) > 1 or policies_name_role(self._chain, name)

    def _effective_decision(self, subject: Subject, action: Action) -> Decision:
        """The decision that a request gets, with the shortcuts."""
        if action.operation in RBAC_ACTIONS.values():
            return self._decide_rbac_right(subject, action)
        decision, through = cluster_right_shortcuts.decide(self._chain, subject, action)
        if through is None:
            return decision
        own = self._chain.decide(subject, action)
        return (
            own if own.allowed else replace(decision, reason=f"{decision.reason}, and so {through.purpose}")
        )

    def _decide_rbac_right(self, subject: Subject, action: Action) -> Decision:
        """Decide about an ``rbac.*`` right, which an administrator does not need."""
        denial = cluster_right_shortcuts.delegate_denial(self._chain, subject, action.operation)
        own = denial or self._chain.decide(subject, action)
        wider = self._chain.decide(subject, Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME))
        return wider if wider.allowed and not own.allowed else own

    def _add_shortcut_exceptions(self, subject: Subject, action: Action, refusal: Decision) -> Decision:
        """Add to a refusal's reason which requests a right on the cluster opens nevertheless."""
        reasons = [refusal.reason]
        for shortcut in cluster_right_shortcuts.PARTIAL:
            applies = (shortcut.operation, shortcut.resource_type) == (action.operation, action.resource_type)
            if applies and cluster_right_shortcuts.decide(self._chain, subject, action, shortcut).through:
                reasons.append(f"{shortcut.on_cluster.name} on the cluster allows only {shortcut.purpose}")
        return replace(refusal, reason="; ".join(reasons))

    # -- everybody -------------------------------------------------------------------------------------------

    def candidates(self) -> list[str]:
        """Returns the users and groups to check when listing who may perform an action: the local users, and
        the principals named in ACLs, role bindings and policies. ``user:*`` stands for everybody.
        """
        found = {f"user:{name}": None for name in self._users.names()}
        found |= {member_text(principal): None for principal in self._chain.super_users}
        found |= {member_text(binding.member): None for binding in self._roles.bindings()}
        for principal in {rule.principal for rule in self._rules()[1]}:
            if principal.startswith(("User:", "Group:")):
                found[member_text(principal)] = None
        for engine in self._policies():
            for policy in engine.policies:
                named = policy.mentions.entities
                found |= {f"{kind.lower()}:{name}": None for kind, name in named if kind in (USER, GROUP)}
        found.pop("user:*", None)
        return ["user:*", *sorted(found)]

    def holds(self, member: str, action: Action, host: str = "") -> Decision:
        """Decide whether `member`, such as ``user:alice`` or ``group:staff``, may perform the action.
        ``user:*`` stands for a user without permissions of its own.
        """
        subject = self.unprivileged_subject(host) if member == "user:*" else self.subject(member, host)
        return self.decide(subject, action)

    def decide(self, subject: Subject, action: Action) -> Decision:
        """The decision that a request of the subject gets."""
        return self._walled(subject, action) or self._effective_decision(subject, action)

    def effects(self, subject: Subject) -> Iterator[Effect]:
        """Yield the subject's permissions and denials from ACLs, roles and policies, for any address."""
        written = list(self._explicit_effects(subject))
        written += self._denials_of_deny_only_groups(subject, set(written))
        if subject.key[0] in self._chain.super_users:
            yield from _super_user_effects(written)
        else:
            yield from written
            yield from self._effects_of_shortcuts(subject, written)

    def _denials_of_deny_only_groups(self, subject: Subject, listed: set[Effect]) -> list[Effect]:
        owners = map(subject.as_owner, subject.owner_groups)
        found = dict.fromkeys(each for owner in owners for each in self._explicit_effects(owner))
        return [each for each in found if each.verdict is Verdict.DENY and each not in listed]

    def _effects_of_shortcuts(self, subject: Subject, written: list[Effect]) -> Iterator[Effect]:
        """Yield what the subject may do to all topics only through its rights on the cluster."""
        grants = [each for each in written if each.verdict is Verdict.ALLOW]
        for shortcut in cluster_right_shortcuts.GENERAL.values():
            operation = shortcut.operation.name
            rows = [each for each in grants if each.operation in (operation, Operation.ALL.name)]
            if any(each.resource == _EVERY_TOPIC and each.host == WILDCARD for each in rows):
                continue
            if not cluster_right_shortcuts.is_denial(self._chain.decide(subject, shortcut.cluster_action)):
                for row in (each for each in rows if each.resource == CLUSTER):
                    via = f"{row.via}, through the cluster"
                    yield Effect(Verdict.ALLOW, _EVERY_TOPIC, operation, row.host, via)

    def _explicit_effects(self, subject: Subject) -> Iterator[Effect]:
        roles = self.roles_of(subject)
        # Only configured engines are listed, because the stored rules of any other have no effect.
        if ACL in self._chain.engines:
            groups = [f"Group:{group}" for group in subject.groups]
            named = keys_of([subject.key[0], *groups, *(f"Role:{role}" for role in roles)])
            for rule in self._rules()[1]:
                if principal_key(rule) in named:
                    yield _effect(rule, f"acl: {describe_rule(rule)}")
        if RBAC in self._chain.engines:
            # A namespace and its tenant may both define a role of this name.
            for part in (part for role in roles for part in self._roles.parts_of(role)):
                principal = f"Role:{part.name}"
                for rule, location in rules_of(
                    principal, part.permits, part.location, self._roles.in_namespace
                ):
                    yield _effect(rule, f"role:{part.name}" + (f" ({location})" if location else ""))

        for engine in self._policies():
            for policy in engine.about(subject):
                yield from policy_effects(policy)

    def unlisted(self) -> list[str]:
        """Engines whose permissions cannot be listed, only asked about."""
        engines = self._chain.engines.items()
        listed = self._policies()
        return [
            name
            for name, engine in engines
            if name not in (ACL, RBAC) and not any(engine is each for each in listed)
        ]

    def _policies(self) -> list[CedarAuthorizer]:
        """The Cedar engines to list. A tenant gets none, because policies may name other tenants."""
        if self._roles.realm:
            return []
        return [engine for engine in self._chain.engines.values() if isinstance(engine, CedarAuthorizer)]


def _super_user_effects(written: list[Effect]) -> Iterator[Effect]:
    """Yield a super user's effects. A denial can take only a grant of ERASE from it."""
    erase = Operation.ERASE.name
    grants = [each for each in written if each.verdict is Verdict.ALLOW]
    yield Effect(Verdict.ALLOW, WILDCARD, WILDCARD, WILDCARD, "super user")
    yield from grants
    if not any(each.operation == erase for each in grants):
        return
    for each in written:
        on_topics = each.resource == WILDCARD or each.resource.startswith("topic:")
        if (
            each.verdict is Verdict.DENY
            and on_topics
            and each.operation in (erase, Operation.ALL.name, WILDCARD)
        ):
            yield structs.replace(each, operation=erase)


def policies_name_role(chain: AuthorizerChain, name: str) -> bool:
    """Whether a Cedar policy names a role, which then means more than its permissions."""
    engines = (engine for engine in chain.engines.values() if isinstance(engine, CedarAuthorizer))
    policies = (policy for engine in engines for policy in engine.policies)
    return any((ROLE, name) in (policy.principal.uid, *policy.mentions.entities) for policy in policies)


def _effect(rule: AclBinding, via: str) -> Effect:
    verdict = Verdict.ALLOW if rule.permission is Permission.ALLOW else Verdict.DENY
    resource = pattern_text(rule.resource_type, rule.resource_name, rule.pattern_type)
    return Effect(verdict, resource, rule.operation.name, rule.host, via)


def policy_effects(policy: Policy) -> Iterator[Effect]:
    """Yield a row for each action in the scope of a Cedar policy. A row's `via` says whether the policy has
    further conditions.
    """
    verdict = Verdict.ALLOW if policy.permits else Verdict.DENY
    words = {RESOURCES[kind]: word for kind, word in TYPE_WORDS.items()}
    where = policy.resource
    kind, name = where.uid or (where.kind, WILDCARD)
    word = WILDCARD if kind is None else words.get(kind, kind)
    resource = word if kind is None or word == CLUSTER else f"{word}:{name}"
    via = f"policy {policy.rule}" + ("" if policy.unconditional else ", under conditions")
    operations = {action: operation.name for operation, action in POLICY_ACTIONS.items()}
    for _type, action in policy.actions or ((None, WILDCARD),):
        yield Effect(verdict, resource, operations.get(action, action), WILDCARD, via)


def _member_name(subject: Subject) -> str:
    """Returns ``user:NAME`` for the subject, or ``group:NAME`` if it only stands for a member of that
    group.
    """
    if subject.principal.name == _NOBODY and subject.groups:
        return f"group:{subject.groups[0]}"
    return f"user:{subject.principal.name}"
