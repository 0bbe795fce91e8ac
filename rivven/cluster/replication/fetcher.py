"""A follower's fetch loop for all partitions of one leader: fetch, append, one commit round, fetch again.

The next fetch is the acknowledgement: it lists the new end offset of each partition that has changed.
`leader` is the other end, and `messages` has the protocol.

States of a partition
---------------------
| state    | kept as             | ends when                                                       |
|----------|---------------------|-----------------------------------------------------------------|
| changed  | a key in `_changed` | a fetch lists its position, or lists it as dropped              |
| reported | none of the others  | the leader sends batches, or an order to truncate or reset      |
| storing  | a key in `_storing` | the disk has stored the appended batches; the loop waits for it |
| paused   | `paused`            | a truncation is done, or the backoff after a failure is over    |

Tasks
-----
Everything runs on the event loop. One task fetches and appends. Truncation, backoff and the deletion of old
records have tasks of their own, so that they delay no other partition.

Why crashes and races are safe
------------------------------
- A position is reported only when the log is stored up to it, so the leader never counts what a failed write
  rolls back.
- A part of a response is used only if it names the followed leader epoch and the log's present end. A late or
  repeated one is ignored.
- While its log is appended to or truncated, a replica is `busy` and gets no new role. If its role has ended
  meanwhile, `_queue_end_offset` or the backoff has it reviewed.
- The fetcher stores no state of its own. After any failed fetch it opens a new session and lists all
  positions.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from itertools import islice

from rivven.clock import Clock
from rivven.cluster.peer_interfaces import Call, PeerCalls
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication import follower_state, follower_truncation
from rivven.cluster.replication.messages import Fetch, Hurry, Part, Position, decode_answer, encode
from rivven.cluster.replication.replica import Replica
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode, RivvenError
from rivven.log.partition_log import PartitionLog
from rivven.log.retention import delete_records_before
from rivven.telemetry import Metrics
from rivven.types import PartitionById

CALL_SECONDS = 30.0
RETRY_SECONDS = 0.1
PAUSE_SECONDS, PAUSE_SECONDS_MAX = 0.5, 5.0
"""A partition's backoff after a failed append or truncation. It grows with each failure, to the maximum."""
COMPLAIN_AFTER_SECONDS = 10.0
"""How long fetches fail before a warning is logged. A dead leader is replaced sooner, and causes none."""
POSITIONS_PER_FETCH = 512
APPENDS_PER_SLICE = 32
BEYOND_ANY_END = 1 << 62
"""The end offset that a replica from an old disk reports. Any leader answers it with the point at which the
logs diverge, and never counts it. So the replica is emptied only once a leader has proved to have a log.
"""

_log = logging.getLogger("rivven.replication")


@dataclass(frozen=True, slots=True)
class FollowerContext:
    """What all follower fetch loops of a node share.

    `review` makes a replica a leader or follower again, once its log is no longer being truncated or reset.
    """

    node_id: int
    replicas: Replicas
    links: PeerCalls
    clock: Clock
    tasks: Tasks
    metrics: Metrics
    review: Callable[[Replica], None]
    sessions: Iterator[int]
    truncations: asyncio.Semaphore


class _FollowedReplica:
    """The fetch state of one follower replica in one leader epoch."""

    __slots__ = (
        "_old",
        "end",
        "epoch",
        "got_damage",
        "internal",
        "newest_shared",
        "paused",
        "refusals",
        "replica",
        "trimming",
    )

    def __init__(self, replica: Replica, old: Collection[PartitionById], *, internal: bool) -> None:
        self.replica = replica
        self._old = old
        self.internal = internal
        """Whether the broker itself writes the topic, which may then use the disk's reserve."""
        self.epoch = self.newest_shared = replica.leader_epoch
        """`epoch` is the leader epoch that the replica follows. `newest_shared` caps the epoch that the
        replica reports in its fetches: after a truncation it is the newest epoch that the leader's log may
        share, until batches are appended again.
        """
        self.end = 0
        """The expected log end offset after the last append. A lower one means that the write failed."""
        self.refusals = 0
        """How many appends or truncations have failed in a row. It sets the backoff."""
        self.got_damage = self.paused = self.trimming = False

    @property
    def is_old(self) -> bool:
        """Whether the replica is from an old disk (`old_replicas`). This role then ends when it is empty."""
        return bool(self._old) and self.replica.log.key in self._old

    def position(self) -> Position:
        replica, log = self.replica, self.replica.log
        end, epoch = log.log_end_offset, log.leader_epoch
        if log.loaded is not None:  # An idle log is not opened just to look up its epoch.
            epoch = log.loaded.epochs.epoch_for(end - 1)
        if epoch > self.newest_shared:
            epoch = self.newest_shared
        return Position(
            replica.key,
            self.epoch,
            BEYOND_ANY_END if self.is_old else end,
            epoch,
            replica.high_watermark,
            _saved_start(replica),
            log.tombstones_end,
            self.got_damage,
            stuck=self.refusals > 1 and not self.got_damage,
            remote_end=0 if replica.remote is None else replica.remote.end,
        )


def _saved_start(replica: Replica) -> int:
    """Returns the durable log start offset, counting the records in tiered storage."""
    if replica.remote is not None and replica.remote.noted:
        return replica.remote.saved_start
    log = replica.log
    return log.log_start_offset if log.loaded is None else log.loaded.saved_start


class Fetcher:
    """The follower's fetch loop for all partitions of one leader, in one node epoch.

    It runs on the event loop while it has partitions.
    """

    def __init__(self, context: FollowerContext, leader: int, node_epoch: int) -> None:
        self._context = context
        self._leader = leader
        self.node_epoch = node_epoch
        self._followed: dict[bytes, _FollowedReplica] = {}
        self._changed: dict[bytes, None] = {}
        """The partitions to list in the next fetch request: those with a new end offset, and those that are
        no longer followed.
        """
        self._storing: set[bytes] = set()
        """The partitions whose new end offset cannot be reported to the leader until the disk has stored it.

        `_stored` is set when the last is done.
        """
        self._stored = asyncio.Event()
        self._parked: Hurry | None = None
        """The message that makes the leader answer the current fetch at once. None unless the leader may be
        holding that fetch back."""
        self._running = False

    def add(self, replica: Replica) -> None:
        internal = self._context.replicas.is_internal(replica.topic_name)
        followed = _FollowedReplica(replica, self._context.replicas.old, internal=internal)
        self._followed[replica.key] = followed
        self._queue_end_offset(followed)
        if not self._running:
            self._running = True
            self._context.tasks.spawn(self._run(), f"follow node {self._leader}")

    def remove(self, replica: Replica) -> None:
        del self._followed[replica.key]
        self._changed[replica.key] = None
        self._end_storing(replica.key)

    def on_replica_progress(self, replica: Replica) -> None:
        """Reports a replica's end offset to the leader, if that report was waiting for the disk and the log
        is now stored up to its end.
        """
        if replica.key in self._storing and follower_state.may_report(replica.log):
            self._end_storing(replica.key)
            self._on_append(self._followed[replica.key], True)

    def resend_end_offset(self, replica: Replica) -> None:
        """Sends the replica's end offset to the leader again, so that the leader repeats its own offsets for
        the partition.
        """
        if not (followed := self._followed[replica.key]).paused:
            self._queue_end_offset(followed)

    def _on_append(self, followed: _FollowedReplica, stored: bool) -> None:
        """Reports the replica's end offset to the leader after an append, or pauses the partition if the
        write failed and was undone.
        """
        if followed.replica.log.log_end_offset < followed.end:
            self._pause(followed, "its disk refused the write")
            return
        if stored:
            followed.refusals = 0
        self._queue_end_offset(followed, stored)

    def _end_storing(self, key: bytes) -> None:
        self._storing.discard(key)
        if not self._storing:
            self._stored.set()

    def _is_current(self, followed: _FollowedReplica) -> bool:
        """Whether the replica is still followed in the role for which `followed` was made."""
        return self._followed.get(followed.replica.key) is followed

    def _queue_end_offset(self, followed: _FollowedReplica, stored: bool | None = None) -> None:
        """Queues the replica's end offset for the next fetch request, once the disk has `stored` the log up
        to it.
        """
        replica = followed.replica
        if self._followed.get(replica.key) is not followed:
            self._context.review(replica)
        elif not (follower_state.may_report(replica.log) if stored is None else stored):
            self._storing.add(replica.key)
            self._stored.clear()
        else:
            self._changed[replica.key] = None
            if self._parked is not None:
                self._context.links.cast(self._leader, Call.FETCH, encode(self._parked))
                self._parked = None

    # -- the cycle -------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        """Fetches until no partition is left. A failure sets `sequence` to 0, which opens a new session."""
        context = self._context
        session = sequence = 0
        heard_at, complained = context.clock.monotonic(), False
        try:
            while self._followed:
                if sequence == 0:
                    session = next(context.sessions)
                    self._changed = dict.fromkeys(self._followed)
                try:
                    await self._apply_response(await self._fetch(session, sequence))
                except Exception as error:  # noqa: BLE001 - the other partitions must still be copied
                    if not isinstance(error, RivvenError):
                        _log.exception("copying from node %d failed and will be tried again", self._leader)
                        await asyncio.sleep(PAUSE_SECONDS)
                    sequence = 0
                    if not complained and context.clock.monotonic() - heard_at >= COMPLAIN_AFTER_SECONDS:
                        complained = True
                        count = len(self._followed)
                        _log.warning("cannot copy %d partitions from node %d: %s", count, self._leader, error)
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                if complained:
                    _log.info("copying from node %d again", self._leader)
                    complained = False
                sequence += 1
                heard_at = context.clock.monotonic()
                if self._storing:
                    await self._stored.wait()
        finally:
            self._running = False

    async def _fetch(self, session: int, sequence: int) -> memoryview:
        """Sends one fetch request with the end offsets that have changed, and returns the leader's
        response.
        """
        positions, dropped = [], []
        # A session begins with an empty fetch, so that retrying a leader that is down costs little.
        for key in list(islice(self._changed, POSITIONS_PER_FETCH if sequence else 0)):
            del self._changed[key]
            followed = self._followed.get(key)
            if followed is None or followed.paused or not followed.replica.online:
                dropped.append(key)
            elif follower_state.may_report(followed.replica.log):
                positions.append(followed.position())
            else:
                self._queue_end_offset(followed)
        replicas = self._context.replicas
        fetch = Fetch(
            self.node_epoch,
            session,
            sequence,
            positions,
            dropped,
            may_wait=not self._changed,
            disk_full=not replicas.directory.accepting,
            serves_consumers=replicas.read_as_follower,
        )
        self._parked = Hurry(session, sequence) if fetch.may_wait else None
        try:
            return await self._context.links.call(self._leader, Call.FETCH, [encode(fetch)], CALL_SECONDS)
        finally:
            self._parked = None

    async def _apply_response(self, answer: memoryview) -> None:
        """Applies each part of a fetch response to its replica."""
        context, now_ms = self._context, self._context.clock.now_ms()
        parts, batches = decode_answer(answer)
        appends = batches_end = 0
        for part in parts:
            batches_end += part.size
            followed = self._followed.get(part.partition)
            # The role has changed, or the partition was paused, while the fetch was in flight.
            if followed is None or followed.epoch != part.leader_epoch or followed.paused:
                continue
            replica = followed.replica
            log = replica.log
            # A part for another offset cannot be used, so the leader is told the present position.
            reported = BEYOND_ANY_END if followed.is_old else log.log_end_offset
            if part.offset != reported or log.offline_reason is not None or replica.deleted:
                self._queue_end_offset(followed)
            elif part.diverged is not None or part.restart is not None:
                replica.busy = followed.paused = True
                context.tasks.spawn(self._truncate_or_reset(followed, part), f"truncate or reset {replica}")
            else:
                # The log is a prefix of the leader's, so the leader's offsets hold for it too.
                if part.high_watermark > replica.high_watermark:
                    replica.commit(follower_state.learnt_high_watermark(log, part.high_watermark))
                if replica.remote is not None or part.log_start > _saved_start(replica):
                    self._follow_log_start(followed, part)
                if part.size:
                    await self._append(followed, part, batches[batches_end - part.size : batches_end], now_ms)
                    if (appends := appends + 1) % APPENDS_PER_SLICE == 0:
                        await asyncio.sleep(0)

    def _follow_log_start(self, followed: _FollowedReplica, part: Part) -> None:
        """Follows the leader's deletions and uploads, but never beyond what is committed here."""
        replica = followed.replica
        start = min(part.log_start, replica.high_watermark)
        moves = start > _saved_start(replica)
        if replica.remote is not None and replica.remote.era == part.era:
            replica.remote.learn_end(part.remote_end)
            moves = moves or replica.remote.lacks(start)
        if moves and not followed.trimming:
            followed.trimming = True
            self._context.tasks.spawn(self._trim(followed, replica.log, start), f"trim {replica}")

    async def _append(self, followed: _FollowedReplica, part: Part, batches: memoryview, now_ms: int) -> None:
        """Appends the leader's batches. A refusal pauses the partition, and any other error takes it
        offline."""
        replica = followed.replica
        replica.busy = True
        followed.newest_shared = followed.epoch
        try:
            followed.end = await replica.log.replica_writer.append_replica(
                batches, part.offset, now_ms, part.epochs, internal=followed.internal
            )
            row = replica.row
            if (
                row is not None
                and row.removing
                and row.is_moving_its_sole_replica
                and not replica.log.config.durable
            ):
                await replica.log.writer.flush()  # A reassignment will delete the old, flushed replica.
        except RivvenError as error:
            replica.busy = False
            # Unless this node's storage has refused them, the batches are bad, and the leader checks its own.
            followed.got_damage = error.code != ErrorCode.KAFKA_STORAGE_ERROR
            self._pause(followed, error.message)
            return
        except Exception as error:
            _mark_damaged(replica, error)
            raise
        replica.busy = followed.got_damage = False
        self._context.metrics.replicated_bytes.value += part.size
        self._on_append(followed, follower_state.may_report(replica.log))

    # -- beside the cycle ------------------------------------------------------------------------------------

    async def _truncate_or_reset(self, followed: _FollowedReplica, part: Part) -> None:
        """Truncates a diverged log, or begins an empty one, as the leader has ordered.

        The role may end during each wait, so it is checked again just before the log is changed.
        """
        context, replica = self._context, followed.replica
        try:
            async with context.truncations:
                if part.diverged is not None:
                    await replica.log.wait_to_open()
                if self._is_current(followed) and part.diverged is not None:
                    cut = follower_truncation.discard_old if followed.is_old else follower_truncation.truncate
                    await cut(context.replicas, replica, part.diverged, context.node_id, context.metrics)
                    followed.newest_shared = part.diverged.epoch
                elif self._is_current(followed) and part.restart is not None:
                    followed.newest_shared = followed.epoch
                    await follower_truncation.restart(
                        context.replicas, replica, part.restart, context.node_id, context.metrics
                    )
        except RivvenError as error:
            replica.busy = False
            self._pause(followed, error.message)
        except Exception as error:
            _mark_damaged(replica, error)
            raise
        else:
            replica.busy = False
            if followed.is_old:
                context.review(replica)
            self._resume(followed)

    async def _trim(self, followed: _FollowedReplica, log: PartitionLog, start: int) -> None:
        """Deletes the records before `start`, as the leader has, and reports the new log start."""
        remote = followed.replica.remote
        try:
            await (delete_records_before(log, start) if remote is None else remote.follow_start(start))
        except RivvenError as error:
            _log.debug("%s: the log start is not moved yet: %s", followed.replica, error)
            await asyncio.sleep(PAUSE_SECONDS)
        followed.trimming = False
        if not followed.paused:
            self._queue_end_offset(followed)

    def _pause(self, followed: _FollowedReplica, reason: str) -> None:
        """Stops fetching a partition after a failure, and resumes it after a backoff."""
        replica = followed.replica
        followed.paused = True
        followed.refusals += 1
        if replica.online:
            replica.log.context.log_error(f"{replica} cannot be copied from node {self._leader}: {reason}")
        self._context.tasks.spawn(self._resume_later(followed), f"pause {replica}")

    async def _resume_later(self, followed: _FollowedReplica) -> None:
        self._context.review(followed.replica)
        await asyncio.sleep(min(PAUSE_SECONDS * followed.refusals, PAUSE_SECONDS_MAX))
        self._resume(followed)

    def _resume(self, followed: _FollowedReplica) -> None:
        followed.paused, followed.end = False, 0
        self._queue_end_offset(followed)


def _mark_damaged(replica: Replica, error: Exception) -> None:
    """Takes the log offline as damaged, because its state is unknown after an unexpected error."""
    replica.busy = False
    replica.log.take_offline(f"copying failed with {type(error).__name__}")
