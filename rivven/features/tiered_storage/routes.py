"""The route that returns a tiered topic's local log start offsets, which librdkafka cannot request."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pydantic import BaseModel, Field

from rivven.api.offsets import EARLIEST_LOCAL
from rivven.api.permissions import Permission, Reach
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.types import Operation, ResourceType

if TYPE_CHECKING:
    from rivven.http.relay.in_process_client import InProcessClient


class LocalStart(BaseModel):
    partition: int
    local: int = Field(description="The first offset on the leader's disk. Older records are in the bucket.")


class TopicTiers(BaseModel):
    partitions: list[LocalStart] = Field(description="Those without a leader that answers are left out.")


def routes(relay: Callable[[], InProcessClient]) -> list[AnyRoute]:
    async def tiers(call: AdminRequest) -> TopicTiers:
        kafka = relay()
        topic = kafka.topic(call, call.path["topic"])
        partitions = [(topic.name, index) for index in range(topic.partitions)]
        starts = sorted((await kafka.offsets(call, partitions, EARLIEST_LOCAL)).items())
        return TopicTiers(partitions=[LocalStart(partition=at[1], local=start) for at, start in starts])

    return [
        Route(
            "GET",
            "/v1/topics/{topic}/tiers",
            Reach.DATA,
            Permission(Operation.DESCRIBE, ResourceType.TOPIC, "{topic}"),
            tiers,
            "Where each partition of a topic begins on its leader's disk",
            TopicTiers,
            in_realms=True,
        )
    ]
