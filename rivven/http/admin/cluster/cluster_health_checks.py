"""The health checks of the cluster's status, the nodes' next starts, and their configuration."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, cast

from rivven.core.health_check import health_check
from rivven.http.admin.cluster.cluster_status import describe_cluster
from rivven.http.admin.cluster.config_check import check_configuration
from rivven.http.admin.cluster.findings import AdminCheckContext
from rivven.http.admin.cluster.restart_check import RestartQuery, restart_verdicts
from rivven_shared.cluster_findings.judge import CLUSTER_CODES, judge_cluster
from rivven_shared.config_findings import CONFIG_CODES, judge_configuration
from rivven_shared.findings import Finding
from rivven_shared.restart_findings import RESTART_CODES, judge_restarts

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClusterInfo, ConfigCheck, RestartVerdicts

ANSWER_SECONDS = 3.0
"""What a check keeps of its time for the nodes to say that they are still checking."""


@health_check(*CLUSTER_CODES)
async def cluster(context: AdminCheckContext) -> AsyncIterator[Finding]:
    admin = context.admin
    status = await describe_cluster(admin.broker, admin.metadata, admin.membership, context.call.access)
    for finding in judge_cluster(cast("ClusterInfo", status.model_dump())):
        yield finding


@health_check(*RESTART_CODES, deepens=True)
async def restarts(context: AdminCheckContext) -> AsyncIterator[Finding]:
    """A fresh verdict costs calls to the key provider. Each node shares such a run among all who ask."""
    query = RestartQuery(
        check="fresh" if context.is_thorough else "latest",
        wait_secs=max(0, context.seconds_left() - ANSWER_SECONDS),
    )
    tenants = context.admin.metadata.image.realms.tenants
    verdicts = await restart_verdicts(context.admin.questions, query, context.call.access, tenants)
    for finding in judge_restarts(cast("RestartVerdicts", verdicts.model_dump())["nodes"]):
        yield finding


@health_check(*CONFIG_CODES)
async def configuration(context: AdminCheckContext) -> AsyncIterator[Finding]:
    check = await check_configuration(context.admin)
    for finding in judge_configuration(cast("ConfigCheck", check.model_dump())):
        yield finding
