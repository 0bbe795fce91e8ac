"""DescribeShareGroupOffsets (90), AlterShareGroupOffsets (91) and DeleteShareGroupOffsets (92)."""

from __future__ import annotations

from rivven.api.group_members import charged_principal
from rivven.api.permissions import DESCRIBE_TOPIC
from rivven.api.request_context import RequestContext
from rivven.api.share.coordinator_relay import Relay
from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.settings import GROUP_BYTES_MAX, group_id_fits
from rivven.groups.share.commands import SetWindows
from rivven.groups.share.delivery import Window
from rivven.groups.share.group import Describe, ShareGroup, partition_states_per_batch, terms_of
from rivven.protocol import messages as m
from rivven.types import Operation, PartitionById, ResourceType

_Asked = m.DescribeShareGroupOffsetsRequest.Topic
_Described = m.DescribeShareGroupOffsetsResponse
_Altered = m.AlterShareGroupOffsetsResponse
_Deleted = m.DeleteShareGroupOffsetsResponse


async def describe(
    relay: Relay, context: RequestContext, request: m.DescribeShareGroupOffsetsRequest
) -> m.DescribeShareGroupOffsetsResponse:
    """Returns a share group's start offsets (-1 for an unread partition). Needs Describe on each topic."""
    context.access.used = True  # An empty request needs no authorisation.
    response, seen = _Described(), set[str]()
    async for (asked,) in current_time_slice().slices(request.groups, 1):
        if asked.group_id in seen:
            continue
        seen.add(asked.group_id)
        entry, group = _Described.Group(group_id=asked.group_id), ShareGroup(asked.group_id)
        response.groups.append(entry)
        try:
            group = await relay.submit_locally(asked.group_id, Describe())
        except RivvenError as error:
            if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
                entry.error_code, entry.error_message = error.code, error.message
                continue
        entry.topics = await _describe_topic_offsets(relay, context, asked, group)
    return response


async def _describe_topic_offsets(
    relay: Relay,
    context: RequestContext,
    asked: m.DescribeShareGroupOffsetsRequest.Group,
    group: ShareGroup,
) -> list[_Described.Topic]:
    """Returns a share group's start offsets and lags, for the requested topics or for all of them."""
    image = relay.image()
    partitions = group.partitions(image)
    terms = terms_of(image, asked.group_id, "", relay.steady_ms())
    ends, entries = await relay.log_offsets(partitions), []
    wanted: dict[str, _Asked] = {}
    async for each in iterate_with_pauses(asked.topics or ()):
        wanted.setdefault(each.topic_name, _Asked(topic_name=each.topic_name)).partitions += each.partitions
    if asked.topics is None:
        # Topics that the caller may not describe are left out here. A named one gets an error below.
        stored: dict[str, list[int]] = {}
        async for topic_id, index in iterate_with_pauses(partitions):
            if (topic := context.names.by_id(topic_id)) and index < topic.partitions:
                stored.setdefault(topic.name, []).append(index)
        visible = await current_time_slice().through(
            context.names.visible(Operation.DESCRIBE, ResourceType.TOPIC, sorted(stored))
        )
        wanted = {name: _Asked(topic_name=name, partitions=sorted(stored[name])) for name in visible}
    async for name, each in iterate_with_pauses(wanted.items()):
        entries.append(entry := _Described.Topic(topic_name=name))
        allowed = not context.names.refusal(DESCRIBE_TOPIC, each)
        if allowed and name in image.topics:
            entry.topic_id = image.topics[name].topic_id
        async for (index,) in current_time_slice().slices(each.partitions, 1):
            part = _Described.Partition(partition_index=index, start_offset=-1, leader_epoch=-1)
            entry.partitions.append(part)
            if not allowed:
                part.error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            elif (topic_partition := (entry.topic_id, index)) in partitions and index < image.topics[
                name
            ].partitions:
                left = group.unfinished(topic_partition, terms)
                part.start_offset, part.leader_epoch = left.start, left.window.leader_epoch
                part.lag = left.lag(*ends[topic_partition]) if topic_partition in ends else -1
    return entries


async def alter(relay: Relay, context: RequestContext, request: m.AlterShareGroupOffsetsRequest) -> _Altered:
    """Set a share group's start offsets. A missing group is created, so that its start can be chosen."""
    if not request.group_id or not group_id_fits(request.group_id):
        return _Altered(error_code=ErrorCode.INVALID_GROUP_ID)
    response = _Altered()
    windows: dict[PartitionById, Window | None] = {}
    async for asked in iterate_with_pauses(request.topics):
        topic = relay.image().topics.get(asked.topic_name)
        entry = _Altered.Topic(topic_name=asked.topic_name, topic_id=topic.topic_id if topic else m.NULL_UUID)
        response.responses.append(entry)
        async for each in iterate_with_pauses(asked.partitions):
            entry.partitions.append(part := _Altered.Partition(partition_index=each.partition_index))
            if topic is None or not 0 <= each.partition_index < topic.partitions:
                part.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            elif each.start_offset < 0:
                part.error_code, part.error_message = ErrorCode.INVALID_REQUEST, "the offset is negative"
            else:
                windows[topic.topic_id, each.partition_index] = Window(each.start_offset)
    if (
        len(windows) * len(request.group_id.encode()) > GROUP_BYTES_MAX
    ):  # Every record's key repeats the name.
        return _Altered(error_code=ErrorCode.INVALID_REQUEST, error_message="too many partitions at once")
    try:
        await _set_start_offsets(relay, request.group_id, windows, charged_principal(context))
    except RivvenError as error:
        return _Altered(error_code=error.code, error_message=error.message)
    return response


async def _set_start_offsets(
    relay: Relay, group_id: str, windows: dict[PartitionById, Window | None], principal: str = ""
) -> None:
    items, count = list(windows.items()), partition_states_per_batch(group_id)
    for first in range(0, len(items) or 1, count):
        await relay.submit_locally(group_id, SetWindows(dict(items[first : first + count])), principal)


async def delete(
    relay: Relay, _context: RequestContext, request: m.DeleteShareGroupOffsetsRequest
) -> _Deleted:
    response, chosen = _Deleted(), set()
    try:
        windows = (await relay.submit_locally(request.group_id, Describe())).windows
        begun = {topic_id for topic_id, _ in windows}
        async for asked in iterate_with_pauses(request.topics):
            response.responses.append(entry := _Deleted.Topic(topic_name=asked.topic_name))
            if (topic := relay.image().topics.get(asked.topic_name)) and topic.topic_id in begun:
                entry.topic_id = topic.topic_id
                chosen.add(topic.topic_id)
            else:
                entry.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                entry.error_message = "the group has no offsets of this topic"
        await _set_start_offsets(
            relay,
            request.group_id,
            {topic_partition: None for topic_partition in windows if topic_partition[0] in chosen},
        )
    except RivvenError as error:
        return _Deleted(error_code=error.code, error_message=error.message)
    return response
