"""JoinGroup in a classic consumer group: who may become or stay a member, and whether that takes a rebalance.

Pure. The state machine calls `check`, and then `join` with a `Transition`, which holds a copy of the group
and collects the replies. Every path either answers the request, or leaves its ticket in `group.joining`,
where `rebalance` answers it.

- A *static* member has an instance id, and keeps its partitions when it restarts in time (KIP-345).
- Any other member is *dynamic*. It first gets a member id, which is pending until it joins with it (KIP-394).
  So a client that retries its first join leaves no phantom members behind.
"""

from __future__ import annotations

from msgspec.structs import replace

from rivven.errors import ErrorCode
from rivven.groups import rebalance
from rivven.groups.commands import JoinGroup, JoinReply
from rivven.groups.group import Group, GroupState, Member
from rivven.groups.settings import MEMBER_BYTES_MAX, GroupSettings, group_id_fits, name_fits
from rivven.groups.state_transition import Transition


def check(command: JoinGroup, group: Group | None, settings: GroupSettings) -> ErrorCode:
    """Validate a JoinGroup without changing the group, which is None if missing. NONE allows the join."""
    if not command.group_id or not group_id_fits(command.group_id):
        return ErrorCode.INVALID_GROUP_ID
    error = _check_sizes(command)
    if error is not ErrorCode.NONE:
        return error
    if not settings.session_min_ms <= command.session_timeout_ms <= settings.session_max_ms:
        return ErrorCode.INVALID_SESSION_TIMEOUT
    if group is None:
        if command.member_id:
            return ErrorCode.UNKNOWN_MEMBER_ID
        supported = bool(command.protocol_type and command.protocols)
        return ErrorCode.NONE if supported else ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    if not _has_room(command, group, settings):
        return ErrorCode.GROUP_MAX_SIZE_REACHED
    if not group.supports(command.protocol_type, command.protocols):
        return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    if command.member_id in group.pending:
        # Only dynamic members are given an id to come back with.
        return ErrorCode.NONE if command.instance_id is None else ErrorCode.UNKNOWN_MEMBER_ID
    if command.member_id:
        return check_member(group, command.member_id, command.instance_id)
    return ErrorCode.NONE


def _check_sizes(command: JoinGroup) -> ErrorCode:
    """Refuses a member whose names or metadata are too large, because its group's record could not be
    stored."""
    names = (command.client_id, command.client_host, command.instance_id, command.protocol_type)
    if not all(map(name_fits, names)) or not all(name_fits(name) for name, _ in command.protocols):
        return ErrorCode.INVALID_REQUEST
    if sum(len(metadata) for _, metadata in command.protocols) > MEMBER_BYTES_MAX:
        return ErrorCode.MESSAGE_TOO_LARGE
    return ErrorCode.NONE


def check_member(group: Group, member_id: str, instance_id: str | None) -> ErrorCode:
    """Check that `member_id` is a member and is not fenced from its instance id. Returns NONE if so."""
    if instance_id is not None:
        owner = group.statics.get(instance_id)
        if owner is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        if owner != member_id:
            return ErrorCode.FENCED_INSTANCE_ID
    return ErrorCode.NONE if member_id in group.members else ErrorCode.UNKNOWN_MEMBER_ID


def join(transition: Transition, command: JoinGroup, ticket: int | None) -> None:
    """Decides a JoinGroup request that `check` has accepted."""
    group = transition.group
    if command.member_id in group.pending:
        _add(transition, command, command.member_id, ticket)
    elif command.member_id:
        _join_again(transition, command, ticket)
    elif command.instance_id is not None:
        _join_static(transition, command, ticket)
    else:
        member_id = f"{command.client_id}-{command.fresh_id}"
        if command.require_member_id:
            group.pending[member_id] = transition.now.steady_ms + command.session_timeout_ms
            transition.answer(ticket, JoinReply(ErrorCode.MEMBER_ID_REQUIRED, member_id))
        else:
            _add(transition, command, member_id, ticket)


def _has_room(command: JoinGroup, group: Group, settings: GroupSettings) -> bool:
    """Whether the group has room for the member. Pending ids count too, or they would be unbounded."""
    known = command.member_id in group.members or command.member_id in group.pending
    if known or command.instance_id in group.statics:
        return True
    return len(group.members) + len(group.pending) < settings.max_size


def _add(transition: Transition, command: JoinGroup, member_id: str, ticket: int | None) -> None:
    transition.add(member_of(command, member_id), command.protocol_type, ticket)
    rebalance.prepare_or_complete(transition)


def _join_static(transition: Transition, command: JoinGroup, ticket: int | None) -> None:
    group = transition.group
    assert command.instance_id is not None
    member_id = f"{command.instance_id}-{command.fresh_id}"
    old_id = group.statics.get(command.instance_id)
    if old_id is None:
        _add(transition, command, member_id, ticket)
        return
    old_leader = group.leader
    transition.rename_static(old_id, member_id)
    group.put(_updated_member(group.members[member_id], command))
    if group.state is GroupState.STABLE and group.select_protocol() == group.protocol:
        # A static member restarted within its session: no rebalance is needed, but its new id is stored.
        transition.renew_session(member_id)
        transition.store()
        transition.answer(
            ticket, _static_rejoin_reply(transition, member_id, old_leader, command.can_skip_assignment)
        )
        return
    group.joining[member_id] = ticket
    rebalance.prepare_or_complete(transition)


def _static_rejoin_reply(
    transition: Transition, member_id: str, old_leader: str | None, can_skip: bool
) -> JoinReply:
    """The JoinGroup reply for a static member that returns without a rebalance. A leader that cannot skip the
    assignment is told the old leader id, so that it does not act as the leader (KIP-814)."""
    reply = transition.generation_for(
        member_id, skip_assignment=can_skip and transition.group.leader == member_id
    )
    if can_skip:
        return reply
    return replace(reply, leader=old_leader or "", members=())


def _join_again(transition: Transition, command: JoinGroup, ticket: int | None) -> None:
    group = transition.group
    member_id = command.member_id
    member = group.members[member_id]
    same = member.protocols == command.protocols
    if same and group.state is GroupState.COMPLETING:
        # The member did not receive the answer to its join, so send it again.
        transition.refuse_waiting(member_id, ErrorCode.REBALANCE_IN_PROGRESS)
        group.unsynced.add(member_id)
        transition.renew_session(member_id)
        transition.answer_join(member_id, ticket)
        return
    # The leader's join does cause a rebalance: that is how it asks for one, as when topics have changed.
    if same and group.state is GroupState.STABLE and member_id != group.leader:
        transition.renew_session(member_id)
        transition.answer_join(member_id, ticket)
        return
    transition.rejoin(_updated_member(member, command), ticket)
    rebalance.prepare_or_complete(transition)


def _updated_member(member: Member, command: JoinGroup) -> Member:
    """Returns the member with the protocols and timeouts of its new JoinGroup request."""
    return replace(
        member,
        protocols=command.protocols,
        session_timeout_ms=command.session_timeout_ms,
        rebalance_timeout_ms=_rebalance_timeout(command),
    )


def member_of(command: JoinGroup, member_id: str) -> Member:
    return Member(
        member_id=member_id,
        instance_id=command.instance_id,
        client_id=command.client_id,
        client_host=command.client_host,
        rebalance_timeout_ms=_rebalance_timeout(command),
        session_timeout_ms=command.session_timeout_ms,
        protocols=command.protocols,
    )


def _rebalance_timeout(command: JoinGroup) -> int:
    """Returns the request's rebalance timeout.

    Version 0 has none, so the session timeout is used, or rebalances would never end (KAFKA-8653).
    """
    return command.rebalance_timeout_ms if command.rebalance_timeout_ms >= 0 else command.session_timeout_ms
