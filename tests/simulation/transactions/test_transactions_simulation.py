"""Seeded histories of transactions: each is visible in all its partitions or in none, and none hangs."""

from functools import partial

import pytest

from rivven.log.producers import Producers
from rivven.machine import runner
from rivven.transactions import machine
from rivven.transactions.coordinator import TransactionCoordinator
from rivven.transactions.markers import Markers
from rivven.transactions.service import Transactions
from tests.seeds import seeds
from tests.simulation.transactions.world import Broken, Leader, Scripted, World

SEEDS = seeds(15)
FINAL_EPOCH = machine.FINAL_EPOCH


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::15])
def test_transactions_are_atomic_and_never_hang_in_random_histories(first, monkeypatch, caplog):
    commits = 0
    for seed in range(first, first + 15):
        print(f"seed {seed}")
        # With odd seeds, producers run out of epochs all the time.
        monkeypatch.setattr(machine, "FINAL_EPOCH", 2 if seed % 2 else FINAL_EPOCH)
        commits += World(seed).run()
    assert commits > 50
    assert [record.exc_info for record in caplog.records if record.exc_info] == []


async def admit_all(*_, **__):
    pass


async def resume_nothing(self, shard):
    shard.runner.on_commit.append(partial(self._committed, shard))


async def serve_late_calls(self, peer, body, serve=Markers._serve):
    self._newest.clear()
    return await serve(self, peer, body)


def write_in_any_epoch(self, ended, topic, index, _epoch, _topic_id, write=Markers.write):
    return write(self, ended, topic, index)


WITHOUT = {
    "verification": (Transactions, "admit", admit_all, 0),
    "verification on one node": (machine.TransactionMachine, "has_added", lambda *_: True, 0),
    "guard": (Leader, "guard_holds", lambda *_: True, 33),
    "resuming": (TransactionCoordinator, "_resume", resume_nothing, 0),
    "waiting for markers": (machine, "_check_ended", lambda _: None, 0),
    "raised epochs": (machine, "_bump_epoch", lambda producer: producer, 0),
    "the monotonic clock": (runner, "steady_ms", lambda clock: clock.now_ms(), 0),
    "fenced markers": (Producers, "check_marker", lambda *_: None, 111),
}
"""For each rule what replaces it, and a seed that fails then. The search goes on from there if need be."""


@pytest.mark.slow
@pytest.mark.parametrize("rule", WITHOUT)
def test_transaction_simulation_detects_each_disabled_safety_rule(rule, monkeypatch):
    *replacement, first = WITHOUT[rule]
    monkeypatch.setattr(*replacement)
    with pytest.raises(Broken):
        for seed in range(first, first + 1000):
            World(seed).run()


@pytest.mark.parametrize(
    ("script", "replacement"),
    [
        (Scripted.late_marker, (Markers, "_serve", serve_late_calls)),
        (partial(Scripted.late_marker, leader_moves=True), (Markers, "write", write_in_any_epoch)),
        (Scripted.verdict_of_a_replaced_coordinator, (TransactionCoordinator, "epoch_of", lambda *_: 999)),
    ],
)
def test_scripted_transaction_race_passes_with_its_safety_rule_and_fails_without_it(
    script, replacement, monkeypatch
):
    Scripted(script).run()
    monkeypatch.setattr(*replacement)
    with pytest.raises(Broken):
        Scripted(script).run()
