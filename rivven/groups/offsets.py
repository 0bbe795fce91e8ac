"""The rules for a group's committed offsets: who may commit, what is too big, and what expires. Pure.

The group state machine calls these functions, and turns their answers into events. A *table* has one group's
offsets by topic and partition. A soft-deleted topic has another name until it is restored.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_names import is_soft_deleted
from rivven.errors import ErrorCode
from rivven.groups.commands import CommitOffsets, OffsetTable
from rivven.groups.events import CommittedOffset, FutureStamps, OffsetRemoved, OffsetStaged, OffsetStored
from rivven.groups.group import Group, GroupState
from rivven.groups.joining import check_member
from rivven.groups.settings import GroupSettings, group_id_fits
from rivven.groups.subscription import topics_of
from rivven.machine.state_machine import Moment
from rivven.types import PartitionByName

CONSUMER = "consumer"
"""The protocol type of ordinary consumers, whose member metadata lists their subscribed topics."""


def check_commit(command: CommitOffsets, group: Group | None) -> ErrorCode:
    """Check whether this client may commit offsets for the group now. NONE allows the commit.

    A commit without generation, member id and instance id comes from an administrator or a manually assigned
    consumer. It is accepted only while the group has no members.
    """
    if not group_id_fits(command.group_id):
        return ErrorCode.INVALID_GROUP_ID
    if group is None:
        if command.generation < 0:
            return ErrorCode.NONE
        missing = command.knows_missing_groups
        return ErrorCode.GROUP_ID_NOT_FOUND if missing else ErrorCode.ILLEGAL_GENERATION
    if command.generation < 0 and group.state is GroupState.EMPTY:
        return ErrorCode.NONE
    if command.generation < 0 and not command.member_id and command.instance_id is None:
        # Before version 3, TxnOffsetCommit cannot name a member.
        return ErrorCode.UNKNOWN_MEMBER_ID if command.producer is None else ErrorCode.NONE
    error = check_member(group, command.member_id, command.instance_id)
    if error is not ErrorCode.NONE:
        return error
    if command.generation != group.generation:
        return ErrorCode.ILLEGAL_GENERATION
    if group.state is GroupState.COMPLETING and command.producer is None:
        return ErrorCode.REBALANCE_IN_PROGRESS
    return ErrorCode.NONE


def metadata_fits(metadata: str, settings: GroupSettings) -> bool:
    """Whether the text stored with an offset is within offset.metadata.max.bytes."""
    limit = settings.offset_metadata_bytes_max
    return len(metadata) * 4 <= limit or len(metadata.encode(errors="surrogatepass")) <= limit


def subscribed_topics(group: Group, image: MetadataImage) -> frozenset[str] | None:
    """The stored names of the topics that a consumer group subscribes to; None when that cannot be told."""
    if group.protocol_type != CONSUMER:
        return None
    topics: set[str] = set()
    for member in group.members.values():
        for _, metadata in member.protocols:
            found = topics_of(metadata)
            if found is None:
                return None
            topics |= found
    return frozenset(map(image.translation_for(group.group_id).stored_topic, topics))


def topic_id_events(
    group_id: str,
    table: OffsetTable,
    pending: Mapping[PartitionByName, Sequence[OffsetStaged]],
    image: MetadataImage,
) -> Iterator[OffsetStored | OffsetRemoved]:
    """Yields the events that reconcile one group's offsets with the topics that exist, by topic id.

    Offsets of deleted topics are removed, those of renamed topics move, and those without a topic id get one.
    Any event for a partition also drops its offsets in open transactions. So a partition's newest offset
    decides about a removal, and a partition with an open transaction gets no topic id.
    """
    newest = {(name, index): each for name, offsets in table.items() for index, each in offsets.items()}
    newest.update((key, staged[-1].offset.committed) for key, staged in pending.items())
    moved = []
    for (name, index), committed in newest.items():
        if name in image.former_names or is_soft_deleted(name):
            continue  # `topic_renames` decides which topic owns this offset.
        if (owner := current_topic_name(image, name, committed)) is not None:
            yield OffsetRemoved(group_id, name, index)
            if (name, index) not in pending and (owner, index) not in pending:
                moved.append(OffsetStored(group_id, owner, index, committed))
        elif committed.topic_id is not None:
            if committed.topic_id not in image.topics_by_id:
                yield OffsetRemoved(group_id, name, index)
        elif (topic := image.topics.get(name)) is not None and (name, index) not in pending:
            yield OffsetStored(group_id, name, index, replace(committed, topic_id=topic.topic_id))
    yield from moved  # These come last, because a removal may be for the same partition.


def current_topic_name(image: MetadataImage, name: str, committed: CommittedOffset) -> str | None:
    """Returns the current name of an offset's topic if the offset is stored under another, else None.

    A backup can combine offsets from after `topic restore --as` with metadata from before it.
    """
    owner = None if committed.topic_id is None else image.topics_by_id.get(committed.topic_id)
    return None if owner is None or owner.name == name else owner.name


def retained_topics(group: Group, image: MetadataImage) -> tuple[frozenset[str] | None, int | None]:
    """Returns the topics whose offsets a classic group keeps, and since when it is empty, for
    `expired_offsets`.

    Retention counts from when the group became empty. It counts from the commit for groups that never had
    members, and for topics that a stable consumer group no longer subscribes to. Other groups with members
    keep all offsets (KIP-211).
    """
    if group.protocol_type is None:
        return frozenset(), None
    if group.state is GroupState.EMPTY:
        return frozenset(), group.state_since_ms
    if group.state is GroupState.STABLE:
        return subscribed_topics(group, image), None
    return None, None  # Subscriptions are in flux during a rebalance, so all offsets stay.


def expired_offsets(
    offsets: OffsetTable,
    keep: frozenset[str] | None,
    since: int | None,
    retention_ms: int,
    noted: FutureStamps,
    now: Moment,
) -> tuple[list[PartitionByName], FutureStamps]:
    """Returns the partitions whose offsets have expired, and what to pass as `noted` to the next sweep.

    Offsets of the topics in `keep` never expire (None means all), nor do those of deleted topics that can
    still be restored. `since` is the date at which the group became empty, if it is.

    An offset whose date lies in the future expires one retention time after a sweep has noticed that. Its
    date is not corrected, because this node's clock may be the wrong one.
    """
    found = []
    future = FutureStamps()
    for topic, partitions in offsets.items():
        if keep is None or topic in keep or is_soft_deleted(topic):
            continue
        for partition, committed in partitions.items():
            key = (topic, partition)
            begin = committed.commit_ms
            duration = retention_ms
            # Old clients can give a commit its own retention, which always counts from the commit.
            if committed.expire_ms >= 0:
                duration = committed.expire_ms - begin
            elif since is not None:
                begin = max(begin, since)
            # `noticed_ms` is the monotonic time at which a sweep first saw these dates in the future.
            dates = (committed.commit_ms, since)
            noted_dates, noticed_ms = noted.get(key, (None, None))
            if noted_dates != dates:  # Nothing was noted, or a new commit has made it void.
                noticed_ms = now.steady_ms if begin > now.date_ms else None
            expired_by_date = now.expiry_ms - begin >= duration
            if expired_by_date or (noticed_ms is not None and now.steady_ms - noticed_ms >= duration):
                found.append(key)
            elif noticed_ms is not None:
                future[key] = (dates, noticed_ms)
    return found, future
