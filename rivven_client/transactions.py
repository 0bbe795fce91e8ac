"""`Transaction`, which a program gets inside a producer's transaction block."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Protocol

from rivven_client.failures import (
    FailureKind,
    Refused,
    WrongArgument,
)
from rivven_client.transaction_inputs import ConsumerInput

if TYPE_CHECKING:
    from confluent_kafka import TopicPartition


class Reader(Protocol):
    """A consumer whose offsets a transaction can commit."""

    def places(self) -> tuple[list[TopicPartition], Any]:
        """Returns the offsets to commit, and librdkafka's consumer group metadata."""


class Transaction:
    """One transaction, to which consumers can add what they have read."""

    def __init__(self) -> None:
        self._readers: list[Reader] = []
        self.inputs: list[ConsumerInput] = []
        self.began = time.monotonic()
        self.left = False

    def consumed(self, reader: Reader) -> None:
        """Commits the consumer's offsets, as of the block's end, with this transaction. An abort rewinds the
        consumer, so that those records are delivered again."""
        if self.left:
            raise Refused("the transaction has ended: call consumed() inside its block", FailureKind.INVALID)
        if not callable(getattr(reader, "places", None)):
            raise WrongArgument(f"consumed() takes a consumer, not {type(reader).__name__}")
        if reader in self._readers:
            return
        self._readers.append(reader)
        if isinstance(found := getattr(reader, "input", None), ConsumerInput):
            found.join()
            self.inputs.append(found)

    def offsets(self) -> list[tuple[list[TopicPartition], Any]]:
        """Returns each added consumer's offsets to commit, with its group metadata."""
        return [reader.places() for reader in self._readers]
