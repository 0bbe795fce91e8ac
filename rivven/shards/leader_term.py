"""Guards a coordinator's writes to its partition during one period of leadership, a *term*.

A coordinator keeps its state in memory, and its journal stores each change in a partition of an internal
topic. The journal reads and writes through a `Term`, on the event loop.

The memory matches the log only while nobody else has written there and every append has a known outcome. The
term ends when either is in doubt, and nothing is written through it afterwards. If this node still leads, the
coordinator then begins a new term, and loads the state from the log again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from rivven.cluster.partition import Partition
from rivven.cluster.partition_waiters import Committed
from rivven.errors import ErrorCode, RivvenError
from rivven.log.batch_search import ReadResult
from rivven.records.control import Marker

COMMIT_SECONDS = 5.0
"""How long an append waits for the followers: Kafka's default of offsets.commit.timeout.ms."""

OVERDUE_SECONDS = 5.0
"""How long a shard that waits for its followers reports as loading, before it is unavailable."""


class Term:
    """A `PartitionStore` for one leader epoch. `in_doubt` is called if an append fails or times out."""

    def __init__(self, partition: Partition, in_doubt: Callable[[], None]) -> None:
        self.partition = partition
        self.leader_epoch = partition.leader_epoch
        self._in_doubt = in_doubt
        self._began = asyncio.get_running_loop().time()
        self._appended = False
        """Whether anything was written in this period of leadership. Until then, only the shard's load waits
        for commits.
        """
        self._term_ended_error = False
        self._waiting: dict[Committed, asyncio.TimerHandle] = {}
        """The callbacks of appends that are not committed yet, each with the timer that ends the term."""
        self._deferred: Callable[[], None] | None = None
        """The journal's write that waits for the running sync."""

    @property
    def current(self) -> bool:
        """Whether the term goes on: it was not ended, and the partition still leads in its epoch."""
        return (
            not self._term_ended_error
            and self.partition.leads
            and self.partition.leader_epoch == self.leader_epoch
        )

    @property
    def overdue(self) -> bool:
        """Whether the load has waited so long for the followers that another node may lead by now."""
        waited = asyncio.get_running_loop().time() - self._began
        return waited >= OVERDUE_SECONDS and self.partition.high_watermark < self.log_end_offset

    @property
    def log_start_offset(self) -> int:
        return self.partition.log_start_offset

    @property
    def log_end_offset(self) -> int:
        return self.partition.log_end_offset

    @property
    def has_lost_records(self) -> bool:
        return self.partition.has_lost_records

    async def read_from(self, offset: int, max_bytes: int) -> ReadResult:
        return await self.partition.read_from(offset, max_bytes)

    def before_sync(self, write: Callable[[], None]) -> None:
        # Followers copy a batch as soon as it is written. So it waits only for a sync of this very log, which
        # would hold up its write anyway, and only behind an append whose timer ends the term if that hangs.
        if self._waiting and self.partition.log.writer.syncing:
            self._deferred = write
            self.partition.before_sync(self._write_deferred)
        else:
            asyncio.get_running_loop().call_soon(write)

    def _write_deferred(self) -> None:
        write = self._deferred
        self._deferred = None
        if write is not None:
            write()

    def _release_unguarded_write(self) -> None:
        """Ends the wait for a sync once no timer is left that would end the term if that sync hangs."""
        if self._deferred is not None and not self._waiting:
            asyncio.get_running_loop().call_soon(self._write_deferred)

    def append_internal(self, batch: bytearray, now_ms: int) -> int:
        return self._writable().append_internal(batch, now_ms)

    def append_marker(
        self, producer_id: int, producer_epoch: int, marker: Marker, now_ms: int, *, transaction_version: int
    ) -> int:
        return self._writable().append_marker(
            producer_id, producer_epoch, marker, now_ms, transaction_version=transaction_version
        )

    def _writable(self) -> Partition:
        if not self.current:
            raise _term_ended_error()
        self.partition.check_replicas()
        self._appended = True
        return self.partition

    def when_committed(self, last_offset: int, callback: Committed) -> None:
        if not self._appended:  # Loading waits for the records of earlier terms, however long that takes.
            self.partition.when_committed(last_offset, callback)
            return
        loop = asyncio.get_running_loop()

        def settled(error: RivvenError | None) -> None:
            # Without an entry, `end` has already failed this append.
            if timer := self._waiting.pop(callback, None):
                timer.cancel()
                callback(error)
                if error is not None:
                    loop.call_soon(self._end_on_unknown_outcome)
                self._release_unguarded_write()

        self._waiting[callback] = loop.call_later(COMMIT_SECONDS, self._end_on_unknown_outcome)
        self.partition.when_committed(last_offset, settled)

    def end(self) -> None:
        """Fail the appends that still wait. They may be committed all the same."""
        self._term_ended_error = True
        waiting = self._waiting
        self._waiting = {}
        for callback, timer in waiting.items():
            timer.cancel()
            callback(_term_ended_error())
        self._release_unguarded_write()

    def _end_on_unknown_outcome(self) -> None:
        """Ends the term because an append's outcome is unknown. The owner then loads the shard anew."""
        if not self._term_ended_error:
            self.end()
            self._in_doubt()


def _term_ended_error() -> RivvenError:
    return RivvenError(
        "the coordinator's partition has another leader now, or its followers are too slow to commit",
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
    )
