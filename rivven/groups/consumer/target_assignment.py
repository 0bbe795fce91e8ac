"""Computes a group's target assignment in small steps, outside the state machine, from a copy of the group.

A plan's basis records the inputs, so that the group can tell when the targets are outdated.

The result is a chain of `SetTargets` commands, the plan's parts. Each expects the *revision*, a token in the
group, that the one before it has set. So the rest of a plan is ignored once another plan has come between. A
plan that is stored only in part does no harm: whatever the targets are, a member gets a partition only after
its previous owner has given it up (`reconciliation`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from functools import cached_property
from itertools import chain
from uuid import UUID

from msgspec import Struct

from rivven.cluster.metadata.group_configs import GroupConfigs
from rivven.cluster.metadata.image import MetadataImage
from rivven.groups.commands import GroupCommand, Partitions
from rivven.groups.consumer.assignors import ASSIGNORS, Steps, TopicPool
from rivven.groups.consumer.group import Basis, ConsumerGroup

TARGETS_AT_ONCE = 300
"""Most members plus topics in one `SetTargets` command. Writing them takes a few milliseconds."""


class PlanTargets(GroupCommand["Plan | None"], frozen=True):
    """Asks for a `Plan`, which computes the group's target assignment. The reply is None if
    no new target assignment is due.
    """


class SetTargets(GroupCommand[None], frozen=True):
    """A command that stores the changed target assignments of some members, as one part of a plan.

    It is ignored unless the group's revision token is still `follows`. It then sets the token to `revision`,
    which the plan's next part expects.
    """

    follows: object
    revision: object
    epoch: int
    targets: dict[str, Partitions]
    basis: Basis | None = None
    """What the target assignment was computed from. It is set only in the last part, which starts the new
    epoch."""


class TargetsPlanned(Struct, frozen=True):
    """A volatile event: the group has got a new target assignment, so its assignment interval begins."""

    group_id: str
    steady_ms: int


def is_outdated(group: ConsumerGroup, image: MetadataImage) -> bool:
    """Whether members, subscriptions or topics have changed since the group's target was computed."""
    basis = group.basis
    if basis is None:
        return True
    return basis.changes != group.changes or basis.metadata_version != group.metadata_version(image)


def is_too_recent(group: ConsumerGroup, image: MetadataImage, steady_ms: int) -> bool:
    """Whether the group's last target assignment is so recent that a new one must wait for a later heartbeat.
    A group without assigned partitions never waits."""
    name = f"{group.kind}.assignment.interval.ms"
    broker = image.broker.values(image.broker_configs)
    interval_ms = image.of(GroupConfigs).value(group.group_id, name, broker)
    return (
        group.basis is not None
        and group.planned_ms is not None
        and steady_ms - group.planned_ms < interval_ms
        and any(group.targets.values())
    )


class Plan:
    """One computation of a consumer group's target assignment. `steps` yields often, and returns commands."""

    def __init__(self, group: ConsumerGroup, image: MetadataImage, assignor: str) -> None:
        self._group_id = group.group_id
        self._revision = group.revision
        self._assignor = assignor
        self._view = image.view()
        self._version = group.metadata_version(image)
        self._members = group.members.copy()
        self._targets = group.targets.copy()
        self._resolved = group.resolved.copy()
        self._epoch = group.epoch
        self._target_epoch = group.target.epoch
        self._changes = group.changes
        self._basis = group.basis

    def steps(self) -> Steps[list[SetTargets]]:
        # A static member keeps its place in this order when it comes back with a new id.
        ids = sorted(self._members, key=lambda member_id: self._members[member_id].instance_id or member_id)
        pools, sizes_hash = yield from self._topics_by_subscribers(ids)
        if unchanged := self._unchanged_command(sizes_hash):
            return unchanged
        before = [self._targets.get(member_id, {}) for member_id in ids]
        after = yield from ASSIGNORS[self._assignor](pools, before)
        basis = Basis(self._changes, self._version, sizes_hash)
        return (yield from self._parts(zip(ids, after, strict=True), basis))

    def _unchanged_command(self, sizes_hash: int) -> list[SetTargets]:
        """Returns the one command that marks the target assignment as current, if only topics that the group
        does not use have changed. Otherwise returns an empty list.
        """
        if self._basis and (self._basis.changes, self._basis.sizes_hash) == (self._changes, sizes_hash):
            return [
                self._set_targets_command(
                    self._epoch, {}, self._basis._replace(metadata_version=self._version)
                )
            ]
        return []

    def _parts(self, targets: Iterable[tuple[str, Partitions]], basis: Basis) -> Steps[list[SetTargets]]:
        """Splits the targets that have changed into commands of about `TARGETS_AT_ONCE` members and
        topics."""
        parts = []
        epoch = self._epoch
        size = 0
        changed: dict[str, Partitions] = {}
        for member_id, new in targets:
            if new != self._targets.get(member_id, {}):
                changed[member_id] = new
                # A change of topics alone has not raised the group epoch, but new targets need a new one.
                epoch = max(epoch, self._target_epoch + 1)
                size += 1 + len(new)
            if size >= TARGETS_AT_ONCE:
                parts.append(self._set_targets_command(epoch, changed))
                changed = {}
                size = 0
            yield
        return [*parts, self._set_targets_command(epoch, changed, basis)]

    def _set_targets_command(
        self, epoch: int, targets: dict[str, Partitions], basis: Basis | None = None
    ) -> SetTargets:
        follows = self._revision
        self._revision = object()
        return SetTargets(self._group_id, follows, self._revision, epoch, targets, basis)

    def _topics_by_subscribers(self, ids: list[str]) -> Steps[tuple[list[TopicPool], int]]:
        """Groups the topics that have the same subscribers. Also returns a hash of all their partition
        counts."""
        # Members with the same set of topics are handled once, since most of a group's members are alike.
        members_by_topic_set = defaultdict(list)
        for position, member_id in enumerate(ids):
            members_by_topic_set[self._topics_of(member_id)].append(position)
            yield
        topic_sets_by_topic = defaultdict(list)
        for names in members_by_topic_set:
            for name in names:
                if name in self._view.topics:
                    topic_sets_by_topic[name].append(names)
                yield
        pooled: defaultdict[tuple[frozenset[str], ...], dict[UUID, int]] = defaultdict(dict)
        sizes_hash = 0
        for name in sorted(topic_sets_by_topic):
            topic = self._view.topics[name]
            pooled[tuple(topic_sets_by_topic[name])][topic.topic_id] = topic.partitions
            sizes_hash = hash((sizes_hash, topic.topic_id, topic.partitions))
            yield
        pools = []
        for shared, sizes in pooled.items():
            pools.append(
                TopicPool(sizes, sorted(chain.from_iterable(members_by_topic_set[names] for names in shared)))
            )
            yield
        return pools, sizes_hash

    def _topics_of(self, member_id: str) -> frozenset[str]:
        if member_id in self._resolved:
            return self._resolved[member_id].topics
        names, pattern = self._members[member_id].subscription
        if not pattern:
            return names
        # The member's ACLs are unknown until its next request, so its regex stands for the topics in its
        # target, and for matching topics that are in no target yet.
        topics = map(self._view.topics_by_id.get, self._targets.get(member_id, ()))
        return names.union(
            (topic.name for topic in topics if topic is not None), self._new_regex_matches.get(pattern, ())
        )

    @cached_property
    def _new_regex_matches(self) -> dict[str, set[str]]:
        """By regular expression: the matching topics that some member may read and that are in no member's
        target assignment yet.
        """
        topics = self._view.topics
        taken = set[UUID]().union(*self._targets.values())
        new = defaultdict[str, set[str]](set)
        for visible, matches in {each.topics: each.matches for each in self._resolved.values()}.items():
            free = {name for name in visible if name in topics and topics[name].topic_id not in taken}
            for pattern, matched in matches.items():
                new[pattern] |= free & matched
        return new
