"""This node's replica of a partition in a cluster, as the API layer sees it.

`service.Replication` gives the replica its role. Two attributes say what a leader may do:

| `leadership` | `leads` | the replica                                                           |
|--------------|---------|-----------------------------------------------------------------------|
| None         | no      | follows, or has no role. It takes no writes from clients              |
| set          | yes     | leads: it takes writes, and its followers' fetches commit them        |
| set          | no      | leads, but is cut off: followers may fetch, and clients are sent away |

When a leader stops serving, every waiting producer gets NOT_LEADER_OR_FOLLOWER, although its records may
survive. The producer then retries, and an idempotent one is recognised by its sequence numbers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol
from uuid import UUID

from rivven.cluster.metadata.partition_state import PartitionRow
from rivven.cluster.partition import Partition
from rivven.cluster.partition_waiters import Committed, CommitWaiters
from rivven.cluster.replication.leader_state import Leadership
from rivven.errors import ErrorCode, NotLeaderOrFollower, RivvenError
from rivven.log.batch_search import ReadResult
from rivven.log.partition_log import PartitionLog
from rivven.log.producers import ProducerEntry, SequenceRefused
from rivven.log.store import LogStore
from rivven.log.writer import Appended
from rivven.records.batch import BatchHeader

LOG_START_POLL_SECONDS = 0.05
KEPT_BATCH_BYTES = 64 << 10
"""The size from which a leader keeps a new batch in memory for its followers.

Smaller ones are read back from the log, many in one read.
"""


class ReplicaManager(Protocol):
    """Assigns replicas their roles, leader or follower. `service.Replication` implements it."""

    @property
    def alive(self) -> frozenset[int]: ...

    def holds_lease(self, replica: Replica) -> bool:
        """Whether the leader holds a lease, so that the controller cannot have fenced and replaced it."""
        ...

    async def confirm(self, replica: Replica, since: float | None) -> None:
        """Waits for proof that the replica is still the leader, as `Partition.confirm` describes."""
        ...

    def review(self, replica: Partition) -> None: ...

    def on_replica_progress(self, replica: Replica) -> None:
        """Called when the replica's stored end offset, log start offset or online state has changed."""
        ...


class Replica(Partition):
    """A partition's replica on this node. It has no role until a `ReplicaManager` assigns one."""

    __slots__ = (
        "_inherited",
        "_store_waiters",
        "busy",
        "disputed",
        "epoch_start",
        "erased_again",
        "key",
        "leadership",
        "leads",
        "led_since",
        "manager",
        "node_epoch",
        "row",
        "unwritten",
    )

    def __init__(self, topic_name: str, topic_id: UUID, index: int, log: PartitionLog) -> None:
        super().__init__(topic_name, topic_id, index, log)
        self.key = topic_id.bytes + index.to_bytes(4)
        self.leads = False
        """Whether the replica serves clients as leader. `stop_serving` clears it, but keeps `leadership`."""
        self.led_since = 0.0
        self.row = None
        self.epoch_start = 0
        self.leadership: Leadership | None = None
        self.manager: ReplicaManager | None = None
        self.node_epoch = 0
        """The node epoch in which the replica got its role."""
        self.busy = False
        """True while the replica changes its log as a follower. It takes no new role until that is done."""
        self.disputed = False
        """True if the replica is offline because it may hold committed records that the cluster lost. Its
        files are never replaced automatically."""
        self.erased_again = False
        """Whether this replica is from an old disk, and has applied the complete erasure orders."""
        self._store_waiters: CommitWaiters | None = None
        self._inherited: dict[int, ProducerEntry] = {}
        """By producer id: the last batches written under earlier leaders, kept to detect duplicates."""

    def __str__(self) -> str:
        return f"{self.topic_name}-{self.index}"

    def attach(self, log: PartitionLog) -> None:
        super().attach(log)
        self.unwritten: list[ReadResult] = []
        """Large unencrypted batches that are not written yet. Followers get these buffers, saving a read."""
        self.high_watermark = max(log.log_start_offset, min(log.saved_high_watermark, log.log_end_offset))

    @property
    def leader_epoch(self) -> int:
        return self.log.leader_epoch if self.row is None else self.row.leader_epoch

    # -- roles -----------------------------------------------------------------------------------------------

    def adopt_partition_state(self, row: PartitionRow | None) -> None:
        """Adopts a new partition state from the metadata.

        That state decides whether a follower may serve consumers.
        """
        old, self.row = self.row, row
        if row is not old and not self.leads:
            self._wake_fetches()

    def lead(self, leadership: Leadership) -> None:
        """Makes the replica the leader. It does no I/O, so thousands of partitions can fail over at once."""
        self.leadership, self.leads, self.epoch_start = leadership, True, leadership.epoch_start
        self.led_since = asyncio.get_running_loop().time()
        self.log.leading_epoch = leadership.row.leader_epoch
        self._wake_fetches()

    def resign(self) -> None:
        """Ends the leadership. Records that are appended but not committed may or may not survive."""
        self.leadership = None
        self._inherited.clear()
        self.unwritten.clear()
        self.log.leading_epoch, self.log.copied_end, self.log.written_listener = -1, None, None
        self.stop_serving()

    def stop_serving(self) -> None:
        """Stops serving clients, who get NOT_LEADER_OR_FOLLOWER. Followers may still fetch the log."""
        self.leads = False
        for waiters in (self._store_waiters, self._commit_waiters):
            if waiters:
                waiters.fail(NotLeaderOrFollower())
        self._wake_fetches()

    def resume_serving(self) -> None:
        """Resumes serving clients in the same leader epoch, since no other node has written to this log."""
        self.leads = True
        self._wake_fetches()

    def elected(self, node_id: int) -> bool:
        named = self.row is not None and self.row.leader == node_id
        return self.leadership is not None or (named and not self.busy and self.awaits_bucket_comparison)

    @property
    def awaits_bucket_comparison(self) -> bool:
        if self.leadership is not None or self.row is None or self.remote is None:
            return False
        return self.remote.must_check(self.row.unclean_epoch)

    @contextmanager
    def held(self) -> Iterator[None]:
        self.busy = True
        try:
            yield
        finally:
            self.busy = False
            if self.manager is not None:
                self.manager.review(self)

    def retire(self) -> None:
        self.resign()
        super().retire()

    def take_offline_as_disputed(self, reason: str) -> None:
        self.disputed = True
        self.log.take_offline(
            f"{reason}. This replica is kept. To give it up, stop the node and move {self.log.path} away"
        )

    # -- for clients -----------------------------------------------------------------------------------------

    def check_online(self) -> None:
        if self.deleted:  # The replica may have been reassigned to another node.
            raise NotLeaderOrFollower
        self.log.usable()

    def check_replicas(self) -> None:
        if not self.leads or self.leadership is None or self.manager is None:
            raise NotLeaderOrFollower
        count, floor = self.leadership.count_in_sync(self.manager.alive), self.leadership.floor
        if count < floor:
            raise RivvenError(
                f"only {count} of the {floor} replicas that min.insync.replicas asks for are in sync",
                ErrorCode.NOT_ENOUGH_REPLICAS,
            )

    @property
    def leased(self) -> bool:
        return self.leads and self.manager is not None and self.manager.holds_lease(self)

    async def confirm(self, since: float | None = None) -> None:
        if self.manager is None:
            raise NotLeaderOrFollower
        if since is not None or not self.leased:
            await self.manager.confirm(self, since)

    def follower_end(self, node_id: int) -> int:
        follower = None if self.leadership is None else self.leadership.followers.get(node_id)
        return -1 if follower is None else follower.end

    def follower_start(self, node_id: int) -> int:
        follower = None if self.leadership is None else self.leadership.followers.get(node_id)
        return -1 if follower is None else follower.log_start

    async def wait_log_start(self, offset: int) -> None:
        while self.leads and (leadership := self.leadership) is not None and self.manager is not None:
            nodes = leadership.row.in_sync(self.manager.alive)
            if all(
                known.log_start >= offset for node, known in leadership.followers.items() if node in nodes
            ):
                return
            await asyncio.sleep(LOG_START_POLL_SECONDS)
        raise NotLeaderOrFollower

    def append(
        self, batch: memoryview, header: BatchHeader, now_ms: int, *, internal: bool = False
    ) -> Appended:
        log = self.log
        if not self.leads:
            raise NotLeaderOrFollower
        # The log learns of a new leader epoch only at its first append, so that an election needs no I/O.
        if log.leader_epoch != log.leading_epoch:
            log.usable()  # Opening the log may move its end past a range lost in a repair.
            log.begin_epoch(log.leading_epoch, log.log_end_offset)
        known = log.usable().producers.get(header.producer_id) if header.producer_id >= 0 else None
        if known and known.batches and known.batches[-1].last_offset < self.epoch_start:
            self._inherited[header.producer_id] = known
        try:
            appended = log.writer.append(batch, header, now_ms, internal=internal)
        except SequenceRefused as error:
            if error.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER and (
                found := self._find_duplicate(header)
            ):
                return found
            raise
        if len(batch) >= KEPT_BATCH_BYTES and not (appended.duplicate or log.config.encryption_enabled):
            first, end = appended.base_offset, appended.last_offset + 1
            if log.written_end < end == log.log_end_offset:
                self.unwritten.append(ReadResult([batch], len(batch), first, end))
        return appended

    def _find_duplicate(self, header: BatchHeader) -> Appended | None:
        """Returns the original append if the batch duplicates one that an earlier leader wrote. The Java
        client has five batches in flight per connection, and may send new ones before its retries. The log's
        producer state has forgotten the originals by then."""
        old = self._inherited.get(header.producer_id)
        if old is None or old.epoch != header.producer_epoch:
            return None
        numbers = header.base_sequence, header.last_sequence
        for sent in old.batches:
            if (sent.first_sequence, sent.last_sequence) == numbers and sent.last_offset < self.epoch_start:
                return Appended(sent.base_offset, sent.last_offset, sent.timestamp, True)
        return None

    def when_committed(self, last_offset: int, callback: Committed) -> None:
        if self.leads:
            super().when_committed(last_offset, callback)
        else:  # The offset may hold another leader's record by now.
            callback(NotLeaderOrFollower())

    def when_stored(self, last_offset: int, callback: Committed) -> None:
        """Calls back when acks=1 may be answered. A leader without a lease may have been replaced, so it
        waits for the commit instead."""

        def stored(error: RivvenError | None) -> None:
            if error is not None or (self.manager is not None and self.manager.holds_lease(self)):
                callback(error)
            else:
                self.when_committed(last_offset, callback)

        if not self.leads or not self.online:
            self.when_committed(last_offset, callback)
        elif last_offset < self.log.acknowledgeable_end:
            stored(None)
        else:
            if self._store_waiters is None:
                self._store_waiters = CommitWaiters()
            self._store_waiters.add(last_offset, stored)

    # -- progress --------------------------------------------------------------------------------------------

    def commit(self, end: int) -> None:
        """Raise the high watermark to `end`, if that is higher."""
        if end > self.high_watermark:
            self.log.context.checkpoints.note(self.log)
            self._advance(self.log, end)

    def _on_log_progress(self, log: LogStore) -> None:  # type: ignore[override]  # A log passes no end.
        self._advance(log, -1)
        if self._store_waiters and log.online:
            self._store_waiters.committed(log.acknowledgeable_end)
        if self.manager is not None:
            self.manager.on_replica_progress(self)

    def _rolled_back(self, log: LogStore, from_offset: int, error: RivvenError) -> None:
        self.unwritten.clear()  # Other batches will get these offsets.
        super()._rolled_back(log, from_offset, error)
        if self._store_waiters:
            self._store_waiters.fail(error, from_offset)
        if self.leadership is not None:
            self.epoch_start = self.leadership.epoch_start = min(self.epoch_start, from_offset)
        if self.manager is not None:
            self.manager.on_replica_progress(self)
