"""One decision about a group whose partitions the broker assigns (KIP-848): its steps, and their events.
Pure.

Members of the consumer, streams and classic protocols all pass through these steps. `admit` stores the
member, `reconcile` moves its assignment towards its target, and `renew` restarts its session. `events` are
stored in the log, and `volatile` events change only memory.

The group is not copied, because it may be large. So no step sees the events of an earlier one, and a request
that changes its member is decided in two commands: the first stores the change, and returns `Unassigned` to
have the request repeated.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Any
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from rivven.cluster.metadata.group_configs import GroupConfigs
from rivven.cluster.metadata.image import MetadataImage
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.commands import MemberRequest, Partitions, Resolved, Subscription, Unassigned
from rivven.groups.consumer.assignors import Steps, run_to_completion
from rivven.groups.consumer.group import Assignment, ConsumerGroup, ConsumerMember, TargetEpoch
from rivven.groups.consumer.reconciliation import Available, free_partitions, has_reached_target, reconcile
from rivven.groups.consumer.target_assignment import is_outdated
from rivven.groups.events import Key
from rivven.groups.settings import GroupSettings
from rivven.machine.state_machine import Moment


class MemberSeen(Struct, frozen=True):
    """A volatile event: the member is removed at `deadline`, unless it sends another request first."""

    group_id: str
    member_id: str
    deadline: int
    duty: int | None
    resolved: Resolved | None
    report: Any = None


class PreparedAssignment(Struct, frozen=True):
    """A precomputed assignment for a member with many topics. It is valid only while the inputs that it was
    computed from (`basis`) are unchanged.
    """

    basis: tuple[object, ...]
    assignment: Assignment
    taken: frozenset[tuple[object, int]]
    """The partitions that the precomputed assignment adds to the member's. They must still be free when it is
    used.
    """
    shown: dict[UUID, list[int]]


class ConsumerTransition:
    """Collects one decision's events and replies. A refusal raises RivvenError and changes nothing."""

    def __init__(
        self, group: ConsumerGroup, settings: GroupSettings, image: MetadataImage, now: Moment
    ) -> None:
        self.group = group
        self.settings = settings
        self.image = image
        self.now = now
        self.events: list[Any] = []
        self.volatile: list[Any] = []
        self.replies: list[tuple[int, Any]] = []
        self.wakes: list[int] = []
        self.prepared: PreparedAssignment | None = None
        self.report: Any = None
        self._resolved: Resolved | None = None
        """The topics of the requesting member's subscription that it may describe. `admit` sets them."""

    def store(self, key: Key, value: Any, member_id: str = "") -> None:
        """Adds the durable event that sets one of the group's keys, unless the value is stored already."""
        if self.group.stored[key].get(member_id) != value:
            self.events.append(self.group.event(self.group.group_id, key, member_id, value))

    def setting(self, name: str) -> int:
        name = f"{self.group.kind}.{name}"
        return self.image.of(GroupConfigs).value(self.group.group_id, name, self.image.broker.static)

    def member(self, member_id: str, instance_id: str | None) -> ConsumerMember:
        """Returns the member. Raises RivvenError if it is unknown, or fenced from its instance id."""
        owner = member_id if instance_id is None else self.group.static_member(instance_id)
        if owner not in self.group.members:
            raise unknown_member()
        if owner != member_id:
            raise RivvenError("another member has this instance id", ErrorCode.FENCED_INSTANCE_ID)
        return self.group.members[member_id]

    def admit(
        self, request: MemberRequest, member_id: str, member: ConsumerMember
    ) -> Subscription | Unassigned | None:
        """Stores a joining or changed member. Returns work that the caller must do before the reply, or None.

        A `Subscription` must be resolved. After `Unassigned`, the target is computed and the request
        repeated.
        """
        group = self.group
        known = self.group.resolved.get(member_id)
        # A static member that has restarted comes with a new member id, and replaces its former one.
        former_id = group.static_member(member.instance_id) or member_id
        former = group.members.get(former_id)
        settings = self.settings
        subscription = group.subscription_of(member)
        size_max = settings.streams_max_size if group.kind == "streams" else settings.consumer_max_size
        if former is None and len(group.members) >= size_max:
            raise RivvenError(
                f"the group is full: it may have at most {size_max} members", ErrorCode.GROUP_MAX_SIZE_REACHED
            )
        resolved = self._resolved = request.resolved or known
        # The subscription must be resolved anew if it has changed, or if the ACLs or topics may have.
        if resolved is None or (resolved.rights, resolved.subscription) != (request.rights, subscription):
            return subscription
        if former_id != member_id:
            self._drop(former_id)
        self.store(Key.MEMBER, member, member_id)
        if member_id not in group.members:
            # A returning static member takes over the partitions of its former member id.
            inherited = group.assignments[former_id] if member.may_take_over_from(former) else Assignment()
            self.store(Key.TARGET, group.targets.get(former_id), member_id)
            self.store(Key.ASSIGNMENT, replace(inherited, epoch=0, previous_epoch=0), member_id)
        if not member.needs_same_target(former):
            self.store(Key.EPOCH, group.epoch + 1)
        changed = self.events or not resolved.same_topics(known)
        if changed or (not request.assigned and is_outdated(group, self.image)):
            self.renew(member_id, member, group.duties.get(member_id))
            return Unassigned(request.command)
        return None

    def reconcile(
        self, member_id: str, reported: Partitions | None, available: Available | None = None
    ) -> Assignment:
        """Moves a member's assignment one step towards its target, and stores and returns it."""
        current = self.group.assignments[member_id]
        if has_reached_target(current, self.group.target.epoch):
            return current
        ready = self.prepared
        # Only taking a partition depends on the other members, who may have acted meanwhile.
        if (
            ready
            and ready.basis == self._reconciliation_inputs(member_id)
            and self.group.holders.keys().isdisjoint(ready.taken)
        ):
            after = ready.assignment
        else:
            after = run_to_completion(
                reconcile(
                    self.group, member_id, reported, available or partial(self._free_partitions, current)
                )
            )
        self.store(Key.ASSIGNMENT, after, member_id)
        return after

    def prepare(self, member_id: str, reported: Partitions | None) -> Steps[PreparedAssignment]:
        """Precomputes a member's next assignment, and the part of it that the member may see, in steps
        outside the state machine. Changes no state.
        """
        current = self.group.assignments[member_id]
        basis = self._reconciliation_inputs(member_id)
        reconciling = reconcile(self.group, member_id, reported, partial(self._free_partitions, current))

        def steps() -> Steps[PreparedAssignment]:
            after = yield from reconciling
            taken = after.held - current.held
            return PreparedAssignment(basis, after, taken, (yield from self._visible_assignment(after)))

        return steps()

    def _reconciliation_inputs(self, member_id: str) -> tuple[object, ...]:
        """The inputs of a member's reconciliation. A prepared result is valid while they stay the same."""
        group = self.group
        return self._resolved, group.target.epoch, group.assignments[member_id], group.targets.get(member_id)

    def _free_partitions(self, own: Assignment, topic_id: UUID, indexes: frozenset[int]) -> list[int]:
        return free_partitions(self.group, own, topic_id, indexes) if self._is_visible(topic_id) else []

    def shown(self, assignment: Assignment) -> dict[UUID, list[int]]:
        """The assigned partitions, without topics that the admitted member may not describe."""
        ready = self.prepared
        # The basis begins with the member's resolved topics, which decide what it may see.
        if ready and ready.assignment is assignment and ready.basis[0] is self._resolved:
            return ready.shown
        return run_to_completion(self._visible_assignment(assignment))

    def _visible_assignment(self, assignment: Assignment) -> Steps[dict[UUID, list[int]]]:
        shown = {}
        for topic_id, indexes in assignment.assigned.items():
            if self._is_visible(topic_id):
                shown[topic_id] = sorted(indexes)
            yield
        return shown

    def _is_visible(self, topic_id: UUID) -> bool:
        assert self._resolved is not None
        topic = self.image.topics_by_id.get(topic_id)
        return topic is not None and topic.name in self._resolved.topics

    def renew(self, member_id: str, member: ConsumerMember, duty: int | None) -> None:
        """Restarts a member's session. It ends early at `duty`, the deadline by which the member must revoke
        partitions, join or sync.
        """
        classic = member.classic
        session_ms = classic.session_timeout_ms if classic else self.setting("session.timeout.ms")
        session_end = self.now.steady_ms + session_ms
        deadline = session_end if duty is None else min(session_end, duty)
        self.volatile.append(
            MemberSeen(self.group.group_id, member_id, deadline, duty, self._resolved, self.report)
        )
        self.wakes.append(deadline)

    def remove(self, member_ids: Collection[str]) -> None:
        if not member_ids:
            return
        for member_id in member_ids:
            self._drop(member_id)
        self.store(Key.EPOCH, self.group.epoch + 1)
        if len(member_ids) == len(self.group.members):
            # The retention of the group's offsets counts from this time.
            self.store(Key.TARGET_EPOCH, TargetEpoch(self.group.epoch + 1, self.now.date_ms))

    def _drop(self, member_id: str) -> None:
        for key in (Key.ASSIGNMENT, Key.TARGET, Key.MEMBER):
            self.store(key, None, member_id)


def unknown_member() -> RivvenError:
    return RivvenError("the group has no such member", ErrorCode.UNKNOWN_MEMBER_ID)
