"""The route by which an operator says whose clock is right, so that deletion by age goes on."""

from __future__ import annotations

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.cluster.node_reports import TrustClock
from rivven.core.agreed_clock import Doubt
from rivven.errors import RivvenError
from rivven.http.admin.cluster.cluster_changes import Trial
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.http.admin.services import AdminServices
from rivven.types import Operation


class ClockTrust(Trial):
    """Names the node whose clock is right. Nodes that hear a majority still follow the majority's time."""

    node_id: int | None = Field(default=None, description="Null means the node that answers.")


class NodeClock(BaseModel):
    """One node's clock, as it was before the request."""

    id: int
    clock_ms: int | None = Field(default=None, description="Null if it did not answer, and was not told.")
    doubt: Doubt = Field(default="", description="Why it held deletion by age back, if it did.")


class TrustedClock(BaseModel):
    """The node and time that the operator declared right, and each node's clock before that."""

    node_id: int
    now_ms: int
    nodes: list[NodeClock]


def routes(services: AdminServices) -> list[AnyRoute]:

    async def trust(call: AdminRequest[ClockTrust]) -> TrustedClock:
        """Tell every node the chosen node's time. This changes no metadata, so it works without a quorum."""
        questions = services.questions
        chosen = questions.node_id if call.body.node_id is None else call.body.node_id
        if chosen not in questions.all_nodes():
            raise not_found(f"there is no node {chosen}")
        try:
            now_ms = (await questions.ask(chosen, TrustClock(None))).clock_ms
        except RivvenError:
            raise Problem(503, f"node {chosen} does not answer") from None
        told = await questions.ask_all(TrustClock(None if call.body.dry_run else now_ms), try_down=True)
        nodes = [
            NodeClock(id=key, clock_ms=own.clock_ms, doubt=own.doubt) for key, own in told.answers.items()
        ]
        nodes += [NodeClock(id=key) for key in told.missing]
        return TrustedClock(node_id=chosen, now_ms=now_ms, nodes=sorted(nodes, key=lambda node: node.id))

    return [
        Route(
            "POST",
            "/v1/cluster/trust-clock",
            Reach.OPERATOR,
            Permission(Operation.ALTER),
            trust,
            "Trust one node's clock, so that time-based deletion resumes",
            TrustedClock,
            request=ClockTrust,
            audited="cluster_change",
            target="cluster",
            facts=lambda call: {"operation": "trust-clock", **call.body.model_dump(exclude_none=True)},
        )
    ]
