"""Builds the fetch response for one follower and partition: batches, or an order to truncate or reset."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from rivven.cluster.replication.leader_state import Leadership, misses_tombstones
from rivven.cluster.replication.messages import Diverged, Part, Position, Restart, Skipped
from rivven.cluster.replication.replica import Replica
from rivven.cluster.replication.throttle import ByteRate
from rivven.errors import StorageFailed
from rivven.log.aborted_transactions import Aborted, decode_entries, empty_aborted_batches
from rivven.log.batch_search import ReadResult
from rivven.log.corrected_timestamps import times_path
from rivven.log.files import Buffer
from rivven.log.partition_log import PartitionLog
from rivven.log.segment import RELATIVE_OFFSET_MAX
from rivven.log.store import LoadedLog
from rivven.records.batch import CorruptBatch, crc_matches, gap_batch, iterate_batches
from rivven.records.stored_timestamps import with_true_timestamps
from rivven.workers.threads import run_on_worker

READ_BYTES = 1 << 20
IN_STEP_BYTES_MAX = 64 << 10
"""The most bytes that are copied for a follower in step. More are read once for all (`SharedReads`)."""
SHARED_BYTES_MAX = 16 << 20
"""The memory limit for batches that are cached for followers."""


def _has_wrong_times(log: PartitionLog, loaded: LoadedLog, result: ReadResult) -> bool:
    """Whether the batches' segment has corrected timestamps in a times file, which is not replicated."""
    if not result.size or result.first_offset >= loaded.segments[-1].base_offset:
        return False
    segment = loaded.segments[loaded.segment_number(result.first_offset)]
    if segment.index is None:  # The times file is loaded only together with the index.
        try:
            return log.context.files.exists(times_path(segment.data.path))
        except OSError as error:
            raise log.context.refused(error, "the broker's disk refused the read") from error
    return segment.wrong_timestamps


async def _aborted_without_marker(log: PartitionLog) -> list[Aborted]:
    """Returns the aborted transactions whose abort markers were lost in a log repair. On a follower, the
    producer's next commit would make their records visible."""
    return [
        each
        for part in log.usable().notes.lost_ranges
        for each in decode_entries(await log.aborted_entries(part.first_offset, part.next_offset))
        if part.first_offset <= each.marker_offset < part.next_offset
    ]


def _may_lack_markers(log: PartitionLog, offset: int) -> bool:
    lost_ranges = log.usable().notes.lost_ranges
    return bool(lost_ranges and log.transactions) and any(offset < part.first_offset for part in lost_ranges)


class SharedReads:
    """A cache that lets all followers share one buffer: the producer's, or the one read for the first
    follower. It holds only uncommitted batches, which compaction never changes."""

    def __init__(self) -> None:
        self._reads: dict[tuple[Leadership, int], tuple[ReadResult, int]] = {}
        self._bytes = 0

    def clear(self) -> None:
        self._reads.clear()
        self._bytes = 0

    def keep_written(self, replica: Replica, leadership: Leadership) -> None:
        """Moves the batches of `replica.unwritten` that have been written to the segment into the cache."""
        while replica.unwritten and replica.unwritten[0].next_offset <= replica.log.written_end:
            result = replica.unwritten.pop(0)
            self._cache_read(leadership, result.first_offset, result, len(leadership.counted) - 1)

    def _cache_read(self, leadership: Leadership, offset: int, result: ReadResult, takers: int) -> None:
        if takers > 0 and self._bytes < SHARED_BYTES_MAX:
            self._reads[leadership, offset] = result, takers
            self._bytes += result.size

    def read(self, replica: Replica, leadership: Leadership, offset: int, size: int) -> ReadResult | None:
        """Returns written batches from `offset`, or None if a thread must read them. Raises RivvenError."""
        log, fresh = replica.log, offset >= replica.high_watermark
        result: ReadResult | None
        if fresh and (shared := self._reads.pop((leadership, offset), None)):
            result, takers = shared
            self._bytes -= result.size
        else:
            result = log.reader.read(offset, size, log.written_end, at_least_one=True)
            if result is None or _has_wrong_times(log, loaded := log.usable(), result):
                return None
            if loaded.notes.lost_ranges and _may_lack_markers(log, offset):
                return None
            takers = len(leadership.counted) - 1
        if takers > 1 and fresh and result.size:
            self._cache_read(leadership, offset, result, takers - 1)
        return result


class FollowerCursor:
    """The leader's fetch state for one follower and partition: the follower's reported end offset (its
    position), and the offsets last sent to it.
    """

    __slots__ = (
        "_cold",
        "_skip",
        "allowance",
        "awaits_batches",
        "diverged",
        "in_step",
        "leadership",
        "node",
        "position",
        "rates",
        "replica",
        "sent_end",
        "told_committed",
        "told_remote_end",
        "told_start",
    )

    def __init__(
        self,
        node: int,
        replica: Replica,
        leadership: Leadership,
        position: Position,
        diverged: Diverged | None,
    ) -> None:
        self.node = node
        self.replica = replica
        self.leadership = leadership
        self.diverged = diverged
        self.move_to(position)
        self.in_step = False
        """Whether the follower was in step (see `leader`) when it reported the position."""
        self.rates: Sequence[ByteRate] = ()
        self.allowance = 0
        """The bytes that the replication throttles (`rates`) have granted for the next response. It is 0
        without a throttle.
        """
        self._cold: tuple[tuple[int, int], ReadResult] | None = None
        """Batches that were read from the disk for the follower, with their offset and the `tombstones_end`
        for which they are valid.
        """
        self._skip: Restart | None = None

    def move_to(self, position: Position) -> None:
        """Stand for a position for which nothing has been sent yet."""
        self.position = position
        self.awaits_batches = True
        """True while no batches have been sent for this position, and none are being read from the disk."""
        self.sent_end = -1
        """The end offset of the batches that were sent for this position, or -1."""
        self.told_committed = position.high_watermark
        self.told_start = position.log_start
        self.told_remote_end = position.remote_end

    @property
    def valid(self) -> bool:
        return self.replica.leadership is self.leadership and self.node in self.leadership.followers

    @property
    def due(self) -> bool:
        """Whether the follower needs a response now: batches, or an order to truncate or reset its log."""
        log, position = self.replica.log, self.position
        return self.awaits_batches and (
            position.end < log.written_end
            or self.diverged is not None
            or self.leadership.must_restart(self.node, log, position)
        )

    @property
    def stale(self) -> bool:
        """Whether the follower's high watermark, log start or remote end is outdated, which is not urgent."""
        replica = self.replica
        if self.told_committed < replica.high_watermark:
            return True
        if replica.remote is None:
            return self.told_start < replica.log.log_start_offset
        return self.told_start < replica.remote.start or self.told_remote_end != replica.remote.trusted_end

    def offsets_update(self) -> Part:
        """Returns a response part without batches, and notes its offsets as sent."""
        position, replica = self.position, self.replica
        committed = self.told_committed = replica.high_watermark
        start = self.told_start = replica.log_start_offset
        part = Part(position.partition, position.leader_epoch, position.end, committed, start)
        part.diverged = self.diverged
        if replica.remote is not None:
            part.remote_end, part.era = replica.remote.trusted_end, replica.remote.era
        self.told_remote_end = part.remote_end
        return part

    def take_if_caught_up(self, buffers: list[Buffer]) -> Part | None:
        """A shortcut for a follower that is in step: returns the part that `take` would, and adds its batches
        to `buffers`. Returns None, having done nothing, unless the follower lacks a few small cached batches.
        """
        replica, position = self.replica, self.position
        log, offset = replica.log, position.end
        if not (self.in_step and self.awaits_batches and replica.leadership is self.leadership):
            return None
        # Since the position was accepted, the follower may have left the ISR, or come to need a reset.
        if self.node not in self.leadership.row.synced or replica.remote is not None:
            return None
        start, end, tail, loaded = log.log_start_offset, log.written_end, log.tail_cache, log.loaded
        if offset < start or position.tombstones_end != log.tombstones_end or tail is None or loaded is None:
            return None
        # An older segment may have corrected timestamps, and a repaired log may lack markers.
        if offset < loaded.segments[-1].base_offset or loaded.notes.lost_ranges:
            return None
        batches = tail.read_range(offset, end, IN_STEP_BYTES_MAX)
        if batches is None:
            return None
        buffers.append(batches)
        self.awaits_batches, self.sent_end = False, end
        self.told_committed, self.told_start = replica.high_watermark, start
        epochs = tuple(loaded.epochs.between(offset, end))
        return Part(
            position.partition,
            position.leader_epoch,
            offset,
            replica.high_watermark,
            start,
            len(batches),
            epochs,
        )

    def _new_log_start(self) -> int | None:
        """Returns the offset at which a follower begins a new log, skipping the records that are in remote
        storage.

        This applies if it is empty, or lacks records that only remote storage has. Returns None if it skips
        nothing. Raises RivvenError.
        """
        remote, end = self.replica.remote, self.position.end
        if remote is None or (end and end >= self.replica.local_start_offset):
            return None
        return remote.bootstrap_offset()

    async def _prepare_skip(self, boundary: int) -> None:
        from rivven.cluster.tiering.replica_bootstrap import producer_snapshot_at

        log, remote = self.replica.log, self.replica.remote
        assert remote is not None
        start, epochs = remote.start, log.usable().epochs.between(0, boundary)
        skipped = Skipped(start, remote.era, await producer_snapshot_at(log, boundary))
        self._skip = Restart(boundary, epochs, log.tombstones_end, skipped)

    async def read_from_disk(self) -> None:
        """Does the disk read that `take` needs, on a thread, and keeps the result. Raises RivvenError."""
        if (boundary := self._new_log_start()) is not None:
            await self._prepare_skip(boundary)
            return
        log, position = self.replica.log, self.position
        restarts = self.leadership.must_restart(self.node, log, position)
        offset = log.log_start_offset if restarts else position.end
        wanted = offset, log.tombstones_end
        aborted = await _aborted_without_marker(log) if _may_lack_markers(log, offset) else []
        end = log.written_end
        result = await log.reader.read_from_disk(offset, self.allowance or READ_BYTES, end, at_least_one=True)
        if _has_wrong_times(log, log.usable(), result):
            job = partial(with_true_timestamps, b"".join(result.buffers))
            result = result._replace(
                buffers=[await run_on_worker(log.context.threads, log.context.readers, job)]
            )
        if aborted:
            empty = partial(empty_aborted_batches, aborted, b"".join(result.buffers))
            batches = await run_on_worker(log.context.threads, log.context.readers, empty)
            result = result._replace(buffers=[batches], size=len(batches))
        self._cold = wanted, result if result.size else ReadResult([], 0, end, end)

    def take(self, reads: SharedReads, max_bytes: int, now: float) -> tuple[Part, list[Buffer]] | None:
        """Returns this partition's part of the next response to the follower, with its batches.

        Returns None if `read_from_disk` must first read them from the disk. Raises RivvenError.
        """
        if self.diverged is not None:
            return self.offsets_update(), []
        replica, leadership, position = self.replica, self.leadership, self.position
        if replica.remote is not None and self._new_log_start() is not None:
            part = self.offsets_update()
            part.restart, self._skip = self._skip, None
            ready = part.restart is not None and part.restart.offset >= replica.local_start_offset
            return (part, []) if ready else None
        log = replica.log
        restarts = leadership.must_restart(self.node, log, position)
        offset = log.log_start_offset if restarts else position.end
        cold, self._cold = self._cold, None
        if cold and cold[0] == (offset, log.tombstones_end):
            result = cold[1]
        elif found := reads.read(replica, leadership, offset, self.allowance or READ_BYTES):
            result = found
        else:
            return None
        first = result.first_offset if result.size or result.first_offset > offset else log.written_end
        part, epochs = self.offsets_update(), log.usable().epochs
        begin = min(offset, first)  # The log start offset may lie inside a batch.
        if restarts and (begin != position.end or misses_tombstones(log, position)):
            part.restart = Restart(begin, epochs.between(0, begin), log.tombstones_end)
            return part, []
        if begin < position.end:  # Only a log repair leaves a follower's end inside a batch.
            part.diverged = Diverged(position.last_epoch, begin)
            return part, []
        if first > position.end:
            far = max(first, result.next_offset) - position.end > RELATIVE_OFFSET_MAX
            if far or not result.size or first >= replica.high_watermark:
                result = self._gap_batch(min(first, position.end + RELATIVE_OFFSET_MAX))
        buffers, part.size, end = list(result.buffers), result.size, result.next_offset
        while end < log.written_end and part.size < max_bytes and not self.allowance:
            more = reads.read(replica, leadership, end, READ_BYTES)
            if more is None or not more.size or more.first_offset != end:
                break
            buffers += more.buffers
            part.size, end = part.size + more.size, more.next_offset
        if position.got_damage:
            self._verify_batches(buffers)
        if end == log.written_end and self.node not in leadership.counted:
            leadership.hold_high_watermark(self.node, now)
        part.epochs = tuple(epochs.between(position.end, end))
        self.sent_end = end
        return part, buffers

    def _gap_batch(self, end: int) -> ReadResult:
        """Returns an empty batch that ends at `end`, which advances the follower's log over an offset gap."""
        batch = gap_batch(end - 1, self.replica.log.epoch_for_offset(end - 1))
        return ReadResult([batch], len(batch), end - 1, end)

    def _verify_batches(self, buffers: list[Buffer]) -> None:
        """Verifies batches that a follower reported as corrupt, and takes the log offline if they are.
        A read checks no unencrypted batch's base offset, so a follower may see that corruption first."""
        log, batches, end = self.replica.log, b"".join(buffers), self.position.end
        try:
            for at, header in iterate_batches(batches):
                if header.base_offset < end or not crc_matches(batches, at, header):
                    raise CorruptBatch("the batch has a wrong checksum or base offset")
                end = header.last_offset + 1
        except CorruptBatch as error:
            log.take_offline(f"{log.path}, the batch at offset {end}: {error}")
            raise StorageFailed("the log of this partition is offline") from error
