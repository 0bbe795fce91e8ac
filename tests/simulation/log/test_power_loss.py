"""Random work, random crashes: what was acknowledged is there, in order, unchanged, and nothing was invented.

A failure names its seed.
"""

from __future__ import annotations

import pytest

from tests.seeds import seeds
from tests.simulation.log.world import World

SEEDS = seeds(300)
SEEDS_PER_TEST = 25
LIVES = 4
ACTIONS = 60


def _live(world: World) -> None:
    """One life of a broker: work until it stops, cleanly or not."""
    random = world.random
    if random.random() < 0.5:
        world.files.cut_power_at = world.files.operations + random.randint(1, 150)
    for _ in range(random.randint(5, ACTIONS)):
        action = random.choices(
            (
                world.append,
                world.step,
                world.let_time_pass,
                world.delete_records,
                world.break_something,
                world.change_keys,
                world.read_back,
            ),
            (50, 30, 5, 3, 2, 2, 1),
        )[0]
        action()
        if world.offline:
            break
    if random.random() < 0.3 and not world.offline and not world.files.faults:
        world.files.cut_power_at = None
        world.stop_cleanly()
    else:
        world.crash()


def simulate(seed: int) -> World:
    """Several lives of one data directory."""
    world = World(seed)
    world.go_through(LIVES, lambda: _live(world))
    return world


@pytest.mark.nightly_variants
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_nothing_acknowledged_is_lost(first: int) -> None:
    crashes = 0
    for seed in range(first, min(first + SEEDS_PER_TEST, SEEDS.stop)):
        crashes += simulate(seed).crashes
    assert crashes > 0


def test_a_recovery_point_inside_a_batch() -> None:
    assert simulate(4263).crashes > 0
