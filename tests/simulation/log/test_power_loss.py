"""Random work, random crashes: what was acknowledged is there, in order, unchanged, and nothing was invented.

A failure names its seed.
"""

from __future__ import annotations

import pytest

from rivven.errors import StorageFailed
from rivven.log.writer import LogWriter
from tests.seeds import seeds
from tests.simulation.clocks import believe_every_machine
from tests.simulation.log.leader import live
from tests.simulation.log.world import World

SEEDS = seeds(300)
SEEDS_PER_TEST = 25
LIVES = 4


def simulate(seed: int) -> World:
    """Several lives of one data directory."""
    world = World(seed)
    world.go_through(LIVES, lambda: live(world))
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
        world.go_through(3, lambda world=world: live(world, 25))


@pytest.mark.medium
@pytest.mark.nightly_variants
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_acknowledged_requests_for_many_partitions_survive_power_losses(first: int) -> None:
    simulate_requests(range(first, first + 5))


@pytest.mark.medium
def test_empty_log_stays_online_when_a_crash_brings_back_one_deleted_segment() -> None:
    simulate_requests(range(682291076, 682291077))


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
