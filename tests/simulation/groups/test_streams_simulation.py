"""Seeded histories of a streams group, with the faults of `consumer_world`.

No task is ever active on two members, or open twice in one process. In the end every task has its copies.
"""

import random
from collections import Counter

import pytest

from rivven.cluster.metadata.group_configs import STANDBYS, GroupConfigsChanged
from rivven.groups.consumer import groups, reconciliation, target_assignment
from rivven.groups.streams import heartbeats
from rivven.groups.streams.assignor import CandidateProcess, sticky
from rivven.groups.streams.commands import StreamsHeartbeat, TaskRole
from rivven.groups.streams.topology import InternalTopic, StreamsTopology, Subtopology
from tests.effort import examples
from tests.seeds import seeds
from tests.simulation.groups.consumer_world import (
    PUBLIC,
    TIMEOUT_MS,
    Client,
    World,
    check_that_the_date_decides_nothing,
    flat,
    nested,
    run,
    run_to_completion,
)

SEEDS = seeds(10)
# A subtopology is named like its source. That is also its changelog, so the topic may grow.
TOPOLOGY = StreamsTopology(
    0, {name: Subtopology((name,), changelogs=(InternalTopic(name),)) for name in "abc"}
)


class Application(World):
    def __init__(self, seed):
        super().__init__(seed)
        self.classic_share = 0
        while not self.image.topics.keys() >= PUBLIC:
            self.grow()

    def new_client(self, instance):
        return Thread(self, instance)

    def check_owners(self, clients):
        held = [(client.process, *pair) for client in clients for pair in client.owned]
        active = [(role, index) for _, role, index in held if role.active]
        assert len(active) == len(set(active)), "two owners"
        assert len(held) == len({(own, role.subtopology, index) for own, role, index in held}), "open twice"
        self.seen["standbys"] += len(held) - len(active)

    def converged(self):
        if {client.id for client in self.clients} != set(self.members) or not self.clients:
            return not (self.clients or self.members)
        tasks, processes = len(self.partitions(PUBLIC)), {client.process for client in self.clients}
        standbys = min(self.consumers.standbys(self.image), len(processes) - 1)
        roles = Counter(role.active for client in self.clients for role, _ in client.owned)
        return (roles[True], roles[False], self.consumers.state) == (tasks, tasks * standbys, "Stable")


class Thread(Client):
    beat = StreamsHeartbeat

    def __init__(self, world, instance):
        super().__init__(world, instance)
        self.process = world.random.choice("pqr")

    def subscribe(self):
        self.world.image.apply(GroupConfigsChanged("g", {STANDBYS: self.world.random.choice("012")}))
        self.full = True

    def fields(self):
        joining = {"names": PUBLIC, "topology": TOPOLOGY, "process_id": self.process}
        return {} if self.epoch else joining | {"rebalance_timeout_ms": TIMEOUT_MS}

    def topic(self, key):
        return key.subtopology

    def commit_late(self):
        if self.given_up and self.given_up[1][0].active:
            super().commit_late()


@pytest.fixture(autouse=True)
def _plans_have_several_parts(monkeypatch):
    monkeypatch.setattr(target_assignment, "TARGETS_AT_ONCE", 4)


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::15])
def test_streams_group_keeps_its_invariants_in_random_histories(first):
    seen = run(range(first, first + examples(15)), Application)
    assert min(seen["standbys"], seen["partitions"]) > 1_000, seen


@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS[::10])
def test_streams_group_behaviour_does_not_depend_on_the_wall_clock(seed):
    check_that_the_date_decides_nothing(seed, Application)


RULES = {
    "wait for the release": (heartbeats, "free_partitions", lambda *given: sorted(given[-1]), "two owners"),
    "revoke first": (reconciliation, "still_owns", lambda *_: False, "two owners|open twice"),
    "fence old commits": (groups, "has_held_since_epoch", lambda *_: True, "a late commit"),
}


@pytest.mark.nightly_variants
@pytest.mark.parametrize("rule", RULES)
def test_streams_group_simulation_detects_each_disabled_safety_rule(monkeypatch, rule):
    owner, name, instead, complaint = RULES[rule]
    monkeypatch.setattr(owner, name, instead)
    with pytest.raises(AssertionError, match=complaint):
        run(range(2_000), Application)


@pytest.mark.medium
def test_streams_assignor_balances_tasks_and_moves_only_those_that_a_new_member_needs():
    luck = random.Random(1)

    def assigned(sizes, standbys, members):
        return [
            each._replace(before=new)
            for each, new in zip(
                members, run_to_completion(sticky(sizes, "a", standbys, members)), strict=True
            )
        ]

    def active(member):
        return {pair for pair in flat(member.before) if pair[0].active}

    for _ in range(60):
        terms, before = ({key: luck.randint(1, 12) for key in "ab"}, luck.randrange(3)), []
        for _ in range(7):
            after = assigned(*terms, [*before, CandidateProcess(luck.choice("pqrs"), {}, {})])
            loads = [len(active(each)) for each in after]
            assert max(loads) - min(loads) <= 1 and assigned(*terms, after) == after
            assert all(active(new) <= active(old) for old, new in zip(before, after, strict=False))
            assert not any(TaskRole("b", False) in each.before for each in after)
            before = after


def test_streams_assignor_promotes_a_standby_task_on_the_member_that_holds_it():
    members = [
        CandidateProcess(str(index), nested({(TaskRole("a", False), index)}), {}) for index in (2, 0, 1)
    ]
    assert run_to_completion(sticky({"a": 3}, "a", 0, members)) == [
        {TaskRole("a", True): {index}} for index in (2, 0, 1)
    ]
