"""The `sticky` assignor of streams groups, which distributes tasks among members. Pure.

All members get the same number of active tasks, give or take one, and members that have a task's state are
preferred. No process gets a task twice. Given its own result, the assignor changes nothing. Its functions are
generators that yield wherever other work may run.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import NamedTuple

from rivven.groups.commands import Partitions
from rivven.groups.consumer.assignors import Steps
from rivven.groups.streams.commands import Task, TaskRole


class CandidateProcess(NamedTuple):
    """A member that can get tasks: its process, its previous target, and the offsets of its local state."""

    process_id: str
    before: Partitions
    offsets: Mapping[Task, int]


def sticky(
    sizes: Mapping[str, int], stateful: Container[str], standbys: int, members: Sequence[CandidateProcess]
) -> Steps[list[Partitions]]:
    """Returns each member's target assignment, in the order of `members`.

    `sizes` has the number of tasks of each subtopology. Each task of a subtopology in `stateful` gets up to
    `standbys` standby tasks.
    """
    if not members:
        return []
    placement = _Placement(sizes, members)
    yield from placement.load_previous()
    yield from placement.place_active()
    yield from placement.place_standbys(stateful, standbys)
    while (yield from placement.balance_standbys()):
        pass
    return (yield from placement.targets())


class _Placement:
    """The working state of the `sticky` assignor. Members are indexes into the list of candidates."""

    def __init__(self, sizes: Mapping[str, int], members: Sequence[CandidateProcess]) -> None:
        self._members = members
        self._holders: dict[Task, list[int]] = {
            (key, index): [] for key, size in sizes.items() for index in range(size)
        }
        """By task: the members that hold it. The first has the active task, the others have standbys."""
        self._threads: defaultdict[str, list[int]] = defaultdict(list)
        """By process id: its members."""
        self._loads: list[tuple[int, int, int]] = []
        """By member: (task count, rank within its process, member). Sorting by rank spreads tasks over the
        processes when task counts are equal.
        """
        for member, candidate in enumerate(members):
            self._loads.append((0, len(self._threads[candidate.process_id]), member))
            self._threads[candidate.process_id].append(member)
        self._by_load = sorted(self._loads)
        self._was_active: defaultdict[Task, list[int]] = defaultdict(list)
        self._was_standby: defaultdict[Task, list[int]] = defaultdict(list)
        self._on_disk: defaultdict[Task, dict[str, int]] = defaultdict(dict)
        """By task and process id: the offset that the process's local state of the task has reached."""

    def load_previous(self) -> Steps[None]:
        """Notes which members had each task before, and which processes have its state on disk."""
        for member, (process_id, before, offsets) in enumerate(self._members):
            for (key, active), indexes in before.items():
                for index in indexes:
                    former_holders = self._was_active if active else self._was_standby
                    former_holders[key, index].append(member)
                    yield
            for task, offset in offsets.items():
                if task in self._holders:
                    self._on_disk[task][process_id] = offset
                yield

    def place_active(self) -> Steps[None]:
        """Gives each task an active member: one with its state if that has room, or else the least loaded."""
        # Every member gets `each` tasks, and `extra` members get one more.
        each, extra = divmod(len(self._holders), len(self._members))
        # In this order, a member that has too many tasks gives up some of each subtopology.
        tasks = sorted(self._holders, key=lambda task: task[1])
        # Three passes, from the cheapest start to the dearest: the member that ran the task, one that had it
        # as a standby, and any member whose process has its state.
        for preferred in (
            self._was_active.__getitem__,
            self._was_standby.__getitem__,
            self._members_with_state,
        ):
            for task in tasks:
                if not self._holders[task]:
                    for member in preferred(task):
                        load = self._task_count(member)
                        if load < (each + 1 if extra else each):
                            if load == each:
                                extra -= 1
                            self._assign_task(task, member)
                            break
                yield
        for task, holders in self._holders.items():
            if not holders:
                self._assign_task(task, self._least_loaded_member(holders))
            yield

    def place_standbys(self, stateful: Container[str], standbys: int) -> Steps[None]:
        """Gives each stateful task its standbys, each in another process, as far as there are processes."""
        copies = min(1 + standbys, len(self._threads))
        for task, holders in self._holders.items():
            while task[0] in stateful and len(holders) < copies:
                taken = {self._members[member].process_id for member in holders}
                fitting = (
                    m for m in self._members_with_state(task) if self._members[m].process_id not in taken
                )
                self._assign_task(task, next(fitting, self._least_loaded_member(holders)))
            yield

    def balance_standbys(self) -> Steps[bool]:
        """Moves standbys to members with at least two tasks fewer. Returns whether any has moved."""
        moved = False
        for task, holders in self._holders.items():
            for giver in holders[1:]:
                taker = self._least_loaded_member([member for member in holders if member != giver])
                if self._task_count(giver) - self._task_count(taker) > 1:
                    holders.remove(giver)
                    self._count_task(giver, -1)
                    self._assign_task(task, taker)
                    moved = True
            yield
        return moved

    def targets(self) -> Steps[list[Partitions]]:
        """Returns each member's tasks, grouped by subtopology and by active or standby role."""
        lists: list[dict[TaskRole, list[int]]] = [{} for _ in self._members]
        for (key, index), holders in self._holders.items():
            for member in holders:
                lists[member].setdefault(TaskRole(key, member == holders[0]), []).append(index)
            yield
        targets: list[Partitions] = []
        for tasks in lists:
            targets.append({role: frozenset(indexes) for role, indexes in tasks.items()})
            yield
        return targets

    def _members_with_state(self, task: Task) -> Iterator[int]:
        """Yields members whose process has state of the task, best first: its former holders, then the least
        loaded thread of their processes, then that of each process with state on disk, newest first.
        """
        former = self._was_active[task] + self._was_standby[task]
        on_disk = self._on_disk[task]
        yield from former
        processes = [self._members[member].process_id for member in former]
        for process_id in processes + sorted(on_disk, key=on_disk.__getitem__, reverse=True):
            yield min(self._threads[process_id], key=self._loads.__getitem__)

    def _least_loaded_member(self, holders: list[int]) -> int:
        """The member with the fewest tasks outside the processes of these holders."""
        taken = {self._members[member].process_id for member in holders}
        return next(member for _, _, member in self._by_load if self._members[member].process_id not in taken)

    def _task_count(self, member: int) -> int:
        count, _rank, _member = self._loads[member]
        return count

    def _assign_task(self, task: Task, member: int) -> None:
        self._holders[task].append(member)
        self._count_task(member, 1)

    def _count_task(self, member: int, step: int) -> None:
        """Adds `step` to a member's task count, and keeps `_by_load` sorted."""
        load, rank, _ = self._by_load.pop(bisect_left(self._by_load, self._loads[member]))
        self._loads[member] = load + step, rank, member
        insort(self._by_load, self._loads[member])
