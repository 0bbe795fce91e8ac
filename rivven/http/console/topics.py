"""The console's routes about topics, their settings and their partitions."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, Literal

from pydantic import Field

from rivven.api.configs import ConfigResource
from rivven.api.offsets import EARLIEST, EARLIEST_LOCAL, LATEST
from rivven.api.permissions import Filter, Permission, Reach
from rivven.cluster.metadata.config_entries import ConfigSource
from rivven.cluster.metadata.topic_settings import KNOWN, TIERED
from rivven.cluster.metadata.topic_state import Topic
from rivven.config.settings import SettingKind
from rivven.core.time_slices import current_time_slice
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.console.topic_rates import SHORTEST_SECONDS, TopicRates
from rivven.http.relay.in_process_client import RELAYED, InProcessClient, partitions_of, stored_topic
from rivven.http.relay.topic_changes import TopicChanges
from rivven.http.views.consumers import Consumers
from rivven.http.views.responses import (
    ROWS_MAX,
    Name,
    SortedQuery,
    answer,
    filter_by_text,
    paginate,
    paginate_by_value,
    partition_key,
    rights,
)
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, PartitionByName, ResourceType

READERS_MAX = 11
"""The most consumer groups that are listed with one partition. That is one more than the page shows, so that
it can say that there are more.
"""

_RETENTION = ("cleanup.policy", "retention.ms", "retention.bytes")


class TopicsQuery(SortedQuery):
    internal: bool = False
    sort: Literal["partitions", "messages", "bytes", "rate"] | None = None


class PartitionsQuery(SortedQuery):
    internal: bool = False
    topic: str = ""
    sort: Literal["messages", "bytes"] | None = None


class PartitionCount(Input):
    partitions: int = Field(ge=1, lt=2**31)


class NewTopic(PartitionCount):
    name: Name
    replicas: int | None = Field(default=None, ge=1, lt=2**15)
    settings: dict[Name, Name] = Field(default={}, max_length=ROWS_MAX)


class SettingValue(Input):
    """A new value for one topic setting. Null restores the default."""

    name: Name
    value: Name | None


class TopicRoutes:
    """The handlers of the topic pages. A figure is null if its leader is silent or the caller is denied."""

    def __init__(self, kafka: InProcessClient) -> None:
        self._kafka, self._consumers, self._rates = kafka, Consumers(kafka), TopicRates()

    async def listing(self, call: AdminRequest[object, TopicsQuery]) -> Raw:
        if call.query.sort:
            chosen = await filter_by_text(
                await self._visible_topics(call), lambda topic: topic.name, call.query
            )
            names, position = await paginate_by_value(
                await self._sort_values(call, chosen, call.query.sort), call.query
            )
            by_name = {topic.name: topic for topic in chosen}
            topics = [by_name[name] for name in names]
        else:
            topics, position = await paginate(
                await self._visible_topics(call), lambda topic: topic.name, call.query
            )
        return answer(items=await self._describe_topics(call, topics, brief=True), **position)

    async def show(self, call: AdminRequest) -> Raw:
        topic = self._kafka.topic(call, call.path["topic"])
        (described,) = await self._describe_topics(call, [topic], brief=False)
        return answer(**described, may=rights(call, ResourceType.TOPIC, stored_topic(call, topic.name)))

    async def partitions(self, call: AdminRequest[object, PartitionsQuery]) -> Raw:
        kafka = self._kafka
        if call.query.topic:
            call.require(Operation.DESCRIBE, ResourceType.TOPIC, stored_topic(call, call.query.topic))
            topics = {call.query.topic: kafka.topic(call, call.query.topic)}
        else:
            topics = {topic.name: topic for topic in await self._visible_topics(call)}
        every = (topic_partition for topic in topics.values() for topic_partition in partitions_of(topic))
        if call.query.sort:
            # Sorting needs its one figure for every partition. The others are fetched for the page only.
            chosen = await filter_by_text(every, partition_key, call.query)
            known = await self._partition_statistic(call, chosen, call.query.sort)
            partitions, position = await paginate_by_value(dict.fromkeys(chosen) | known, call.query)
        else:
            partitions, position = await paginate(every, partition_key, call.query)
        figures, items = await self._partition_statistics(call, partitions), []
        tiered = [
            topic_partition
            for topic_partition in figures["start"]
            if topics[topic_partition[0]].configs.get(TIERED) == "true"
        ]
        local = await kafka.offsets(call, tiered, EARLIEST_LOCAL)
        readers = await self._partition_readers(call, partitions) if call.query.topic else {}
        for name, index in partitions:
            # A single node stores no replica assignments: it is the leader and the only replica.
            row = topics[name].rows[index] if topics[name].rows else None
            leader = row.leader if row else kafka.metadata.node_id
            items.append(
                {
                    "topic": name,
                    "partition": index,
                    "leader": leader,
                    "replicas": row.replicas if row else [leader],
                    "synced": row.in_sync(kafka.metadata.image.nodes.alive) if row else [leader],
                    "readers": readers.get((name, index), []),
                    **({"local": local[name, index]} if (name, index) in local else {}),
                    **{figure: values.get((name, index)) for figure, values in figures.items()},
                }
            )
        return answer(items=items, **position)

    async def create(self, call: AdminRequest[NewTopic]) -> None:
        body = call.body
        await TopicChanges(self._kafka, call, body.name).create(body.partitions, body.replicas, body.settings)

    async def grow(self, call: AdminRequest[PartitionCount]) -> None:
        await TopicChanges(self._kafka, call, call.path["topic"]).grow(call.body.partitions)

    async def alter(self, call: AdminRequest[SettingValue]) -> None:
        await TopicChanges(self._kafka, call, call.path["topic"]).configure({call.body.name: call.body.value})

    async def delete(self, call: AdminRequest) -> None:
        await TopicChanges(self._kafka, call, call.path["topic"]).delete()

    async def _visible_topics(self, call: AdminRequest[object, TopicsQuery | PartitionsQuery]) -> list[Topic]:
        topics = await self._kafka.visible_topics(call)
        return [topic for topic in topics if call.query.internal or not topic.internal]

    async def _partition_readers(
        self, call: AdminRequest, partitions: list[PartitionByName]
    ) -> dict[PartitionByName, list[dict[str, Any]]]:
        """The member of each group that reads a partition."""
        groups, _ = await self._consumers.list_on_all_nodes(call)
        members, readers = (
            await self._consumers.active_members(call, groups),
            dict[PartitionByName, list[dict[str, Any]]](),
        )
        every = ((group, member) for group in sorted(members) for member in members[group])
        async for some in current_time_slice().slices(every, 50):
            for group, member in some:
                for topic_partition in member.partitions.intersection(partitions):
                    shown = readers.setdefault(topic_partition, [])
                    # All members of a share group read a partition. One stands for them.
                    if len(shown) < READERS_MAX and not (shown and shown[-1]["group"] == group):
                        shown.append({"group": group, **member.shown()})
        return readers

    async def _sort_values(
        self, call: AdminRequest, topics: list[Topic], figure: str, again: bool = True
    ) -> dict[str, float | None]:
        """Returns the number by which the list is sorted, for each topic. Nothing else is fetched."""
        if figure == "partitions":
            return {topic.name: topic.partitions for topic in topics}
        values = await self._partition_statistic(
            call, await _all_partitions(topics), "end" if figure == "rate" else figure
        )
        totals = {
            topic.name: _sum_over_partitions(values, topic)
            async for (topic,) in current_time_slice().slices(topics, 1)
        }
        if figure != "rate":
            return dict(totals)
        rates = {
            topic.name: self._rate(topic, totals[topic.name])
            async for some in current_time_slice().slices(topics)
            for topic in some
        }
        if again and any(rate is None and totals[name] is not None for name, rate in rates.items()):
            await asyncio.sleep(SHORTEST_SECONDS + 0.01)  # A rate needs two samples.
            return await self._sort_values(call, topics, figure, again=False)
        return rates

    async def _partition_statistic(
        self, call: AdminRequest, partitions: list[PartitionByName], figure: str
    ) -> dict[PartitionByName, int]:
        if figure == "bytes":
            return await self._kafka.sizes(call, partitions)
        ends = await self._kafka.offsets(call, partitions, LATEST)
        if figure == "end":
            return ends
        starts = await self._kafka.offsets(call, ends, EARLIEST)
        return {
            at: ends[at] - starts[at] async for some in current_time_slice().slices(starts) for at in some
        }

    def _rate(self, topic: Topic, end: int | None) -> float | None:
        return self._rates.rate(topic.topic_id, end, asyncio.get_running_loop().time())

    async def _partition_statistics(
        self, call: AdminRequest, partitions: list[PartitionByName]
    ) -> dict[str, dict[PartitionByName, int]]:
        starts = await self._kafka.offsets(call, partitions, EARLIEST)
        # A node that has not answered is not waited for again.
        ends = await self._kafka.offsets(call, starts, LATEST)
        return {"start": starts, "end": ends, "bytes": await self._kafka.sizes(call, starts)}

    async def _describe_topics(
        self, call: AdminRequest, topics: list[Topic], brief: bool
    ) -> list[dict[str, Any]]:
        figures = await self._partition_statistics(call, await _all_partitions(topics))
        settings = await self._settings(call, topics, brief)
        return [
            {
                "name": topic.name,
                "partitions": topic.partitions,
                "copies": len(topic.rows[0].replicas) if topic.rows else 1,
                "internal": topic.internal,
                "settings": settings.get(topic.name),
                "rate": self._rate(topic, _sum_over_partitions(figures["end"], topic)),
                **{figure: _sum_over_partitions(values, topic) for figure, values in figures.items()},
            }
            async for (topic,) in current_time_slice().slices(topics, 1)
        ]

    async def _settings(self, call: AdminRequest, topics: list[Topic], brief: bool) -> dict[str, Any]:
        names = [stored_topic(call, topic.name) for topic in topics]
        allowed = call.access.filter(Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC, names)
        resources = [
            m.DescribeConfigsRequest.DescribeConfigsResource(
                resource_type=ConfigResource.TOPIC,
                resource_name=topic.name,
                configuration_keys=[*_RETENTION, *topic.configs] if brief else None,
            )
            for topic, name in zip(topics, names, strict=True)
            if name in allowed
        ]
        request = m.DescribeConfigsRequest(resources=resources, include_documentation=not brief)
        return {
            result.resource_name: [
                {
                    "name": entry.name,
                    "value": entry.value,
                    "own": entry.config_source == ConfigSource.DYNAMIC_TOPIC,
                    "meaning": entry.documentation,
                    "choices": _allowed_values(entry.name),
                }
                for entry in result.configs
            ]
            for result in (await self._kafka.send(call, ApiKey.DESCRIBE_CONFIGS, request)).results
            if not result.error_code
        }


async def _all_partitions(topics: Iterable[Topic]) -> list[PartitionByName]:
    return [
        topic_partition
        async for (topic,) in current_time_slice().slices(topics, 1)
        for topic_partition in partitions_of(topic)
    ]


def _allowed_values(name: str) -> tuple[str, ...]:
    """Returns the allowed values of a topic setting that has a fixed set of them."""
    if (setting := KNOWN.get(name)) is None or setting.type is SettingKind.LIST:
        return ("delete", "compact", "compact,delete") if name == "cleanup.policy" else ()
    return setting.choices or (("false", "true") if setting.type is SettingKind.BOOLEAN else ())


def _sum_over_partitions(values: Mapping[PartitionByName, int], topic: Topic) -> int | None:
    try:
        return sum(values[topic_partition] for topic_partition in partitions_of(topic))
    except KeyError:
        return None


def routes(kafka: InProcessClient) -> list[AnyRoute]:
    on, one = TopicRoutes(kafka), "/topics/{topic}"
    describe = Permission(Operation.DESCRIBE, ResourceType.TOPIC, "{topic}")
    return [
        Route("GET", "/topics", Reach.DATA, Filter(), on.listing, "Topics", JSON, query=TopicsQuery),
        Route("GET", one, Reach.DATA, describe, on.show, "A topic with all its settings", JSON),
        Route(
            "GET",
            "/partitions",
            Reach.DATA,
            Filter(),
            on.partitions,
            "Partitions",
            JSON,
            query=PartitionsQuery,
        ),
        Route(
            "POST",
            "/topics",
            Reach.DATA,
            RELAYED,
            on.create,
            "Create",
            request=NewTopic,
            status=204,
            relayed=True,
        ),
        Route(
            "PATCH",
            one,
            Reach.DATA,
            RELAYED,
            on.alter,
            "Change a setting",
            request=SettingValue,
            status=204,
            relayed=True,
        ),
        Route(
            "PUT",
            f"{one}/partitions",
            Reach.DATA,
            RELAYED,
            on.grow,
            "Add partitions",
            None,
            PartitionCount,
            status=204,
            relayed=True,
        ),
        Route("DELETE", one, Reach.DATA, RELAYED, on.delete, "Delete", status=204, relayed=True),
    ]
