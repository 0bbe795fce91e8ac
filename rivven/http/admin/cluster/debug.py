"""Routes for a node's log levels and diagnostics. Any node forwards them, as a caller may reach only one."""

from __future__ import annotations

import logging
import re
from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field

from rivven.api.audit_events import change_event
from rivven.api.broker_loggers import KAFKA_NAMES
from rivven.api.configs import ConfigResource
from rivven.api.permissions import Permission, Reach
from rivven.audit.events import LIFECYCLE, SUCCESS
from rivven.cluster.metadata.commands import ConfigOperation
from rivven.cluster.node_reports import Diagnose
from rivven.errors import RivvenError
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.http.admin.services import AdminServices
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.telemetry.log_levels import ROOT
from rivven.types import Operation

_Alter = m.IncrementalAlterConfigsRequest


class LoggerInfo(BaseModel):
    """One logger, with the level that is in force."""

    logger: str
    level: str
    falls_back_at_ms: int | None = Field(description="Null if the level lasts until a restart.")
    about: str


class NodeLoggers(BaseModel):
    """The loggers of one node."""

    configured: str = Field(description="Its `logging.level`.")
    loggers: list[LoggerInfo]


class Diagnostics(NodeLoggers):
    """One node's part of a support bundle. It has no secret and no record."""

    versions: dict[str, Any]
    configuration: dict[str, Any]
    settings: dict[str, Any] = Field(description="Broker settings that were changed at run time.")
    health: dict[str, Any]
    stalls: list[dict[str, Any]] = Field(description="The latest stalls of the event loop.")
    metrics: str
    log: str = Field(description="The latest log lines.")


class LevelChange(Input):
    """A change of log levels."""

    level: Literal["debug", "info", "warning", "error"] | None = Field(description="Null takes changes back.")
    loggers: list[Annotated[str, Field(max_length=100)]] = Field(
        default=[], max_length=100, description="By default root, or all if the level is null."
    )
    duration_ms: int | None = Field(default=None, gt=0, description="The time until the level falls back.")


class _DebugHandlers:
    def __init__(self, services: AdminServices) -> None:
        self._services = services

    async def levels(self, call: AdminRequest) -> NodeLoggers:
        return NodeLoggers.model_validate(
            await self._request_diagnostics(self._node_id_in_path(call), levels_only=True)
        )

    async def alter(self, call: AdminRequest[LevelChange]) -> NodeLoggers:
        """Change a node's log levels by a Kafka request, so that the node itself authorises and audits it."""
        from rivven.http.relay.in_process_client import raise_on_error

        node = self._node_id_in_path(call)
        resource = _Alter.AlterConfigsResource(
            resource_type=ConfigResource.BROKER_LOGGER,
            resource_name=str(node),
            configs=_log_level_configs(call.body, await self.levels(call)),
        )
        request = _Alter(resources=[resource])
        answer = await self._services.kafka().send(call, ApiKey.INCREMENTAL_ALTER_CONFIGS, request, node)
        raise_on_error(answer.responses[0])
        return await self.levels(call)

    async def diagnostics(self, call: AdminRequest) -> Diagnostics:
        node = self._node_id_in_path(call)
        found = Diagnostics.model_validate(await self._request_diagnostics(node, levels_only=False))
        what = LIFECYCLE, "diagnose", f"broker:{node}", SUCCESS, ""
        self._services.audit.trail.event(change_event(call.subject, call.request_id, *what, {}))
        return found

    def _node_id_in_path(self, call: AdminRequest) -> int:
        if not re.fullmatch("[0-9]{1,10}", call.path["node"]):
            raise not_found("the node id in the path must be a number")
        node = int(call.path["node"])
        if self._services.membership is None and node != self._services.broker.node_id:
            raise not_found(f"there is no node {node}")
        return node

    async def _request_diagnostics(self, node: int, *, levels_only: bool) -> dict[str, object]:
        try:
            return await self._services.questions.ask(node, Diagnose(levels_only))
        except RivvenError as error:
            raise Problem(503, error.message) from None


def _log_level_configs(change: LevelChange, present: NodeLoggers) -> list[_Alter.AlterableConfig]:
    value = KAFKA_NAMES[logging.getLevelNamesMapping()[(change.level or present.configured).upper()]]
    if change.duration_ms is not None:
        if change.level is None:
            raise Problem(422, "duration_ms needs a log level to set for that time")
        value += f":{change.duration_ms}ms"
    names = change.loggers or ([ROOT] if change.level else [each.logger for each in present.loggers])
    return [
        _Alter.AlterableConfig(name=name, config_operation=ConfigOperation.SET, value=value)
        if change.level or name == ROOT
        else _Alter.AlterableConfig(name=name, config_operation=ConfigOperation.DELETE, value=None)
        for name in dict.fromkeys(names)
    ]


def routes(services: AdminServices) -> list[AnyRoute]:
    handlers = _DebugHandlers(services)
    return [
        Route(
            "GET",
            "/v1/debug/nodes/{node}/log-levels",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE_CONFIGS),
            handlers.levels,
            "A node's loggers and their levels",
            NodeLoggers,
        ),
        Route(
            "PATCH",
            "/v1/debug/nodes/{node}/log-levels",
            Reach.OPERATOR,
            Permission(Operation.ALTER_CONFIGS),
            handlers.alter,
            "Change a node's log levels, for a time or until its restart",
            NodeLoggers,
            request=LevelChange,
            relayed=True,
        ),
        Route(
            "GET",
            "/v1/debug/nodes/{node}/diagnostics",
            Reach.OPERATOR,
            Permission(Operation.ALTER),  # The log names the users and topics of all tenants.
            handlers.diagnostics,
            "A node's versions, configuration, metrics, recent log lines and stalls",
            Diagnostics,
        ),
    ]
