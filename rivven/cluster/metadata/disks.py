"""The nodes' disk reports, the balancer's status, and the accounting of each machine's free space."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple
from uuid import UUID

from msgspec import Struct

from rivven.cluster.metadata.nodes import Node
from rivven.cluster.metadata.partition_state import PartitionRow

MARGIN_PERCENT = 5
"""How many percentage points below its limit replica moves stop filling a disk, so that the data need not be
moved back.
"""


class DiskReport(Struct, frozen=True):
    """One node's disk usage in bytes. `free` is the space that is still available for records."""

    used: int
    free: int
    sizes: dict[UUID, dict[int, int]] = {}
    """The size of each replica, by topic and partition."""


class Disks(NamedTuple):
    """The disk reports of the live nodes."""

    reports: Mapping[int, DiskReport] = {}
    silent: frozenset[int] = frozenset()
    full_percent: float = 100

    @property
    def full(self) -> list[int]:
        limit = self.full_percent / 100
        return [node for node, disk in self.reports.items() if disk.used > limit * (disk.used + disk.free)]

    @property
    def exhausted(self) -> frozenset[int]:
        """The nodes with less than 1% free disk space.

        The threshold is not 0, because retention keeps freeing some.
        """
        return frozenset(node for node, report in self.reports.items() if 99 * report.free < report.used)


class BalanceState(Struct, frozen=True):
    """The status of `cluster.balance: auto`: off, resting, moving, waiting, paused or blocked."""

    state: str = "off"
    reason: str = ""


class DiskRoom:
    """Free disk space by machine, whose processes share one disk. A machine without a report has no limit."""

    def __init__(self, nodes: Mapping[int, Node], disks: Disks) -> None:
        self._nodes = nodes
        self._reports = {node: report for node, report in disks.reports.items() if node in nodes}
        self.room: dict[int, int] = {}
        """By machine: the bytes that moves may still add."""
        self.excess = Counter[int]()
        """By machine: the bytes that must move away to bring the disk below its limit."""
        for node, report in sorted(self._reports.items(), key=lambda item: -item[1].free):
            machine, percent = nodes[node].machine, (report.used + report.free) / 100
            self.room[machine] = int(percent * (disks.full_percent - MARGIN_PERCENT)) - report.used
            self.excess[machine] = report.used - int(percent * disks.full_percent)

    def count_all_as_leaving(self, node: int) -> None:
        """Counts all of a node's replicas as about to be deleted. `count` then adds back those that stay."""
        if report := self._reports.get(node):
            held = sum(map(sum, map(dict.values, report.sizes.values())))
            self.excess[self._nodes[node].machine] -= held

    def count(self, topic_id: UUID, index: int, row: PartitionRow, stuck: bool) -> int:
        """Reserves space for the bytes that the partition's replicas still have to fetch, and returns its
        size.

        A `stuck` reassignment frees no space.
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
