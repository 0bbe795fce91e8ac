"""What the transaction coordinator stores for a transactional id, and the commands that change it. Pure.

A Prepare state has the result and waits for the markers, and a Complete state follows them. `machine` has the
transitions.
"""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from rivven.machine.command import Command
from rivven.records.control import Marker
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded
from rivven.types import PartitionByName

NO_ID = -1
NOBODY = ProducerEpoch(NO_ID, -1)

FINAL_EPOCH = 32_767
"""No producer gets the highest epoch, so that its last transaction can still be fenced."""

Partitions = frozenset[PartitionByName]

NO_PARTITIONS: Partitions = frozenset()
"""The empty set that all idle transactional ids share. One for each would cost memory, and time in garbage
collections."""


class State(StrEnum):
    """The states of a transaction, with Kafka's names, in the order of their stored numbers."""

    EMPTY = "Empty"
    ONGOING = "Ongoing"
    PREPARE_COMMIT = "PrepareCommit"
    PREPARE_ABORT = "PrepareAbort"
    COMPLETE_COMMIT = "CompleteCommit"
    COMPLETE_ABORT = "CompleteAbort"


class StoredTransaction(Struct, frozen=True, gc=False):
    """A transactional id with its latest transaction. It is also the durable event that stores this."""

    transactional_id: str
    producer: ProducerEpoch
    timeout_ms: int
    updated_ms: int
    state: State = State.EMPTY
    partitions: Partitions = NO_PARTITIONS
    started_ms: int = -1
    former: ProducerEpoch = NOBODY
    """The producer id and epoch before the last bump, with which an unaware client may retry."""
    next_id: int = NO_ID
    """The producer id that takes over after the markers, when the epochs are used up."""
    version: int = 1
    """The transaction version: 2 if the epoch was bumped to end the transaction."""
    principal: str = ""
    """The principal that last initialised the producer. The id's memory is charged to it."""

    @property
    def ending(self) -> bool:
        """Whether the result is decided and its markers are being written."""
        return self.state is State.PREPARE_COMMIT or self.state is State.PREPARE_ABORT

    @property
    def open(self) -> bool:
        return self.state is State.ONGOING or self.ending

    @property
    def commits(self) -> bool:
        return self.state is State.PREPARE_COMMIT or self.state is State.COMPLETE_COMMIT

    @property
    def owner(self) -> ProducerEpoch:
        """The producer id and epoch that may begin the next transaction."""
        return self.producer if self.next_id == NO_ID else ProducerEpoch(self.next_id, 0)

    def marker(self, coordinator_epoch: int) -> TransactionEnded:
        return TransactionEnded(self.producer, Marker(self.commits, coordinator_epoch), self.version)


class IdExpired(Struct, frozen=True):
    """Durable: a transactional id was not used for a long time, or an operator has deleted it."""

    transactional_id: str


class TransactionCommand[Reply](Command[Reply], frozen=True):
    """A command about one transactional id, which selects the shard."""

    transactional_id: str


class InitProducer(TransactionCommand[ProducerEpoch], frozen=True):
    """Fence all earlier producers of an id; answered with the new `ProducerEpoch`."""

    timeout_ms: int
    producer: ProducerEpoch = NOBODY
    """The current id and epoch of a producer that is recovering from an error (KIP-360)."""
    fresh_id: int = NO_ID
    """An unused producer id. The coordinator fills it in only after the state machine has asked for one."""
    principal: str = ""


class AddPartitions(TransactionCommand[frozenset[PartitionByName]], frozen=True):
    """Add partitions to a transaction, or only verify them. The reply is those still not in it."""

    producer: ProducerEpoch
    partitions: Partitions
    verify_only: bool = False


class EndTransaction(TransactionCommand[ProducerEpoch], frozen=True):
    """Commit or abort a transaction. The reply is the `ProducerEpoch` for the next one."""

    producer: ProducerEpoch
    commit: bool
    version: int = 1
    fresh_id: int = NO_ID


class AbortTransaction(TransactionCommand[None], frozen=True):
    """An operator aborts an ongoing transaction, and fences its producer."""


class DeleteId(TransactionCommand[None], frozen=True):
    """An operator removes a transactional id that has no open transaction."""

    unused_ms: int = 0
    """The deletion is refused unless the transactional id has been unchanged for this long."""


class MarkersWritten(Command[None], frozen=True):
    """Tells the state machine that every partition has this transaction's marker, which completes the
    transaction.
    """

    transaction: StoredTransaction


class DescribeTransaction(TransactionCommand[StoredTransaction], frozen=True):
    """Look up a transactional id. The reply is its `StoredTransaction`."""


class ListTransactions(Command[list[StoredTransaction]], frozen=True):
    """List the transactional ids that begin with `prefix`. The reply is their `StoredTransaction`s."""

    prefix: str = ""


def by_topic(partitions: Partitions) -> dict[str, list[int]]:
    """Group partitions as sorted indexes by topic name."""
    topics: dict[str, list[int]] = {}
    for topic, index in sorted(partitions):
        topics.setdefault(topic, []).append(index)
    return topics
