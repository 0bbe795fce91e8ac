"""Turns a backup's metadata into the metadata of the restored cluster. No I/O.

One node, the founder, starts with every partition. The other nodes count as replaced, and each partition is
being reassigned to its old replicas. So the founder serves at once, and joining nodes restore replication.

`__transaction_state` is restored empty, so that no producer continues in a log that lacks its batches.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from rivven.cluster.metadata.audit_trail_hashes import REPLACED, AuditHeadKept
from rivven.cluster.metadata.bucket_folders import FolderReleased
from rivven.cluster.metadata.bucket_key_holders import History, RemoteKeyState, storage_before_restore
from rivven.cluster.metadata.commands import DeleteTopic
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.identifiers import (
    PRODUCER_IDS_LEAP,
    ClusterInitialised,
    Identifiers,
    ProducerIdsReserved,
)
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.key_operations import KeyOrder, KeyOrders, MemberKeys, OrderPart
from rivven.cluster.metadata.lost_schema_ids import skip_schema_ids
from rivven.cluster.metadata.nodes import ENCRYPTED, ClusterChanged, NodeChanged, NodeEvent, member_of
from rivven.cluster.metadata.partition_state import NO_LEADER, PartitionRow, exclude_nodes
from rivven.cluster.metadata.placement import RECOVERY_LEAP
from rivven.cluster.metadata.regions import Location
from rivven.cluster.metadata.replica_history import Holders, TopicHolders
from rivven.cluster.metadata.tenants.deletions import ShardsCleared
from rivven.cluster.metadata.topic_settings import ALWAYS
from rivven.cluster.metadata.topics import Placed, TopicDeleted

_OF_A_CLUSTER = NodeEvent | Placed | TopicHolders | MemberKeys | KeyOrder | OrderPart


def restored_events(
    image: MetadataImage,
    generation: int,
    founder: int | None,
    location: Location,
    left_out: Collection[UUID],
    epoch_of: Callable[[UUID, int], int],
    now_ms: int,
) -> Iterator[Any]:
    """Yields the metadata events that found a restored cluster, from the backup's metadata `image`. The
    topics `left_out` are deleted from `image` first. `founder` is the first node's id, or None for a single
    node.
    """
    for topic_id in left_out:
        _omit_topic(image, topic_id)
    yield ClusterInitialised(image.cluster_id, generation)
    yield ProducerIdsReserved(image.of(Identifiers).next_producer_id + PRODUCER_IDS_LEAP)
    for event in image.events():
        if isinstance(event, ClusterInitialised | ProducerIdsReserved | Location):
            continue
        if isinstance(event, AuditHeadKept):
            # Every trail starts anew. A cluster remembers the former ones, so that a search names them.
            # A single node's new trail would look truncated against the old head.
            if event.member and founder is not None:
                yield event if event.left else replace(event, left=REPLACED, left_ms=now_ms)
            continue
        if isinstance(event, ShardsCleared):
            continue  # The restored group shards may predate their cleanup, which must then run again.
        if isinstance(event, TopicHolders) and not image.nodes.by_id:
            continue  # A single node writes them only for `topics_once_unencrypted`.
        if isinstance(event, RemoteKeyState):
            yield replace(event, holders=dict.fromkeys(event.holders, ()))  # Holders register anew.
        elif not isinstance(event, _OF_A_CLUSTER):
            yield event
        elif founder is not None:
            yield from _translate_event(event, image, founder, location, epoch_of)
    # Even after a clean stop the node may have run again without reaching the bucket. Each earlier restore
    # of the same snapshot may have issued ids too.
    yield from skip_schema_ids(image, losses=generation - image.of(Identifiers).generation)


def topics_once_unencrypted(image: MetadataImage) -> dict[UUID, History]:
    """Returns the topics of a backup that may have had unencrypted records: "plain" where the backup says so,
    and "unknown" where it does not say.
    """
    found: dict[UUID, History] = {}
    for topic_id in image.topics_by_id:
        holders, earlier = image.of(Holders).by_topic.get(topic_id), storage_before_restore(image, topic_id)
        if earlier == "plain" or (holders is not None and holders.plain):
            found[topic_id] = "plain"
        elif earlier == "unknown" or holders is None:
            found[topic_id] = "unknown"
    return found


def _omit_topic(image: MetadataImage, topic_id: UUID) -> None:
    """Deletes a topic and all references to it from `image`, but leaves its objects in the bucket."""
    machine = MetadataMachine(image.broker)
    machine.image, internal = image, image.topics_by_id[topic_id].internal
    deletion = DeleteTopic(topic_id, despite=ALWAYS)
    for event in [TopicDeleted(topic_id)] if internal else machine.decide(deletion, 0, 0).events:
        if not isinstance(event, FolderReleased):
            image.apply(event)


def _translate_event(
    event: Any, image: MetadataImage, founder: int, location: Location, epoch_of: Callable[[UUID, int], int]
) -> Iterator[Any]:
    nodes = image.nodes
    counter = nodes.counter + RECOVERY_LEAP
    match event:
        case ClusterChanged(level):
            yield ClusterChanged(level, counter)
        case NodeChanged(node):
            if node.beside is None:  # A machine registers its extra processes anew.
                lost = replace(node, member=0, fingerprint="", address="", epoch=0, alive=False)
                yield NodeChanged(
                    replace(
                        lost,
                        draining=False,
                        throttle=0,
                        defaults={ENCRYPTED: "true", **location.as_defaults()},
                    )
                )
        case Placed(topic_id, rows):
            moves = []
            for index, row in rows:
                target = tuple(dict.fromkeys(nodes.require_node(node).machine for node in row.target))
                moves.append((index, _reassignment_row(target, founder, epoch_of(topic_id, index), row)))
            yield Placed(topic_id, tuple(moves))
        case MemberKeys():
            yield replace(event, keks=())
        case KeyOrder(operation="shred") if image.of(KeyOrders).awaited(event, nodes):
            # The founder may reuse an old node's KEKs, so the pending shred order must reach it too.
            yield replace(event, members=(*event.members, member_of(founder, counter + 1)))
        case _:
            yield event


def _reassignment_row(target: tuple[int, ...], founder: int, epoch: int, old: PartitionRow) -> PartitionRow:
    removing = () if founder in target else (founder,)
    return PartitionRow(
        target + removing,
        (founder,),
        NO_LEADER,
        epoch,
        old.partition_epoch + RECOVERY_LEAP,
        adding=exclude_nodes(target, (founder,)),
        removing=removing,
    )
