"""Applies the outcomes of transactions to a consumer's ledger."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from rivven_client.consumer.buffer import RecordBuffer
from rivven_client.consumer.librdkafka_calls import offsets_of, to_topic_partitions
from rivven_client.consumer.offset_ledger import OffsetLedger
from rivven_client.consumer.reachability import ASK_S_MAX
from rivven_client.failures import (
    NotAllowed,
    from_kafka_error,
)
from rivven_client.transaction_inputs import BlockOutcome, ConsumerInput
from rivven_client.types import PartitionByName

if TYPE_CHECKING:
    from confluent_kafka import Consumer


RETRY_S = 0.1


class InputRewinder:
    """Rewinds a consumer to its last commit when a transaction fails. It runs on the consumer's thread."""

    def __init__(
        self,
        known: ConsumerInput,
        ledger: OffsetLedger,
        buffer: RecordBuffer,
        move: Callable[[PartitionByName, int], None],
    ) -> None:
        self._input = known
        self._ledger = ledger
        self._buffer = buffer
        self._move = move

    def act_on_outcomes(self) -> None:
        """Apply the outcomes of finished transactions: note committed offsets, or seek back after an abort or
        an unknown outcome.
        """
        known = self._input
        while known.outcomes:
            outcome = known.outcomes[0]
            if outcome is BlockOutcome.COMMITTED:
                self._ledger.confirm(known.offered)
                if known.offered_count == self._buffer.count:
                    self._ledger.mark_processed()
                known.committed(known.offered, known.offered_count)
            elif outcome is BlockOutcome.INTERRUPTED and known.used:
                # The application has read nothing since the abort, and continues with the records that it
                # holds.
                known.since = time.monotonic()
            else:
                for partition, offset in list(self._ledger.delivered.items()):
                    if known.begins[partition] != offset:
                        self._move(partition, known.begins[partition])
                known.note_rewind(outcome, self._buffer.count)
                self._buffer.poll_at = 0.0
            known.outcomes.popleft()

    def resolve_doubt(self, committer: Consumer) -> bool:
        """Resolve a transaction commit that got no response: seek past its offsets if the group has them.

        Returns False while the outcome is unknown. A broker reports a group's offsets only after the
        transactions that contain them have ended.
        """
        from confluent_kafka import KafkaException

        doubtful = self._input.doubtful
        try:
            parts = committer.committed(to_topic_partitions(doubtful), ASK_S_MAX)
        except KafkaException as raised:
            if isinstance(failure := from_kafka_error(raised.args[0]), NotAllowed):
                raise failure from None
            time.sleep(RETRY_S)  # The error may have come at once.
            return False
        if any(part.error for part in parts):
            return False
        for partition, offset in offsets_of(parts).items():
            if offset == doubtful[partition]:
                self._move(partition, offset)
                self._input.begins[partition] = offset
        doubtful.clear()
        return True
