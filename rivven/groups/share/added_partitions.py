"""Makes a share group read a partition that is added to one of its topics from offset 0. Pure.

Otherwise a group that starts at the latest offset would miss the new partition's first records. So an added
partition gets its window as soon as the group learns of it.

To recognise an added partition, the group must know the topic's earlier partition count (its *size*). It
takes that from a member's assignment or, without a member, from the highest partition that has a window.
Suppose that a topic has 3 partitions, only partition 0 has a window, and the last member leaves. The group
would take partitions 1 and 2 for added ones. So it stores a window for partition 3, which does not exist yet.
That window is a boundary, and is right as well if the partition is added later.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from uuid import UUID

from rivven.groups.share.commands import ShareMember
from rivven.groups.share.delivery import Window
from rivven.types import PartitionById

Windows = Mapping[PartitionById, Window | None]

ADDED = Window(0)
"""The delivery state with which a share group begins a newly added partition: at offset 0."""


def known_partition_counts(
    topic_ids: Iterable[UUID], members: Iterable[ShareMember], windows: Windows
) -> dict[UUID, int]:
    """How many partitions the group knows of each of these topics. Topics that are new to it are left out."""
    missing = set(topic_ids)
    sizes = dict[UUID, int]()
    for member in members:
        if not missing:
            break
        for topic_id, count in member.assigned:
            if topic_id in missing:
                missing.remove(topic_id)
                sizes[topic_id] = count
    if not missing:
        return sizes
    for topic_id, index in windows:
        if topic_id in missing:
            sizes[topic_id] = max(sizes.get(topic_id, 0), index + 1)
    return sizes


def init_added_partitions(
    sizes: Mapping[UUID, int], known: Mapping[UUID, int], windows: Windows, room: int
) -> tuple[dict[UUID, int], dict[PartitionById, Window]]:
    """Creates a share group's delivery state, at offset 0, for at most `room` partitions that were added to
    its topics. `sizes` has the topics' partition counts, and `known` those that the group knew.

    Returns how many partitions of each topic are covered then, and the new delivery states.
    """
    reached = dict(sizes)
    added = dict[PartitionById, Window]()
    for topic_id, count in sizes.items():
        for index in range(known.get(topic_id, count), count):
            if (topic_id, index) not in windows:
                if len(added) >= room:
                    reached[topic_id] = index
                    break
                added[topic_id, index] = ADDED
    return reached, added


def partitions_marking_counts(sizes: Iterable[tuple[UUID, int]], windows: Windows) -> list[PartitionById]:
    """Returns the partitions that need an empty delivery state so that the group remembers these topics'
    partition counts. Topics of which it has read nothing are left out.
    """
    unmarked = [
        (topic_id, count)
        for topic_id, count in sizes
        if (topic_id, count - 1) not in windows and (topic_id, count) not in windows
    ]
    begun = {topic_id for topic_id, _ in windows} if unmarked else ()
    return [partition for partition in unmarked if partition[0] in begun]
