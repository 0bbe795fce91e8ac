"""Several producers overlap, so that commit rounds pause, while the power goes at any moment."""

from __future__ import annotations

import pytest

from rivven.log.committer import Committer
from rivven.testing.threads import StepThreads
from tests.seeds import seeds
from tests.simulation.log.sharing import Sharing
from tests.simulation.log.wal_rules import with_wal

SEEDS = seeds(40)
SEEDS_PER_TEST = 20


class ThreadsWithPauses(StepThreads):
    """The timer of a pause fires at any later step."""

    pauses = 0

    def __init__(self, random):
        super().__init__(random)
        self._short_timers = self.worker("timers")

    def later(self, seconds, callback):
        if not isinstance(getattr(callback, "__self__", None), Committer):
            return super().later(seconds, callback)
        ThreadsWithPauses.pauses += 1
        timer = super().later(float("inf"), callback)
        self._short_timers.submit(lambda: timer.callback and timer.callback())
        return timer


class Overlapping(Sharing):
    def _append_request(self, numbers):
        super()._append_request(numbers)
        for producer in self.paths.sample("abcdefghijklmnop", 2):
            self.directory.committer.note_producer(producer)

    def let_time_pass(self):
        self.threads.run_until_idle()
        if self.directory.online and not self.directory.committer.running:
            assert not self.directory.committer._dirty, "a write waits for a round that never begins"
        super().let_time_pass()


@pytest.fixture(autouse=True)
def paced(monkeypatch):
    with_wal(monkeypatch)
    # Each batch moves this world's clock by up to 50 ms.
    monkeypatch.setattr("rivven.log.round_pacing.ROUND_INTERVAL_SECONDS", 1.0)
    monkeypatch.setattr("tests.simulation.log.world.StepThreads", ThreadsWithPauses)
    monkeypatch.setattr(ThreadsWithPauses, "pauses", 0)


def simulate(numbers):
    for seed in numbers:
        world = Overlapping(seed)
        world.go_through(4, world.live)


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
@pytest.mark.slow_variants
def test_paced_commit_rounds_lose_nothing_in_random_power_losses(first):
    simulate(range(first, first + SEEDS_PER_TEST))
    assert ThreadsWithPauses.pauses > SEEDS_PER_TEST


@pytest.mark.medium
def test_simulation_detects_a_pause_that_never_ends(monkeypatch):
    monkeypatch.setattr(Committer, "_cancel_pause", lambda self: None)
    with pytest.raises(AssertionError, match=r"never begins|never ended"):
        simulate(range(SEEDS_PER_TEST))


@pytest.mark.medium
def test_full_disk_while_the_write_ahead_log_gets_a_new_header_leaves_the_old_one():
    simulate([360801196])
