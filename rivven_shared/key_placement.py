"""Finds the partition of a key from the records that its topic holds, for the console and `rivven produce`.

Clients hash keys in two ways. librdkafka, and so the Python client, uses CRC32, and Java uses murmur2. A
topic does not record which one its producers use, and adding partitions moves keys under both. A tombstone
in the wrong partition deletes nothing, and a value there leaves the old one in a compacted topic for ever.

`KeyEvidence.choose_partition` is the rule. Where it leaves a doubt, the console asks. The command cannot, so
it refuses a tombstone, and writes a value by `prevailing_partitioner`.

Only records with a value count as evidence, because a tombstone may itself have missed its key. This module
does no I/O: the callers read the samples.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from struct import unpack_from
from typing import NamedTuple
from zlib import crc32

_WORD = 0xFFFF_FFFF
_MULTIPLIER = 0x5BD1E995


def partition_of(key: bytes, partitions: int) -> int:
    """Returns the partition that the Java client chooses for a key: murmur2 with Kafka's seed."""
    whole = len(key) // 4
    mixed = 0x9747B28C ^ len(key)
    for word in unpack_from(f"<{whole}I", key):
        spread = word * _MULTIPLIER & _WORD
        mixed = (mixed * _MULTIPLIER ^ (spread ^ spread >> 24) * _MULTIPLIER) & _WORD
    if rest := key[4 * whole :]:
        mixed = (mixed ^ int.from_bytes(rest, "little")) * _MULTIPLIER & _WORD
    mixed = (mixed ^ mixed >> 13) * _MULTIPLIER & _WORD
    return ((mixed ^ mixed >> 15) & 0x7FFF_FFFF) % partitions


PARTITIONERS: Mapping[str, Callable[[bytes, int], int]] = {
    "crc32": lambda key, partitions: crc32(key) % partitions,
    "murmur2": partition_of,
}
DEFAULT_PARTITIONER = "murmur2"

SAMPLED_PARTITIONS = 16
SAMPLE_BYTES = 256 << 10
"""How much of a partition's oldest records is read. They show whether partitions were added since."""
NEWEST_RECORDS = 200
SAMPLING_SECONDS = 30
SAMPLED_KEYS, SAMPLED_KEY_BYTES = 200, 1_024
"""How many different keys of one sample are hashed, and up to which size."""

CONVINCING_ODDS = 1_000_000
"""A tombstone follows a partitioner only if the odds are this much against its fitting by chance. They matter
where a mask has replaced the keys.
"""
STRAY_SHARE = 0.1
"""A partitioner still counts as the topic's if it fails to explain this share of the keys."""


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


def is_evidence(key: bytes) -> bool:
    """Whether a key is hashed to learn the partitioner. librdkafka sends an empty one to any partition."""
    return 0 < len(key) <= SAMPLED_KEY_BYTES


def refuted_partitioners(keys: Collection[bytes], partition: int, partitions: int) -> list[str]:
    """Returns the partitioners that would have put one of a partition's keys into another."""
    return [
        name
        for name, place in PARTITIONERS.items()
        if any(place(key, partitions) != partition for key in keys)
    ]


def prevailing_partitioner(keys: Mapping[int, Collection[bytes]], partitions: int) -> str | None:
    """Returns the partitioner that explains most of the keys, if it explains nearly all.

    `keys` has at least one key, by partition.
    """
    strays = {name: _stray_share(place, keys, partitions) for name, place in PARTITIONERS.items()}
    best = min(strays, key=strays.__getitem__)
    return best if strays[best] <= STRAY_SHARE else None


def _stray_share(
    place: Callable[[bytes, int], int], keys: Mapping[int, Collection[bytes]], partitions: int
) -> float:
    """Returns the share of keys that a partitioner does not explain, even if partitions were added once."""
    placed = [(key, number) for number, own in keys.items() for key in sorted(own)]
    placed = placed[:: len(placed) // SAMPLED_KEYS + 1]
    moved = [(key, number) for key, number in placed if place(key, partitions) != number]
    # The remainder of a hash by 2**32 is the hash, which so is computed only once.
    hashes = [(place(key, 2**32), number) for key, number in moved]
    strays = min(sum(each % earlier != number for each, number in hashes) for earlier in range(1, partitions))
    return strays / len(placed)


@dataclass
class KeyEvidence:
    """What the samples of a topic show about one key."""

    key: bytes
    partitions: int
    is_complete: bool = True
    """Whether the samples cover every record of the topic. Under a mask on read they may not, because it
    withholds the records that it cannot parse."""
    holders: set[int] = field(default_factory=set)
    """The partitions in which the key was last seen with a value."""
    refuted: set[str] = field(default_factory=set)
    keys_by_partition: dict[int, int] = field(default_factory=dict)
    default: str = DEFAULT_PARTITIONER
    """The partitioner to use as long as no key speaks against it."""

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
        if self.holders and not is_tombstone:
            # Of several, producers keep only those up to date that a partitioner gives today.
            current = self.holders if len(self.holders) == 1 else self.holders & {*hashed.values()}
            return min(current) if len(current) == 1 else None
        if self.holders:
            # Where no partitioner explains the keys, the unread records may hold this one too.
            is_certain = len(self.holders) == 1 and (self.is_complete or bool(fitting))
            return min(self.holders) if is_certain else None
        if not keys:
            is_harmless = self.is_complete or len(fitting) == 1
            return hashed[self.default] if is_harmless else None
        if is_tombstone:
            is_convincing = self.partitions ** min(keys, 20) >= CONVINCING_ODDS
            return min(fitting) if len(fitting) == 1 and is_convincing else None
        if self.default not in self.refuted:
            return hashed[self.default]
        return min(fitting, default=None)

    def describe_doubt(self, *, is_masked: bool = False) -> str:
        """Says why a person must choose the partition, and which ones are likely."""
        hashed, holders = self.hash_key(), ", ".join(map(str, sorted(self.holders)))
        if len(self.holders) > 1:
            reason = f"this key has values in the partitions {holders}, and each needs its own tombstone"
        elif self.holders:
            reason = f"this key has a value in partition {holders}, and perhaps in others"
        elif is_masked:
            reason = "a mask may hide the topic's keys from you"
        elif not self.keys_by_partition:
            reason = "the topic's keys could not be read, which needs Read on the topic"
        elif self.refuted == PARTITIONERS.keys():
            reason = "no value of this key was found, and the topic's keys follow no single partitioner"
        else:
            reason = "no value of this key was found, and the topic's keys do not show their partitioner"
        return (
            f"choose a partition: {reason}. Java clients put the key into partition {hashed['murmur2']},"
            f" and the Python client and librdkafka into partition {hashed['crc32']}"
        )
