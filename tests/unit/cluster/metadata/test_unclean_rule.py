"""Which log wins an unclean election, and what the others lose."""

import pytest

from rivven.cluster.metadata.partition_state import (
    NO_LEADER,
    LogEnd,
    PartitionRow,
    PartitionRules,
    best_unclean_leader,
    elected_uncleanly,
    nodes_with_longest_log,
)

RULES = PartitionRules(frozenset({1, 2, 3, 11}), frozenset(), 2, unclean=False, durable=True)


def log(node, end, *epochs, start=0, told=True):
    """`epochs` are pairs of leader epoch and first offset. A node of 0.6.0 has not `told` them."""
    before = epochs[-2][0] if len(epochs) > 1 else epochs[-1][0]
    return LogEnd(node, 1, epochs[-1][0], end, epochs[-1][1], before, start, epochs if told else ())


@pytest.mark.parametrize(
    ("other", "wins"),
    [
        (log(2, 0, (9, 0)), False),
        (log(2, 50, (9, 50), start=50), False),
        (log(2, 500, (9, 500), start=500), True),
        (log(2, 51, (0, 0), (9, 50)), True),
        (log(2, 500, (0, 0)), False),
    ],
)
def test_later_epoch_wins_unless_its_log_is_empty_and_ends_earlier(other, wins):
    assert nodes_with_longest_log([log(1, 100, (0, 0), (3, 40)), other]) == ((2,) if wins else (1,))


@pytest.mark.parametrize(
    ("loser", "lost"),
    [
        (log(2, 0, (0, 0)), range(0)),
        (log(2, 45, (0, 0), (3, 40)), range(0)),
        (log(2, 90, (0, 0)), range(40, 90)),
        (log(2, 90, (0, 0), (2, 30)), range(30, 90)),
        (log(2, 90, (0, 0), (3, 40), told=False), range(60, 90)),
        (log(2, 90, (2, 70), start=70), range(70, 90)),
    ],
)
def test_replica_loses_what_follows_the_history_that_it_shares_with_the_winner(loser, lost):
    assert loser.offsets_lost_to(log(1, 100, (0, 0), (3, 40), (5, 60), (6, 80))) == lost


def test_records_before_the_winners_log_start_do_not_count_as_lost():
    assert not log(2, 40, (0, 0)).offsets_lost_to(log(1, 100, (4, 50), start=50))


@pytest.mark.parametrize(("end", "winner"), [(0, 2), (5, 1)])
def test_refilling_replica_wins_only_with_more_than_the_others(end, winner):
    row = PartitionRow((1, 2), (), NO_LEADER, refilling=(1,))
    assert best_unclean_leader(row, [log(1, end, (0, 0)), log(2, 0, (0, 0))], (1, 2), RULES) == winner


def test_among_equal_logs_one_that_can_read_the_bucket_wins():
    ends = [log(node, 5, (0, 0)) for node in (1, 2, 3)]
    assert best_unclean_leader(PartitionRow((1, 2, 3), (), NO_LEADER), ends, (2, 3), RULES) == 2


def test_winner_on_the_machine_of_the_replica_that_it_succeeds_takes_its_place():
    rules = PartitionRules(frozenset({1, 2}), frozenset(), 2, False, True, beside=((11, 1),))
    row = PartitionRow((1, 2, 11), (11,), NO_LEADER, adding=(1,), removing=(11,))
    winner = best_unclean_leader(row, [log(1, 5, (0, 0)), log(2, 0, (0, 0))], (1, 2), rules)
    row = elected_uncleanly(row, winner, rules)
    assert (row.leader, row.replicas, row.unclean_epoch) == (1, (1, 2), row.leader_epoch)
