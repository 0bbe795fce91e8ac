"""The steps of a member towards its target, which keep a partition from having two owners."""

from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.groups.consumer.group import Assignment, ConsumerGroup, MemberProgress, TargetEpoch
from rivven.groups.consumer.reconciliation import (
    free_partitions,
    has_held_since_epoch,
    has_reached_target,
    may_continue,
    reconcile,
)
from rivven.groups.events import ConsumerStored, Key
from tests.simulation.groups.consumer_world import run_to_completion

A, B, C = (UUID(int=number) for number in (1, 2, 3))
STABLE, UNREVOKED, UNRELEASED = MemberProgress
HOLDER = Assignment(5, 3, STABLE, {A: {0: 2, 1: 3}, B: {0: 4, 1: 5}})
"""It is in epoch 5, came from epoch 3, and got each partition in another epoch."""
REVOKER = Assignment(5, 3, UNREVOKED, {A: {0: 2}}, {A: {1: 3}, B: {0: 4, 1: 5}})


def partitions(a="", b="", c=""):
    """Of the three topics, a digit for each partition."""
    return {topic: frozenset(map(int, digits)) for topic, digits in {A: a, B: b, C: c}.items() if digits}


def group_of(**assignments):
    group = ConsumerGroup("g")
    for member_id, assignment in assignments.items():
        group.apply(ConsumerStored("g", Key.ASSIGNMENT, member_id, assignment))
    return group


def step(current, target, reported, epoch=8, reshuffled=0, **others):
    """The next assignment of a member. The group's own epoch is ahead of that of its targets."""
    group = group_of(m=current, **others)
    group.reshuffled = reshuffled
    group.apply(ConsumerStored("g", Key.EPOCH, "", epoch + 1))
    group.apply(ConsumerStored("g", Key.TARGET_EPOCH, "", TargetEpoch(epoch, 1_000)))
    group.apply(ConsumerStored("g", Key.TARGET, "m", target))
    before = repr(current)
    found = run_to_completion(
        reconcile(group, "m", reported, lambda topic, wanted: free_partitions(group, current, topic, wanted))
    )
    assert repr(current) == before, "only an event changes the group"
    return found


@pytest.mark.parametrize("reported", [None, partitions("01", "01"), partitions("1"), partitions(b="12")])
def test_member_stays_in_its_epoch_and_gets_nothing_while_it_may_own_any_partition_that_it_must_revoke(
    reported,
):
    target = partitions("02", c="0")
    assert step(HOLDER, target, reported) == REVOKER
    assert step(REVOKER, target, reported) == REVOKER
    assert step(REVOKER, partitions("01", "01"), reported, epoch=9) == REVOKER


@pytest.mark.parametrize("reported", [{}, partitions("0"), partitions("02", "2", "01")])
def test_member_that_has_revoked_enters_the_epoch_and_dates_only_its_new_partitions_from_it(reported):
    for current in (HOLDER, REVOKER):
        found = step(current, partitions("023", c="01"), reported)
        assert found == Assignment(8, 5, STABLE, {A: {0: 2, 2: 8, 3: 8}, C: {0: 8, 1: 8}})


def test_member_that_loses_nothing_enters_the_epoch_without_a_report():
    assert step(HOLDER, partitions("01", "01"), None) == replace(HOLDER, epoch=8, previous_epoch=5)


def test_member_revokes_only_the_partitions_that_its_target_lacks():
    current = Assignment(5, 3, STABLE, {A: {0: 2, 1: 3, 2: 4, 3: 5}})
    assert step(current, partitions("13"), None) == Assignment(
        5, 3, UNREVOKED, {A: {1: 3, 3: 5}}, {A: {0: 2, 2: 4}}
    )


def test_member_without_a_target_gives_up_everything():
    assert step(HOLDER, None, None) == Assignment(5, 3, UNREVOKED, {}, HOLDER.assigned)
    assert step(HOLDER, None, {}) == Assignment(8, 5, STABLE)


def test_revoked_partitions_stay_held_until_the_member_leaves_the_epoch_in_which_it_could_commit_them():
    found = step(REVOKER, partitions(c="0"), partitions("0"))
    assert found == Assignment(5, 3, UNREVOKED, {}, HOLDER.assigned)


def test_revoked_partition_that_returns_to_its_member_counts_as_new():
    found = step(REVOKER, partitions("01", "1"), partitions("0"))
    assert found == Assignment(8, 5, STABLE, {A: {0: 2, 1: 8}, B: {1: 8}})


@pytest.mark.parametrize("other", [HOLDER, REVOKER])
def test_member_takes_the_free_partitions_of_its_target_and_waits_for_those_of_others(other):
    target = partitions("012", "1", "01")
    waiting = step(Assignment(6, 4), target, {}, other=other)
    assert waiting == Assignment(8, 6, UNRELEASED, {A: {2: 8}, C: {0: 8, 1: 8}})
    assert step(waiting, target, None, other=other) == waiting
    done = step(waiting, target, None)
    assert done == Assignment(8, 6, STABLE, {A: {0: 8, 1: 8, 2: 8}, B: {1: 8}, C: {0: 8, 1: 8}})
    assert [has_reached_target(each, 8) for each in (waiting, done, HOLDER)] == [False, True, False]
    assert step(Assignment(6, 4), partitions("12"), {}, other=other).progress is UNRELEASED


def test_member_loses_no_partition_within_an_epoch_and_gets_none_once_it_has_reached_its_target():
    assert step(HOLDER, partitions(c="0"), {}, epoch=5) == HOLDER
    found = step(replace(HOLDER, progress=UNRELEASED), partitions("0", c="0"), {}, epoch=5)
    assert found == replace(HOLDER, assigned={**HOLDER.assigned, C: {0: 5}})


def test_partition_is_free_for_a_member_only_if_nobody_else_holds_it():
    wanted, twin = frozenset({0, 1, 8}), Assignment(4, 2, UNREVOKED, {}, {A: {1: 1}})
    assert free_partitions(group_of(m=REVOKER), REVOKER, A, wanted) == [0, 1, 8]
    assert free_partitions(group_of(m=REVOKER, twin=twin), REVOKER, A, wanted) == [0, 8]
    assert free_partitions(group_of(m=REVOKER, twin=twin), Assignment(), A, wanted) == [8]
    assert free_partitions(group_of(m=REVOKER, twin=twin), Assignment(), C, wanted) == [0, 1, 8]


def test_reshuffle_takes_all_partitions_only_from_a_member_that_passes_its_epoch():
    target = partitions("01", "01")
    assert [each for each in range(11) if step(HOLDER, target, None, reshuffled=each).revoking] == [6, 7, 8]
    assert step(HOLDER, target, {}, reshuffled=7).assigned == {A: {0: 8, 1: 8}, B: {0: 8, 1: 8}}
    was_away = replace(HOLDER, epoch=-2)
    assert step(was_away, target, None).assigned == HOLDER.assigned
    assert step(was_away, target, None, reshuffled=1).assigned == {}


def test_heartbeat_of_the_previous_epoch_is_accepted_only_if_the_member_still_holds_all_that_it_reports():
    assert [epoch for epoch in range(8) if may_continue(REVOKER, epoch, partitions("01", "1"))] == [3, 5]
    assert may_continue(REVOKER, 3, {})
    for reported in (None, partitions("012"), partitions("01", "2"), partitions("2", "0"), partitions(c="0")):
        assert may_continue(REVOKER, 5, reported)
        assert not may_continue(REVOKER, 3, reported)
    assert not may_continue(replace(HOLDER, epoch=-2), 3, {}), "a static member that is away must join again"


def test_member_has_held_a_partition_since_the_epoch_in_which_it_got_it_even_while_it_revokes_it():
    def epochs(topic, partition):
        return [epoch for epoch in range(1, 6) if has_held_since_epoch(REVOKER, topic, partition, epoch)]

    assert [epochs(A, 0), epochs(A, 1), epochs(B, 0), epochs(B, 1)] == [[2, 3, 4, 5], [3, 4, 5], [4, 5], [5]]
    assert epochs(A, 2) == epochs(C, 0) == epochs(None, 0) == []
