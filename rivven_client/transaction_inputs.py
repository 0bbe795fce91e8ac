"""Tracks the records that a consumer has delivered since its last commit, for transactions.

Transactions only record their outcomes here, from any thread and without blocking. The consumer applies them
on its own thread, before it delivers or commits anything more.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from enum import Enum, auto

from rivven_client.failures import FailureKind, Unavailable
from rivven_client.types import PartitionByName


class BlockOutcome(Enum):
    """How a `with producer.transaction()` block ended."""

    COMMITTED = auto()
    ABORTED = auto()
    UNKNOWN = auto()
    """The commit got no response. The group's committed offsets will show the outcome."""
    INTERRUPTED = auto()
    """The transaction was aborted before `consumed()` added this consumer to it, probably while one of the
    consumer's records was being processed."""


class ConsumerInput:
    """Tracks the records that one consumer has delivered to the application but not yet committed, for
    transactions."""

    def __init__(self) -> None:
        self.begins: dict[PartitionByName, int] = {}
        """The first uncommitted offset of each partition, to which an abort rewinds."""
        self.outcomes: deque[BlockOutcome] = deque()
        """The transaction outcomes that the consumer has not applied yet."""
        self.doubtful: dict[PartitionByName, int] = {}
        """The offsets of a transaction whose commit got no answer, so that they may or may not be
        committed."""
        self.offered: dict[PartitionByName, int] = {}
        """The offsets that were last given to a transaction."""
        self.offered_count = 0
        self.committed_count = 0
        """The consumer's count of delivered records at two moments: when its offsets were last given to a
        transaction, and at the last commit or rewind."""
        self.transactional = self.closed = False
        self.in_block = False
        self.used = False
        """Whether the transaction that is about to commit has sent any records."""
        self.since = 0.0
        """A lower bound on the time at which the uncommitted records were delivered."""
        self._lost_at = 0.0
        self._spoiled = False
        self._undone: BlockOutcome | None = None
        """The transaction outcome that last rewound the consumer while the application still held
        delivered records."""

    def join(self) -> None:
        """Notes that a transaction added this consumer. Automatic commits stop from now on."""
        self.transactional = self.in_block = True

    def note_outcome(self, outcome: BlockOutcome) -> None:
        """Queues the outcome of a finished transaction for the consumer."""
        self.in_block = self.used = False
        self.outcomes.append(outcome)

    def check(self, began: float, failed_alone: float) -> None:
        """Raises Unavailable if the transaction that started at `began` must not commit this consumer's
        offsets.

        `failed_alone` is when a transaction of the same producer last failed before any consumer was added to
        it.
        """
        holds = self.offered_count != self.committed_count
        if self._spoiled or self._lost_at > began:
            why = "its consumer has lost partitions"
        elif (
            (self.since < failed_alone) if holds else (self.used and self._undone is BlockOutcome.INTERRUPTED)
        ):
            why = "a transaction failed before it had named this consumer, whose records come again"
        else:
            if self.used and not holds and self._undone is BlockOutcome.ABORTED:
                logging.getLogger("rivven_client").warning(
                    "a transaction sends records, and its consumer has handed out none since an abort set it "
                    "back: if it repeats the aborted block, that input is processed twice"
                )
            return
        raise Unavailable(f"the transaction is aborted and may be run again: {why}", FailureKind.BUSY)

    def committed(self, offsets: dict[PartitionByName, int], count: int) -> None:
        """Note that these offsets, which cover `count` records, are committed."""
        self.begins |= {
            partition: offset for partition, offset in offsets.items() if partition in self.begins
        }
        self.committed_count, self._spoiled, self._undone = count, False, None
        self.since = max(self.since, time.monotonic())

    def note_rewind(self, outcome: BlockOutcome, count: int) -> None:
        """Notes that the consumer has rewound to `begins`, after delivering `count` records in all."""
        held = count != self.committed_count
        if outcome is BlockOutcome.UNKNOWN:
            self.doubtful |= {key: at for key, at in self.offered.items() if self.begins.get(key, at) != at}
        self.committed({}, count)
        self._undone = outcome if held else None

    def note_recreated(self, partition: PartitionByName, start: int) -> None:
        """Notes that the partition's topic was created again, so that no outcome returns to an old offset."""
        self.begins[partition] = start
        self.doubtful.pop(partition, None)
        self.offered.pop(partition, None)

    def note_revoked(self, partitions: set[PartitionByName], count: int) -> None:
        """Notes revoked partitions, after `count` delivered records. Their new owner reads from the last
        commit, so no output derived from their uncommitted records may be committed."""
        if partitions:
            self.note_redelivery(count)
        for partition in partitions:
            self.doubtful.pop(partition, None)
            self.offered.pop(partition, None)

    def note_redelivery(self, count: int) -> None:
        """Notes that the uncommitted ones of `count` delivered records will be delivered again."""
        self._lost_at = time.monotonic()
        self._spoiled |= count != self.committed_count
