"""The caveats of an erasure order: what its certificate must admit beside the records that it lists. Pure.

An order stores all of them in one list of sentences, `copies`, where the first words tell the kind. Orders
and certificates of every release have this form, so those words never change.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

_PLACE = "places that were not searched; one that was: "
_DOUBT = "a doubt of the search: "
_SEARCH_AGAIN = "what is to be searched again: "
_NAMES_COPIERS = "what transforms and bridges copy while the order is open"
_QUOTED = "a copy: "
"""Precedes a known copy whose own words would pass for one of the broker's sentences."""


@dataclass(slots=True)
class OrderCaveats:
    """An order's caveats by kind. The first three are the requester's word, the others the broker's."""

    copies: list[str] = field(default_factory=list)
    """The copies of the records that the search knew of, and that the order does not remove."""
    doubts: list[str] = field(default_factory=list)
    """Why the search may have missed records."""
    places: list[str] = field(default_factory=list)
    """The keys, headers and fields that were searched."""
    search_again: list[str] = field(default_factory=list)
    """Where transforms and bridges may have put copies while the order was open."""
    names_copiers: bool = False
    """Whether `search_again` may have names, because the requester may list all transforms and bridges."""

    @classmethod
    def from_sentences(cls, sentences: Iterable[str]) -> OrderCaveats:
        caveats = cls()
        for sentence in sentences:
            if sentence == _NAMES_COPIERS:
                caveats.names_copiers = True
            elif sentence.startswith(_SEARCH_AGAIN):
                caveats.search_again.append(sentence.removeprefix(_SEARCH_AGAIN))
            elif sentence.startswith(_DOUBT):
                caveats.doubts.append(sentence.removeprefix(_DOUBT))
            elif sentence.startswith(_PLACE):
                caveats.places.append(sentence.removeprefix(_PLACE))
            else:
                caveats.copies.append(sentence)
        return caveats

    def sentences(self) -> tuple[str, ...]:
        return (
            *(
                _QUOTED + each if each.startswith((_SEARCH_AGAIN, _NAMES_COPIERS)) else each
                for each in self.copies
            ),
            *(_DOUBT + each for each in self.doubts),
            *(_PLACE + each for each in self.places),
            *(_SEARCH_AGAIN + each for each in self.search_again),
            *([_NAMES_COPIERS] if self.names_copiers else []),
        )
