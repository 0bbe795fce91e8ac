"""The controller's background duties: fencing silent nodes, choosing voters, emptying drained nodes, fitting
internal topics to the voters and the racks, and electing preferred leaders.

Three tasks run on the event loop of every node. Each checks in every round whether its node is the
controller:

| task                | duty                                                                               |
|---------------------|------------------------------------------------------------------------------------|
| `_watch_nodes`      | fences nodes whose sessions have ended, changes the voters, hands over leadership  |
| `_watch_partitions` | applies changed settings to partitions, moves replicas, elects preferred leaders   |
| `_contact_silent`   | handshakes with nodes that are down or suspect, so that they learn their standing  |

`heartbeats` explains sessions, leases and fencing. A member that is no voter is a *learner*, which only
copies the log. Voters are named by member id, not by node id.

Why a change of controller or a stall is safe
---------------------------------------------
- The supervisor stores nothing. A new controller derives what is due from the metadata image.
- Commands go straight to this node's runner, and are never forwarded. So what a former controller has
  concluded fails, instead of reaching its successor.
- `FenceNode` names the node epoch, so it cannot hit a node that has registered again.
- Replica moves name the drains and the partition epochs that they were planned for, so a plan that is
  overtaken by an operator's command is refused.
- Silence may be the controller's own fault. After an election or a long stall it listens for GRACE_SECONDS
  before a session times out, and its stalls do not count towards the timeout.
- A node is fenced only after DEAD_SECONDS, which outlast its lease, unless it says that it is stopping.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from copy import copy
from typing import Any

from msgspec.structs import replace

from rivven.cluster.membership.handshake import Handshaker
from rivven.cluster.membership.heartbeats import LEASE_SECONDS, Heartbeats
from rivven.cluster.membership.metadata_log import MetadataLog
from rivven.cluster.membership.voters import choose_voters
from rivven.cluster.metadata.assignment import Assigner
from rivven.cluster.metadata.balance import is_stalled
from rivven.cluster.metadata.drains import drain_target
from rivven.cluster.metadata.internal_replicas import (
    RackSpread,
    follows_voters,
    internal_copies,
    min_insync_events,
    next_replica_list,
    wanted_replica_count,
)
from rivven.cluster.metadata.nodes import Node, Nodes, node_of
from rivven.cluster.metadata.partition_state import PartitionRow
from rivven.cluster.metadata.placement import (
    ElectLeaders,
    FenceNode,
    FitMinimums,
    PlanBasis,
    Reassign,
    SettleRows,
)
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import BrokerConfigs, BrokerConfigsChanged, TopicConfigsChanged, Topics
from rivven.cluster.peer_interfaces import PeerCalls, Quorum, QuorumMember
from rivven.config.cluster import ClusterConfig
from rivven.core.agreed_clock import AgreedClock
from rivven.core.tasks import Tasks
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven.machine.replicated_runner import NotLeading
from rivven.types import PartitionById

_log = logging.getLogger("rivven.cluster")

ROUND_SECONDS = 0.1
STALL_SECONDS = 1.0
"""After a stall this long, heartbeats of other nodes may still be unread in the sockets."""
GRACE_SECONDS = 2.0
"""How long a new or stalled controller listens for heartbeats before it expires a session."""
DEAD_SECONDS = LEASE_SECONDS + 0.1
"""The silence after which a node is fenced if nothing listens on its port."""
VOTER_GONE_SECONDS = 600.0
"""How long a voter must have been down before another node takes its vote."""
PREFERRED_SECONDS = 300.0
"""How long a node must have been up before it is elected as preferred leader again."""
TARGET_GONE_SECONDS = 30.0
"""How long a drain waits for a node that went down while it was given a replica. A restart takes less."""
ROOM_SECONDS = 10.0
"""How long a voter must have had free disk space before a controller with a full disk hands over to it. The
wait is needed because retention frees a little space on a full disk again and again."""
FENCES_AT_ONCE = 3
"""The most nodes that the controller fences in one step, because each fencing passes over all partitions.

A controller that fenced a whole restarted cluster in one step would be silent long enough to be deposed, and
so would each successor.
"""
MOVES_AT_ONCE = 16
"""The most partitions that move off drained nodes at the same time."""
ELECTIONS_AT_ONCE = 500


class Supervisor:
    """The controller's background tasks. They run on every node, and act only on the controller."""

    def __init__(
        self,
        config: ClusterConfig,
        log: MetadataLog,
        heartbeats: Heartbeats,
        handshaker: Handshaker,
        links: PeerCalls,
        clock: AgreedClock,
        tasks: Tasks,
    ) -> None:
        self._config = config
        self._log = log
        self._heartbeats = heartbeats
        self._handshaker = handshaker
        self._links = links
        self._clock = clock
        self._tasks = tasks
        self._since: dict[tuple[int, int, bool], float] = {}
        """By (node id, node epoch, alive): when this process first saw the node in that state."""
        self._full_at: dict[int, float] = {}
        """When each member's disk was last seen full."""
        self._unsettled = True
        """Whether all partitions' ISRs and leaders must be re-evaluated (`SettleRows`), because settings that
        decide them may have changed.
        """
        self._planned_for: tuple[int, set[int], set[int]] | None = None
        """The metadata version, and the nodes that were gone and full, when replica moves were last planned.
        None forces a new plan.
        """
        self._displaced_groups: set[tuple[PartitionById, int]] = set()
        """The groups' partitions, with their leader epochs, that the last preferred elections found due."""
        log.on_commit.append(self._on_commit)
        tasks.spawn(self._watch_nodes(), "watch the nodes")
        tasks.spawn(self._watch_partitions(), "watch the partitions")
        tasks.spawn(self._contact_silent(), "remind silent nodes")

    @property
    def _nodes(self) -> list[Node]:
        return list(self._log.committed.image.nodes.by_id.values())

    def _seconds_in_state(self, node: Node) -> float:
        """Returns the seconds since the node last registered or was fenced, as far as this process saw it."""
        now = self._clock.monotonic()
        return now - self._since.get(_liveness_key(node), now)

    def _on_commit(self, events: tuple[Any, ...]) -> None:
        self._unsettled |= any(
            isinstance(event, TopicConfigsChanged | BrokerConfigsChanged) for event in events
        )

    def quorum(self) -> Quorum:
        """Returns the state of Raft's members, with their last heartbeats. Only the controller has this
        state.
        """
        if not self._log.runner.leads:
            raise NotLeading("the metadata quorum has no leader at the moment")
        status = self._log.member.status()
        now = self._clock.monotonic()
        members = []
        for member in sorted(status.voters | status.learners, key=node_of):
            heard = self._heartbeats.heard.get(node_of(member))
            own = node_of(member) == self._log.leader
            members.append(
                QuorumMember(
                    node_of(member),
                    member in status.voters,
                    status.matched.get(member, 0),
                    round((now - heard.at) * 1000) if heard else -1,
                    heard.heartbeat.secret_ids if heard else (),
                    self._clock.offset_ms(None if own else node_of(member)) or 0,
                    heard is not None and heard.heartbeat.disk_full,
                    self._heartbeats.sync_delay(node_of(member)),
                    heard.heartbeat.clock if heard else None,
                    heard.heartbeat.shards_settled if heard else None,
                )
            )
        return Quorum(
            self._log.leader, status.term, status.commit, tuple(members), voters_max=self._config.voters
        )

    # -- nodes -----------------------------------------------------------------------------------------------

    async def _watch_nodes(self) -> None:
        last = listening_since = self._clock.monotonic()
        while True:
            await asyncio.sleep(ROUND_SECONDS)
            now = self._clock.monotonic()
            self._since = {state: self._since.get(state, now) for state in map(_liveness_key, self._nodes)}
            self._note_full_disks(now)
            if not self._log.runner.leads or now - last > STALL_SECONDS:
                listening_since = now
            else:
                listened = now - listening_since > GRACE_SECONDS
                for node in self._nodes:
                    if len(self._heartbeats.fencing) >= FENCES_AT_ONCE:
                        break
                    if node.alive and self._heartbeats.fencing.get(node.node_id) != node.epoch:
                        self._check_session(node, now, listened=listened)
                self._reconcile_voters(listened=listened)
            last = now

    def _note_full_disks(self, now: float) -> None:
        self._full_at = {member: at for member, at in self._full_at.items() if now - at < ROOM_SECONDS}
        for node in self._nodes:
            if (heard := self._heartbeats.heard.get(node.node_id)) and heard.heartbeat.disk_full:
                self._full_at[node.member] = now

    def _check_session(self, node: Node, now: float, *, listened: bool) -> None:
        """Starts to fence a live node if its session has ended.

        `listened` says that this controller has been able to receive heartbeats for GRACE_SECONDS.
        """
        heard = self._heartbeats.heard.get(node.node_id)
        age = self._seconds_in_state(node)
        # `silent` is the time since any heartbeat, and `behind` since one that renewed the session. A
        # registration counts as both, so neither exceeds the node's age.
        silent = behind = age
        if heard:
            silent = min(age, now - heard.at)
            behind = min(age, now - heard.renewed)
        behind -= self._log.stalls.stalled_seconds_since(now - behind)
        if heard and heard.heartbeat.leaving and heard.heartbeat.epoch == node.epoch:
            reason = "it is stopping"
        elif silent > DEAD_SECONDS and self._links.refuses(node.node_id):
            reason = "its process is gone"
        elif listened and behind > max(DEAD_SECONDS, self._config.session_timeout_secs):
            slow = silent < LEASE_SECONDS
            reason = "it does not keep up with the metadata" if slow else f"no heartbeat for {silent:.0f} s"
            if (delay := self._heartbeats.sync_delay(node.node_id)) and delay.ms:
                reason = "its disk does not answer" if delay.hanging else f"its disk is slow, and {reason}"
        else:
            return
        _log.warning("fencing node %d: %s", node.node_id, reason)
        # Set before the command is submitted, so that no further heartbeat extends the node's lease.
        self._heartbeats.fencing[node.node_id] = node.epoch
        self._tasks.spawn(self._fence(node), "fence a node")

    async def _fence(self, node: Node) -> None:
        # Not forwarded: once another node is the controller, this node's view of who is silent is void.
        with suppress(RivvenError):
            await self._log.runner.submit(FenceNode(node.node_id, node.epoch))
        self._heartbeats.fencing.pop(node.node_id, None)

    def _reconcile_voters(self, *, listened: bool) -> None:
        """Takes at most one step: changes Raft's voters and learners, or hands over the leadership."""
        member, nodes = self._log.member, self._nodes
        status = member.status()
        if status.changing:
            return
        members = {node.member for node in nodes if node.member} | {status.leader}
        retiring = self._log.retiring()
        # A member that is about to be removed or replaced is no candidate.
        nodes = [replace(node, member=0, alive=False) if node.member in retiring else node for node in nodes]
        gone = {
            node.member
            for node in nodes
            if not node.alive and self._seconds_in_state(node) > VOTER_GONE_SECONDS
        }
        chosen = choose_voters(nodes, status.voters, status.leader, gone, self._config.voters)
        # A controller does not demote itself. It hands over, and its successor demotes it.
        # If Raft refuses the chosen voters, keep the present ones and only update the learners.
        for voters in (chosen | {status.leader}, members & status.voters):
            if voters == status.voters and members - voters == status.learners:
                break
            if member.change_members(voters, members - voters):
                if voters != status.voters:
                    _log.info("the voters are nodes %s", sorted(map(node_of, voters)))
                return
        fit = {node.member for node in nodes if node.member in chosen and not node.draining}
        # No command is decided during a handover, so a failed handover must not be retried at once.
        if not listened or self._heartbeats.fencing:
            return
        if status.leader not in fit:
            self.hand_over(fit if fit or status.leader in chosen else chosen)
        elif self._is_full(status.leader) and self.hand_over(self._members_with_space(fit)):
            _log.warning("the disk is full: this node hands over the controller's duties")

    def _is_full(self, member: int) -> bool:
        heard = self._heartbeats.heard.get(node_of(member))
        return heard is not None and heard.heartbeat.disk_full

    def _has_expiring_certificate(self, member: int) -> bool:
        heard = self._heartbeats.heard.get(node_of(member))
        return heard is not None and heard.heartbeat.certificate_expiring

    def _members_with_space(self, members: set[int]) -> set[int]:
        """Returns the `members` that still send heartbeats, and whose disks have not been full lately."""
        since, heard = self._clock.monotonic() - LEASE_SECONDS, self._heartbeats.heard
        return {
            member
            for member in members.difference(self._full_at)
            if node_of(member) in heard and heard[node_of(member)].at > since
        }

    def hand_over(self, candidates: Iterable[int]) -> bool:
        """Transfers Raft leadership to the live voter in `candidates` with the longest log. False if there
        is none.

        It prefers voters with free disk space, and among those the ones whose certificate is not expiring:
        no node can open a connection to a controller whose certificate has expired. The controller's own
        certificate is no reason to hand over, because its open connections keep working.
        """
        status = self._log.member.status()
        alive = {node.member for node in self._nodes if node.alive and not self._links.refuses(node.node_id)}
        others = alive.intersection(status.voters, candidates) - {status.leader}
        if others:
            with_space = others.difference(self._full_at) or others
            reachable = {member for member in with_space if not self._has_expiring_certificate(member)}
            best = reachable or with_space
            self._log.member.transfer_to(max(best, key=lambda member: status.matched.get(member, 0)))
        return bool(others)

    async def _contact_silent(self) -> None:
        while True:
            await asyncio.sleep(1)
            await self._handshaker.contact_silent(
                node.node_id for node in self._nodes if not node.alive and self._log.runner.leads
            )

    # -- partitions ------------------------------------------------------------------------------------------

    async def _watch_partitions(self) -> None:
        elected = self._clock.monotonic()
        while True:
            await asyncio.sleep(2 * ROUND_SECONDS)
            if not self._log.runner.leads:
                continue
            try:
                if self._unsettled:
                    self._unsettled = False
                    await self._log.runner.submit(SettleRows())
                await self._move_replicas()
                if self._clock.monotonic() - elected > PREFERRED_SECONDS / 10:
                    elected = self._clock.monotonic()
                    await self._elect_preferred()
            except RivvenError:
                # The outcome is unknown, so the next round does everything again.
                self._unsettled, self._planned_for = True, None

    async def _move_replicas(self) -> None:
        """Resizes and spreads the internal topics, and moves replicas off drained nodes, after any change."""
        image = self._log.committed.image
        nodes, topics = image.nodes, image.of(Topics)
        version = max(nodes.version, topics.version, image.of(BrokerConfigs).version)
        down = [node for node in self._nodes if not node.alive]
        gone = {node.node_id for node in down if self._seconds_in_state(node) > TARGET_GONE_SECONDS}
        full = set(map(node_of, self._full_at))
        if (version, gone, full) == self._planned_for:
            return
        self._planned_for = version, gone, full
        nodes = copy(nodes)  # The nodes may change while the plan pauses.
        assigner = Assigner(nodes, topics.replica_counts, topics.first_counts)
        spread = RackSpread(nodes, topics, full, balancing=self._config.balance == "auto")
        everything = list(topics.by_id.values())
        copies = internal_copies(nodes, self._config.voters)
        internal = [topic for topic in everything if topic.internal]
        following = {topic.topic_id async for topic in iterate_with_pauses(internal) if follows_voters(topic)}
        unfit = [
            topic.topic_id async for topic in iterate_with_pauses(internal) if min_insync_events(image, topic)
        ]
        moves: dict[PartitionById, tuple[int, ...]] = {}
        epochs: dict[PartitionById, int] = {}
        kept = Counter[int]()
        async for partition, row in _partition_states(internal):
            wanted = wanted_replica_count(row, copies, follows=partition[0] in following)
            if target := next_replica_list(nodes, assigner, row, wanted, partition[1], kept) or spread.target(
                row
            ):
                moves[partition], epochs[partition] = target, row.partition_epoch
        if any(topics.replica_counts[node] for node in nodes.draining):
            room = MOVES_AT_ONCE - await _running_drain_moves(nodes, everything)
            async for partition, row in _partition_states(everything):
                if room <= 0 and not row.moving:
                    continue
                # A topic whose size follows the voters may shrink with them. Any other keeps its size.
                enough = copies if partition[0] in following else len(row.target)
                if target := drain_target(nodes, assigner, row, gone, enough):
                    moves[partition], epochs[partition] = target, row.partition_epoch
                    room -= 1
        if moves:
            basis = PlanBasis(nodes.draining, epochs)
            await self._log.runner.submit(Reassign(tuple(moves.items()), supervised=True, basis=basis))
        if unfit:
            await self._log.runner.submit(FitMinimums(tuple(unfit)))

    async def _elect_preferred(self) -> None:
        """Gives each partition back to its first replica, if that is in sync and has been up for a while.

        The groups' partitions wait one round, because a node hands them over some seconds before it stops.
        """
        image = self._log.committed.image
        steady = {
            node.node_id
            for node in self._nodes
            if node.alive and not node.draining and self._seconds_in_state(node) > PREFERRED_SECONDS
        }
        displaced = [
            (partition, row.leader_epoch)
            async for partition, row in _partition_states(list(image.topics_by_id.values()))
            if (first := row.replicas[0]) != row.leader and first in steady and first in row.synced
        ]
        groups = image.topics.get(GROUP_TOPIC)
        of_groups = {each for each in displaced if groups is not None and each[0][0] == groups.topic_id}
        waiting, self._displaced_groups = of_groups - self._displaced_groups, of_groups
        due = [partition for partition, epoch in displaced if (partition, epoch) not in waiting]
        for start in range(0, len(due), ELECTIONS_AT_ONCE):
            await self._log.runner.submit(ElectLeaders(tuple(due[start : start + ELECTIONS_AT_ONCE])))


async def _running_drain_moves(nodes: Nodes, topics: list[Topic]) -> int:
    """Counts the moves off drained nodes, except stalled ones, which must not hold up the others."""
    down = frozenset(nodes.by_id) - nodes.alive
    leaving = [
        row async for _, row in _partition_states(topics) if not nodes.draining.isdisjoint(row.removing)
    ]
    return sum(not is_stalled(row, down) for row in leaving)


def _liveness_key(node: Node) -> tuple[int, int, bool]:
    return node.node_id, node.epoch, node.alive


def _partition_states(topics: list[Topic]) -> AsyncIterator[tuple[PartitionById, PartitionRow]]:
    return iterate_with_pauses(
        ((topic.topic_id, index), row) for topic in topics for index, row in enumerate(topic.rows)
    )
