"""Reads the oldest and the newest keys of a topic with the user's own rights, as the console does."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from rivven_client.admin.topics import offset_bounds
from rivven_client.connection import Connection
from rivven_client.consumer.record_reader import END_FETCH_WAIT_MS, NO_GROUP, QUIET_POLL_S
from rivven_shared.key_placement import (
    NEWEST_RECORDS,
    SAMPLE_BYTES,
    SAMPLED_KEYS,
    SAMPLED_PARTITIONS,
    SAMPLING_SECONDS,
    is_evidence,
)

if TYPE_CHECKING:
    from confluent_kafka import Consumer

_RECORD_OVERHEAD_BYTES = 32
"""What a record counts beside its key and value, so that a sample of tiny records ends soon too."""
_SETTINGS = {
    "group.id": NO_GROUP,
    "enable.auto.commit": False,
    "enable.partition.eof": True,
    "auto.offset.reset": "earliest",
    "isolation.level": "read_uncommitted",  # The producers of such records have hashed their keys too.
    "max.partition.fetch.bytes": SAMPLE_BYTES,
    "queued.max.messages.kbytes": SAMPLED_PARTITIONS * SAMPLE_BYTES >> 10,
    "fetch.queue.backoff.ms": END_FETCH_WAIT_MS,
    "fetch.wait.max.ms": END_FETCH_WAIT_MS,
}


@dataclass
class TopicKeys:
    """The keys that were read from a topic."""

    is_complete: bool = False
    """Whether every record was read."""
    has_records: bool = False
    """Whether the topic's offsets show any, even if none was read."""
    has_value: dict[bytes, dict[int, bool]] = field(default_factory=dict)
    """For each key and each of its partitions, whether the last record that was read has a value."""
    evidence: dict[int, set[bytes]] = field(default_factory=dict)
    """By partition, the keys that are hashed to learn the partitioner."""


def read_keys(connection: Connection, topic: str, led: list[int], partitions: int) -> TopicKeys:
    """Samples the partitions in `led`, which have a leader. It needs Read. Raises ClientFailed."""
    starts, ends = offset_bounds(connection, topic, led)
    filled = sorted(number for number in ends if starts[number] < ends[number])
    keys = TopicKeys(is_complete=len(ends) == partitions and len(filled) <= SAMPLED_PARTITIONS)
    if not filled:
        return keys
    keys.has_records = True
    with closing(connection.consumer(_SETTINGS)) as consumer:
        # Each end gets half the time, since the oldest records may be in a bucket that does not answer.
        sampler = _Sampler(consumer, topic, ends, keys, min(SAMPLING_SECONDS, connection.timeout_s) / 2)
        unread = sampler.sample_from({number: starts[number] for number in filled[:SAMPLED_PARTITIONS]})
        newest = {number: max(offset, ends[number] - NEWEST_RECORDS) for number, offset in unread.items()}
        if sampler.sample_from(newest) or newest != unread:
            keys.is_complete = False
    return keys


class _Sampler:
    def __init__(
        self, consumer: Consumer, topic: str, ends: Mapping[int, int], keys: TopicKeys, seconds: float
    ) -> None:
        self._consumer, self._topic, self._ends, self._keys = consumer, topic, ends, keys
        self._seconds = seconds

    def sample_from(self, starts: Mapping[int, int]) -> dict[int, int]:
        """Adds a sample of each partition. Returns the next offset of those whose end it has not reached."""
        from confluent_kafka import TopicPartition

        unread, bytes_left = dict(starts), dict.fromkeys(starts, SAMPLE_BYTES)
        hashed = {number: set[bytes]() for number in starts}
        self._consumer.assign([TopicPartition(self._topic, *start) for start in starts.items()])
        deadline = time.monotonic() + self._seconds
        while bytes_left and time.monotonic() < deadline:
            message = self._consumer.poll(QUIET_POLL_S)
            if message is None or (number := message.partition()) is None or number not in bytes_left:
                continue
            if (error := message.error()) is None:
                key, value = message.key(), message.value()
                self._note(key, number, value is not None, hashed[number])
                unread[number] = (message.offset() or 0) + 1
                bytes_left[number] -= len(key or b"") + len(value or b"") + _RECORD_OVERHEAD_BYTES
            elif error.name() == "_PARTITION_EOF":
                unread[number] = self._ends[number]
            else:  # The other partitions may still tell enough.
                bytes_left[number] = 0
            if bytes_left[number] <= 0 or unread[number] >= self._ends[number]:
                del bytes_left[number]
                self._consumer.incremental_unassign([TopicPartition(self._topic, number)])
        for number, keys in hashed.items():
            self._keys.evidence.setdefault(number, set()).update(keys)
        return {number: offset for number, offset in unread.items() if offset < self._ends[number]}

    def _note(self, key: bytes | None, partition: int, has_value: bool, hashed: set[bytes]) -> None:
        if key is None:
            return
        self._keys.has_value.setdefault(key, {})[partition] = has_value
        if has_value and len(hashed) < SAMPLED_KEYS and is_evidence(key):
            hashed.add(key)
