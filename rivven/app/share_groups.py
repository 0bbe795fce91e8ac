"""Builds the handlers of share groups at their first use, so that other brokers do not pay for them."""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING

from rivven.api.advertised_topology import Topology
from rivven.api.api_table import Handler
from rivven.api.memory_budget import MemoryBudget
from rivven.api.share.masked_waits import ListMaskedWaits, MaskedWait
from rivven.api.topic_log_access import TopicHandles
from rivven.cluster.peer_interfaces import Call, PeerCalls
from rivven.cluster.questions import Questions
from rivven.groups.service import GroupCoordinator
from rivven.protocol.api import ApiKey
from rivven.telemetry import Metrics

if TYPE_CHECKING:
    from rivven.api.share.coordinator_relay import Relay
    from rivven.api.share.fetch import ShareFetchHandler


def share_handler(
    coordinator: GroupCoordinator,
    handles: TopicHandles,
    links: PeerCalls | None,
    topology: Topology,
    budget: MemoryBudget,
    metrics: Metrics,
    questions: Questions,
) -> Handler:
    """Returns one handler for all share group APIs."""

    @cache
    def relay() -> Relay:
        from rivven.api.share.coordinator_relay import Relay

        return Relay(topology.node_id, coordinator, handles.replicas, links)

    @cache
    def records() -> ShareFetchHandler:
        from rivven.api.share.fetch import ShareFetchHandler

        return ShareFetchHandler(relay(), handles, budget, topology, metrics)

    def list_masked_waits(asked: ListMaskedWaits) -> list[MaskedWait]:
        is_in_use = records.cache_info().currsize > 0
        return records().sessions.list_masked_waits(asked.group_id) if is_in_use else []

    @cache
    def handlers() -> dict[int, Handler]:
        from rivven.api.share import groups, offsets

        return {
            ApiKey.SHARE_GROUP_HEARTBEAT: partial(groups.heartbeat, relay()),
            ApiKey.SHARE_GROUP_DESCRIBE: partial(groups.describe, relay()),
            ApiKey.SHARE_FETCH: records().handle,
            ApiKey.SHARE_ACKNOWLEDGE: records().handle,
            ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: partial(offsets.describe, relay()),
            ApiKey.ALTER_SHARE_GROUP_OFFSETS: partial(offsets.alter, relay()),
            ApiKey.DELETE_SHARE_GROUP_OFFSETS: partial(offsets.delete, relay()),
        }

    questions.add(ListMaskedWaits.answered_by(list_masked_waits))
    if links is not None:
        links.serve(Call.SHARE, lambda _peer, body: relay().serve(body))
    return lambda context, request: handlers()[context.api_key](context, request)
