"""The count of a topic's records that a query could not use."""

from __future__ import annotations

from msgspec import Struct


class LeftOut(Struct):
    """Counts the records that a query could not use.

    The object is truthy if there are any, and its `str` is a warning for the user.
    """

    topic: str
    withheld: int = 0
    """Records that a mask could not parse, and that the broker therefore kept back."""
    undecodable: int = 0
    vanished: int = 0
    """Records that compaction, an erasure or a new mask took away while the query ran."""
    first: str = ""
    """The partition and offset of the first record that could not be decoded, and the reason."""

    def add_undecodable(self, partition: int, offset: int, reason: str) -> None:
        self.undecodable += 1
        self.first = self.first or f"partition {partition}, offset {offset}: {reason}"

    def __bool__(self) -> bool:
        return bool(self.withheld or self.undecodable or self.vanished)

    def __str__(self) -> str:
        counts = {
            "withheld by a mask": self.withheld,
            "compacted, erased or withheld during the query": self.vanished,
            f"could not be decoded (first at {self.first})": self.undecodable,
        }
        told = ", ".join(f"{count:,} {why}" for why, count in counts.items() if count)
        return f"{self.topic}: records left out: {told or 'none'}"
