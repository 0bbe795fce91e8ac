"""The results of a search for people's records. `orders` makes erasure orders of them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from rivven_client.erasure.found import TopicMatches
from rivven_client.erasure.orders import order_bodies
from rivven_client.erasure.people import People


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
        return order_bodies(self, ticket)
