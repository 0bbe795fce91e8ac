"""Holds the logins and authorizers of each tenant and namespace, from their first use until its deletion
(ADR 0024).

A broker without tenants has only an empty `LiveRealms`. It imports the code that builds a realm when the
first tenant appears.

A tenant's realm is named like `acme`, and a namespace's like `acme/prod`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, Protocol

from rivven.api.authorization_gate import Gate
from rivven.api.permissions import Reach
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.topic_sharing import export_granting_read
from rivven.core.tasks import Tasks
from rivven.identity.authenticator import Credential, Deferred, Step
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.external_principal_names import ExternalNames
from rivven.identity.name_lookup import NameLookup
from rivven.identity.oidc.jwt_verifier import Finish
from rivven.identity.sessions import Validator
from rivven.identity.tokens.token_service import TokenService
from rivven.identity.users import Users
from rivven.protocol.namespaces import Translation
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.roles import RoleDirectory
from rivven.types import Principal

if TYPE_CHECKING:
    from rivven.api.api_table import Row
    from rivven.cluster.metadata.tenants.realm_view import RealmMetadata

_TENANT, _OPERATOR = Reach.TENANT, Reach.OPERATOR  # Looking up the member of an Enum is slow.

BOUND_KINDS = frozenset({"token", "exchanged"})
"""The kinds of credentials that are issued for one namespace, and are not valid in the tenant's other
namespaces.
"""

JwtCheck = Callable[[str, str, str, int, Finish], Step | Deferred | None]
"""Checks a bearer token against a tenant's identity providers.

It takes the token, the tenant or namespace that the login has selected, the address and the time. A result
of None leaves the token to the root's issuers.
"""


@dataclass(slots=True)
class Changes:
    """Counts the changes of a tenant or namespace and its partitions. Each empties the decision cache."""

    count: int = 0


def current_translation(metadata: RealmMetadata, prefix: str) -> Translation:
    """The name translation of a tenant or namespace. It changes with the imports, so do not cache it."""
    if "/" not in metadata.realm:
        return Translation(prefix)
    return metadata.root.image.translation_for(prefix)


def readable_alias(metadata: RealmMetadata, prefix: str, stored: str) -> str | None:
    """The name by which a namespace imports a topic, as long as the owner exports it."""
    alias = current_translation(metadata, prefix).aliases.get(stored)
    return alias if alias and export_granting_read(metadata.root.image, metadata.realm, stored) else None


@dataclass(eq=False, kw_only=True)
class Realm:
    """The live state of one tenant or namespace.

    `number` distinguishes it from an earlier one of the same name.

    A dropped realm must be freed without the garbage collector, which never sees frozen objects. So what it
    holds must not refer back to it, unless `on_drop` ends that reference.
    """

    name: str
    number: int
    metadata: RealmMetadata
    prefix: str
    """The prefix that this namespace puts before its topic and group names in storage.

    No stored name has the prefix of a tenant alone.
    """
    roles: RoleDirectory
    tasks: Tasks
    """The background tasks of this tenant or namespace, which are cancelled when it is dropped."""

    # These belong to the tenant, and its namespaces share them.
    users: Users
    tokens: TokenService
    authentication: AuthenticationServices
    external_names: ExternalNames
    lookup: NameLookup
    validators: list[Validator]
    """The session validators, which are asked only about this tenant's sessions."""

    owner: Realm | None = None
    """The live state of the tenant that owns this namespace. None for a tenant."""
    chain: AuthorizerChain = field(init=False)
    """The authorizers of this tenant or namespace, without the tenant isolation check.

    Use them to explain decisions, never to authorise a request.
    """
    gate: Gate = field(init=False)
    """The gate that authorises this tenant's or namespace's requests, after the tenant isolation check."""
    closed_gate: Gate = field(init=False)
    """An authoriser (`Gate`) that refuses every principal of a tenant."""
    rows: dict[int, Row] = field(default_factory=dict)
    """The Kafka APIs that this tenant or namespace serves with handlers of its own."""
    active: bool = False
    """Whether the tenant or namespace exists, and is neither suspended nor being erased."""
    changes: Changes = field(default_factory=Changes)
    on_drop: list[Callable[[], object]] = field(default_factory=list)
    parts: dict[Any, Any] = field(default_factory=dict)
    """The objects that features have built for this tenant or namespace, such as their own services."""

    @property
    def tenant(self) -> Realm:
        """The live state of the tenant that owns this namespace. For a tenant, it is this object itself."""
        return self.owner or self

    @property
    def translation(self) -> Translation:
        """The current name translation. It changes with the namespace's imports, so do not cache it."""
        return current_translation(self.metadata, self.prefix)

    def gate_for(self, reach: Reach, principal: Principal, credential: Credential) -> Gate:
        """Returns the gate that authorises a request in this tenant or namespace.

        Requests about users and tokens get the tenant's gate. The operator's APIs, and a credential that
        is bound to another namespace, get the gate that refuses everything.
        """
        tenant = self.owner or self  # This is `tenant`, without a call for each request.
        acting = tenant if reach is _TENANT else self
        bound = credential.kind in BOUND_KINDS and principal.realm not in (acting.name, tenant.name)
        return self.closed_gate if bound or reach is _OPERATOR else acting.gate


class RealmSource(Protocol):
    """Builds the live state of tenants and namespaces, and follows their changes.

    `features` implements it.
    """

    def begin(self) -> None:
        """Turns on tenant isolation for the clients that belong to no tenant."""
        ...

    def build(self, name: str) -> Realm: ...
    def logins(self, selected: str, *, kafka: bool) -> AuthenticationServices: ...
    def committed(self, events: tuple[object, ...]) -> None: ...


class LiveRealms:
    """The tenants and namespaces in use, on the event loop.

    `source` is called only when it is first needed.
    """

    def __init__(
        self, metadata: MetadataService, root: AuthenticationServices, source: Callable[[], RealmSource]
    ) -> None:
        self._metadata = metadata
        self.root = root
        self._make_source = source
        self.exist = False
        """Whether the cluster has ever had a tenant.

        Only from then on do topic and group names get namespace prefixes.
        """
        self.built: dict[str, Realm] = {}
        self.translations: dict[Realm, Translation] = {}
        """The name translation of each tenant or namespace that has had a request since the last commit."""
        self.on_built: list[Callable[[Realm], None]] = []
        self.root_changes = 0
        """Counts the changes that empty the authorisation cache of clients outside tenants, as
        `Realm.changes` does within one.

        It is 0 until there is a tenant.
        """
        self.verify_jwt: JwtCheck | None = None

    @cached_property
    def _source(self) -> RealmSource:
        return self._make_source()

    def start(self) -> None:
        """Starts following the changes of tenants and namespaces in the metadata.

        Call it before the first request.
        """
        self._metadata.on_commit(self._on_metadata_commit)
        self._on_metadata_commit(())

    def of(self, name: str) -> Realm | None:
        """Returns the tenant or namespace of this name, even if it is suspended.

        Returns None for an empty or unknown name.
        """
        realm = self.built.get(name)
        if realm is None and self._metadata.image.realms.find(name) is not None:
            realm = self.built[name] = self._source.build(name)
            for listener in self.on_built:
                listener(realm)
        return realm

    def logins(self, selected: str = "", *, kafka: bool = False) -> AuthenticationServices:
        """Returns the services that check a login.

        `selected` is the namespace from its listener or SNI name.
        """
        return self._source.logins(selected, kafka=kafka) if self.exist or selected else self.root

    def _on_metadata_commit(self, events: tuple[object, ...]) -> None:
        self.translations.clear()
        if not self.exist:
            if not self._metadata.image.realms.last_number:
                return
            self.exist, self.root_changes = True, 1
            self._source.begin()
        self._source.committed(events)
