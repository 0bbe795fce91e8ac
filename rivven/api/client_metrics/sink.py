"""Queues what clients have pushed, for a worker process that sends it to the collector.

No answer waits for that process, because the client's next Produce would have to wait too.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from contextlib import suppress

from rivven.config.tracing import ClientMetricsConfig
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode, RivvenError
from rivven.records.compression import GZIP, LZ4, ZSTD, decompress
from rivven.records.decode_errors import InflateLimitExceeded, RecordsUnreadable
from rivven.telemetry import Metrics
from rivven.workers.pool import WorkerPool

_log = logging.getLogger("rivven.api")

CODECS = ZSTD, LZ4, GZIP
"""The accepted codecs, preferred first. Snappy is left out: parsing it in Python would slow the loop."""

PUSH_BYTES_MAX = 1 << 20
"""Limit (Metrics of clients): a metrics push, also when decompressed, in bytes.
Refusal: `TELEMETRY_TOO_LARGE` (118)."""

QUEUE_BYTES_MAX = 16 << 20
"""Pool (Metrics of clients): metrics pushes that wait for the collector, in bytes. Refusal: the metrics push
is dropped and counted. Share: a fixed limit, listed under Other limits. Kept in: api.client_metrics.sink."""

PRINCIPAL_BYTES_MAX = QUEUE_BYTES_MAX // 4
"""Limit (Metrics of clients): queued metrics pushes of one principal, in bytes. Refusal: the metrics push is
dropped and counted."""

CLOSE_SECONDS_MAX = 2.0

_SENDER_BYTES = 2048
"""The bytes that each metrics push is charged for its sender's attributes, so that tiny pushes fill the queue
too.
"""

_BATCH_BYTES = 1 << 20


class MetricsSink:
    """Queues pushed metrics, and drops undeliverable ones. Raises ValueError for an unreadable secret."""

    def __init__(self, config: ClientMetricsConfig, metrics: Metrics) -> None:
        authorization = config.authorization.reveal() if config.authorization else ""
        if not (authorization.isascii() and authorization.isprintable()):
            raise ValueError("the Authorization header must be one line of ASCII")
        self._collector = config.endpoint, config.ca_path and str(config.ca_path), authorization
        self._count = metrics.client_pushes
        self._workers = WorkerPool(start_failed=metrics.worker_start_failed)
        self._tasks = Tasks()
        self._queue: asyncio.Queue[tuple[dict[str, str], bytes]] = asyncio.Queue()
        self._bytes: Counter[str] = Counter()
        """The bytes that each principal has in the queue."""
        self._failing = False

    async def take(self, sender: dict[str, str], codec: int, pushed: bytes) -> ErrorCode:
        try:
            payload = await self._workers.run_on_thread(lambda: decompress(codec, pushed, PUSH_BYTES_MAX))
        except InflateLimitExceeded:
            return ErrorCode.TELEMETRY_TOO_LARGE
        except RecordsUnreadable:
            return ErrorCode.INVALID_RECORD
        principal, size = sender["principal"], len(payload) + _SENDER_BYTES
        if (
            self._bytes[principal] + size > PRINCIPAL_BYTES_MAX
            or self._bytes.total() + size > QUEUE_BYTES_MAX
        ):
            self._count("dropped", 1)
        else:
            self._bytes[principal] += size
            self._queue.put_nowait((sender, payload))
            if not self._tasks:
                self._tasks.spawn(self._run(), "client metrics")
        return ErrorCode.NONE

    async def _run(self) -> None:
        while True:
            batch: list[tuple[dict[str, str], bytes]] = []
            sizes: Counter[str] = Counter()
            while not batch or (not self._queue.empty() and sizes.total() < _BATCH_BYTES):
                sender, payload = await self._queue.get()
                batch.append((sender, payload))
                sizes[sender["principal"]] += len(payload) + _SENDER_BYTES
            await self._send(batch)
            self._bytes -= sizes
            for _ in batch:
                self._queue.task_done()

    async def _send(self, batch: list[tuple[dict[str, str], bytes]]) -> None:
        try:
            sent = await self._workers.run("export_metrics", *self._collector, batch)
        except (OSError, RivvenError) as error:
            if not self._failing:
                _log.warning("metrics of clients are dropped until the collector takes them: %s", error)
            self._failing = True
            self._count("failed", len(batch))
        else:
            self._failing &= not sent
            self._count("sent", sent)
            self._count("invalid", len(batch) - sent)

    async def close(self) -> None:
        """Sends the queued metrics at shutdown.

        A collector that does not answer must not keep the process alive.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_SECONDS_MAX):
                await self._queue.join()
        await self._tasks.cancel_all()
        await self._workers.close()
