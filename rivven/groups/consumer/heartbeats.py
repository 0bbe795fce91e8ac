"""ConsumerGroupHeartbeat (KIP-848): the one request with which a member joins, stays and leaves. Pure.

A heartbeat *reconciles* the member's current assignment with its target by one step: it first revokes
partitions, and then takes free ones. The member's epoch says which target it has reached, and fences a member
that has fallen behind.

`heartbeat` decides one request, and collects its events in the `transition`. Long work must not run in the
state machine, so instead of a reply it may return that work: a `Subscription` to resolve, `Unassigned` to
have the target computed, or `Unprepared` steps. The request's handler does it, and submits the request again.
"""

from __future__ import annotations

from msgspec.structs import replace

from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.groups.commands import (
    ConsumerHeartbeat,
    HeartbeatReply,
    MemberRequest,
    Subscription,
    Unassigned,
    Unprepared,
)
from rivven.groups.consumer.group import Assignment, ConsumerGroup, ConsumerMember, MemberProgress
from rivven.groups.consumer.reconciliation import Available, has_reached_target, may_continue
from rivven.groups.consumer.state_transition import ConsumerTransition, PreparedAssignment, unknown_member
from rivven.groups.events import Key
from rivven.groups.settings import GroupSettings, name_fits
from rivven.protocol.namespaces import strip_namespace_prefix

JOIN, LEAVE, AWAY = 0, -1, -2
"""Special member epochs. A static member that is `AWAY` keeps its partitions until its session ends."""

TOPICS_AT_ONCE = 1_000
"""A member with more topics in its assignment and target is reconciled outside the state machine."""


def check(command: ConsumerHeartbeat, settings: GroupSettings) -> None:
    """Validate a heartbeat's fields, independently of the group's state. Raises RivvenError."""
    for field in ("group_id", "member_id", "instance_id", "rack_id"):
        name = strip_namespace_prefix(command.group_id) if field == "group_id" else getattr(command, field)
        if name is not None and not (name.strip() and name_fits(name)):
            raise InvalidRequest(f"the heartbeat's {field.replace('_', ' ')} is empty or too long")
    # A rebalance timeout of -1 means that it has not changed since the last heartbeat.
    if command.epoch < AWAY or command.rebalance_timeout_ms < -1:
        raise InvalidRequest("the heartbeat's member epoch is below -2, or its rebalance timeout below -1")
    if command.epoch == AWAY and command.instance_id is None:
        raise InvalidRequest("only a static member, which has an instance id, can leave with member epoch -2")
    if command.epoch == JOIN and (not _has_all_fields(command) or command.owned):
        raise InvalidRequest(
            "a heartbeat that joins a group needs a rebalance timeout, a subscription"
            " and an empty list of partitions"
        )
    if command.assignor is not None and command.assignor not in settings.assignors:
        raise RivvenError(
            f"the broker does not offer this assignor; the assignors are {', '.join(settings.assignors)}",
            ErrorCode.UNSUPPORTED_ASSIGNOR,
        )


def heartbeat(
    transition: ConsumerTransition, request: MemberRequest
) -> HeartbeatReply | Subscription | Unassigned | Unprepared:
    """Decides a heartbeat. Returns the reply, or work that the caller must do before it asks again."""
    command = request.command
    member = requesting_member(transition, command)
    if command.epoch < JOIN:
        leave(transition, command, member)
        return HeartbeatReply(command.epoch)
    member = _updated_member(member, command)
    if pending_work := transition.admit(request, command.member_id, member):
        return pending_work
    if isinstance(request.prepared, PreparedAssignment):
        transition.prepared = request.prepared
    elif _has_many_topics(transition.group, request):
        return Unprepared(transition.prepare(command.member_id, command.owned))
    assignment, must_send = reconcile_member(transition, request, member)
    interval_ms = transition.setting("heartbeat.interval.ms")
    return HeartbeatReply(assignment.epoch, interval_ms, transition.shown(assignment) if must_send else None)


def reconcile_member(
    transition: ConsumerTransition,
    request: MemberRequest,
    member: ConsumerMember,
    available: Available | None = None,
) -> tuple[Assignment, bool]:
    """Reconcile an admitted member with its target. Returns its assignment, and whether to send it."""
    command = request.command
    member_id = request.command.member_id
    group = transition.group
    before = group.assignments[member_id]
    after = transition.reconcile(member_id, command.owned, available)
    duty = None
    if after.revoking:
        # The time for revoking runs on until the assignment changes, however often the member calls.
        running = group.duties.get(member_id) if after is before else None
        duty = running or transition.now.steady_ms + member.rebalance_timeout_ms
    transition.renew(member_id, member, duty)
    changed = after is not before and after.assigned != before.assigned
    # It is sent unchanged too if the member may have missed a response, or may now see other topics.
    must_send = changed or _has_all_fields(command) or request.resolved or command.epoch != before.epoch
    return after, bool(must_send)


def _has_many_topics(group: ConsumerGroup, request: MemberRequest) -> bool:
    """Whether the member has so many topics that its assignment must be computed outside the state
    machine."""
    command = request.command
    assignment = group.assignments[command.member_id]
    target = group.targets.get(command.member_id, ())
    if len(assignment.assigned) + len(assignment.revoking) + len(target) <= TOPICS_AT_ONCE:
        return False
    return (
        not has_reached_target(assignment, group.target.epoch)
        or request.resolved is not None
        or command.owned is not None
    )


def _has_all_fields(command: ConsumerHeartbeat) -> bool:
    """Whether the heartbeat has every field, as on a join or after a response may have been lost."""
    subscribes = command.names is not None or command.pattern is not None
    return subscribes and command.rebalance_timeout_ms != -1 and command.owned is not None


def requesting_member(transition: ConsumerTransition, command: ConsumerHeartbeat) -> ConsumerMember:
    """Returns the member that sends the heartbeat, or a blank one for a join.

    Raises RivvenError if the member is unknown or fenced, or if its instance id is still in use.
    """
    group = transition.group
    if command.epoch != JOIN or command.member_id in group.members:
        member = transition.member(command.member_id, command.instance_id)
        if member.classic:
            raise unknown_member()
        assignment = group.assignments[command.member_id]
        if command.epoch > JOIN and not may_continue(assignment, command.epoch, command.owned):
            raise RivvenError(
                "the member epoch is outdated: give up all partitions and join again",
                ErrorCode.FENCED_MEMBER_EPOCH,
            )
        return member if command.epoch != JOIN else ConsumerMember(member.instance_id)
    owner = group.static_member(command.instance_id)
    # A classic member cannot announce a temporary leave, so its instance id may be taken over.
    if owner is not None and group.assignments[owner].epoch != AWAY and not group.members[owner].classic:
        raise RivvenError("another member still uses this instance id", ErrorCode.UNRELEASED_INSTANCE_ID)
    return ConsumerMember(command.instance_id)


def leave(transition: ConsumerTransition, command: ConsumerHeartbeat, member: ConsumerMember) -> None:
    """Removes a member. A static member that is only `AWAY` keeps its partitions for its return."""
    if command.epoch == LEAVE:
        transition.remove([command.member_id])
        return
    assignment = transition.group.assignments[command.member_id]
    transition.store(
        Key.ASSIGNMENT,
        replace(assignment, epoch=AWAY, progress=MemberProgress.STABLE, revoking={}),
        command.member_id,
    )
    transition.renew(command.member_id, member, None)


def _updated_member(member: ConsumerMember, command: ConsumerHeartbeat) -> ConsumerMember:
    """Returns the member with the heartbeat's fields. A field that is not sent keeps its value."""
    (names, pattern) = member.subscription
    timeout_ms = command.rebalance_timeout_ms
    return ConsumerMember(
        member.instance_id,
        command.rack_id or member.rack_id,
        command.client_id,
        command.client_host,
        Subscription(
            names if command.names is None else command.names,
            pattern if command.pattern is None else command.pattern,
        ),
        member.rebalance_timeout_ms if timeout_ms == -1 else timeout_ms,
        command.assignor or member.assignor,
    )
