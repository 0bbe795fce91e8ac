"""Assigns each local replica the role in its partition state, and maintains the ISRs that this node leads.

Terms
-----
- A *review* compares a replica with its newest row, and changes its role to fit. It may be repeated at any
  time, so whatever may affect a role only asks for a review.
- A role ends with the node epoch.
- While this node holds its lease, the controller cannot have fenced it and elected other leaders.

Roles
-----
| role     | when                                                                  | run by    |
|----------|-----------------------------------------------------------------------|-----------|
| none     | the node is not registered, the log is offline, or there is no leader |           |
| leader   | the row names this node                                               | `Leader`  |
| follower | the row names another node                                            | `Fetcher` |

A replica from an old disk has to wait for its role: see `old_replicas`.

Each new leader epoch ends the old role first. A leader that is cut off from the voters and from part of its
ISR keeps its role, but sends its clients away, because it can commit nothing.

Why races are safe
------------------
- Everything runs on the event loop, and `review` never awaits. A role changes in memory only, so a crash
  leaves nothing to repair.
- A `busy` replica, whose log is being changed, loses its old role at once but gets no new one until it is
  done. The same holds for a new leader with batches that are not written yet.
- A replaced leader may not know it yet. It cannot commit, because its successor no longer fetches from it,
  and `confirm` lets a read wait for proof that it still leads.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress

from rivven.clock import Clock
from rivven.cluster.metadata.bucket_key_holders import RemoteKeyState
from rivven.cluster.metadata.nodes import NodeChanged
from rivven.cluster.metadata.partition_state import NO_LEADER, PartitionRow, exclude_nodes
from rivven.cluster.metadata.placement import AlterSynced
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topics import Placed
from rivven.cluster.partition import Partition
from rivven.cluster.peer_interfaces import Call, Membership, PeerCalls
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication.damaged_replicas import Damage
from rivven.cluster.replication.fetcher import Fetcher, FollowerContext
from rivven.cluster.replication.leader import Leader
from rivven.cluster.replication.leader_state import Leadership
from rivven.cluster.replication.log_end_queries import LogEnds
from rivven.cluster.replication.old_replicas import OldReplicas
from rivven.cluster.replication.partition_work_queue import Backlog
from rivven.cluster.replication.post_crash_elections import Doubts
from rivven.cluster.replication.replica import Replica
from rivven.cluster.replication.throttle import ReplicationRates
from rivven.cluster.replication.unclean_elections import AutomaticElections, UncleanElections
from rivven.core.tasks import Tasks
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import NotLeaderOrFollower, RivvenError
from rivven.telemetry import Metrics
from rivven_shared.listing import first_few

TRUNCATIONS_MAX = 8
"""The most follower logs that are truncated or reset at the same time. Their checkpoints share disk syncs."""
DISK_SECONDS = 0.5
"""How often the leader side is told whether this node's disk is full."""
LEASE_TICK_SECONDS = 0.25
CUT_OFF_TICKS = 20
"""A node without a lease for this many ticks is cut off. Ticks do not pass while its process is stalled."""
CONFIRM_SECONDS = 10.0
"""How long a read waits for proof that this node is still the leader. It outlasts a controller election."""
CONFIRM_POLL_SECONDS = 0.05
LINES_SECONDS = 0.5
"""Changes to many partitions within this time are logged as one line."""

_log = logging.getLogger("rivven.replication")


class Replication:
    """Runs replication on the event loop. No replica has a role until this process has registered."""

    def __init__(
        self,
        replicas: Replicas,
        metadata: MetadataService,
        membership: Membership,
        links: PeerCalls,
        clock: Clock,
        tasks: Tasks,
        metrics: Metrics,
        session_seconds: float = 5.0,
    ) -> None:
        self._replicas = replicas
        self._metadata = metadata
        self._membership = membership
        self._clock = clock
        self._tasks = tasks
        self._metrics = metrics
        self._reviews = Backlog(self._review_all)
        self._requests = Backlog(self._submit_isr_changes)
        lag_ms = metadata.broker_values["replica.lag.time.max.ms"]
        assert isinstance(lag_ms, int)
        # Followers that are down must be fenced first, or a leader would hand over to one of them.
        stranded_seconds = session_seconds + 5
        self._leader = Leader(
            lambda: metadata.image.nodes.by_id,
            self._requests.add,
            lag_ms / 1000,
            stranded_seconds,
            clock,
            tasks,
            ReplicationRates(lambda: metadata.image),
        )
        self._leader.has_keys = self._has_keys
        self._damage = Damage(replicas, metadata, membership, self.review, metrics)
        self._old = OldReplicas(replicas, metadata)
        self._log_ends = LogEnds(replicas, metadata, membership, links)
        self._doubts = Doubts(metadata, membership, self._log_ends, clock)
        self.unclean_elections = UncleanElections(metadata, membership, self._log_ends, clock)
        self._automatic_elections = AutomaticElections(self.unclean_elections, metadata, membership, clock)
        self._context = FollowerContext(
            membership.node_id,
            replicas,
            links,
            clock,
            tasks,
            metrics,
            self.review,
            itertools.count(),
            asyncio.Semaphore(TRUNCATIONS_MAX),
        )
        self._fetchers: dict[int, Fetcher] = {}
        self._following: dict[Replica, Fetcher] = {}
        self._lines: defaultdict[tuple[int, str], list[Replica]] = defaultdict(list)
        """The pending log messages, by log level and text, each with the replicas that it will name."""

    async def start(self) -> None:
        """Call this before the node registers. Raises RivvenError."""
        await self._old.open()
        self._old.start(self._tasks)
        self._replicas.review = self.review
        self._context.links.serve(Call.FETCH, self._leader.handle)
        self._metadata.on_commit(self._on_commit)
        self._membership.on_registered.append(self._queue_all_reviews)
        self._tasks.spawn(self._reviews.run(), "take roles")
        self._tasks.spawn(self._requests.run(), "change the ISR")
        self._tasks.spawn(self._leader.run(), "watch followers")
        self._tasks.spawn(self._watch_disk(), "hand over when the disk is full")
        self._tasks.spawn(self._watch_lease(), "let clients go when this node is cut off")
        self._damage.start(self._tasks)
        self._log_ends.start()
        self._doubts.start(self._tasks)
        self._automatic_elections.start(self._tasks)
        self._metrics.watch_replication(
            leaders=lambda: len(self._leader.replicas),
            under_replicated=lambda: sum(
                count < len(exclude_nodes(led.row.hosts, led.row.adding)) for led, count in self._isr_sizes()
            ),
            below_minimum=lambda: sum(count < led.floor for led, count in self._isr_sizes()),
            lag=self._largest_lag,
        )
        self._queue_all_reviews()

    # -- replica.ReplicaManager ------------------------------------------------------------------------------

    @property
    def alive(self) -> frozenset[int]:
        return self._metadata.image.nodes.alive

    def holds_lease(self, replica: Replica) -> bool:
        if (row := replica.row) is not None and row.removing and row.is_moving_its_sole_replica:
            return False  # The reassignment may complete at any moment, and delete this replica.
        return replica.node_epoch == self._membership.epoch and self._membership.leased

    async def confirm(self, replica: Replica, since: float | None) -> None:
        """Waits for proof that this node led after `since`. The followers' fetches prove it without a
        metadata quorum, and the controller's heartbeat responses prove it while a follower is down."""
        now, epoch = self._clock.monotonic(), replica.leader_epoch
        deadline = now + CONFIRM_SECONDS
        if since is None:
            since = now
        while replica.leads and (leadership := replica.leadership) and self._clock.monotonic() < deadline:
            row = self._row_of(replica)  # The image may be ahead of the replica's role.
            if row is None or row.leader_epoch != epoch:
                break
            possible_leaders = leadership.possible_leaders(self.alive if replica.leased else row.replicas)
            if self._membership.informed_at > since or self._leader.have_followed(
                replica, possible_leaders, since
            ):
                return
            await asyncio.wait(
                [self._leader.ask_followers(possible_leaders, since)], timeout=CONFIRM_POLL_SECONDS
            )
        raise NotLeaderOrFollower

    def on_replica_progress(self, replica: Replica) -> None:
        if not replica.log.online:
            self._reviews.add(replica)
        elif replica.leadership is not None:
            self._leader.on_replica_progress(replica)
        elif (fetcher := self._following.get(replica)) is not None:
            fetcher.on_replica_progress(replica)

    # -- roles -----------------------------------------------------------------------------------------------

    def _on_commit(self, events: tuple[object, ...]) -> None:
        """Queues each replica that newly committed metadata events may affect, so that its role as leader or
        follower is checked again.
        """
        image = self._metadata.image
        self._replicas.observe(image)
        for event in events:
            if isinstance(event, Placed) and (topic := image.topics_by_id.get(event.topic_id)):
                for index, _ in event.rows:
                    if (partition := self._replicas.partition(topic.name, index)) is not None:
                        self._reviews.add(partition)
            elif isinstance(event, RemoteKeyState) and (topic := image.topics_by_id.get(event.topic_id)):
                for partition in self._replicas.partitions_of(topic.name):  # A follower may have got a key.
                    self._reviews.add(partition)
        if any(isinstance(event, NodeChanged) for event in events):
            self._queue_all_reviews()  # A caught-up follower may join the ISR only once it is registered.

    def _queue_all_reviews(self) -> None:
        for partition in self._replicas:
            self._reviews.add(partition)

    async def _review_all(self, partitions: list[Partition]) -> None:
        async for partition in iterate_with_pauses(partitions, 128):
            self.review(partition)

    def review(self, replica: Partition) -> None:
        """Makes a replica a leader or a follower, as the newest metadata says."""
        assert isinstance(replica, Replica)
        old, row, node_id = replica.row, self._row_of(replica), self._membership.node_id
        node_epoch = 0 if row is None else self._membership.epoch
        same_start = replica.node_epoch == node_epoch
        replica.manager, replica.node_epoch = self, node_epoch
        replica.adopt_partition_state(row)
        is_old = replica.log.key in self._replicas.old
        given_up = is_old and row is not None and row.leader != NO_LEADER and node_id not in row.synced
        # A log with an epoch that the cluster never reached means that the metadata has gone back in time.
        if (
            row is not None
            and replica.log.leader_epoch > row.leader_epoch
            and replica.online
            and not given_up
        ):
            replica.take_offline_as_disputed(
                f"it has leader epoch {replica.log.leader_epoch}, the cluster only {row.leader_epoch}"
            )
        leader = row.leader if row is not None and replica.online else NO_LEADER
        if is_old and self._old.holds_back(replica):
            leader = NO_LEADER
        # How many leader epochs have begun, or -1 if unknown. After exactly one, no other node can have led
        # in between.
        epochs = row.leader_epoch - old.leader_epoch if row and old and same_start else -1
        changed = False
        if epochs or leader == NO_LEADER:
            changed = self._end_role(replica, goes_on=epochs == 1 and leader == node_id)
        if row is not None and leader != NO_LEADER and not replica.busy:
            if leader == node_id:
                changed |= self._lead(replica, row)
            elif replica not in self._following:
                self._follow(replica, leader)
            else:  # Relaxed flush settings may let a waiting position be reported now.
                self.on_replica_progress(replica)
                if replica.remote is not None and not replica.remote.end:
                    self._following[replica].resend_end_offset(replica)
        if row is not None and old is not None and row is not old and row.leader == node_id:
            self._log_isr_changes(replica, old, row)
        self._damage.check_replica(replica)
        self._doubts.check_replica(replica)
        if changed:
            self._announce_role(replica)

    def _announce_role(self, replica: Replica) -> None:
        self._replicas.changed()
        for listener in self._replicas.on_role:
            listener(replica)

    def _row_of(self, replica: Replica) -> PartitionRow | None:
        """The replica's newest partition state, or None if it may have no role on this node now."""
        image, node_id = self._metadata.image, self._membership.node_id
        node, topic = image.nodes.by_id.get(node_id), image.topics_by_id.get(replica.topic_id)
        if replica.deleted or topic is None or node is None or not 0 < node.epoch == self._membership.epoch:
            return None
        row = topic.rows[replica.index]
        return row if node_id in row.hosts else None  # A purged replica must not report its position.

    def _end_role(self, replica: Replica, *, goes_on: bool) -> bool:
        """Ends a replica's role as leader or follower, and returns whether it was the leader.

        With `goes_on` it also leads the next epoch, so the producers that wait for a commit are not failed.
        """
        if (fetcher := self._following.pop(replica, None)) is not None:
            fetcher.remove(replica)
        led = self._leader.replicas.get(replica.key) is replica
        if led:
            self._leader.remove(replica)
        if goes_on:
            replica.leadership = None
        else:
            replica.resign()
        return led

    def _lead(self, replica: Replica, row: PartitionRow) -> bool:
        """Takes or updates the leader role. Returns whether a leadership began or ended."""
        log, leadership = replica.log, replica.leadership
        if replica.awaits_bucket_comparison:  # `Tiering` reads the head, then asks for another review.
            led = replica.leads
            replica.resign()
            self._queue_log_line(
                logging.WARNING, "after an unclean election, this node reads the bucket first", replica
            )
            return led
        if leadership is None and not replica.leads and log.written_end < log.log_end_offset:
            replica.busy = True
            self._tasks.spawn(self._review_when_written(replica), f"write before {replica} leads")
            return False
        if leadership is None:
            replica.lead(Leadership(log.key, row, log.config.min_insync_replicas, log.log_end_offset))
            if row.unclean_epoch == row.leader_epoch:
                self._queue_log_line(
                    logging.WARNING, "this node leads by an unclean election; records may be lost", replica
                )
        else:
            leadership.update(row, log.config.min_insync_replicas)
        self._leader.add(replica)
        return leadership is None

    async def _review_when_written(self, replica: Replica) -> None:
        """Flushes the log before the replica leads. If the write failed later, followers that already have
        these batches would count as acknowledging the new records that get the same offsets."""
        with suppress(RivvenError):
            await replica.log.writer.flush()
        replica.busy = False
        self.review(replica)

    def _follow(self, replica: Replica, leader: int) -> None:
        fetcher = self._fetchers.get(leader)
        if fetcher is None or fetcher.node_epoch != replica.node_epoch:
            fetcher = self._fetchers[leader] = Fetcher(self._context, leader, replica.node_epoch)
        self._following[replica] = fetcher
        fetcher.add(replica)

    # -- isolation from the voters ---------------------------------------------------------------------------

    async def _watch_lease(self) -> None:
        """Notices that this node is cut off from the voters, and has its leaders stop or resume serving."""
        unleased = 0
        while True:
            await asyncio.sleep(LEASE_TICK_SECONDS)
            unleased = 0 if self._membership.leased or not self._membership.epoch else unleased + 1
            before = self._replicas.cut_off
            self._replicas.cut_off = unleased >= CUT_OFF_TICKS
            # The leaders are checked each second while cut off, and at once when the lease is back.
            if (before or self._replicas.cut_off) and unleased % 4 == 0:
                await self._update_all_serving()

    async def _update_all_serving(self) -> None:
        """This is no part of `_watch_lease`, whose variable would keep a deleted replica alive."""
        async for replica in iterate_with_pauses(list(self._leader.replicas.values()), 128):
            self._update_serving(replica)

    def _update_serving(self, replica: Replica) -> None:
        if (leadership := replica.leadership) is None:
            return
        serves = leadership.serves(self._leader.fetching_followers(replica), cut_off=self._replicas.cut_off)
        if serves == replica.leads:
            return
        if serves:
            replica.resume_serving()
            self._queue_log_line(logging.INFO, "this node serves clients again", replica)
        else:
            replica.stop_serving()
            why = "it reaches neither the voters nor all in-sync replicas"
            self._queue_log_line(logging.WARNING, f"this node lets its clients go: {why}", replica)
        self._announce_role(replica)

    # -- ISR changes -----------------------------------------------------------------------------------------

    def _has_keys(self, leadership: Leadership, node: int) -> bool:
        image = self._metadata.image
        keys = image.remote_keys.get(leadership.partition[0])
        return keys is None or keys.may_join(leadership.row, image.nodes, node)

    async def _watch_disk(self) -> None:
        while True:
            self._leader.note_disk(self._membership.node_id, full=not self._replicas.directory.accepting)
            await asyncio.sleep(DISK_SECONDS)

    async def _submit_isr_changes(self, replicas: list[Replica]) -> None:
        """Sends the pending ISR changes of these replicas to the controller, as one command."""
        changes = tuple(
            each.leadership.asked for each in replicas if each.leadership and each.leadership.asked
        )
        if changes:
            await self._metadata.submit(AlterSynced(self._membership.node_id, changes))

    def _log_isr_changes(self, replica: Replica, old: PartitionRow, row: PartitionRow) -> None:
        """Counts and logs the nodes that have joined or left the ISR of a partition that this node leads."""
        for node in exclude_nodes(row.synced, old.synced):
            self._metrics.synced_joins.value += 1
            self._queue_log_line(logging.INFO, f"node {node} has joined the ISR", replica)
        for node in exclude_nodes(old.synced, row.synced):
            self._metrics.synced_leaves.value += 1
            if node in row.replicas and node != row.leader:
                why = self._isr_exit_reason(node, replica, old, row)
                self._queue_log_line(logging.WARNING, f"node {node} has left the ISR: {why}", replica)

    def _isr_exit_reason(self, node: int, replica: Replica, old: PartitionRow, row: PartitionRow) -> str:
        """The likeliest reason why a node has left the ISR. The partition state does not record one."""
        if node in row.purged:
            return "it purges its replica of this deleted topic"
        if node in row.failed:
            return "it cannot serve its replica; its log says why"
        if node not in self.alive:
            return "it is down"
        if node in self._leader.full:
            return "its disk is full"
        if node == old.leader:
            return "it has handed over, or started again"
        if replica.leadership and replica.leadership.followers[node].lagging:
            return "it lags; check its disk and its link to this node"
        return "it has started again"

    def _queue_log_line(self, level: int, text: str, replica: Replica) -> None:
        """Logs `text` about a replica soon, in one line with all other replicas that get the same text."""
        if not self._lines:
            self._tasks.spawn(self._flush_log_lines(), "log changes of partitions")
        self._lines[level, text].append(replica)

    async def _flush_log_lines(self) -> None:
        await asyncio.sleep(LINES_SECONDS)
        for (level, text), replicas in self._lines.items():
            _log.log(level, "%s: %s", first_few(replicas, 3), text)
        self._lines.clear()

    def _isr_sizes(self) -> Iterator[tuple[Leadership, int]]:
        """Yields each leadership of this node with the number of its live in-sync replicas."""
        alive = self.alive
        for replica in self._leader.replicas.values():
            if (leadership := replica.leadership) is not None:
                yield leadership, len(leadership.row.in_sync(alive))

    def _largest_lag(self) -> int:
        alive = self.alive
        lags = (
            replica.log.written_end - follower.end
            for replica in self._leader.replicas.values()
            if replica.leadership is not None
            for node, follower in replica.leadership.followers.items()
            if node in alive and follower.end >= 0
        )
        return max(lags, default=0)
