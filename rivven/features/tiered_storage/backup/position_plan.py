"""Reads the positions of groups, transforms and sources from the bucket, and plans how a restore moves them.

`position_history` has the rule. Nothing is written here, so a dry run reports the same plan that a restore
appends to the logs. A restore plans after it has fenced the old cluster, when the end offsets are final.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final
from uuid import UUID

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.transforms import Transforms, group_of
from rivven.core.agreed_clock import OFFSET_MS_MAX
from rivven.errors import StorageFailed
from rivven.features.tiered_storage.backup.bucket_check import run_concurrently
from rivven.features.tiered_storage.backup.group_positions import (
    FirstOffset,
    GroupMove,
    GroupPartition,
    GroupPositions,
    RestoredPartition,
)
from rivven.features.tiered_storage.backup.log_restore import batches_of
from rivven.features.tiered_storage.backup.object_format import Contents
from rivven.features.tiered_storage.backup.position_history import PositionHistory
from rivven.features.tiered_storage.backup.restore_preparation import Restoration
from rivven.features.tiered_storage.backup.source_positions import (
    SourceMove,
    correct_source_position,
    source_of,
)
from rivven.groups.topic_renames import owner_of
from rivven.protocol.namespaces import prefix_of, realm_of, strip_namespace_prefix
from rivven.records.batch import build_batch, parse_header, read_records
from rivven.records.record import Record
from rivven.shards.sharding import shard_of
from rivven.types import PartitionById

SKEW_BOUND_MS: Final = 2 * OFFSET_MS_MAX
"""How far the dates of two nodes can differ, since each stays near the majority's time."""


@dataclass
class PositionPlan:
    cutoff_ms: int
    corrections: dict[PartitionById, list[Record]] = field(default_factory=dict)
    groups: list[GroupMove] = field(default_factory=list)
    sources: list[SourceMove] = field(default_factory=list)

    def batches_for(self, topic_id: UUID, index: int, now_ms: int) -> list[bytearray]:
        """Returns the batches to append to a restored partition, after its missing transaction markers."""
        records = self.corrections.get((topic_id, index), ())
        return [build_batch([record._replace(offset=0, timestamp=now_ms)]) for record in records]

    def summary(self) -> dict[str, Any]:
        """Returns the moves for the summary of a restore, with names as their namespaces know them."""
        groups = sorted(self.groups, key=lambda move: (move.group_id, move.topic, move.partition))
        return {
            "positions_ms": self.cutoff_ms or None,
            "moved_groups": [
                {
                    "namespace": realm_of(move.group_id) or None,
                    "group": strip_namespace_prefix(move.group_id),
                    "topic": move.topic.removeprefix(prefix_of(move.group_id)),
                    "partition": move.partition,
                    "from_offset": move.from_offset,
                    "to_offset": move.to_offset,
                    "to_start": move.to_start,
                    "deleted_offsets": move.deleted_offsets,
                }
                for move in groups
            ],
            "moved_sources": [
                {"namespace": realm_of(topic) or None, "source": source_of(topic), "to_start": to_start}
                for topic, to_start in sorted(self.sources)
            ],
        }


def find_cutoff_ms(contents: Contents, machines: int) -> int:
    """Returns the time before which a position is safe, by the clock of any node.

    `Contents.complete_ms` allows for the differences between clocks that the heartbeats report. Those of
    0.6.0 report none. But nodes that were lost together wrote their last heartbeats within one period, so
    the dates of those show the difference. A node that stopped cleanly has uploaded its last records.
    """
    generation = None if contents.snapshot is None else contents.snapshot.generation
    beats = [beat for beat in contents.heartbeats.values() if beat.generation == generation]
    if machines <= 1 or all(beat.skew_ms is not None or beat.stopped for beat in beats):
        return contents.complete_ms
    dates = [beat.taken_ms for beat in beats]
    skew_ms = max(dates) - min(dates) + max(beat.period_ms for beat in beats)
    return max(0, contents.complete_ms - min(skew_ms, SKEW_BOUND_MS))


async def plan_positions(restoration: Restoration, now_ms: int) -> PositionPlan:
    """Downloads the partitions that hold positions, and plans their corrections. Raises RivvenError."""
    image = restoration.image
    machines = {node.machine for node in image.nodes.by_id.values()}
    plan = PositionPlan(find_cutoff_ms(restoration.backup.contents, len(machines)))
    first_offsets = dict(first_offsets_of_transforms(image))

    async def plan_shard(topic: Topic, index: int) -> None:
        firsts = {
            position: offset
            for position, offset in first_offsets.items()
            if shard_of(position.group_id, topic.partitions) == index
        }
        positions = GroupPositions(plan.cutoff_ms, partial(_find_partition, restoration), firsts)
        try:
            await _read_history(restoration, topic, index, positions.history)
            positions.correct(now_ms)
        except ValueError as error:
            raise StorageFailed(f"partition {index} of {topic.name} cannot be read: {error}") from None
        plan.corrections[topic.topic_id, index] = list(positions.corrections.values())
        plan.groups += positions.moves

    async def plan_source(topic: Topic) -> None:
        history = PositionHistory(plan.cutoff_ms)
        await _read_history(restoration, topic, 0, history)
        if (record := correct_source_position(history)) is not None:
            plan.corrections[topic.topic_id, 0] = [record]
            plan.sources.append(SourceMove(topic.name, to_start=record.value is None))

    for topic in restoration.topics:
        if topic.name == GROUP_TOPIC:
            await run_concurrently(range(topic.partitions), partial(plan_shard, topic))
    # A mirror has only its source's records, and no source runs on it.
    own = (topic for topic in restoration.topics if topic.topic_id not in image.mirrors)
    await run_concurrently((topic for topic in own if source_of(topic.name)), plan_source)
    return plan


def first_offsets_of_transforms(image: MetadataImage) -> Iterator[tuple[GroupPartition, FirstOffset]]:
    """Yields the offsets at which transforms with `start` set to latest begin, in all namespaces."""
    namespaces = image.realms.namespaces.values()
    owners = [("", image), *((each.prefix, image.realms.images[each.name]) for each in namespaces)]
    for prefix, owner in owners:
        for transform in owner.of(Transforms).by_name.values():
            deployment = transform.current.deployment
            group_id = prefix + group_of(transform.name)
            # A later deployment goes on from the offsets of the one that ran before, wherever that began.
            is_first = transform.fallback is None
            for index, offset in enumerate(deployment.start_offsets):
                first = FirstOffset(offset, offset if is_first else 0)
                yield GroupPartition(group_id, UUID(deployment.input_id), index), first


def _find_partition(restoration: Restoration, topic: str | UUID, index: int) -> RestoredPartition | None:
    image = restoration.image
    found = owner_of(image, topic, None) if isinstance(topic, str) else image.topics_by_id.get(topic)
    if found is None or (end := restoration.end_of(found.topic_id, index)) is None:
        return None
    start = restoration.start_of(found.topic_id, index) if end else 0
    return RestoredPartition(found.name, found.topic_id, start, end)


async def _read_history(restoration: Restoration, topic: Topic, index: int, history: PositionHistory) -> None:
    if (archive := restoration.archive_of(topic.topic_id, index)) is None:
        return
    next_offset = restoration.start_of(topic.topic_id, index)
    async for piece in archive.pieces(next_offset):
        async with archive.store.uploading:  # The semaphore bounds the pieces in memory.
            data, footer = await archive.download(piece)
            for batch in batches_of(archive, piece, data):
                header = parse_header(batch)
                if header.last_offset < next_offset or not header.record_count:
                    continue
                next_offset = header.last_offset + 1
                aborted = footer.aborted_between(header.base_offset, next_offset)
                if header.is_transactional and any(
                    each.producer_id == header.producer_id for each in aborted
                ):
                    continue
                history.follow(header, read_records(batch, 0, header))
