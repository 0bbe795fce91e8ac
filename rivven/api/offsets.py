"""ListOffsets (2) and OffsetForLeaderEpoch (23), which find the offset of a time or of a leader epoch."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from rivven.api.fetch import READ_COMMITTED, check_leader_epoch
from rivven.api.permissions import Split
from rivven.api.request_context import RequestContext
from rivven.api.topic_log_access import BUCKET_SECONDS, TopicHandles
from rivven.cluster.partition import Partition
from rivven.cluster.partition_waiters import FetchWaiter
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, NotLeaderOrFollower, RivvenError
from rivven.protocol import messages as m
from rivven.rights import cluster_right_shortcuts
from rivven.types import Operation, ResourceType

LATEST = -1
EARLIEST = -2
MAX_TIMESTAMP = -3
EARLIEST_LOCAL = -4
LATEST_TIERED = -5
EARLIEST_PENDING_UPLOAD = -6

_SPECIAL_SINCE = {MAX_TIMESTAMP: 7, EARLIEST_LOCAL: 8, LATEST_TIERED: 9, EARLIEST_PENDING_UPLOAD: 11}
"""The special (negative) timestamps of ListOffsets, each with the API version that introduced it."""

NOT_AVAILABLE_SINCE = 5
"""The first version that knows OFFSET_NOT_AVAILABLE (KIP-207)."""

NEW_LEADER_SECONDS = 1.0
"""How long one request waits for new leaders to learn their high watermarks. They need one fetch of each
follower."""

LOOKUPS_AT_ONCE = 64
"""How many partitions of one request are searched in the bucket concurrently."""

_Lookup = Callable[[], Awaitable[None]]
_Offset = m.ListOffsetsResponse.ListOffsetsPartitionResponse
_OffsetTopic = m.ListOffsetsResponse.ListOffsetsTopicResponse
_EpochEnd = m.OffsetForLeaderEpochResponse.EpochEndOffset
_EpochTopic = m.OffsetForLeaderEpochResponse.OffsetForLeaderTopicResult


def _deny_offsets(
    response: m.ListOffsetsResponse,
    item: m.ListOffsetsRequest.ListOffsetsTopic,
    _version: int,
    code: ErrorCode,
) -> None:
    entries = [_Offset(partition_index=asked.partition_index, error_code=code) for asked in item.partitions]
    response.topics.append(_OffsetTopic(name=item.name, partitions=entries))


def _deny_epochs(
    response: m.OffsetForLeaderEpochResponse,
    item: m.OffsetForLeaderEpochRequest.OffsetForLeaderTopic,
    _version: int,
    code: ErrorCode,
) -> None:
    entries = [_EpochEnd(partition=asked.partition, error_code=code) for asked in item.partitions]
    response.topics.append(_EpochTopic(topic=item.topic, partitions=entries))


LIST_OFFSETS_RULES = (Split(Operation.DESCRIBE, ResourceType.TOPIC, deny=_deny_offsets),)

OFFSET_FOR_LEADER_EPOCH_RULES = (
    Split(
        Operation.DESCRIBE,
        ResourceType.TOPIC,
        deny=_deny_epochs,
        unless=cluster_right_shortcuts.LEADER_EPOCHS,
    ),
)


async def _repeated_partitions(request: m.ListOffsetsRequest) -> set[tuple[str, int]]:
    """The partitions that a request names more than once. Kafka refuses each of their entries."""
    seen: dict[str, set[int]] = {}
    repeated, turn = set(), current_time_slice()
    for topic in request.topics:
        indexes = seen.setdefault(topic.name, set())
        for asked in topic.partitions:
            if asked.partition_index in indexes:
                repeated.add((topic.name, asked.partition_index))
            indexes.add(asked.partition_index)
            if turn.over():
                await turn.next()
    return repeated


class OffsetHandlers:
    """Handles ListOffsets 1-11 and OffsetForLeaderEpoch 2-4."""

    def __init__(self, handles: TopicHandles) -> None:
        self._handles = handles

    async def list_offsets(
        self, context: RequestContext, request: m.ListOffsetsRequest
    ) -> m.ListOffsetsResponse:
        """Handles ListOffsets: returns the offset for a timestamp in each partition.

        A time after the last record gives offset -1, without an error.
        """
        response, turn = m.ListOffsetsResponse(), current_time_slice()
        deadline = asyncio.get_running_loop().time() + NEW_LEADER_SECONDS
        committed_only = request.isolation_level == READ_COMMITTED
        remote: list[tuple[_Lookup, _Offset]] = []
        repeated = await _repeated_partitions(request)
        for topic in request.topics:
            entries = []
            for asked in topic.partitions:
                entry = _Offset(partition_index=asked.partition_index)
                entries.append(entry)
                try:
                    if repeated and (topic.name, asked.partition_index) in repeated:
                        raise RivvenError(
                            "a partition is named twice in the ListOffsets request", ErrorCode.INVALID_REQUEST
                        )
                    await self._handles.replicas.wait_to_open(topic.name, asked.partition_index)
                    partition = self._handles.get(context, topic.name).leader(asked.partition_index)
                    check_leader_epoch(partition, asked.current_leader_epoch)
                    await partition.confirm()
                    if asked.timestamp not in (EARLIEST, EARLIEST_LOCAL):
                        await wait_for_high_watermark(partition, deadline)
                    bound = partition.last_stable_offset if committed_only else partition.high_watermark
                    lookup = partial(self._look_up_offset, context, partition, asked.timestamp, bound, entry)
                    if partition.log_start_offset < partition.local_start_offset:
                        remote.append((lookup, entry))
                    else:
                        await lookup()
                except RivvenError as error:
                    entry.error_code = error.code
                    if (
                        error.code is ErrorCode.LEADER_NOT_AVAILABLE
                        and context.api_version >= NOT_AVAILABLE_SINCE
                    ):
                        entry.error_code = ErrorCode.OFFSET_NOT_AVAILABLE
                if turn.over():
                    await turn.next()
            response.topics.append(_OffsetTopic(name=topic.name, partitions=entries))
        until = asyncio.get_running_loop().time() + BUCKET_SECONDS
        for at in range(0, len(remote), LOOKUPS_AT_ONCE):
            await asyncio.gather(
                *(_look_up_with_deadline(until, *each) for each in remote[at : at + LOOKUPS_AT_ONCE])
            )
            turn.again()
        return response

    async def offset_for_leader_epoch(
        self, context: RequestContext, request: m.OffsetForLeaderEpochRequest
    ) -> m.OffsetForLeaderEpochResponse:
        """The end offset of an epoch, so that a consumer can detect truncation (KIP-320)."""
        response, turn = m.OffsetForLeaderEpochResponse(), current_time_slice()
        for topic in request.topics:
            entries = []
            for asked in topic.partitions:
                entry = _EpochEnd(partition=asked.partition)
                entries.append(entry)
                try:
                    await self._handles.replicas.wait_to_open(topic.topic, asked.partition)
                    partition = self._handles.get(context, topic.topic).leader(asked.partition)
                    check_leader_epoch(partition, asked.current_leader_epoch)
                    await partition.confirm()
                    epoch, end = partition.log.epoch_end_offset(asked.leader_epoch)
                    if epoch == partition.leader_epoch:
                        # A consumer may be ahead of a new leader's high watermark, and has lost nothing.
                        end = min(end, max(partition.high_watermark, partition.epoch_start))
                    entry.leader_epoch, entry.end_offset = epoch, end
                except RivvenError as error:
                    entry.error_code = error.code
                if turn.over():
                    await turn.next()
            response.topics.append(_EpochTopic(topic=topic.topic, partitions=entries))
        return response

    async def _look_up_offset(
        self, context: RequestContext, partition: Partition, timestamp: int, bound: int, entry: _Offset
    ) -> None:
        since = _SPECIAL_SINCE.get(timestamp)
        if (since is not None and context.api_version < since) or timestamp < EARLIEST_PENDING_UPLOAD:
            raise RivvenError(
                "the requested special (negative) timestamp needs a newer version of ListOffsets",
                ErrorCode.UNSUPPORTED_VERSION,
            )
        log = partition.log
        if timestamp == LATEST:
            entry.offset, entry.leader_epoch = bound, partition.leader_epoch
        elif timestamp in (EARLIEST, EARLIEST_LOCAL):
            if context.bridged and self._handles.replicas.is_below_source_start(partition):
                # The next bridge of a chain would mistake the jump for records deleted before it read them.
                raise RivvenError(
                    "the mirror has not begun to copy this partition yet", ErrorCode.LEADER_NOT_AVAILABLE
                )
            entry.offset = partition.log_start_offset
            if timestamp == EARLIEST_LOCAL:
                entry.offset = max(entry.offset, partition.local_start_offset)
            entry.leader_epoch = log.epoch_for_offset(entry.offset)
        elif timestamp in (LATEST_TIERED, EARLIEST_PENDING_UPLOAD):
            if (part := partition.remote) is None or not part.is_tiered:
                return  # Both are -1, as in Kafka. A backup is no tier.
            end = max(part.readable().end, part.start)
            if timestamp == EARLIEST_PENDING_UPLOAD or end > part.start:
                entry.offset = end - (timestamp == LATEST_TIERED)
                entry.leader_epoch = log.epoch_for_offset(entry.offset)
        else:
            topic = self._handles.get(context, partition.topic_name)
            found = await (
                topic.max_timestamp(partition, bound)
                if timestamp == MAX_TIMESTAMP
                else topic.offset_for_timestamp(partition, timestamp, bound)
            )
            if found is not None:
                entry.offset, entry.timestamp, entry.leader_epoch = found


async def _look_up_with_deadline(deadline: float, lookup: _Lookup, entry: _Offset) -> None:
    """Runs a ListOffsets lookup in remote storage until the request's deadline, and puts any error into the
    partition's response entry.
    """
    try:
        async with asyncio.timeout_at(deadline):
            await lookup()
    except TimeoutError:
        entry.error_code = ErrorCode.KAFKA_STORAGE_ERROR
    except RivvenError as error:
        entry.error_code = error.code


async def wait_for_high_watermark(partition: Partition, deadline: float) -> None:
    """Wait until a new leader's high watermark cannot be lower than the one its predecessor told.

    Raises LEADER_NOT_AVAILABLE at the deadline, which is a time of the event loop.
    """
    if partition.high_watermark >= partition.epoch_start:
        return
    waiter = FetchWaiter()
    partition.add_fetch_waiter(waiter)
    try:
        async with asyncio.timeout_at(deadline):
            while partition.leads and partition.high_watermark < partition.epoch_start:
                await waiter.arm()
    except TimeoutError:
        raise RivvenError(
            "the partition's new leader waits for its followers; try again", ErrorCode.LEADER_NOT_AVAILABLE
        ) from None
    finally:
        partition.remove_fetch_waiter(waiter)
        current_time_slice().again()
    if not partition.leads:
        raise NotLeaderOrFollower
