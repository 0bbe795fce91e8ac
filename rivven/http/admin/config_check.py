"""The route that says whether the nodes run what the operator gave them. Any node asks the others."""

from __future__ import annotations

import asyncio
from typing import Final

from pydantic import BaseModel

from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.effective_broker_configs import CLUSTER_SCOPE
from rivven.cluster.metadata.topics import BrokerConfigs
from rivven.errors import RivvenError
from rivven.http.admin.config_problems import (
    ConfigFinding,
    ConfigWarning,
    NodeReport,
    differing_listeners,
    differing_settings,
    outdated_nodes_problem,
    problems_of_nodes,
    unaccepted_secrets,
    unanswered_nodes_problem,
    warnings_of_nodes,
)
from rivven.http.admin.restart_check import KNOWN_FROM
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.http.admin.services import AdminServices
from rivven.types import Operation

ANSWER_SECONDS: Final = 4.0
"""How long a node may take. It first loads files that have just changed, and tries a bad one for a second."""


class ConfigCheck(BaseModel):
    """Where the running nodes do not run what the operator gave them."""

    problems: list[ConfigFinding]
    warnings: list[ConfigWarning]


def routes(services: AdminServices) -> list[AnyRoute]:

    async def ask(node_id: int) -> NodeReport | None:
        from rivven.http.relay.console_node_calls import ReportConfig

        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                answer = await services.nodes().ask(node_id, ReportConfig())
        except (RivvenError, TimeoutError):
            return None
        return NodeReport(*(answer[name] for name in NodeReport._fields))  # A newer node may say more.

    async def check(_call: AdminRequest) -> ConfigCheck:
        image = services.metadata.image
        live = [node for node in image.nodes.by_id.values() if node.alive] if services.membership else []
        overridden = list(image.of(BrokerConfigs).by_scope.get(CLUSTER_SCOPE, {}))
        older = sorted(node.node_id for node in live if node.levels[1] < KNOWN_FROM)
        ids = sorted({node.node_id for node in live}.difference(older) | {services.broker.node_id})
        answers = dict(zip(ids, await asyncio.gather(*map(ask, ids)), strict=True))
        reports = {node_id: report for node_id, report in answers.items() if report is not None}
        problems = [
            *problems_of_nodes(reports),
            *unaccepted_secrets(reports),
            *differing_listeners({node.node_id: node.endpoints for node in live}),
            *differing_settings(reports, overridden),
            *unanswered_nodes_problem([node_id for node_id in ids if node_id not in reports]),
            *outdated_nodes_problem(older),
        ]
        return ConfigCheck(problems=problems, warnings=list(warnings_of_nodes(reports)))

    return [
        Route(
            "GET",
            "/v1/cluster/config-check",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE),
            check,
            "Rejected files, changes that wait for a restart, and settings in which nodes differ",
            ConfigCheck,
        )
    ]
