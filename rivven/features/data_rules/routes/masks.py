"""The route that tells a reader whether it gets a topic's records as their producers sent them."""

from __future__ import annotations

from collections.abc import Callable

from pydantic import BaseModel, Field

from rivven.api.hooks import TopicDataRules
from rivven.api.rules import Permission, Reach
from rivven.http.admin.routes import AdminRequest, Route
from rivven.rules.rule import DetectPii, MaskField
from rivven.types import Operation, ResourceType


class TopicMasks(BaseModel):
    on_read: bool = Field(description="The caller reads it masked. For an import: it has a mask.")
    on_write: bool = Field(description="A mask changes records before they are stored.")
    on_detection: bool = Field(description="Personal data that is detected is stored masked.")


def routes(rules_of: Callable[[str], TopicDataRules | None]) -> list[Route]:
    async def masks(call: AdminRequest) -> TopicMasks:
        from rivven.http.relay.kafka import stored_topic

        topic = stored_topic(call, call.path["topic"])
        if (rules := rules_of(topic)) is None:
            return TopicMasks(on_read=False, on_write=False, on_detection=False)
        configs = [rule.config for rule in rules.on_write]
        actions = [action.type for each in configs if isinstance(each, DetectPii) for action in each.actions]
        return TopicMasks(
            on_read=bool(rules.masks_for(call.access, audited=False) if call.owns(topic) else rules.masks),
            on_write=any(isinstance(config, MaskField) for config in configs),
            on_detection="mask" in actions,
        )

    needs = Permission(Operation.READ, ResourceType.TOPIC, "{topic}")
    summary = "Whether the caller reads a topic masked"
    return [
        Route(
            "GET", "/v1/topics/{topic}/masks", Reach.DATA, needs, masks, summary, TopicMasks, in_realms=True
        )
    ]
