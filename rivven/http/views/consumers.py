"""Collects the members, offsets and lag of groups of all kinds from their coordinators."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from rivven.api.name_filters import visible_names
from rivven.api.offsets import EARLIEST, LATEST
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.errors import RivvenError
from rivven.groups.consumer.embedded_protocol import read_assignment
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.in_process_client import (
    PARTITIONS_PER_REQUEST,
    InProcessClient,
    raise_on_error,
    stored_topic,
)
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.shards.sharding import shard_of
from rivven.types import Operation, PartitionByName, ResourceType
from rivven_shared.lag import NO_COMMIT, LagSum, TopicBounds, group_partitions, lag_of

GROUPS_PER_REQUEST = 100

Offsets = dict[PartitionByName, int]
OffsetsByTopic = dict[str, dict[int, int]]


class ShareOffsets(Offsets):
    """A share group's start offsets. Later records may be finished, so only the coordinator knows `lags`."""

    def __init__(self) -> None:
        self.lags: Offsets = {}


def is_share(group: Any) -> bool:
    """Whether this entry of ListGroups, which may be None, is a share group."""
    return group is not None and group.group_type.lower() == "share"


@dataclass(slots=True)
class SeenMember:
    """A group member. `partitions` has only those of the topics that the caller may describe."""

    id: str
    client_id: str
    host: str
    partitions: set[PartitionByName]

    def shown(self) -> dict[str, Any]:
        return {
            "id": self.id,
            "client_id": self.client_id,
            "host": self.host,
            "partitions": len(self.partitions),
        }


async def topics_of_members(members: Iterable[SeenMember]) -> set[str]:
    """Returns the topics of which these members have partitions."""
    own = current_time_slice().slices(members, 1)
    return {topic async for (member,) in own for topic, _ in member.partitions}


async def _group_by_topic(offsets: Offsets, assigned: Iterable[str]) -> OffsetsByTopic:
    """Returns a group's offsets by topic and index, with an entry for each assigned topic too."""
    found: OffsetsByTopic = {name: {} for name in assigned}
    async for some in current_time_slice().slices(offsets.items()):
        for (name, index), offset in some:
            found.setdefault(name, {})[index] = offset
    return found


def _subscribes(group: Any) -> bool:
    """Whether all partitions of a group's topics count. A share group's start offsets name its own."""
    return bool(group.protocol_type) and not is_share(group)


class Consumers:
    """Queries the group coordinators. Whatever a coordinator refuses or does not answer is left out."""

    def __init__(self, kafka: InProcessClient) -> None:
        self._kafka = kafka

    def coordinator(self, call: AdminRequest, group: str) -> int:
        nodes = self._coordinators()
        return nodes[shard_of(call.stored(group), len(nodes))]

    async def listed(self, call: AdminRequest, node: int) -> dict[str, Any]:
        """Returns one node's groups by id."""
        response = raise_on_error(
            await self._kafka.send(call, ApiKey.LIST_GROUPS, m.ListGroupsRequest(), node)
        )
        return {
            group.group_id: group
            async for some in current_time_slice().slices(response.groups)
            for group in some
        }

    async def find(self, call: AdminRequest, name: str) -> Any:
        """Returns a group's entry of ListGroups, or None."""
        return (await self.listed(call, self.coordinator(call, name))).get(name)

    async def require_group(self, call: AdminRequest, name: str) -> Any:
        if (group := await self.find(call, name)) is None:
            raise not_found("there is no such group")
        return group

    async def list_on_all_nodes(self, call: AdminRequest) -> tuple[dict[str, Any], bool]:
        """The groups of all nodes, and whether a node has not answered."""
        replies = await self._kafka.questions.gather(
            lambda node: self.listed(call, node), self._coordinators()
        )
        groups = {name: group for listed in replies.answers.values() for name, group in listed.items()}
        return groups, bool(replies.missing)

    async def positions(self, call: AdminRequest, groups: Mapping[str, Any]) -> dict[str, Offsets]:
        """Returns each group's committed offsets, or its start offsets if it is a share group."""
        shares = {name async for name in iterate_with_pauses(groups) if is_share(groups[name])}
        return await self.committed(call, groups.keys() - shares) | await self.start_offsets(call, shares)

    async def positions_of(self, call: AdminRequest, name: str, group: Any) -> Offsets:
        if (committed := (await self.positions(call, {name: group})).get(name)) is None:
            raise Problem(503, "the group's coordinator does not answer")
        return committed

    async def set_start_offsets(
        self, call: AdminRequest, name: str, topic: str, offsets: Mapping[int, int]
    ) -> None:
        """Sets the start offsets of a share group without members. Raises RivvenError."""
        kind, node = m.AlterShareGroupOffsetsRequest, self.coordinator(call, name)
        async for some in current_time_slice().slices(offsets.items(), PARTITIONS_PER_REQUEST):
            parts = [kind.Partition(partition_index=index, start_offset=offset) for index, offset in some]
            request = kind(group_id=name, topics=[kind.Topic(topic_name=topic, partitions=parts)])
            response = await self._kafka.send(call, ApiKey.ALTER_SHARE_GROUP_OFFSETS, request, node)
            for entry in raise_on_error(response).responses[0].partitions:
                raise_on_error(entry)

    async def start_offsets(self, call: AdminRequest, names: Iterable[str]) -> dict[str, Offsets]:
        """Returns the start offsets of these share groups."""
        kind, found = m.DescribeShareGroupOffsetsRequest, dict[str, Offsets]()
        for node, led in (await self._groups_by_coordinator(call, names)).items():
            with suppress(RivvenError):
                async for some in current_time_slice().slices(led, GROUPS_PER_REQUEST):
                    asked = kind(groups=[kind.Group(group_id=name) for name in some])
                    response = await self._kafka.send(call, ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, asked, node)
                    for group in (group for group in response.groups if not group.error_code):
                        found[group.group_id] = await _share_offsets(group)
        return found

    async def committed(self, call: AdminRequest, names: Iterable[str]) -> dict[str, Offsets]:
        kind, found = m.OffsetFetchRequest, dict[str, Offsets]()
        for node, led in (await self._groups_by_coordinator(call, names)).items():
            with suppress(RivvenError):
                async for some in current_time_slice().slices(led, GROUPS_PER_REQUEST):
                    asked = [kind.OffsetFetchRequestGroup(group_id=name, topics=None) for name in some]
                    response = await self._kafka.send(call, ApiKey.OFFSET_FETCH, kind(groups=asked), node)
                    for group in (group for group in response.groups if not group.error_code):
                        found[group.group_id] = {
                            (topic.name, entry.partition_index): entry.committed_offset
                            async for (topic,) in current_time_slice().slices(group.topics, 1)
                            for entry in topic.partitions
                            if entry.committed_offset >= 0
                        }
        return found

    async def add_uncommitted(
        self, call: AdminRequest, group: Any, offsets: Offsets, assigned: Iterable[str]
    ) -> None:
        """Adds the partitions that count without a commit to a group's offsets, with `NO_COMMIT`.

        `assigned` are the topics of its members. A share group's start offsets are complete already.
        """
        if is_share(group):
            return
        committed = await _group_by_topic(offsets, assigned)
        async for name, indexes in iterate_with_pauses(committed.items(), 1):
            count = self._count_partitions(call, name)
            for index in group_partitions(indexes, count, subscribes=_subscribes(group)):
                offsets.setdefault((name, index), NO_COMMIT)

    async def sum_lags(
        self,
        call: AdminRequest,
        groups: Mapping[str, Any],
        positions: Mapping[str, Offsets],
        members: Mapping[str, list[SeenMember]],
        only_topic: str = "",
    ) -> dict[str, dict[str, LagSum]]:
        """Returns the lag of each group of `positions` in each of its topics, or only in one topic.

        Time and memory are proportional to commits plus partitions, however many groups share a topic.
        """
        turn, read = current_time_slice(), dict[str, OffsetsByTopic]()
        async for (name,) in turn.slices(positions, 1):
            assigned = await topics_of_members(members.get(name, ()))
            topics = await _group_by_topic(positions[name], assigned)
            read[name] = {topic: own for topic, own in topics.items() if only_topic in ("", topic)}
        bounds = await self._fetch_topic_bounds(call, groups, read)
        sums: dict[str, dict[str, LagSum]] = {}
        async for (name,) in turn.slices(read, 1):
            sums[name], position = {}, positions[name]
            async for ((topic, offsets),) in turn.slices(read[name].items(), 1):
                if isinstance(position, ShareOffsets):
                    own = {index: position.lags.get((topic, index)) for index in offsets}
                else:
                    own = {index: bounds[topic].lag_at(index, offset) for index, offset in offsets.items()}
                lag = bounds[topic].sum_lags(own, subscribes=_subscribes(groups[name]))
                if lag.known or lag.unknown:
                    sums[name][topic] = lag
        return sums

    async def _fetch_topic_bounds(
        self, call: AdminRequest, groups: Mapping[str, Any], read: Mapping[str, OffsetsByTopic]
    ) -> dict[str, TopicBounds]:
        """Fetches the bounds of each partition that counts for one of the groups, once."""
        turn, committed, subscribed = current_time_slice(), dict[str, set[int]](), set[str]()
        async for (name,) in turn.slices(read, 1):
            async for ((topic, offsets),) in turn.slices(read[name].items(), 1):
                committed.setdefault(topic, set()).update(offsets)
                if _subscribes(groups[name]):
                    subscribed.add(topic)
        counts, partitions = dict[str, int](), list[PartitionByName]()
        async for (topic,) in turn.slices(committed, 1):
            counts[topic] = self._count_partitions(call, topic)
            indexes = group_partitions(committed[topic], counts[topic], subscribes=topic in subscribed)
            partitions += ((topic, index) for index in indexes)
        starts, ends = await self.bounds(call, partitions)
        known: dict[str, dict[int, tuple[int, int]]] = {topic: {} for topic in counts}
        async for some in turn.slices(ends.items()):
            for (topic, index), end in some:
                known[topic][index] = starts[topic, index], end
        return {topic: TopicBounds(known[topic], counts[topic]) async for (topic,) in turn.slices(counts, 1)}

    def _count_partitions(self, call: AdminRequest, name: str) -> int:
        topic = self._kafka.metadata.image.topics.get(stored_topic(call, name))
        return topic.partitions if topic else 0

    async def bounds(
        self, call: AdminRequest, partitions: Iterable[PartitionByName]
    ) -> tuple[Offsets, Offsets]:
        """Returns the log start offsets and the high watermarks of the partitions whose leaders answer."""
        starts = await self._kafka.offsets(call, partitions, EARLIEST)
        return starts, await self._kafka.offsets(call, starts, LATEST)

    async def lags(
        self, call: AdminRequest, committed: Mapping[str, Offsets]
    ) -> tuple[dict[str, Offsets], Offsets]:
        """Each group's lag in the partitions whose leaders answer, and the ends of these partitions."""
        turn, partitions = current_time_slice(), set[PartitionByName]()
        async for (offsets,) in turn.slices(committed.values(), 1):
            partitions.update(offsets)
        starts, ends = await self.bounds(call, partitions)
        lags: dict[str, Offsets] = {}
        async for (name,) in turn.slices(committed, 1):
            if isinstance(own := committed[name], ShareOffsets):
                lags[name] = {
                    topic_partition: own.lags[topic_partition]
                    async for topic_partition in iterate_with_pauses(own)
                    if topic_partition in own.lags
                }
                continue
            lags[name] = {
                topic_partition: lag_of(offset, starts[topic_partition], ends[topic_partition])
                async for some in turn.slices(committed[name].items())
                for topic_partition, offset in some
                if topic_partition in ends
            }
        return lags, ends

    async def members(self, call: AdminRequest, groups: Mapping[str, Any]) -> dict[str, list[SeenMember]]:
        """Returns each group's members. Newer group types are omitted if one of their topics is denied."""
        found: dict[str, list[SeenMember]] = {}
        for node, led in (await self._groups_by_coordinator(call, groups)).items():
            with suppress(RivvenError):
                async for some in current_time_slice().slices(led, GROUPS_PER_REQUEST):
                    for key, request in _describe_requests([groups[name] for name in some]):
                        for group in (await self._kafka.send(call, key, request, node)).groups:
                            if not group.error_code:
                                found[group.group_id] = [
                                    self._member(call, key, group, member)
                                    async for (member,) in current_time_slice().slices(group.members, 1)
                                ]
        return found

    async def active_members(
        self, call: AdminRequest, groups: Mapping[str, Any]
    ) -> dict[str, list[SeenMember]]:
        """Returns the members of each group, like `members`, but skips empty groups."""
        busy = {
            name: group
            async for some in current_time_slice().slices(groups.items())
            for name, group in some
            if group.group_state != "Empty"
        }
        return await self.members(call, busy)

    def _member(self, call: AdminRequest, key: ApiKey, group: Any, member: Any) -> SeenMember:
        partitions = {
            (topic, index)
            for topic, indexes in self._assigned_partitions(call, key, group, member)
            if call.access.sees(Operation.DESCRIBE, ResourceType.TOPIC, stored_topic(call, topic))
            for index in indexes
        }
        return SeenMember(
            member.member_id, member.client_id, member.client_host.removeprefix("/"), partitions
        )

    def _assigned_partitions(
        self, call: AdminRequest, key: ApiKey, group: Any, member: Any
    ) -> Iterator[tuple[str, Iterable[int]]]:
        if key in (ApiKey.CONSUMER_GROUP_DESCRIBE, ApiKey.SHARE_GROUP_DESCRIBE):
            yield from ((each.topic_name, each.partitions) for each in member.assignment.topic_partitions)
        elif key is ApiKey.STREAMS_GROUP_DESCRIBE:
            tasks = {task.subtopology_id: task.partitions for task in member.assignment.active_tasks}
            for part in (group.topology and group.topology.subtopologies) or ():
                for topic in (*part.source_topics, *(each.name for each in part.repartition_source_topics)):
                    yield topic, tasks.get(part.subtopology_id, ())
        elif group.protocol_type == "consumer":
            image, names = self._kafka.metadata.image, call.translation
            with suppress(RivvenError):  # The group's leader may have sent any bytes.
                held, _ = read_assignment(call.stored(group.group_id), bytes(member.member_assignment), image)
                for topic_id, indexes in held.items():
                    topic = image.topics_by_id[topic_id]
                    name = topic.name if names is None else names.local_topic(topic.name)
                    yield name, [index for index in indexes if 0 <= index < topic.partitions]

    def _coordinators(self) -> list[int]:
        topic = self._kafka.metadata.image.topics.get(GROUP_TOPIC)
        return [row.leader for row in topic.rows] if topic and topic.rows else [self._kafka.metadata.node_id]

    async def _groups_by_coordinator(self, call: AdminRequest, names: Iterable[str]) -> dict[int, list[str]]:
        """Returns the names of the groups that the caller may describe, by coordinator node."""
        led: dict[int, list[str]] = {}
        stored = map(call.stored, names)
        allowed = await visible_names(call.access, Operation.DESCRIBE, ResourceType.GROUP, stored)
        async for some in current_time_slice().slices(map(call.local, allowed), GROUPS_PER_REQUEST):
            for name in some:
                led.setdefault(self.coordinator(call, name), []).append(name)
        return led


async def _share_offsets(group: m.DescribeShareGroupOffsetsResponse.Group) -> ShareOffsets:
    found = ShareOffsets()
    async for topic, entry in iterate_with_pauses(
        (each, part) for each in group.topics for part in each.partitions
    ):
        if entry.start_offset >= 0:
            found[topic.topic_name, entry.partition_index] = entry.start_offset
        if entry.lag >= 0:
            found.lags[topic.topic_name, entry.partition_index] = entry.lag
    return found


def _describe_requests(groups: list[Any]) -> Iterator[tuple[ApiKey, Any]]:
    """Yields one describe request, with its API key, for each group type among `groups`."""
    for kind in dict.fromkeys(group.group_type.lower() for group in groups):
        names = [group.group_id for group in groups if group.group_type.lower() == kind]
        yield {
            "classic": (ApiKey.DESCRIBE_GROUPS, m.DescribeGroupsRequest(groups=names)),
            "consumer": (ApiKey.CONSUMER_GROUP_DESCRIBE, m.ConsumerGroupDescribeRequest(group_ids=names)),
            "share": (ApiKey.SHARE_GROUP_DESCRIBE, m.ShareGroupDescribeRequest(group_ids=names)),
            "streams": (ApiKey.STREAMS_GROUP_DESCRIBE, m.StreamsGroupDescribeRequest(group_ids=names)),
        }[kind]
