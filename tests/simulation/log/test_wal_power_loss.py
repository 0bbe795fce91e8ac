"""Partitions share a write-ahead log, and are deleted and made anew, while the power goes at any moment.

Nothing acknowledged is lost, and nothing deleted comes back. No file keeps a deleted or unencrypted record.
"""

from __future__ import annotations

import struct

import pytest

from rivven.errors import RivvenError
from rivven.log import wal
from tests.seeds import seeds
from tests.simulation.log.sharing import Sharing
from tests.simulation.log.wal_rules import RULES, switch_off, with_wal

SEEDS = seeds(40)
SEEDS_PER_TEST = 20
FOR_FOLLOWERS = "a change waits until the frames are gone"
"""The simulation of followers switches this rule off, because a truncation needs it far more often."""


LOST = "is offline|an acknowledged batch is missing"
KEPT = "has a record that it must not"
HARMS = {
    "a frame is synced": "a frame is damaged",
    "a frame without room is replaced by syncs": "a frame is damaged",
    "no frame follows a torn one": "a frame is damaged",
    "nothing is copied behind unsynced bytes": "is missing, although|lacks bytes that were synced",
    "a checkpoint syncs the segments": LOST,
    "a hurried checkpoint syncs them too": LOST,
    "a file gets its new salt before new frames": "have been retired since",
    "durable-ends names the log": "does not name the write-ahead log",
    "durable-ends stops asking before the files go": "the file is missing",
    "the witness calls the log live": LOST,
    "a torn frame is not replayed": "unpack_from requires a buffer",
    "a replay is synced": LOST,
    "a replay writes what the page cache has": LOST,
    "a replay raises the durable ends": "a loss would go unnoticed",
    "a deletion waits until the frames are gone": f"is missing, although|{KEPT}",
    "forgotten frames are overwritten": KEPT,
    "the zeros are synced": KEPT,
    "only ciphertext is copied": KEPT,
}
"""How the simulation must fail without each rule."""
FIRST_SEEDS = {
    "a frame is synced": 5,
    "a replay is synced": 8,
    "a torn frame is not replayed": 164,
    "the zeros are synced": 129,
}
"""Where the search begins for a rule whose harm few seeds show, or earlier seeds show in another way."""


def simulate(numbers: range) -> None:
    for seed in numbers:
        world = Sharing(seed)
        world.go_through(4, world.live)


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
@pytest.mark.slow_variants
def test_wal_loses_nothing_and_revives_nothing_deleted_in_random_power_losses(
    first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    replayed = with_wal(monkeypatch)
    simulate(range(first, first + SEEDS_PER_TEST))
    assert replayed


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
@pytest.mark.slow_variants
def test_wal_loses_nothing_if_it_pauses_between_the_syncs_of_its_segments(
    first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses, is_ahead = [], wal.WriteAheadLog._is_ahead

    def noted(log: wal.WriteAheadLog, synced_bytes: int) -> bool:
        pauses.append(is_ahead(log, synced_bytes))
        return pauses[-1]

    with_wal(monkeypatch)
    monkeypatch.setattr(wal, "STEP_BYTES", 1)
    monkeypatch.setattr(wal, "PACE", 0.25)
    monkeypatch.setattr(wal.WriteAheadLog, "_is_ahead", noted)
    simulate(range(first, first + SEEDS_PER_TEST))
    assert any(pauses)


@pytest.mark.parametrize("rule", [rule for rule in RULES if rule != FOR_FOLLOWERS])
@pytest.mark.slow_variants
def test_wal_power_loss_simulation_detects_each_disabled_safety_rule(
    rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_wal(monkeypatch)
    switch_off(monkeypatch, rule)
    with pytest.raises((AssertionError, RivvenError, struct.error), match=HARMS[rule]):
        simulate(range(FIRST_SEEDS.get(rule, 0), 300))
