"""Decides which topics, settings and consumer groups a fail-over loses or leaves behind. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Final
from uuid import UUID

from rivven.cluster.metadata.commands import AlterTopicConfigs, CreatePartitions
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.mirrors.bridges import (
    FOLLOWED_SETTINGS,
    TRUNCATED,
    WHOLE_TOPIC,
    Bridge,
    Mirror,
    StopMirror,
)
from rivven.cluster.metadata.nodes import ENCRYPTED
from rivven.cluster.metadata.replica_history import KEY_SETTING
from rivven.cluster.metadata.topic_settings import TAKES_DEAD_LETTERS, THROTTLED_REPLICAS
from rivven.features.bridges.losses import Cause, Loss
from rivven.features.bridges.mirror_plan import (
    NAME_TAKEN,
    SourceTopic,
    has_reappeared,
    is_approximated,
    mirrored_topics,
    plan_topics,
)
from rivven.features.bridges.node_calls import NO_COORDINATOR, LocalGroup
from rivven.features.bridges.promotion import abbreviate_list
from rivven.features.bridges.source_metadata import SourceGroups
from rivven.types import PartitionByName

NO_MIRROR: Final = "it is not a mirror yet"

_NEVER_LISTED: Final = frozenset({KEY_SETTING, *THROTTLED_REPLICAS, TAKES_DEAD_LETTERS})
"""Settings that name the source's own keys and nodes, and one that the losses of queues cover."""


def list_topic_losses(
    bridge: Bridge,
    found: Mapping[str, SourceTopic],
    image: MetadataImage,
    defaults: Mapping[str, str],
    problems: Mapping[str, str],
) -> Iterator[Loss]:
    """Yields what the mirrors lack of the source's topics `found`: all that a round would still have to do.

    `problems` has the controller's reasons why topics do not follow.
    """
    plan = plan_topics(bridge, found, image, defaults, lambda: UUID(int=0))
    mirrored = mirrored_topics(bridge, image)
    reasons = {name: stop.reason for name, stop in plan.missing.items()}
    for name, command in plan.commands:
        if isinstance(command, StopMirror):
            reasons[name] = command.reason
        elif isinstance(command.command, AlterTopicConfigs):
            changes = abbreviate_list(f"{each.name}={each.value}" for each in command.command.changes)
            yield Loss(Cause.TOPIC_SETTINGS_PENDING, name, changes)
        elif isinstance(command.command, CreatePartitions):
            reasons[name] = "it has more partitions at the source"
        else:
            reasons[name] = NO_MIRROR
    # A name that was taken in the controller's last round may be free by now.
    reasons |= {name: text for name, text in problems.items() if name in found and text != NAME_TAKEN}
    for name, reason in (reasons | plan.problems).items():
        if reason == NAME_TAKEN:
            yield Loss(Cause.EXISTING_TOPICS, name)
        elif name not in mirrored or WHOLE_TOPIC not in image.mirrors[mirrored[name].topic_id].stopped:
            yield Loss(Cause.TOPICS_NOT_FOLLOWING, name, reason)
    for name in mirrored.keys() & found.keys():
        own, theirs = mirrored[name], found[name]
        mirror = image.mirrors[own.topic_id]
        if has_reappeared(mirror, own, theirs):
            yield Loss(Cause.TOPICS_NOT_FOLLOWING, name, "its copying has not begun again yet")
        elif mirror.has_ended(WHOLE_TOPIC):
            yield Loss(Cause.TOPICS_ENDED, name)
        else:
            yield from _list_setting_losses(name, theirs, own.configs, defaults)


def _list_setting_losses(
    name: str, theirs: SourceTopic, own: Mapping[str, str], defaults: Mapping[str, str]
) -> Iterator[Loss]:
    """Yields those of a topic's own settings at the source that its mirror does not get."""
    approximated, left = [], []
    for key in theirs.overridden - _NEVER_LISTED:
        text = theirs.settings[key]
        if key in FOLLOWED_SETTINGS:
            if is_approximated(key, text):
                approximated.append(f"{key}={text}")
        elif key == ENCRYPTED:  # A broker that encrypts sets this itself.
            if text == "true" and own.get(key, defaults.get(key)) != text:
                left.append(f"{key}={text}")
        elif own.get(key) != text:
            left.append(f"{key}={text}")
    if approximated:
        yield Loss(Cause.TOPIC_SETTINGS_APPROXIMATED, name, abbreviate_list(approximated))
    if left:
        yield Loss(Cause.TOPIC_SETTINGS_NOT_COPIED, name, abbreviate_list(left))


def list_group_losses(
    groups: SourceGroups, local: Mapping[str, LocalGroup], mirrors: Mapping[str, Mirror]
) -> Iterator[Loss]:
    """Yields the source's groups that would not go on here where they are there.

    A selected group that is not among them skips no record, although it may read its last ones twice.
    """
    yield from (Loss(Cause.GROUPS_NOT_COPIED, name) for name in groups.left)
    yield from (Loss(Cause.GROUPS_ACTIVE_AT_SOURCE, name) for name in groups.active)
    for name in groups.selected - groups.denied:
        theirs = {partition: offset for partition, (offset, _) in groups.offsets.get(name, {}).items()}
        truncated = {partition for partition in theirs if _was_truncated(mirrors, partition)}
        if partitions := [f"{topic}-{index}" for topic, index in truncated]:
            yield Loss(Cause.GROUPS_TRUNCATED, name, f"in {abbreviate_list(partitions, 3)}")
        if uncopied := groups.elsewhere.get(name):
            yield Loss(Cause.GROUPS_PARTLY_COPIED, name, f"in {abbreviate_list(uncopied, 3)}")
        if name in local:
            yield from _compare_offsets(name, theirs, local[name], truncated)
        elif theirs:
            yield Loss(Cause.GROUPS_REFUSED, name, NO_COORDINATOR)


def _compare_offsets(
    name: str,
    theirs: Mapping[PartitionByName, int],
    local: LocalGroup,
    truncated: Collection[PartitionByName],
) -> Iterator[Loss]:
    # Without an offset, a consumer begins at the end by default.
    pending = theirs.keys() - {(topic, index) for topic, index, _, _ in local.offsets}
    ahead = []
    for topic, index, offset, is_copy in local.offsets:
        there = theirs.get((topic, index))
        if is_copy and there is not None and offset > there:
            pending.add((topic, index))
        elif not is_copy and offset > (there or 0):  # A bridge never moves a local commit back.
            source = "none" if there is None else there
            ahead.append(f"{topic}-{index} has {offset} here and {source} there")
    if local.has_members and theirs:
        yield Loss(Cause.GROUPS_ACTIVE_HERE, name)
    elif pending.difference(truncated):
        yield Loss(Cause.GROUPS_PENDING, name)
    if ahead:
        yield Loss(Cause.GROUPS_AHEAD_HERE, name, abbreviate_list(ahead, 3))


def list_deleted_groups(
    groups: SourceGroups, local: Mapping[str, LocalGroup], followed: Collection[str]
) -> Iterator[Loss]:
    """Yields the groups in `local` whose copied offsets or progress the source has deleted or let expire.

    The caller leaves out hidden groups. Only in the `followed` topics have the source's offsets been read.
    """
    for name, group in local.items():
        theirs = groups.offsets.get(name, {})
        stale = [
            f"{topic}-{index} has {offset}"
            for topic, index, offset, is_copy in group.offsets
            if is_copy and topic in followed and (topic, index) not in theirs
        ]
        if stale:
            yield Loss(Cause.GROUPS_DELETED, name, abbreviate_list(stale, 3))
        elif group.has_copied_progress and name not in groups.listed:
            yield Loss(Cause.GROUPS_DELETED, name, "a share group")


def list_local_group_losses(local: Mapping[str, LocalGroup], at_source: Collection[str]) -> Iterator[Loss]:
    """Yields the groups that may skip records, as far as this cluster can tell without the source.

    `at_source` are the groups that had offsets there when it last answered.
    """
    for name, group in local.items():
        own = [f"{topic}-{index} has {at}" for topic, index, at, is_copy in group.offsets if not is_copy]
        if own:
            yield Loss(Cause.GROUPS_TRIED_HERE, name, abbreviate_list(own, 3))
        if group.has_members:
            yield Loss(Cause.GROUPS_ACTIVE_HERE, name)
        elif not group.offsets and name in at_source:
            yield Loss(Cause.GROUPS_WITHOUT_OFFSETS, name)


def _was_truncated(mirrors: Mapping[str, Mirror], partition: PartitionByName) -> bool:
    topic, index = partition
    if (mirror := mirrors.get(topic)) is None:
        return False
    gaps = mirror.gaps.get(index, ())
    return mirror.stop_of(index).startswith(TRUNCATED) or any(gap.cause == "truncated" for gap in gaps)
