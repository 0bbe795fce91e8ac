"""The record of an erasure: what is being shredded, its progress, and its stored form.

The record is stored before the first step and after each one, so that a crash at any point is followed by the
same steps again; each is safe to repeat.

    planned -> deleted (topic, files, caches) -> forgotten (topic keys) -> renewed (a fresh KEK)
      -> rewrapped (everything else under it) -> destroyed (the old KEKs) -> certificate written, record gone
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from typing import Any, Final, NamedTuple
from uuid import UUID

RECORD_VERSION: Final = 1

SEGMENTS_LISTED_MAX: Final = 10_000
"""The most segments that an erasure certificate lists, which makes about 1 MB.

A larger topic gets only totals by partition. The key store's state file can hold four times that size.
"""

FORMERLY_PLAIN_MAX: Final = 10_000
"""The most formerly unencrypted segments that a topic's certificate lists, which also makes about 1 MB.

Further such segments are only counted.
"""

KIND: Final = "erasure"


class Step(StrEnum):
    """The last completed step of an erasure."""

    PLANNED = "planned"
    DELETED = "deleted"
    FORGOTTEN = "forgotten"
    RENEWED = "renewed"
    REWRAPPED = "rewrapped"
    DESTROYED = "destroyed"


class MalformedErasure(ValueError):
    """A stored erasure record is damaged, or has a format that this version cannot read."""


@dataclass(frozen=True, slots=True)
class ErasedSegment:
    """A segment file. `end_offset` is exclusive. Without a `topic_key_id` it was unencrypted."""

    base_offset: int
    end_offset: int
    stored_bytes: int
    topic_key_id: str | None


@dataclass(frozen=True, slots=True)
class FormerlyPlain:
    """A segment that was unencrypted on disk at `seen_ms`, when a re-encryption was requested."""

    base_offset: int
    end_offset: int
    stored_bytes: int
    seen_ms: int


@dataclass(frozen=True, slots=True)
class ErasedPartition:
    """An erased partition's totals and segments. `segments` is empty above `SEGMENTS_LISTED_MAX`."""

    partition: int
    segment_count: int
    stored_bytes: int
    plaintext_history: bool
    """True if some record of the partition was, or may have been, stored unencrypted at any time."""
    segments: tuple[ErasedSegment, ...] = ()
    formerly_plain: tuple[FormerlyPlain, ...] = ()
    """The listed segments that were once unencrypted and have since been re-encrypted."""
    formerly_plain_more: int = 0
    """The number of formerly unencrypted segments that did not fit into `formerly_plain`."""


@dataclass(frozen=True, slots=True)
class OldKek:
    """A key-encryption key that wrapped, or may have wrapped, a key of the topic."""

    name: str
    """The key name of which this KEK is a version; "" is the configured default."""
    key_id: str
    done: bool = False
    """True once the provider was told to destroy the KEK."""
    until_ms: int | None = None
    """When the KEK will be destroyed, if the provider delays that."""


@dataclass(frozen=True, slots=True)
class Erasure:
    """One erasure and how far it has come. Times are milliseconds since 1970."""

    id: str
    cluster_id: str
    topic_id: UUID
    topic: str
    principal: str
    requested_ms: int
    provider: str
    partitions: tuple[ErasedPartition, ...]
    topic_key_ids: tuple[str, ...]
    old_keks: tuple[OldKek, ...]
    accepted_plaintext: bool
    step: Step = Step.PLANNED
    finished_ms: int | None = None
    part_of: dict[str, Any] | None = None
    """In a cluster: the `certificate_id` of the whole erasure, and this `node`."""
    tenant: dict[str, Any] | None = None
    """For a tenant's erasure: the tenant's `name`, `key`, `topics` and `topic_count`, for the certificate.

    `topic` is then ``tenant:NAME``, and `topic_id` is the nil UUID.
    """
    remote: dict[str, Any] | None = None
    """The certificate's `remote` field, which describes the data in the bucket. None without one."""
    caveats: dict[str, Any] | None = None
    """Further limitations for the certificate to state: the fields of `key_orders.Caveats` that are set."""
    held_plain: bool | None = None
    """True if the cluster's metadata says that this node once stored the topic unencrypted. The node's
    present replica may not show that, because it may have been removed or created anew.
    """

    @property
    def topic_ids(self) -> tuple[UUID, ...]:
        if self.tenant is None:
            return (self.topic_id,)
        return tuple(UUID(topic["topic_id"]) for topic in self.tenant["topics"])

    @property
    def plaintext_history(self) -> bool:
        """Whether records of the topic were, or may have been, stored unencrypted."""
        in_bucket = self.remote is not None and self.remote["plain_objects"]
        here = self.held_plain or any(partition.plaintext_history for partition in self.partitions)
        return in_bucket or here

    @property
    def names(self) -> tuple[str, ...]:
        """The key names whose KEKs this erasure replaces and destroys."""
        return tuple(dict.fromkeys(kek.name for kek in self.old_keks))

    @property
    def old_ids(self) -> frozenset[str]:
        """The ids of the KEKs to destroy. None is destroyed while any of them still wraps a key."""
        return frozenset(kek.key_id for kek in self.old_keks)

    @property
    def only_destruction_remains(self) -> bool:
        """Whether all that is left is to destroy the old KEKs and to write the certificate."""
        return self.step in (Step.REWRAPPED, Step.DESTROYED)

    def ids_of(self, name: str) -> frozenset[str]:
        """Returns the ids of the KEKs to destroy that belong to the key name `name`."""
        return frozenset(kek.key_id for kek in self.old_keks if kek.name == name)

    @property
    def pending_until_ms(self) -> int | None:
        """When the provider will destroy the last old KEK; None if no destruction is delayed."""
        return max((kek.until_ms for kek in self.old_keks if kek.until_ms is not None), default=None)

    def at(self, step: Step) -> Erasure:
        """Returns a copy of this erasure record with the given step marked as done."""
        return replace(self, step=step)

    def with_destroyed(self, key_id: str, until_ms: int | None) -> Erasure:
        """Returns a copy in which one old KEK is marked as destroyed, or as scheduled for `until_ms`."""
        keks = tuple(
            replace(kek, done=True, until_ms=until_ms) if kek.key_id == key_id else kek
            for kek in self.old_keks
        )
        return replace(self, old_keks=keks)


class ErasurePlan(NamedTuple):
    """A node's stored plan for shredding a topic. `names` are the key names whose KEKs must be destroyed;
    those KEKs are looked up at the provider later.
    """

    erasure: Erasure
    names: tuple[str, ...]


def remote_facts(key_ids: Iterable[str], plain_objects: bool) -> dict[str, Any] | None:
    """Returns what an erasure certificate says about a topic's data in the bucket: the ids of its keys, and
    whether some objects were unencrypted. None if the topic never had data there.
    """
    facts = {"remote_keys": sorted(key_ids), "plain_objects": plain_objects}
    return facts if any(facts.values()) else None


def partition_of(index: int, plaintext_history: bool, segments: Iterable[ErasedSegment]) -> ErasedPartition:
    """Describe a partition by its segments and their totals."""
    found = tuple(segments)
    size = sum(partition.stored_bytes for partition in found)
    return ErasedPartition(index, len(found), size, plaintext_history, found)


def with_formerly_plain(
    partition: ErasedPartition, known: Iterable[FormerlyPlain], more: int
) -> ErasedPartition:
    """Adds the formerly unencrypted segments to `partition`, omitting any that are still unencrypted."""
    present = {segment.base_offset for segment in partition.segments if segment.topic_key_id is None}
    rewritten = tuple(segment for segment in known if segment.base_offset not in present)
    return replace(
        partition,
        plaintext_history=partition.plaintext_history or bool(rewritten) or more > 0,
        formerly_plain=rewritten,
        formerly_plain_more=more,
    )


def mark_possibly_plain(partitions: Iterable[ErasedPartition]) -> list[ErasedPartition]:
    """Mark every partition as possibly once unencrypted. This is for a topic whose history is known only as a
    whole.
    """
    return [replace(partition, plaintext_history=True) for partition in partitions]


def limit_segment_lists(partitions: Iterable[ErasedPartition]) -> tuple[ErasedPartition, ...]:
    """Returns the partitions for an erasure certificate. Their lists of segments are left out if the topic
    has too many segments.
    """
    found = tuple(partitions)
    if sum(partition.segment_count for partition in found) <= SEGMENTS_LISTED_MAX:
        return found
    return tuple(replace(partition, segments=()) for partition in found)


def encode(erasure: Erasure) -> dict[str, Any]:
    """Converts an erasure to the JSON values that the key store saves."""
    fields = {"kind": KIND, "version": RECORD_VERSION, **asdict(erasure)}
    for optional in "part_of", "tenant", "remote", "caveats", "held_plain":
        if fields[optional] is None:
            del fields[optional]
    return {**fields, "topic_id": str(erasure.topic_id), "step": str(erasure.step)}


def decode(content: Mapping[str, Any]) -> Erasure:
    """The inverse of `encode`. Raises MalformedErasure."""
    try:
        fields = dict(content)
        kind, version = fields.pop("kind"), fields.pop("version")
        if kind != KIND or version != RECORD_VERSION:
            raise MalformedErasure(
                f"the key store records an operation {kind!r} of format {version!r}, this version knows"
                f" {KIND} {RECORD_VERSION}"
            )
        partitions = tuple(
            ErasedPartition(
                **{
                    **partition,
                    "segments": tuple(ErasedSegment(**each) for each in partition["segments"]),
                    "formerly_plain": tuple(
                        FormerlyPlain(**each) for each in partition.get("formerly_plain", ())
                    ),
                }
            )
            for partition in fields.pop("partitions")
        )
        return Erasure(
            topic_id=UUID(fields.pop("topic_id")),
            partitions=partitions,
            topic_key_ids=tuple(fields.pop("topic_key_ids")),
            old_keks=tuple(OldKek(**kek) for kek in fields.pop("old_keks")),
            step=Step(fields.pop("step")),
            **fields,
        )
    except MalformedErasure:
        raise
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise MalformedErasure(
            f"the stored operation is not a valid record of an erasure ({type(error).__name__})"
        ) from None
