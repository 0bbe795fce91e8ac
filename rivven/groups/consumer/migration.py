"""Converts a group between the classic and the `consumer` type while its members keep their partitions. Pure.

The first member of the new protocol *upgrades* a classic group. A *downgrade* follows once only classic
members are left. The classic generation becomes the new group's epoch and back, so that commits stay valid.

Each conversion adds the old type's tombstones and the new type's records to one `transition`, which is stored
as one atomic batch. So a crash finds the group as one type or the other.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from msgspec.structs import replace

from rivven.cluster.metadata.image import MetadataImage
from rivven.errors import ErrorCode, RivvenError
from rivven.groups import group as classic
from rivven.groups.commands import JoinReply, Partitions, SyncReply
from rivven.groups.consumer import embedded_protocol
from rivven.groups.consumer.assignors import Steps, run_to_completion
from rivven.groups.consumer.group import Assignment, MemberProgress, Owned, TargetEpoch
from rivven.groups.consumer.state_transition import ConsumerTransition
from rivven.groups.consumer.stored_records import encode
from rivven.groups.events import ConsumerStored, GroupMoved, GroupRemoved, GroupRested, Key
from rivven.groups.offsets import CONSUMER
from rivven.groups.settings import GROUP_BYTES_MAX

PLAIN_ASSIGNORS = frozenset({"range", "roundrobin", "sticky", "cooperative-sticky"})
"""Client assignors whose groups can be upgraded even if their assignments carry user data."""


class _Converted(NamedTuple):
    """A classic group's members as records of a `consumer` group. They are valid while the group and the
    topics still match `basis`.
    """

    basis: object
    events: list[ConsumerStored]


def check_upgrade(transition: ConsumerTransition, old: classic.Group) -> None:
    """Raises RivvenError if the classic group `old` may not be converted. An empty group always may."""
    if not old.members:
        return
    if transition.group.kind != CONSUMER:
        raise _upgrade_refusal(
            "a classic group with members cannot become a streams group: stop all its members first"
        )
    if not transition.settings.upgrades:
        raise _upgrade_refusal(
            "group.consumer.migration.policy forbids the change from the classic to the consumer protocol"
        )
    if old.protocol_type != CONSUMER:
        raise _upgrade_refusal("the classic group's members are not consumers")
    size = 0
    for member in old.members.values():
        _assignor, subscription = member.protocols[0]
        size += len(subscription) + len(member.assignment)
    if size > GROUP_BYTES_MAX:
        raise _upgrade_refusal("the classic group's subscriptions and assignments are too large to convert")


def convert(old: classic.Group, image: MetadataImage) -> Steps[_Converted]:
    """Convert a classic group's members to records of a `consumer` group, outside the state machine."""
    converted = _Converted(_conversion_inputs(old, image), [])
    epoch = max(old.generation, 1)
    for member_id, member in old.members.items():
        try:
            new, owned = embedded_protocol.read_member(old.group_id, member, image)
            yield
            assigned, user_data = embedded_protocol.read_assignment(old.group_id, member.assignment, image)
        except RivvenError as error:
            raise _upgrade_refusal(error.message) from None
        if user_data and old.protocol not in PLAIN_ASSIGNORS:
            raise _upgrade_refusal(
                "the classic group's members use an assignor of their own, which stores user data"
            )
        revoking = _assignment_since(unrevoked_partitions(owned, assigned), epoch)
        progress = MemberProgress.UNREVOKED if revoking else MemberProgress.STABLE
        assignment = Assignment(epoch, epoch, progress, _assignment_since(assigned, epoch), revoking)
        _ = assignment.held  # Fill the cache here, outside the state machine.
        for key, value in ((Key.MEMBER, new), (Key.TARGET, assigned), (Key.ASSIGNMENT, assignment)):
            event = ConsumerStored(old.group_id, key, member_id, value)
            converted.events.append(replace(event, record=encode(event)))
            yield
    return converted


def _conversion_inputs(old: classic.Group, image: MetadataImage) -> object:
    return old.generation, old.protocol, old.members, image.topics_version


def upgrade(transition: ConsumerTransition, old: classic.Group, prepared: Any) -> None:
    """Converts a classic group, which may be empty, into the transition's new `consumer` group.

    `prepared` is the result of `convert`. If the group has changed since, that work is repeated here.
    """
    epoch = max(old.generation, 1)
    # A rebalance may have been under way, so every member must reach a new epoch.
    transition.store(Key.EPOCH, epoch + bool(old.members))
    transition.store(Key.TARGET_EPOCH, TargetEpoch(epoch, transition.now.date_ms))
    fits = isinstance(prepared, _Converted) and prepared.basis == _conversion_inputs(old, transition.image)
    converted = prepared if fits else run_to_completion(convert(old, transition.image))
    transition.events += converted.events
    for event in converted.events:
        if event.key is Key.MEMBER:
            transition.renew(event.member_id, event.value, None)
    # The new group is not in the state machine yet, so it may be filled here for the join that follows.
    for event in transition.events:
        transition.group.apply(event)
    if old.protocol_type is not None:
        transition.events.insert(0, GroupRemoved(old.group_id))
    transition.volatile.append(GroupRested(old.group_id))
    # The classic group's waiting requests would never be answered, so their members are told to rejoin.
    rejoin = ErrorCode.REBALANCE_IN_PROGRESS
    transition.replies += [
        (ticket, JoinReply(rejoin, member_id))
        for member_id, ticket in old.joining.items()
        if ticket is not None
    ]
    transition.replies += [
        (ticket, SyncReply(rejoin)) for ticket in old.syncing.values() if ticket is not None
    ]


def unrevoked_partitions(owned: Partitions, assigned: Partitions) -> Partitions:
    """Returns partitions that a cooperative member may still read, although no longer assigned to it."""
    return {topic_id: indexes.difference(assigned.get(topic_id, ())) for topic_id, indexes in owned.items()}


def downgrade(transition: ConsumerTransition) -> bool:
    """Convert the group to classic if all its members use that protocol, and return whether it did.

    All members must first have the same epoch. It becomes the generation, so that no commit is refused.
    """
    group = transition.group
    settings = transition.settings
    if group.members and not (
        settings.downgrades and group.classic_count == len(group.members) <= settings.max_size
    ):
        return False
    if any(epoch != group.target.epoch for epoch, _ in group.stages):
        return False
    new = classic.Group(
        group.group_id,
        generation=group.target.epoch,
        protocol_type=CONSUMER,
        state_since_ms=group.target.since_ms,
    )
    for member_id, member in group.members.items():
        assert member.classic is not None
        assignment = embedded_protocol.write_assignment(
            group.group_id, group.assignments[member_id].assigned, transition.image
        )
        who = member_id, member.instance_id, member.client_id, member.client_host
        new.put(classic.Member(*who, member.rebalance_timeout_ms, *member.classic, assignment))
        new.deadlines[member_id] = transition.now.steady_ms + member.classic.session_timeout_ms
    new.protocol = new.select_protocol() if new.members else None
    # No member knows that it leads. Without a leader the group rebalances first, also after a restart.
    new.leader = None
    stored = new.stored()
    if sum(len(member.subscription) + len(member.assignment) for member in stored.members) > GROUP_BYTES_MAX:
        return False
    transition.events += [*group.tombstones(), stored]
    if new.members:
        new.elect(transition.now.steady_ms)
        transition.volatile.append(GroupMoved(new))
        transition.wakes.append(transition.now.steady_ms)
    return True


def _assignment_since(partitions: Partitions, epoch: int) -> Owned:
    """Returns the partitions in the form of an assignment, each marked as held since `epoch`."""
    return {
        topic_id: dict.fromkeys(sorted(indexes), epoch) for topic_id, indexes in partitions.items() if indexes
    }


def _upgrade_refusal(reason: str) -> RivvenError:
    return RivvenError(
        f"the group stays classic, instead of changing its protocol: {reason}", ErrorCode.GROUP_ID_NOT_FOUND
    )
