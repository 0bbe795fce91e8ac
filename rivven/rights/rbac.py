"""Implements roles as an `Authorizer`, and token scopes, which use the same syntax.

The permissions of roles and of scopes are converted to ACLs, and decided by `rule_index`.

Roles can only allow. Only the subject's own roles are checked, so other roles cost nothing. A scope restricts
permissions and never grants any.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Sequence

from rivven.core.permission_actions import (
    CLUSTER,
    RESOURCE_TYPES,
    Permit,
    WordError,
    check_role_name,
    grants_of,
    pattern_text,
)
from rivven.rights.authorizer import Action, Decision, Subject
from rivven.rights.authorizer_chain import SCOPE
from rivven.rights.roles import RoleDirectory, roles_of_subject, rules_of
from rivven.rights.rule_index import RuleIndex, View
from rivven.types import AclBinding, Operation, ResourceType

ENGINE = "rbac"

SCOPE_ENTRIES_MAX = 100
"""The most entries of a scope, which is part of a token and of every cache key for it."""

SCOPES_MAX = 1_024
"""The size of the LRU cache of compiled scopes."""

_ROLE = "role:"
_ANYWHERE = ""


class RbacAuthorizer:
    """Decides by the roles of a subject."""

    steady = True
    """Tells `AuthorizerChain` that it may cache this engine's decisions by principal, address and groups."""
    grants_erase = True
    """Tells `AuthorizerChain` that this engine may allow ERASE, because only a permission that names it
    does.
    """

    def __init__(self, roles: RoleDirectory) -> None:
        self._roles = roles
        self.book = RuleIndex(ENGINE, roles.rules, lambda rule: role_words(rule, roles.location(rule)))
        """The index of all roles' permissions, which also holds each caller's cached decisions (its
        `View`).
        """
        self._roles_version = -1

    def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
        """Decides by the subject's roles whether it may perform each action. The decisions are in the same
        order.
        """
        view = self.view(subject)
        return [view.decide(action) for action in actions]

    def authorize_any(self, subject: Subject, operation: Operation, resource_type: ResourceType) -> Decision:
        """Whether the subject's roles allow the operation on at least one resource of the type (KIP-679)."""
        return self.book.decide_any(self.view(subject), operation, resource_type)

    def view(self, subject: Subject) -> View:
        """Returns the subject's `View`, which decides by its current roles and caches the decisions."""
        book = self.book
        version = self._roles.version
        if version != self._roles_version:  # role rules change only with this version
            self._roles_version = version
            book.refresh()
            book.forget()
        view = book.views.get(subject.key)
        if view is None:
            roles = tuple(f"Role:{role}" for role in roles_of_subject(self._roles, subject))
            view = book.view(subject.key, roles, subject.host)
        return view


def role_words(rule: AclBinding, location: str) -> tuple[str, str]:
    """Describe a role's permission for operators, as (reason, id of the rule). See `rule_index.Words`."""
    role = rule.principal.removeprefix("Role:")
    what = pattern_text(rule.resource_type, rule.resource_name, rule.pattern_type)
    where = f" ({location})" if location else ""
    return f"role {role} allows {rule.operation.name} on {what}{where}", f"role:{role}{where}"


def parse_scope(entries: Iterable[str]) -> tuple[str, ...]:
    """The entries of a scope, checked: ``role:NAME`` or ``RESOURCE:ACTION,ACTION``, such as
    ``topic:orders-*:produce,describe``, ``cluster:describe``, ``*:describe``. Raises WordError.
    """
    found = tuple(dict.fromkeys(entries))
    if len(found) > SCOPE_ENTRIES_MAX:
        raise WordError(f"A scope has at most {SCOPE_ENTRIES_MAX} entries, and the token's has {len(found)}.")
    for entry in found:
        parse_entry(entry)
    return found


def parse_entry(entry: str) -> str | Permit:
    """Parse one entry of a token's scope into the name of a role, or into a permission."""
    if entry.startswith(_ROLE):
        return check_role_name(entry.removeprefix(_ROLE))
    resource, colon, actions = entry.rpartition(":")
    lacks_name = resource in RESOURCE_TYPES and resource != CLUSTER
    if not colon or not resource or lacks_name:
        form = "role:NAME or RESOURCE:ACTIONS, as in topic:orders:produce"
        raise WordError(f"A scope is written {form}, not {entry!r}.")
    permit = Permit(resource, tuple(actions.split(",")))
    grants_of(permit)
    return permit


class _Scope:
    """A token's scope in compiled form: the permissions that it lists, and the roles that it names."""

    def __init__(self, entries: tuple[str, ...], in_namespace: bool) -> None:
        permits = []
        roles = []
        for entry in entries:
            parsed = parse_entry(entry)
            if isinstance(parsed, Permit):
                permits.append(parsed)
            else:
                roles.append(parsed)
        self.roles = tuple(f"Role:{role}" for role in roles)
        # The permissions become ACLs of a made-up principal, so that the ACL index can decide by them.
        rules = tuple(rule for rule, _ in rules_of("Scope:", permits, in_namespace=in_namespace))
        self.book = RuleIndex(SCOPE, lambda: (1, rules), lambda _rule: ("within the scope", "scope"))
        self.book.refresh()

    @property
    def view(self) -> View:
        view = self.book.views.get(SCOPE)
        return self.book.view(SCOPE, ("Scope:",), _ANYWHERE) if view is None else view


class ScopeCeiling:
    """Checks actions against the scope of a token, for `AuthorizerChain`. A scope with an invalid entry
    allows nothing.
    """

    def __init__(self, roles: RoleDirectory) -> None:
        self._by_role = RuleIndex(SCOPE, roles.rules, lambda rule: role_words(rule, roles.location(rule)))
        self._in_namespace = roles.in_namespace
        self._scopes: OrderedDict[tuple[str, ...], _Scope] = OrderedDict()

    def permits(self, scope: tuple[str, ...], action: Action) -> Decision:
        """Return a grant if the token's scope includes the action, or else a denial that names the scope."""
        try:
            compiled = self._compiled_scope(scope)
        except WordError as error:
            return _out_of_scope_denial(scope, str(error))
        decision = compiled.view.decide(action)
        if not decision.allowed and compiled.roles:
            decision = self._roles_view(compiled).decide(action)
        return decision if decision.allowed else _out_of_scope_denial(scope)

    def permits_any(
        self, scope: tuple[str, ...], operation: Operation, resource_type: ResourceType
    ) -> Decision:
        """Whether the scope lets the operation through on some resource of the type."""
        try:
            compiled = self._compiled_scope(scope)
        except WordError as error:
            return _out_of_scope_denial(scope, str(error))
        decision = compiled.book.decide_any(compiled.view, operation, resource_type)
        if not decision.allowed and compiled.roles:
            decision = self._by_role.decide_any(self._roles_view(compiled), operation, resource_type)
        return decision if decision.allowed else _out_of_scope_denial(scope)

    def _compiled_scope(self, scope: tuple[str, ...]) -> _Scope:
        known = self._scopes.get(scope)
        if known is None:
            if len(self._scopes) >= SCOPES_MAX:
                self._scopes.popitem(last=False)
            known = self._scopes[scope] = _Scope(scope, self._in_namespace)
        else:
            self._scopes.move_to_end(scope)
        return known

    def _roles_view(self, compiled: _Scope) -> View:
        book = self._by_role
        book.refresh()
        view = book.views.get(compiled.roles)
        return book.view(compiled.roles, compiled.roles, _ANYWHERE) if view is None else view


def _out_of_scope_denial(scope: tuple[str, ...], why: str = "") -> Decision:
    shown = ", ".join(scope) or "nothing"
    reason = f"outside the scope of the token ({shown})" + (f": {why}" if why else "")
    return Decision.deny(reason, engine=SCOPE, rule="scope")
