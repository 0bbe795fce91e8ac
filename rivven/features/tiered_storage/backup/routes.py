"""The routes that report the age of the backup in the bucket, and verify the bucket's objects."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Literal
from uuid import UUID

from pydantic import BaseModel, ConfigDict, Field

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.large_responses import operators_topics
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.rights.request_access import Access
from rivven.types import Operation

if TYPE_CHECKING:
    from rivven.features.tiered_storage.backup.status_and_verify import RemoteInspection
    from rivven.features.tiered_storage.rehearsal.runtime import Rehearsal


class BackedUpStore(BaseModel):
    """The key store of one node in the bucket."""

    node: int
    generation: int
    keks: list[str] = Field(description="The KEKs that open it.")
    heartbeat_ms: int | None
    complete_ms: int | None = Field(description="Up to then, the bucket has all that this node has led.")
    stopped: bool


class RemoteFault(BaseModel):
    """A current fault of remote storage."""

    subject: str
    reason: str
    message: str


class DamagedObject(BaseModel):
    """An object because of which a restore would fail."""

    problem: Literal["missing", "altered"]
    key: str = Field(description="Its name below the prefix.")
    topic: str = Field(
        description="Empty for the metadata, a key store or a heartbeat, and if the caller may not see it."
    )


class GoneOffsets(BaseModel):
    """Records of a rehearsal that production has deleted from the bucket since."""

    topic: str
    partition: int
    first_offset: int
    last_offset: int
    cause: Literal["expired", "rewritten", "deleted"]
    message: str


class RehearsalInfo(BaseModel):
    """A rehearsal of a restore."""

    made_ms: int
    complete_ms: int | None = Field(description="Up to then, the restored backup was complete.")
    gone: list[GoneOffsets] = Field(description="What reads and verifications have found since the start.")


class RemoteStatus(BaseModel):
    """The status of the backup in the bucket, and of remote storage on the answering node."""

    backup: bool = Field(description="Whether this node has storage.remote.backup.")
    backup_folder: str = Field(default="", description="storage.remote.folder, or empty with a bucket.")
    problem: str = Field(default="", description="Why the bucket could not be read.")
    cluster_id: str | None = Field(default=None, description="The cluster that owns the prefix.")
    generation: int | None = Field(default=None, description="It rises with each restore.")
    complete_ms: int | None = Field(default=None, description="A restore would have all up to this time.")
    age_seconds: float | None = Field(
        default=None,
        description="Null, like `complete_ms`, while the backup is incomplete, damaged or in doubt.",
    )
    uploaded_ms: int | None = Field(
        default=None, description="All up to this time was uploaded, whatever became of it."
    )
    checked_ms: int | None = Field(
        default=None,
        description="Every partition was checked since this time. Null while one is not checked yet.",
    )
    nodes_without_check: list[int] = Field(
        default=[], description="Those whose last heartbeat in the bucket has no result of a check."
    )
    interval_seconds: float | None = Field(default=None, description="storage.remote.backup_interval.")
    damaged_objects: int = Field(default=0, description="A restore would fail unless this is 0.")
    damage: list[DamagedObject] = Field(default=[], description="Up to 20 of those objects for each node.")
    excluded_topics: list[str] = Field(
        default=[],
        description="Those with remote.log.copy.disable that the caller may describe."
        " The times do not hold for them.",
    )
    metadata_ms: int | None = Field(default=None, description="When the metadata was last uploaded.")
    keks: list[str] = Field(default=[], description="With these KEKs, a restore opens everything.")
    saved_keks: list[str] = Field(default=[], description="KEKs from before a restore that still open it.")
    key_stores: list[BackedUpStore] = []
    backup_partitions: int | None = Field(
        default=None, description="The partitions of all nodes that the backup covers; null without a backup."
    )
    node: int = Field(description="The node of the remaining fields.")
    partitions: int = Field(description="Those with a remote part that it leads.")
    remote_bytes: int
    waiting_bytes: int
    faults: list[RemoteFault]
    rehearsal: RehearsalInfo | None = Field(default=None, description="Null unless this node is a rehearsal.")


class RemotePlace(BaseModel):
    """The position at which a verification of the bucket continues."""

    model_config = ConfigDict(extra="forbid")

    topic_id: UUID
    partition: int = Field(ge=0)
    offset: int = Field(ge=0)


class RemoteVerifyRequest(BaseModel):
    """The options of a verification of the bucket."""

    model_config = ConfigDict(extra="forbid")

    topic: str | None = Field(default=None, max_length=1024, description="Only this topic.")
    quick: bool = Field(default=False, description="Check sizes and footers, and download no records.")
    after: RemotePlace | None = Field(default=None, description="The `next` of the previous answer.")


class RemoteFinding(BaseModel):
    """A missing, altered or unknown object in the bucket."""

    problem: Literal["missing", "altered", "unknown"]
    key: str = Field(description="Its name below the prefix.")
    topic: str
    detail: str


class RemoteVerified(BaseModel):
    """The result of one step of a verification of the bucket."""

    objects: int
    bytes: int
    unlisted: int = Field(description="Pieces that are being uploaded, or that await their deletion.")
    unauthenticated: int = Field(description="Manifests whose signing key only other nodes have.")
    findings: list[RemoteFinding]
    next: RemotePlace | None = Field(description="Null at the end.")


def _hide_topics(status: RemoteStatus, access: Access) -> None:
    """Removes the names of the topics that the caller may not describe. Their damage is still listed."""
    named = {*status.excluded_topics, *(each.topic for each in status.damage if each.topic)}
    visible = operators_topics(access, Operation.DESCRIBE, named)
    status.excluded_topics = [topic for topic in status.excluded_topics if topic in visible]
    for each in status.damage:
        if each.topic not in visible:
            each.topic = ""


def routes(inspection: Callable[[], RemoteInspection | Rehearsal]) -> list[AnyRoute]:

    async def status(call: AdminRequest) -> RemoteStatus:
        found = RemoteStatus(**await inspection().status())
        _hide_topics(found, call.access)
        return found

    async def verify(call: AdminRequest[RemoteVerifyRequest | None]) -> RemoteVerified:
        asked: RemoteVerifyRequest = call.body or RemoteVerifyRequest()
        after = (
            (position.topic_id, position.partition, position.offset) if (position := asked.after) else None
        )
        return RemoteVerified(**await inspection().verify(asked.topic, after, quick=asked.quick))

    return [
        Route(
            "GET",
            "/v1/remote",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE),
            status,
            "How old the backup in the bucket is, which KEKs a restore needs, and what is wrong",
            RemoteStatus,
        ),
        Route(
            "POST",
            "/v1/remote/verify",
            Reach.OPERATOR,
            Permission(Operation.ALTER),
            verify,
            "Find missing, altered and unknown objects in the bucket; ask again until `next` is null",
            RemoteVerified,
            request=RemoteVerifyRequest,
            optional_body=True,
            only_asks=True,
            facts=lambda _call: {},
        ),
    ]
