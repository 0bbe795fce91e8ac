"""The state of a group of type `consumer` (KIP-848), in which the broker assigns the partitions. Pure.

It is the newest value of each of the group's record keys in `__consumer_offsets`, with indexes over them.
Compaction may remove any older record, so `apply` must give the same result for keys in any order.
`consumer/groups` decides the changes.

- A subscription is *resolved* to the topics that match it and that the member's *rights* (ACLs) let it see.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from enum import IntEnum
from functools import cache, cached_property
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from rivven.cluster.metadata.image import MetadataImage
from rivven.errors import ErrorCode
from rivven.groups.commands import Partitions, Resolved, Subscription
from rivven.groups.events import ConsumerStored, Key
from rivven.groups.group import GroupState, Protocols

Owned = Mapping[Any, Mapping[int, int]]
"""Topic id -> partition -> the member's epoch when it got the partition (KIP-1251)."""


class Classic(NamedTuple):
    """The session timeout and assignors of a member that uses the classic protocol."""

    session_timeout_ms: int
    protocols: Protocols


class ConsumerMember(Struct, frozen=True):
    instance_id: str | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    subscription: Subscription = Subscription()
    rebalance_timeout_ms: int = -1
    assignor: str | None = None
    classic: Classic | None = None

    def may_take_over_from(self, other: ConsumerMember | None) -> bool:
        """Whether this member may take over the assignment of `other`, a former holder of its instance id."""
        return other is not None

    def needs_same_target(self, other: ConsumerMember | None) -> bool:
        """Whether replacing `other` by this member needs no new target assignment."""
        return (
            other is not None and self.subscription == other.subscription and self.assignor == other.assignor
        )


class MemberProgress(IntEnum):
    """How far a member is from its target, with Kafka's codes."""

    STABLE = 0
    UNREVOKED = 1
    """The member must give up partitions before it gets the next epoch."""
    UNRELEASED = 2
    """The member waits for partitions that others still hold."""


class Assignment(Struct, frozen=True, dict=True):
    """A member's current assignment. No other member gets a partition in `assigned` or `revoking`."""

    epoch: int = 0
    previous_epoch: int = 0
    progress: MemberProgress = MemberProgress.STABLE
    assigned: Owned = {}
    revoking: Owned = {}

    @cached_property
    def held(self) -> frozenset[tuple[object, int]]:
        """All partitions that the member has or is still revoking, as (hashed topic id, partition)."""
        return frozenset(
            (topic_id_key(key), index)
            for owned in (self.assigned, self.revoking)
            for key, indexes in owned.items()
            for index in indexes
        )


def topic_id_key(topic_id: object) -> object:
    """Returns a topic id as a key that hashes quickly. Hashing a UUID takes a call in Python."""
    return getattr(topic_id, "int", topic_id)


class TargetEpoch(NamedTuple):
    """The group epoch for which the targets were computed, and when."""

    epoch: int
    since_ms: int


class Basis(NamedTuple):
    """The inputs from which the group's target assignment was last computed."""

    changes: int
    """The group's count of membership changes when the computation of its target assignment began."""
    metadata_version: object
    sizes_hash: int
    """A hash of the partition counts from which the target assignment was computed, to recognise metadata
    changes that do not matter.
    """
    outline: Any = None
    """For a streams group: the task counts and the hosts that were computed with the target assignment."""


class ConsumerGroup:
    """The state of one consumer group whose partitions the broker assigns: its members, their target and
    current assignments, and indexes over them.
    """

    kind = "consumer"
    event = ConsumerStored

    def __init__(self, group_id: str) -> None:
        self.group_id = group_id
        self.members: dict[str, ConsumerMember] = {}
        self.targets: dict[str, Partitions] = {}
        self.assignments: dict[str, Assignment] = {}
        self.stored: dict[Key, dict[str, Any]] = {
            Key.EPOCH: {},
            Key.MEMBER: self.members,
            Key.TARGET: self.targets,
            Key.TARGET_EPOCH: {},
            Key.ASSIGNMENT: self.assignments,
        }
        """The group's stored values, by kind of record and then by member id, which is empty for the whole
        group.
        """
        self.planned_ms: int | None = None
        """When this coordinator last made a new target assignment, on the monotonic clock."""
        self.instances: dict[str, set[str]] = {}
        """By instance id of a static member: its member ids. There is more than one only while the log is
        replayed."""
        self.holders: Counter[tuple[object, int]] = Counter()
        """By topic and partition: how many members have it assigned, or are still revoking it."""
        self.stages: Counter[tuple[int, MemberProgress]] = Counter()
        """For each pair of member epoch and `MemberProgress`: the number of members in that state."""
        self.supporters: Counter[str] = Counter()
        """By name of a client-side assignor: how many classic members support it."""
        self.classic_count = 0
        # The rest is not durable.
        self.resolved: dict[str, Resolved] = {}
        """By member: the topics that its subscription stands for, given its rights."""
        self.duties: dict[str, int] = {}
        """By member: the deadline for revoking its partitions or, for a classic member, for joining or
        syncing."""
        self.reports: dict[str, Any] = {}
        """By member of a streams group: the task offsets that it last reported for its local state."""
        self.reshuffled = 0
        """The group epoch that the last `Reshuffle` command began. A member must revoke all its partitions
        before it enters that epoch.
        """
        self.changes = 0
        """Counts the membership changes that could change the target assignment."""
        self.basis: Basis | None = None
        """The inputs of the current target assignment, or None until this coordinator has computed one."""
        self.revision = object()
        """A token for the version of the target assignment. Each `SetTargets` command replaces it, so that
        the commands of a competing, stale computation are ignored.
        """

    @property
    def epoch(self) -> int:
        epoch: int = self.stored[Key.EPOCH][""]
        return epoch

    @property
    def target(self) -> TargetEpoch:
        target: TargetEpoch = self.stored[Key.TARGET_EPOCH][""]
        return target

    @property
    def state(self) -> GroupState:
        if not self.members:
            return GroupState.EMPTY
        if self.epoch > self.target.epoch:
            return GroupState.ASSIGNING
        done = self.stages[self.epoch, MemberProgress.STABLE] == len(self.members)
        return GroupState.STABLE if done else GroupState.RECONCILING

    def static_member(self, instance_id: str | None) -> str | None:
        return None if instance_id is None else next(iter(self.instances.get(instance_id, ())), None)

    def assignor(self, offered: tuple[str, ...]) -> str:
        """The assignor that most members ask for. The first of the offered ones wins a tie."""
        return max(offered, key=Counter(member.assignor for member in self.members.values()).__getitem__)

    def metadata_version(self, image: MetadataImage) -> object:
        """Returns a value that changes whenever the metadata may require a new target assignment."""
        return image.topics_version

    def key_of(self, topic: str, image: MetadataImage) -> object:
        """The key that the topic's partitions have in an assignment."""
        return image.topics[topic].topic_id if topic in image.topics else None

    def subscription_of(self, member: ConsumerMember) -> Subscription:
        return member.subscription

    def subscribed_topics(self) -> frozenset[str] | None:
        """Returns all members' subscribed topics, or None while a regex is unresolved since loading."""
        found = {resolved.topics for resolved in self.resolved.values()}
        for member_id, member in self.members.items():
            if member.subscription.pattern and member_id not in self.resolved:
                return None
            found.add(member.subscription.names)
        return frozenset[str]().union(*found)

    def check_fetch(self, member_id: str, epoch: int) -> ErrorCode:
        """Check the member id and epoch of an OffsetFetch. NONE allows it to read the group's offsets."""
        if member_id not in self.members:
            return ErrorCode.UNKNOWN_MEMBER_ID
        if epoch == self.assignments[member_id].epoch:
            return ErrorCode.NONE
        return (
            ErrorCode.ILLEGAL_GENERATION if self.members[member_id].classic else ErrorCode.STALE_MEMBER_EPOCH
        )

    def events(self) -> list[ConsumerStored]:
        return [
            self.event(self.group_id, key, member_id, value)
            for key, values in self.stored.items()
            for member_id, value in values.items()
        ]

    def tombstones(self) -> list[ConsumerStored]:
        return [self.event(self.group_id, e.key, e.member_id, None) for e in reversed(self.events())]

    def apply(self, event: ConsumerStored) -> None:
        values = self.stored[event.key]
        member_id = event.member_id
        new = event.value
        old = values.pop(member_id, None)
        if new is not None:
            values[member_id] = new
        if event.key is Key.ASSIGNMENT:
            self._index_assignment(old, new)
        elif event.key is Key.MEMBER:
            self._index_member(member_id, old, -1)
            self._index_member(member_id, new, 1)
            if new is None or not new.needs_same_target(old):
                self.changes += 1
            if new is None:
                self.resolved.pop(member_id, None)
                self.duties.pop(member_id, None)
                self.reports.pop(member_id, None)

    def resolve(self, member_id: str, resolved: Resolved) -> None:
        """Records the topics of a member's subscription. If they have changed, the target is outdated."""
        known = self.resolved.get(member_id)
        names, pattern = resolved.subscription
        # A plan uses an unresolved member's subscribed names, so resolving to those is no change.
        same = resolved.same_topics(known) if known or pattern else resolved.topics == names
        if not same:
            self.changes += 1
            self._share_regex_matches(resolved)
        self.resolved[member_id] = resolved

    def _share_regex_matches(self, resolved: Resolved) -> None:
        """Adds the topics that one member has newly found for a regex to the other members with a regex, so
        that the first is not assigned all their partitions.

        The others' `rights` are cleared, so that their next request checks ACLs before they get a partition.
        """

        @cache
        def widened(topics: frozenset[str], pattern: str, matched: frozenset[str]) -> frozenset[str] | None:
            new = ((resolved.matches[pattern] - matched) & resolved.topics) - topics
            return topics | new if new else None

        if not resolved.matches:
            return
        for member_id, other in self.resolved.items():
            pattern = other.subscription.pattern
            matched = other.matches.get(pattern, frozenset())
            if resolved.matches.get(pattern, matched) is matched:
                continue  # Nothing new is known about this member's regex.
            if topics := widened(other.topics, pattern, matched):
                self.resolved[member_id] = replace(other, rights=None, topics=topics)

    def _index_member(self, member_id: str, member: ConsumerMember | None, step: int) -> None:
        """Adds a member to the indexes, or with a `step` of -1 removes it."""
        if member is None:
            return
        if member.instance_id is not None:
            # The id is absent when it is added and present when it is removed, so both toggle it.
            ids = self.instances.pop(member.instance_id, set()) ^ {member_id}
            if ids:
                self.instances[member.instance_id] = ids
        if member.classic is not None:
            self.classic_count += step
            for name in dict(member.classic.protocols):
                _adjust_count(self.supporters, name, step)

    def _index_assignment(self, old: Assignment | None, new: Assignment | None) -> None:
        for assignment, step in ((new, 1), (old, -1)):
            if assignment is not None:
                _adjust_count(self.stages, (assignment.epoch, assignment.progress), step)
        before = old.held if old else frozenset()
        after = new.held if new else frozenset()
        self.holders.update(after - before)
        for partition in before - after:
            _adjust_count(self.holders, partition, -1)


def _adjust_count(counter: Counter[Any], key: object, step: int) -> None:
    if count := counter.pop(key, 0) + step:
        counter[key] = count
