"""Transactions in the log of a single node or of a follower, while the power goes at any moment.

The log is also compacted, cut, trimmed and robbed of its small files, and it is recovered without keys. A
read_committed consumer must always get what the history of batches says.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import pytest

from rivven.errors import RivvenError
from rivven.log.compaction import jobs
from rivven.log.compaction.batch import clean_marker
from tests.seeds import seeds
from tests.simulation.log.transacting import Transacting
from tests.simulation.log.wal_rules import switch_off, with_wal

SEEDS = seeds(20)
SEEDS_PER_TEST = 20


@pytest.fixture
def simulate(monkeypatch: pytest.MonkeyPatch) -> Any:
    async def at_once(function: Any, *args: Any) -> Any:
        return function(*args)

    def simulate(seeds: range) -> Counter[str]:
        seen: Counter[str] = Counter()
        for seed in seeds:
            world = Transacting(seed, seen)
            monkeypatch.setattr(jobs, "OsFiles", lambda files=world.files: files)
            monkeypatch.setattr("rivven.log.aborted_transactions.ENTRIES_MAX", world.random.choice((3, 100)))
            world.go_through(5, world.live, world.lose_small_files)
        return +seen

    monkeypatch.setattr(asyncio, "to_thread", at_once)
    monkeypatch.setattr("rivven.log.transactions.RESIDENT_MAX", 1)
    return simulate


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_consumers_get_exactly_the_committed_transactions_after_power_losses(
    simulate: Any, first: int
) -> None:
    seen = simulate(range(first, first + SEEDS_PER_TEST))
    assert seen.keys() >= {"cuts", "passes", "lost files"}
    assert first or seen.keys() >= {"taken back", "dropped markers"}


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_consumers_get_exactly_the_committed_transactions_after_power_losses_with_a_wal(
    simulate: Any, first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    replayed = with_wal(monkeypatch)
    assert "passes" in simulate(range(first, first + SEEDS_PER_TEST))
    assert replayed


def test_transaction_log_simulation_fails_if_compaction_does_not_wait_for_the_wal(
    simulate: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_wal(monkeypatch)
    switch_off(monkeypatch, "a change waits until the frames are gone")
    with pytest.raises(RivvenError, match=r"its frames are from before .* was rewritten"):
        simulate(range(0, 400, 2))  # A single node, which never truncates.


RULES = {
    "transactions wait for the sync": ("writer.LogWriter._hold_until_durable", lambda *_: None),
    "frames show the outcome": ("encryption.sealing._unencrypted_marker", lambda _: bytes(4)),
    "a marker counts once it is committed": (
        "transactions.PartitionTransactions.stable_end",
        lambda self, end: min([end, *self.open.values()]),
    ),
    "failed markers are taken back": (
        "transactions.PartitionTransactions.truncate",
        lambda self, _: self.sort_open(),
    ),
    "lost indexes are rebuilt": ("reader.rebuild_entries", lambda *_: []),
    "compaction knows the aborts": ("compaction.cleaning_pass.CompactionPass._is_aborted", lambda *_: False),
    "compaction stays below open transactions": (
        "partition_log.PartitionLog._cleanable_end",
        lambda self: self.high_watermark(),
    ),
    "a marker outlives its records": (
        "compaction.cleaning_pass.clean_marker",
        lambda *args: clean_marker(*args[:3], False),
    ),
}


@pytest.mark.nightly_variants
@pytest.mark.parametrize("rule", RULES)
def test_transaction_log_simulation_detects_each_disabled_safety_rule(
    simulate: Any, rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"rivven.log.{RULES[rule][0]}", RULES[rule][1])
    with pytest.raises(AssertionError, match=r"committed|stable offset|is lost"):
        simulate(range(50, 200))
