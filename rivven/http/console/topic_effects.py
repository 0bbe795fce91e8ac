"""The console's previews of changes to a topic. They measure what `rivven_shared.effects` judges.

A preview refuses what the change would. Its figures are read with the caller's rights.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict

from rivven.api.configs import ConfigResource
from rivven.api.name_authorization import Names
from rivven.api.permissions import Filter, Permission, Reach, Self_
from rivven.cluster.metadata.topic_settings import CLEANUP_POLICY
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.transforms import Transforms, group_of
from rivven.config.units import to_plain_number
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import InvalidRequest
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.messaging.topics import find_visible_exports
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.admin.services import AdminServices
from rivven.http.relay.in_process_client import InProcessClient
from rivven.http.relay.topic_changes import TopicChanges
from rivven.http.relay.topic_contents import measure_contents, read_held_offsets
from rivven.http.views.consumers import Consumers, topics_of_members
from rivven.http.views.job_previews import JobPreviews
from rivven.http.views.responses import Name, answer
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.rights import cluster_right_shortcuts
from rivven.types import Operation, ResourceType
from rivven_shared.effects.effect import Effect
from rivven_shared.effects.jobs import JobQuery
from rivven_shared.effects.retention import (
    WATCHED_SETTINGS,
    RetentionChange,
    describe_creation,
    describe_unchecked_change,
    settings_after,
)
from rivven_shared.effects.topics import describe_deletion, describe_trim, find_trim_refusal

_TOPIC = ResourceType.TOPIC


class SettingQuery(Input):
    """A change of one setting to preview. With `reset`, the setting returns to its default."""

    name: Name
    value: Name = ""
    reset: bool = False


class CreationQuery(Input):
    """A new topic to preview, with its `retention.ms` and `cleanup.policy`."""

    name: Name
    retention: Name
    policy: Name | None = None


class TopicPreviews:
    def __init__(self, kafka: InProcessClient, services: AdminServices) -> None:
        self._kafka, self._services, self._consumers = kafka, services, Consumers(kafka)

    async def creation(self, call: AdminRequest[object, CreationQuery]) -> Raw:
        query = call.query
        settings = {
            "retention.ms": to_plain_number("retention.ms", query.retention),
            CLEANUP_POLICY: query.policy,
        }
        return _answer_effects(describe_creation(query.name, settings))

    async def setting(self, call: AdminRequest[object, SettingQuery]) -> Raw:
        query, name = call.query, call.path["topic"]
        changes = {query.name: None if query.reset else to_plain_number(query.name, query.value)}
        await TopicChanges(self._kafka, call, name).configure(changes, dry_run=True)
        if query.name not in WATCHED_SETTINGS:
            return _answer_effects([])
        if not (old := await self._read_settings(call, name)):
            return _answer_effects(describe_unchecked_change(name, changes))
        change = RetentionChange(name, old, settings_after(old, changes, self._kafka.metadata.topic_defaults))
        contents = await measure_contents(self._kafka, call, self._kafka.topic(call, name), change)
        of_jobs = await JobPreviews(self._kafka, call).describe_retention(change, contents)
        return _answer_effects(change.effects(contents) + of_jobs)

    async def deletion(self, call: AdminRequest) -> Raw:
        kafka, name = self._kafka, call.path["topic"]
        names = Names(call.access, lambda: kafka.metadata.image, 0, call.translation)
        await self._services.check_topic_deletion(names, call.stored_topic(name), call.now_ms)
        topic = kafka.topic(call, name)
        held = await read_held_offsets(kafka, call, topic)
        groups, _ = await self._consumers.list_on_all_nodes(call)
        members = await self._consumers.active_members(call, groups)
        readers = [group for group in members if name in await topics_of_members(members[group])]
        records = None if held is None else sum(map(len, held.values()))
        exported_to = find_visible_exports(call, [topic]).get(name, [])
        return _answer_effects(
            describe_deletion(name, records, readers, exported_to, self._transforms_using(call, name))
        )

    def _transforms_using(self, call: AdminRequest, topic: str) -> list[str]:
        """Returns those of the topic's transforms that the caller may list."""
        transforms = (call.realm or self._services).metadata.image.of(Transforms).by_name
        return [
            name
            for name, each in transforms.items()
            if topic in each.current.deployment.topics
            and call.access.sees_with(cluster_right_shortcuts.LIST_GROUPS, call.stored(group_of(name)))
        ]

    async def _read_settings(self, call: AdminRequest, name: str) -> dict[str, str | None]:
        if not call.access.sees(Operation.DESCRIBE_CONFIGS, _TOPIC, call.stored_topic(name)):
            return {}
        kind = m.DescribeConfigsRequest
        asked = kind.DescribeConfigsResource(
            resource_type=ConfigResource.TOPIC,
            resource_name=name,
            configuration_keys=sorted(WATCHED_SETTINGS),
        )
        (result,) = (await self._kafka.send(call, ApiKey.DESCRIBE_CONFIGS, kind(resources=[asked]))).results
        return {entry.name: entry.value for entry in result.configs}


async def preview_trim(
    kafka: InProcessClient, call: AdminRequest, topic: Topic, deleted: Mapping[int, range]
) -> list[Effect]:
    """Returns what groups would miss. Raises RivvenError if the records cannot be deleted."""
    metadata = kafka.metadata
    # Only somebody who may try the deletion can learn of the topic's policy by it.
    if call.access.sees(Operation.DELETE, _TOPIC, call.stored_topic(topic.name)):
        refusal = find_trim_refusal(
            is_internal=topic.internal,
            is_mirror=topic.topic_id in metadata.image.mirrors,
            policy=topic.configs.get(CLEANUP_POLICY, metadata.topic_defaults[CLEANUP_POLICY]),
        )
        if refusal is not None:
            raise InvalidRequest(refusal)
    if not deleted:
        return []
    consumers = Consumers(kafka)
    groups, _ = await consumers.list_on_all_nodes(call)
    positions = {
        group: {
            index: offset for (name, index), offset in offsets.items() if name == topic.name and offset >= 0
        }
        async for group, offsets in iterate_with_pauses((await consumers.positions(call, groups)).items(), 1)
    }
    query = JobQuery("trim", offsets={index: offsets.stop for index, offsets in deleted.items()})
    jobs = await JobPreviews(kafka, call).count(topic.name, query)
    return describe_trim(topic.name, deleted, positions, jobs)


def _answer_effects(effects: Iterable[Effect]) -> Raw:
    return answer(effects=[asdict(effect) for effect in effects])


def routes(kafka: InProcessClient, services: AdminServices) -> list[AnyRoute]:
    on, one, summary = TopicPreviews(kafka, services), "/topics/{topic}", "What would be lost"
    anybody = Self_("it judges only the values in the request")
    alter = Permission(Operation.ALTER_CONFIGS, _TOPIC, "{topic}")
    delete = Filter("delete on the cluster, or on the topic")
    return [
        Route("GET", "/new-topic/plan", Reach.DATA, anybody, on.creation, summary, JSON, query=CreationQuery),
        Route(
            "GET", f"{one}/settings/plan", Reach.DATA, alter, on.setting, summary, JSON, query=SettingQuery
        ),
        Route("GET", f"{one}/deletion/plan", Reach.DATA, delete, on.deletion, summary, JSON),
    ]
