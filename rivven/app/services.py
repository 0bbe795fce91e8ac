"""The services that the features of one broker share, and the order in which they stop."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping
from enum import Enum, auto
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from rivven.api.dispatch import Dispatch
from rivven.api.handler_catalogue import HandlerSet
from rivven.api.realm_security import LiveRealms
from rivven.api.topic_log_access import TopicHandles
from rivven.app.audit.audit_signing import AuditSigning
from rivven.app.audit.auditing import Auditing
from rivven.app.client_metrics import build_sink
from rivven.app.config_source import ConfigOrigin, config_of_process
from rivven.app.console_workers import build_console_workers
from rivven.app.keys.secrets import optional_secret
from rivven.app.network import Network
from rivven.app.outgoing_work import OutgoingWork
from rivven.app.restart.restart_check import RestartCheck
from rivven.app.storage import Storage
from rivven.app.tracing import Tracing
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.questions import Questions
from rivven.cluster.replicas import Replicas
from rivven.config.models import Config
from rivven.core.agreed_clock import AgreedClock
from rivven.core.credential_expiries import ExpiryList
from rivven.core.tasks import Tasks
from rivven.groups.service import GroupCoordinator
from rivven.identity.authentication_setup import Authentication
from rivven.identity.connection_admission import Admission
from rivven.identity.sessions import Sessions
from rivven.identity.tokens.token_format import TokenHashKeys
from rivven.identity.tokens.token_service import TokenService
from rivven.keys.agreed_secret import AgreedSecret
from rivven.keys.secrets import SecretService
from rivven.log.compaction.compactor import JOB_SECONDS_MAX, NICENESS, Compactor
from rivven.protocol.api import ApiKey
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.roles import RoleDirectory
from rivven.telemetry import Metrics
from rivven.tls.material import TlsMaterial
from rivven.transactions.service import Transactions
from rivven.types import PartitionById
from rivven.workers.pool import CLIENT_PROCESSES_MAX, WorkerPool

if TYPE_CHECKING:
    from rivven.app.cluster import Cluster
    from rivven.cluster.peer_interfaces import Membership, PeerCalls
    from rivven.cluster.replication.unclean_elections import UncleanElections
    from rivven.http.relay.in_process_client import InProcessClient
    from rivven.identity.certificate_service import ClientCertificates
    from rivven.identity.oidc.oidc_service import Oidc
    from rivven.identity.removed_principal_cleanup import DepartureService
    from rivven.keys.operations import KeyService
    from rivven.keys.secret_rotation import SigningSecret
    from rivven.rights.data_residency import RegionGuard
    from rivven.rights.tenant_meters import Meter

Stop = Callable[[], Awaitable[None] | None]


class Stage(Enum):
    """The stages of a stop, in their order. Within a stage, what was registered last stops first."""

    NOTICE = auto()
    """The first stage of a shutdown, which tells the broker's parts that it is stopping, so that they shorten
    their waits.
    """
    CONNECTIONS = auto()
    REQUESTS = auto()
    WORK = auto()
    """The stage that stops the coordinators and background work."""
    TRAILS = auto()
    """The stage that closes the tenants' audit trails, after the work that records events in them."""
    UPLOADS = auto()
    """The stage of a shutdown in which the backup uploads what was written.

    Its last callback cancels `Services.tasks`.
    """
    DATA = auto()
    """The stage that closes the metadata, the audit trail and the logs, after their last writes."""


class Services:
    """The services that features share. The constructor opens nothing, but may raise StartFailed."""

    # `Broker.start` sets these, in this order. A feature starts after the ones that it uses.
    metadata: MetadataService
    replicas: Replicas
    authentication: Authentication
    audit_signing: AuditSigning
    groups: GroupCoordinator
    transactions: Transactions
    admission: Admission
    token_keys: TokenHashKeys
    tokens: TokenService
    secret_rotation: SecretService
    signing_secret: SigningSecret
    roles: RoleDirectory
    departures: DepartureService
    """Only with a cluster, a users or roles file, or a password provider."""
    realms: LiveRealms
    chain: AuthorizerChain
    oidc: Oidc
    client_certificates: ClientCertificates | None = None
    handlers: HandlerSet
    handles: TopicHandles
    kafka: Dispatch
    compactor: Compactor

    def __init__(self, config: Config, config_path: Path | None) -> None:
        self.config = config
        self.config_path = config_path
        self.outgoing = OutgoingWork(config)
        self.config_source: ConfigOrigin | None = None
        """Where the configuration came from, or None if it cannot change."""
        self.position = 0
        """The index of this process among those of its machine."""
        self.machine_processes = 1
        """How many broker processes this machine runs."""
        self.machine_binds: list[str] = []
        """The addresses that the broker processes of this machine have bound, if there are several."""
        self.provider_settings: dict[str, object] = {}
        """The `shared_settings` of the password provider."""
        hold_ms = config.broker["clock.leap.hold.ms"]
        assert isinstance(hold_ms, int)
        self.clock = clock = AgreedClock(clustered=config.cluster is not None, hold_seconds=hold_ms / 1000)
        self.restart_check = RestartCheck(clock)
        self.tasks = Tasks()
        self.metrics = metrics = Metrics({int(key): key.name for key in ApiKey})
        self.tracing = Tracing(config)
        self.client_metrics = build_sink(config.client_metrics, metrics)
        self.network = Network(config)
        self.sessions = Sessions()
        pool = partial(WorkerPool, start_failed=metrics.worker_start_failed)
        self.client_workers = pool(CLIENT_PROCESSES_MAX)
        self.console_workers = build_console_workers(metrics.worker_start_failed)
        self.storage = Storage(config, clock, metrics, self.client_workers)
        log_pool = partial(pool, job_seconds_max=JOB_SECONDS_MAX, sync_failed=self.storage.sync_failed)
        self.cleaners = log_pool(niceness=NICENESS)
        self.compaction_workers = log_pool()
        self.rewritten_now: set[PartitionById] = set()
        """Partitions whose segments are being replaced by compaction or re-encryption."""
        self.auditing = Auditing(config, self.storage.files, clock, metrics)
        self.trail = self.auditing.trail
        self.trail.scarce = self.storage.is_full
        self.trail.metadata_version = lambda: (self.metadata.image, self.metadata.image.version)
        self.expiries = ExpiryList(clock, metrics, self.tasks)
        self.tls = TlsMaterial(config, clock, metrics, self.trail, self.expiries)
        self.cluster: Cluster | None = None
        self.keys: KeyService | None = None
        self.questions = Questions(config.node.id, lambda: self.links, lambda: self.metadata.image.nodes)
        self.admin_url = ""
        """The Admin API for clients on this machine, once it is bound; empty without one."""
        self.meters: Mapping[int, Meter] = {}
        """The usage meters of the tenants and namespaces on this node, by their numeric ids."""
        self.accepting = False
        """Whether the broker is serving: true from the end of its start until its shutdown begins."""
        self._stops: dict[Stage, list[Stop]] = {stage: [] for stage in Stage}
        self.on_stop(Stage.UPLOADS, self.tasks.cancel_all)
        workers = self.compaction_workers, self.cleaners, self.client_workers
        for part in (self.client_metrics, self.tracing, self.storage, *workers, self.auditing):
            if part is not None:
                self.on_stop(Stage.DATA, part.close)

    async def read_config(self) -> Config:
        """Returns this node's configuration as the next start would read it. Raises ConfigError."""
        if (source := self.config_source) is None:
            return self.config
        return await asyncio.to_thread(lambda: config_of_process(source.read(), self.position))

    async def read_machine_config(self) -> Config:
        """Like `read_config`, but before `--processes` derives each process's own from it."""
        if (source := self.config_source) is None:
            return self.config
        return await asyncio.to_thread(source.read)

    @cached_property
    def regions(self) -> RegionGuard:
        from rivven.rights.data_residency import RegionGuard  # Only regions and bridges need it.

        return RegionGuard(self.config.region_settings, lambda: self.metadata.image, self.trail, self.clock)

    @cached_property
    def kafka_relay(self) -> InProcessClient:
        from rivven.http.relay.in_process_client import InProcessClient

        return InProcessClient(self.questions, self.metadata)

    @property
    def links(self) -> PeerCalls | None:
        return self.cluster.links if self.cluster else None

    @property
    def membership(self) -> Membership | None:
        return self.cluster.membership if self.cluster else None

    @property
    def unclean_elections(self) -> UncleanElections | None:
        return self.cluster.unclean_elections if self.cluster else None

    def agreed_secret(
        self,
        name: str,
        purpose: str,
        before_rotation: Callable[[bytes, bytes], Awaitable[None]] | None = None,
    ) -> AgreedSecret:
        """Loads a feature's secret, which all nodes share. Raises StartFailed."""
        stored = optional_secret(secrets := self.storage.secrets, name)
        return AgreedSecret(secrets, self.metadata, os.urandom, name, purpose, stored, before_rotation)

    def on_stop(self, stage: Stage, stop: Stop) -> None:
        """Register a stop callback. A failed start runs it too, so register before anything else can fail."""
        self._stops[stage].append(stop)

    async def stop(self) -> None:
        """Runs each registered shutdown callback once."""
        for stops in self._stops.values():
            while stops:
                if (stopping := stops.pop()()) is not None:
                    await stopping

    def health(self) -> dict[str, object]:
        """What /healthz says; `healthy` is false while the data directory or a partition is offline."""
        partitions = getattr(self, "replicas", ())  # The supervisor asks during the start too.
        offline = sum(not partition.online for partition in partitions)
        return {
            "healthy": self.storage.online and not offline,
            "directory_online": self.storage.online,
            "offline_partitions": offline,
            **({"rehearsal": True} if self.config.rehearsal else {}),
        }

    def live(self) -> bool:
        """The result of /livez: false after a failed fsync, which only a restart cures. A restart would not
        repair a damaged partition or a full disk, or bring back keys or a quorum."""
        return self.storage.online and not self.auditing.failed

    def ready(self) -> bool:
        """What /readyz says. A full disk does not matter, because reads and deletions still work."""
        return self.accepting and (self.cluster is None or self.cluster.serving) and self.live()
