"""The route that says whether each node would start again. Any node asks the others."""

from __future__ import annotations

import asyncio
from typing import Final, Literal

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.errors import RivvenError
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.http.admin.services import AdminServices
from rivven.types import Operation

ANSWER_SECONDS: Final = 2.0
"""How much longer than `wait_secs` another node may take to answer."""

KNOWN_FROM: Final = 11
"""Nodes that know this cluster level give a verdict, whatever the cluster's own level is."""


class RestartQuery(Input):
    """Says how new the verdicts must be."""

    check: Literal["latest", "recent", "fresh"] = Field(
        default="fresh",
        description="latest: the last verdicts. fresh: check now. recent: check now, but trust the"
        " configuration's files if they have passed within a minute and are unchanged.",
    )
    wait_secs: float = Field(default=60, ge=0, le=90, description="After this time a node is `checking`.")
    max_age_secs: float = Field(
        default=0, ge=0, le=86_400, description="Also take a check that was asked for up to this long ago."
    )


class RestartReason(BaseModel):
    """One thing that speaks against a restart."""

    reason: str
    hint: str
    unreachable: bool = Field(default=False, description="A provider merely does not answer.")


class NodeRestart(BaseModel):
    """Whether one node would start again."""

    id: int
    verdict: Literal[
        "would_start", "would_fail", "unreachable", "unknown", "checking", "down", "unsupported"
    ] = Field(description="unreachable: its key provider is. unsupported: its version is older than 0.7.0.")
    age_secs: int | None = Field(default=None, description="The time since the check began.")
    problems: list[RestartReason] = []


class RestartVerdicts(BaseModel):
    """The verdicts of all nodes."""

    no_objection: bool = Field(description="Every node is would_start, unsupported or down.")
    nodes: list[NodeRestart]


def routes(services: AdminServices) -> list[AnyRoute]:

    async def ask(node_id: int, query: RestartQuery) -> NodeRestart:
        from rivven.http.relay.console_node_calls import CheckRestart

        if node_id != services.broker.node_id:
            node = services.metadata.image.nodes.by_id.get(node_id)
            if node is None or not node.alive:
                return NodeRestart(id=node_id, verdict="down")
            if node.levels[1] < KNOWN_FROM:
                return NodeRestart(id=node_id, verdict="unsupported")
        wait_seconds = 0 if query.check == "latest" else query.wait_secs
        question = CheckRestart(query.check, query.max_age_secs, wait_seconds)
        try:
            async with asyncio.timeout(wait_seconds + ANSWER_SECONDS):
                return NodeRestart(id=node_id, **await services.nodes().ask(node_id, question))
        except (RivvenError, TimeoutError):
            silent = RestartReason(reason="the node does not answer", hint="see `rivven cluster status`")
            return NodeRestart(id=node_id, verdict="unknown", problems=[silent])

    async def verdicts(call: AdminRequest[object, RestartQuery]) -> RestartVerdicts:
        known = services.metadata.image.nodes.by_id if services.membership else {}
        ids = sorted({services.broker.node_id, *(key for key, node in known.items() if node.software)})
        nodes = await asyncio.gather(*(ask(node_id, call.query) for node_id in ids))
        no_objection = all(node.verdict in ("would_start", "unsupported", "down") for node in nodes)
        return RestartVerdicts(no_objection=no_objection, nodes=nodes)

    return [
        Route(
            "GET",
            "/v1/cluster/restart-check",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE),
            verdicts,
            "Whether each node would start again",
            RestartVerdicts,
            query=RestartQuery,
        )
    ]
