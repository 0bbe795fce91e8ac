"""Makes committed offsets follow a topic whose stored name changes (ADR 0031). Pure.

A soft-deleted topic has a grace period, in which it can be restored. Meanwhile it has a hidden name,
and a new topic may take its former one. `image.former_names` has the names that topics have lost in this way.

Offsets are stored by the topic's name, with its id. An offset is *misplaced* if its *owner*, the topic with
that id, has another name now or is gone. The coordinator moves such offsets in the background
(`move_events`), and shows them under the right name until then (`under_current_names`). So a crash between a
deletion and the move confuses nothing. An offset of an older version has no id, and belongs to the first
topic that lost the name.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from uuid import UUID

from msgspec.structs import replace

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_names import is_soft_deleted
from rivven.cluster.metadata.topic_state import Topic
from rivven.groups.commands import OffsetTable
from rivven.groups.events import CommittedOffset, OffsetRemoved, OffsetStaged, OffsetStored
from rivven.groups.pending_offsets import UNSTABLE

_Move = tuple[str, int, CommittedOffset, Topic | None]
"""(stored topic name, partition, offset, the topic that owns the offset or None if it is gone)."""


def owner_of(image: MetadataImage, name: str, topic_id: UUID | None) -> Topic | None:
    """Returns the topic to which an offset that is stored under `name` belongs, or None if it is gone."""
    if topic_id is not None:
        return image.topics_by_id.get(topic_id)
    earlier = image.deleted_under(name)
    if not earlier:
        return image.find_topic(name)
    _, first_to_lose_name = earlier[0]
    return first_to_lose_name


def _offsets_under_old_names(image: MetadataImage, table: OffsetTable) -> Iterator[_Move]:
    for name, partitions in table.items():
        if name in image.former_names or is_soft_deleted(name):
            owners = {each.topic_id: None for each in partitions.values()}
            found = {topic_id: owner_of(image, name, topic_id) for topic_id in owners}
            for index, committed in partitions.items():
                if (owner := found[committed.topic_id]) is None or owner.name != name:
                    yield name, index, committed, owner


def _pending_under_old_names(image: MetadataImage, pending: Iterable[OffsetStaged]) -> Iterator[_Move]:
    for offset in (staged.offset for staged in pending):
        yield from _offsets_under_old_names(image, {offset.topic: {offset.partition: offset.committed}})


def pending_renames(image: MetadataImage, table: OffsetTable, pending: Iterable[OffsetStaged]) -> set[str]:
    """Returns the old and new topic names of offsets that have yet to move. Commits to them must wait."""
    moving = (*_offsets_under_old_names(image, table), *_pending_under_old_names(image, pending))
    return {each for name, _, _, owner in moving for each in (name, owner.name if owner else name)}


def move_events(
    image: MetadataImage, group_id: str, table: OffsetTable, pending: Iterable[OffsetStaged]
) -> list[OffsetRemoved | OffsetStored] | None:
    """Returns the events that move a group's offsets to the current names of their topics.

    Returns None while an open transaction has an offset under an old name, because a move would drop it.
    """
    if any(_pending_under_old_names(image, pending)):
        return None
    found = list(_offsets_under_old_names(image, table))
    # All removals come first, because one offset may move to the name that another leaves.
    events: list[OffsetRemoved | OffsetStored] = [
        OffsetRemoved(group_id, name, index) for name, index, _, _ in found
    ]
    for _, index, committed, owner in found:
        if owner is not None:
            events.append(
                OffsetStored(group_id, owner.name, index, replace(committed, topic_id=owner.topic_id))
            )
    return events


def without_purged_topics(image: MetadataImage, table: OffsetTable) -> OffsetTable:
    """Returns a group's offsets without those whose owner is gone.

    A topic may be purged before its offsets have moved. Its name then is no former name any more, and only
    the id tells its offsets from those of a new topic.
    """
    shown = {
        name: {
            index: committed
            for index, committed in partitions.items()
            if committed.topic_id is None or committed.topic_id in image.topics_by_id
        }
        for name, partitions in table.items()
    }
    return {name: partitions for name, partitions in shown.items() if partitions}


def under_current_names(
    image: MetadataImage, table: OffsetTable, pending: Iterable[OffsetStaged]
) -> OffsetTable:
    """Returns a group's offsets under the names that their topics have now, without those of deleted topics.

    Partitions with an offset in `pending`, an open transaction, get the value UNSTABLE.
    """
    shown = {name: dict(partitions) for name, partitions in table.items()}
    found = list(_offsets_under_old_names(image, table))
    for name, index, *_ in found:
        del shown[name][index]
    for _, index, committed, owner in found:
        if owner is not None:
            shown.setdefault(owner.name, {})[index] = committed
    for offset in (staged.offset for staged in pending):
        if owner := owner_of(image, offset.topic, offset.committed.topic_id):
            shown.setdefault(owner.name, {})[offset.partition] = UNSTABLE
    return {
        name: partitions for name, partitions in shown.items() if partitions and not is_soft_deleted(name)
    }
