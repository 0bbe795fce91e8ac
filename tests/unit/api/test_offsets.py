"""ListOffsets and OffsetForLeaderEpoch never show what is not committed."""

from typing import Any

from rivven.api.offsets import EARLIEST, LATEST, MAX_TIMESTAMP, OffsetHandlers
from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from tests.unit.api.requests import context, handles_of
from tests.unit.cluster.data_plane import NOW_MS, DataPlane, append


async def list_offsets(plane: DataPlane, *timestamps: int, version: int = 9, index: int = 0) -> list[Any]:
    parts = [
        m.ListOffsetsRequest.ListOffsetsPartition(partition_index=index, timestamp=timestamp)
        for timestamp in timestamps
    ]
    request = m.ListOffsetsRequest(topics=[m.ListOffsetsRequest.ListOffsetsTopic(name="t", partitions=parts)])
    answer = await plane.run(
        OffsetHandlers(handles_of(plane.replicas)).list_offsets(context(version), request)
    )
    return list(answer.topics[0].partitions)


async def test_list_offsets_returns_nothing_beyond_the_high_watermark(plane: DataPlane) -> None:
    partition = await plane.partition()
    append(partition, b"a")
    await plane.settle()
    append(partition, b"b")
    handler = OffsetHandlers(handles_of(plane.replicas))
    part = m.ListOffsetsRequest.ListOffsetsPartition(partition_index=0, timestamp=LATEST)
    request = m.ListOffsetsRequest(
        topics=[m.ListOffsetsRequest.ListOffsetsTopic(name="t", partitions=[part])]
    )
    answer = await handler.list_offsets(context(9), request)
    assert answer.topics[0].partitions[0].offset == 1
    epoch = m.OffsetForLeaderEpochRequest.OffsetForLeaderPartition(partition=0, leader_epoch=0)
    topic = m.OffsetForLeaderEpochRequest.OffsetForLeaderTopic(topic="t", partitions=[epoch])
    ends = await handler.offset_for_leader_epoch(context(4), m.OffsetForLeaderEpochRequest(topics=[topic]))
    assert ends.topics[0].partitions[0].end_offset == 1


async def test_list_offsets_refuses_both_mentions_of_a_partition(plane: DataPlane) -> None:
    await plane.partition()
    first, second = await list_offsets(plane, EARLIEST, EARLIEST)
    assert (first.error_code, second.error_code) == (E.INVALID_REQUEST, E.INVALID_REQUEST)


async def test_list_offsets_refuses_a_partition_that_two_topic_entries_name(plane: DataPlane) -> None:
    await plane.partition()
    kind = m.ListOffsetsRequest
    first, other = (kind.ListOffsetsPartition(partition_index=index, timestamp=LATEST) for index in (0, 7))
    topics = [kind.ListOffsetsTopic(name="t", partitions=parts) for parts in ([first, other], [first])]
    answer = await OffsetHandlers(handles_of(plane.replicas)).list_offsets(context(9), kind(topics=topics))
    assert [[entry.error_code for entry in topic.partitions] for topic in answer.topics] == [
        [E.INVALID_REQUEST, E.UNKNOWN_TOPIC_OR_PARTITION],
        [E.INVALID_REQUEST],
    ]


async def test_list_offsets_reports_unknown_partitions_old_versions_and_unmatched_times(
    plane: DataPlane,
) -> None:
    partition = await plane.partition()
    (unknown,) = await list_offsets(plane, LATEST, index=1)
    assert (unknown.error_code, unknown.offset) == (E.UNKNOWN_TOPIC_OR_PARTITION, -1)
    (old,) = await list_offsets(plane, MAX_TIMESTAMP, version=6)
    assert old.error_code == E.UNSUPPORTED_VERSION
    (tomorrow,) = await list_offsets(plane, -7)
    assert tomorrow.error_code == E.UNSUPPORTED_VERSION
    (later,) = await list_offsets(plane, NOW_MS + 1)
    assert (later.error_code, later.offset, later.timestamp) == (0, -1, -1)
    partition.retire()
    (gone,) = await list_offsets(plane, LATEST)
    assert gone.error_code == E.UNKNOWN_TOPIC_OR_PARTITION
