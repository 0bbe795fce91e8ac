"""What the command learns by asking nodes directly. A broker cannot know it: they are cut off from it."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClusterInfo, NodeInfo


class Probe(NamedTuple):
    """The answers of the nodes that the answering node does not hear."""

    statuses: Mapping[int, ClusterInfo]
    silent: Collection[int] = ()
    """The nodes that gave no answer at all. One that refuses the login or the certificate is running."""

    def with_quorum(self) -> list[int]:
        return sorted(node_id for node_id, status in self.statuses.items() if status["quorum"])


def entry_of(node_id: int, status: ClusterInfo) -> NodeInfo | None:
    """Returns what a status says about one node."""
    return next((node for node in status.get("nodes", ()) if node["id"] == node_id), None)
