"""Reads all records that are stored in ranges of offsets, without masks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any
from uuid import UUID

from confluent_kafka import TopicCollection
from confluent_kafka.admin import OffsetSpec

from rivven_client.admin.topics import list_topics, offsets_at
from rivven_client.connection import Connection
from rivven_client.consumer.record_reader import UNMASKED_READER, readable_ends
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.tables.range_reader import (
    MaskedTopic,
    OnProgress,
    OutOfRange,
    RangeReader,
    Ranges,
)


def topic_id_of(connection: Connection, topic: str) -> str:
    found = connection.read(lambda admin: admin.describe_topics(TopicCollection([topic]))[topic], topic)
    return _id_of(found)


def names_by_id(connection: Connection) -> dict[str, str]:
    """Returns the name of each topic that the caller may describe, by the topic's id."""
    names = [each.name for each in list_topics(connection)]
    if not names:
        return {}
    found = {}
    for name, future in connection.read_each(
        lambda admin: admin.describe_topics(TopicCollection(names))
    ).items():
        try:
            found[_id_of(connection.result(future, name))] = name
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.NOT_FOUND, FailureKind.DENIED):
                raise
    return found


def _id_of(description: Any) -> str:
    topic_id = description.topic_id
    halves = topic_id.get_most_significant_bits(), topic_id.get_least_significant_bits()
    return str(UUID(bytes=b"".join((half % 2**64).to_bytes(8, "big") for half in halves)))


def ends_of(connection: Connection, topic: str, *, stable: bool = True) -> dict[int, int]:
    """Returns each partition's last stable offset or, without `stable`, its high watermark."""
    return {
        partition[1]: end
        for partition, end in readable_ends(connection, [topic], uncommitted=not stable).items()
    }


def starts_of(connection: Connection, topic: str, partitions: list[int]) -> dict[int, int]:
    return offsets_at(connection, topic, partitions, OffsetSpec.earliest())


def stored_records(
    connection: Connection,
    topic: str,
    ranges: Ranges,
    progress: OnProgress,
    *,
    aborted: bool,
    skipped: Callable[[int, int], object] = lambda _partition, _start: None,
) -> Iterator[Any]:
    """Yields the unmasked records in `ranges`. Raises ClientFailed.

    If retention overtakes the read, it goes on at the partition's new start, which `skipped` is told.
    """
    reader, positions = (
        RangeReader(connection, progress, aborted=aborted),
        {n: r.start for n, r in ranges.items()},
    )
    while True:
        left = {number: range(positions[number], offsets.stop) for number, offsets in ranges.items()}
        try:
            with closing(reader.read(topic, left, topic, UNMASKED_READER)) as batches:
                for messages in batches:
                    _advance(positions, messages, topic)
                    yield from messages
            return
        except MaskedTopic:
            reason = (
                f"{topic}: you may not read it, or only masked; you need consume, and unmask on its rules"
            )
            raise ClientFailed(reason, FailureKind.DENIED) from None
        except OutOfRange:
            # Retention may have deleted records ahead of the read, and then they need no search. If no start
            # has moved, the log was truncated at its end instead.
            starts = starts_of(connection, topic, [number for number, offsets in left.items() if offsets])
            moved = {n: min(start, ranges[n].stop) for n, start in starts.items() if start > positions[n]}
            if all(start <= positions[number] for number, start in moved.items()):
                raise ClientFailed(f"{topic}: a log became shorter while it was read; try again") from None
            positions |= moved
            for number, start in moved.items():
                skipped(number, start)


def _advance(positions: dict[int, int], messages: list[Any], topic: str) -> None:
    """Moves each partition's position behind these records. Raises ClientFailed unless their offsets ascend.

    Kafka's checksum leaves out a batch's offset, and a damaged one would name another person's record.
    """
    for each in messages:
        number, offset = each.partition(), each.offset()
        if offset < positions[number]:
            raise ClientFailed(
                f"{topic}-{number}: the log is damaged: offset {offset} follows {positions[number] - 1}",
                hint="stop the partition's leader, and run `rivven log verify` on its data directory",
            )
        positions[number] = offset + 1
