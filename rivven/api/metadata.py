"""Metadata (key 3): the brokers, and the topics that the caller may describe.

A denied name gets TOPIC_AUTHORIZATION_FAILED whether it exists or not. So does a denied id, without its
topic's name. An answer shows the topics as they were when it began, however long it takes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from operator import attrgetter
from typing import cast
from uuid import UUID

from rivven.api.advertised_topology import NO_QUORUM, Brokers, Topology
from rivven.api.cluster_ids import shown_cluster_id
from rivven.api.permissions import Each
from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.replicas import Replicas
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol import messages as m
from rivven.protocol.entity_names import topic_key
from rivven.protocol.metadata_cache import SharedTopic, TopicWithOperations
from rivven.rights import cluster_right_shortcuts
from rivven.rights.request_access import Access
from rivven.types import CLUSTER_NAME, Operation, ResourceType

_Asked = m.MetadataRequest.MetadataRequestTopic
_Topic = m.MetadataResponse.MetadataResponseTopic
_Partition = m.MetadataResponse.MetadataResponsePartition
_Broker = m.MetadataResponse.MetadataResponseBroker
_NAME = attrgetter("name")

IDS_SINCE = 12
"""The first version whose answer can describe a topic that was asked for by id only (KIP-516)."""

_DESCRIBE = Each(Operation.DESCRIBE, ResourceType.TOPIC, ids_from=IDS_SINCE)
_CREATE = Each(Operation.CREATE, ResourceType.TOPIC, unless=cluster_right_shortcuts.CREATE_TOPIC)
METADATA_RULES = (_DESCRIBE, _CREATE)

AutoCreate = Callable[[Access, str], Awaitable[Topic]]
"""Creates a topic with the broker's defaults and waits for its partitions; raises RivvenError."""


def metadata_failure(request: m.MetadataRequest, version: int, code: ErrorCode) -> m.MetadataResponse:
    """The response to an unexpected error: a top-level code in v13, and before that one for each topic."""
    response = m.MetadataResponse(error_code=code)
    if version < 13:
        response.topics = [
            _Topic(error_code=code, name=topic.name or "", topic_id=topic.topic_id)
            for topic in request.topics or ()
        ]
    return response


class MetadataHandler:
    """Handles Metadata 0-13."""

    def __init__(
        self,
        topology: Topology,
        cluster_id: str,
        replicas: Replicas,
        auto_create: AutoCreate | None,
    ) -> None:
        self._topology = topology
        self._cluster_id = cluster_id
        self._replicas = replicas
        self._auto_create = auto_create
        self._entries: dict[str, tuple[object, SharedTopic]] = {}

    async def metadata(self, context: RequestContext, request: m.MetadataRequest) -> m.MetadataResponse:
        """Handles Metadata: describes the brokers and the requested topics, and auto-creates missing ones
        where that is allowed.

        A null list, or an empty one in v0, asks for all topics.
        """
        brokers = self._topology.brokers(context.session.listener)
        response = m.MetadataResponse(
            cluster_id=shown_cluster_id(self._cluster_id, context.translation),
            controller_id=brokers.controller,
            brokers=[_Broker(**endpoint._asdict()) for endpoint in brokers.endpoints.values()],
        )
        wants_operations = request.include_topic_authorized_operations
        asked, image, turn = request.topics, context.names.pin(), current_time_slice()
        if len(self._entries) > 2 * len(image.topics) + 16:
            self._entries = {}
        # The codec accepts a shared entry wherever a plain topic entry is expected.
        entries = cast("list[_Topic | SharedTopic | TopicWithOperations]", response.topics)
        if asked is None or (context.api_version == 0 and not asked):
            topics = context.names.topics().values()
            for topic in await turn.through(
                context.names.visible(Operation.DESCRIBE, ResourceType.TOPIC, topics, _NAME)
            ):
                shared = self._cached_entry(brokers, topic) or await self._describe(brokers, topic)
                entries.append(self._with_operations(context, shared) if wants_operations else shared)
                if turn.over():
                    await turn.next()
        else:
            context.access.used = True  # An empty request needs no authorisation.
            if context.api_version < IDS_SINCE and any(item.name is None for item in asked):
                raise RivvenError(
                    "the Metadata request has a topic without a name", ErrorCode.INVALID_REQUEST
                )
            created: dict[str, Topic] = {}
            version = context.api_version
            for item in asked:
                found = await self._find(context, request, item, created)
                if isinstance(found, ErrorCode) and isinstance(topic_key(item, version, IDS_SINCE), UUID):
                    entries.append(_Topic(error_code=found, name=None, topic_id=item.topic_id))
                elif isinstance(found, ErrorCode):
                    entries.append(_Topic(error_code=found, name=item.name))
                else:
                    shared = self._cached_entry(brokers, found) or await self._describe(brokers, found)
                    entries.append(self._with_operations(context, shared) if wants_operations else shared)
                if turn.over():
                    await turn.next()
        if self._topology.cut_off:
            await self._disconnect_if_leaderless(context, brokers, asked, response)
        if request.include_cluster_authorized_operations:
            response.cluster_authorized_operations = (
                context.access.authorized_operations(ResourceType.CLUSTER, CLUSTER_NAME)
                if context.access.probe_cluster(Operation.DESCRIBE)
                else 0
            )
        return response

    async def _disconnect_if_leaderless(
        self,
        context: RequestContext,
        brokers: Brokers,
        asked: list[_Asked] | None,
        response: m.MetadataResponse,
    ) -> None:
        if asked is None:  # Tools list all topics over one connection, and expect it to last.
            self._topology.disconnect_if_stuck(context, response, close=False)
            return
        names, topology, turn = context.names, self._topology, current_time_slice()
        names.pin()  # The request may have created topics.
        seen, needed, in_vain = set[str](), {brokers.node_id, brokers.controller}, False
        for item in asked:
            name = topic.name if (topic := names.by_id(item.topic_id)) else item.name or ""
            if name not in seen:
                seen.add(name)
                # What happens to the connection must not reveal whether a topic exists.
                if await turn.through(names.visible(Operation.DESCRIBE, ResourceType.TOPIC, [name])):
                    in_vain = in_vain or topology.may_have_stale_leader(name)
                    needed.update(row.leader for row in topology.rows(name) if len(row.synced) == 1)
                else:
                    in_vain = True
            if turn.over():
                await turn.next()
        if in_vain:
            topology.disconnect_if_stuck(context, response)
            # Omit the other cut-off processes of this machine. This node stays, as the rest may be down.
            needless = brokers.cut_off - needed
            response.brokers = [broker for broker in response.brokers if broker.node_id not in needless]

    async def _find(
        self, context: RequestContext, request: m.MetadataRequest, item: _Asked, created: dict[str, Topic]
    ) -> Topic | ErrorCode:
        """Returns the requested topic, auto-creating it if that is allowed, or the error code."""
        found, name = context.names.topic(_DESCRIBE, item), item.name or ""
        if found is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            return found
        if context.names.invalid_name_reason(name) is not None:
            # Fail at once, because clients retry a topic that is merely unknown until they time out.
            return ErrorCode.INVALID_TOPIC_EXCEPTION
        if name in created:
            return created[name]
        if self._auto_create is None or not request.allow_auto_topic_creation:
            return found
        if code := context.names.refusal(_CREATE, item):
            return code
        try:
            topic = created[name] = await self._auto_create(context.access, name)
        except RivvenError as error:
            return ErrorCode.LEADER_NOT_AVAILABLE if error.code in NO_QUORUM else error.code
        return topic

    def _cache_version(self, brokers: Brokers, topic: Topic) -> object:
        """Returns a value that changes whenever the topic's cached Metadata entry becomes stale."""
        if topic.rows:
            return topic.version, brokers.alive, brokers.unlisted, brokers.cut_off and self._replicas.version
        return topic.version, self._replicas.version

    def _cached_entry(self, brokers: Brokers, topic: Topic) -> SharedTopic | None:
        """Returns the topic's cached entry, or None if there is none or it is stale."""
        kept = self._entries.get(topic.name)
        return kept[1] if kept is not None and kept[0] == self._cache_version(brokers, topic) else None

    @staticmethod
    def _with_operations(context: RequestContext, shared: SharedTopic) -> TopicWithOperations:
        name = shared.topic.name
        assert name is not None
        return shared.with_operations(context.names.operations(ResourceType.TOPIC, name))

    async def _describe(self, brokers: Brokers, topic: Topic) -> SharedTopic:
        """Build the topic's entry, and cache it for later responses."""
        stamp, turn = self._cache_version(brokers, topic), current_time_slice()
        entry = _Topic(name=topic.name, topic_id=topic.topic_id, is_internal=topic.internal)
        for index in range(topic.partitions):
            if turn.over():
                await turn.next()
            entry.partitions.append(
                brokers.describe(_Partition(partition_index=index), topic, self._replicas)
            )
        shared = SharedTopic(entry)
        self._entries[topic.name] = (stamp, shared)
        return shared
