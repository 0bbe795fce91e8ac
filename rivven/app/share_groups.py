"""Builds the handlers of share groups at their first use, so that other brokers do not pay for them."""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING

from rivven.api.advertised_topology import Topology
from rivven.api.api_table import Handler
from rivven.api.memory_budget import MemoryBudget
from rivven.api.topic_log_access import TopicHandles
from rivven.cluster.peer_interfaces import Call, PeerCalls
from rivven.groups.service import GroupCoordinator
from rivven.protocol.api import ApiKey
from rivven.telemetry import Metrics

if TYPE_CHECKING:
    from rivven.api.share.coordinator_relay import Relay


def share_handler(
    coordinator: GroupCoordinator,
    handles: TopicHandles,
    links: PeerCalls | None,
    topology: Topology,
    budget: MemoryBudget,
    metrics: Metrics,
) -> Handler:
    """Returns one handler for all share group APIs."""

    @cache
    def relay() -> Relay:
        from rivven.api.share.coordinator_relay import Relay

        return Relay(topology.node_id, coordinator, handles.replicas, links)

    @cache
    def handlers() -> dict[int, Handler]:
        from rivven.api.share import fetch, groups, offsets

        records = fetch.ShareFetchHandler(relay(), handles, budget, topology, metrics)
        return {
            ApiKey.SHARE_GROUP_HEARTBEAT: partial(groups.heartbeat, relay()),
            ApiKey.SHARE_GROUP_DESCRIBE: partial(groups.describe, relay()),
            ApiKey.SHARE_FETCH: records.handle,
            ApiKey.SHARE_ACKNOWLEDGE: records.handle,
            ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: partial(offsets.describe, relay()),
            ApiKey.ALTER_SHARE_GROUP_OFFSETS: partial(offsets.alter, relay()),
            ApiKey.DELETE_SHARE_GROUP_OFFSETS: partial(offsets.delete, relay()),
        }

    if links is not None:
        links.serve(Call.SHARE, lambda _peer, body: relay().serve(body))
    return lambda context, request: handlers()[context.api_key](context, request)
