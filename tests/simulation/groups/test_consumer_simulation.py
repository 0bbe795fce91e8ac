"""Seeded histories of a group that migrates between the protocols. `consumer_world` says what must hold."""

import pytest

from rivven.groups.consumer import (
    groups,
    heartbeats,
    migration,
    reconciliation,
    state_transition,
    target_assignment,
)
from rivven.groups.consumer.state_transition import ConsumerTransition
from rivven.groups.group import Group
from tests.effort import examples
from tests.seeds import seeds
from tests.simulation.groups.consumer_world import check_that_the_date_decides_nothing, run

SEEDS = seeds(10)


@pytest.fixture(autouse=True)
def _plans_have_several_parts(monkeypatch):
    monkeypatch.setattr(target_assignment, "TARGETS_AT_ONCE", 4)
    monkeypatch.setattr(heartbeats, "TOPICS_AT_ONCE", 4)


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::30])
def test_consumer_group_keeps_its_invariants_through_random_protocol_migrations(first):
    seen = run(range(first, first + max(8, examples(30))))
    assert min(seen["upgrades"], seen["downgrades"]) >= 3 and seen["partitions"] > 1_000, seen


@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS[::10])
def test_consumer_group_behaviour_does_not_depend_on_the_wall_clock(seed):
    check_that_the_date_decides_nothing(seed)


RULES = {
    "wait for the release": (
        state_transition,
        "free_partitions",
        lambda *given: sorted(given[-1]),
        "two owners",
    ),
    "revoke first": (reconciliation, "still_owns", lambda *_: False, "two owners"),
    "fence old commits": (groups, "has_held_since_epoch", lambda *_: True, "a late commit"),
    "hide topics": (ConsumerTransition, "_is_visible", lambda *_: True, "a hidden topic"),
    "carry revocations over": (migration, "unrevoked_partitions", lambda *_: {}, "two owners"),
    "elect after a downgrade": (Group, "elect", lambda *_: None, "no convergence"),
}


@pytest.mark.nightly_variants
@pytest.mark.parametrize("rule", RULES)
def test_consumer_group_simulation_detects_each_disabled_safety_rule(monkeypatch, rule):
    owner, name, instead, complaint = RULES[rule]
    monkeypatch.setattr(owner, name, instead)
    with pytest.raises(AssertionError, match=complaint):
        run(range(2_000))
