"""What the nodes report about their disks and their balance, and the room that each machine has left."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple
from uuid import UUID

from msgspec import Struct

from rivven.cluster.metadata.nodes import Node
from rivven.cluster.metadata.partition_state import PartitionRow

MARGIN_PERCENT = 5
"""Moves leave a disk this far below full, so that it does not have to be relieved at once."""


class DiskReport(Struct, frozen=True):
    """One node's disk, in bytes. `free` is what records may still take."""

    used: int
    free: int
    sizes: dict[UUID, dict[int, int]] = {}
    """The size of each replica, by topic and partition."""


class Disks(NamedTuple):
    """The answers of the live nodes. Those of an older version are neither in `reports` nor `silent`."""

    reports: Mapping[int, DiskReport] = {}
    silent: frozenset[int] = frozenset()
    full_percent: float = 100

    @property
    def full(self) -> list[int]:
        limit = self.full_percent / 100
        return [node for node, disk in self.reports.items() if disk.used > limit * (disk.used + disk.free)]

    @property
    def exhausted(self) -> frozenset[int]:
        """The nodes with under a hundredth of their room left. Retention lets it waver around nothing."""
        return frozenset(node for node, report in self.reports.items() if 99 * report.free < report.used)


class BalanceState(Struct, frozen=True):
    """What `cluster.balance: auto` does: off, resting, moving, waiting, paused or blocked."""

    state: str = "off"
    reason: str = ""


class DiskRoom:
    """The processes of a machine share one disk. A machine without a report has no known limit."""

    def __init__(self, nodes: Mapping[int, Node], disks: Disks) -> None:
        self._nodes = nodes
        self._reports = {node: report for node, report in disks.reports.items() if node in nodes}
        self.room: dict[int, int] = {}
        """The bytes that each machine may still be given."""
        self.excess = Counter[int]()
        """The bytes that each machine has to give up in order not to be full."""
        for node, report in sorted(self._reports.items(), key=lambda item: -item[1].free):
            machine, percent = nodes[node].machine, (report.used + report.free) / 100
            self.room[machine] = int(percent * (disks.full_percent - MARGIN_PERCENT)) - report.used
            self.excess[machine] = report.used - int(percent * disks.full_percent)

    def count_all_as_leaving(self, node: int) -> None:
        """`count` takes back what stays. The rest is being moved away, or has yet to be deleted."""
        if report := self._reports.get(node):
            held = sum(map(sum, map(dict.values, report.sizes.values())))
            self.excess[self._nodes[node].machine] -= held

    def count(self, topic_id: UUID, index: int, row: PartitionRow, stuck: bool) -> int:
        """Set room aside for what the partition's replicas have yet to fetch, and return its size.

        A move that is `stuck` frees nothing.
        """
        held = {
            node: report.sizes.get(topic_id, {}).get(index, 0)
            for node in row.replicas
            if (report := self._reports.get(node))
        }
        size = max(held.values(), default=0)
        for node in row.replicas if stuck else row.target:
            if node in held:
                machine = self._nodes[node].machine
                self.excess[machine] += held[node]
                self.room[machine] -= size - held[node]
        return size

    def fits(self, machine: int, size: int) -> bool:
        return size < self.room.get(machine, size + 1)

    def take(self, machine: int, size: int) -> None:
        if machine in self.room:
            self.room[machine] -= size
