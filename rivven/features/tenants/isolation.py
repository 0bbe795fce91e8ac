"""Tenant isolation: a check that runs before the authorizers once any tenant exists (ADR 0024).

The check denies other realms' names and principals, even to super users. The authorizers see only local
names, which are names without the namespace's prefix.
"""

from __future__ import annotations

from collections.abc import Callable

from rivven.cluster.metadata.topic_names import RESERVED_TOPICS
from rivven.protocol.namespaces import Translation, tenant_of
from rivven.rights.authorizer import Action, Decision, Subject
from rivven.rights.authorizer_chain import WALL, AuthorizerChain, DecisionObserver
from rivven.types import CLUSTER_NAME, WILDCARD, Operation, ResourceType

FOREIGN = Decision.deny("the name belongs to another namespace", engine=WALL, rule=WALL)
OUTSIDE_OWN_REALM = Decision.deny("the login does not reach this far", engine=WALL, rule=WALL)
INTERNAL = Decision.deny("an internal topic also needs Alter on the cluster", engine=WALL, rule=WALL)

_TOPIC, _READ = ResourceType.TOPIC, Operation.READ
_ON_IMPORTS = frozenset((_READ, Operation.DESCRIBE))
_NAMED = frozenset((_TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID))
_ALTER_CLUSTER = Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
_REACH_USERS = Action(Operation.DESCRIBE_TOKENS, ResourceType.USER, WILDCARD)


class TenantIsolation:
    """Denies a login the resources outside its own tenant or namespace. Implements `chain.Barrier`.

    Only namespaces and the root (everything outside of tenants) own resource names; a tenant has none.

    An `internal` topic needs Alter on the cluster in `owner_chain`, the root's or the tenant's authorizers:
    in the root for reading, and in a namespace for everything, so that no listing shows the topic. `imported`
    returns the alias of another namespace's topic while both sides consent, and None otherwise.
    """

    def __init__(
        self,
        realm: str,
        translation: Translation,
        owner_chain: AuthorizerChain,
        imported: Callable[[str], str | None] = lambda _stored: None,
        internal: Callable[[str], bool] = RESERVED_TOPICS.__contains__,
    ) -> None:
        self._internal = internal
        self._imported = imported
        self._realm, self._tenant = realm, tenant_of(realm)
        self._has_names = not realm or realm != self._tenant
        self._translation, self._prefix = translation, translation.prefix
        self._owner_chain = owner_chain
        self.closed = False
        """True while the tenant or namespace is suspended or deleted, so that requests still in flight are
        denied.
        """

    def refusal(self, subject: Subject) -> Decision | None:
        realm = subject.principal.realm
        if self.closed or (realm != self._realm and tenant_of(realm) != self._tenant):
            return OUTSIDE_OWN_REALM
        return None

    def check_isolation(self, subject: Subject, action: Action) -> Action | Decision:
        """Checks an action against tenant isolation. Returns a denial, or else the action without the
        namespace's prefix in its resource name, for the ordinary authorizers to decide.
        """
        if (self.closed or subject.principal.realm != self._realm) and (refusal := self.refusal(subject)):
            return refusal
        operation, kind, name = action
        if kind is not _TOPIC and kind not in _NAMED:  # Hashing an Enum runs Python code.
            return action
        # This runs for every Produce, so common names are checked without a function call.
        if not self._has_names or not name.startswith(self._prefix):
            return self._deny_if_foreign(action)
        if self._prefix:
            name = name[len(self._prefix) :]
        elif name[:1] == "@":
            if not self._translation.owns(name):
                return FOREIGN
            name = self._translation.local(name)
        internal = kind is _TOPIC and (operation is _READ or self._realm) and self._internal(name)
        if internal and not self._is_administrator(subject):
            return INTERNAL
        return tuple.__new__(Action, (operation, kind, name))

    def _is_administrator(self, subject: Subject) -> bool:
        """Whether the subject may use internal topics, as an administrator of the tenant or the cluster.

        A token's scope does not say which namespace it is for, so its Alter may be only a namespace's. A
        right on users proves more, because users belong to the tenant.
        """
        needed = (_ALTER_CLUSTER, _REACH_USERS) if self._realm and subject.scope else (_ALTER_CLUSTER,)
        return all(self._owner_chain.decide(subject, action).allowed for action in needed)

    def _deny_if_foreign(self, action: Action) -> Action | Decision:
        """Denies an action on a resource outside the caller's own namespace, except reading or describing an
        imported topic.
        """
        operation, kind, name = action
        if kind is not _TOPIC or not self._has_names:
            return FOREIGN
        if not name:  # The handler rejects the empty topic name itself.
            return action
        alias = self._imported(name) if operation in _ON_IMPORTS else None
        return FOREIGN if alias is None else Action(operation, kind, alias)


class IsolationObserver:
    """Keeps the resource names of other namespaces out of the audit trail, and the denials of tenant
    isolation out of the shadow policy of the observer `inner`.

    `translation` returns a namespace's name translation, so that its trail shows imported topics by alias.
    """

    def __init__(
        self,
        inner: DecisionObserver,
        trail: DecisionObserver,
        translation: Callable[[], Translation] | None = None,
    ) -> None:
        self._translation = translation
        self._prefix = "" if translation is None else translation().prefix
        self._inner = inner
        self._trail = trail

    def decided(self, subject: Subject, action: Action, decision: Decision) -> None:
        name = action.resource_name
        if self._translation and action.resource_type is _TOPIC and not name.startswith(self._prefix):
            alias = self._translation().aliases.get(name)
            if alias is not None:
                self._inner.decided(subject, action._replace(resource_name=self._prefix + alias), decision)
                return
        if decision.engine != WALL:
            self._inner.decided(subject, action, decision)
            return
        if decision is not INTERNAL and action.resource_type in _NAMED:
            action = action._replace(resource_name="")
        self._trail.decided(subject, action, decision)
