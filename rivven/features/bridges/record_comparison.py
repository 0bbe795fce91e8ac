"""Finds out whether a source still has the records that its mirror ends with (ADR 0029).

Usually the last batch has the same checksum on both sides. If compaction has changed or removed that batch,
the newest records are compared by their keys: compaction removes a record only for a later one of its key.

In a topic that is not compacted, an erasure on either side may have removed any record. There the records
that both sides still have must be equal.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rivven.cluster.metadata.mirrors.bridges import TRUNCATED
from rivven.core.time_slices import iterate_with_pauses
from rivven.features.bridges import batches
from rivven.features.bridges.batches import CannotMirror, KeyEvent
from rivven.records.batch import BatchHeader, BytesLike, parse_header
from rivven.workers.pool import WorkerPool

if TYPE_CHECKING:
    from rivven.cluster.partition import Partition

COMPARED_OFFSETS = 4096
"""The number of a mirror's newest offsets whose record keys are compared with the source's."""
_READ_BYTES = 1 << 20


async def read_batch_at_offset(partition: Partition, offset: int) -> bytes:
    """Returns the first stored batch that ends at or after `offset`, or b"". Raises RivvenError."""
    log = partition.log
    if offset < log.log_start_offset:
        return b""
    read = await log.reader.read_from_disk(offset, 1, log.log_end_offset, at_least_one=True)
    return b"".join(read.buffers)


def diverged_error(offset: int) -> CannotMirror:
    return CannotMirror(f"{TRUNCATED}: it has other records at offset {offset}")


class KeyComparison:
    """Compares the record keys of mirror and source from offset `floor` to below `end`, over several fetches.

    `offset` is the next fetch offset. `compare_records` raises CannotMirror on divergence, and RivvenError
    for a retry.
    """

    def __init__(self, partition: Partition, workers: WorkerPool, floor: int, end: int) -> None:
        self._partition, self._workers, self._floor, self._end = partition, workers, floor, end
        self.offset = self._from = self._first = max(floor, end - COMPARED_OFFSETS)
        self._by_content = not partition.log.config.compacted
        self._theirs: list[KeyEvent] = []
        self._newest: BatchHeader | None = None
        """The last batch with records that the source cluster has below the compared range's `end`."""
        self.unmatched: dict[bytes, int] = {}
        """By key: the offsets of the records that only the mirror or only the source has. The source must
        have a later record for each of these keys.
        """

    async def compare_records(self, records: memoryview) -> bool:
        """Consumes the records fetched at `offset`. Returns whether the logs are now known to agree."""
        found: list[tuple[memoryview, BatchHeader]] = []
        try:
            async for each in iterate_with_pauses(batches.complete_batches(records, self.offset), 256):
                found.append(each)
        except CannotMirror:
            if not found:  # Otherwise the next fetch begins with the bad batch.
                raise
        if not found:
            return False
        reached = found[-1][1].last_offset + 1
        if self.offset < self._end:
            await self._collect_source_batches([each for each in found if each[1].base_offset < self._end])
            if reached < self._end:
                self.offset = reached
                return False
            if self._newest is None and self._from > self._floor:
                self.offset = self._from = max(self._floor, self._end - 4 * (self._end - self._from))
                self._theirs = []
                return False
            await self._compare_newest()
            await self._compare_keys()
        later = [batch for batch, header in found if header.base_offset >= self._end]
        if self.unmatched and later:
            for key in await self._workers.run("keys_among", later, tuple(self.unmatched)):
                del self.unmatched[key]
        self.offset = reached
        return not self.unmatched

    async def _collect_source_batches(self, found: list[tuple[memoryview, BatchHeader]]) -> None:
        if found and found[-1][1].last_offset >= self._end:
            raise diverged_error(self._end - 1)
        if compared := [batch for batch, header in found if header.last_offset >= self._first]:
            self._theirs += await self._read_key_events(compared)
        if newest := next((each for each in reversed(found) if each[1].record_count), None):
            self._newest = batches.rewrite_for_mirror(*newest, 0)

    async def _read_key_events(self, buffers: Sequence[BytesLike]) -> list[KeyEvent]:
        found: list[KeyEvent] = await self._workers.run("key_events", buffers, self._first, self._by_content)
        return found

    async def _compare_newest(self) -> None:
        theirs = self._newest
        if theirs and (
            batch := await read_batch_at_offset(self._partition, max(theirs.base_offset, self._floor))
        ):
            own = parse_header(batch)
            overlaps = own.record_count and own.base_offset <= theirs.last_offset
            if overlaps and not batches.is_same_batch(own, theirs):
                raise diverged_error(max(own.base_offset, theirs.base_offset))

    async def _compare_keys(self) -> None:
        own: list[KeyEvent] = []
        offset, reader = self._first, self._partition.log.reader
        while (read := await reader.read_from_disk(offset, _READ_BYTES, self._end, at_least_one=True)).size:
            own += await self._read_key_events([b"".join(read.buffers)])
            offset = read.next_offset
        own_keys, their_keys = ({at: key for at, _, key, _ in side} for side in (own, self._theirs))
        if differing := [at for at, key in their_keys.items() if own_keys.get(at, key) != key]:
            raise diverged_error(min(differing))
        if self._by_content:
            return
        # The mirror may have copied from a source replica that had compacted more than the current leader.
        self.unmatched = _live_keys(self._theirs, set(own_keys.values()))
        self.unmatched |= _live_keys(own, set(their_keys.values()))


def _live_keys(events: list[KeyEvent], without: set[bytes | None]) -> dict[bytes, int]:
    """Returns, by key, the offsets of the records that compaction keeps: the last committed record of each
    key, unless it is a tombstone.
    """
    held: dict[int, list[KeyEvent]] = {}
    committed: list[KeyEvent] = []
    for event in events:
        _, producer_id, key, commits = event
        if key is None:
            ended = held.pop(producer_id, [])
            committed += ended if commits else []
        elif producer_id >= 0:
            held.setdefault(producer_id, []).append(event)
        else:
            committed.append(event)
    last = {key: (offset, has_value) for offset, _, key, has_value in sorted(committed)}
    return {key: at for key, (at, has_value) in last.items() if key and has_value and key not in without}
