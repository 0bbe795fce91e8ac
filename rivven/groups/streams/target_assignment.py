"""Computes a streams group's target assignment, task layout and hosts, outside the state machine.

The *layout* is the number of tasks of each subtopology and of partitions of each topic. The *hosts* tell
interactive queries which endpoint has the state of which partitions. The plan's basis records its inputs, so
that the group can tell when it is outdated.

The base class `Plan` has copied the group's current targets (`_targets`), epochs, last basis and view of the
topics. Its `_parts` turns the new targets into `SetTargets` commands, which the state machine ignores if
another plan has come between.
"""

from __future__ import annotations

from typing import NamedTuple

from rivven.cluster.metadata.image import MetadataImage
from rivven.groups.commands import Partitions
from rivven.groups.consumer.assignors import Steps
from rivven.groups.consumer.group import Basis
from rivven.groups.consumer.target_assignment import Plan, SetTargets
from rivven.groups.streams.assignor import CandidateProcess, sticky
from rivven.groups.streams.commands import Host, TaskOffsets
from rivven.groups.streams.group import StreamsGroup
from rivven.groups.streams.topology import TaskLayout, lay_out


class Outline(NamedTuple):
    """The task counts and the hosts of a streams group, which are computed with its target assignment and
    sent in the replies to heartbeats.
    """

    layout: TaskLayout
    hosts: tuple[Host, ...]


class TaskPlan(Plan):
    """One computation of a streams group's target assignment, from a copy of the group's state."""

    def __init__(self, group: StreamsGroup, image: MetadataImage) -> None:
        super().__init__(group, image, "sticky")
        self._topology = group.topology
        self._standbys = group.standbys(image)
        self._threads = group.members.copy()
        self._reports = group.reports.copy()
        # Until the first task has started, only the state on the members' disks is worth keeping.
        self._kept = self._targets if group.holders else {}
        """The previous target assignment, which the assignor tries to preserve. Empty if no member holds a
        task.
        """

    def steps(self) -> Steps[list[SetTargets]]:
        """Returns the commands that store the new target assignment. Yields wherever other work may run."""
        layout = yield from lay_out(self._topology, self._view.topics)
        # If neither this hash nor the members have changed, the targets stay as they are.
        sizes_hash = hash((self._standbys, *layout.sizes.values(), *layout.problem.values(), layout.missing))
        if unchanged := self._unchanged_command(sizes_hash):
            return unchanged
        # Members with an older topology get no tasks.
        candidates = {
            key: CandidateProcess(
                member.process_id,
                self._kept.get(key, {}),
                self._reports.get(key, TaskOffsets()).reached or {},
            )
            for key, member in sorted(self._threads.items())
            if member.topology_epoch == self._topology.epoch
        }
        stateful = {key for key, part in self._topology.parts.items() if part.changelogs}
        placed = yield from sticky(layout.tasks, stateful, self._standbys, list(candidates.values()))
        targets = dict(zip(candidates, placed, strict=True))
        hosts = yield from self._hosts(layout, targets)
        if self._basis and self._basis.outline.hosts != hosts:  # Members get the hosts once in each epoch.
            self._epoch = max(self._epoch, self._target_epoch + 1)
        basis = Basis(self._changes, self._version, sizes_hash, Outline(layout, hosts))
        return (yield from self._parts(((key, targets.get(key, {})) for key in self._threads), basis))

    def _hosts(self, layout: TaskLayout, targets: dict[str, Partitions]) -> Steps[tuple[Host, ...]]:
        """Returns the partitions by host: one entry per endpoint, as older clients keep only the last."""
        hosts: dict[tuple[str, int], Host] = {}
        for member_id, target in targets.items():
            if endpoint := self._threads[member_id].endpoint:
                host = hosts.setdefault(endpoint, Host(endpoint, {}, {}))
                for (key, active), indexes in target.items():
                    for name in self._topology.parts[key].inputs:
                        # A subtopology has as many tasks as its largest input has partitions. Others may have
                        # fewer.
                        if present := sorted(index for index in indexes if index < layout.sizes[name]):
                            (host.active if active else host.standby).setdefault(name, []).extend(present)
                        yield
        return tuple(hosts.values())
