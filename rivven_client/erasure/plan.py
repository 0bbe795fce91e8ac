"""The results of a search for people's records, and the erasure orders that are made from them.

Neither holds a person's identifier.
"""

from __future__ import annotations

import secrets
from array import array
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from rivven_client.erasure.people import People

ORDER_OFFSETS, ORDER_PARTITIONS, ORDER_TOPICS, ORDER_COPIES = 20_000, 5_000, 100, 50
"""The broker's limits for one erasure order: the most offsets, partitions, topics and known copies."""
ORDER_BYTES = 900_000
"""The bytes available for partitions and offsets in an erasure order's request body, which may have 1 MiB."""
_PARTITION_BYTES, _COPY_CHARACTERS = 130, 200


@dataclass(slots=True)
class PartitionMatches:
    """The records that an erasure search has matched in one partition.

    The offsets from `start` to before `end` were all searched, and the arrays have one entry for each match.
    """

    start: int
    end: int
    offsets: array[int] = field(default_factory=lambda: array("q"))
    timestamps: array[int] = field(default_factory=lambda: array("q"))
    checksums: array[int] = field(default_factory=lambda: array("I"), repr=False)
    """The CRC of each match's key and value, to recognise a copy in a dead letter. They stay in this process.
    """

    @property
    def first(self) -> int:
        """The index of the first match that retention has not deleted during the search."""
        return bisect_left(self.offsets, self.start)


@dataclass(slots=True)
class TopicMatches:
    """The result of an erasure search for one topic.

    `followed` marks a dead-letter topic that the search has added by itself.
    """

    topic: str
    topic_id: str
    compacted: bool
    partitions: dict[int, PartitionMatches]
    followed: bool = False
    searched: int = 0
    undecodable: dict[str, tuple[int, int, int]] = field(default_factory=dict)
    """The records that could not be searched.

    For each reason it has their number, and the partition and offset of the first.
    """

    @property
    def records(self) -> int:
        return sum(len(each.offsets) - each.first for each in self.partitions.values())

    @property
    def undecodable_records(self) -> int:
        return sum(count for count, _, _ in self.undecodable.values())


@dataclass(slots=True)
class ErasureFindings:
    """The result of a search for people's records.

    `undecodable` says what is done with the records that could not be searched.
    """

    people: People = field(repr=False)
    undecodable: str
    topics: list[TopicMatches] = field(default_factory=list)
    identifiers_found: int = 0
    warnings: list[str] = field(default_factory=list)
    copies: list[str] = field(default_factory=list)
    """The known copies of the records elsewhere, which an erasure order would not remove."""
    ids: list[str] = field(default_factory=list, repr=False)
    """The ids of the erasure orders. They are kept, so that ordering the same findings again adds nothing."""

    @property
    def records(self) -> int:
        """How many records the erasure orders for this search would list."""
        return sum(topic.records for topic in self.topics)

    @property
    def undecodable_records(self) -> int:
        return sum(topic.undecodable_records for topic in self.topics)

    def bodies(self, ticket: str) -> Iterator[dict[str, Any]]:
        """Yields the request body of each erasure order, as few as the broker's limits allow.

        Raises WrongArgument if the ticket contains an identifier.
        """
        self.people.check_ticket(ticket)
        copies = [each[:_COPY_CHARACTERS] for each in self.copies]
        if len(copies) > ORDER_COPIES:
            copies[ORDER_COPIES - 1 :] = [f"{len(copies) - ORDER_COPIES + 1} more"]
        kept = {each.topic: each.undecodable_records * (self.undecodable != "erase") for each in self.topics}
        for number, topics in enumerate(_packed(self.topics)):
            if number == len(self.ids):
                self.ids.append(secrets.token_hex(16))
            count = sum(kept[each["topic"]] for each in topics)
            yield {
                "id": self.ids[number],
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
