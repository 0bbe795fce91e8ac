"""The health check for bridges that do not copy. It reads the gauges, which only the controller has."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from rivven.app.health.context import CheckContext
from rivven.cluster.metadata.mirrors.bridges import Bridges
from rivven.core.health_check import health_check
from rivven_shared.findings import Finding, FindingCode, Severity

BRIDGE_STOPPED: Final = FindingCode(
    "BRIDGE_STOPPED",
    Severity.ERROR,
    "bridge",
    "A bridge, which mirrors topics from another cluster, has stopped partitions, or fails to copy them. A"
    " pause by an operator is no error.",
    "`rivven bridge describe NAME` names the partitions, and what each needs",
)
BRIDGE_SOURCE_DOWN: Final = FindingCode(
    "BRIDGE_SOURCE_DOWN",
    Severity.ERROR,
    "bridge",
    "A bridge cannot reach or use its source, the cluster whose topics it mirrors. A pause by an operator is"
    " no error.",
    "`rivven bridge describe NAME` has the reason",
)


@health_check(BRIDGE_STOPPED, BRIDGE_SOURCE_DOWN, each_node=True)
async def bridges(context: CheckContext) -> AsyncIterator[Finding]:
    s = context.services
    for name, bridge in s.metadata.image.of(Bridges).by_name.items():
        if bridge.state == "paused" and not bridge.note:  # A bridge that pauses itself notes why.
            continue
        subject = f"bridge {name}"
        if stopped := s.metrics.gauge_value("rivven_bridge_stopped_partitions", name):
            yield BRIDGE_STOPPED.finding(f"partitions that are not copied: {stopped:.0f}", subject=subject)
        if s.metrics.gauge_value("rivven_bridge_source_up", name) == 0:
            yield BRIDGE_SOURCE_DOWN.finding("it cannot reach or use its source", subject=subject)
