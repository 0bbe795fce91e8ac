"""The records that an erasure search has found in a topic, by their offsets."""

from __future__ import annotations

from array import array
from bisect import bisect_left
from dataclasses import dataclass, field

AS_LETTER = "dead letter of a match"
AS_UNDECODABLE = "undecodable"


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

    reasons: list[tuple[str, ...]] = field(default_factory=list, repr=False)
    """For each match, the labels of the places with an identifier, or `AS_LETTER` or `AS_UNDECODABLE`."""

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
    disputed: int = 0
    """How many records match only by their key, while a field that is searched names somebody else."""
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
