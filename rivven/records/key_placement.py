"""Finds the partition of a key from the records that its topic holds. Pure; `sample_keys` runs in a worker.

Clients hash keys in two ways. librdkafka, and so `rivven produce` and the Python client, use CRC32, and Java
uses murmur2. A topic does not record which one its producers use, and adding partitions moves keys under
both. A tombstone in the wrong partition deletes nothing, so in a doubt a person chooses.

Only records with a value count as evidence, because a tombstone may itself have missed its key.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple
from zlib import crc32

from rivven.records.batch import batch_body, batch_spans, crc_matches, iterate_batches
from rivven.records.cache_entries import partition_of
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.search import STEP_BYTES

PARTITIONERS: Mapping[str, Callable[[bytes, int], int]] = {
    "crc32": lambda key, partitions: crc32(key) % partitions,
    "murmur2": partition_of,
}
DEFAULT_PARTITIONER = "murmur2"

SAMPLED_KEYS, SAMPLED_KEY_BYTES = 200, 1_024
"""How many different keys of one fetch are hashed, and up to which size."""

CONVINCING_ODDS = 1_000_000
"""A tombstone follows a partitioner only if the odds are this much against its fitting by chance. They matter
where a mask has replaced the keys.
"""


class KeySample(NamedTuple):
    """What some consecutive records of one partition show."""

    following: int
    """The offset after the last record that was read."""
    has_value: bool | None
    """Whether the sought key's last record has a value. None if the key does not occur."""
    keys: int
    """How many different keys were hashed."""
    refuted: list[str]
    """The partitioners that would have put one of these keys into another partition."""


def sample_keys(
    data: bytes, start: int, sought: bytes, partition: int, partitions: int
) -> tuple[int, bool | None, int, list[str]]:
    """Returns a `KeySample` of the answer to a fetch from `start`, as a tuple. Raises RecordsUnreadable."""
    following, inflated, has_value, keys = start, 0, None, set[bytes]()
    for position, header in iterate_batches(data):
        if inflated >= STEP_BYTES:
            break
        following = header.last_offset + 1
        if header.is_control:
            continue
        if not crc_matches(data, position, header):
            raise RecordsUnreadable("the batch's checksum is wrong")
        body = batch_body(data, position, header)
        inflated += len(body)
        for span in batch_spans(header, body):
            if span.key_start < 0:
                continue
            key = body[span.key_start : span.key_end]
            if key == sought:
                has_value = span.value_start >= 0
            # librdkafka sends an empty key to any partition.
            if span.value_start >= 0 and len(keys) < SAMPLED_KEYS and 0 < len(key) <= SAMPLED_KEY_BYTES:
                keys.add(key)
    if has_value:
        keys.add(sought)
    refuted = [
        name
        for name, place in PARTITIONERS.items()
        if any(place(key, partitions) != partition for key in keys)
    ]
    return following, has_value, len(keys), refuted


@dataclass
class KeyEvidence:
    """What the samples of a topic show about one key."""

    key: bytes
    partitions: int
    is_complete: bool = True
    """Whether the samples cover every record of the topic."""
    holders: set[int] = field(default_factory=set)
    """The partitions in which the key was last seen with a value."""
    refuted: set[str] = field(default_factory=set)
    keys_by_partition: dict[int, int] = field(default_factory=dict)

    def add_sample(self, partition: int, sample: KeySample) -> None:
        """Adds a sample. Those of one partition must come in the order of their offsets."""
        if sample.has_value:
            self.holders.add(partition)
        elif sample.has_value is not None:
            self.holders.discard(partition)
        self.refuted.update(sample.refuted)
        # Two samples of a partition may have the same keys.
        self.keys_by_partition[partition] = max(sample.keys, self.keys_by_partition.get(partition, 0))

    def hash_key(self) -> dict[str, int]:
        """Returns the partition that each partitioner gives the key."""
        return {name: place(self.key, self.partitions) for name, place in PARTITIONERS.items()}

    def choose_partition(self, *, is_tombstone: bool) -> int | None:
        """Returns the key's partition, or None if a person must choose."""
        hashed, keys = self.hash_key(), sum(self.keys_by_partition.values())
        fitting = {partition for name, partition in hashed.items() if name not in self.refuted}
        if self.holders:
            # Where no partitioner explains the keys, the unread records may hold this one too.
            is_certain = len(self.holders) == 1 and (self.is_complete or bool(fitting))
            return min(self.holders) if is_certain else None
        if not keys:
            is_harmless = self.is_complete or len(fitting) == 1
            return hashed[DEFAULT_PARTITIONER] if is_harmless else None
        if is_tombstone:
            is_convincing = self.partitions ** min(keys, 20) >= CONVINCING_ODDS
            return min(fitting) if len(fitting) == 1 and is_convincing else None
        if DEFAULT_PARTITIONER not in self.refuted:
            return hashed[DEFAULT_PARTITIONER]
        return min(fitting, default=None)

    def describe_doubt(self) -> str:
        """Says why a person must choose the partition, and which ones are likely."""
        hashed, holders = self.hash_key(), ", ".join(map(str, sorted(self.holders)))
        if len(self.holders) > 1:
            reason = f"this key has values in the partitions {holders}, and each needs its own tombstone"
        elif self.holders:
            reason = f"this key has a value in partition {holders}, and perhaps in others"
        elif not self.keys_by_partition:
            reason = "the topic's keys could not be read, which needs Read on the topic"
        elif self.refuted == PARTITIONERS.keys():
            reason = "no value of this key was found, and the topic's keys follow no single partitioner"
        else:
            reason = "no value of this key was found, and the topic's keys do not show their partitioner"
        return (
            f"choose a partition: {reason}. Java clients put the key into partition {hashed['murmur2']},"
            f" and rivven produce, the Python client and librdkafka into partition {hashed['crc32']}"
        )
