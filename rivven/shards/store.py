"""The interface through which a coordinator's journal reads and writes its partition. Declarations only.

The group and transaction coordinators store their state in partitions of internal topics. On a single node
the partition itself implements this interface. In a cluster a `Term` wraps it, and refuses writes once this
node's leadership is in doubt.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from rivven.errors import RivvenError
from rivven.log.batch_search import ReadResult
from rivven.records.control import Marker


class PartitionStore(Protocol):
    """The part of `cluster.partition.Partition` that the journal needs."""

    @property
    def leader_epoch(self) -> int: ...

    @property
    def log_start_offset(self) -> int: ...

    @property
    def log_end_offset(self) -> int: ...

    @property
    def has_lost_records(self) -> bool:
        """Whether `rivven log repair` has declared records of this replica lost."""
        ...

    def before_sync(self, write: Callable[[], None]) -> None:
        """Calls `write` later, but so soon that what it appends is committed no later than an append now."""
        ...

    def append_internal(self, batch: bytearray, now_ms: int) -> int:
        """Append one batch; returns its last offset. A RivvenError means that nothing was written."""
        ...

    def append_marker(
        self, producer_id: int, producer_epoch: int, marker: Marker, now_ms: int, *, transaction_version: int
    ) -> int:
        """Appends the marker that commits or aborts a producer's transaction, and returns its offset. A
        RivvenError means that nothing was written.
        """
        ...

    def when_committed(self, last_offset: int, callback: Callable[[RivvenError | None], None]) -> None:
        """Call back, in offset order, once the offset is below the high watermark or never will be."""
        ...

    async def read_from(self, offset: int, max_bytes: int) -> ReadResult:
        """Whole committed batches from the one that contains or follows `offset`, at least one."""
        ...
