"""Finds the offsets at which a group's member starts in partitions that have no committed offset.

librdkafka would not tell where it has started before the first record. And if a pause or seek overtakes its
own look-up, it asks again later and jumps to the answer, whatever has been read since.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from datetime import datetime
from typing import TYPE_CHECKING

from rivven_client.consumer.librdkafka_calls import (
    ANSWER_S_MAX,
    call_librdkafka,
    offsets_of,
    topic_partitions_at,
)
from rivven_client.consumer.offset_ledger import Offsets
from rivven_client.types import PartitionByName

if TYPE_CHECKING:
    from confluent_kafka import Consumer

BEGINNING = -2
END = -1
"""Kafka's special offsets and timestamps for the two ends of a partition."""


class StartFinder:
    """Chooses each partition's start once, because a later "latest" would skip records."""

    def __init__(self, start: str | datetime) -> None:
        self.start = start
        self.chosen: Offsets = {}
        self._first_sizes: dict[str, int] = {}
        """How many partitions each topic had when this member first saw it."""
        self._leaderless: set[PartitionByName] = set()

    def find(self, client: Consumer, new: Collection[PartitionByName]) -> Offsets:
        """Returns the starts of these partitions, but for those without a leader."""
        unknown = set(new).difference(self.chosen, self._leaderless)  # They would fail the look-up for all.
        if isinstance(self.start, datetime):
            self.chosen |= offsets_at_time(client, unknown, self.start)
        else:
            self.chosen |= list_offsets(
                client, {partition: self._beginning_or_end(partition) for partition in unknown}
            )
        return {partition: self.chosen[partition] for partition in new if partition in self.chosen}

    def note_recreated(self, partition: PartitionByName) -> None:
        """Forgets the start of a partition whose topic was created again. All its records are new."""
        self.chosen.pop(partition, None)
        self._first_sizes[partition[0]] = 0

    def refresh_metadata(
        self,
        client: Consumer,
        assigned: Collection[PartitionByName],
        unpositioned: Collection[PartitionByName],
    ) -> None:
        """Notes the sizes of new topics, and which of the unpositioned partitions have no leader."""
        topics = {topic for topic, _ in unpositioned}
        if self.start == "latest":
            topics |= {topic for topic, _ in assigned}.difference(self._first_sizes)
        self._leaderless = set()
        for topic in topics:
            described = call_librdkafka(client.list_topics, topic, ANSWER_S_MAX).topics.get(topic)
            if described is not None and described.partitions:
                self._first_sizes.setdefault(topic, len(described.partitions))
                parts = described.partitions.values()
                self._leaderless |= {(topic, part.id) for part in parts if part.leader < 0}

    def _beginning_or_end(self, partition: PartitionByName) -> int:
        topic, number = partition
        was_added = number >= self._first_sizes.get(topic, math.inf)  # Then all its records are new.
        return END if self.start == "latest" and not was_added else BEGINNING


def list_offsets(client: Consumer, timestamps: dict[PartitionByName, int]) -> Offsets:
    """Returns the offsets at these timestamps, which may be BEGINNING or END."""
    if not timestamps:
        return {}
    return offsets_of(
        call_librdkafka(client.offsets_for_times, topic_partitions_at(timestamps), ANSWER_S_MAX)
    )


def offsets_at_time(client: Consumer, partitions: Collection[PartitionByName], when: datetime) -> Offsets:
    """Returns the offset of each partition's first record at or after `when`, or else its end."""
    # The ends come first, so that they lie before a record that is written between the two requests.
    ends = list_offsets(client, dict.fromkeys(partitions, END))
    if not ends:
        return {}
    found = call_librdkafka(
        client.offsets_for_times, topic_partitions_at(dict.fromkeys(ends, milliseconds(when))), ANSWER_S_MAX
    )
    answered = [(part.topic, part.partition) for part in found if not part.error]
    return {partition: ends[partition] for partition in answered} | offsets_of(found)


def milliseconds(when: datetime) -> int:
    return round(1000 * when.timestamp())
