"""Deletes the oldest records of a topic's partitions. Raises ClientFailed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from rivven_client.admin.quorum import timeout_options
from rivven_client.admin.topics import offsets_at, partition_numbers
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind


@dataclass(frozen=True, slots=True)
class Trim:
    """A partition's log start offset before and after a trim."""

    partition: int
    before: int
    after: int


def plan_trim(
    connection: Connection, name: str, partitions: Sequence[int], offset: int | None, time_ms: int | None
) -> list[Trim]:
    """Plans deleting the records before `offset`, `time_ms` or else the end. No `partitions` means all."""
    from confluent_kafka.admin import OffsetSpec

    known = partition_numbers(connection, name)
    if missing := set(partitions).difference(known):
        raise ClientFailed(f"{name} has no partition {min(missing)}", FailureKind.NOT_FOUND)
    numbers = sorted(set(partitions)) or known
    starts = offsets_at(connection, name, numbers, OffsetSpec.earliest())
    targets = offsets_at(connection, name, numbers, OffsetSpec.latest())
    if offset is not None:
        for number, end in sorted(targets.items()):
            if offset > end:  # A slip of the finger must not empty a partition.
                raise ClientFailed(
                    f"the partition {name}-{number} ends at {end}, before the requested offset {offset}",
                    FailureKind.INVALID,
                )
        targets = dict.fromkeys(numbers, offset)
    elif time_ms is not None:
        # The protocol reads negative times as "earliest" and "latest".
        found = offsets_at(connection, name, numbers, OffsetSpec.for_timestamp(max(0, time_ms)))
        targets |= {number: first for number, first in found.items() if first >= 0}
    return [Trim(number, starts[number], max(starts[number], targets[number])) for number in numbers]


def trim(connection: Connection, name: str, plan: Sequence[Trim]) -> None:
    """Deletes the records in the plan. Records written since it was made are kept."""
    from confluent_kafka import TopicPartition

    partitions = [TopicPartition(name, each.partition, each.after) for each in plan]
    admin = connection.admin()  # Hold it: another thread may replace it, ending its futures.
    for partition, future in admin.delete_records(partitions, **timeout_options(connection)).items():
        connection.result(future, f"{name}-{partition.partition}")
