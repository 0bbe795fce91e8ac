"""Makes erasure orders of the results of a search. No order holds a person's identifier."""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from rivven_client.erasure.found import TopicMatches
from rivven_client.erasure.people import People

ORDER_OFFSETS, ORDER_PARTITIONS, ORDER_TOPICS, ORDER_COPIES = 20_000, 5_000, 100, 50
"""The broker's limits for one erasure order: the most offsets, partitions, topics and known copies."""
ORDER_BYTES = 900_000
"""The bytes available for partitions and offsets in an erasure order's request body, which may have 1 MiB."""
_PARTITION_BYTES, _COPY_CHARACTERS = 130, 200


class OrderedFindings(Protocol):
    """What orders are made of. `ErasureFindings` explains the fields."""

    people: People
    undecodable: str
    topics: list[TopicMatches]
    copies: list[str]
    doubts: list[str]
    places: list[str]
    ids: list[str]


def order_bodies(plan: OrderedFindings, ticket: str) -> Iterator[dict[str, Any]]:
    """Yields the request body of each erasure order, as few as the broker's limits allow.

    Raises WrongArgument if the ticket contains an identifier.
    """
    plan.people.check_ticket(ticket)
    copies = [each[:_COPY_CHARACTERS] for each in plan.copies]
    if len(copies) > ORDER_COPIES:
        copies[ORDER_COPIES - 1 :] = [f"{len(copies) - ORDER_COPIES + 1} more"]
    kept = {each.topic: each.undecodable_records * (plan.undecodable != "erase") for each in plan.topics}
    for number, topics in enumerate(_packed(plan.topics)):
        if number == len(plan.ids):
            plan.ids.append(secrets.token_hex(16))
        count = sum(kept[each["topic"]] for each in topics)
        yield {
            "id": plan.ids[number],
            "ticket": ticket,
            "undecodable": count,
            "copies": copies,
            "topics": topics,
        }


def _packed(topics: Sequence[TopicMatches]) -> Iterator[list[dict[str, Any]]]:
    """Splits the matches into orders within the broker's limits, and yields each order's list of topics.

    Each order that has some offsets of a topic lists all its partitions, unless they are too many.
    """
    order: list[dict[str, Any]] = []
    offsets = partitions = size = 0
    for topic in topics:
        numbers = sorted(topic.partitions)
        for at in range(0, len(numbers), ORDER_PARTITIONS):
            parts = {number: topic.partitions[number] for number in numbers[at : at + ORDER_PARTITIONS]}
            left = (
                (n, p.offsets[i], p.timestamps[i])
                for n, p in parts.items()
                for i in range(p.first, len(p.offsets))
            )
            match = next(left, None)
            # Each turn adds one entry for these partitions, even without a match, to record that they were
            # searched. Matches that do not fit go into the next order.
            while True:
                room = size + (len(parts) + 1) * _PARTITION_BYTES < ORDER_BYTES and offsets < ORDER_OFFSETS
                if not room or partitions + len(parts) > ORDER_PARTITIONS or len(order) == ORDER_TOPICS:
                    yield order
                    order, offsets, partitions, size = [], 0, 0, 0
                rows: dict[int, dict[str, Any]] = {
                    n: {"partition": n, "start": p.start, "end": p.end, "offsets": [], "timestamps": []}
                    for n, p in parts.items()
                }
                order.append(
                    {"topic": topic.topic, "topic_id": topic.topic_id, "partitions": [*rows.values()]}
                )
                partitions, size = partitions + len(parts), size + len(parts) * _PARTITION_BYTES
                while match is not None and offsets < ORDER_OFFSETS and size < ORDER_BYTES:
                    rows[match[0]]["offsets"].append(match[1])
                    rows[match[0]]["timestamps"].append(match[2])
                    offsets, size = offsets + 1, size + len(f"{match[1]}, {match[2]}, ")
                    match = next(left, None)
                if match is None:
                    break
    if order:
        yield order
