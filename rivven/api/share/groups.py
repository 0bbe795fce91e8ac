"""ShareGroupHeartbeat (76) and ShareGroupDescribe (77). Both also need Describe on the topics they name."""

from __future__ import annotations

from rivven.api.consumer_groups import describe_each
from rivven.api.group_members import charged_principal
from rivven.api.permissions import DESCRIBE_TOPIC
from rivven.api.request_context import RequestContext
from rivven.api.share.coordinator_relay import Relay
from rivven.core.time_slices import current_time_slice
from rivven.errors import InvalidRequest, RivvenError
from rivven.groups.settings import group_id_fits, name_fits
from rivven.groups.share.commands import JOIN, LEAVE, Beat, ShareMember
from rivven.groups.share.delivery import MEMBER_ID_BYTES_MAX
from rivven.groups.share.group import Describe, ShareGroup, setting
from rivven.protocol import messages as m
from rivven.types import Operation

TOPICS_MAX = 1_000
"""Limit (Share groups): topics of a member. Refusal: `INVALID_REQUEST` (42)."""

TOPIC_CHARACTERS_MAX = 249

_Beat = m.ShareGroupHeartbeatResponse
_Described = m.ShareGroupDescribeResponse


def check_ids(group_id: str | None, member_id: str | None) -> None:
    if not group_id or not group_id_fits(group_id):
        raise InvalidRequest("the group id is empty or too long")
    if not member_id or len(member_id.encode()) > MEMBER_ID_BYTES_MAX:
        raise InvalidRequest(f"a member id must have 1 to {MEMBER_ID_BYTES_MAX} bytes")


async def heartbeat(relay: Relay, context: RequestContext, request: m.ShareGroupHeartbeatRequest) -> _Beat:
    """Handles ShareGroupHeartbeat, with which a member joins, stays in or leaves a share group."""
    names, epoch = request.subscribed_topic_names, request.member_epoch
    response = _Beat(member_id=request.member_id, member_epoch=LEAVE)
    try:
        check_ids(request.group_id, request.member_id)
        if epoch < LEAVE or (epoch == JOIN and not names) or not name_fits(request.rack_id):
            raise InvalidRequest(
                "the member epoch or the rack id is not valid, or a joining member names no topic"
            )
        if names is not None:
            if len(names) > TOPICS_MAX or any(
                len(context.names.topic_name(name)) > TOPIC_CHARACTERS_MAX for name in names
            ):
                raise InvalidRequest(
                    f"a topic's name is too long, or there are more than {TOPICS_MAX} topics"
                )
            names = sorted(set(names))
            await current_time_slice().through(context.names.require(DESCRIBE_TOPIC, request, once=True))
        beat = Beat(
            request.member_id,
            epoch,
            None if names is None else tuple(names),
            request.rack_id,
            context.client_id or "",
            f"/{context.session.host}",
        )
        member: ShareMember | None = await relay.submit_locally(
            request.group_id, beat, charged_principal(context)
        )
        if member is None:
            return response
        if names is None and member.epoch != epoch:
            # The request names no topics, but the new assignment reveals the stored subscription.
            await current_time_slice().through(context.names.require_stored(Operation.DESCRIBE, member.names))
    except RivvenError as error:
        return _Beat(error_code=error.code, error_message=error.message)
    response.member_epoch = member.epoch
    response.heartbeat_interval_ms = setting(relay.image(), request.group_id, "share.heartbeat.interval.ms")
    # A response without an assignment means that the assignment has not changed.
    if names is not None or member.epoch != epoch:
        topics = [
            _Beat.TopicPartitions(topic_id=key, partitions=list(range(count)))
            for key, count in member.assigned
        ]
        response.assignment = _Beat.Assignment(topic_partitions=topics)
    return response


async def describe(relay: Relay, context: RequestContext, request: m.ShareGroupDescribeRequest) -> _Described:
    async def one(group_id: str) -> _Described.Group:
        return await _describe_group(context, await relay.submit_locally(group_id, Describe()))

    return _Described(groups=await describe_each(context, request, one, _Described.Group))


async def _describe_group(context: RequestContext, group: ShareGroup) -> _Described.Group:
    entry = _Described.Group(
        group_id=group.group_id,
        group_state=group.state,
        group_epoch=group.epoch,
        assignment_epoch=group.epoch,
        assignor_name="simple",
    )
    named = set[str]()
    async for ((member_id, member),) in current_time_slice().slices(group.members.items(), 1):
        named.update(member.names)
        assigned = [
            _Described.TopicPartitions(topic_id=key, topic_name=topic.name, partitions=list(range(count)))
            for key, count in member.assigned
            if (topic := context.names.by_id(key))
        ]
        entry.members.append(
            _Described.Member(
                member_id=member_id,
                rack_id=member.rack_id,
                member_epoch=member.epoch,
                client_id=member.client_id,
                client_host=member.client_host,
                subscribed_topic_names=list(member.names),
                assignment=_Described.Assignment(topic_partitions=assigned),
            )
        )
    await current_time_slice().through(context.names.require_stored(Operation.DESCRIBE, named))
    return entry
