"""The health check for a second cluster, which a node founds if it loses its disk and knows no other node."""

from __future__ import annotations

from collections.abc import AsyncIterator
from itertools import groupby
from typing import Final

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.core.start_failures import ExitCode
from rivven_shared.findings import Finding, FindingCode, Severity
from rivven_shared.listing import first_lines

CALLED_BY_OTHER_CLUSTER: Final = FindingCode(
    "CALLED_BY_OTHER_CLUSTER",
    Severity.ERROR,
    "cluster",
    "Nodes that have this cluster's secret, but belong to another cluster, try to connect to a node."
    " Usually that node has lost its disk and bootstrapped a second cluster. The finding clears 30 seconds"
    " after the last attempt.",
    "if this node belongs to the cluster of the connecting nodes: stop it, move its data directory and key"
    " store away, and delete the file of its node.cluster_id_file, if any. Then list those nodes in its"
    " cluster.join, run `rivven cluster replace NODE` at one of them, and start it. Otherwise stop those"
    " nodes, or remove that address from their cluster and their cluster.join",
    exit_code=ExitCode.CLUSTER,
)

CALLERS_NAMED: Final = 5


@health_check(CALLED_BY_OTHER_CLUSTER, each_node=True)
async def foreign_callers(context: CheckContext) -> AsyncIterator[Finding]:
    s = context.services
    if s.cluster is None:
        return
    for cluster_id, callers in groupby(
        s.cluster.links.foreign_callers.recent(), lambda each: each.cluster_id
    ):
        named = first_lines([f"node {each.node_id} at {each.host}" for each in callers], CALLERS_NAMED)
        yield CALLED_BY_OTHER_CLUSTER.finding(
            f"node {s.config.node.id} belongs to cluster {s.storage.cluster_id}, but gets connections with"
            f" its cluster secret from cluster {cluster_id}: {', '.join(named)}"
        )
