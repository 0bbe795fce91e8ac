"""Tells whether erasure orders list a record, for those who would otherwise copy it. Pure.

An order removes only the offsets that it lists. A copy that is made after its search would outlive it, so
dead letters and redrives ask here first. Cancelled and failed orders do not count: their records stay.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple
from uuid import UUID

from rivven.cluster.metadata.erasure_orders import ErasureOrder, ErasureOrders
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_settings import ERASABLE
from rivven.cluster.metadata.topic_state import Topic
from rivven.log.erasure import record_list

RecordFate = Literal["unlisted", "listed", "erased"]
"""A record is `listed` while an open order names it, and `erased` once such an order is complete."""


class OrderedOffsets(NamedTuple):
    """Some offsets of one partition that an order lists."""

    order: ErasureOrder
    complete: bool
    offsets: set[int]


def may_be_listed(image: MetadataImage, topic: Topic) -> bool:
    """Whether an order lists records of the topic, or could do so at any moment."""
    if topic.configs.get(ERASABLE) == "true":
        return True
    return any(each.topic_id == topic.topic_id for order in _effective_orders(image) for each in order.topics)


def orders_listing(
    image: MetadataImage, topic_id: UUID, partition: int, offsets: Sequence[int]
) -> Iterator[OrderedOffsets]:
    """Yields each open or complete order that lists some of a partition's ascending `offsets`.

    An order's tombstones count too, because they hold the keys.
    """
    status = image.of(ErasureOrders).status
    for order in _effective_orders(image):
        topics = (topic for topic in order.topics if topic.topic_id == topic_id)
        for part in (each for topic in topics for each in topic.ranges if each.partition == partition):
            nearby = b"".join(
                record_list.between(records, offsets[0], offsets[-1] + 1)
                for records in (part.records, part.tombstones)
            )
            if nearby and (found := set(offsets).intersection(record_list.offsets(nearby))):
                yield OrderedOffsets(order, status[order.key].state == "complete", found)


def erasure_state_of(image: MetadataImage, topic_id: UUID, partition: int, offset: int) -> RecordFate:
    orders = list(orders_listing(image, topic_id, partition, [offset]))
    if not orders:
        return "unlisted"
    return "erased" if any(each.complete for each in orders) else "listed"


def _effective_orders(image: MetadataImage) -> list[ErasureOrder]:
    return image.of(ErasureOrders).in_state("waiting", "running", "complete")
