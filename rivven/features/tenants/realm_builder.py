"""Builds a tenant's or namespace's logins and authorizers from the root's classes, and keeps them current.

Nothing of the root's configuration applies here: no files, no super users and no further engines.

A `Realm` object is built at its first use, and lives until the metadata drops that realm. A tenant owns the
users, tokens and session validators, and its namespaces share them. Each realm has its own roles, and two
authorizer chains with the same engines: `realm.chain` has only the engines, and the one in `realm.gate`,
through which requests pass, puts `TenantIsolation` before them.

Why no outdated right is used
-----------------------------
`committed` runs on the event loop as part of each commit, and never awaits. So before any further request:
- the counter `changes` of each affected realm has risen, which invalidates its cached decisions;
- a realm that is suspended or being erased denies everything;
- a dropped realm's sessions are ended, so none can act in a new realm of the same name.
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import partial
from typing import Any
from weakref import WeakSet

from msgspec import structs

from rivven.api.acls import AclHandlers
from rivven.api.authorization_gate import Gate
from rivven.api.handler_catalogue import realm_rows
from rivven.api.quotas import QuotaHandlers
from rivven.api.realm_security import Realm, current_translation, readable_alias
from rivven.api.scram_credentials import CredentialHandlers
from rivven.app.authorization import log_authorizer_failure
from rivven.app.services import Services, Stage
from rivven.audit.trail import AuditTrail
from rivven.cluster.metadata.acls import Acls
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.revocations import Revocations
from rivven.cluster.metadata.roles import Roles
from rivven.cluster.metadata.tenants.realm_view import RealmMetadata
from rivven.cluster.metadata.tenants.realms import Namespace, RealmDropped, RealmEvent, Tenant
from rivven.cluster.metadata.topics import (
    PartitionsAdded,
    Placed,
    TopicConfigsChanged,
    TopicCreated,
    TopicRenamed,
)
from rivven.cluster.metadata.users import DynamicUsers, UserSettingsFamily
from rivven.config.audit import AUDIT_TOPIC
from rivven.core.tasks import Tasks
from rivven.features.tenants.isolation import IsolationObserver, TenantIsolation
from rivven.features.tenants.jwt import TenantJwts
from rivven.features.tenants.jwt_runtime import start_tenant_jwts
from rivven.features.tenants.logins import RealmCredentials, RealmLogins, realm_problem
from rivven.features.tenants.namespace_acls import NamespaceAcls
from rivven.identity.authenticator import CERTIFICATE_MECHANISM, Credential
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.external_principal_names import ExternalNames, OwnNames
from rivven.identity.name_lookup import NameLookup
from rivven.identity.sessions import Sessions
from rivven.identity.tokens.token_authentication import StoredToken
from rivven.identity.tokens.token_maintenance import ApiTokens
from rivven.identity.users import Users
from rivven.protocol.namespaces import ROOT_TRANSLATION, Translation, prefix_for, realm_of, tenant_of
from rivven.rights.authorizer import Action, Authorizer, Decision, Subject
from rivven.rights.authorizer_chain import KNOWN_MAX, AuthorizerChain
from rivven.rights.cedar.engine import CedarAuthorizer
from rivven.rights.cedar.store import PolicyStore
from rivven.rights.rbac import RbacAuthorizer, ScopeCeiling
from rivven.rights.roles import RoleDirectory

_OF_THE_ROOTS_RIGHTS = frozenset(codec.event for codec in (*Acls.codecs, *UserSettingsFamily.codecs))
"""The events that invalidate the cached authorization decisions outside of tenants. Roles, users and policies
are not listed, because they have versions of their own.
"""


def _set_active(realm: Realm, active: bool) -> None:
    """Activates or suspends a tenant or namespace. Tenant isolation denies in-flight requests at once, before
    their sessions end.
    """
    realm.active, realm.parts[TenantIsolation].closed = active, not active


class _TenantObserver:
    """Tells the audit trail that a tenant's own rules have decided, also for a login to a namespace."""

    def __init__(self, trail: AuditTrail) -> None:
        self._trail = trail

    def decided(self, subject: Subject, action: Action, decision: Decision) -> None:
        self._trail.decided(subject, action, decision, tenant_of(subject.principal.realm))


class _Remembered:
    """Bounds the authorization decisions that a tenant's authorizer chains cache in total, across all its
    namespaces.
    """

    def __init__(self) -> None:
        self._count = 0
        self._chains: WeakSet[AuthorizerChain] = WeakSet()

    def add(self, chain: AuthorizerChain) -> None:
        if self._count >= KNOWN_MAX:
            while self._chains:
                self._chains.pop().forget_all()
            self._count = 0
        self._count += 1
        self._chains.add(chain)


class RealmBuilder:
    """Builds and drops the logins and authorizers of tenants and namespaces, on the event loop. Implements
    `api.realm_security.RealmSource`.
    """

    def __init__(self, s: Services, policies: PolicyStore | None) -> None:
        self._s = s
        self._policies = policies
        self._live = s.realms
        self.jwts: TenantJwts | None = None
        self._credentials = RealmCredentials(s.metadata, s.authentication, s.realms)
        self._closed_gate = Gate(s.chain, s.trail, lambda: s.metadata.image)
        self._observer = IsolationObserver(s.trail, s.trail)
        self._tokens: dict[str, ApiTokens] = {}
        self._nodes_version = s.metadata.image.nodes.version

    def begin(self) -> None:
        """Prepares the broker for its first tenant: turns on tenant isolation for clients outside of tenants
        too, and the checks of tenants' sessions and JWTs.
        """
        s = self._s
        s.chain.wall = TenantIsolation("", ROOT_TRANSLATION, s.chain, internal=self._is_internal)
        s.chain.observer = IsolationObserver(s.chain.observer, s.trail)
        s.sessions.realm_validators = [self._session_problem]
        s.on_stop(Stage.WORK, self._stop)
        self.jwts = start_tenant_jwts(s)

    def _is_internal(self, name: str) -> bool:
        """Whether a topic outside of tenants is internal. This asks the metadata, since the audit topic may
        have any name.
        """
        topic = self._s.metadata.image.topics.get(name)
        return topic is not None and topic.internal

    def logins(self, selected: str, *, kafka: bool) -> AuthenticationServices:
        return RealmLogins(self._credentials, selected, kafka=kafka)

    async def _stop(self) -> None:
        for realm in list(self._live.built.values()):
            await realm.tasks.cancel_all()
        for tokens in list(self._tokens.values()):
            await tokens.close()

    # -- building --------------------------------------------------------------------------------------------

    def build(self, name: str) -> Realm:
        """Builds the `Realm` of a tenant or namespace that exists in the metadata, with its own handlers for
        ACLs, quotas and credentials.
        """
        s, metadata = self._s, RealmMetadata(self._s.metadata, name)
        realm = self._build_namespace(metadata) if "/" in name else self._build_tenant(metadata)
        self._build_authorizers(realm)
        _set_active(realm, s.metadata.image.realms.state_of(name) == "active")
        tenant = realm.tenant
        handlers = structs.replace(
            s.handlers,
            acls=AclHandlers(metadata, enabled=realm is not tenant),
            quotas=QuotaHandlers(metadata),
            credentials=CredentialHandlers(tenant.metadata, realm.users, s.config.auth.scram.min_iterations),
            tokens=s.handlers.tokens.of(realm.tokens),
        )
        realm.rows = {row.key: row for row in realm_rows(handlers)}
        return realm

    def _build_tenant(self, metadata: RealmMetadata) -> Realm:
        s, name, tasks = self._s, metadata.realm, Tasks()
        users = Users(DynamicUsers(lambda: metadata.image))
        sessions = Sessions()  # Used only to collect the session validators.
        sessions.recheck_soon = s.sessions.recheck_soon
        tokens = self._tokens[name] = ApiTokens(
            metadata, users, sessions, s.token_keys, s.clock, tasks, realm_of=partial(self._token_realm, name)
        )
        tokens.authentication.tenant = name
        tokens.start()
        passwords = self.logins(name, kafka=False).passwords
        authentication = AuthenticationServices(users, s.authentication.decoys, passwords)
        authentication.tokens = authentication.bearer.tokens = tokens.authentication
        lookup = tokens.service.lookup = NameLookup(users, lambda: authentication.issuers)
        realm = Realm(
            name=name,
            number=metadata.number,
            metadata=metadata,
            prefix=prefix_for(f"{name}/-", metadata.number),  # No namespace is called "-".
            roles=RoleDirectory(lambda: metadata.image.of(Roles), users, realm=name),
            tasks=tasks,
            users=users,
            tokens=tokens.service,
            authentication=authentication,
            external_names=ExternalNames(OwnNames(users, frozenset())),
            lookup=lookup,
            validators=sessions.validators,
        )
        realm.on_drop.append(partial(self._tokens.pop, name))
        # These callbacks refer back to their holders. A token whose origin has no entry is refused.
        for callbacks in sessions.validators, sessions.on_login, users.on_change:
            realm.on_drop.append(callbacks.clear)
        realm.on_drop.append(tokens.authentication.origins.clear)
        tokens.authentication.origins["certificate"] = partial(self._revoked_certificate, realm)
        realm.validators += [
            lambda subject, credential: users.no_longer_valid(credential, subject.groups),
            partial(self._certificate_problem, realm),
        ]
        return realm

    def _build_namespace(self, metadata: RealmMetadata) -> Realm:
        tenant = self._live.of(tenant_of(metadata.realm))
        assert tenant is not None
        return Realm(
            name=metadata.realm,
            number=metadata.number,
            metadata=metadata,
            prefix=prefix_for(metadata.realm, metadata.number),
            roles=RoleDirectory(
                lambda: metadata.image.of(Roles),
                tenant.users,
                above=lambda: tenant.metadata.image.of(Roles),
                realm=metadata.realm,
            ),
            tasks=Tasks(),
            users=tenant.users,
            tokens=tenant.tokens,
            authentication=tenant.authentication,
            external_names=tenant.external_names,
            lookup=tenant.lookup,
            validators=tenant.validators,
            owner=tenant,
        )

    def _build_authorizers(self, realm: Realm) -> None:
        """Builds the authorizer chain of a tenant or namespace, and its gate: the same authorizers behind the
        tenant isolation check.
        """
        s, tenant, policies = self._s, realm.tenant, self._policies
        # The functions below must not refer to `realm`, which holds them.
        metadata, changes, tenant_changes = realm.metadata, realm.changes, tenant.changes
        engines: dict[str, Authorizer] = {"rbac": RbacAuthorizer(realm.roles)}
        if realm is not tenant:
            of_tenant = tenant.chain.engines["rbac"]
            engines["acl"] = NamespaceAcls(lambda: metadata.image.acls, realm.roles, of_tenant)
        if policies is not None:
            engines["cedar"] = CedarAuthorizer(
                lambda: policies.rules, realm.roles, s.clock.now_ms, tenant.name
            )

        def rights_version() -> Hashable:
            return changes.count, tenant_changes.count, policies and policies.stamp

        ceiling = ScopeCeiling(realm.roles)
        make = partial(
            AuthorizerChain,
            engines,
            (),
            ceiling,
            self._observer,
            suspended_roles_of=realm.roles.suspended_roles_of,
            engine_failed=log_authorizer_failure,
        )
        realm.chain, isolated = make(stamp=rights_version), make(stamp=rights_version)
        remembered = tenant.parts.setdefault(_Remembered, _Remembered())
        realm.chain.remembering = isolated.remembering = remembered.add
        realm.parts[TenantIsolation] = isolated.wall = TenantIsolation(
            realm.name,
            Translation(realm.prefix),
            tenant.chain,
            partial(readable_alias, metadata, realm.prefix),
            internal=AUDIT_TOPIC.__eq__,
        )
        if realm is tenant:
            realm.chain.observer = isolated.observer = IsolationObserver(_TenantObserver(s.trail), s.trail)
        else:
            translation = partial(current_translation, metadata, realm.prefix)
            isolated.observer = IsolationObserver(s.trail, s.trail, translation)
        realm.gate = Gate(isolated, s.trail, lambda: s.metadata.image)
        realm.closed_gate = self._closed_gate

    # -- sessions --------------------------------------------------------------------------------------------

    def _session_problem(self, subject: Subject, credential: Credential) -> str | None:
        """Returns why a session in a tenant or namespace must end, or None."""
        name = subject.principal.realm
        if problem := realm_problem(self._s.metadata.image.realms, name, subject.host):
            return problem
        realm = self._live.of(name)
        assert realm is not None
        return next(filter(None, (check(subject, credential) for check in realm.validators)), None)

    def _token_realm(self, tenant: str, token: StoredToken) -> str | None:
        """Returns the tenant or namespace that a tenant's token is for, or None if its namespace was deleted
        since.
        """
        if not token.namespace:
            return tenant
        found = self._s.metadata.image.realms.namespaces.get(token.namespace)
        return token.namespace if found is not None and found.number == token.namespace_number else None

    def _revoked_certificate(self, tenant: Realm, credential: Credential) -> str | None:
        """Returns why a certificate is revoked, by the tenant or by the operator, whose CA it may be."""
        root = self._s.authentication.services.tokens
        revoked = root.origins.get(credential.kind) if root is not None else None
        if revoked is None:
            return "no certificate is accepted here"
        return revoked(credential) or tenant.metadata.image.of(Revocations).reason(credential)

    def _certificate_problem(self, tenant: Realm, subject: Subject, credential: Credential) -> str | None:
        if credential.kind != "certificate":
            return None
        problem = self._revoked_certificate(tenant, credential)
        if problem is None and subject.mechanism == CERTIFICATE_MECHANISM:
            return tenant.external_names.problem(subject.principal.name)
        return problem

    # -- following the metadata ------------------------------------------------------------------------------

    def committed(self, events: tuple[Any, ...]) -> None:
        """Applies committed metadata events, and invalidates cached authorization decisions only in the
        tenants and namespaces that they concern.
        """
        live, image = self._live, self._s.metadata.image
        kinds = set(map(type, events))
        if not kinds.isdisjoint((RealmDropped, ImageReplaced)):
            self._drop_deleted_realms()
        if not kinds.isdisjoint((Tenant, Namespace, ImageReplaced)):
            for each in live.built.values():
                _set_active(each, image.realms.state_of(each.name) == "active")
        if RealmDropped in kinds:
            for event in events:
                if isinstance(event, RealmDropped):
                    self._credentials.forget(event.realm)
        changed = set(map(self._realm_of, events))
        if ImageReplaced in kinds or image.nodes.version != self._nodes_version:
            self._nodes_version = image.nodes.version
            changed.update(("", *live.built))
        for name in changed:
            if name == "":
                live.root_changes += 1
            elif name is not None and (realm := live.built.get(name)):
                realm.changes.count += 1

    def _realm_of(self, event: Any) -> str | None:
        """Returns the tenant or namespace whose cached authorization decisions an event invalidates. "" means
        those outside of tenants, and None means none.
        """
        match event:
            case RealmEvent() | RealmDropped():
                return event.realm
            case Tenant() | Namespace():
                return event.name
            case TopicCreated() | TopicRenamed():
                return realm_of(event.name)
            case Placed() | PartitionsAdded() | TopicConfigsChanged():
                topic = self._s.metadata.image.topics_by_id.get(event.topic_id)
                return None if topic is None else realm_of(topic.name)
        return "" if type(event) in _OF_THE_ROOTS_RIGHTS else None

    def _drop_deleted_realms(self) -> None:
        """Drops deleted tenants and namespaces, and ends their sessions. It does not await, so no session
        reaches a recreated one of the same name.
        """
        s, built = self._s, self._live.built
        gone = {name: realm for name, realm in built.items() if not realm.metadata.exists}
        for name, realm in gone.items():
            del built[name]
            realm.changes.count += 1
            _set_active(realm, False)
            for dropped in realm.on_drop:
                dropped()
            s.tasks.spawn(realm.tasks.cancel_all(), "end the tasks of a realm")
        if gone:
            for session in s.sessions.all():
                if session.subject is not None and session.subject.principal.realm in gone:
                    session.end(f"{session.subject.principal.realm} is gone")
