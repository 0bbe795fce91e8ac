"""One decision about a classic consumer group in progress: a private copy of the group, with the events and
replies decided so far. Pure.

Each method is a small step that keeps these three consistent. The modules `joining`, `membership` and
`rebalance` decide which steps to take. The real group changes only when the state machine applies the events,
so a transition that is thrown away changes nothing.

`group.joining` and `group.syncing` hold the tickets of waiting JoinGroup and SyncGroup requests. `events` are
stored in the log, and `volatile` events are not.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from rivven.errors import ErrorCode
from rivven.groups.commands import JoinedMember, JoinReply, SyncReply
from rivven.groups.events import DurableEvent, GroupMoved, GroupRested, VolatileEvent
from rivven.groups.group import Group, GroupState, Member
from rivven.groups.settings import GroupSettings
from rivven.machine.state_machine import Moment

FIRST_JOIN_TIMEOUT_MS = 300_000
"""A member that joins for the first time cannot send heartbeats and its client may be gone, so its request is
dropped after five minutes however long the rebalance takes (Kafka's value)."""


class Transition:
    """One decision about a classic group. It changes a copy, and collects `events`, `volatile`, `replies`."""

    __slots__ = ("events", "group", "now", "replies", "settings")

    def __init__(self, group: Group, settings: GroupSettings, now: Moment) -> None:
        self.group = group.copy()
        self.settings = settings
        self.now = now
        self.events: list[DurableEvent] = []
        self.replies: list[tuple[int, Any]] = []

    @property
    def volatile(self) -> tuple[VolatileEvent, ...]:
        """The unstored events that bring the machine's group to this transition's state."""
        group = self.group
        return (GroupRested(group.group_id),) if group.idle else (GroupMoved(group),)

    def answer(self, ticket: int | None, value: Any) -> None:
        """Answer one request; commands without a ticket want no answer."""
        if ticket is not None:
            self.replies.append((ticket, value))

    def set_state(self, state: GroupState) -> None:
        """Changes the group's state, and records the date of the change."""
        self.group.state = state
        self.group.state_since_ms = self.now.date_ms

    def store(self) -> None:
        """Make the group as it stands now durable."""
        self.events.append(self.group.stored())

    # -- sessions --------------------------------------------------------------------------------------------

    def renew_session(self, member_id: str) -> None:
        """Restart the member's session timeout."""
        self.group.deadlines[member_id] = (
            self.now.steady_ms + self.group.members[member_id].session_timeout_ms
        )

    # -- answers to members ----------------------------------------------------------------------------------

    def answer_join(self, member_id: str, ticket: int | None) -> None:
        """Answer a JoinGroup with the current generation. The leader also gets all members' metadata."""
        self.answer(ticket, self.generation_for(member_id))

    def generation_for(self, member_id: str, *, skip_assignment: bool = False) -> JoinReply:
        group = self.group
        members: tuple[JoinedMember, ...] = ()
        if member_id == group.leader:
            members = tuple(
                JoinedMember(member.member_id, member.instance_id, member.metadata(group.protocol))
                for member in group.members.values()
            )
        return JoinReply(
            ErrorCode.NONE,
            member_id,
            generation=group.generation,
            protocol_type=group.protocol_type,
            protocol=group.protocol,
            leader=group.leader or "",
            skip_assignment=skip_assignment,
            members=members,
        )

    def answer_sync(self, member_id: str, ticket: int | None) -> None:
        """Answer with this member's assignment and renew its session."""
        group = self.group
        self.answer(
            ticket,
            SyncReply(
                ErrorCode.NONE, group.protocol_type, group.protocol, group.members[member_id].assignment
            ),
        )
        self.renew_session(member_id)

    def refuse_waiting(self, member_id: str, error: ErrorCode) -> None:
        """Answer the member's held JoinGroup or SyncGroup request with an error."""
        group = self.group
        if member_id in group.joining:
            self.answer(group.joining.pop(member_id), JoinReply(error, member_id))
        if member_id in group.syncing:
            self.answer(group.syncing.pop(member_id), SyncReply(error))

    # -- membership ------------------------------------------------------------------------------------------

    def add(self, member: Member, protocol_type: str, ticket: int | None) -> None:
        """Add a new member that waits for the next generation."""
        group = self.group
        if not group.members:
            group.protocol_type = protocol_type
        group.pending.pop(member.member_id, None)
        group.put(member)
        group.newcomer = True
        group.joining[member.member_id] = ticket
        group.deadlines[member.member_id] = self.now.steady_ms + FIRST_JOIN_TIMEOUT_MS

    def rejoin(self, member: Member, ticket: int | None) -> None:
        """Hold an existing member's JoinGroup, possibly with new metadata, until the next generation.

        A client that repeats its request has given up on the first one, which gets an error so that it does
        not hang.
        """
        group = self.group
        member_id = member.member_id
        waits_already = member_id in group.joining
        self.refuse_waiting(member_id, ErrorCode.REBALANCE_IN_PROGRESS)
        group.put(member)
        group.joining[member_id] = ticket
        # A waiting member cannot send heartbeats, so its session pauses. The deadline of a first join stays.
        if not waits_already:
            group.deadlines.pop(member_id, None)

    def remove(self, member_id: str) -> None:
        """Remove a member and answer its waiting requests with UNKNOWN_MEMBER_ID."""
        self.refuse_waiting(member_id, ErrorCode.UNKNOWN_MEMBER_ID)
        self.group.drop(member_id)

    def rename_static(self, old_id: str, new_id: str) -> None:
        """A static member came back under a new id: the old one is fenced (KIP-345)."""
        group = self.group
        self.refuse_waiting(old_id, ErrorCode.FENCED_INSTANCE_ID)
        unsynced = old_id in group.unsynced
        leads = group.leader == old_id
        member = group.drop(old_id)
        group.put(replace(member, member_id=new_id))
        if unsynced:
            group.unsynced.add(new_id)
        if leads:
            group.leader = new_id
