"""Drains and their undoing, among manual moves, deaths and forced removals.

The metadata machine and the choice of targets are real. Node 11 is a second process beside node 1, and so on.
"""

import random
from collections import Counter

import pytest

from rivven.cluster.metadata import drains, partition_state, placement
from rivven.cluster.metadata.placement import DrainNode, RemoveNode
from tests.seeds import seeds
from tests.unit.cluster.metadata import draining
from tests.unit.cluster.metadata.draining import Drained

SEEDS = seeds(40)
STEPS = 60
_reassigned = partition_state.reassigned


def machines(nodes):
    return {node % 10 for node in nodes}


class History(Drained):
    def __init__(self, seed):
        self.chance = chance = random.Random(seed)
        self.partitions, self.seen = [], Counter()
        count = chance.randint(4, 6)
        super().__init__(count, chance.choice(["", "abcabc"]))
        for first in chance.sample(range(1, count + 1), chance.choice([0, 0, 2])):
            self.add(first + 10, beside=first, rack=self.node(first).rack)
        for _ in range(5):
            minimum = chance.choice("12")
            self.partitions.append(self.partition(*self.some_nodes(), min_insync_replicas=minimum))

    nodes = property(lambda self: self.image.nodes)

    def rows(self):
        return {partition: self.row(partition) for partition in self.partitions}

    def some_nodes(self):
        nodes = self.chance.sample(sorted(self.nodes.by_id), self.chance.randint(1, 3))
        return tuple({node % 10: node for node in nodes}.values())

    def do(self, command):
        before = self.rows()
        reply = super().do(command)
        for old, new in zip(before.values(), self.rows().values(), strict=True):
            assert len(machines(new.target)) == len(new.target), "two replicas on one machine"
            if isinstance(command, DrainNode) or getattr(command, "supervised", False):
                serving = old.in_sync(self.nodes.alive)
                assert not serving or new.in_sync(self.nodes.alive), "the last copy in sync is dropped"
                original = len(old.replicas) - len(old.adding)
                assert len(new.target) >= min(original, len(old.target)), "fewer replicas than before"
        return reply

    def step(self):
        chance, nodes = self.chance, self.nodes
        node, partition = chance.choice(sorted(nodes.by_id)), chance.choice(self.partitions)
        row = self.row(partition)
        match chance.randrange(14):
            case 0 | 1:
                self.drain(chance.choice([node, *row.adding]), throttle=chance.choice([None, 5]))
            case 2 | 3 if nodes.draining:
                self.drain(chance.choice(sorted(nodes.draining)), draining=False)
            case 4 | 5:
                self.move(partition, chance.choice([self.some_nodes(), self.some_nodes(), None]), throttle=7)
            case 6 if len(nodes.alive) > 2:
                self.fence(chance.choice([node, *row.adding]))
            case 7:
                self.register(node)
            case 8 | 9 if row.leader >= 0:
                self.alter(partition, joining=(chance.choice(row.replicas),))
            case 10 | 11:
                self.drain_and_undo()
            case 12 if node > 10 and len(nodes.alive) > 2:
                self.do(RemoveNode(node, force=True))
        self.supervise()
        self.supervise()
        assert not self.supervise(), "the drains do not come to rest"
        for row in self.rows().values():
            filled = set(row.adding) - set(row.synced)
            assert row.leader < 0 or nodes.draining.isdisjoint(filled), "a drained node is still filled"

    def drain_and_undo(self):
        """If no replica catches up in between, all that the drain did not end is as before."""
        node = self.chance.choice(sorted(self.nodes.by_id))
        meant = {node, node + 10}
        if self.nodes.draining:
            return
        before = self.rows()
        self.drain(node, throttle=self.chance.choice([None, 0, 5, 7]))
        during = self.rows()
        self.drain(node, draining=False)
        for partition, old in before.items():
            new = self.row(partition)
            # The drain has called off moves to its node and to dead ones, or has ended a move.
            if not (self.nodes.alive - meant).issuperset(old.adding):
                continue
            if set(old.replicas) - set(during[partition].replicas):
                continue
            self.seen["reverted", old.moving] += during[partition].target != old.target
            assert new.target == old.target, "an undo leaves another target"
            assert new.throttle == old.throttle, "an undo leaves another throttle"

    def run(self):
        for _ in range(STEPS):
            self.step()
        for _ in range(4):
            self.supervise()
            for partition, row in self.rows().items():
                if row.leader >= 0:
                    self.alter(partition, joining=set(row.replicas) - set(row.synced))
        usable = self.nodes.alive - self.nodes.draining
        for row in self.rows().values():
            stays = set(row.target) - set(row.adding) - self.nodes.draining
            if row.leader >= 0 and stays <= usable and len(machines(usable)) >= len(row.target):
                assert self.nodes.draining.isdisjoint(row.replicas), "a drain does not end"
        return self.seen


@pytest.mark.slow
def test_drains_end_lose_no_copy_and_are_undone_exactly():
    seen = Counter()
    for seed in SEEDS:
        print("seed", seed)
        seen += History(seed).run()
    if len(SEEDS) > 10:
        assert seen["reverted", False] and seen["reverted", True]


def waiting_for_the_dead(nodes, assigner, row, _gone, enough):
    return drains.drain_target(nodes, assigner, row, (), enough)


def skipping_moves(nodes, assigner, row, gone, enough):
    return () if row.moving else drains.drain_target(nodes, assigner, row, gone, enough)


def cancelling_all(nodes, row, _ended):
    return drains.cancelled_target(nodes, row)


def dropping_new_replicas(row, target, rules):
    return _reassigned(
        partition_state.next_partition_state(
            row, synced=partition_state.exclude_nodes(row.synced, row.adding)
        ),
        target,
        rules,
    )


WITHOUT_A_RULE = {
    "an undo leaves": (placement, "_revert_drains", lambda _draft, _ended, row, _rules: row),
    "another target": (drains, "undrained_target", cancelling_all),
    "another throttle": (
        placement._Draft,
        "throttled_by_drain",
        lambda _, *of: partition_state.with_throttle(*of),
    ),
    "still filled": (draining, "drain_target", skipping_moves),
    "does not end": (draining, "drain_target", waiting_for_the_dead),
    "last copy": (partition_state, "reassigned", dropping_new_replicas),
}


@pytest.mark.nightly
@pytest.mark.parametrize("complaint", WITHOUT_A_RULE)
def test_drain_simulation_detects_each_disabled_rule(monkeypatch, complaint):
    monkeypatch.setattr(*WITHOUT_A_RULE[complaint])
    with pytest.raises(AssertionError, match=complaint):
        [History(seed).run() for seed in range(300)]
