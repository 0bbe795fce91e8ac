"""Random work, random crashes: what was acknowledged is there, in order, unchanged, and nothing was invented.

A failure names its seed.
"""

from __future__ import annotations

import pytest

from rivven.errors import StorageFailed
from rivven.log.writer import LogWriter
from tests.seeds import seeds
from tests.simulation.clocks import believe_every_machine
from tests.simulation.log.world import World

SEEDS = seeds(300)
SEEDS_PER_TEST = 25
LIVES = 4
ACTIONS = 60


def _live(world: World, actions: int = ACTIONS) -> None:
    """One life of a broker: work until it stops, cleanly or not."""
    random, wide = world.random, world.partitions > 2
    if random.random() < 0.5:
        world.files.cut_power_at = world.files.operations + random.randint(1, 150)
    for _ in range(random.randint(5, actions)):
        action = random.choices(
            (
                world.append,
                world.step,
                world.let_time_pass,
                world.delete_records,
                world.break_something,
                world.change_keys,
                world.read_back,
                world.append_to_many,
                world.slow_down,
            ),
            (5, 45, 3, 1, 3, 2, 1, 25, 3) if wide else (50, 30, 5, 3, 2, 2, 1, 0, 0),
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


@pytest.mark.medium
@pytest.mark.nightly_variants
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_log_loses_nothing_acknowledged_in_random_power_losses(first: int) -> None:
    crashes = 0
    for seed in range(first, min(first + SEEDS_PER_TEST, SEEDS.stop)):
        crashes += simulate(seed).crashes
    assert crashes > 0


def test_log_loses_nothing_acknowledged_in_a_sample_of_power_losses() -> None:
    assert sum(simulate(seed).crashes for seed in range(4)) > 0


def test_log_recovers_when_the_recovery_point_lies_inside_a_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(World, "wanders", False)
    assert simulate(4263).crashes > 0


@pytest.mark.medium
def test_log_power_loss_simulation_fails_if_clock_jumps_are_trusted(monkeypatch: pytest.MonkeyPatch) -> None:
    believe_every_machine(monkeypatch)
    with pytest.raises(AssertionError, match="too early"):
        for seed in range(100):
            simulate(seed)


def simulate_requests(numbers: range) -> None:
    """Requests for enough partitions that their rounds use syncfs, on a disk that is slow at times."""
    for seed in numbers:
        world = World(seed, partitions=6)
        world.go_through(3, lambda world=world: _live(world, 25))


@pytest.mark.medium
@pytest.mark.nightly_variants
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_acknowledged_requests_for_many_partitions_survive_power_losses(first: int) -> None:
    simulate_requests(range(first, first + 5))


def _covering_queued_batches(writer, plan, begin_sync=LogWriter.begin_sync):
    begin_sync(writer, plan)
    writer._sync_target = writer._store.log_end_offset


def _noting_queued_batches(writer, plan, begin_sync=LogWriter.begin_sync):
    begin_sync(writer, plan)
    if writer.name:
        plan.ends[writer.name] = writer._store.log_end_offset


RULES = {
    "a round covers only what is written": ("writer.LogWriter.begin_sync", _covering_queued_batches),
    "a durable end covers only what is written": ("writer.LogWriter.begin_sync", _noting_queued_batches),
    "a file beyond the budget is synced too": ("writer._Reopened.sync", lambda _: None),
    "no write overtakes the queue": (
        "write_queue.WriteQueue.busy",
        property(lambda _: False, lambda *_: None),
    ),
}


@pytest.mark.nightly_variants
@pytest.mark.parametrize("rule", RULES)
def test_log_power_loss_simulation_detects_each_disabled_safety_rule(
    rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"rivven.log.{RULES[rule][0]}", RULES[rule][1])
    # Each rule keeps acknowledged batches. Recovery takes a log offline if it notices their loss.
    lost = "an acknowledged batch is missing|the log ends at offset|is offline"
    with pytest.raises((AssertionError, StorageFailed), match=lost):
        simulate_requests(range(100))
