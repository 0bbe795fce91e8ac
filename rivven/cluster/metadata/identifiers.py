"""The identifiers in the metadata: the id of the cluster, and the producer ids that are taken."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, ClassVar

from msgspec import Struct

from rivven.cluster.metadata.commands import InitialiseCluster, ReserveProducerIds
from rivven.cluster.metadata.interfaces import Decided, EventCodec, Image, struct_codec
from rivven.errors import InvalidRequest
from rivven.records.batch import LOCAL_PRODUCER_IDS

PRODUCER_IDS_PER_BLOCK_MAX = 100_000
"""The most producer ids in one reservation. Every restart wastes a block, and there are 2^48 ids."""


class ClusterInitialised(Struct, frozen=True, omit_defaults=True):
    """The first event of a cluster. `cluster_id` is 22 characters of base64url, as Kafka's."""

    cluster_id: str
    generation: int = 0
    """Rises with each restore from the bucket. In the bucket, a higher generation fences a lower one."""


class ProducerIdsReserved(Struct, frozen=True):
    """Event: the producer ids below `next_id` may be in use, and are never given out again."""

    next_id: int


class Identifiers:
    """The part of the metadata that holds the cluster id, which is set once, and the next free producer
    id.
    """

    codecs: ClassVar[tuple[EventCodec, ...]] = (
        struct_codec(ClusterInitialised, "cluster", "cluster_id"),
        EventCodec(
            ProducerIdsReserved,
            "producer-ids",
            lambda event: str(event.next_id),
            lambda event: {"next": event.next_id},
            lambda document: ProducerIdsReserved(document["next"]),
        ),
    )
    commands: ClassVar[tuple[type, ...]] = (InitialiseCluster, ReserveProducerIds)

    def __init__(self) -> None:
        self.version = 0
        self.cluster_id = ""
        self.generation = 0
        self.next_producer_id = 0

    def decide(self, command: Any, image: Image, now_ms: int) -> Decided:
        if isinstance(command, InitialiseCluster):
            if self.cluster_id:
                return (), self.cluster_id
            return (ClusterInitialised(command.cluster_id),), command.cluster_id
        first, count = self.next_producer_id, command.count
        if not 0 < count <= PRODUCER_IDS_PER_BLOCK_MAX or first > LOCAL_PRODUCER_IDS - count:
            raise InvalidRequest(
                "producer ids cannot be reserved: the requested count is out of range, or the ids are used up"
            )
        return (ProducerIdsReserved(first + count),), first

    def apply(self, event: Any, version: int) -> None:
        self.version = version
        match event:
            case ClusterInitialised(cluster_id, generation):
                self.cluster_id, self.generation = cluster_id, generation
            case ProducerIdsReserved(next_id):
                self.next_producer_id = next_id

    def events(self) -> Iterator[Any]:
        events: list[Any] = [ClusterInitialised(self.cluster_id, self.generation)] if self.cluster_id else []
        if self.next_producer_id:
            events.append(ProducerIdsReserved(self.next_producer_id))
        return iter(events)
