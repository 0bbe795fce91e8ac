"""Heartbeats and leases. Heartbeats go to all voters, so a new controller already knows who is silent.

Terms
-----
- A *session* is the controller's view of a node. A heartbeat *renews* it only if the node keeps up with the
  metadata log: it must have applied what the receiver had applied at the renewal before.
- To *fence* a node is to mark it as down in the metadata, so that its partitions get other leaders.
  `supervisor` does that when the session ends.
- The controller *confirms* a heartbeat that renews the session of a live node which it is not about to fence.
- A *lease* is the node's own view: the time in which it knows that it cannot have been fenced.
- A node is *deaf* if it reaches the controller, but the controller cannot connect to it.

Why a lease is safe
-------------------
A lease lasts LEASE_SECONDS from the earlier of two heartbeats: the newest that the controller has confirmed,
and the newest that a majority of the voters has answered, in that controller's term or an earlier one.
- That controller fences only after a longer time without a renewal, or at the node's own request.
- A later controller needs the vote of one of that majority, so it is elected after the heartbeat was sent. It
  listens for `supervisor.GRACE_SECONDS` before it ends a session, unless the node's port refuses connections.
- The lease counts from the sending, because a response may wait in the socket during a stall.
- It expires by the monotonic clock, and also by the wall clock, which runs on while a machine is suspended.

All state is in memory and belongs to the event loop. A node that starts has no lease.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import NamedTuple

from msgspec import Struct, msgpack

from rivven.cluster.membership.member_file import Seen
from rivven.cluster.membership.member_list import NodeRoster, hello_of
from rivven.cluster.membership.metadata_log import MetadataLog
from rivven.cluster.metadata.nodes import node_of
from rivven.cluster.peer_interfaces import Buffers, Call, Peer, PeerCalls, decoded
from rivven.core.agreed_clock import AgreedClock, ClockState
from rivven.core.tasks import Tasks
from rivven.errors import InvalidRequest, RivvenError
from rivven.log.sync_times import SyncDelay

_log = logging.getLogger("rivven.cluster")

HEARTBEAT_SECONDS = 0.4
LEASE_SECONDS = 1.0
DEAF_BEATS = 10
"""After this many confirmed heartbeats without a Raft message, this node counts as unreachable."""
DELAY_KNOWN_SECONDS = 2.0
"""How long the disk sync delay that a heartbeat reports stays valid. If the node has fallen silent since
then, its fault is not a slow disk.
"""


class NodeHeartbeat(Struct, frozen=True):
    """A heartbeat request.

    `epoch` is the sender's node epoch, and `counter` the durable counter of its member file, with its HMAC in
    `proof`. `applied` is its applied Raft index, or -1 to let its session end.
    """

    epoch: int
    counter: int
    applied: int
    now_ms: int
    """The wall-clock time of the sender's own machine."""
    secret_ids: tuple[str, ...]
    proof: str = ""
    leaving: bool = False
    """Asks the controller to fence the sender, which is shutting down and could not submit `FenceNode`."""
    disk_full: bool = False
    sync_delay: SyncDelay | None = None
    """The delay of disk syncs on the sender."""
    clock: ClockState = ClockState()
    shards_settled: int | None = None
    """How many partitions of the coordinators' topics the sender has finished loading.

    The sender does not count the partitions still to load instead, because it may not know of them yet.
    """
    certificate_expiring: bool = False


class HeartbeatAnswer(Struct, frozen=True):
    """A heartbeat response.

    `counter` is the highest member file counter that the answering node has seen of the sender, and `term` is
    the answering node's Raft term. `confirmed` says that it is the controller, and has renewed the session.
    """

    counter: int
    confirmed: bool
    term: int = 0
    majority_ms: int = 0
    """The wall-clock time on which a majority of the nodes agree, or 0 if the answering node knows of
    none."""


class ReceivedHeartbeat(Struct):
    """The newest heartbeat of a node."""

    heartbeat: NodeHeartbeat
    at: float = 0.0
    renewed: float = 0.0
    """When the node last showed that it keeps up with the metadata log. Its session counts from then."""
    target: int = 0
    """The Raft index that the node must have applied for the next renewal of its session."""


class _Sent(NamedTuple):
    """When a heartbeat was sent, by the monotonic clock and by the wall clock."""

    at: float = -math.inf
    now_ms: int = 0


class Heartbeats:
    """Sends this node's heartbeats and keeps its lease. Also records the heartbeats of other nodes."""

    def __init__(
        self, log: MetadataLog, roster: NodeRoster, links: PeerCalls, clock: AgreedClock, tasks: Tasks
    ) -> None:
        self._node_id = node_of(roster.state.member)
        self._log = log
        self._roster = roster
        self._links = links
        self._clock = clock
        self._tasks = tasks
        self.heard: dict[int, ReceivedHeartbeat] = {}
        """By node id: the newest heartbeat received from the node. The supervisor uses it to expire
        sessions.
        """
        self._sync_delays: dict[int, tuple[float, SyncDelay | None]] = {}
        self.fencing: dict[int, int] = {}
        """By node id: the node epoch that this controller is in the process of fencing."""
        self._lease = _Sent()
        """The send time of the heartbeat from which this node's lease counts."""
        self.informed_at = -math.inf
        """A monotonic time before which all committed metadata changes are known to be in this node's
        image.
        """
        self.highest_counter = 0
        """The highest member file counter of this node that any voter has reported."""
        self._answered: dict[int, tuple[_Sent, int]] = {}
        """By node id: the send time of the last heartbeat that it answered, and its Raft term."""
        self._confirmed = (_Sent(), 0)
        """When the last confirmed heartbeat was sent, and the Raft term of the controller that confirmed
        it."""
        self._confirmed_before = -math.inf
        """The send time of the second newest confirmed heartbeat, if the newest has the same Raft term."""
        self._unheard = 0
        """The number of this node's heartbeats that the controller has confirmed since this node last
        received a Raft message from it.
        """
        self._deaf_since: float | None = None
        links.serve(Call.HEARTBEAT, self._on_heartbeat)

    @property
    def lease_end(self) -> float:
        return self._lease.at + LEASE_SECONDS

    @property
    def leased(self) -> bool:
        at, now_ms = self._lease
        clock = self._clock.own
        return clock.monotonic() < at + LEASE_SECONDS and clock.now_ms() <= now_ms + LEASE_SECONDS * 1000

    def sync_delay(self, node_id: int) -> SyncDelay | None:
        """Returns the disk sync delay from a node's recent heartbeat, even if the node is fenced, or None."""
        at, delay = self._sync_delays.get(node_id, (-math.inf, None))
        return delay if self._clock.monotonic() - at < DELAY_KNOWN_SECONDS else None

    def send(
        self,
        epoch: int,
        counter: int,
        *,
        leaving: bool = False,
        disk_full: bool = False,
        sync_delay: SyncDelay | None = None,
        renewing: bool = True,
        shards_settled: int | None = None,
    ) -> list[asyncio.Task[None]]:
        """Sends one heartbeat to each voter, and returns the tasks that wait for the answers.

        With `renewing` False, the heartbeat shows that the process runs, but lets its session end.
        """
        self._clock.update()
        status = self._log.member.status()
        voters = set(map(node_of, status.voters))
        applied = -1 if self._inbound_fails() or not renewing else self._log.applied_index
        proof = self._roster.proof(counter)
        heartbeat = NodeHeartbeat(
            epoch,
            counter,
            applied,
            self._clock.own.now_ms(),
            self._links.secret_ids,
            proof,
            leaving,
            disk_full,
            sync_delay,
            self._clock.state(),
            shards_settled,
            self._links.certificate_expiring,
        )
        # A sole voter also sends to the learners, so that another node remembers its counter.
        nodes = voters.union(map(node_of, status.learners)) if voters == {self._node_id} else voters
        sent = _Sent(self._clock.monotonic(), heartbeat.now_ms)
        return [self._tasks.spawn(self._send_to(to, heartbeat, sent, voters), "heartbeat") for to in nodes]

    def _inbound_fails(self) -> bool:
        """Whether inbound connections fail while outbound ones work. No follower can fetch from this node
        then, so it lets its session expire."""
        since = self._deaf_since
        leader = self._log.leader
        if since is not None and (leader == self._node_id or self._log.stepped_at.get(leader, since) > since):
            self._deaf_since = None
        return self._deaf_since is not None

    def _note_confirmation(self, leader: int, sent: float) -> None:
        """Counts a heartbeat that the controller has confirmed.

        After DEAF_BEATS of them without a Raft message, this node concludes that other nodes cannot connect
        to it.
        """
        stepped_at = self._log.stepped_at.get(leader, -math.inf)
        heard = leader == self._node_id or stepped_at > self._confirmed[0].at
        self._unheard = 0 if heard else self._unheard + 1
        if self._unheard == DEAF_BEATS:
            _log.error("node %d hears this node, but cannot connect to it: check the firewall", leader)
            self._deaf_since = sent

    async def _send_to(self, node: int, heartbeat: NodeHeartbeat, sent: _Sent, voters: set[int]) -> None:
        """Sends a heartbeat to one node, and extends the lease if the answers so far allow that."""
        if node == self._node_id:
            answer = HeartbeatAnswer(0, self._record_heartbeat(node, heartbeat), self._log.member.term)
        else:
            try:
                request = [msgpack.encode(heartbeat)]
                answer = decoded(
                    await self._links.call(node, Call.HEARTBEAT, request, 2 * LEASE_SECONDS), HeartbeatAnswer
                )
            except RivvenError:
                return
        if answer.majority_ms:
            self._clock.note_majority(answer.majority_ms)
        self.highest_counter = max(self.highest_counter, answer.counter)
        self._answered[node] = sent, answer.term
        if answer.confirmed:
            self._note_confirmation(node, sent.at)
            before, term = self._confirmed
            self._confirmed_before = before.at if term == answer.term and before < sent else -math.inf
            self._confirmed = sent, answer.term
        # A voter in a later term may follow a new controller, unknown to the controller that confirmed.
        confirmed, term = self._confirmed
        times = [
            at for voter, (at, its_term) in self._answered.items() if voter in voters and its_term <= term
        ]
        if 2 * len(times) > len(voters):
            # The newest send time that more than half of the voters have answered.
            majority = sorted(times, reverse=True)[len(voters) // 2]
            self._lease = max(self._lease, min(confirmed, majority))
            # A confirmation means that this node had applied the controller's log as of the heartbeat before.
            self.informed_at = max(self.informed_at, min(self._confirmed_before, majority.at))

    async def _on_heartbeat(self, peer: Peer, request: memoryview) -> Buffers:
        heartbeat, hello, seen = decoded(request, NodeHeartbeat), hello_of(peer), self._roster.state.seen
        if refusal := self._roster.refusal(peer):  # Another process of this member may have a higher counter.
            self._links.recheck()
            raise InvalidRequest(refusal)
        self._clock.note(peer.node_id, heartbeat.now_ms)
        if hello.member not in seen or heartbeat.counter > seen[hello.member].counter:
            seen[hello.member] = Seen(hello.process, heartbeat.counter, heartbeat.proof)
        confirmed = self._record_heartbeat(peer.node_id, heartbeat)
        counter, term = seen[hello.member].counter, self._log.member.term
        return [msgpack.encode(HeartbeatAnswer(counter, confirmed, term, self._clock.majority_ms()))]

    def _record_heartbeat(self, node_id: int, heartbeat: NodeHeartbeat) -> bool:
        """Records another node's heartbeat, which may renew that node's session.

        Returns whether this node, as the controller, confirms the renewal.
        """
        node = self._log.committed.image.nodes.by_id.get(node_id)
        self._sync_delays[node_id] = self._clock.monotonic(), heartbeat.sync_delay
        # A heartbeat of an earlier registration must not keep the present one alive.
        if node is None or heartbeat.epoch < node.epoch:
            return False
        heard = self.heard.setdefault(node_id, ReceivedHeartbeat(heartbeat))
        heard.heartbeat, heard.at = heartbeat, self._clock.monotonic()
        if heartbeat.applied < heard.target:
            return False
        heard.renewed, heard.target = heard.at, self._log.applied_index
        # A fence that is submitted but not yet committed must already end the lease's renewals.
        return self._log.runner.leads and node.alive and self.fencing.get(node_id) != heartbeat.epoch
