"""When a cause of lag has lasted long enough to be named, and which rebalances count."""

from dataclasses import replace

import pytest

from rivven.groups.events import GroupRemoved
from rivven.groups.group import GroupStored
from rivven.groups.rebalance_history import REBALANCES_KEPT, RebalanceHistory
from rivven_shared.lag import NO_COMMIT, group_partitions
from rivven_shared.lag_causes import GroupTimes, PartitionLag, find_causes

NOW_MS = 10_000_000


def ago(seconds):
    return NOW_MS - seconds * 1000


WAITING = PartitionLag(
    "t", 0, 5, start=0, end=9, committed_at_ms=ago(900), stable_end=9, next_offset=5, next_at_ms=ago(900)
)
NEVER = {"committed": NO_COMMIT, "committed_at_ms": None}


@pytest.mark.parametrize(
    ("changes", "rebalanced_s", "has_members", "expected"),
    [
        pytest.param({}, 900, True, ["no_commits"], id="stuck"),
        pytest.param({"committed_at_ms": ago(59)}, 900, True, [], id="commits rarely"),
        pytest.param({"next_at_ms": ago(3)}, 900, True, [], id="was idle"),
        pytest.param({}, 3, True, [], id="has just taken over"),
        pytest.param({"next_at_ms": None}, 900, True, [], id="silent leader"),
        pytest.param({"next_offset": 9, "next_at_ms": None}, 900, False, [], id="only markers"),
        pytest.param(NEVER, 9, True, [], id="has just joined"),
        pytest.param(NEVER, 10, True, ["no_commits"], id="never commits"),
        pytest.param({}, 1, False, ["no_member"], id="has just left"),
        pytest.param({"committed_at_ms": ago(4)}, 900, False, [], id="assigns by itself"),
        pytest.param({"committed_at_ms": ago(10)}, 900, False, ["no_member"], id="assigned by itself"),
        pytest.param({"stable_end": 5}, 900, True, ["open_transaction"], id="blocked"),
        pytest.param({"stable_end": 5, "next_at_ms": ago(1)}, 900, True, [], id="short transaction"),
        pytest.param({"stable_end": 4}, 900, True, ["no_commits"], id="reads uncommitted records"),
        pytest.param({"start": 9}, 900, True, ["records_deleted"], id="all deleted"),
        pytest.param(NEVER | {"start": 9}, 900, True, [], id="deleted before it began"),
        pytest.param({"start": None, "end": None}, 900, False, [], id="no leader"),
    ],
)
def test_cause_is_named_only_once_it_has_lasted(changes, rebalanced_s, has_members, expected):
    times = GroupTimes(NOW_MS, ago(rebalanced_s))
    causes = find_causes([replace(WAITING, **changes)], times, has_members=has_members)
    assert [cause.kind for cause in causes] == expected


@pytest.mark.parametrize(
    ("changes", "rebalanced_s", "has_members", "expected"),
    [
        pytest.param({}, 1, True, ["not_assigned"], id="has just moved on"),
        pytest.param({}, 800, True, ["not_assigned"], id="moved on long ago"),
        pytest.param({"stable_end": 5}, 800, True, ["not_assigned"], id="no transaction holds anybody back"),
        pytest.param({"committed_at_ms": ago(2)}, 800, True, [], id="commits without subscribing"),
        pytest.param({"topic": "read"}, 800, True, ["no_commits"], id="another topic"),
        pytest.param({}, 800, False, ["no_member"], id="no member at all"),
    ],
)
def test_consumers_are_not_blamed_for_a_topic_that_none_reads(changes, rebalanced_s, has_members, expected):
    times = GroupTimes(NOW_MS, ago(rebalanced_s))
    causes = find_causes([replace(WAITING, **changes)], times, has_members=has_members, unread={"t"})
    assert [cause.kind for cause in causes] == expected


def test_consumers_that_assign_partitions_themselves_lag_only_where_they_have_committed():
    assert group_partitions([1], 3, subscribes=False) == [1]
    assert group_partitions([1], 3, subscribes=True) == [0, 1, 2]


def follow(sizes, apart_ms=5_000):
    history = RebalanceHistory()
    for generation, size in enumerate(sizes):
        stored = GroupStored("g", "consumer", generation, "range", None, 0, (None,) * size)
        history.follow([stored, stored], None, generation * apart_ms)
    return history


@pytest.mark.parametrize(
    ("sizes", "apart_ms", "counted"),
    [
        pytest.param([1, 2, 3, 4, 5], 5_000, 0, id="grows"),
        pytest.param([1, 2, 2, 3, 3, 4, 4], 5_000, 0, id="grows cooperatively"),
        pytest.param([5, 4, 3, 2, 1], 10, 1, id="a process stops"),
        pytest.param([2, 1, 2, 1, 2, 1], 5_000, 3, id="a member keeps leaving"),
        pytest.param([2] * 99, 5_000, REBALANCES_KEPT, id="members keep rejoining"),
    ],
)
def test_rebalances_count_unless_the_group_grows(sizes, apart_ms, counted):
    assert len(follow(sizes, apart_ms).ages_ms("g", 0)) == counted


def test_history_of_rebalances_ends_with_its_group():
    history = follow([2, 1, 0])
    assert history.ages_ms("g", 11_000) == [6_000, 1_000]
    history.follow([GroupRemoved("g")], None, 11_000)
    assert history.ages_ms("g", 11_000) == []
