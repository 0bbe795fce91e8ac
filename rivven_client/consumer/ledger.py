"""The ledger of a consumer's offsets. Every offset that is committed comes from here.

A partition gets its offsets when it is assigned. Each names the next record:

    processed <= delivered <= received

The records from `delivered` to `received` wait in the consumer. Those from `processed` to `delivered` are *in
hand*: the program has them, and has not shown yet that it succeeded. Apart from a seek, only that success
takes `processed` past a record. So no exit has to undo anything, and an unforeseen one repeats records.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

Place = tuple[str, int]
"""Topic and partition."""

Offsets = dict[Place, int]


class OffsetLedger:
    """How far each assigned partition is received, delivered and processed."""

    def __init__(self) -> None:
        self.received: Offsets = {}
        self.delivered: Offsets = {}
        self.processed: Offsets = {}
        self.confirmed: Offsets = {}
        """The offsets that the group is known to have."""

    def start_at(self, offsets: Mapping[Place, int]) -> None:
        """Sets the offsets of partitions that were assigned or sought."""
        self.processed |= offsets
        self.delivered |= offsets
        self.received |= offsets

    def remove(self, places: Iterable[Place]) -> None:
        """Forgets revoked partitions."""
        for place in places:
            self.received.pop(place, None)
            self.processed.pop(place, None)
            self.delivered.pop(place, None)

    def receive(self, ends: Mapping[Place, int]) -> None:
        """Notes that the records before `ends` have come from the broker."""
        self.received |= self._assigned(ends)

    def discard_waiting(self, places: Iterable[Place]) -> None:
        """Notes that the undelivered records of these partitions must be received again."""
        self.received |= {place: self.delivered[place] for place in places if place in self.received}

    def deliver(self, ends: Mapping[Place, int]) -> None:
        """Notes that the program has been given the records before `ends`."""
        self.delivered |= self._assigned(ends)

    def succeed(self) -> None:
        """Notes that the program has processed all that it has in hand."""
        self.processed |= self.delivered

    def pass_gap(self, place: Place, end: int) -> None:
        """Notes that there is no record from `received` to `end`, as at a transaction's marker."""
        start = self.received[place]
        if end > start and self.delivered[place] == start:
            self.received[place] = self.delivered[place] = end
            if self.processed[place] == start:
                self.processed[place] = end

    def commit(self, offsets: Mapping[Place, int]) -> None:
        """Notes that the program has committed these offsets, which shows its success too."""
        self.processed |= self._assigned(offsets)
        self.confirm(offsets)

    def confirm(self, offsets: Mapping[Place, int]) -> None:
        """Notes that the group has these offsets."""
        self.confirmed |= offsets

    def owed(self) -> Offsets:
        """Returns the processed offsets that the group is not known to have."""
        return self.unconfirmed(self.processed)

    def unconfirmed(self, offsets: Mapping[Place, int]) -> Offsets:
        """Returns those of `offsets` that the group is not known to have."""
        return {place: offset for place, offset in offsets.items() if self.confirmed.get(place) != offset}

    def _assigned(self, offsets: Mapping[Place, int]) -> Offsets:
        return {place: offset for place, offset in offsets.items() if place in self.received}
