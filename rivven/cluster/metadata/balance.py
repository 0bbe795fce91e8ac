"""Plans replica moves, for `cluster rebalance` and for `cluster.balance: auto`. Pure: it starts no move.

Terms
-----
- A *machine* is a failure domain, with one or more *processes*, each of which is a node. Machines get equal
  shares, which their processes divide.
- A node is *lost* if it has been down for long, and *exhausted* if its disk has run out of room.
- A machine's *excess* is the number of bytes that it must give away before its disk no longer counts as full.
- A partition's *target* is the list of replicas that the plan has given it so far. The first is the preferred
  leader.

The goals, by priority, and the steps that pursue them:
1. No replica on a lost node: `_repair`, only in an automatic plan. Or the number of replicas that the
   operator has asked for: `_add_replicas`.
2. No full disk: `_relieve_full_disks`.
3. The replicas of a partition in different racks: `_balance_counts`.
4. Even bytes: `_balance_bytes`.
5. Even replica counts, per topic and overall: `_balance_counts` among machines, `_balance_processes` within
   one.
6. Even leaders: `_balance_leaders`.

The planner is greedy. Each step looks at one partition, and changes its target if that is an improvement. No
step gives up a higher goal for a lower one, so planning terminates, and repeated plans converge.

The generators yield where other work may run. The metadata can change meanwhile, so a plan may be outdated
when it is returned.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from rivven.cluster.metadata.assignment import Assigner
from rivven.cluster.metadata.disks import DiskRoom, Disks
from rivven.cluster.metadata.nodes import Nodes
from rivven.cluster.metadata.partition_state import NO_LEADER, PartitionRow, exclude_nodes
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import Topics
from rivven.errors import ErrorCode, RivvenError

Replicas = tuple[int, ...]

SMALL_BYTES = 64 << 10
"""The size below which a partition is not moved to relieve a full disk."""
SLACK_SHARE, SLACK_BYTES = 20, 512 << 10
"""A machine's bytes count as even within 1/SLACK_SHARE of the mean, or within SLACK_BYTES.

Only twice that distance starts a move, so that fluctuating sizes move nothing.
"""

REASONS = {
    "down": "node {} stays down",
    "replicas": "it has fewer than {} replicas",
    "no_room": "node {} has run out of room",
    "full": "the disk of node {} is full",
    "racks": "node {} shares its rack with another replica",
    "bytes": "node {} has more bytes than others",
    "partitions": "node {} has more partitions than others",
    "leaders": "node {} leads more partitions than others",
}


class Move(NamedTuple):
    """The replicas of one partition before and after. The first is the preferred leader."""

    topic: str
    partition: int
    before: Replicas
    after: Replicas
    size: int = 0
    cause: tuple[str, int] = ("", 0)
    """Why the partition moves: a key of REASONS, and the node or number that this reason is about."""

    @property
    def reason(self) -> str:
        return REASONS[self.cause[0]].format(self.cause[1])


class Scope(NamedTuple):
    """The limits of an automatic rebalancing plan. `moves` is the most replica moves that it may have."""

    moves: int
    lost: frozenset[int]
    """The nodes that have been down for so long that their replicas are rebuilt elsewhere."""
    levelling: bool
    """Whether to even out the load. If False, only lost nodes and full disks cause moves."""


Planning = Generator[None, None, list[Move]]
_Steps = Generator[None]


class _Counts:
    """Replica counts by machine, by node and by preferred leader, for one topic or for all."""

    def __init__(self) -> None:
        self.machines: dict[int, int] = {}
        self.nodes: dict[int, int] = {}
        self.firsts: dict[int, int] = {}


def _add_count(counts: dict[int, int], key: int, amount: int) -> None:
    counts[key] = counts.get(key, 0) + amount


@dataclass(slots=True, eq=False)
class _Planned:
    """One partition, with the replicas (`target`) that the plan has given it so far."""

    topic: str
    index: int
    row: PartitionRow
    target: Replicas
    size: int
    counts: _Counts
    internal: bool
    weight: int = 0
    """The size that counts for evening out bytes: 0 for a partition much smaller than the mean.

    It rises gradually to `size`, or a fluctuating size would send the partition back and forth.
    """


class _Enough(Exception):
    """An exception that ends the planning of replica moves once the plan has as many as
    `Scope.moves` allows.
    """


def _count_in_rack(rack: str | None, others: list[str | None]) -> int:
    return 0 if rack is None else others.count(rack)


def is_stalled(row: PartitionRow, missing: frozenset[int]) -> bool:
    """Whether a reassignment cannot finish, because it waits for a `missing` node or has no leader."""
    if not row.moving:
        return False
    awaited = exclude_nodes(row.adding, row.synced + row.removing) or row.target
    return row.leader == NO_LEADER or not missing.isdisjoint(awaited)


def unusable_nodes(row: PartitionRow, lost: frozenset[int], exhausted: frozenset[int]) -> frozenset[int]:
    """Returns the `lost` nodes, plus the `exhausted` nodes that the partition's reassignment waits for."""
    behind = (
        exclude_nodes(row.adding, row.synced) or exclude_nodes(row.target, row.synced) if row.moving else ()
    )
    return lost | exhausted.intersection(behind) if behind else lost


class _Planner:
    """The state of one plan: the targets chosen so far, and the counts and bytes that would result."""

    def __init__(self, nodes: Nodes, disks: Disks, scope: Scope | None, min_replicas: int) -> None:
        self._scope = scope
        self._min_replicas = min_replicas
        self._lost = scope.lost if scope else frozenset()
        self._exhausted = disks.exhausted
        self._disks = DiskRoom(nodes.by_id, disks)
        self._machine = {key: node.machine for key, node in nodes.by_id.items()}
        self._rack = {key: node.rack for key, node in nodes.by_id.items()}
        self._hosts = {node.node_id for node in nodes.hosts if node.alive} - disks.silent
        """The nodes that can take a replica now: alive, not draining, and not among those that failed to
        report their disk usage.
        """
        self._processes: dict[int, list[int]] = defaultdict(list)
        for node in sorted(self._hosts):
            self._processes[self._machine[node]].append(node)
        self._racks = {self._rack[machine] for machine in self._processes}
        self._total, self._bytes = _Counts(), Counter[int]()
        self._mean = self._slack = 0
        self._emptiest: list[int] = []
        """Caches of the machines sorted by replica count and (`_lightest`) by bytes. A change clears both."""
        self._lightest: list[int] = []
        self._causes: dict[_Planned, tuple[str, int]] = {}
        """The partitions that the plan has changed, each with the `Move.cause` of its first change."""

    def plan(self, topics: list[Topic]) -> Planning:
        everything = yield from self._count_current_load(topics)
        broken, movable = [], []
        for part in everything:
            if not part.internal:  # The controller gives those their replicas.
                self._add_replicas(part)
                yield
            row = part.row
            if row.leader == NO_LEADER:
                continue
            if self._scope and self._replicas_to_replace(part):
                broken.append(part)
            elif not row.moving and self._hosts.issuperset(row.replicas):
                movable.append(part)
            yield
        with suppress(_Enough):
            # The partitions with the fewest in-sync replicas go first, as the plan may reach its limit.
            for part in sorted(broken, key=lambda part: len(part.row.in_sync(self._hosts))):
                self._repair(part)
                yield
            yield from self._improve_balance(movable)
        moves = []
        for part, cause in self._causes.items():
            if part.target != part.row.target:
                moves.append(Move(part.topic, part.index, part.row.target, part.target, part.size, cause))
            yield
        return moves

    def _count_current_load(self, topics: list[Topic]) -> Generator[None, None, list[_Planned]]:
        """Counts every partition at its present target, and derives the mean bytes of a machine."""
        parts = []
        for node in self._machine:
            self._disks.count_all_as_leaving(node)
            yield
        for topic in topics:
            counts = _Counts()
            for index, row in enumerate(topic.rows):
                stuck = not row.automatic and is_stalled(
                    row, unusable_nodes(row, self._lost, self._exhausted)
                )
                size = self._disks.count(topic.topic_id, index, row, stuck)
                parts.append(_Planned(topic.name, index, row, row.target, size, counts, topic.internal))
                yield
        least = max(SMALL_BYTES, sum(part.size for part in parts) // (10 * len(parts) or 1))
        for part in parts:
            part.weight = min(part.size, max(0, 2 * (part.size - least)))
            self._count_target(part, 1)
            yield
        self._mean = sum(self._bytes[machine] for machine in self._processes) // (len(self._processes) or 1)
        self._slack = max(SLACK_BYTES, self._mean // SLACK_SHARE)
        if self._scope is None:  # A manual rebalance spreads nearly empty partitions even on full disks.
            for machine in self._disks.room.keys() - {self._machine.get(node) for node in self._exhausted}:
                self._disks.room[machine] = max(self._disks.room[machine], SLACK_BYTES)
        return parts

    def _improve_balance(self, movable: list[_Planned]) -> _Steps:
        largest = sorted(movable, key=lambda part: -part.size)
        yield from _for_each_partition(self._relieve_full_disks, largest)
        if self._scope and not self._scope.levelling:
            return
        # Even out replica counts first: that often evens the bytes too, and spreads each topic.
        yield from _repeat_until_stable(self._balance_counts, movable)
        while (yield from _for_each_partition(self._balance_bytes, largest)):
            yield from _repeat_until_stable(self._balance_counts, movable)
        yield from _repeat_until_stable(self._balance_processes, movable)
        yield from _repeat_until_stable(self._balance_leaders, movable)

    # -- changing the plan -----------------------------------------------------------------------------------

    def _count_target(self, part: _Planned, sign: int) -> None:
        """Adds a partition's target to all counts, or subtracts it with `sign` -1."""
        for counts in (part.counts, self._total):
            _add_count(counts.firsts, part.target[0], sign)
            for node in part.target:
                _add_count(counts.nodes, node, sign)
                _add_count(counts.machines, self._machine[node], sign)
        for node in part.target:
            self._bytes[self._machine[node]] += sign * part.weight

    def _set_target(self, part: _Planned, target: Replicas, cause: str, source: int) -> None:
        if self._scope and part not in self._causes and len(self._causes) >= self._scope.moves:
            raise _Enough
        self._causes.setdefault(part, (cause, source))
        self._count_target(part, -1)
        part.target = target
        self._count_target(part, 1)
        self._emptiest, self._lightest = [], []

    def _move_replica(self, part: _Planned, source: int, target: int, cause: str) -> None:
        """Plans to move one replica. The space that it frees is not reused, as moves may run in any order."""
        self._set_target(
            part, tuple(target if node == source else node for node in part.target), cause, source
        )
        for node, size in ((source, -part.size), (target, part.size)):
            self._disks.excess[self._machine[node]] += size
            if node not in part.row.replicas:
                self._disks.take(self._machine[node], size)

    # -- scoring a placement ---------------------------------------------------------------------------------

    def _other_replica_domains(
        self, part: _Planned, source: int | None
    ) -> tuple[list[int], list[str | None]]:
        """Returns the machines and the racks of the partition's replicas other than `source`."""
        others = part.target if source is None else exclude_nodes(part.target, (source,))
        return [self._machine[node] for node in others], [self._rack[node] for node in others]

    def _load(self, part: _Planned, machine: int, less: int = 0) -> tuple[int, int]:
        """Returns a machine's replica counts, for the partition's topic and for all topics, each reduced by
        `less`.
        """
        return part.counts.machines.get(machine, 0) - less, self._total.machines.get(machine, 0) - less

    def _process_load(self, part: _Planned, node: int, less: int = 0) -> tuple[int, int]:
        return part.counts.nodes.get(node, 0) - less, self._total.nodes.get(node, 0) - less

    def _choose_process(self, part: _Planned, machine: int) -> int:
        """Returns the process of a machine that should get the partition: the one with the lowest load."""
        return min(self._processes[machine], key=lambda node: self._process_load(part, node))

    def _machines_by_load(self, part: _Planned) -> Iterator[int]:
        """Yields all machines, the least loaded first (see `_load`).

        Only those with replicas of the topic need sorting.
        """
        own, total = part.counts.machines, self._total.machines
        order = self._emptiest = self._emptiest or sorted(self._processes, key=lambda key: total.get(key, 0))
        yield from (machine for machine in order if not own.get(machine))
        yield from sorted(filter(own.get, order), key=own.__getitem__)

    def _unevenness(self, machine: int, more: int) -> int:
        """Returns how much a machine's squared byte imbalance would grow with `more` bytes."""
        off = self._bytes[machine] - self._mean
        return max(0, abs(off + more) - self._slack) ** 2 - max(0, abs(off) - self._slack) ** 2

    def _best_destination(self, part: _Planned, source: int | None) -> tuple[int, int] | None:
        """Returns the best machine for a partition's replica on `source`, or without one for a further
        replica, as (number of the partition's other replicas in its rack, machine).
        """
        home = None if source is None else self._machine[source]
        taken, racks = self._other_replica_domains(part, source)
        candidates = [
            (
                _count_in_rack(self._rack[machine], racks),
                machine != home,
                self._unevenness(machine, part.weight),
                self._load(part, machine),
                machine,
            )
            for machine in self._processes
            if machine not in taken and self._disks.fits(machine, part.size)
        ]
        return (min(candidates)[0], min(candidates)[-1]) if candidates else None

    def _replicas_to_replace(self, part: _Planned) -> list[int]:
        """Returns the replicas to replace. A running move is changed only if it is automatic and stalled."""
        row = part.row
        unfit = unusable_nodes(row, self._lost, self._exhausted)
        if row.moving and not (row.automatic and is_stalled(row, unfit)):
            return []
        return [node for node in row.target if node in unfit]

    # -- steps -----------------------------------------------------------------------------------------------

    def _add_replicas(self, part: _Planned) -> None:
        """Raises the partition to the wanted number of replicas. Raises RivvenError if that is impossible."""
        wanted = self._min_replicas
        while len(part.target) < wanted:
            best = self._best_destination(part, None)
            if best is None:
                machines = {*self._processes, *(self._machine[node] for node in part.target)}
                if len(machines) < wanted:
                    raise too_few_machines(wanted, len(machines))
                raise RivvenError(
                    f"too few disks have room for {wanted} replicas of {part.topic}-{part.index}",
                    ErrorCode.INVALID_REPLICATION_FACTOR,
                )
            _, machine = best
            self._set_target(part, (*part.target, self._choose_process(part, machine)), "replicas", wanted)
            self._disks.excess[machine] += part.size
            self._disks.take(machine, part.size)

    def _repair(self, part: _Planned) -> None:
        """Replaces the partition's replicas on lost nodes, and those that a stalled move waits for."""
        for source in self._replicas_to_replace(part):
            cause = "down" if source in self._lost else "no_room"
            taken, _ = self._other_replica_domains(part, source)
            # Prefer a replica that a running move was about to remove, because it still has the data.
            back = [
                key for key in part.row.removing if key in self._hosts and self._machine[key] not in taken
            ]
            if back:
                self._move_replica(part, source, back[0], cause)
            elif best := self._best_destination(part, source):
                self._move_replica(part, source, self._choose_process(part, best[1]), cause)

    def _relieve_full_disks(self, part: _Planned) -> bool:
        """Moves replicas off full disks, to disks that stay below full. Returns whether any moved."""
        before, excess = part.target, self._disks.excess
        if part.size < SMALL_BYTES:
            return False
        for source in before:
            if excess[self._machine[source]] > 0 and (best := self._best_destination(part, source)):
                keeps_racks = best[0] <= _count_in_rack(
                    self._rack[source], self._other_replica_domains(part, source)[1]
                )
                if keeps_racks and excess[best[1]] + part.size <= 0:
                    self._move_replica(part, source, self._choose_process(part, best[1]), "full")
        return part.target != before

    def _balance_counts(self, part: _Planned) -> bool:
        """Moves one replica to a less shared rack or a less loaded machine. Returns whether one moved."""
        for source in sorted(part.target, key=lambda node: self._load(part, self._machine[node]))[::-1]:
            home, (taken, racks) = self._machine[source], self._other_replica_domains(part, source)
            present = _count_in_rack(self._rack[source], racks), self._load(part, home, 1)
            fewest = min(_count_in_rack(rack, racks) for rack in self._racks) if present[0] else 0
            relief = self._unevenness(home, -part.weight)
            for machine in self._machines_by_load(part):
                load = self._load(part, machine)
                # The machines come by rising load, so no later one can be better.
                if (fewest, load) >= present:
                    break
                if machine == home or machine in taken or not self._disks.fits(machine, part.size):
                    continue
                shared = _count_in_rack(self._rack[machine], racks)
                unevener = relief + self._unevenness(machine, part.weight) > 0
                # A better rack always wins. With an equal rack, the bytes must not become less even.
                if (shared, unevener, load) < (present[0], False, present[1]):
                    cause = "racks" if shared < present[0] else "partitions"
                    self._move_replica(part, source, self._choose_process(part, machine), cause)
                    return True
        return False

    def _balance_bytes(self, part: _Planned) -> bool:
        """Moves one replica from a machine with many bytes to one with few. Returns whether one moved."""
        if not part.weight or part.weight < part.size:
            return False
        held, slack = self._bytes, self._slack
        self._lightest = self._lightest or sorted(self._processes, key=held.__getitem__)
        for source in sorted(part.target, key=lambda node: -held[self._machine[node]]):
            own, (taken, racks) = held[self._machine[source]], self._other_replica_domains(part, source)
            for machine in self._lightest:
                near = max(own - self._mean, self._mean - held[machine]) <= 2 * slack
                # Stop if both are near the mean, or if the move would only reverse their difference.
                if near or own - held[machine] <= part.weight + slack:
                    break
                keeps_racks = _count_in_rack(self._rack[machine], racks) <= _count_in_rack(
                    self._rack[source], racks
                )
                if keeps_racks and machine not in taken and self._disks.fits(machine, part.size):
                    self._move_replica(part, source, self._choose_process(part, machine), "bytes")
                    return True
        return False

    def _balance_processes(self, part: _Planned) -> bool:
        """Moves one replica to a less loaded process of the same machine. Returns whether one moved."""
        for source in part.target:
            machine = self._machine[source]
            target = self._choose_process(part, machine)
            evener = self._process_load(part, target) < self._process_load(part, source, 1)
            if evener and self._disks.fits(machine, part.size):
                self._move_replica(part, source, target, "partitions")
                return True
        return False

    def _balance_leaders(self, part: _Planned) -> bool:
        """Makes the replica whose node leads the fewest partitions the preferred leader.

        Returns whether that is a change.
        """

        def leads(node: int, less: int = 0) -> tuple[int, int]:
            return part.counts.firsts.get(node, 0) - less, self._total.firsts.get(node, 0) - less

        first = min(part.target, key=leads)
        if leads(first) >= leads(part.target[0], 1):
            return False
        self._set_target(part, (first, *exclude_nodes(part.target, (first,))), "leaders", part.target[0])
        return True


def _for_each_partition(
    step: Callable[[_Planned], bool], parts: list[_Planned]
) -> Generator[None, None, bool]:
    """Runs a step of the rebalancing planner once for each partition. Returns whether it changed any."""
    changed = False
    for part in parts:
        changed |= step(part)
        yield
    return changed


def _repeat_until_stable(step: Callable[[_Planned], bool], parts: list[_Planned]) -> _Steps:
    while (yield from _for_each_partition(step, parts)):
        pass


def plan_rebalance(
    nodes: Nodes,
    topics: list[Topic],
    disks: Disks | None = None,
    scope: Scope | None = None,
    *,
    min_replicas: int = 1,
) -> Planning:
    """Plans a rebalance. It skips partitions that are moving, have no leader, or use a down or drained node.

    With a `scope`, replicas on lost nodes are rebuilt elsewhere, and stalled automatic moves get a new
    target. Every partition outside internal topics gets at least `min_replicas`, or RivvenError is raised.
    """
    return _Planner(nodes, disks or Disks(), scope, min_replicas).plan(topics)


def too_few_machines(copies: int, machines: int) -> RivvenError:
    return RivvenError(
        f"a replication factor of {copies} needs as many live machines that are not drained; there"
        f" are {machines}",
        ErrorCode.INVALID_REPLICATION_FACTOR,
    )


def reduce_replicas(nodes: Nodes, row: PartitionRow, copies: int, kept: Counter[int]) -> Replicas:
    """Chooses which `copies` replicas a partition keeps when its replication factor is lowered.

    `kept` counts the earlier choices by node, so that they are spread.
    """
    by_id, chosen = nodes.by_id, [row.leader] if row.leader in row.target else []
    while len(chosen) < copies:
        # Keep, in this order of importance: in sync, not draining, in another rack, seldom chosen.
        *_, best = min(
            (
                node not in row.synced,
                by_id[node].draining,
                _count_in_rack(by_id[node].rack, [by_id[other].rack for other in chosen]),
                kept[node],
                node,
            )
            for node in exclude_nodes(row.target, chosen)
        )
        kept[best] += 1
        chosen.append(best)
    return tuple(node for node in row.target if node in chosen)


def plan_replication_factor(nodes: Nodes, topics: Topics, topic: Topic, copies: int) -> Planning:
    """Plans a change of the replication factor to `copies`. Raises RivvenError if there are too few nodes."""
    assigner, moves = Assigner(nodes, topics.replica_counts, topics.first_counts), []
    kept = Counter(row.leader for row in topic.rows)
    for index, row in enumerate(topic.rows):
        more = len(row.target) > copies
        target = (
            reduce_replicas(nodes, row, copies, kept) if more else assigner.fill_replicas(row.target, copies)
        )
        if len(target) < copies:
            raise too_few_machines(copies, len(target))
        if target != row.target:
            moves.append(Move(topic.name, index, row.target, target))
        yield
    return moves
