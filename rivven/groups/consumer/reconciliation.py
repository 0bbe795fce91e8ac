"""Moves a consumer group's member from the partitions that it has to those that it should have (KIP-848).
Pure.

Terms
-----
- A member's `Assignment` is what it holds: the `assigned` partitions, and those that it is `revoking`, which
  it was told to give up.
- An offset commit with an epoch older than the member's is refused for partitions that the member no longer
  holds.
- `reported` is what the member's heartbeat says that it owns, or None if the heartbeat does not say.

A member first revokes. Only when it reports those partitions gone does it enter the new epoch, and take the
partitions of its target that no other member holds. These rules alone keep a partition from having two
owners. They hold for any targets, even overlapping ones.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from uuid import UUID

from rivven.groups.commands import Partitions
from rivven.groups.consumer.assignors import Steps
from rivven.groups.consumer.group import Assignment, ConsumerGroup, MemberProgress, Owned, topic_id_key

Available = Callable[[Any, frozenset[int]], list[int]]
"""Filters a topic's partitions down to those that the member may take now."""


def reconcile(
    group: ConsumerGroup, member_id: str, reported: Partitions | None, available: Available
) -> Steps[Assignment]:
    """Returns the member's next assignment. `reported` has the partitions that it claims to own, if sent."""
    current = group.assignments[member_id]
    epoch = group.target.epoch
    target = group.targets.get(member_id, {})
    # After a `Reshuffle`, a test aid, a member keeps nothing on its way into that command's epoch. A static
    # member that was away has a negative epoch.
    may_keep = {} if max(current.epoch, 0) < group.reshuffled <= epoch else target
    return _next_assignment(current, epoch, may_keep, target, reported, available)


def has_reached_target(current: Assignment, epoch: int) -> bool:
    """Whether the member has reached the target of `epoch`, with nothing left to revoke or to wait for."""
    return current.epoch == epoch and current.progress is MemberProgress.STABLE


def _next_assignment(
    current: Assignment,
    epoch: int,
    may_keep: Partitions,
    target: Partitions,
    reported: Partitions | None,
    available: Available,
) -> Steps[Assignment]:
    """Computes the next assignment. `may_keep` is what the member may keep, and `target` what it should get.

    A member that must revoke partitions stays in its epoch until it reports them gone. Then it enters
    `epoch`, and takes those partitions of its target that are available.
    """
    if has_reached_target(current, epoch) or still_owns(reported, current.revoking):
        return current
    kept: dict[UUID, dict[int, int]] = {}
    revoking: dict[UUID, dict[int, int]] = {}
    for topic_id, partitions in current.assigned.items():
        # Partitions are taken away only on the way to a new epoch, which fences later commits for them.
        wanted = may_keep.get(topic_id, ()) if current.epoch < epoch else partitions
        if staying := {index: since for index, since in partitions.items() if index in wanted}:
            kept[topic_id] = staying
        if len(staying) < len(partitions):
            revoking[topic_id] = {index: since for index, since in partitions.items() if index not in wanted}
        yield
    if still_owns(reported, revoking):
        # The epoch stays, so what the member revoked before is not fenced yet and cannot be given to others.
        for topic_id, partitions in current.revoking.items():
            revoking.setdefault(topic_id, {}).update(partitions)
            yield
        return Assignment(current.epoch, current.previous_epoch, MemberProgress.UNREVOKED, kept, revoking)
    progress = MemberProgress.STABLE
    for topic_id, indexes in target.items():
        missing = indexes.difference(kept.get(topic_id, ()))
        if missing and (taken := available(topic_id, missing)):
            kept.setdefault(topic_id, {}).update(dict.fromkeys(taken, epoch))
            missing = missing.difference(taken)
        if missing:
            progress = MemberProgress.UNRELEASED
        yield
    return Assignment(
        epoch, current.previous_epoch if current.epoch == epoch else current.epoch, progress, kept
    )


def still_owns(reported: Partitions | None, revoking: Owned) -> bool:
    """Whether the member may still own one of the partitions that it must give up. If its heartbeat does not
    list its partitions, it is assumed to.
    """
    if reported is None:
        return bool(revoking)
    return any(
        not indexes.keys().isdisjoint(reported.get(topic_id, ())) for topic_id, indexes in revoking.items()
    )


def free_partitions(
    group: ConsumerGroup, own: Assignment, topic_id: object, indexes: frozenset[int]
) -> list[int]:
    """Returns those of a topic's partitions `indexes` that no other member holds. `own` is the asking
    member's assignment."""
    key = topic_id_key(topic_id)
    held = {*own.revoking.get(topic_id, ()), *own.assigned.get(topic_id, ())}
    # `holders` counts the asking member too, so a partition that it holds itself is free at a count of 1.
    return sorted(index for index in indexes if group.holders.get((key, index), 0) == int(index in held))


def may_continue(current: Assignment, epoch: int, reported: Partitions | None) -> bool:
    """Whether a heartbeat's member epoch is valid. The member's previous epoch is accepted too if only one
    response was lost.
    """
    if epoch == current.epoch:
        return True
    if reported is None or not epoch == current.previous_epoch < current.epoch:
        return False
    return all(
        indexes <= {*current.assigned.get(topic_id, ()), *current.revoking.get(topic_id, ())}
        for topic_id, indexes in reported.items()
    )


def has_held_since_epoch(current: Assignment, topic_id: object, partition: int, epoch: int) -> bool:
    """Whether the member has held the partition from that epoch until now."""
    return any(
        owned.get(topic_id, {}).get(partition, epoch + 1) <= epoch
        for owned in (current.assigned, current.revoking)
    )
