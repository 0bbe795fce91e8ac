"""One wrong clock does not decide what has expired."""

import pytest

from rivven.core import agreed_clock
from rivven.core.agreed_clock import AgreedClock, ClockState
from tests.unit.clock import ManualClock, WanderingClock

HOUR, DAY = 3_600_000, 86_400_000


class Node:
    """A clock among those of other machines, which are `others` ahead of the truth. None is silent."""

    def __init__(self, *others, **options):
        self.true, self.others = ManualClock(10**12), list(others)
        self.own = WanderingClock(self.true)
        self.clock = AgreedClock(self.own, clustered=bool(others), **options)
        self.clock.others = lambda: range(len(self.others))
        self.run(1)

    def run(self, seconds):
        for _ in range(seconds):
            self.true.ms += 1000
            for node_id, offset in enumerate(self.others):
                if offset is not None:
                    self.clock.note(node_id, self.true.ms + offset)
            self.clock.update()

    @property
    def errors(self):
        return self.clock.now_ms() - self.true.ms, self.clock.expiry_ms() - self.true.ms


@pytest.mark.parametrize(
    ("own", "others"),
    [(DAY, [0, 0]), (-DAY, [0, 0]), (0, [DAY, 0]), (0, [900, 900]), (-DAY, [0, 0, 0]), (0, [0, None])],
)
def test_cluster_time_follows_the_majority_of_node_clocks(own, others):
    node = Node(*others)
    node.own.leap(own)
    assert node.errors == (0, 0), "also before the leap was seen"
    node.run(7200)
    assert (node.errors, node.clock.doubt) == ((0, 0), "")


def test_slightly_fast_local_clock_is_used_for_timestamps_but_expires_nothing_early():
    node = Node(0, 0)
    node.own.leap(50_000)
    node.run(1)
    assert (node.errors, node.clock.skew_ms) == ((50_000, 0), 50_000)
    assert node.clock.date_skew_ms() == 50_000
    assert [node.clock.offset_ms(each) for each in (None, 0, 7)] == [50_000, 0, None]


def test_cluster_time_follows_when_a_majority_of_node_clocks_jump_together():
    node = Node(0, 0)
    node.others = [DAY, DAY]
    node.run(1)
    assert node.errors == (DAY, DAY)


@pytest.mark.medium
@pytest.mark.parametrize("others", [[None, None], [0, None], [0, -DAY], [DAY, 0, 0]])
def test_expiry_pauses_while_no_majority_of_node_clocks_agree(others):
    node = Node(*[0] * len(others))
    node.others = others
    node.run(11)
    node.own.leap(DAY)
    node.run(1)
    stopped = node.clock.expiry_ms()
    node.run(7200)
    assert node.clock.doubt == "dispute"
    assert node.clock.expiry_ms() == stopped <= node.true.ms - 7_200_000
    assert node.errors[0] == 0, "the last agreed time runs on"
    node.others = [0] * len(others)
    node.run(1)
    assert (node.errors, node.clock.doubt) == ((0, 0), "")


def test_nothing_expires_on_a_starting_node_until_it_knows_the_cluster_time():
    clock = AgreedClock(ManualClock(10**12), clustered=True)
    clock.update()
    assert clock.expiry_ms() == 0
    assert Node(None, None).clock.expiry_ms() == 0


def test_starting_node_reports_the_lack_of_a_clock_majority_only_if_it_lasts():
    node = Node(None, None)
    node.run(4)
    assert (node.clock.state().doubt, node.clock.expiry_ms()) == ("", 0)
    node.run(1)
    assert node.clock.state().doubt == "dispute"


def test_node_that_sees_no_clock_majority_takes_the_time_from_a_voter_that_does():
    node = Node(None, None, None, None)
    node.own.leap(DAY)
    node.clock.note_majority(node.true.ms)
    assert (node.errors, node.clock.majority_ms()) == ((0, 0), 0), "and it does not pass that on"
    node.run(11)
    assert node.clock.doubt == "dispute"


def test_time_chosen_by_the_operator_applies_until_a_majority_of_clocks_agree_again():
    node = Node(None, None)
    node.own.leap(DAY)
    node.clock.release(node.true.ms)
    node.run(100)
    assert (node.errors, node.clock.doubt) == ((0, 0), "")
    node.others = [0, 0]
    node.run(1)
    node.clock.release(node.true.ms + DAY)
    assert node.errors == (0, 0), "a majority outranks the operator"
    node.others = [None, None]
    node.run(11)
    assert node.clock.doubt == "dispute"


def test_clock_reports_delayed_by_a_process_pause_do_not_change_the_cluster_time():
    node = Node(0, 0)
    sent = node.true.ms
    node.true.ms += HOUR
    for other in (0, 1):
        node.clock.note(other, sent)
    node.clock.update()
    assert node.errors[0] == 0


def test_node_refused_for_clock_skew_is_reported_and_does_not_affect_the_cluster_time():
    node = Node(None, 0)
    node.own.leap(DAY)
    node.clock.note_refused(0, node.true.ms + DAY)
    node.run(100)
    assert (node.errors[0], node.clock.offset_ms(0)) == (0, DAY)
    node.others = [0, 0]
    node.run(1)
    assert node.clock.offset_ms(0) == 0


@pytest.mark.parametrize("others", [(), (None,), (8 * DAY,)])
def test_cluster_of_one_or_two_machines_accepts_a_clock_jump_after_a_waiting_period(others):
    node = Node(*others)
    node.own.leap(8 * DAY)
    assert node.errors == (8 * DAY, 0), "also before the leap was seen"
    node.run(601)
    assert node.clock.state() == ClockState("leap", 3000, 8 * DAY, 600)
    node.run(2999)
    assert node.errors == (8 * DAY, 0)
    node.run(2)
    assert (node.errors, node.clock.state()) == ((8 * DAY, 8 * DAY), ClockState())


def test_repeated_clock_jumps_are_each_accepted_after_their_own_waiting_period():
    node = Node()
    for nights in range(1, 6):
        node.own.leap(DAY)
        node.run(2000)
        assert node.errors == (nights * DAY, (nights - 1) * DAY)


def test_much_too_fast_clock_is_distrusted_and_a_slightly_drifting_one_is_not():
    for drift, doubt in ((0.0005, ""), (5, "leap")):
        node = Node()
        node.own.drift = drift
        node.run(30_000)
        assert node.clock.doubt == doubt
        assert node.errors[0] - node.errors[1] == pytest.approx(drift * HOUR if doubt else 0, abs=6000)


def test_system_sleep_is_not_treated_as_a_clock_jump():
    node = Node()
    node.true.ms += 8 * DAY
    node.run(1)
    assert (node.errors, node.clock.leaps) == ((0, 0), 0)


def test_clock_jump_during_a_long_process_pause_still_gets_the_full_waiting_period():
    node = Node()
    node.true.ms += DAY
    node.own.leap(DAY)
    node.run(3000)
    assert node.errors == (DAY, 0)


def test_running_broker_counts_system_sleep_as_elapsed_time(monkeypatch):
    asked = []
    monkeypatch.setattr(agreed_clock, "seconds_with_sleep", lambda: asked.append(1) or 0.0)
    AgreedClock()
    assert asked


def test_distrust_after_a_clock_jump_ends_when_the_clock_is_corrected_or_the_operator_accepts_it():
    node = Node()
    node.own.leap(DAY)
    node.run(5)
    node.own.mend()
    node.run(1)
    assert (node.errors, node.clock.doubt, node.clock.leaps) == ((0, 0), "", 2)
    node.own.leap(DAY)
    node.clock.release(node.own.now_ms())
    assert (node.errors, node.clock.doubt) == ((DAY, DAY), "")
    node.own.leap(DAY)
    node.run(1)
    assert node.errors == (2 * DAY, DAY), "the next leap is held again"


def test_waiting_period_after_a_clock_jump_continues_across_a_restart():
    node = Node()
    node.own.leap(DAY)
    node.clock = AgreedClock(node.own)
    node.clock.resume_hold(node.true.ms, 100)
    node.run(99)
    assert node.errors == (DAY, 0)
    node.run(2)
    assert node.errors == (DAY, DAY)


def test_clock_jump_is_accepted_at_once_if_the_waiting_period_is_zero():
    node = Node(hold_seconds=0)
    node.own.leap(DAY)
    node.run(1)
    assert node.errors == (DAY, DAY)


def test_two_nodes_with_differing_clocks_expire_data_by_the_earlier_clock():
    node = Node(0)
    node.own.leap(DAY)
    node.run(7200)
    assert (node.errors, node.clock.doubt, node.clock.skew_ms) == ((DAY, 0), "dispute", DAY)
    node.others = [None]
    node.run(7200)
    assert node.errors == (DAY, 0), "also when the other machine stops"
    node.clock.release(node.own.now_ms())
    node.run(1)
    assert (node.errors, node.clock.doubt) == ((DAY, DAY), "")


def test_operator_can_choose_either_clock_when_two_nodes_disagree_on_the_time():
    for trusted, errors in ((0, (0, 0)), (DAY, (DAY, DAY))):
        node = Node(0)
        node.own.leap(DAY)
        node.run(1)
        node.clock.release(node.true.ms + trusted)
        node.run(7200)
        assert (node.errors, node.clock.doubt) == (errors, "")
