"""The warning of `rivven cluster drain` and `shrink` that too few racks would remain."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rivven_cli.output import warn
from rivven_shared.cluster_findings.racks import ENOUGH

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClusterInfo


def warn_of_lost_racks(found: ClusterInfo, leaving: set[int]) -> None:
    """Warns if the `leaving` nodes are the last of their racks, and the other racks are too few."""
    hosts = [node for node in found["nodes"] if node["version"] and not node["draining"]]
    staying = [node for node in hosts if leaving.isdisjoint((node["id"], node.get("beside")))]
    kept = {node["rack"] for node in staying}
    lost = {rack for node in hosts if (rack := node["rack"]) is not None} - kept
    if lost and None not in kept and len(kept) < ENOUGH:
        warn(
            f"no node stays in rack {', '.join(sorted(lost))};"
            " with fewer than three racks, the loss of one can stop writes and commits"
        )
