"""Computes topic rates and group lag from two samples of a cluster.

A sample fetches the end offsets of all partitions in one call, and the offsets of all groups in parallel.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from rivven_client.admin.coordinators import describe_groups, read_groups
from rivven_client.admin.groups import has_subscribed
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.types import PartitionByName
from rivven_shared.lag import NO_COMMIT, group_partitions, lag_of


@dataclass(frozen=True, slots=True)
class GroupSample:
    """A sample of one consumer group's state and offsets."""

    state: str
    members: int
    committed: Mapping[PartitionByName, int]
    uncommitted: tuple[PartitionByName, ...] = ()
    """The partitions that count for its lag without a commit."""


@dataclass(frozen=True, slots=True)
class ClusterSample:
    """A sample of a cluster's end offsets and groups. `at` is its time, in seconds of the monotonic clock."""

    at: float
    cluster_id: str
    brokers: int
    ends: Mapping[PartitionByName, int]
    groups: Mapping[str, GroupSample]
    starts: Mapping[PartitionByName, int] = field(default_factory=dict)
    """The log start offsets of the groups' partitions."""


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
    from confluent_kafka.admin import OffsetSpec

    metadata = connection.call(connection.admin().list_topics)
    partitions = [
        (name, number)
        for name, topic in metadata.topics.items()
        if internal or not name.startswith("__")
        for number, partition in topic.partitions.items()
        if partition.leader >= 0
    ]
    ends = _fetch_offsets(connection, partitions, OffsetSpec.latest())
    at = time.monotonic()
    groups = _sample_groups(
        connection, {name: len(topic.partitions) for name, topic in metadata.topics.items()}
    )
    read = {partition for group in groups.values() for partition in (*group.committed, *group.uncommitted)}
    starts = _fetch_offsets(connection, sorted(read & ends.keys()), OffsetSpec.earliest())
    return ClusterSample(at, metadata.cluster_id or "", len(metadata.brokers), ends, groups, starts)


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
            lag_of(
                group.committed.get(partition, NO_COMMIT), now.starts.get(partition, 0), now.ends[partition]
            )
            for partition in (*group.committed, *group.uncommitted)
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


def _fetch_offsets(
    connection: Connection, partitions: list[PartitionByName], spec: Any
) -> dict[PartitionByName, int]:
    from confluent_kafka import TopicPartition

    if not partitions:
        return {}
    wanted = {TopicPartition(*partition): spec for partition in partitions}
    futures = connection.read_each(lambda admin: admin.list_offsets(wanted))
    found = {}
    for partition, future in futures.items():
        try:
            found[partition.topic, partition.partition] = connection.result(future).offset
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND):
                raise  # Forbidden and just deleted partitions are left out.
    return found


def _sample_groups(connection: Connection, partition_counts: Mapping[str, int]) -> dict[str, GroupSample]:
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
        uncommitted = _list_uncommitted(info, committed, partition_counts)
        found[name] = GroupSample(info.state.name.lower(), len(info.members), committed, uncommitted)
    return found


def _list_uncommitted(
    info: Any, committed: Mapping[PartitionByName, int], partition_counts: Mapping[str, int]
) -> tuple[PartitionByName, ...]:
    topics = {part.topic for member in info.members for part in member.assignment.topic_partitions}
    topics.update(topic for topic, _ in committed)
    return tuple(
        (topic, number)
        for topic in topics
        for number in group_partitions((), partition_counts.get(topic, 0), subscribes=has_subscribed(info))
        if (topic, number) not in committed
    )
