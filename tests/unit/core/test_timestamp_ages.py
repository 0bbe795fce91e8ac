"""The age of a stored date, when the clock is wrong now or was wrong at the writing."""

import pytest

from rivven.core.timestamp_ages import Ages
from tests.unit.clock import ManualClock, WanderingClock

DAY_MS = 86_400_000


class Watch:
    def __init__(self):
        self.world = ManualClock(1000 * DAY_MS)
        self.clock = WanderingClock(self.world)
        self.ages = Ages(self.clock)
        self.ages.of((), self.clock.expiry_ms())

    def after(self, ms, date):
        self.world.ms += ms
        return self.ages.of([date], min(self.world.ms, self.clock.now_ms()))[date]


def test_forward_clock_jump_does_not_increase_the_age_of_a_stored_timestamp():
    watch = Watch()
    date = watch.clock.now_ms()
    watch.clock.leap(8 * DAY_MS)
    assert watch.after(500, date) == 500
    assert watch.ages.of([date], 0)[date] < 0


@pytest.mark.parametrize("leap_ms", [8 * DAY_MS, -8 * DAY_MS])
def test_timestamp_stored_under_a_wrong_clock_ages_from_when_it_was_first_seen(leap_ms):
    watch = Watch()
    watch.clock.leap(leap_ms)
    date = watch.clock.now_ms()
    watch.after(0, date)
    watch.clock.mend()
    assert watch.after(0, date) == 0
    assert watch.after(DAY_MS, date) == DAY_MS
    assert watch.after(8 * DAY_MS, date) == 9 * DAY_MS


def test_correct_stored_timestamp_regains_its_age_after_a_backward_clock_jump_is_fixed():
    watch = Watch()
    date = watch.clock.now_ms()
    assert watch.after(DAY_MS, date) == DAY_MS
    watch.clock.leap(-8 * DAY_MS)
    assert watch.after(0, date) == 0
    watch.clock.mend()
    assert watch.after(500, date) == DAY_MS + 500


def test_timestamp_stored_during_a_suspicious_clock_jump_ages_from_when_it_was_first_seen():
    world = ManualClock(1000 * DAY_MS)
    clock = WanderingClock(world)
    clock.leap(-8 * DAY_MS)
    ages, date = Ages(clock), clock.now_ms()
    ages.of([date], 0)
    clock.mend()
    world.ms += 500
    assert ages.of([date], world.ms) == {date: 500}
