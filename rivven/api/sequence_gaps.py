"""Gives an idempotent producer time to repeat a missing batch, if the cluster may have caused the gap.

A node may refuse one batch, become the leader, and then find a sequence gap before the next. librdkafka
answers OUT_OF_ORDER_SEQUENCE_NUMBER by resending all in-flight batches under a new producer epoch, which
duplicates those that the former leader had stored. After a retriable error, it resends them unchanged.

So a gap gets a retriable error if this node refused the missing batch, or if the batch may be stuck at the
former leader. Any other gap is the producer's fault, and is reported at once.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from rivven.cluster.partition import Partition
from rivven.errors import ErrorCode, RivvenError
from rivven.records.batch import BatchHeader, parse_header

PATIENCE_MS = 5_000
"""How long a sequence gap gets a retriable error. Clients retry within a second, so a longer gap is real."""

REMEMBERED = 10_000

_RETRIED = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.KAFKA_STORAGE_ERROR)
_SEQUENCE_MASK = 0x7FFF_FFFF


def _event_loop_time_ms() -> int:
    return round(1000 * asyncio.get_running_loop().time())


class SequenceGaps:
    """Tracks the batches that were refused with a retriable error, and when each gap was first seen."""

    def __init__(self) -> None:
        self._since_ms: dict[tuple[object, ...], int] = {}
        self._refused: dict[tuple[str, int, int, int, int], None] = {}
        self._unknown: dict[tuple[object, ...], tuple[int, int]] = {}
        """For producers that a log does not know: the first refusal's time, and the lowest sequence."""

    def refused(
        self, topic: str, index: int, batch: memoryview | BatchHeader | None, error: RivvenError
    ) -> None:
        """Remembers a batch that was refused with a retriable error.

        Its producer will send it again, and the producer's later batches may arrive first.
        """
        if batch is None or error.code not in _RETRIED:
            return
        with suppress(RivvenError):
            header = batch if isinstance(batch, BatchHeader) else parse_header(batch)
            if header.producer_id >= 0:
                key = topic, index, header.producer_id, header.producer_epoch, header.base_sequence
                self._refused[key] = None
                if len(self._refused) > REMEMBERED:
                    del self._refused[next(iter(self._refused))]

    def check_first(self, partition: Partition, header: BatchHeader) -> None:
        """Raises an error that every producer retries, if this batch may overtake the producer's first.

        A log takes any sequence from an unknown producer, because its state may have expired. But its first
        batch may also have been refused, or hang at the former leader. A producer retries its oldest open
        batch first, so nothing is missing if the lowest refused sequence comes again.
        """
        sequence = header.base_sequence
        if header.producer_id < 0 or not sequence or not partition.leads:
            return
        if partition.log.usable().producers.get(header.producer_id) is not None:
            return
        key = partition.log.key, partition.leader_epoch, header.producer_id, header.producer_epoch
        steady_ms = _event_loop_time_ms()
        if key in self._unknown:
            since_ms, lowest = self._unknown[key]
            if sequence == lowest or steady_ms - since_ms >= PATIENCE_MS:
                del self._unknown[key]
                return
            self._unknown[key] = since_ms, min(sequence, lowest)
        else:
            if len(self._unknown) >= REMEMBERED:
                oldest, (since_ms, _) = next(iter(self._unknown.items()))
                if steady_ms - since_ms < PATIENCE_MS:
                    return  # If refusals were forgotten before their retries, nobody would get through.
                del self._unknown[oldest]
            self._unknown[key] = steady_ms, sequence
        raise RivvenError(
            "the batch is out of sequence: the producer's oldest batch must come first",
            ErrorCode.NOT_LEADER_OR_FOLLOWER,
        )

    def answer(self, error: RivvenError, partition: Partition, header: BatchHeader) -> RivvenError:
        """Returns the error for a batch that the log refused: a retriable one if the gap is excusable."""
        if error.code != ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
            return error
        known = partition.log.usable().producers.get(header.producer_id)
        assert known is not None  # Any sequence is taken from an unknown producer.
        expected = 0
        if known.batches and known.epoch == header.producer_epoch:
            expected = (known.batches[-1].last_sequence + 1) & _SEQUENCE_MASK
        missing = partition.topic_name, partition.index, header.producer_id, header.producer_epoch, expected
        led_ms = 1000 * (asyncio.get_running_loop().time() - partition.led_since)
        inherited = known.last_offset < partition.epoch_start and led_ms < PATIENCE_MS
        if missing not in self._refused and not inherited:
            return error
        gap = partition.topic_id, partition.index, partition.leader_epoch, known.last_offset
        steady_ms = _event_loop_time_ms()
        since_ms = self._since_ms.setdefault(gap, steady_ms)
        if len(self._since_ms) > REMEMBERED:
            del self._since_ms[next(iter(self._since_ms))]
        if steady_ms - since_ms >= PATIENCE_MS:
            return error
        return RivvenError(error.message, ErrorCode.NOT_LEADER_OR_FOLLOWER)
