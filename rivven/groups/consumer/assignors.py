"""The assignors `uniform` and `range`, which divide partitions among the members of a consumer group. Pure.

`target_assignment` calls one with *pools*, each of which has the topics with the same subscribers, and with
`before`, each member's previous assignment. A member is identified by its index in `before`. The result has
the members' new assignments in the same order. A member's *load* is its number of partitions.

The assignors are generators that yield wherever other work may run. An assignor is idempotent on its own
result, so a new coordinator can recompute the target assignment without moving a partition.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Mapping, Sequence
from heapq import heapify, heappop, heapreplace
from typing import NamedTuple
from uuid import UUID

from rivven.groups.commands import Partitions

type Steps[T] = Generator[None, None, T]


def run_to_completion[T](steps: Steps[T]) -> T:
    """Run a generator of steps to its end without pausing, and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as ended:
            value: T = ended.value
            return value


class TopicPool(NamedTuple):
    """Topics that have the same subscribers. `members` holds indexes into the list of target assignments."""

    sizes: Mapping[UUID, int]
    members: Sequence[int]


def by_range(pools: Sequence[TopicPool], before: Sequence[Partitions]) -> Steps[list[Partitions]]:
    """Assign consecutive partitions of each topic, so that topics of equal size are split alike."""
    targets: list[dict[UUID, frozenset[int]]] = [{} for _ in before]
    for pool in pools:
        for topic_id, size in pool.sizes.items():
            each, extra = divmod(size, len(pool.members))
            end = 0
            for position, member in enumerate(pool.members[:size]):
                start = end
                end += each + 1 if position < extra else each
                targets[member][topic_id] = frozenset(range(start, end))
                yield
    return list(targets)


def uniform(pools: Sequence[TopicPool], before: Sequence[Partitions]) -> Steps[list[Partitions]]:
    """Assign evenly and stickily: a partition moves only if another subscriber has at least two fewer."""
    loads = [0] * len(before)
    # Pools with few subscribers go first, because they have the least choice.
    shares = [_Shares(pool, loads) for pool in sorted(pools, key=lambda pool: len(pool.members))]
    for share in shares:
        yield from share.keep(before)
    for share in shares:
        yield from share.fill()
    # A move in one pool changes loads, and so may allow a move in another.
    moved = True
    while moved:
        moved = False
        for share in shares:
            moved |= yield from share.balance()
    targets: list[dict[UUID, frozenset[int]]] = [{} for _ in before]
    for share in shares:
        yield from share.add_to(targets)
    return list(targets)


ASSIGNORS = {"uniform": uniform, "range": by_range}


class _Shares:
    """The assignment of one topic pool's partitions. `loads` counts each member's partitions in all pools.

    A partition is encoded as `index * topics + topic`. In that order the topics alternate, so a member that
    gives up its last partitions gives up some of each topic.
    """

    def __init__(self, pool: TopicPool, loads: list[int]) -> None:
        self._pool = pool
        self._loads = loads
        self._ids = list(pool.sizes)
        self._free: dict[UUID, tuple[int, set[int]]] = {}
        """By topic id: the topic's number within this pool, and its partitions that no member has kept."""
        self._held: defaultdict[int, list[int]] = defaultdict(list)
        """By member: its partitions of this pool's topics, each encoded as one number."""

    def keep(self, before: Sequence[Partitions]) -> Steps[None]:
        """Lets each member keep those of its previous partitions that it still subscribes to."""
        for topic, (topic_id, size) in enumerate(self._pool.sizes.items()):
            self._free[topic_id] = topic, set(range(size))
            yield
        for member in self._pool.members:
            held = []
            for topic_id in before[member].keys() & self._free.keys():
                topic, free = self._free[topic_id]
                kept = free & before[member][topic_id]
                free -= kept
                held += [index * len(self._ids) + topic for index in kept]
                yield
            if held:
                self._held[member] = sorted(held)
                self._loads[member] += len(held)
            yield

    def fill(self) -> Steps[None]:
        """Gives each partition that no member has kept to the member with the fewest partitions."""
        takers = self._members_by_load()
        for topic, free in self._free.values():
            for index in sorted(free):
                self._assign_to_least_loaded(takers, index * len(self._ids) + topic)
                yield
            yield

    def balance(self) -> Steps[bool]:
        """Moves partitions from the most to the least loaded member until they differ by at most one. Returns
        whether any has moved.
        """
        loads = self._loads
        takers = self._members_by_load()
        moved = False
        yield
        givers = [(-loads[member], member) for member, held in self._held.items() if held]
        heapify(givers)
        while givers:
            _, giver = givers[0]
            _, taker = takers[0]
            if loads[giver] - loads[taker] <= 1:
                break
            self._assign_to_least_loaded(takers, self._held[giver].pop())
            loads[giver] -= 1
            if self._held[giver]:
                heapreplace(givers, (-loads[giver], giver))
            else:
                heappop(givers)
            moved = True
            yield
        return moved

    def add_to(self, targets: list[dict[UUID, frozenset[int]]]) -> Steps[None]:
        for member, held in self._held.items():
            by_topic = defaultdict(list)
            for partition in held:
                index, topic = divmod(partition, len(self._ids))
                by_topic[topic].append(index)
                yield
            for topic, indexes in by_topic.items():
                targets[member][self._ids[topic]] = frozenset(indexes)
                yield

    def _members_by_load(self) -> list[tuple[int, int]]:
        """Returns a heap of (partition count, member), with the least loaded member first."""
        takers = [(self._loads[member], member) for member in self._pool.members]
        heapify(takers)
        return takers

    def _assign_to_least_loaded(self, takers: list[tuple[int, int]], partition: int) -> None:
        member = takers[0][1]
        self._held[member].append(partition)
        self._loads[member] += 1
        heapreplace(takers, (self._loads[member], member))
