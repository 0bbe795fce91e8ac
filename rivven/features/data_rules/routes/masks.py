"""The route that tells a reader whether it gets a topic's records as their producers sent them."""

from __future__ import annotations

from collections.abc import Callable

from pydantic import BaseModel, Field

from rivven.api.hooks import TopicDataRules
from rivven.api.rules import Permission, Reach
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_settings import running_config
from rivven.http.admin.routes import AdminRequest, Route
from rivven.rules.rule import DetectPii, MaskField
from rivven.types import Operation, ResourceType


class TopicMasks(BaseModel):
    on_read: bool = Field(description="The caller reads it masked. For an import: it has a mask.")
    on_write: bool = Field(description="A mask changes records before they are stored.")
    on_detection: bool = Field(description="Personal data that is detected is stored masked.")
    compacted: bool = Field(description="A tombstone erases its key's earlier records.")
    untrimmed_since_ms: int | None = Field(
        description="It has had no trim since then. Known only once dead letters have copied its records."
    )


def routes(metadata: MetadataService, rules_of: Callable[[str], TopicDataRules | None]) -> list[Route]:
    async def masks(call: AdminRequest) -> TopicMasks:
        from rivven.http.relay.kafka import stored_topic

        topic = stored_topic(call, call.path["topic"])
        rules, found = rules_of(topic), metadata.image.topics.get(topic)
        configs = [rule.config for rule in rules.on_write] if rules else []
        actions = [action.type for each in configs if isinstance(each, DetectPii) for action in each.actions]
        return TopicMasks(
            on_read=bool(
                rules and (rules.masks_for(call.access, audited=False) if call.owns(topic) else rules.masks)
            ),
            on_write=any(isinstance(config, MaskField) for config in configs),
            on_detection="mask" in actions,
            compacted=found is not None and running_config(found.configs, metadata.topic_defaults).compacted,
            untrimmed_since_ms=(found.untrimmed_since_ms or None) if found else None,
        )

    needs = Permission(Operation.READ, ResourceType.TOPIC, "{topic}")
    summary = "Whether the caller reads a topic masked"
    return [
        Route(
            "GET", "/v1/topics/{topic}/masks", Reach.DATA, needs, masks, summary, TopicMasks, in_realms=True
        )
    ]
