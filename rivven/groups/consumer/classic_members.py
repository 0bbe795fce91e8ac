"""Members that use the classic protocol in a group of type `consumer`.

They have no group leader and do not wait for each other. A member's generation is its epoch. JoinGroup
reports its partitions, SyncGroup fetches its assignment, and Heartbeat tells it when to rejoin.
"""

from __future__ import annotations

from msgspec.structs import replace

from rivven.errors import ErrorCode, RivvenError
from rivven.groups import joining
from rivven.groups.commands import (
    Heartbeat,
    JoinGroup,
    JoinReply,
    LeaveGroup,
    MemberRequest,
    Subscription,
    SyncGroup,
    SyncReply,
    Unassigned,
)
from rivven.groups.consumer import embedded
from rivven.groups.consumer.group import ConsumerGroup, ConsumerMember, MemberProgress
from rivven.groups.consumer.reconciling import free
from rivven.groups.consumer.transition import ConsumerTransition, unknown_member
from rivven.groups.offsets import CONSUMER
from rivven.groups.settings import name_fits


def join(transition: ConsumerTransition, request: MemberRequest) -> JoinReply | Subscription | Unassigned:
    command, group = request.command, transition.group
    if error := joining.check(replace(command, member_id=""), None, transition.settings):
        return JoinReply(error, command.member_id)
    shared = any(group.supporters[name] == group.classic_count for name, _ in command.protocols)
    if command.protocol_type != CONSUMER or not shared:
        return JoinReply(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, command.member_id)
    member_id = command.member_id or f"{command.instance_id or command.client_id}-{command.fresh_id}"
    if member_id not in group.members and not name_fits(member_id):
        return JoinReply(ErrorCode.INVALID_REQUEST, "")
    if not command.member_id:
        if command.instance_id is None and command.require_member_id:
            return JoinReply(ErrorCode.MEMBER_ID_REQUIRED, member_id)
    elif member_id in group.members or command.instance_id is not None:
        command = replace(command, instance_id=_caller(transition, command).instance_id)
    member, owned = embedded.read_member(
        command.group_id, joining.member_of(command, member_id), transition.image
    )
    request = replace(request, command=replace(command, member_id=member_id))
    if first := transition.admit(request, member_id, member):
        return first
    # A new member owns nothing, whatever it owned before it was removed.
    epoch = transition.reconcile(member_id, owned if group.assignments[member_id].epoch else {}).epoch
    transition.renew(member_id, member, transition.now.steady_ms + member.rebalance_timeout_ms)
    return JoinReply(ErrorCode.NONE, member_id, epoch, CONSUMER, command.protocols[0][0])


def sync(transition: ConsumerTransition, request: MemberRequest) -> SyncReply | Subscription | Unassigned:
    command = request.command
    member = _caller(transition, command)
    assert member.classic is not None
    protocol = command.protocol or member.classic.protocols[0][0]
    if command.protocol_type not in (None, CONSUMER) or protocol not in dict(member.classic.protocols):
        return SyncReply(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    if first := transition.admit(request, command.member_id, member):
        return first
    transition.renew(command.member_id, member, None)
    shown = transition.shown(transition.group.assignments[command.member_id])
    return SyncReply(
        ErrorCode.NONE,
        CONSUMER,
        protocol,
        embedded.write_assignment(command.group_id, shown, transition.image),
    )


def heartbeat(
    transition: ConsumerTransition, request: MemberRequest
) -> ErrorCode | Subscription | Unassigned:
    member_id, member = request.command.member_id, _caller(transition, request.command)
    if first := transition.admit(request, member_id, member):
        return first
    duty, rejoin = transition.group.duties.get(member_id), _must_rejoin(transition.group, member_id)
    if rejoin and duty is None:
        duty = transition.now.steady_ms + member.rebalance_timeout_ms
    transition.renew(member_id, member, duty)
    return ErrorCode.REBALANCE_IN_PROGRESS if rejoin else ErrorCode.NONE


def leave(transition: ConsumerTransition, command: LeaveGroup) -> tuple[ErrorCode, ...]:
    """Handle LeaveGroup, which administrators also use to remove members of either protocol."""
    errors, leaving = [], dict[str, None]()
    for named, instance_id in command.members:
        member_id = named or transition.group.static_member(instance_id) or ""
        try:
            transition.member(member_id, instance_id)
        except RivvenError as error:
            errors.append(error.code)
        else:
            errors.append(ErrorCode.NONE)
            leaving[member_id] = None
    transition.remove(leaving)
    return tuple(errors)


def _caller(transition: ConsumerTransition, command: JoinGroup | SyncGroup | Heartbeat) -> ConsumerMember:
    member = transition.member(command.member_id, command.instance_id)
    if not member.classic:
        raise unknown_member()
    epoch = transition.group.assignments[command.member_id].epoch
    if not isinstance(command, JoinGroup) and command.generation != epoch:
        raise RivvenError(
            "the request names a generation of the group that is over: join the group again",
            ErrorCode.ILLEGAL_GENERATION,
        )
    return member


def _must_rejoin(group: ConsumerGroup, member_id: str) -> bool:
    now = group.assignments[member_id]
    if now.epoch < group.target.epoch or now.progress is MemberProgress.UNREVOKED:
        return True
    if now.progress is MemberProgress.STABLE:
        return False
    return any(
        free(group, now, topic_id, indexes.difference(now.assigned.get(topic_id, ())))
        for topic_id, indexes in group.targets.get(member_id, {}).items()
    )
