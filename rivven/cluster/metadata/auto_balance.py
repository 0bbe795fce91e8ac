"""Decides when `cluster.balance: auto` moves replicas, and when it pauses. `balance` plans the moves.

Nothing here is stored. The metadata state machine completes a started move under any controller. Every node
tracks how long the others have been down, so a new controller continues where the last one stopped.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping
from copy import copy
from typing import NamedTuple

from rivven.cluster.metadata.balance import Move, Scope, is_stalled, plan_rebalance, unusable_nodes
from rivven.cluster.metadata.disks import BalanceState, Disks
from rivven.cluster.metadata.nodes import Node, Nodes
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import Placed
from rivven_shared.listing import format_nodes

STEADY_SECONDS = 60.0
"""How long all nodes must have been up before the balancer moves replicas merely to even out the load."""


class Round(NamedTuple):
    """One balancing round: the moves to start, and the state that `cluster status` shows until the next."""

    moves: list[Move]
    state: BalanceState


class AutoBalance:
    """The automatic balancer's policy. Every node calls `observe`, and the controller calls `decide`. Times
    are monotonic seconds."""

    def __init__(self, down_seconds: float, moves: int) -> None:
        self._down_seconds = down_seconds
        self._moves = moves
        self._since: dict[tuple[int, int, bool], float] = {}
        """When each node was first seen in its present state."""
        self.others_moved = False
        """Whether a manually started replica move was seen since the balancer's last round."""

    def observe(self, nodes: Nodes, now: float) -> None:
        """Notes since when each node is up or down. The timers restart while half the machines are missing,
        so that after a large outage the last node to return gets its full time."""
        known = {} if _outage_pause_reason(nodes) else self._since
        self._since = {state: known.get(state, now) for state in map(_liveness_key, nodes.by_id.values())}

    def notice(self, placed: Placed) -> None:
        """Records from a committed metadata event that an operator has moved replicas.

        Such moves may start and end between two rounds of the balancer, which would otherwise miss them.
        """
        self.others_moved |= any(row.moving and not row.automatic for _, row in placed.rows)

    def _seconds_in_state(self, node: Node, now: float) -> float:
        return now - self._since.get(_liveness_key(node), now)

    def decide(
        self, nodes: Nodes, topics: list[Topic], copies: Mapping[int, int], disks: Disks, now: float
    ) -> Generator[None, None, Round]:
        """Plans one round, yielding to let other work run. `copies` has the replica count of each node."""
        nodes = copy(nodes)  # A snapshot that stays consistent with `topics` across yields.
        members = [node for node in nodes.by_id.values() if node.software]
        if (
            pause := _outage_pause_reason(nodes)
            or _upgrade_pause_reason(members, nodes.level, disks)
            or _drain_pause_reason(members, copies)
        ):
            return Round([], BalanceState("paused", pause))
        down = [node for node in members if not node.alive]
        lost = frozenset(
            node.node_id for node in down if self._seconds_in_state(node, now) >= self._down_seconds
        )
        wait = self._restart_pause_reason(members, lost, now)
        own, foreign, stuck = yield from self._count_running_moves(topics, lost, disks.exhausted)
        others_moved, self.others_moved = self.others_moved, bool(foreign)
        if foreign or others_moved:
            return Round([], BalanceState("paused", "manual moves come first"))
        moves: list[Move] = []
        if own < self._moves:
            scope = Scope(self._moves - own, lost, levelling=not wait)
            moves = yield from plan_rebalance(nodes, topics, disks, scope)
        if moves or own:
            return Round(moves, BalanceState("moving", moves[0].reason if moves else ""))
        if stuck:
            reason = f"the manual move of {stuck} cannot end: cancel it, or give it another target"
            return Round([], BalanceState("blocked", reason))
        if left := [node for node in lost if copies.get(node)]:
            reason = f"replicas of {format_nodes(left)} lack a leader, or another machine with room"
            return Round([], BalanceState("blocked", reason))
        if full := disks.full:
            return Round(
                [], BalanceState("blocked", f"no move relieves the full disk of {format_nodes(full)}")
            )
        return Round([], BalanceState("waiting", wait) if wait else BalanceState("resting"))

    def _restart_pause_reason(self, members: list[Node], lost: frozenset[int], now: float) -> str:
        """Returns why evening out the load must be postponed (a node is down or has just started), or an
        empty string.
        """
        steady = min(STEADY_SECONDS, self._down_seconds)
        if down := [node.node_id for node in members if not node.alive and node.node_id not in lost]:
            return f"{format_nodes(down)} may come back within {self._down_seconds:g} s"
        if new := [
            node.node_id for node in members if node.alive and self._seconds_in_state(node, now) < steady
        ]:
            return f"{format_nodes(new)} started less than {steady:g} s ago"
        return ""

    def _count_running_moves(
        self, topics: list[Topic], lost: frozenset[int], exhausted: frozenset[int]
    ) -> Generator[None, None, tuple[int, int, str]]:
        """Counts the automatic and the manual moves that can finish, and names a stuck manual one."""
        own, foreign, stuck = 0, 0, ""
        for topic in topics:
            for index, row in enumerate(topic.rows):
                if row.moving:
                    if not is_stalled(row, unusable_nodes(row, lost, exhausted)):
                        own, foreign = own + row.automatic, foreign + (not row.automatic)
                    elif not row.automatic:
                        stuck = stuck or f"{topic.name}-{index}"
                yield
        return own, foreign, stuck


def _liveness_key(node: Node) -> tuple[int, int, bool]:
    return node.node_id, node.epoch, node.alive


def _outage_pause_reason(nodes: Nodes) -> str:
    """Returns the reason to pause if half the machines are down, or an empty string. So many seldom fail for
    good at once, and the rest could not hold their replicas."""
    machines = {node.machine for node in nodes.by_id.values() if node.software}
    missing = machines - nodes.machines(nodes.alive)
    too_many = 2 * len(missing) >= len(machines)
    return f"{len(missing)} of {len(machines)} machines are missing" if too_many else ""


def _upgrade_pause_reason(members: list[Node], level: int, disks: Disks) -> str:
    alive = [node for node in members if node.alive]
    if len({(node.software, node.levels) for node in alive}) > 1:
        return "the nodes run different versions"
    if all(node.levels[1] > level for node in members):
        return "the upgrade ends with `rivven cluster upgrade`"
    unknown = [node.node_id for node in alive if node.node_id not in disks.reports]
    return f"no report on the disk comes from {format_nodes(unknown)}" if unknown else ""


def _drain_pause_reason(members: list[Node], copies: Mapping[int, int]) -> str:
    draining = [node.node_id for node in members if node.draining and copies.get(node.node_id)]
    return f"the drain of {format_nodes(draining)} comes first" if draining else ""
