"""SyncGroup, Heartbeat, LeaveGroup and the expiry of sessions in a classic consumer group. Pure.

`check_sync` and `heartbeat` only read the group, and return an error code. The other functions take steps in
a `Transition`, which holds a copy of the group and collects events and replies. `rebalance` has the states of
a group.
"""

from __future__ import annotations

from msgspec.structs import replace

from rivven.errors import ErrorCode
from rivven.groups import rebalance
from rivven.groups.commands import Heartbeat, LeaveGroup, SyncGroup
from rivven.groups.group import Group, GroupState
from rivven.groups.joining import check_member
from rivven.groups.settings import GROUP_BYTES_MAX
from rivven.groups.state_transition import Transition


def check_sync(command: SyncGroup, group: Group | None) -> ErrorCode:
    """Validate a SyncGroup against the current generation. After NONE, the caller calls `sync`."""
    error = heartbeat(command, group)
    if group is None or error not in (ErrorCode.NONE, ErrorCode.REBALANCE_IN_PROGRESS):
        return error
    if command.protocol_type is not None and command.protocol_type != group.protocol_type:
        return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    if command.protocol is not None and command.protocol != group.protocol:
        return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    if group.state is GroupState.PREPARING:
        return ErrorCode.REBALANCE_IN_PROGRESS
    if command.member_id == group.leader and _size(group, command) > GROUP_BYTES_MAX:
        return ErrorCode.MESSAGE_TOO_LARGE
    return ErrorCode.NONE


def _size(group: Group, command: SyncGroup) -> int:
    """Bytes of metadata and assignments that the leader's sync would make durable."""
    metadata = sum(len(member.metadata(group.protocol)) for member in group.members.values())
    return metadata + sum(len(assignment) for _, assignment in command.assignments)


def sync(transition: Transition, command: SyncGroup, ticket: int | None) -> None:
    """Hold the member's request until the leader's request arrives, which answers all of them."""
    group = transition.group
    member_id = command.member_id
    group.unsynced.discard(member_id)
    if group.state is GroupState.STABLE:
        transition.answer_sync(member_id, ticket)
    else:
        # A repeated request replaces the earlier one. A waiting member sends no heartbeats, so its session
        # pauses until the answer.
        transition.refuse_waiting(member_id, ErrorCode.REBALANCE_IN_PROGRESS)
        group.syncing[member_id] = ticket
        group.deadlines.pop(member_id, None)
        if member_id == group.leader:
            _assign(transition, dict(command.assignments))
    if not group.unsynced and group.state is GroupState.STABLE:
        group.sync_deadline = None


def _assign(transition: Transition, assignments: dict[str, bytes]) -> None:
    """Store the generation's assignments. The answers are sent after the commit."""
    group = transition.group
    for member_id, member in group.members.items():
        group.members[member_id] = replace(member, assignment=assignments.get(member_id, b""))
    transition.set_state(GroupState.STABLE)
    transition.store()
    syncing = group.syncing
    group.syncing = {}
    for member_id, ticket in syncing.items():
        transition.answer_sync(member_id, ticket)


def heartbeat(command: Heartbeat | SyncGroup, group: Group | None) -> ErrorCode:
    """The error code for a heartbeat. NONE and REBALANCE_IN_PROGRESS renew the session."""
    if not command.group_id:
        return ErrorCode.INVALID_GROUP_ID
    if group is None:
        return ErrorCode.UNKNOWN_MEMBER_ID
    error = check_member(group, command.member_id, command.instance_id)
    if error is not ErrorCode.NONE:
        return error
    if command.generation != group.generation:
        return ErrorCode.ILLEGAL_GENERATION
    return ErrorCode.REBALANCE_IN_PROGRESS if group.state is GroupState.PREPARING else ErrorCode.NONE


def leave(transition: Transition, command: LeaveGroup) -> tuple[ErrorCode, ...]:
    """Removes the members that a LeaveGroup names, then rebalances once. Each unknown member gets an
    error."""
    members_before = len(transition.group.members)
    errors = tuple(
        _leave_one(transition, member_id, instance_id) for member_id, instance_id in command.members
    )
    after_removal(transition, len(transition.group.members) != members_before)
    return errors


def _leave_one(transition: Transition, member_id: str, instance_id: str | None) -> ErrorCode:
    group = transition.group
    # An administrator removes a static member by its instance id alone.
    if instance_id is not None and not member_id:
        owner = group.statics.get(instance_id)
        if owner is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        member_id = owner
    if group.pending.pop(member_id, None) is not None:
        return ErrorCode.NONE
    error = check_member(group, member_id, instance_id)
    if error is ErrorCode.NONE:
        transition.remove(member_id)
    return error


def after_removal(transition: Transition, members_changed: bool) -> None:
    """Rebalance among the remaining members, and stop waiting for removed pending members."""
    if members_changed and transition.group.state in (GroupState.STABLE, GroupState.COMPLETING):
        rebalance.prepare(transition)
    else:
        rebalance.complete_if_all_joined(transition)


def deadlines_passed(transition: Transition) -> bool:
    """Expire the sessions and the join and sync deadlines that are due. Returns False if none was."""
    group = transition.group
    now = transition.now.steady_ms
    late_pending = [member_id for member_id, deadline in group.pending.items() if deadline <= now]
    late_members = [member_id for member_id, deadline in group.deadlines.items() if deadline <= now]
    for member_id in late_pending:
        del group.pending[member_id]
    for member_id in late_members:
        transition.remove(member_id)
    acted = bool(late_pending or late_members)
    if acted:
        after_removal(transition, bool(late_members))
    if group.join_deadline is not None and group.join_deadline <= now:
        rebalance.join_deadline_passed(transition)
        acted = True
    if group.sync_deadline is not None and group.sync_deadline <= now:
        rebalance.sync_deadline_passed(transition)
        acted = True
    return acted
