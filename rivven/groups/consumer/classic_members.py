"""Serves members that use the classic protocol in a group of type `consumer` (KIP-848), during a migration.

In such a group the broker computes each member's target. So these members have no group leader and do not
wait for each other. A member's generation is its epoch. JoinGroup reports its partitions and moves it towards
its target, SyncGroup fetches its assignment, and Heartbeat tells it when to rejoin.

Each function decides one request, and collects its events in the `transition`. Instead of a reply it may
return work from `transition.admit`, which the request's handler does before it submits the request again.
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
from rivven.groups.consumer import embedded_protocol
from rivven.groups.consumer.group import ConsumerGroup, ConsumerMember, MemberProgress
from rivven.groups.consumer.reconciliation import free_partitions
from rivven.groups.consumer.state_transition import ConsumerTransition, unknown_member
from rivven.groups.offsets import CONSUMER
from rivven.groups.settings import name_fits


def join(transition: ConsumerTransition, request: MemberRequest) -> JoinReply | Subscription | Unassigned:
    command = request.command
    group = transition.group
    # Only the checks of the request itself apply, so it is checked as a first join to no group.
    if error := joining.check(replace(command, member_id=""), None, transition.settings):
        return JoinReply(error, command.member_id)
    shares_an_assignor = any(group.supporters[name] == group.classic_count for name, _ in command.protocols)
    if command.protocol_type != CONSUMER or not shares_an_assignor:
        return JoinReply(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, command.member_id)
    member_id = command.member_id or f"{command.instance_id or command.client_id}-{command.fresh_id}"
    if member_id not in group.members and not name_fits(member_id):
        return JoinReply(ErrorCode.INVALID_REQUEST, "")
    if not command.member_id:
        if command.instance_id is None and command.require_member_id:
            return JoinReply(ErrorCode.MEMBER_ID_REQUIRED, member_id)
    elif member_id in group.members or command.instance_id is not None:
        # A member that rejoins must not be fenced. Any other id is new, from MEMBER_ID_REQUIRED.
        command = replace(command, instance_id=_requesting_member(transition, command).instance_id)
    member, owned = embedded_protocol.read_member(
        command.group_id, joining.member_of(command, member_id), transition.image
    )
    request = replace(request, command=replace(command, member_id=member_id))
    if pending_work := transition.admit(request, member_id, member):
        return pending_work
    # A new member owns nothing, whatever it owned before it was removed.
    epoch = transition.reconcile(member_id, owned if group.assignments[member_id].epoch else {}).epoch
    transition.renew(member_id, member, transition.now.steady_ms + member.rebalance_timeout_ms)
    return JoinReply(ErrorCode.NONE, member_id, epoch, CONSUMER, command.protocols[0][0])


def sync(transition: ConsumerTransition, request: MemberRequest) -> SyncReply | Subscription | Unassigned:
    command = request.command
    member = _requesting_member(transition, command)
    assert member.classic is not None
    protocol = command.protocol or member.classic.protocols[0][0]
    if command.protocol_type not in (None, CONSUMER) or protocol not in dict(member.classic.protocols):
        return SyncReply(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    if pending_work := transition.admit(request, command.member_id, member):
        return pending_work
    transition.renew(command.member_id, member, None)
    shown = transition.shown(transition.group.assignments[command.member_id])
    return SyncReply(
        ErrorCode.NONE,
        CONSUMER,
        protocol,
        embedded_protocol.write_assignment(command.group_id, shown, transition.image),
    )


def heartbeat(
    transition: ConsumerTransition, request: MemberRequest
) -> ErrorCode | Subscription | Unassigned:
    member_id = request.command.member_id
    member = _requesting_member(transition, request.command)
    if pending_work := transition.admit(request, member_id, member):
        return pending_work
    duty = transition.group.duties.get(member_id)
    rejoin = _must_rejoin(transition.group, member_id)
    if rejoin and duty is None:
        duty = transition.now.steady_ms + member.rebalance_timeout_ms
    transition.renew(member_id, member, duty)
    return ErrorCode.REBALANCE_IN_PROGRESS if rejoin else ErrorCode.NONE


def leave(transition: ConsumerTransition, command: LeaveGroup) -> tuple[ErrorCode, ...]:
    """Handle LeaveGroup, which administrators also use to remove members of either protocol."""
    errors = []
    leaving = dict[str, None]()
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


def _requesting_member(
    transition: ConsumerTransition, command: JoinGroup | SyncGroup | Heartbeat
) -> ConsumerMember:
    """Returns the classic member that sent a request. Raises RivvenError if it is unknown or fenced, or names
    an old generation.
    """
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
    """Whether a classic member must send JoinGroup: for a new epoch, to give up partitions, or because a
    partition that it waits for has become free.
    """
    assignment = group.assignments[member_id]
    if assignment.epoch < group.target.epoch or assignment.progress is MemberProgress.UNREVOKED:
        return True
    if assignment.progress is MemberProgress.STABLE:
        return False
    return any(
        free_partitions(
            group, assignment, topic_id, indexes.difference(assignment.assigned.get(topic_id, ()))
        )
        for topic_id, indexes in group.targets.get(member_id, {}).items()
    )
