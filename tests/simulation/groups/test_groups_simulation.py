"""Seeded histories of a consumer group: members join, leave, crash, repeat themselves; the journal commits
late, fails, restarts. See `world` for what must hold."""

from __future__ import annotations

import pytest

from tests.seeds import seeds
from tests.simulation.groups.world import World

SEEDS = seeds(25)
STEPS = 600


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::25])
def test_classic_group_keeps_its_invariants_in_random_histories(first: int) -> None:
    answers = 0
    for seed in range(first, first + 25):
        print(f"seed {seed}")
        world = World(seed)
        for _ in range(STEPS):
            world.step()
        world.check_durable()
        world.drain()
        world.check_durable()
        answers += world.answers
    assert answers > 1_000, "histories in which nothing happens prove nothing"


@pytest.mark.medium
def test_consumer_group_simulation_reaches_many_stable_generations() -> None:
    """The luck is not so bad that the interesting states are never reached."""
    worlds = [World(seed) for seed in range(10)]
    for world in worlds:
        for _ in range(STEPS):
            world.step()
    print({world.seed: (len(world.assigned), len(world.leaders), world.life) for world in worlds})
    assert sum(len(world.assigned) for world in worlds) >= 30
    assert sum(len(world.leaders) for world in worlds) >= 60
    assert sum(world.life for world in worlds) >= 10
