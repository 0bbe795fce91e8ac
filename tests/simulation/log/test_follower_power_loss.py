"""A follower appends what leaders send and cuts back what diverges, while the power goes at any moment.

After every start its log is a beginning of what it was sent. It has all that was durable and nothing that a
finished truncation removed, and its epochs and producers are those of its batches.

A failed write is cut off without a sync, so a power loss can bring it back in place of later, unsynced
batches. That is harmless, because a leader has sent it for just that place.
"""

from __future__ import annotations

from collections import Counter

import pytest

from rivven.log.checkpoint import DurableEnds
from rivven.log.identity import DirectoryRefused
from rivven.log.partition_notes import PartitionNotes
from tests.seeds import seeds
from tests.simulation.log.follower import Follower
from tests.simulation.log.wal_rules import switch_off, with_wal

SEEDS = seeds(25)
SEEDS_PER_TEST = 25


def simulate(seeds: range) -> Counter[str]:
    seen: Counter[str] = Counter()
    for seed in seeds:
        follower = Follower(seed, seen)
        follower.go_through(4, follower.live)
    return seen


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_follower_keeps_a_prefix_of_what_it_was_sent_through_power_losses(first: int) -> None:
    seen = simulate(range(first, first + SEEDS_PER_TEST))
    assert set(seen) == {"plain cuts", "sealed cuts", "power cuts while truncating"}


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_wal_replay_on_a_follower_brings_back_nothing_that_was_truncated(
    first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    replayed = with_wal(monkeypatch)
    assert simulate(range(first, first + SEEDS_PER_TEST)).keys() >= {"plain cuts", "sealed cuts"}
    assert replayed


@pytest.mark.medium
def test_follower_simulation_fails_if_truncation_does_not_wait_for_the_wal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with_wal(monkeypatch)
    switch_off(monkeypatch, "a change waits until the frames are gone")
    # Either the start finds a frame's segment missing, or the replay brings truncated records back.
    harm = r"the write-ahead log has records for it|begins at offset \d+, where \d+ is next"
    with pytest.raises((DirectoryRefused, AssertionError), match=harm):
        simulate(range(200))


RARE = {
    1400: "epochs are saved while the log start is not",
    3612: "a torn index points behind its segment",
    4347: "every segment file is deleted",
    8903: "a failed write comes back",
}


@pytest.mark.parametrize("seed", RARE, ids=RARE.get)
def test_follower_log_survives_power_loss_in_simulation_seeds_that_once_found_bugs(seed: int) -> None:
    simulate(range(seed, seed + 1))


@pytest.mark.medium
@pytest.mark.parametrize("rule", ["the lower end is synced", "gaps are noted", "batches give their epochs"])
def test_follower_power_loss_simulation_detects_each_disabled_safety_rule(
    rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if rule == "gaps are noted":
        harm = r"offset \d+ after \d+"
        monkeypatch.setattr(PartitionNotes, "allows_gap", lambda *_: False)
    elif rule == "batches give their epochs":
        harm = "a wrong leader epoch"
        monkeypatch.setattr("rivven.log.recovery._Recovery._note_epoch", lambda *_: None)
    else:
        harm = "the log ends at offset"
        monkeypatch.setattr(DurableEnds, "_save_slots_job", lambda *_: lambda: None)
    with pytest.raises(AssertionError, match=harm):
        simulate(range(100))
