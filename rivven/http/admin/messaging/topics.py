"""Routes that create, list, alter and delete topics.

They send Kafka's requests in the caller's name, so rights, quotas, protection and audit are a client's.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from heapq import nsmallest
from typing import TYPE_CHECKING, Annotated, Any

from pydantic import BaseModel, BeforeValidator, Field

from rivven.api.configs import ConfigResource
from rivven.api.name_authorization import Names
from rivven.api.offsets import EARLIEST, LATEST
from rivven.api.permissions import Filter, Permission, Reach
from rivven.cluster.metadata.config_entries import ConfigSource
from rivven.cluster.metadata.read_barrier import CatchUp
from rivven.cluster.metadata.tenants.topic_sharing import Sharing
from rivven.cluster.metadata.topic_state import Topic
from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.errors import RivvenError
from rivven.http.admin.messaging.deleted_topics import CATCH_UP_SECONDS
from rivven.http.admin.pagination import KEY_LENGTH_MAX, Listing, PageQuery
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.http.admin.services import AdminServices
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.rights.cluster_right_shortcuts import DELETE_TOPIC
from rivven.types import CLUSTER_NAME, Operation, ResourceType

if TYPE_CHECKING:
    from rivven.http.relay.topic_changes import TopicChanges

_TOPIC = ResourceType.TOPIC


def _setting_as_text(value: Any) -> Any:
    """Convert a topic setting that JSON gave as a number or a boolean to text."""
    return str(value).lower() if isinstance(value, int | float) else value


SettingName = Annotated[str, Field(min_length=1, max_length=KEY_LENGTH_MAX)]
SettingText = Annotated[str, Field(max_length=2**15 - 1), BeforeValidator(_setting_as_text)]


class TopicListQuery(PageQuery):
    prefix: str = Field(default="", max_length=KEY_LENGTH_MAX, description="Only names that begin with it.")
    internal: bool = Field(default=False, description="Also the broker's own topics.")


class NoQuery(Input):
    """A query model that refuses every parameter, so that a mistaken `?dry_run=true` changes nothing."""


class TopicCreation(Input):
    """A topic to create. Omitted fields get the broker's defaults."""

    name: str = Field(min_length=1, max_length=KEY_LENGTH_MAX)
    partitions: int | None = Field(default=None, ge=1, lt=2**31, strict=True)
    replication_factor: int | None = Field(default=None, ge=1, lt=2**15, strict=True)
    settings: dict[SettingName, SettingText] = Field(
        default={}, description="Values may have units: `7d`, `1GiB`."
    )


class TopicAlteration(Input):
    """Changes to a topic's partition count and settings. Whatever is omitted stays as it is."""

    partitions: int | None = Field(default=None, ge=1, lt=2**31, strict=True, description="The new total.")
    settings: dict[SettingName, SettingText | None] = Field(
        default={}, description="Null restores a default."
    )


class CreatedTopic(BaseModel):
    """The topic that was created. Defaulted numbers are null unless the caller has DescribeConfigs on it."""

    name: str
    partitions: int | None
    replication_factor: int | None


class TopicDescription(BaseModel):
    """A topic's layout, settings and size.

    `records` and `size_bytes` are null while the leader of a partition does not answer.
    """

    name: str
    partitions: int
    replication_factor: int
    internal: bool
    settings: dict[str, str | None] | None = Field(description="The topic's own; needs DescribeConfigs.")
    records: int | None = Field(description="The offsets between the start and the end of its partitions.")
    size_bytes: int | None = Field(description="On the leaders' disks; needs Describe on the cluster.")
    mirror: bool = Field(
        default=False,
        description="Whether a bridge writes it. Left out if not.",
        exclude_if=lambda value: not value,
    )
    exported_to: list[str] = Field(
        default=[],
        description="Namespaces; needs Delete on the topic or Describe on its namespace. Left out if empty.",
        exclude_if=lambda value: not value,
    )


class DeletionResult(BaseModel):
    name: str
    grace_ms: int = Field(description="How long the topic can be restored.")


class AdminTopicRoutes:
    def __init__(self, services: AdminServices) -> None:
        self._kafka = services.kafka
        self._metadata = services.metadata
        self._check_deletion = services.check_topic_deletion
        self._news = CatchUp(services.metadata)

    async def listing(self, call: AdminRequest[object, TopicListQuery]) -> Listing[TopicDescription]:
        await self._catch_up()
        query = call.query
        wanted = [
            topic
            async for topic in iterate_with_pauses(await self._kafka().visible_topics(call))
            if topic.name > query.after and topic.name.startswith(query.prefix)
            if query.internal or not topic.internal
        ]
        shown = nsmallest(query.limit, wanted, key=lambda topic: topic.name)
        items = await self._describe_topics(call, shown)
        return Listing(items=items, next=shown[-1].name if len(wanted) > len(shown) else None)

    async def describe(self, call: AdminRequest) -> TopicDescription:
        await self._catch_up()
        return (await self._describe_topics(call, [self._kafka().topic(call, call.path["topic"])]))[0]

    async def create(self, call: AdminRequest[TopicCreation]) -> CreatedTopic:
        body = call.body
        partitions, factor = body.partitions, body.replication_factor
        changes = self._topic_changes(call, body.name)
        made = await changes.create(partitions, factor, body.settings, dry_run=call.dry_run)
        if not made.topic_config_error_code:
            partitions, factor = made.num_partitions, made.replication_factor
        return CreatedTopic(name=body.name, partitions=partitions, replication_factor=factor)

    async def alter(self, call: AdminRequest[TopicAlteration]) -> None:
        partitions, settings, dry_run = call.body.partitions, call.body.settings, call.dry_run
        changes, stored = self._topic_changes(call, call.path["topic"]), call.stored_topic(call.path["topic"])
        if not partitions and not settings:
            raise Problem(422, "the request changes nothing in the topic: give `partitions` or `settings`")
        await self._catch_up()
        unchanged = partitions == self._metadata.partition_count(stored)
        if unchanged and call.access.sees(Operation.ALTER, _TOPIC, stored):
            partitions = None  # Kafka's request refuses the present count, but this one may be repeated.
        if partitions:
            if settings and not dry_run:  # Partitions cannot be taken away again.
                await changes.configure(settings, dry_run=True)
            await changes.grow(partitions, dry_run=dry_run)
        try:
            if settings:
                await changes.configure(settings, dry_run=dry_run)
        except RivvenError as error:
            if dry_run or not partitions:
                raise
            raise RivvenError(
                f"the partitions were added, but changing the topic's settings failed: {error}", error.code
            ) from None

    async def delete(self, call: AdminRequest) -> DeletionResult:
        await self._catch_up()
        name = call.path["topic"]
        if call.dry_run:
            names = Names(call.access, lambda: self._metadata.image, 0, call.translation)
            await self._check_deletion(names, call.stored_topic(name), call.now_ms)
        else:
            await self._topic_changes(call, name).delete()
        return DeletionResult(name=name, grace_ms=self._metadata.broker_number("delete.topic.grace.ms"))

    def _topic_changes(self, call: AdminRequest, name: str) -> TopicChanges:
        from rivven.http.relay.topic_changes import TopicChanges  # The relay is loaded at its first use.

        call.access.used = True  # The gate decides about the Kafka requests.
        return TopicChanges(self._kafka(), call, name)

    async def _catch_up(self) -> None:
        """Try to update this node's metadata, as the caller may have just changed it at another node."""
        with suppress(RivvenError, TimeoutError):
            await self._news.wait(CATCH_UP_SECONDS)

    async def _describe_topics(self, call: AdminRequest, topics: list[Topic]) -> list[TopicDescription]:
        kafka = self._kafka()
        partitions = [
            (topic.name, index)
            async for topic in iterate_with_pauses(topics, 1)
            for index in range(topic.partitions)
        ]
        starts = await kafka.offsets(call, partitions, EARLIEST)
        # A node that has not answered is not waited for again.
        ends, sizes = await kafka.offsets(call, starts, LATEST), await kafka.sizes(call, starts)
        records = {
            topic_partition: end - starts[topic_partition]
            async for topic_partition, end in iterate_with_pauses(ends.items())
        }
        settings = await self._settings(call, topics)
        exports = find_visible_exports(call, topics)
        return [
            TopicDescription(
                name=topic.name,
                partitions=topic.partitions,
                replication_factor=len(topic.rows[0].target) if topic.rows else 1,
                internal=topic.internal,
                settings=settings.get(topic.name),
                records=_sum_over_partitions(records, topic),
                size_bytes=_sum_over_partitions(sizes, topic),
                mirror=topic.topic_id in self._metadata.image.mirrors,
                exported_to=exports.get(topic.name, []),
            )
            async for topic in iterate_with_pauses(topics, 1)
        ]

    async def _settings(self, call: AdminRequest, topics: list[Topic]) -> dict[str, dict[str, str | None]]:
        kind, found = m.DescribeConfigsRequest, dict[str, dict[str, str | None]]()
        async for some in current_time_slice().slices(topics, 100):
            resources = [
                kind.DescribeConfigsResource(
                    resource_type=ConfigResource.TOPIC,
                    resource_name=topic.name,
                    configuration_keys=list(topic.configs) or ["retention.ms"],  # No key would mean all.
                )
                for topic in some
                if call.access.sees(Operation.DESCRIBE_CONFIGS, _TOPIC, call.stored_topic(topic.name))
            ]
            response = await self._kafka().send(call, ApiKey.DESCRIBE_CONFIGS, kind(resources=resources))
            for result in response.results:
                if not result.error_code:
                    own = (
                        each for each in result.configs if each.config_source == ConfigSource.DYNAMIC_TOPIC
                    )
                    found[result.resource_name] = {each.name: each.value for each in own}
        return found


def find_visible_exports(call: AdminRequest, topics: list[Topic]) -> dict[str, list[str]]:
    """Returns the namespaces to which each topic is exported, if the caller may list exports or end them."""
    if call.realm is None:
        return {}
    names = {topic.topic_id: topic.name for topic in topics}
    found: dict[str, list[str]] = {}
    for export in call.realm.metadata.image.of(Sharing).exports.values():
        if export.topic_id in names:
            found.setdefault(names[export.topic_id], []).append(export.to)
    sees_all = bool(found) and call.access.sees(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
    return {
        name: sorted(namespaces)
        for name, namespaces in found.items()
        if sees_all or call.access.sees_with(DELETE_TOPIC, call.stored_topic(name))
    }


def _sum_over_partitions(values: dict[tuple[str, int], int], topic: Topic) -> int | None:
    try:
        return sum(values[topic.name, index] for index in range(topic.partitions))
    except KeyError:
        return None


def routes(services: AdminServices) -> list[AnyRoute]:
    on, one = AdminTopicRoutes(services), "/v1/topics/{topic}"
    change = partial(Route, query=NoQuery, has_dry_run=True, relayed=True, in_realms=True)
    return [
        Route(
            "GET",
            "/v1/topics",
            Reach.DATA,
            Filter("describe on each topic that is listed"),
            on.listing,
            "The topics, with their settings and sizes",
            Listing[TopicDescription],
            query=TopicListQuery,
            in_realms=True,
        ),
        change(
            "POST",
            "/v1/topics",
            Reach.DATA,
            Filter("create on the cluster, or on the topic"),
            on.create,
            "Create a topic",
            CreatedTopic,
            TopicCreation,
            status=201,
        ),
        Route(
            "GET",
            one,
            Reach.DATA,
            Permission(Operation.DESCRIBE, _TOPIC, "{topic}"),
            on.describe,
            "A topic, with its settings and size",
            TopicDescription,
            in_realms=True,
        ),
        change(
            "PATCH",
            one,
            Reach.DATA,
            Filter("alter on the topic for partitions, and alter-configs for settings"),
            on.alter,
            "Add partitions to a topic, or change its settings",
            request=TopicAlteration,
            status=204,
        ),
        change(
            "DELETE",
            one,
            Reach.DATA,
            Filter("delete on the cluster, or on the topic"),
            on.delete,
            "Delete a topic",
            DeletionResult,
        ),
    ]
