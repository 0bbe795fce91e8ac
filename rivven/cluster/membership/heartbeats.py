"""Heartbeats go to all voters, so that a new controller already knows who has been silent for how long.

Their answers give this node a lease: for LEASE_SECONDS after a heartbeat that a majority has answered, no
leader fences it. The lease is counted from the sending, because an answer may wait in the socket during a
pause. It ends by the monotonic clock, and also by the wall clock, which runs on while a machine is suspended.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import NamedTuple

from msgspec import Struct, msgpack

from rivven.clock import Clock
from rivven.cluster.links import Buffers, Call, Links, Peer, decoded
from rivven.cluster.membership.member_file import Seen
from rivven.cluster.membership.metadata_log import MetadataLog
from rivven.cluster.membership.roster import NodeRoster, hello_of
from rivven.cluster.metadata.nodes import node_of
from rivven.core.tasks import Tasks
from rivven.errors import InvalidRequest, RivvenError

_log = logging.getLogger("rivven.cluster")

HEARTBEAT_SECONDS = 0.4
LEASE_SECONDS = 1.0
DEAF_BEATS = 10
"""A controller that confirms this many heartbeats, and sends nothing, cannot connect to this node."""


class NodeHeartbeat(Struct, frozen=True):
    """`applied` is the index that the sender's image has reached, or -1 if no entry gets to it."""

    epoch: int
    counter: int
    applied: int
    now_ms: int
    secret_ids: tuple[str, ...]
    proof: str = ""
    leaving: bool = False
    """Asks to be fenced. It is for a node that stops, and cannot submit that command."""
    disk_full: bool = False


class HeartbeatAnswer(Struct, frozen=True):
    """`confirmed` says that the controller counts the sender as alive."""

    counter: int
    confirmed: bool
    term: int = 0


class Heard(Struct):
    """The newest heartbeat of a node."""

    heartbeat: NodeHeartbeat
    at: float = 0.0
    clock_offset_ms: int = 0
    renewed: float = 0.0
    """When the node last showed that it keeps up with the metadata. Only that extends its session."""
    target: int = 0
    """The index that it has to reach for the next renewal."""


class _Sent(NamedTuple):
    """When a heartbeat was sent, by both clocks."""

    at: float = -math.inf
    now_ms: int = 0


class Heartbeats:
    """Sends this node's heartbeats and notes those of others."""

    def __init__(
        self, log: MetadataLog, roster: NodeRoster, links: Links, clock: Clock, tasks: Tasks
    ) -> None:
        self._node_id = node_of(roster.state.member)
        self._log = log
        self._roster = roster
        self._links = links
        self._clock = clock
        self._tasks = tasks
        self.heard: dict[int, Heard] = {}
        self.fencing: dict[int, int] = {}
        """The node epoch that this leader is ending, by node."""
        self._lease = _Sent()
        self.informed_at = -math.inf
        """See `Membership.informed_at`."""
        self.highest_counter = 0
        """The highest counter of this member that any voter knows."""
        self._answered: dict[int, tuple[_Sent, int]] = {}
        """When the last heartbeat that each node answered was sent, and that node's term."""
        self._confirmed = (_Sent(), 0)
        self._confirmed_before = -math.inf
        """When the confirmed heartbeat before the newest was sent, if both were confirmed in one term."""
        self._unheard = 0
        """The confirmations since the last of Raft's messages from the leader that gave them."""
        self._deaf_since: float | None = None
        links.serve(Call.HEARTBEAT, self._received)

    @property
    def lease_end(self) -> float:
        return self._lease.at + LEASE_SECONDS

    @property
    def leased(self) -> bool:
        at, now_ms = self._lease
        clock = self._clock
        return clock.monotonic() < at + LEASE_SECONDS and clock.now_ms() <= now_ms + LEASE_SECONDS * 1000

    def send(
        self, epoch: int, counter: int, *, leaving: bool = False, disk_full: bool = False
    ) -> list[asyncio.Task[None]]:
        status = self._log.member.status()
        voters = set(map(node_of, status.voters))
        applied, proof = -1 if self._deaf() else self._log.applied_index, self._roster.proof(counter)
        heartbeat = NodeHeartbeat(
            epoch, counter, applied, self._clock.now_ms(), self._links.secret_ids, proof, leaving, disk_full
        )
        # Somebody must remember the counter of a lone voter too.
        nodes = voters.union(map(node_of, status.learners)) if len(voters) == 1 else voters
        sent = _Sent(self._clock.monotonic(), heartbeat.now_ms)
        return [self._tasks.spawn(self._send_to(to, heartbeat, sent, voters), "heartbeat") for to in nodes]

    def _deaf(self) -> bool:
        """Whether connections to this node fail while its own work. No follower can fetch from it then, so it
        lets its session run out."""
        since = self._deaf_since
        leader = self._log.leader
        if since is not None and (leader == self._node_id or self._log.stepped_at.get(leader, since) > since):
            self._deaf_since = None
        return self._deaf_since is not None

    def _note_confirmation(self, leader: int, sent: float) -> None:
        stepped_at = self._log.stepped_at.get(leader, -math.inf)
        heard = leader == self._node_id or stepped_at > self._confirmed[0].at
        self._unheard = 0 if heard else self._unheard + 1
        if self._unheard == DEAF_BEATS:
            _log.error("node %d hears this node, but cannot connect to it: check the firewall", leader)
            self._deaf_since = sent

    async def _send_to(self, node: int, heartbeat: NodeHeartbeat, sent: _Sent, voters: set[int]) -> None:
        if node == self._node_id:
            answer = HeartbeatAnswer(0, self._note(node, heartbeat), self._log.member.term)
        else:
            try:
                request = [msgpack.encode(heartbeat)]
                answer = decoded(
                    await self._links.call(node, Call.HEARTBEAT, request, 2 * LEASE_SECONDS), HeartbeatAnswer
                )
            except RivvenError:
                return
        self.highest_counter = max(self.highest_counter, answer.counter)
        self._answered[node] = sent, answer.term
        if answer.confirmed:
            self._note_confirmation(node, sent.at)
            before, term = self._confirmed
            self._confirmed_before = before.at if term == answer.term and before < sent else -math.inf
            self._confirmed = sent, answer.term
        # A voter in a later term may follow another leader, of which the one that confirmed knows nothing.
        confirmed, term = self._confirmed
        times = [
            at for voter, (at, its_term) in self._answered.items() if voter in voters and its_term <= term
        ]
        if 2 * len(times) > len(voters):
            majority = sorted(times, reverse=True)[len(voters) // 2]
            self._lease = max(self._lease, min(confirmed, majority))
            # The controller confirms only a node that has applied what it had at the heartbeat before.
            self.informed_at = max(self.informed_at, min(self._confirmed_before, majority.at))

    async def _received(self, peer: Peer, request: memoryview) -> Buffers:
        heartbeat, hello, seen = decoded(request, NodeHeartbeat), hello_of(peer), self._roster.state.seen
        if refusal := self._roster.refusal(peer):  # Another process of this member may have overtaken it.
            self._links.recheck()
            raise InvalidRequest(refusal)
        node = self._log.committed.image.nodes.by_id.get(peer.node_id)
        if node is not None and node.software and node.beside is None:  # A machine has one clock.
            self._log.agreed_clock.note(peer.node_id, heartbeat.now_ms)
        if hello.member not in seen or heartbeat.counter > seen[hello.member].counter:
            seen[hello.member] = Seen(hello.process, heartbeat.counter, heartbeat.proof)
        confirmed = self._note(peer.node_id, heartbeat)
        return [msgpack.encode(HeartbeatAnswer(seen[hello.member].counter, confirmed, self._log.member.term))]

    def _note(self, node_id: int, heartbeat: NodeHeartbeat) -> bool:
        node = self._log.committed.image.nodes.by_id.get(node_id)
        if node is None or heartbeat.epoch < node.epoch:
            return False
        heard = self.heard.setdefault(node_id, Heard(heartbeat))
        heard.heartbeat, heard.at = heartbeat, self._clock.monotonic()
        heard.clock_offset_ms = heartbeat.now_ms - self._clock.now_ms()
        if heartbeat.applied < heard.target:
            return False
        heard.renewed, heard.target = heard.at, self._log.applied_index
        return self._log.runner.leads and node.alive and self.fencing.get(node_id) != heartbeat.epoch
