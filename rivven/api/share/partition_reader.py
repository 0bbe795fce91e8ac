"""Reads a partition for a share group, and offers the deliverable batches to the group's coordinator."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from rivven.api.context import RequestContext
from rivven.api.topic_handle import TopicHandles
from rivven.cluster.metadata.group_configs import duration_ms
from rivven.cluster.partition import Partition
from rivven.errors import NotLeaderOrFollower
from rivven.groups.share.commands import SharePosition
from rivven.groups.share.delivery import Offer, Run, Span
from rivven.log.aborted import AbortedBatches
from rivven.records.batch import iterate_batches

READ_BYTES_MAX = 1 << 20
BATCHES_MAX = 500
"""The byte and batch limits of one read, which keep its work on the event loop near a millisecond."""


class Found(NamedTuple):
    offer: Offer
    batches: Sequence[bytes] = ()
    partition: Partition | None = None

    def holding(self, runs: Sequence[Run]) -> bytes:
        """Returns the batches that contain records of these acquired offset ranges."""
        ends = [run.end for run in runs]
        return b"".join(
            batch
            for span, batch in zip(self.offer.batches, self.batches, strict=True)
            if (at := bisect_right(ends, span.first)) < len(runs) and runs[at].first < span.end
        )

    def split(self, runs: Sequence[Run], records: int) -> list[Run]:
        """Splits the offset ranges at batch boundaries, into parts of at least `records` records."""
        starts, parts = [span.first for span in self.offer.batches], []
        for run in runs:
            for start in starts[bisect_right(starts, run.first) : bisect_right(starts, run.end - 1)]:
                if 0 < records <= start - run.first:
                    parts.append(run._replace(end=start))
                    run = run._replace(first=start)
            parts.append(run)
        return parts


class Reading(NamedTuple):
    """The settings with which one share group request reads partitions."""

    handles: TopicHandles
    context: RequestContext
    offset_reset: str
    committed_only: bool

    def bound(self, partition: Partition) -> int:
        return partition.last_stable_offset if self.committed_only else partition.high_watermark

    async def adjustment(self, partition: Partition, position: SharePosition) -> Offer | None:
        """Returns an empty offer if the share window must start, or follow a new epoch or log start."""
        (offset, known), epoch, start = position, partition.leader_epoch, partition.log_start_offset
        if known is None:
            first = await self._beginning(partition)
            return Offer(epoch, start, first, first)
        if 0 <= known < epoch:
            end = partition.log.epoch_end_offset(known)[1]
            return Offer(epoch, start, start, start, (), known, end if end >= 0 else None)
        return Offer(epoch, start, start, start, (), known) if offset is not None and offset < start else None

    async def _beginning(self, partition: Partition) -> int:
        if self.offset_reset == "earliest":
            return partition.log_start_offset
        bound, age_ms = self.bound(partition), duration_ms(self.offset_reset)
        if age_ms is None:
            return bound
        topic = self.handles.get(self.context, partition.topic_name)
        found = await topic.offset_for_timestamp(partition, max(0, self.context.now_ms - age_ms), bound)
        return bound if found is None else found[0]

    async def read(
        self,
        partition: Partition,
        position: SharePosition,
        bytes_max: int,
        records_max: int,
        at_least_one: bool,
    ) -> Found | None:
        """Reads deliverable batches, without markers and aborted ones: share consumers do not filter."""
        offset, bound = position.offset, self.bound(partition)
        if offset is None or offset >= bound or position.leader_epoch not in (-1, partition.leader_epoch):
            return None
        offer = Offer(
            partition.leader_epoch, partition.log_start_offset, offset, offset, (), position.leader_epoch
        )
        topic, bytes_max = (
            self.handles.get(self.context, partition.topic_name),
            min(bytes_max, READ_BYTES_MAX),
        )
        buffers, _, listed = await topic.read(
            partition,
            offset,
            bytes_max,
            committed_only=self.committed_only,
            at_least_one=at_least_one,
            context=self.context,
            records_max=records_max,
        )
        aborted = AbortedBatches(listed or ())
        if not partition.leads or partition.leader_epoch != offer.leader_epoch:
            raise NotLeaderOrFollower
        spans, batches, end = [], [], offset
        data = b"".join(buffers)  # A batch may be split between buffers.
        for at, header in islice(iterate_batches(data), BATCHES_MAX):
            first, end = max(offset, header.base_offset), header.last_offset + 1
            dropped = header.is_transactional and aborted.find(header.producer_id, header.base_offset)
            if header.record_count and not header.is_control and not dropped:
                spans.append(Span(first, end))
                batches.append(data[at : at + header.size_bytes])
                if (records_max := records_max - (end - first)) <= 0:
                    break
        offer = replace(offer, end=end, batches=tuple(spans))
        return Found(offer, batches, partition) if end > offset else None
