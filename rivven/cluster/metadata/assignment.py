"""Replica assignment: at most one replica per machine, on different racks, on the emptiest nodes first."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from rivven.cluster.metadata.nodes import Node, Nodes
from rivven.errors import ErrorCode, RivvenError

DEFAULT_REPLICAS = 3


def default_factor(nodes: Nodes) -> int:
    """Returns the default replication factor: 3, or 1 below three machines. With two replicas, the loss of
    either would stop all writes."""
    machines = {node.machine for node in nodes.by_id.values() if node.software}
    return DEFAULT_REPLICAS if len(machines) >= DEFAULT_REPLICAS else 1


class Assigner:
    """Assigns replicas to nodes. It counts its own choices, so one command's partitions are spread too."""

    def __init__(self, nodes: Nodes, replica_counts: Mapping[int, int], first_counts: Mapping[int, int]):
        self._nodes = nodes.by_id
        self._hosts = nodes.hosts
        self._replicas = Counter(replica_counts)
        self._firsts = Counter(first_counts)

    def for_topic(self, partitions: int, factor: int) -> list[tuple[int, ...]]:
        """Returns the replicas of new partitions. Leaders rotate, starting with the least loaded nodes."""
        hosts = self._hosts
        # A node that is drained for maintenance must not prevent new topics.
        if factor > len({node.machine for node in hosts}):
            hosts = [node for node in self._nodes.values() if node.software]
        if factor > (machines := len({node.machine for node in hosts})):
            what = "brokers" if machines == len(hosts) else "machines"
            raise RivvenError(
                f"replication factor {factor} is larger than the number of {what}, {machines}",
                ErrorCode.INVALID_REPLICATION_FACTOR,
            )
        leaders = [node.node_id for node in hosts if node.alive] or [node.node_id for node in hosts]
        leaders.sort(key=lambda node: (self._firsts[node], self._replicas[node]))
        # Beyond a few rounds the pattern repeats, which bounds the work for thousands of partitions.
        firsts = (leaders * 4)[:partitions]
        of_topic = Counter(firsts)
        pattern = [self._fill_from_hosts((first,), factor, hosts, of_topic) for first in firsts]
        return [pattern[index % len(pattern)] for index in range(partitions)]

    def fill_replicas(self, kept: tuple[int, ...], factor: int) -> tuple[int, ...]:
        """Returns `kept` plus live nodes, up to `factor` replicas or until no machine is left."""
        return self._fill_from_hosts(kept, factor, [node for node in self._hosts if node.alive], Counter())

    def replace_drained(self, replicas: tuple[int, ...], down: Collection[int] = ()) -> tuple[int, ...]:
        """Replaces the drained and the `down` nodes in `replicas`, on the same machine if it can. It may
        return fewer."""
        kept: tuple[int, ...] = ()
        for old in (self._nodes[node_id] for node_id in replicas):
            near = [node for node in self._hosts if node.alive and node.machine == old.machine]
            leaves = old.draining or old.node_id in down
            kept += self._fill_from_hosts((), 1, near, Counter()) if leaves else (old.node_id,)
        return self.fill_replicas(kept, len(replicas))

    def _fill_from_hosts(
        self, chosen: tuple[int, ...], factor: int, hosts: Sequence[Node], of_topic: Counter[int]
    ) -> tuple[int, ...]:
        while len(chosen) < factor:
            taken = {self._nodes[node].machine for node in chosen}
            if not (others := [node for node in hosts if node.machine not in taken]):
                break
            racks = [rack for node in chosen if (rack := self._nodes[node].rack) is not None]
            *_, best = min(
                (
                    not node.alive,
                    racks.count(node.rack or ""),
                    of_topic[node.node_id],
                    self._replicas[node.node_id],
                    node.node_id,
                )
                for node in others
            )
            of_topic[best] += 1
            self._replicas[best] += 1
            chosen += (best,)
        return chosen


def check_replicas(nodes: Nodes, assignments: Iterable[tuple[int, ...]]) -> None:
    """Validates manual replica assignments. Raises INVALID_REPLICA_ASSIGNMENT."""
    for replicas in set(assignments):
        if not replicas or len(set(replicas)) != len(replicas):
            problem = "a partition needs at least one replica, and each on another broker"
        elif unknown := [key for key in replicas if key not in nodes.by_id or not nodes.by_id[key].software]:
            problem = f"there is no broker {unknown[0]}"
        elif len(nodes.machines(replicas)) < len(replicas):
            problem = f"brokers {list(replicas)} would put two replicas on one machine"
        else:
            continue
        raise RivvenError(problem, ErrorCode.INVALID_REPLICA_ASSIGNMENT)
