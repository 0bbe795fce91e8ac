"""The consumer groups (KIP-848) and streams groups (KIP-1071) of one group state machine. Pure.

In these groups the broker assigns the partitions, and no rebalance stops all members at once. Their committed
offsets stay with `groups.GroupMachine`.

- `target_assignment` computes the targets, and each heartbeat moves a member towards its own
  (`reconciliation`).
- A *transition* collects the events and replies of one decision. Nothing changes until `apply` gets them.

Storing a plan
--------------
A plan runs outside the state machine, and comes back as a chain of `SetTargets` commands, its parts.

- The group's `revision` is a token that each part replaces. A part names the token that it expects in
  `follows`, and is ignored if the group has another. So the parts of two plans never interleave.
- The last part carries the plan's `basis`: the versions of the membership and metadata that it was computed
  from. The target is *outdated* once they differ from the present ones, or if the group has no basis.

One request, several commands
-----------------------------
A state machine must decide quickly. So instead of a reply it may return work, which the request's handler
does in small steps before it submits the request again:

| returned       | the handler must                                                     |
|----------------|----------------------------------------------------------------------|
| `Subscription` | resolve it to the topics that match and that the member may see      |
| `Unassigned`   | have the target computed, if it is outdated                          |
| `Unprepared`   | run the steps that convert a classic group, or reconcile many topics |

`Unassigned` also serves to repeat a request after the group has become a classic one.
Other commands may be decided in between, so each result is checked again when it comes back.

Members, epochs, targets and assignments are durable, and a member is told its assignment only after that is
committed. Deadlines and resolved subscriptions are not: a new coordinator gives each member a whole session.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.kafka_errors import (
    wrong_group_type,
)
from rivven.errors import ErrorCode, RivvenError
from rivven.groups import joining
from rivven.groups.commands import (
    CommitOffsets,
    ConsumerHeartbeat,
    Heartbeat,
    JoinGroup,
    JoinReply,
    LeaveGroup,
    MemberRequest,
    Reshuffle,
    Subscription,
    SyncGroup,
    Unassigned,
    Unprepared,
)
from rivven.groups.consumer import classic_members, heartbeats, migration
from rivven.groups.consumer.group import ConsumerGroup, TargetEpoch
from rivven.groups.consumer.reconciliation import has_held_since_epoch
from rivven.groups.consumer.state_transition import ConsumerTransition, MemberSeen, unknown_member
from rivven.groups.consumer.target_assignment import (
    Plan,
    PlanTargets,
    SetTargets,
    TargetsPlanned,
    is_outdated,
    is_too_recent,
)
from rivven.groups.events import ConsumerStored, Key, StreamsStored
from rivven.groups.group import Group
from rivven.groups.settings import GroupSettings
from rivven.groups.streams import heartbeats as streams_heartbeats
from rivven.groups.streams.commands import StreamsHeartbeat
from rivven.groups.streams.group import DelayTimed, DescribeStreams, StreamsGroup
from rivven.groups.streams.target_assignment import TaskPlan
from rivven.machine.state_machine import Moment, Outcome
from rivven.machine.timers import Timers

MEMBERS_PER_WAKE = 64
"""The most member deadlines that one `wake` handles, so that mass expiry does not stall the event loop."""

_LOADED = 0
"""The deadline of a member that was read from the log. Its session begins at the first wake."""

_REQUESTS: dict[type, Callable[[ConsumerTransition, MemberRequest], Any]] = {
    ConsumerHeartbeat: heartbeats.heartbeat,
    StreamsHeartbeat: streams_heartbeats.heartbeat,
    JoinGroup: classic_members.join,
    SyncGroup: classic_members.sync,
    Heartbeat: classic_members.heartbeat,
}
"""The function that decides each type of member request."""


class ConsumerGroups:
    """Decides the commands of consumer and streams groups, and applies their events."""

    def __init__(
        self, groups: dict[str, ConsumerGroup], settings: GroupSettings, image: Callable[[], MetadataImage]
    ) -> None:
        self._groups = groups
        self._settings = settings
        self._image = image
        self._timers = Timers[tuple[str, str]]()

    def apply(self, event: object) -> None:
        """Changes the groups by one event. Only `ConsumerStored` is durable; the others live in memory."""
        match event:
            case MemberSeen(group_id, member_id, deadline, duty, resolved, report):
                group = self._groups[group_id]
                if member_id not in group.members:
                    return  # The join that upgraded the group has replaced this static member.
                self._timers.set((group_id, member_id), deadline)
                group.duties.pop(member_id, None)
                if duty is not None:
                    group.duties[member_id] = duty
                if report is not None:
                    group.reports[member_id] = report
                if resolved is not None:
                    group.resolve(member_id, resolved)
            case ConsumerStored():
                self._store(event)
            case Reshuffle(group_id):
                group = self._groups[group_id]
                # Counting a change outdates the target, so that a new plan is made.
                group.reshuffled = group.epoch
                group.changes = group.changes + 1
            case SetTargets(group_id):
                group = self._groups[group_id]
                group.basis = event.basis
                group.revision = event.revision
            case TargetsPlanned(group_id, steady_ms):
                self._groups[group_id].planned_ms = steady_ms
            case DelayTimed(group_id, ends_ms):
                if isinstance(streams := self._groups.get(group_id), StreamsGroup):
                    streams.delay_ends_ms = ends_ms

    def _store(self, event: ConsumerStored) -> None:
        """Applies a durable event. A group exists from its first stored value until its last tombstone."""
        group_id = event.group_id
        group = self._groups.get(event.group_id)
        if group is None or group.event is not type(event):
            if event.value is None:
                return
            # A replay can meet a group of the other type, if compaction has just removed its tombstones.
            if group is not None:
                for member_id in group.members:
                    self._timers.set((group_id, member_id), None)
            kind = StreamsGroup if isinstance(event, StreamsStored) else ConsumerGroup
            group = self._groups[group_id] = kind(group_id)
        group.apply(event)
        if event.key is Key.MEMBER:
            self._timers.set((group_id, event.member_id), None if event.value is None else _LOADED)
        if not any(group.stored.values()):
            del self._groups[group_id]

    def request(
        self, request: MemberRequest, classic: Group | None, ticket: int | None, now: Moment
    ) -> Outcome:
        """Decides a member's join, sync or heartbeat, and changes the group's type if the request needs that.

        `classic` is the classic group with the same id, if there is one. `ticket` identifies the waiting
        request. Instead of an answer, the reply may be work that the handler must do before it asks again.
        """
        command = request.command
        group = self._groups.get(command.group_id)
        kind = StreamsGroup if isinstance(command, StreamsHeartbeat) else ConsumerGroup
        transition = self._transition(group or kind(command.group_id), now)
        if isinstance(command, ConsumerHeartbeat):
            heartbeats.check(command, self._settings)
            if group is None:
                # The first join creates the group, or converts the classic group of this name.
                if command.epoch != heartbeats.JOIN:
                    raise unknown_member()
                if request.resolved is None:
                    return _outcome(
                        [], ticket, Subscription(command.names or frozenset(), command.pattern or "")
                    )
                classic = classic or Group(command.group_id)
                migration.check_upgrade(transition, classic)
                if classic.members and request.prepared is None:
                    return _outcome([], ticket, Unprepared(migration.convert(classic, transition.image)))
                migration.upgrade(transition, classic, request.prepared)
            elif type(group) is not kind:
                raise wrong_group_type(group.group_id, kind.kind)
        elif isinstance(command, JoinGroup) and isinstance(group, StreamsGroup) and group.members:
            raise RivvenError(
                "the group is a streams group, which a consumer cannot join",
                ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
            )
        elif isinstance(command, JoinGroup) and not transition.group.members:
            # A classic client joins an empty group, which becomes a classic one again.
            if error := joining.check(command, None, self._settings):
                return _outcome([], ticket, JoinReply(error, command.member_id))
            migration.downgrade(transition)
            return _outcome([transition], ticket, Unassigned(command))
        elif isinstance(command, Heartbeat) and transition.group.members and migration.downgrade(transition):
            # Only classic members were left, so the request is repeated for the classic group.
            return _outcome([transition], ticket, Unassigned(command))
        return _outcome([transition], ticket, _REQUESTS[type(command)](transition, request))

    def decide(
        self,
        command: DescribeStreams | LeaveGroup | PlanTargets | Reshuffle | SetTargets,
        ticket: int | None,
        now: Moment,
    ) -> Outcome:
        """Decides a command other than a member's join, sync or heartbeat."""
        group = self._groups.get(command.group_id)
        image = self._image()
        if isinstance(command, DescribeStreams):
            return _outcome([], ticket, group.describe() if isinstance(group, StreamsGroup) else None)
        if isinstance(command, SetTargets):
            # Another plan or a new topology has replaced the revision if this part is stale.
            current = group is not None and group.revision is command.follows
            return _outcome([self._set_targets(command, now)] if current else [], ticket, None)
        if isinstance(command, LeaveGroup):
            transition = self._transition(self._groups[command.group_id], now)
            return _outcome([transition], ticket, classic_members.leave(transition, command))
        if isinstance(command, Reshuffle) and group is not None:
            transition = self._transition(group, now)
            transition.store(Key.EPOCH, group.epoch + 1)
            transition.volatile.append(command)
            return _outcome([transition], ticket, None)
        # What remains is `PlanTargets`. The reply is a plan for the caller to run, or None if none is due.
        if group is None or not is_outdated(group, image) or is_too_recent(group, image, now.steady_ms):
            return _outcome([], ticket, None)
        if isinstance(group, StreamsGroup):
            return _outcome([], ticket, TaskPlan(group, image))
        return _outcome([], ticket, Plan(group, image, group.assignor(self._settings.assignors)))

    def _set_targets(self, command: SetTargets, now: Moment) -> ConsumerTransition:
        """Stores one part of a new target assignment. Only the last part, which carries the plan's `basis`,
        raises the target's epoch.
        """
        group = self._groups[command.group_id]
        transition = self._transition(group, now)
        # A plan that changes neither targets nor epoch stores nothing, and only updates the basis.
        if command.epoch > group.target.epoch:
            # After a crash between a plan's parts, the group epoch shows that the targets are incomplete.
            transition.store(Key.EPOCH, max(group.epoch, command.epoch))
            for member_id, target in command.targets.items():
                if member_id in group.members:
                    transition.store(Key.TARGET, target, member_id)
            if command.basis is not None:
                transition.store(Key.TARGET_EPOCH, TargetEpoch(command.epoch, now.date_ms))
                transition.volatile.append(TargetsPlanned(group.group_id, now.steady_ms))
        transition.volatile.append(command)
        return transition

    def wake(self, now: Moment) -> Outcome:
        """Removes the members that have missed a deadline, and starts the sessions of those just loaded."""
        due, again = self._timers.due(now.steady_ms, MEMBERS_PER_WAKE)
        transitions = {group_id: self._transition(self._groups[group_id], now) for group_id, _ in due}
        late: dict[str, list[str]] = {}
        for group_id, member_id in due:
            if self._timers.get((group_id, member_id)) == _LOADED:
                transitions[group_id].renew(member_id, self._groups[group_id].members[member_id], None)
            else:
                late.setdefault(group_id, []).append(member_id)
        for group_id, member_ids in late.items():
            transitions[group_id].remove(member_ids)
        return _outcome(list(transitions.values()), None, None, again)

    def check_commit(self, command: CommitOffsets) -> ErrorCode:
        """Checks the member id and epoch of an offset commit, and returns NONE if it is allowed. An older
        epoch is valid for partitions that the member has held ever since (KIP-1251).
        """
        group = self._groups[command.group_id]
        epoch = command.generation
        plain = command.producer is None  # The commit is in no transaction.
        anonymous = not command.member_id and command.instance_id is None
        # No member is needed for an empty group, nor for a transaction whose request cannot name one.
        if epoch < 0 and (not group.members or (anonymous and not plain)):
            return ErrorCode.NONE
        member = group.members.get(command.member_id)
        if member is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        # Older versions of OffsetCommit have a generation where the member epoch belongs.
        if plain and not member.classic and not command.knows_missing_groups:
            return ErrorCode.UNSUPPORTED_VERSION
        assignment = group.assignments[command.member_id]
        image = self._image()
        held = (
            has_held_since_epoch(assignment, group.key_of(offset.topic, image), offset.partition, epoch)
            for offset in command.offsets
        )
        if 0 < epoch <= assignment.epoch and (epoch == assignment.epoch or all(held)):
            return ErrorCode.NONE
        # Classic members and transactional producers know only the classic error.
        return ErrorCode.STALE_MEMBER_EPOCH if plain and not member.classic else ErrorCode.ILLEGAL_GENERATION

    def _transition(self, group: ConsumerGroup, now: Moment) -> ConsumerTransition:
        return ConsumerTransition(group, self._settings, self._image(), now)


def _outcome(
    transitions: list[ConsumerTransition], ticket: int | None, reply: Any, again: int | None = None
) -> Outcome:
    """Merges the transitions into one outcome, with `reply` for the request `ticket`. `again` is the time of
    a further wake, if one is needed.
    """
    events = []
    volatile = []
    replies = [] if ticket is None else [(ticket, reply)]
    wakes = [] if again is None else [again]
    for transition in transitions:
        events += transition.events
        volatile += transition.volatile
        replies += transition.replies
        wakes += transition.wakes
    return Outcome(tuple(events), tuple(volatile), tuple(replies), min(wakes, default=None))
