"""The types with which a coordinator's records take part in a producer's transaction. Declarations only.

A producer may commit a group's offsets in its transaction. The group coordinator then writes them as
transactional records of that producer, and later the marker that commits or aborts them.
"""

from __future__ import annotations

from typing import Self

from msgspec import Struct

from rivven.machine.command import Command
from rivven.records.control import Marker
from rivven.shards.memory_pools import ChargedRecord


class ProducerEpoch(Struct, frozen=True, gc=False, array_like=True):
    """A producer id with its epoch, encoded as a pair. It is hidden from the garbage collector, because every
    transactional id keeps one."""

    id: int
    epoch: int


class TransactionEnded(Command[None], frozen=True):
    """A transaction marker for a partition. It is both a command and the resulting durable event."""

    producer: ProducerEpoch
    marker: Marker
    version: int = 1
    """The transaction version: 2 if the producer's epoch was bumped for this marker. It is not stored."""


class TransactionalRecord(ChargedRecord):
    """A journal record that belongs to a producer's transaction, or that transaction's marker. `part` names
    the producer or the marker, and is the same in all records of one journal entry.
    """

    part: ProducerEpoch | TransactionEnded

    @classmethod
    def of(
        cls,
        part: ProducerEpoch | TransactionEnded,
        key: bytes | None,
        value: bytes | None,
        principal: str = "",
        topic_id: bytes = b"",
    ) -> Self:
        record = cls(key, value)
        record.part = part
        record.principal = principal
        record.topic_id = topic_id
        return record
