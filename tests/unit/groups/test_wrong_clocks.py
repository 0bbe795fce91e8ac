"""The expiry of offsets and the end of share locks, while the wall clock is wrong."""

from uuid import UUID

import pytest

from rivven.cluster.metadata.topics import TopicCreated
from rivven.groups import commands as c
from rivven.groups.groups import GroupMachine
from rivven.groups.settings import GroupSettings
from rivven.groups.share.commands import Acquire, Beat
from rivven.groups.share.delivery import Offer, Span
from rivven.machine.state_machine import Moment, Wake
from tests.simulation.groups.consumer_world import new_image
from tests.unit.moments import DAY_MS, TODAY_MS

WEEK_MS, YEAR_MS, LOCK_MS = 7 * DAY_MS, 365 * DAY_MS, 30_000
PLACE = UUID(int=1), 0


class Shard:
    """The date is `off_ms` from the truth, and so is the time of expiry unless the clock is `doubted`."""

    def __init__(self):
        self.image, self.log, self.elapsed_ms, self.off_ms, self.doubted = new_image(), [], 1, 0, False
        self.image.apply(TopicCreated("t", PLACE[0], 2, {}, False))
        self.restart()

    def restart(self):
        self.machine = GroupMachine(
            GroupSettings(retention_ms=WEEK_MS, initial_delay_ms=0), lambda: self.image
        )
        for record in self.log:
            self.machine.apply(self.machine.decode(record))
        self.ask(Wake())

    def ask(self, command, after_ms=0):
        self.elapsed_ms += after_ms
        date_ms = TODAY_MS + self.elapsed_ms + self.off_ms
        outcome = self.machine.decide(
            command, 0, Moment(self.elapsed_ms, date_ms, 0 if self.doubted else date_ms)
        )
        self.log += map(self.machine.encode, outcome.events)
        for event in outcome.events + outcome.volatile:
            self.machine.apply(event)
        return dict(outcome.replies).get(0)

    def commit(self, partition=0, **more):
        self.ask(c.CommitOffsets("g", (c.OffsetToCommit("t", partition, 42, 0, ""),), **more))

    def visit(self):
        join = c.JoinGroup("g", "", "1", "", "", 9_000, 9_000, "connect", (("p", b""),), "instance")
        self.ask(c.LeaveGroup("g", ((self.ask(join).member_id, None),)))
        assert "g" in self.machine.stored

    def expired_after(self, ms):
        return self.ask(c.ExpireOffsets(("g",)), ms)

    def acquires(self, member, after_ms=0):
        self.ask(c.ShareRequest("s", Beat(member, 0, ("t",))), after_ms)
        begun = PLACE in self.machine.share_groups["s"].windows
        offer = Offer(0, 0, 0, 1, (Span(0, 1),), 0 if begun else None)
        return self.ask(c.ShareRequest("s", Acquire(member, [(PLACE, offer)], 1, False))) != [()]


@pytest.mark.parametrize("retention", [{}, {"retention_ms": DAY_MS}])
def test_no_committed_offset_expires_after_a_suspicious_clock_jump(retention):
    shard = Shard()
    shard.visit()
    shard.commit(**retention)
    shard.off_ms, shard.doubted = 8 * DAY_MS, True
    assert shard.expired_after(1) == 0 and shard.machine.has("g")
    shard.doubted = False
    assert shard.expired_after(1) == 1 and not shard.machine.has("g")


@pytest.mark.parametrize("ahead_ms", [DAY_MS, YEAR_MS])
@pytest.mark.parametrize(("retention", "kept_ms"), [({}, WEEK_MS), ({"retention_ms": 5_000}, 5_000)])
def test_offset_commit_dated_in_the_future_is_kept_for_one_retention_time(ahead_ms, retention, kept_ms):
    shard = Shard()
    shard.off_ms = ahead_ms
    shard.commit(**retention)
    shard.off_ms = 0
    shard.restart()
    assert [shard.expired_after(ms) for ms in (0, kept_ms - 1, 1)] == [0, 0, 1]
    assert not shard.machine._future_stamps


@pytest.mark.parametrize(("wrong", "later"), [(Shard.commit, Shard.visit), (Shard.visit, Shard.commit)])
def test_group_activity_after_a_wrong_clock_is_corrected_restarts_offset_retention(wrong, later):
    shard = Shard()
    shard.commit()
    shard.off_ms = YEAR_MS
    wrong(shard)
    shard.off_ms = 0
    assert shard.expired_after(0) == shard.expired_after(6 * DAY_MS) == 0
    later(shard)
    assert [shard.expired_after(ms) for ms in (0, WEEK_MS - 1, 1)] == [0, 0, 1]


def test_temporary_backward_clock_jump_does_not_backdate_committed_offsets():
    shard = Shard()
    shard.commit()
    shard.off_ms = -YEAR_MS
    shard.restart()
    assert shard.expired_after(1) == 0
    shard.off_ms = 0
    shard.commit(1)
    assert shard.expired_after(1) == 0
    assert [each.commit_ms - TODAY_MS for each in shard.machine.offsets["g"]["t"].values()] == [1, 2]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("leap_ms", [-YEAR_MS, -9_000, 9_000, YEAR_MS])
def test_share_group_record_lock_lasts_its_duration_across_clock_jumps_and_restarts(leap_ms, restarts):
    shard = Shard()
    assert shard.acquires("a")
    assert shard.machine.decode(shard.log[-1]).value.runs[0].until_ms == TODAY_MS + 1 + LOCK_MS
    shard.off_ms = leap_ms
    if restarts:
        shard.restart()
    assert [shard.acquires("b", ms) for ms in (0, LOCK_MS - 1, 1)] == [False, False, True]
