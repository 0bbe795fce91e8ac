"""The results of a search for people's records. `orders` makes erasure orders of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from rivven_client.erasure.near_misses import NearMiss
from rivven_client.erasure.orders import order_bodies
from rivven_client.erasure.people import People
from rivven_client.erasure.search_results import TopicMatches


class ListedRecord(NamedTuple):
    """A record that the erasure would remove. `found_by` has the places in which it matches."""

    topic: str
    partition: int
    offset: int
    timestamp: int
    found_by: tuple[str, ...]


class OptionCount(NamedTuple):
    """How many records one option of the search has found in a topic, and how many no other option has."""

    topic: str
    option: str
    records: int
    alone: int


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
    doubts: list[str] = field(default_factory=list)
    """Each warning and count of near misses, in words that hold no identifier and no data of a record."""
    places: list[str] = field(default_factory=list)
    """What was searched, without the identifiers, such as "field customer.id, ignoring case"."""
    near_misses: list[NearMiss] = field(default_factory=list)
    """Where records that are not listed contain an identifier, and which options would take them."""
    near_miss_records: int = 0
    """How many records are near misses, without those that are so only by chance."""
    chance_records: int = 0
    not_found: set[str] = field(default_factory=set, repr=False)
    """The identifiers that no listed record has."""
    letter_topics: list[TopicMatches] | None = field(default=None, repr=False)
    """The dead-letter topics that the search has added, even without a match. None if it was to add none."""
    late: ErasureFindings | None = field(default=None, repr=False)
    """The dead letters that have copied listed records while the orders were placed (`late_copies`)."""
    ids: list[str] = field(default_factory=list, repr=False)
    """The ids of the erasure orders. They are kept, so that ordering the same findings again adds nothing."""

    @property
    def records(self) -> int:
        """How many records the erasure orders for this search would list."""
        return sum(topic.records for topic in self.topics)

    @property
    def undecodable_records(self) -> int:
        return sum(topic.undecodable_records for topic in self.topics)

    @property
    def options(self) -> list[OptionCount]:
        """The count of each option in each topic, also of those that have found nothing."""
        counts = []
        for topic in self.topics:
            reasons = Counter(
                each for part in topic.partitions.values() for each in part.reasons[part.first :]
            )
            records = Counter({place.label: 0 for place in self.people.places if not topic.followed})
            for labels, count in reasons.items():
                records.update(dict.fromkeys(labels, count))
            counts += [OptionCount(topic.topic, label, n, reasons[label,]) for label, n in records.items()]
        return counts

    def matches(self) -> Iterator[ListedRecord]:
        """Yields each record that the erasure would remove."""
        for topic in self.topics:
            for number, part in sorted(topic.partitions.items()):
                for at in range(part.first, len(part.offsets)):
                    yield ListedRecord(
                        topic.topic, number, part.offsets[at], part.timestamps[at], part.reasons[at]
                    )

    def bodies(self, ticket: str) -> Iterator[dict[str, Any]]:
        """Yields the request body of each erasure order, as few as the broker's limits allow.

        Raises WrongArgument if the ticket contains an identifier.
        """
        return order_bodies(self, ticket)
