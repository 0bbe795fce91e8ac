"""The log's crash simulations, with a resume point after every few bytes, also in the middle of a recovery.

Each world's own promises must hold. Also, a recovery that resumes must end like one that reads everything.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest

from rivven.errors import RivvenError
from rivven.log import recovery, resume_point
from rivven.log.compaction import jobs
from rivven.log.files import FileCache
from rivven.log.offline.overlay_files import DryRun
from rivven.log.recovery_progress import RecoveryProgress
from rivven.log.resume_saver import ResumeSaver
from tests.seeds import seeds
from tests.simulation.log.follower import Follower
from tests.simulation.log.leader import live
from tests.simulation.log.transacting import Transacting
from tests.simulation.log.wal_rules import with_wal
from tests.simulation.log.world import World

SEEDS = seeds(20)
SEEDS_PER_TEST = 20
EAGER = {
    "resume_point.estimated_size": lambda *_: 0,
    "resume_saver.UNSAVED_BYTES_MIN": 1,
    "resume_saver.FIRST_ROUND_SECONDS": 0.5,
    "resume_saver.ROUND_SECONDS": 0.5,
    "clean_shutdown.RESUME_BYTES_MIN": 1,
    "recovery_progress.STEP_BYTES": 700,
    "recovery_progress.WORTH_SAVING_BYTES": 300,
}


class Saving(World):
    """Has long segments, and lets the saver's timers run out between any two steps of the threads."""

    def open(self) -> None:
        self.config = replace(self.config, segment_bytes=(3000, 20_000, 200_000)[self.seed % 3])
        super().open()

    def tick(self) -> None:
        for timer in list(self.threads._timers):
            if isinstance(getattr(timer.callback, "__self__", None), ResumeSaver):
                self.threads.post(timer.callback)
                timer.cancel()
        for _ in range(self.random.randint(0, 4)):
            self.threads.step()

    def step(self) -> None:
        self.tick()
        super().step()
        self.tick()

    def append(self, *number: int) -> None:
        super().append(*number)
        self.tick()


class SavingFollower(Saving, Follower):
    def fetch(self) -> None:
        super().fetch()
        self.tick()


class SavingTransactions(Saving, Transacting):
    def _choose_sealing(self) -> None:
        self.config = replace(self.config, index_interval_bytes=100)
        super()._choose_sealing()


def outcome(opened) -> dict[str, object]:
    """What a recovery has found. Only a resume point knows of the producers whose records are deleted."""
    last, start = opened.segments[-1], opened.log_start_offset
    transactions = opened.producers.with_transactions() if opened.producers.transactions else None
    return {
        "ends": (start, opened.log_end_offset, last.end_position),
        "times": (last.first_timestamp, last.max_timestamp),
        "epochs": opened.epochs.entries,
        "sequences": {
            producer_id: (entry.epoch, entry.batches[-1])
            for producer_id, entry in opened.producers
            if entry.batches and entry.batches[-1].last_offset >= last.base_offset
        },
        "open": {} if transactions is None or start else transactions.open,
    }


@pytest.fixture
def simulate(monkeypatch: pytest.MonkeyPatch):
    seen: Counter[str] = Counter()
    resume = RecoveryProgress.resume

    def counted(*arguments):
        prefix = resume(*arguments)
        seen["resumed"] += prefix is not None
        return prefix

    def compared(files, cache, plan):
        view, expected = DryRun().view(files), None
        # The dry run must not use up a fault. It also sees torn pages as the page cache has them.
        if not world.files.faults:
            with suppress(FileNotFoundError):
                view.remove(f"{plan.directory}/{resume_point.RESUME_NAME}")
            expected = outcome(recovery.recover(view, FileCache(view, 10), plan))
        opened = recovery.recover(files, cache, plan)
        if expected is not None and not opened.truncated_bytes:
            assert outcome(opened) == expected, "the resumed recovery differs from a whole one"
        return opened

    async def at_once(function, *arguments):
        return function(*arguments)

    def simulate(kind: str, numbers: range) -> Counter[str]:
        nonlocal world
        for seed in numbers:
            if kind == "leader":
                world = Saving(seed)
                world.go_through(4, partial(live, world))
            elif kind == "follower":
                world = SavingFollower(seed, seen)
                world.go_through(4, world.live)
            else:
                world = SavingTransactions(seed, seen)
                world.go_through(5, world.live, world.lose_small_files)
        return +seen

    world = None
    for name, value in EAGER.items():
        monkeypatch.setattr(f"rivven.log.{name}", value)
    monkeypatch.setattr(RecoveryProgress, "resume", counted)
    monkeypatch.setattr("rivven.log.directory.recover", compared)
    monkeypatch.setattr(asyncio, "to_thread", at_once)
    monkeypatch.setattr(jobs, "OsFiles", lambda: world.files)
    return simulate


KINDS = ("leader", "follower", "transactions")


@pytest.mark.parametrize("kind", KINDS)
def test_resumed_recoveries_lose_nothing_in_a_sample_of_power_losses(simulate, kind: str) -> None:
    assert simulate(kind, range(1, 3))["resumed"]


@pytest.mark.medium
@pytest.mark.parametrize("logged", [False, True], ids=["without a wal", "with a wal"])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_resumed_recoveries_lose_nothing_in_power_losses(
    simulate, first: int, kind: str, logged: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if logged:
        with_wal(monkeypatch)
    assert simulate(kind, range(first, first + SEEDS_PER_TEST))["resumed"]


RULES = {
    "a point waits until it is durable": ("leader", "resume_saver.is_durable", lambda *_: True),
    "a point waits for the epochs": (
        "follower",
        "resume_saver.is_durable",
        lambda store, offset: offset <= store.durable_end,
    ),
    "a truncation removes the point": ("follower", "resume_point.discard_beyond", lambda *_: None),
    "a point has the producers of its own offset": (
        "transactions",
        "producers.Producers.for_snapshot",
        lambda producers: producers,
    ),
}


@pytest.mark.medium
@pytest.mark.parametrize("rule", RULES)
def test_resume_simulation_detects_each_disabled_safety_rule(
    simulate, rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    kind, name, replacement = RULES[rule]
    monkeypatch.setattr(f"rivven.log.{name}", replacement)
    # The fingerprint is a second guard, which would hide the loss of most rules.
    monkeypatch.setattr(resume_point, "fingerprint", lambda *_: 0)
    with pytest.raises((AssertionError, RivvenError)):
        simulate(kind, range(300))
