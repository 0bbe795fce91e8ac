"""The ledger of a consumer's offsets. Every offset that is committed comes from here.

A partition gets its offsets when it is assigned. Each names the next record:

    processed <= delivered <= received

The records from `delivered` to `received` wait in the consumer. Those from `processed` to `delivered` are *in
hand*: the program has them, and has not shown yet that it succeeded. Apart from a seek, only that success
takes `processed` past a record. So no exit has to undo anything, and an unforeseen one repeats records.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from rivven_client.types import PartitionByName

Offsets = dict[PartitionByName, int]


class OffsetLedger:
    """How far each assigned partition is received, delivered and processed."""

    def __init__(self) -> None:
        self.received: Offsets = {}
        self.delivered: Offsets = {}
        self.processed: Offsets = {}
        self.confirmed: Offsets = {}
        """The offsets that the group is known to have."""
        self._awaited: dict[PartitionByName, int | None] = {}
        """The offset that was last sent for each partition that is unconfirmed since a backward seek."""

    def start_at(self, offsets: Mapping[PartitionByName, int]) -> None:
        """Sets the offsets of partitions that were assigned or sought."""
        self.processed |= offsets
        self.delivered |= offsets
        self.received |= offsets

    def remove(self, partitions: Iterable[PartitionByName]) -> None:
        """Forgets revoked partitions."""
        for partition in partitions:
            self.received.pop(partition, None)
            self.processed.pop(partition, None)
            self.delivered.pop(partition, None)
            self._awaited.pop(partition, None)

    def receive(self, ends: Mapping[PartitionByName, int]) -> None:
        """Notes that the records before `ends` have come from the broker."""
        self.received |= self._only_assigned(ends)

    def discard_waiting(self, partitions: Iterable[PartitionByName]) -> None:
        """Notes that the undelivered records of these partitions must be received again."""
        self.received |= {
            partition: self.delivered[partition] for partition in partitions if partition in self.received
        }

    def deliver(self, ends: Mapping[PartitionByName, int]) -> None:
        """Notes that the program has been given the records before `ends`."""
        self.delivered |= self._only_assigned(ends)

    def mark_processed(self) -> None:
        """Notes that the program has processed all that it has in hand."""
        self.processed |= self.delivered

    def pass_gap(self, partition: PartitionByName, end: int) -> None:
        """Notes that there is no record from `received` to `end`, as at a transaction's marker."""
        start = self.received[partition]
        if end > start and self.delivered[partition] == start:
            self.received[partition] = self.delivered[partition] = end
            if self.processed[partition] == start:
                self.processed[partition] = end

    def commit(self, offsets: Mapping[PartitionByName, int]) -> None:
        """Notes that the program has committed these offsets, which shows its success too."""
        self.processed |= self._only_assigned(offsets)
        self.confirm(offsets)

    def confirm(self, offsets: Mapping[PartitionByName, int]) -> None:
        """Notes that the group has these offsets."""
        self.confirmed |= offsets
        for partition in offsets:
            self._awaited.pop(partition, None)

    def forget_confirmed(self, partition: PartitionByName, *, goes_back: bool) -> None:
        """Notes a seek. If it goes back, a late answer to an earlier commit must not hide that the group's
        offset is too high."""
        self.confirmed.pop(partition, None)
        if goes_back:
            self._awaited[partition] = None

    def note_sent(self, offsets: Mapping[PartitionByName, int]) -> None:
        """Notes an asynchronous commit of the consumer's own."""
        self._awaited |= {partition: at for partition, at in offsets.items() if partition in self._awaited}

    def note_answer(self, offsets: Mapping[PartitionByName, int]) -> None:
        """Notes that an asynchronous commit has succeeded. After a backward seek, only the last counts."""
        self.confirm(
            {partition: at for partition, at in offsets.items() if self._awaited.get(partition, at) == at}
        )

    def offsets_to_commit(self) -> Offsets:
        """Returns the processed offsets that the group is not known to have."""
        return self.unconfirmed(self.processed)

    def unconfirmed(self, offsets: Mapping[PartitionByName, int]) -> Offsets:
        """Returns those of `offsets` that the group is not known to have."""
        return {
            partition: offset
            for partition, offset in offsets.items()
            if self.confirmed.get(partition) != offset
        }

    def _only_assigned(self, offsets: Mapping[PartitionByName, int]) -> Offsets:
        return {partition: offset for partition, offset in offsets.items() if partition in self.received}
