"""Gives an idempotent producer time to repeat a missing batch before it is told of the gap.

A node may refuse one batch, become the leader, and then find a gap before the next. librdkafka answers
OUT_OF_ORDER_SEQUENCE_NUMBER by sending all its open batches again under a new producer epoch, and so doubles
those that the former leader had stored. After an error that can be retried, it repeats them as they were.
"""

from __future__ import annotations

from rivven.cluster.partition import Partition
from rivven.errors import ErrorCode, RivvenError
from rivven.records.batch import BatchHeader

PATIENCE_MS = 5_000
"""Clients wait at most a second before they retry. A gap that lasts longer than this is real."""

REMEMBERED = 10_000


class SequenceGaps:
    """When each gap was first seen."""

    def __init__(self) -> None:
        self._since_ms: dict[tuple[object, ...], int] = {}

    def answer(
        self, error: RivvenError, partition: Partition, header: BatchHeader, now_ms: int
    ) -> RivvenError:
        """The error to tell the producer of a batch that the log has refused."""
        if error.code != ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
            return error
        known = partition.log.usable().producers.get(header.producer_id)
        assert known is not None  # Any sequence is taken from an unknown producer.
        gap = partition.topic_id, partition.index, partition.leader_epoch, known.batches[-1].last_offset
        since_ms = self._since_ms.setdefault(gap, now_ms)
        if len(self._since_ms) > REMEMBERED:
            del self._since_ms[next(iter(self._since_ms))]
        if abs(now_ms - since_ms) >= PATIENCE_MS:
            return error
        return RivvenError(error.message, ErrorCode.NOT_LEADER_OR_FOLLOWER)
