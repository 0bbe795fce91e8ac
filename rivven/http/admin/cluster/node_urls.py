"""The route that says where each node's Admin API is. A node knows only its own sessions and transactions."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from pydantic import BaseModel, Field

from rivven.api.permissions import Filter, Reach
from rivven.cluster.metadata.service import MetadataService
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.http.admin.services import BrokerView
from rivven.types import Operation, ResourceType

if TYPE_CHECKING:
    from rivven.cluster.peer_interfaces import Membership


class NodeUrl(BaseModel):
    """One node of a cluster."""

    id: int
    state: Literal["up", "down"]
    admin: str = Field(description="The URL of its Admin API.")


class NodeUrls(BaseModel):
    """The node that answers, and all nodes."""

    node_id: int
    clustered: bool = Field(description="False on a single node, which lists no nodes.")
    nodes: list[NodeUrl]


def routes(broker: BrokerView, metadata: MetadataService, membership: Membership | None) -> list[AnyRoute]:

    async def urls(call: AdminRequest) -> NodeUrls:
        # Kafka's Metadata tells every client of a tenant about the nodes too.
        call.access.mark_self_service()
        if call.realm is None:
            call.require(Operation.DESCRIBE, ResourceType.CLUSTER)
        nodes = [
            NodeUrl(id=key, state="up" if node.alive else "down", admin=node.admin)
            for key, node in sorted(metadata.image.nodes.by_id.items())
            if node.member
        ]
        return NodeUrls(node_id=broker.node_id, clustered=membership is not None, nodes=nodes)

    needs = Filter("any user of a tenant; describe on the cluster in the root")
    summary = "The Admin API of each node"
    return [Route("GET", "/v1/node-urls", Reach.DATA, needs, urls, summary, NodeUrls, in_realms=True)]
