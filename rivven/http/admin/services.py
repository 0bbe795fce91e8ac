"""The core's services that the Admin API's routes use. A feature's routes also get its own object."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol
from uuid import UUID

from msgspec import Struct

from rivven.api.realm_security import LiveRealms
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.questions import Questions
from rivven.core.agreed_clock import ClockState
from rivven.groups.service import GroupCoordinator
from rivven.identity.authenticator import Entropy
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.name_lookup import NameLookup
from rivven.identity.sessions import Sessions
from rivven.identity.tokens.token_service import TokenService
from rivven.keys.secrets import SecretService
from rivven.log.sync_times import SyncDelay
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.roles import RoleDirectory
from rivven.telemetry import Metrics
from rivven.transactions.service import Transactions
from rivven.workers.pool import WorkerPool

if TYPE_CHECKING:
    from rivven.api.health_question import RunChecks
    from rivven.api.name_authorization import Names
    from rivven.audit.disk_space import TrailSpace
    from rivven.audit.event_reader import EventFilter, SearchPage
    from rivven.cluster.metadata.audit_trail_hashes import AuditKey
    from rivven.cluster.metadata_change_feed import ChangeFeed
    from rivven.cluster.peer_interfaces import Membership
    from rivven.cluster.replication.unclean_elections import UncleanElections
    from rivven.http.admin.resource_name_listing import NameSource
    from rivven.http.relay.in_process_client import InProcessClient
    from rivven.identity.certificate_service import ClientCertificates
    from rivven.keys.operations import KeyService, Signing
    from rivven.rights.data_residency import RegionGuard
    from rivven.telemetry.source_status import SourceBoard
    from rivven_shared.findings import Finding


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
    shards_loading: Callable[[], int]
    listeners: Callable[[], list[ListenerView]]
    certificates: Callable[[], Mapping[str, Sequence[bytes]]]
    endpoints: Callable[[], Mapping[str, tuple[str, int]]]
    """Returns the advertised host and port by listener name."""
    disk_full: Callable[[], bool]
    sync_delay: Callable[[], SyncDelay]
    clock_state: Callable[[], ClockState]
    rehearsal: bool = False


class AuditServices(Struct, frozen=True):
    """What the audit routes need. `search` reads one page of the audit files, and is None without a file."""

    trail: AuditTrail
    search: Callable[[EventFilter, int, str], Awaitable[SearchPage]] | None
    authentication: AuthenticationServices
    metadata: MetadataService
    questions: Questions
    space: Callable[[], TrailSpace | None]


class TenantTrailAccess(Protocol):
    """Reads tenants' audit trails. Methods return the routes' response bodies, and raise RivvenError."""

    def keys(self) -> list[AuditKey]: ...
    async def lines(self, tenant: str, offset: int, since: str = "") -> dict[str, Any]: ...
    async def verify(self, tenant: str) -> dict[str, Any]: ...
    async def search(
        self, tenant: str, wanted: EventFilter, limit: int, text: str = "", before: int | None = None
    ) -> dict[str, Any]:
        """The newest events below the offset `before`, in the fields of a `SearchPage`."""
        ...


class AdminServices(Struct, frozen=True):
    """The services from which routes are built. Each module's `routes` takes the fields that it needs."""

    broker: BrokerView
    metadata: MetadataService
    chain: AuthorizerChain
    roles: RoleDirectory
    names: NameSource
    lookup: NameLookup
    realms: LiveRealms
    sessions: Sessions
    transactions: Transactions
    groups: GroupCoordinator
    authentication: AuthenticationServices
    tokens: TokenService
    scram_iterations: int
    """The SCRAM iteration count for passwords that people choose (``auth.scram.iterations``)."""
    audit: AuditServices
    clock: Clock
    entropy: Entropy
    broker_secrets: SecretService
    audit_signing: Signing
    changes: Callable[[], ChangeFeed]
    kafka: Callable[[], InProcessClient]
    """Sends Kafka requests in the caller's name, to whichever node leads the partition."""
    check_topic_deletion: Callable[[Names, str, int], Awaitable[None]]
    forget_copies: Callable[[Container[UUID]], Awaitable[None]]
    """Waits until this node's write-ahead log has no records of these topics."""
    questions: Questions
    console_workers: WorkerPool
    findings: Callable[[RunChecks], Awaitable[list[Finding]]]
    """Runs the health checks of all nodes for a reader."""
    source_board: Callable[[], SourceBoard]
    regions: Callable[[], RegionGuard]
    membership: Membership | None
    """The cluster membership, or None on a single node."""
    unclean_elections: UncleanElections | None = None
    keys: KeyService | None = None
    """The key service, or None on a broker that has never encrypted anything."""
    issuer_networks: Sequence[str] = ()
    insecure: bool = False
    client_certificates: ClientCertificates | None = None
