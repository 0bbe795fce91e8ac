"""The plan for applying erasure certificates again after a restore, which `certificate_check` makes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from rivven_client.erasure.offset_verdicts import DOUBTS, OffsetVerdict
from rivven_client.erasure.orders import order_bodies
from rivven_client.erasure.search_results import TopicMatches


class UnprovedOffsets(NamedTuple):
    """Offsets of a certificate that are not ordered, although the erased data may be back."""

    topic: str
    partition: int
    verdict: OffsetVerdict
    offsets: list[int]

    @property
    def reason(self) -> str:
        return DOUBTS[self.verdict]


class UnsearchedOffsets(NamedTuple):
    """The offsets from `start` to before `end`, which are back although they were deleted before the search.

    The certificate's order removed what was left of them. Nobody knows whose they are.
    """

    topic: str
    partition: int
    start: int
    end: int


@dataclass(slots=True)
class RepeatedErasure:
    """What one certificate needs now. `topics` has what its new orders list, if it needs any."""

    file: str
    certificate_id: str
    ticket: str
    undecodable_records: int
    copies: list[str]
    doubts: list[str]
    places: list[str]
    verdicts: Counter[OffsetVerdict] = field(default_factory=Counter)
    topics: list[TopicMatches] = field(default_factory=list)
    letters: Counter[str] = field(default_factory=Counter)
    """By topic, how many dead letters about its records are ordered, beyond those that it lists."""
    unproved: list[UnprovedOffsets] = field(default_factory=list)
    unsearched: list[UnsearchedOffsets] = field(default_factory=list)
    ids: list[str] = field(default_factory=list, repr=False)
    """The ids of the erasure orders. They are kept, so that ordering the same plan again adds nothing."""
    undecodable: str = field(default="keep", repr=False)
    people: None = field(default=None, repr=False)

    @property
    def records(self) -> int:
        return self.verdicts[OffsetVerdict.SAME] + self.letters.total()

    @property
    def unproved_records(self) -> int:
        return sum(len(each.offsets) for each in self.unproved)


@dataclass(slots=True)
class Reapplication:
    """The result of comparing erasure certificates with a restored cluster. Each gets its own orders."""

    certificates: list[RepeatedErasure] = field(default_factory=list)
    open_orders: list[str] = field(default_factory=list)
    """The ids of the orders that were open already, and that remove some of the records."""
    warnings: list[str] = field(default_factory=list)
    unread_letter_topics: list[str] = field(default_factory=list)
    """The dead-letter topics that the caller may not read unmasked."""
    passed_over: list[str] = field(default_factory=list)
    """What the folders of certificates hold that was not read."""

    @property
    def records(self) -> int:
        """How many records the erasure orders would list."""
        return sum(each.records for each in self.certificates)

    @property
    def needs_orders(self) -> bool:
        return any(each.topics for each in self.certificates)

    @property
    def proved(self) -> bool:
        """Whether all that the certificates had removed is gone, or will be once the orders are complete."""
        if self.unread_letter_topics:
            return False
        return not any(each.unproved or each.unsearched for each in self.certificates)

    def bodies(self) -> Iterator[dict[str, Any]]:
        """Yields the request body of each erasure order."""
        for each in self.certificates:
            for body in order_bodies(each, each.ticket):
                yield body | {"undecodable": each.undecodable_records}
