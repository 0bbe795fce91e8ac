"""Keeps the later batches of an idempotent producer from overtaking its first one.

A partition takes any sequence from a producer that it does not know. If it refuses the first batch, and
becomes able to append just before the second arrives, the first could never be written.
"""

from __future__ import annotations

from rivven.cluster.partition import Partition
from rivven.errors import ErrorCode, RivvenError
from rivven.records.batch import BatchHeader, CorruptBatch, parse_header

BATCHES_BEHIND = 4
"""An idempotent producer has at most five batches in flight for one partition."""

REMEMBERED = 10_000
"""A refusal matters only until the batches behind it have arrived, so the oldest can be forgotten."""

_PASSING = (
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.NOT_ENOUGH_REPLICAS,
)


class FirstBatches:
    """The first batches that this node has refused, and how many more it will refuse behind each."""

    def __init__(self) -> None:
        self._refused: dict[tuple[int, ...], int] = {}

    def refused(self, topic: str, index: int, records: memoryview | None, code: ErrorCode) -> None:
        """Note a refusal. The batch need not have been validated."""
        if code not in _PASSING or records is None:
            return
        try:
            header = parse_header(records)
        except CorruptBatch:
            return
        if header.producer_id >= 0 and header.base_sequence == 0:
            self._refused[_key(topic, index, header)] = BATCHES_BEHIND
            if len(self._refused) > REMEMBERED:
                del self._refused[next(iter(self._refused))]

    def check(self, partition: Partition, header: BatchHeader) -> None:
        """Raises an error that every producer retries, if this batch would overtake."""
        key = _key(partition.topic_name, partition.index, header)
        left = self._refused.pop(key, 0)
        if left and header.base_sequence and partition.log.usable().producers.get(header.producer_id) is None:
            self._refused[key] = left - 1
            raise RivvenError("the producer's first batch must come first", ErrorCode.NOT_LEADER_OR_FOLLOWER)


def _key(topic: str, index: int, header: BatchHeader) -> tuple[int, ...]:
    """The name is not kept, because that of an unknown topic can be very long."""
    return hash(topic), index, header.producer_id, header.producer_epoch
