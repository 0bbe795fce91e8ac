"""Measures the topics of this node, when somebody asks for the metrics."""

from __future__ import annotations

import asyncio

from rivven.background.node import Node
from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix
from rivven.telemetry.tenant_metrics import OTHERS
from rivven.telemetry.topic_metrics import TopicMetrics
from rivven.telemetry.topic_ranking import TopicRanking, TopicSample

DELETED, TENANTS = "(deleted)", "(tenants)"
"""The metric labels for the totals of deleted topics and of tenants' topics. No topic has these names."""


class TopicUsage:
    """Fills the metrics by topic on the event loop. Overlapping scrapes share a measurement."""

    def __init__(self, s: Node) -> None:
        self._s = s
        self._root = TopicRanking(s.metrics.topics, (OTHERS,))
        self._tenants = TopicRanking(TopicMetrics(of_tenants=True), (OTHERS,) * 3)
        self._measuring: asyncio.Task[None] | None = None

    async def refresh(self) -> None:
        if self._measuring is None or self._measuring.done():
            self._measuring = self._s.tasks.spawn(self._measure(), "measure topics")
        await asyncio.wait([self._measuring])

    async def _measure(self) -> None:
        s, turn, root, tenants = self._s, current_time_slice(), list[TopicSample](), list[TopicSample]()
        async for topic in iterate_with_pauses(list(s.metadata.image.topics_by_id.values())):
            partitions = s.replicas.partitions_of(topic.name)
            if not partitions or partitions[0].topic_id != topic.topic_id:
                continue
            traffic, size = partitions[0].traffic, 0
            async for some in turn.slices(partitions):
                size += sum(partition.log.disk_bytes for partition in some)
            if topic.kept:
                root.append(TopicSample((DELETED,), traffic, size, pooled=True))
            elif realm := realm_of(topic.name):
                tenant, _, namespace = realm.partition("/")
                tenants.append(
                    TopicSample((tenant, namespace, strip_namespace_prefix(topic.name)), traffic, size)
                )
                root.append(TopicSample((TENANTS,), traffic, size, pooled=True))
            else:
                root.append(TopicSample((topic.name,), traffic, size))
        await turn.through(self._root.update(root, s.clock.monotonic()))
        await turn.through(self._tenants.update(tenants, s.clock.monotonic()))
        s.metrics.tenant_topics = self._tenants.metrics if s.metadata.image.realms.tenants else None
