"""Finds the record with a given timestamp inside one batch, without stalling the event loop.

A log's time index leads only to a batch. To answer ListOffsets, `reader.LogReader` then needs that batch
*opened*: decompressed and walked record by record, which can take long. The two classes here implement its
interface for that, `context.BatchOpener`, and differ only in where the work runs.
"""

from __future__ import annotations

from typing import cast

from rivven.records.batch import parse_header
from rivven.records.timestamps import first_offset_with_timestamp, max_timestamp_offset, may_search_inline
from rivven.workers.pool import WorkerPool
from rivven.workers.threads import Threads, run_on_worker

JOB = "first_offset_with_timestamp"
OffsetAndTime = tuple[int, int] | None
"""The offset and the timestamp of the record that a lookup by time has found, or None if no record matches.
"""


class WorkerBatchOpener:
    """Decodes batches for lookups by timestamp in the broker's worker processes."""

    def __init__(self, workers: WorkerPool) -> None:
        self._workers = workers

    async def first_offset_with_timestamp(
        self, batch: bytes, timestamp: int, from_offset: int
    ) -> OffsetAndTime:
        if may_search_inline(parse_header(batch)):
            return first_offset_with_timestamp(batch, timestamp, from_offset)
        return cast(OffsetAndTime, await self._workers.run(JOB, batch, timestamp, from_offset))

    async def max_timestamp_offset(self, batch: bytes) -> OffsetAndTime:
        if may_search_inline(parse_header(batch)):
            return max_timestamp_offset(batch)
        return cast(OffsetAndTime, await self._workers.run("max_timestamp_offset", batch))


class ThreadBatchOpener:
    """Decodes batches on one thread, for offline tools and tests, which have no worker processes."""

    def __init__(self, threads: Threads) -> None:
        self._threads = threads
        self._worker = threads.worker("log-open")

    async def first_offset_with_timestamp(
        self, batch: bytes, timestamp: int, from_offset: int
    ) -> OffsetAndTime:
        return await run_on_worker(
            self._threads, self._worker, lambda: first_offset_with_timestamp(batch, timestamp, from_offset)
        )

    async def max_timestamp_offset(self, batch: bytes) -> OffsetAndTime:
        return await run_on_worker(self._threads, self._worker, lambda: max_timestamp_offset(batch))
