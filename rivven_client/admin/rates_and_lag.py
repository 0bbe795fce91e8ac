"""Computes topic rates and group lag from two samples of a cluster.

A sample fetches the end offsets of all partitions in one call, and the offsets of all groups in parallel.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass

from rivven_client.admin.coordinators import describe_groups, read_groups
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.types import PartitionByName


@dataclass(frozen=True, slots=True)
class GroupSample:
    """A sample of one consumer group's state and offsets."""

    state: str
    members: int
    committed: Mapping[PartitionByName, int]


@dataclass(frozen=True, slots=True)
class ClusterSample:
    """A sample of a cluster's end offsets and groups. `at` is its time, in seconds of the monotonic clock."""

    at: float
    cluster_id: str
    brokers: int
    ends: Mapping[PartitionByName, int]
    groups: Mapping[str, GroupSample]


@dataclass(frozen=True, slots=True)
class TopicRate:
    """A topic's produce rate, and the sum of its end offsets."""

    topic: str
    partitions: int
    records_per_s: float
    end: int


@dataclass(frozen=True, slots=True)
class GroupRate:
    """A consumer group's commit rate and lag."""

    group: str
    state: str
    members: int
    records_per_s: float
    lag: int


def sample_cluster(connection: Connection, *, internal: bool = False) -> ClusterSample:
    """Samples the end offsets and groups that the user may see. Raises ClientFailed."""
    metadata = connection.call(connection.admin().list_topics)
    partitions = [
        (name, number)
        for name, topic in metadata.topics.items()
        if internal or not name.startswith("__")
        for number, partition in topic.partitions.items()
        if partition.leader >= 0
    ]
    ends = _fetch_end_offsets(connection, partitions)
    return ClusterSample(
        time.monotonic(), metadata.cluster_id or "", len(metadata.brokers), ends, _sample_groups(connection)
    )


def topic_rates(before: ClusterSample, now: ClusterSample) -> list[TopicRate]:
    """Returns the produce rate of every topic between two samples, the busiest first."""
    topics: dict[str, list[PartitionByName]] = {}
    for partition in now.ends:
        topics.setdefault(partition[0], []).append(partition)
    found = [
        TopicRate(
            name,
            len(partitions),
            _rate(before, now, before.ends, now.ends, partitions),
            _sum_end_offsets(now, partitions),
        )
        for name, partitions in topics.items()
    ]
    return sorted(found, key=lambda row: (-row.records_per_s, row.topic))


def group_rates(before: ClusterSample, now: ClusterSample) -> list[GroupRate]:
    """Returns the rate and lag of every group, the largest lag first."""
    found = []
    for name, group in now.groups.items():
        earlier = before.groups[name].committed if name in before.groups else {}
        lag = sum(
            max(0, now.ends[partition] - at)
            for partition, at in group.committed.items()
            if partition in now.ends
        )
        rate = _rate(before, now, earlier, group.committed, list(group.committed))
        found.append(GroupRate(name, group.state, group.members, rate, lag))
    return sorted(found, key=lambda row: (-row.lag, row.group))


def _rate(
    before: ClusterSample,
    now: ClusterSample,
    earlier: Mapping[PartitionByName, int],
    later: Mapping[PartitionByName, int],
    partitions: list[PartitionByName],
) -> float:
    """Returns records per second between two samples. A new or reset partition counts as zero."""
    moved = sum(
        max(0, later[partition] - earlier.get(partition, later[partition])) for partition in partitions
    )
    return moved / max(now.at - before.at, 1e-3)


def _sum_end_offsets(now: ClusterSample, partitions: list[PartitionByName]) -> int:
    return sum(now.ends[partition] for partition in partitions)


def _fetch_end_offsets(
    connection: Connection, partitions: list[PartitionByName]
) -> dict[PartitionByName, int]:
    from confluent_kafka import TopicPartition
    from confluent_kafka.admin import OffsetSpec

    if not partitions:
        return {}
    latest = OffsetSpec.latest()
    wanted = {TopicPartition(*partition): latest for partition in partitions}
    futures = connection.read_each(lambda admin: admin.list_offsets(wanted))
    ends = {}
    for partition, future in futures.items():
        try:
            ends[partition.topic, partition.partition] = connection.result(future).offset
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND):
                raise  # Forbidden and just deleted partitions are left out.
    return ends


def _sample_groups(connection: Connection) -> dict[str, GroupSample]:
    from confluent_kafka import ConsumerGroupTopicPartitions

    names = [group.group_id for group in connection.read(lambda admin: admin.list_consumer_groups()).valid]
    if not names:
        return {}
    described = describe_groups(connection, names)
    asked = read_groups(
        connection,
        lambda admin: {
            name: admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(name)])[name]
            for name in names
        },
    )
    found = {}
    for name in names:
        try:
            info = connection.result(described[name])
            parts = connection.result(asked[name]).topic_partitions or []
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND):
                raise
            continue
        committed = {(part.topic, part.partition): part.offset for part in parts if part.offset >= 0}
        found[name] = GroupSample(info.state.name.lower(), len(info.members), committed)
    return found
