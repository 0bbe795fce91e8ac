"""What background work may use of a node. `app.services.Services` has these members, and explains them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from rivven.audit.trail import AuditTrail
    from rivven.clock import Clock
    from rivven.cluster.metadata.service import MetadataService
    from rivven.cluster.peer_interfaces import Membership, PeerCalls
    from rivven.cluster.questions import Questions
    from rivven.cluster.replicas import Replicas
    from rivven.core.tasks import Tasks
    from rivven.groups.service import GroupCoordinator
    from rivven.identity.sessions import Sessions
    from rivven.log.files import Files
    from rivven.rights.tenant_meters import Meter
    from rivven.telemetry import Metrics


class NodeStorage(Protocol):
    """The disk of the data directory."""

    @property
    def files(self) -> Files: ...

    def is_full(self) -> bool: ...

    async def space(self) -> tuple[int, int]:
        """Returns the total and the usable bytes."""


class Node(Protocol):
    """The parts of a node that has started."""

    groups: GroupCoordinator
    metadata: MetadataService
    meters: Mapping[int, Meter]
    metrics: Metrics
    questions: Questions
    replicas: Replicas
    sessions: Sessions
    tasks: Tasks
    trail: AuditTrail

    @property
    def clock(self) -> Clock: ...

    @property
    def links(self) -> PeerCalls | None: ...

    @property
    def membership(self) -> Membership | None: ...

    @property
    def storage(self) -> NodeStorage: ...
