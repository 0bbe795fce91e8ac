"""The console's route that shows a node's settings. It shows what DescribeConfigs does, so no secret."""

from __future__ import annotations

from rivven.api.configs import ConfigResource
from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.config_entries import ConfigSource
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.routes import AdminRequest, AnyRoute, Raw, Route
from rivven.http.console.node_routes import NodeQuery
from rivven.http.relay.in_process_client import InProcessClient, raise_on_error
from rivven.http.views.responses import answer
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation

_SOURCES = {
    ConfigSource.DYNAMIC_BROKER: "this node",
    ConfigSource.DYNAMIC_DEFAULT_BROKER: "all nodes",
    ConfigSource.STATIC_BROKER: "configuration",
}


def routes(kafka: InProcessClient) -> list[AnyRoute]:
    async def settings(call: AdminRequest[object, NodeQuery]) -> Raw:
        node, kind = call.query.node, m.DescribeConfigsRequest
        asked = kind.DescribeConfigsResource(
            resource_type=ConfigResource.BROKER, resource_name=str(node), configuration_keys=None
        )
        request = kind(resources=[asked], include_documentation=True)
        (result,) = (await kafka.send(call, ApiKey.DESCRIBE_CONFIGS, request, node)).results
        items = [
            {
                "name": entry.name,
                "value": entry.value,
                "source": _SOURCES.get(entry.config_source),
                "meaning": entry.documentation,
                "read_only": entry.read_only,
            }
            for entry in raise_on_error(result).configs
        ]
        return answer(items=items)

    needs = Permission(Operation.DESCRIBE_CONFIGS)
    return [
        Route("GET", "/broker-settings", Reach.OPERATOR, needs, settings, "Settings", JSON, query=NodeQuery)
    ]
