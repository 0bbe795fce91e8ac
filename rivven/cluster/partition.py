"""One partition as the API layer sees it: the log, its high watermark, its waiters, and append order.

Records below the high watermark are *committed*: consumers may read them, and producers are told so. On a
single node, records are committed as soon as its disk has them. In a cluster, the subclass
`replication.replica.Replica` also waits for the ISR. The methods about roles, leases and followers give a
single node's answers here, so that handlers need not tell the two apart.

A partition belongs to the event loop, and has two kinds of waiters:

- A *commit waiter* waits for one offset, and is called once: when the offset is committed, or with an error
  if its write is rolled back, the log goes offline, the topic is deleted or the leadership ends.
- A *fetch waiter* is woken at each change that may let a fetch answer, and looks for itself.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING
from uuid import UUID

from rivven.cluster.metadata.partition_state import PartitionRow
from rivven.cluster.metadata.topic_names import is_soft_deleted
from rivven.cluster.partition_waiters import Committed, CommitWaiters, RequestWait, Wakeable
from rivven.errors import NotLeaderOrFollower, PartitionDeleted, RivvenError, StorageFailed
from rivven.log.batch_search import ReadResult
from rivven.log.partition_log import PartitionLog
from rivven.log.retention import delete_expired, delete_records_before
from rivven.log.store import LogStore
from rivven.log.writer import Appended
from rivven.records.batch import BatchHeader, parse_header
from rivven.records.control import Marker, build_marker
from rivven.telemetry.topic_metrics import TopicTraffic
from rivven.workers.threads import resolve_future

if TYPE_CHECKING:
    from rivven.cluster.tiering.remote_log_view import RemotePart


class AppendSlot:
    """A place in a principal's append order, held while a thread decodes or recompresses a batch."""

    __slots__ = ("_lines", "_who", "action")

    def __init__(self, lines: dict[Hashable, deque[AppendSlot]], who: Hashable) -> None:
        self._lines = lines
        self._who = who
        self.action: Callable[[], None] | None = None
        lines.setdefault(who, deque()).append(self)

    def run(self, action: Callable[[], None]) -> None:
        """Run `action`, which appends or reports an error, as soon as all earlier slots have run."""
        self.action = action
        while (line := self._lines.get(self._who)) and (ready := line[0].action) is not None:
            line.popleft()
            if not line:
                del self._lines[self._who]
            ready()


class Partition:
    """A local partition, used on the event loop. `topic_name` changes at a soft delete or a restore."""

    __slots__ = (
        "_commit_waiters",
        "_fetch_waiters",
        "_woken_start",
        "deleted",
        "high_watermark",
        "index",
        "log",
        "offline_listener",
        "remote",
        "slots",
        "soft_deleted",
        "topic_id",
        "topic_name",
        "traffic",
    )

    leads = True
    row: PartitionRow | None = None
    """The partition state from which the replica has its role. None on a single node."""
    epoch_start = 0
    """The log end offset when this node became leader. A high watermark below it may be lower than one that
    the previous leader reported to clients."""
    led_since = float("-inf")
    """When this node began to lead, as a time of the event loop."""

    def __init__(self, topic_name: str, topic_id: UUID, index: int, log: PartitionLog) -> None:
        self.topic_name = topic_name
        self.topic_id = topic_id
        self.index = index
        self.traffic = TopicTraffic()
        """The topic's traffic counters. `Replicas` sets the object that all partitions of the topic share."""
        self.deleted = False
        self.soft_deleted = is_soft_deleted(topic_name)
        """Whether the topic is soft-deleted and can be restored. Only the broker itself may use it then."""
        self.offline_listener: Callable[[], None] | None = None
        """Called once when the log goes offline, so that cached responses about it are invalidated."""
        self._commit_waiters: CommitWaiters | None = None
        self._fetch_waiters: set[Wakeable] | None = None
        self.slots: dict[Hashable, deque[AppendSlot]] | None = None
        """By principal, each `AppendSlot` that is reserved and has not run yet."""
        self.remote: RemotePart | None = None
        """The partition's records in the bucket. None unless it is tiered, or the bucket holds a backup of
        it."""
        self.attach(log)

    def attach(self, log: PartitionLog) -> None:
        """Makes `log` this partition's log, and subscribes to its progress and its write failures."""
        self.log = log
        self._own_tail()
        self.high_watermark = log.acknowledgeable_end
        log.high_watermark = lambda: self.high_watermark
        log.progress_listener = self._on_log_progress
        log.failure_listener = self._rolled_back
        self._woken_start = log.log_start_offset
        """The log start offset at which the fetch waiters were last woken."""
        if self.remote is not None:
            self.remote.reload()
        self._wake_fetches()

    def __repr__(self) -> str:
        return f"Partition({self.topic_name}-{self.index})"

    @property
    def leader_epoch(self) -> int:
        return self.log.leader_epoch

    @property
    def log_start_offset(self) -> int:
        """The log start offset across both tiers. Records below the local start are only in the bucket."""
        return self.log.log_start_offset if self.remote is None else self.remote.start

    @property
    def local_start_offset(self) -> int:
        return self.log.log_start_offset

    @property
    def stored_bytes(self) -> int:
        """The size of the whole log, with each byte counted once. Only the leader knows both tiers."""
        part = self.remote
        if part is None or part.log is None or not part.is_tiered:
            return self.log.disk_bytes
        return max(self.log.disk_bytes, part.log.size_bytes + part.waiting_bytes)

    @property
    def log_end_offset(self) -> int:
        return self.log.log_end_offset

    @property
    def last_stable_offset(self) -> int:
        """The offset below which every transaction has a committed marker. Call `check_online` first."""
        return self.log.stable_end(self.high_watermark)

    @property
    def online(self) -> bool:
        return self.log.online and not self.deleted

    def check_online(self) -> None:
        """Raises UNKNOWN_TOPIC_OR_PARTITION after deletion, KAFKA_STORAGE_ERROR while offline.

        A log is opened at its first use. A failure to open it is raised here, for this partition only.
        """
        if self.deleted:
            raise PartitionDeleted()
        self.log.usable()

    def check_replicas(self) -> None:
        """Raises NOT_ENOUGH_REPLICAS if acks=all cannot be met now. A partition's only replica is enough."""

    @property
    def leased(self) -> bool:
        """Whether this leader holds a lease, so that it cannot have been replaced. True on a single node."""
        return True

    async def confirm(self, since: float | None = None) -> None:
        """Waits for proof that this node is still the leader, before a read is answered from this replica.

        The lease is enough, unless the proof must be newer than the monotonic time `since`. Such a proof
        holds even if all clocks were paused. Raises NOT_LEADER_OR_FOLLOWER.
        """

    def elected(self, node_id: int) -> bool:
        """Whether this replica is the leader, or is elected but must first compare its log with the bucket
        (`awaits_bucket_comparison`).
        """
        return True

    @property
    def awaits_bucket_comparison(self) -> bool:
        """Whether an uncleanly elected replica must compare its log with the bucket before it serves."""
        return False

    @contextmanager
    def held(self) -> Iterator[None]:
        """Keep the replica from taking a role while its log is changed."""
        yield

    def follower_end(self, node_id: int) -> int:
        """Returns a follower's log end offset as the leader knows it, or -1 if it is unknown."""
        return -1

    def follower_start(self, node_id: int) -> int:
        """Returns a follower's log start offset as the leader knows it, or -1 if it is unknown."""
        return -1

    async def wait_log_start(self, offset: int) -> None:
        """Waits until the log start offset of every in-sync follower reaches `offset`. Raises RivvenError."""

    # -- deleting --------------------------------------------------------------------------------------------

    async def delete_records(self, offset: int) -> int:
        """On the leader, moves the log start offset up to a committed `offset`, and returns the new log start
        offset.

        Raises OFFSET_OUT_OF_RANGE, and KAFKA_STORAGE_ERROR if the disk or the bucket refuses.
        """
        if self.remote is None:
            return await delete_records_before(self.log, offset)
        await self.remote.delete_records(offset)
        return self.log_start_offset

    async def delete_expired(self, expiry_ms: int) -> None:
        """Apply retention to this node's segments. It never waits for a bucket. Raises RivvenError."""
        await (
            delete_expired(self.log, expiry_ms)
            if self.remote is None
            else self.remote.delete_expired(expiry_ms)
        )

    # -- appending -------------------------------------------------------------------------------------------

    def append(
        self, batch: memoryview, header: BatchHeader, now_ms: int, *, internal: bool = False
    ) -> Appended:
        """Append one validated batch now; see `LogWriter.append` for what it raises."""
        return self.log.writer.append(batch, header, now_ms, internal=internal)

    def reserve_slot(self, who: Hashable) -> AppendSlot:
        """Hold a place in a principal's append order, for a batch that needs off-loop work or is behind one.

        Order is not promised between principals, and one principal's batch must not delay the others.
        """
        if self.slots is None:
            self.slots = {}
        return AppendSlot(self.slots, who)

    # -- transactions ----------------------------------------------------------------------------------------

    def has_open_transaction(self, producer_id: int, producer_epoch: int) -> bool:
        entry = self.log.usable().producers.get(producer_id)
        return entry is not None and entry.epoch == producer_epoch and entry.in_transaction

    def transaction_guard(self) -> tuple[int, int]:
        """Returns a token for `guard_holds`. Take it before verifying that a batch is in a transaction."""
        return self.leader_epoch, self.log.written_end

    def guard_holds(self, guard: tuple[int, int], producer_id: int) -> bool:
        """False if the producer's transaction may have ended since the guard was taken.

        The batch would then begin a transaction that no coordinator knows of.
        """
        entry = self.log.usable().producers.get(producer_id)
        return guard[0] == self.leader_epoch and (entry is None or entry.transaction.marker_offset < guard[1])

    def append_marker(
        self,
        producer_id: int,
        producer_epoch: int,
        marker: Marker,
        now_ms: int,
        *,
        transaction_version: int = 1,
    ) -> int:
        """End a producer's transaction now, and return the marker's offset.

        Raises INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED, and what `append` raises.
        """
        self.check_online()
        if not self.leads:  # A follower's producer state may be stale, so it must not fence a producer.
            raise NotLeaderOrFollower
        self.log.usable().producers.check_marker(producer_id, producer_epoch, marker, transaction_version)
        return self.append_internal(build_marker(producer_id, producer_epoch, marker, now_ms), now_ms)

    # -- waiting ---------------------------------------------------------------------------------------------

    def when_committed(self, last_offset: int, callback: Committed) -> None:
        """Call back when `last_offset` is below the high watermark, at once if it already is."""
        if last_offset < self.high_watermark:
            callback(None)
            return
        if not self.online:
            callback(StorageFailed("the log of this partition is offline"))
            return
        if self._commit_waiters is None:
            self._commit_waiters = CommitWaiters()
        self._commit_waiters.add(last_offset, callback)

    def settle_when_committed(
        self, wait: RequestWait, position: int, base_offset: int, last_offset: int
    ) -> None:
        """Gives the batch at `position` of a Produce request its outcome once the batch is committed. Unlike
        `when_committed`, it usually needs no callback.
        """
        waiters = self._commit_waiters
        if waiters is None:
            waiters = self._commit_waiters = CommitWaiters()
        ended = self.deleted or not self.leads or self.log.offline_reason is not None
        if ended or last_offset < self.high_watermark:
            self.when_committed(last_offset, partial(wait.settle, position, base_offset))
        # Waiters are sorted by offset. Most come in order, but a duplicate batch has an earlier offset.
        elif waiters and waiters[-1][0] > last_offset:
            waiters.add(last_offset, (wait, position, base_offset))
        else:
            waiters.append((last_offset, (wait, position, base_offset)))

    def drop_timed_out_waiters(self) -> None:
        if self._commit_waiters:
            self._commit_waiters.drop_timed_out()

    def when_stored(self, last_offset: int, callback: Committed) -> None:
        """Call back when acks=1 may be answered for `last_offset`."""
        self.when_committed(last_offset, callback)

    def add_fetch_waiter(self, waiter: Wakeable) -> None:
        """Wakes this fetch at every change that `Wakeable` lists, until it is removed."""
        if self._fetch_waiters is None:
            self._fetch_waiters = set()
        self._fetch_waiters.add(waiter)

    def remove_fetch_waiter(self, waiter: Wakeable) -> None:
        """Unregisters a fetch waiter. An unknown waiter is ignored."""
        if self._fetch_waiters is not None:
            self._fetch_waiters.discard(waiter)
            if not self._fetch_waiters:
                self._fetch_waiters = None

    def rename(self, topic_name: str) -> None:
        self.topic_name, self.soft_deleted = topic_name, is_soft_deleted(topic_name)
        self._own_tail()
        self._wake_fetches()

    def _own_tail(self) -> None:
        """Charges the log's cache of recent records to this topic. No record of a deleted or soft-deleted
        topic stays in memory.
        """
        self.log.drop_tail()
        self.log.tail_owner = None if self.soft_deleted or self.deleted else self.topic_name

    def retire(self) -> None:
        """Answer all waiters and refuse later requests, because the topic was deleted."""
        self.deleted = True
        self._own_tail()
        self.log.progress_listener = None
        self.log.failure_listener = None
        if self._commit_waiters is not None:
            self._commit_waiters.fail(PartitionDeleted())
        self._wake_fetches()

    def detach(self) -> None:
        """Ends the references back to this retired partition once its log is deleted, so that both are freed
        without the garbage collector. Whoever still holds them sees the last values.
        """
        last = self.high_watermark
        self.log.high_watermark = lambda: last
        if self.remote is not None:
            self.remote.detach()

    def _advance(self, log: LogStore, end: int | None = None) -> None:
        """Raises the high watermark and wakes the waiters, or fails them if the log is offline.

        Without an `end`, everything that the log may acknowledge is committed, as on a single node.
        """
        if end is None:
            end = log.acknowledgeable_end
        moved = end > self.high_watermark
        if moved:
            self.high_watermark = end
            if self._commit_waiters:
                self._commit_waiters.committed(end)
        if log.offline_reason is not None:
            moved = True
            if self._commit_waiters:
                self._commit_waiters.fail(StorageFailed("the log of this partition is offline"))
            if self.offline_listener is not None:
                self.offline_listener()
        # The start of a tiered log is costly to compute, so any report of its progress wakes.
        if moved or log.log_start_offset != self._woken_start or self.remote or log.deleted:
            self._woken_start = log.log_start_offset
            if self._fetch_waiters:
                # This is `_wake_fetches`, without a call for each batch.
                for waiter in [*self._fetch_waiters]:
                    waiter.wake(self)

    _on_log_progress = _advance
    """The callback for the progress of the log. It runs for each batch, so on a single node it is `_advance`
    itself, which saves a call.
    """

    def _rolled_back(self, _log: LogStore, from_offset: int, error: RivvenError) -> None:
        """Fails the waiters from `from_offset` on: their write failed, and the offsets will be reused."""
        if self._commit_waiters:
            self._commit_waiters.fail(error, from_offset)
        self._wake_fetches()

    def downloaded(self) -> None:
        """Wakes the waiting fetches when a download from the bucket has ended."""
        self._wake_fetches()

    def _wake_fetches(self) -> None:
        if self._fetch_waiters:
            for waiter in tuple(self._fetch_waiters):
                waiter.wake(self)

    # -- the coordinator's view (PartitionStore) -------------------------------------------------------------

    @property
    def has_lost_records(self) -> bool:
        """Whether `rivven log repair` has declared records lost here. Raises KAFKA_STORAGE_ERROR."""
        return bool(self.log.usable().notes.lost_ranges)

    def before_sync(self, write: Callable[[], None]) -> None:
        """Calls `write` when the running commit round ends, so that its appends still join the next one.
        If they need not wait for that, it is called in the next turn of the loop.
        """
        context = self.log.context
        # The next round would begin before the writer thread has written.
        needs_thread = context.slow or self.log.writer.in_checkpoint
        if context.committer.running and self.log.config.flush_messages == 1 and not needs_thread:
            context.committer.after_round(write)
        else:
            asyncio.get_running_loop().call_soon(write)

    def append_internal(self, batch: bytearray, now_ms: int) -> int:
        """Append a batch the broker itself built (group state); returns its last offset."""
        view = memoryview(batch)
        return self.append(view, parse_header(view), now_ms, internal=True).last_offset

    async def wait_committed(self, last_offset: int) -> None:
        """Wait until `last_offset` is below the high watermark; raises RivvenError if it never will be."""
        future = asyncio.get_running_loop().create_future()
        self.when_committed(last_offset, partial(resolve_future, future))
        await future

    def bytes_available(self, offset: int, bound: int, cap: int) -> int:
        """Estimates the bytes from `offset` to `bound`. Tiered records count once they are downloaded."""
        if self.remote is None or offset >= self.log.log_start_offset:
            return self.log.reader.bytes_available(offset, bound, cap)
        return cap if self.remote.ready(offset) else 0

    async def count_bytes(self, offset: int, bound: int, cap: int) -> int:
        """Like `bytes_available`, but counts from the offset's own batch, which may take a read."""
        try:
            if cap > 1 and self.log.log_start_offset <= offset < bound:
                await self.log.reader.find_positions(offset, bound)
            return self.bytes_available(offset, bound, cap)
        except RivvenError:
            return cap  # The fetch must not wait: its read will report the error.

    async def read_from(self, offset: int, max_bytes: int) -> ReadResult:
        """Returns committed batches from `offset` on, reading them from the disk on a thread if needed."""
        return await self.log.reader.read_from_disk(offset, max_bytes, self.high_watermark, at_least_one=True)
