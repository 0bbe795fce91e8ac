"""Finds what a mirror's own retention has deleted although its source still serves it.

A mirror has its source's retention, but other segments and sizes: Kafka's cleaner merges segments of any age,
and encryption makes small batches larger. The two also check at different moments, so a mirror often starts a
little later. That is a loss only where somebody needs the old records: in a compacted topic, and for a group
that has not read them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Mapping

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.mirrors.bridges import Bridge
from rivven.features.bridges.losses import Cause, Loss
from rivven.features.bridges.mirror_lag import Reports
from rivven.features.bridges.mirror_plan import mirrored_topics
from rivven.features.bridges.node_calls import LocalGroup
from rivven.features.bridges.promotion import abbreviate_list
from rivven.features.bridges.share_group_sync import QueuePlan
from rivven.features.bridges.source import SourceCluster
from rivven.features.bridges.source_metadata import SourceGroups
from rivven.types import PartitionByName

Expired = Mapping[PartitionByName, range]
"""By partition: the offsets from the source's log start to the mirror's."""

Position = tuple[str, PartitionByName, int]
"""A group, a partition, and the first offset that the group still needs there."""


def expired_offsets(reports: Reports, source_starts: Mapping[PartitionByName, int]) -> Expired:
    ranges = {at: range(source_starts[at], reports[at][1].start) for at in reports.keys() & source_starts}
    return {at: offsets for at, offsets in ranges.items() if offsets}


def consumer_positions(groups: SourceGroups, local: Mapping[str, LocalGroup]) -> Iterator[Position]:
    """Yields the offsets at the source, and the copies, with which a promotion without the source goes on."""
    for name, offsets in groups.offsets.items():
        yield from ((name, at, offset) for at, (offset, _) in offsets.items())
        for topic, index, offset, is_copy in local[name].offsets if name in local else ():
            if is_copy:
                yield name, (topic, index), offset


async def queue_positions(
    source: SourceCluster, plan: QueuePlan, expired: Expired
) -> AsyncIterator[Position]:
    """Yields the oldest unfinished jobs of the share groups that may be affected. Raises RivvenError."""
    topics = {topic for topic, _ in expired}
    for follower in plan.followers:
        if topics.intersection(follower.group.topics):
            for topic, partitions in (await follower.progress(source)).items():
                for index, progress in partitions.items():
                    yield follower.group.name, (topic, index), progress.first_unfinished


def list_expired(
    bridge: Bridge, image: MetadataImage, expired: Expired, positions: list[Position]
) -> Iterator[Loss]:
    """Yields the compacted partitions among `expired`, and the groups that need any of those offsets."""
    topics = mirrored_topics(bridge, image)
    for (name, index), offsets in expired.items():
        if name in topics and "compact" in topics[name].configs.get("cleanup.policy", ""):
            yield Loss(Cause.COMPACTED_EXPIRED, f"{name}-{index}", _describe(offsets))
    lacking = defaultdict[str, dict[PartitionByName, range]](dict)
    for group, at, offset in sorted(positions, reverse=True):  # The lowest position comes last, and stays.
        if at in expired and offset < expired[at].stop:
            lacking[group][at] = range(max(offset, expired[at].start), expired[at].stop)
    for group, ranges in lacking.items():
        texts = (f"{_describe(offsets)} of {name}-{index}" for (name, index), offsets in ranges.items())
        yield Loss(Cause.GROUPS_EXPIRED, group, abbreviate_list(texts, 3))


def _describe(offsets: range) -> str:
    return f"offsets {offsets.start} to {offsets.stop - 1}"
