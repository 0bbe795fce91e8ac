"""Adds up the topic keys, segments and bytes that are sealed under each key.

A KEK wraps a topic's keys, and each topic key protects some of the topic's segments.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final
from uuid import UUID

ENABLED: Final = "enabled"
MISSING: Final = "missing"
PREVIOUS: Final = "previous"
UNKNOWN: Final = "unknown"
"""States of a KEK, which `keys.kek_states` explains."""


@dataclass(frozen=True, slots=True)
class Stored:
    """A number of segments, and their total size on disk."""

    segments: int = 0
    stored_bytes: int = 0

    def __add__(self, other: Stored) -> Stored:
        return Stored(self.segments + other.segments, self.stored_bytes + other.stored_bytes)


NOTHING = Stored()


@dataclass(frozen=True, slots=True)
class TopicKeyUse:
    """One topic's keys, and how much data is encrypted under each."""

    topic: str
    topic_id: UUID
    key_name: str
    """The topic's `encryption.key`, which names its KEK; "" is the configured default."""
    encrypted: bool
    """Whether the topic's new segments are encrypted."""
    newest: str | None
    """The hex id of the topic key for new segments; None while the topic has no keys."""
    keks: Mapping[str, str]
    """Maps each topic key's hex id to the id of the KEK that wraps it."""
    sealed: Mapping[str | None, Stored]
    """Maps each topic key id to the segments and bytes encrypted under that key. None stands for unencrypted
    data.
    """
    plaintext_history: bool
    rewriting: bool = False
    problem: str = ""
    """Why the topic's keys are unavailable; empty if they are loaded."""
    only_sealed: bool = False
    """True if every segment is known to be encrypted, so that an unencrypted one is refused."""
    remote_keys: tuple[str, ...] = ()
    """The ids of the remote keys, which encrypt the topic's objects in the bucket."""
    plain_objects: bool = False

    @property
    def total(self) -> Stored:
        """The number and size of all the topic's segments, encrypted or not."""
        return sum(self.sealed.values(), NOTHING)

    @property
    def plain(self) -> Stored:
        """Segments stored unencrypted now."""
        return self.sealed.get(None, NOTHING)

    @property
    def newest_percent(self) -> float:
        """The percentage of bytes under the newest topic key; 100 for an empty topic."""
        newest = self.sealed.get(self.newest, NOTHING) if self.newest is not None else NOTHING
        return percent(newest.stored_bytes, self.total.stored_bytes)


@dataclass(frozen=True, slots=True)
class KnownKek:
    """A KEK that the provider lists, or that this node has used."""

    name: str
    key_id: str
    state: str
    current: bool = False
    created_ms: int | None = None


@dataclass(frozen=True, slots=True)
class KekUse:
    """One KEK and the keys and data that depend on it."""

    name: str
    key_id: str
    state: str
    current: bool
    created_ms: int | None
    topics: int
    topic_keys: int
    wraps_metadata_key: bool
    stored: Stored
    maybe_needed: bool = False
    """Whether a key file may need it, even if no topic's keys in memory do."""

    @property
    def is_newest(self) -> bool:
        """Whether the keys that name this KEK need no rewrap."""
        return self.current and self.state not in (MISSING, PREVIOUS)

    @property
    def retirable(self) -> bool:
        """Whether this node no longer needs the KEK. Backups and other copies of the data may."""
        return (
            not self.current
            and self.state in ("enabled", "disabled")
            and not self.topic_keys
            and not self.wraps_metadata_key
            and not self.maybe_needed
        )


@dataclass(frozen=True, slots=True)
class KeyInventory:
    """A snapshot of all keys and their use."""

    provider: str
    keks: tuple[KekUse, ...]
    topics: tuple[TopicKeyUse, ...] = field(repr=False)

    @property
    def plain(self) -> Stored:
        """Segments stored unencrypted."""
        return sum((topic.plain for topic in self.topics), NOTHING)

    @property
    def newest_percent(self) -> float:
        """The percentage of encrypted bytes whose topic key is wrapped by a current KEK. If there are no
        encrypted bytes, it is the percentage of topic keys.
        """
        total = sum(kek.stored.stored_bytes for kek in self.keks)
        if total:
            return percent(sum(kek.stored.stored_bytes for kek in self.keks if kek.is_newest), total)
        keys = sum(kek.topic_keys for kek in self.keks)
        return percent(sum(kek.topic_keys for kek in self.keks if kek.is_newest), keys)

    @property
    def older_keys(self) -> int:
        """The number of topic keys under a KEK that is no longer current, which a rewrap would move."""
        return sum(kek.topic_keys for kek in self.keks if not kek.is_newest)


def take_inventory(
    provider: str,
    keks: Iterable[KnownKek],
    topics: Iterable[TopicKeyUse],
    metadata_kek: str,
    needed: Container[str] | None,
) -> KeyInventory:
    """Totals the key use by KEK. `needed` has the KEKs that key files name, or is None if that is unknown."""
    found = tuple(topics)
    keys: Counter[str] = Counter()
    topic_count: Counter[str] = Counter()
    stored: dict[str, Stored] = {}
    for topic in found:
        topic_count.update(set(topic.keks.values()))
        for topic_key, kek in topic.keks.items():
            keys[kek] += 1
            stored[kek] = stored.get(kek, NOTHING) + topic.sealed.get(topic_key, NOTHING)
    uses = tuple(
        KekUse(
            kek.name,
            kek.key_id,
            kek.state,
            kek.current,
            kek.created_ms,
            topic_count[kek.key_id],
            keys[kek.key_id],
            kek.key_id == metadata_kek,
            stored.get(kek.key_id, NOTHING),
            needed is None or kek.key_id in needed,
        )
        for kek in keks
    )
    return KeyInventory(provider, uses, found)


def percent(part: int, whole: int) -> float:
    """`part` as a percentage of `whole`, to one decimal. Never rounded up to 100; 100 if `whole` is 0."""
    if part >= whole:
        return 100.0
    return min(99.9, round(100 * part / whole, 1))
