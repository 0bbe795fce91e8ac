"""Reads and writes the subscriptions and assignments that classic consumers embed as bytes in JoinGroup and
SyncGroup. Pure.

A classic group only passes these bytes on. A group of type `consumer` (KIP-848) must understand them, because
there the broker assigns the partitions.

A client in a tenant's namespace knows a topic by its *local* name, whereas the broker uses a *stored* name
with the namespace's prefix. Names in requests are translated when they are parsed, but names inside these
bytes are not, so that is done here.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any
from uuid import UUID

from rivven.cluster.metadata.image import MetadataImage
from rivven.errors import ErrorCode, RivvenError
from rivven.groups import group as classic
from rivven.groups.commands import Partitions, Subscription
from rivven.groups.consumer.group import Classic, ConsumerMember
from rivven.groups.settings import MEMBER_BYTES_MAX, TOPICS_MAX
from rivven.groups.subscription import interned
from rivven.protocol.codec import parse_embedded, write_data
from rivven.protocol.exceptions import ProtocolError
from rivven.protocol.messages.consumer_records import ConsumerProtocolAssignment, ConsumerProtocolSubscription
from rivven.protocol.namespaces import Translation
from rivven.protocol.schema import Data


def read_member(
    group_id: str, member: classic.Member, image: MetadataImage
) -> tuple[ConsumerMember, Partitions]:
    """Returns a classic member as a `ConsumerMember`, and the partitions that it owned when it joined."""
    read = _parse(ConsumerProtocolSubscription, member.protocols[0][1])
    translation = image.translation_for(group_id)
    converted = ConsumerMember(
        member.instance_id,
        read.rack_id or None,
        member.client_id,
        member.client_host,
        Subscription(interned(frozenset(map(translation.stored_topic, read.topics)))),
        member.rebalance_timeout_ms,
        classic=Classic(member.session_timeout_ms, member.protocols),
    )
    return converted, _partitions_by_topic_id(read.owned_partitions, image, translation)


def read_assignment(group_id: str, data: bytes, image: MetadataImage) -> tuple[Partitions, bytes | None]:
    """Parse a classic assignment. Returns its partitions, and the user data of the client's assignor."""
    if not data:
        return {}, None
    read = _parse(ConsumerProtocolAssignment, data)
    return _partitions_by_topic_id(
        read.assigned_partitions, image, image.translation_for(group_id)
    ), read.user_data


def write_assignment(
    group_id: str, partitions: Mapping[UUID, Collection[int]], image: MetadataImage
) -> bytes:
    """Encode a classic assignment in version 0, which all clients read. Later ones have the same fields."""
    translation = image.translation_for(group_id)
    topics = [
        ConsumerProtocolAssignment.TopicPartition(
            topic=translation.local_topic(topic.name), partitions=sorted(indexes)
        )
        for topic_id, indexes in partitions.items()
        if (topic := image.topics_by_id.get(topic_id)) and not topic.kept and translation.knows(topic.name)
    ]
    assignment = ConsumerProtocolAssignment(assigned_partitions=topics, user_data=b"")
    return bytes(2) + write_data("ConsumerProtocolAssignment", 0, assignment)


def _parse(layout: type[Data], data: bytes) -> Any:
    """Parse a subscription or assignment. Both begin with version and topic count; newer ones add fields."""
    # A version newer than the newest known is read as that one, and its added fields are ignored.
    version = min(int.from_bytes(data[:2], signed=True), layout.__versions__[1])
    if int.from_bytes(data[2:6]) <= TOPICS_MAX and len(data) <= MEMBER_BYTES_MAX:
        with suppress(ProtocolError):
            return parse_embedded(layout.__name__, version, data, 2)
    raise RivvenError(
        "a member is not a consumer, or has too many topics: its subscription or assignment cannot be read",
        ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
    )


def _partitions_by_topic_id(entries: list[Any], image: MetadataImage, translation: Translation) -> Partitions:
    found: dict[UUID, set[int]] = {}
    for entry in entries:
        if entry.partitions and (topic := image.topics.get(translation.stored_topic(entry.topic))):
            found.setdefault(topic.topic_id, set()).update(entry.partitions)
    return {topic_id: frozenset(indexes) for topic_id, indexes in found.items()}
