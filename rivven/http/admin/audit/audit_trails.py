"""Routes about the audit trails that a cluster has and had, and their saved copies."""

from __future__ import annotations

from typing import Literal

from msgspec.structs import asdict
from pydantic import BaseModel, Field

from rivven.api.audit_trail_listing import listed_trails
from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.audit_trail_hashes import NoteTrailCopy, TrailCopy, unsaved_warning
from rivven.cluster.metadata.service import MetadataService
from rivven.errors import InvalidRequest
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.types import Operation


class KnownTrail(BaseModel):
    """The audit trail of one node on one disk."""

    node: int
    member: int = Field(description="Tells trails with the same node id apart. 0 on a single node.")
    state: Literal["member", "removed", "replaced"]
    since: str = Field(description="The time of its first line; empty if unknown.")
    until: str = Field(description="When it left the cluster; empty for a member.")
    sequence: int = Field(description="The number of the newest line that the cluster knows.")
    hash: str = Field(description="SHA-256 of that line.")
    saved_in: str = Field(description="Where `rivven audit save` has put its longest copy, or empty.")
    unsaved: str = Field(description="A warning of what only the node's disk has; empty if all is saved.")


class KnownTrails(BaseModel):
    """The present and former audit trails, in the order in which their nodes joined."""

    cluster_id: str
    index: int = Field(description="The index of the metadata that the list is from.")
    items: list[KnownTrail]


class SavedTrail(Input):
    """A verified copy of a node's audit trail."""

    member: int = Field(ge=1, lt=2**63)
    place: str = Field(
        min_length=1, max_length=300, pattern=r"^[^\x00-\x1f\x7f]*$", description="Where it is."
    )
    sequence: int = Field(ge=0, lt=2**63, description="The number of its last line.")
    whole: bool = Field(description="Whether it was made after the node's end.")


def routes(metadata: MetadataService) -> list[AnyRoute]:

    async def trails(_call: AdminRequest) -> KnownTrails:
        listed = listed_trails(metadata)
        items = [KnownTrail(**asdict(trail), unsaved=unsaved_warning(kept)) for trail, kept in listed.items()]
        return KnownTrails(cluster_id=metadata.image.cluster_id, index=metadata.index, items=items)

    async def note_copy(call: AdminRequest[SavedTrail]) -> None:
        if not metadata.image.nodes.by_id:
            raise InvalidRequest("this broker is a single node, which keeps no note of a saved audit trail")
        body = call.body
        await metadata.submit(NoteTrailCopy(body.member, TrailCopy(body.place, body.sequence, body.whole)))

    return [
        Route(
            "GET",
            "/v1/audit/trails",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE),
            trails,
            "The audit trails of present and former nodes, and which are saved",
            KnownTrails,
        ),
        Route(
            "POST",
            "/v1/audit/copies",
            Reach.OPERATOR,
            Permission(Operation.ALTER),
            note_copy,
            "Record that a node's audit trail was saved",
            None,
            request=SavedTrail,
            status=204,
            audited="cluster_change",
            facts=lambda call: call.body.model_dump(),
        ),
    ]
