"""What the routes of the Admin API work with; the composition root fills it, `catalogue` hands it out.

Values and types only. A part of the broker that has routes adds one field.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from msgspec import Struct

from rivven.api.realms import LiveRealms
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.cluster.metadata.service import MetadataService
from rivven.groups.service import GroupCoordinator
from rivven.identity.authenticator import Entropy
from rivven.identity.services import AuthenticationServices
from rivven.identity.sessions import Sessions
from rivven.identity.token_service import TokenService
from rivven.keys.secrets import SecretService
from rivven.rights.chain import AuthorizerChain
from rivven.rights.roles import RoleDirectory
from rivven.telemetry import Metrics
from rivven.transactions.service import Transactions

if TYPE_CHECKING:
    from rivven.audit.event_reader import EventFilter
    from rivven.cluster.change_feed import ChangeFeed
    from rivven.cluster.links import Membership
    from rivven.cluster.metadata.audit_heads import AuditKey
    from rivven.features.bridges.service import BridgeService
    from rivven.features.caches.service import CacheEntry
    from rivven.features.data_rules.dry_run import RuleTrial
    from rivven.features.data_rules.pii_search import PiiSearch
    from rivven.features.data_rules.review import RuleReview
    from rivven.features.tenants.jwt import TenantJwts
    from rivven.features.tiered_storage.backup.inspection import RemoteInspection
    from rivven.features.transforms.modules import WasmService
    from rivven.http.admin.routes import AdminRequest
    from rivven.http.relay.kafka import Kafka
    from rivven.http.relay.nodes import ConsoleNodes
    from rivven.keys.operations import KeyService, Signing
    from rivven.rights.explain import Explainer
    from rivven.rights.quota_allocator import ByRealm
    from rivven.rights.regions import RegionGuard


class ListenerView(Struct, frozen=True):
    """One listener of the Kafka protocol: its real address, what it speaks, and how many are connected."""

    name: str
    address: str
    protocol: str
    mechanisms: tuple[str, ...]
    connections: int


class BrokerView(Struct, frozen=True):
    """The broker as operators see it. `certificates` are the server's chains (DER) in force, by the
    configuration keys of their pairs."""

    version: str
    node_id: int
    cluster_id: str
    started_at_ms: int
    metrics: Metrics
    live: Callable[[], bool]
    healthy: Callable[[], bool]
    ready: Callable[[], bool]
    synced: Callable[[], bool]
    listeners: Callable[[], list[ListenerView]]
    certificates: Callable[[], Mapping[str, Sequence[bytes]]]
    endpoints: Callable[[], Mapping[str, tuple[str, int]]]
    """What clients are told, by listener."""
    disk_full: Callable[[], bool]


class AuditServices(Struct, frozen=True):
    """The trail, and a search of the newest part of its file (None: there is no file)."""

    trail: AuditTrail
    search: Callable[[EventFilter, int], Awaitable[list[dict[str, Any]]]] | None
    verify: Callable[[], Awaitable[dict[str, Any]]]
    """Checks this node's files in a worker process. Raises RivvenError."""


class TenantTrailAccess(Protocol):
    """Reads the audit trails of tenants. The answers are those of the routes, and failures RivvenErrors."""

    def keys(self) -> list[AuditKey]: ...
    async def lines(self, tenant: str, offset: int) -> dict[str, Any]: ...
    async def verify(self, tenant: str) -> dict[str, Any]: ...
    async def search(
        self, tenant: str, wanted: EventFilter, limit: int, text: str = "", before: int | None = None
    ) -> dict[str, Any]:
        """The newest events below the offset `before`, the newest first, and the cursor `next`."""
        ...


class TenantServices(Protocol):
    """The trails, keys and ends of tenants. Failures are RivvenErrors."""

    @property
    def trails(self) -> TenantTrailAccess: ...

    async def key_for(self, tenant: str, asked: str | None) -> str | None:
        """The name of a new tenant's key, or None without encryption."""
        ...

    async def end(self, realm: str, number: int, principal: str, *, erase: bool) -> bytes | None:
        """End a realm and wait for that. An erasure gives its certificate."""
        ...


class AdminServices(Struct, frozen=True):
    """What rows are built with; each part's `routes` takes the fields it needs."""

    broker: BrokerView
    metadata: MetadataService
    chain: AuthorizerChain
    roles: RoleDirectory
    realms: LiveRealms
    sessions: Sessions
    transactions: Transactions
    groups: GroupCoordinator
    authentication: AuthenticationServices
    tokens: TokenService
    scram_iterations: int
    """For passwords that people choose (``auth.scram.iterations``)."""
    audit: AuditServices
    clock: Clock
    entropy: Entropy
    broker_secrets: SecretService
    audit_signing: Signing
    changes: Callable[[], ChangeFeed]
    cache_entry: Callable[[AdminRequest, bytes], CacheEntry]
    pii_search: Callable[[], PiiSearch]
    rule_review: Callable[[], RuleReview]
    rule_trial: Callable[[AdminRequest, Explainer], RuleTrial]
    relays: Callable[[], tuple[Kafka, ConsoleNodes]]
    """How the console reaches partitions and other nodes. Transforms need it for their lag and logs."""
    ids_like_stored_names: Callable[[], Awaitable[list[str]]]
    """Asks every live node for groups and transactional ids that look like those of a namespace."""
    usage_of: Callable[[Collection[int]], Awaitable[ByRealm]]
    """The figures of the realms with these numbers on all nodes. Raises RivvenError."""
    tenant_care: Callable[[], TenantServices]
    wasm: Callable[[], WasmService]
    bridges: Callable[[], BridgeService]
    regions: Callable[[], RegionGuard]
    remote: Callable[[], RemoteInspection]
    """It raises RivvenError on a node without a bucket."""
    membership: Membership | None
    """None on a single node."""
    keys: KeyService | None = None
    """None on a broker that never encrypted anything."""
    tenant_jwts: Callable[[], TenantJwts | None] = lambda: None
    """It gives None until there is a tenant."""
    issuer_networks: Sequence[str] = ()
    insecure: bool = False
    protect_masks: bool = False
    region: str | None = None
