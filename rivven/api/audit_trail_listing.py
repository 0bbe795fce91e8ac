"""Lists the audit trails that the metadata knows, for the Admin API and for the file beside each trail."""

from __future__ import annotations

from rivven.audit.cluster_trail_list import ListedTrail
from rivven.audit.events import timestamp
from rivven.cluster.metadata.audit_trail_hashes import AuditHeadKept, AuditHeads
from rivven.cluster.metadata.nodes import node_of
from rivven.cluster.metadata.service import MetadataService


def listed_trails(metadata: MetadataService) -> dict[ListedTrail, AuditHeadKept]:
    """Returns the trails that the metadata knows, each with its entry there."""
    clustered = bool(metadata.image.nodes.by_id)
    return {
        ListedTrail(
            node=node_of(kept.member) if clustered else metadata.node_id,
            member=kept.member,
            state=kept.left or "member",
            since=timestamp(kept.since_ms) if kept.since_ms else "",
            until=timestamp(kept.left_ms) if kept.left else "",
            sequence=kept.sequence,
            hash=kept.hash,
            saved_in=kept.copy.place if kept.copy else "",
        ): kept
        for kept in metadata.image.of(AuditHeads).trails()
        if bool(kept.member) == clustered  # A node that has grown into a cluster keeps its single entry.
    }
