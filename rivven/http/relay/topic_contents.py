"""Measures a topic's contents with a caller's rights, for the preview of a change."""

from __future__ import annotations

from rivven.api.offsets import EARLIEST, EARLIEST_LOCAL, LATEST
from rivven.cluster.metadata.topic_state import Topic
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.in_process_client import InProcessClient, partitions_of
from rivven.types import Operation, PartitionByName, ResourceType
from rivven_shared.effects.retention import Contents, RetentionChange, count_records_before


async def read_held_offsets(
    kafka: InProcessClient, call: AdminRequest, topic: Topic
) -> dict[PartitionByName, range] | None:
    """Returns the offsets that each partition holds, or None unless that is known of all."""
    if not call.access.sees(Operation.DESCRIBE, ResourceType.TOPIC, call.stored_topic(topic.name)):
        return None
    starts = await kafka.offsets(call, partitions_of(topic), EARLIEST)
    ends = await kafka.offsets(call, starts, LATEST)
    return {at: range(starts[at], ends[at]) for at in ends} if len(ends) == topic.partitions else None


async def measure_contents(
    kafka: InProcessClient, call: AdminRequest, topic: Topic, change: RetentionChange
) -> Contents:
    """Measures those of a topic's contents that matter to the change."""
    if not change.loses_records or (held := await read_held_offsets(kafka, call, topic)) is None:
        return Contents()
    expired = only_in_bucket = size = None
    if (oldest_kept_ms := change.oldest_kept_ms(call.now_ms)) is not None:
        expired = count_records_before(held, await kafka.offsets(call, held, oldest_kept_ms))
    if change.drops_bucket:
        only_in_bucket = count_records_before(held, await kafka.offsets(call, held, EARLIEST_LOCAL))
    if change.lowers_size_limit:
        sizes = await kafka.sizes(call, held)
        size = max(sizes.values()) if len(sizes) == len(held) else None
    return Contents(sum(map(len, held.values())), expired, only_in_bucket, size)
