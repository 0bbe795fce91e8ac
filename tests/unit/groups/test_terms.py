"""A shard lives as long as this node leads its partition and knows what is in it."""

import asyncio
import logging

import pytest

from rivven.cluster.metadata.partition_state import PartitionRow, next_partition_state
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode
from rivven.groups.commands import CommitOffsets, OffsetToCommit
from rivven.groups.service import GroupCoordinator
from rivven.groups.settings import GroupSettings
from rivven.shards import leader_term
from rivven.shards.service import CoordinatorLoading, CoordinatorUnavailable, NotCoordinator
from tests.unit.cluster.data_plane import DataPlane, append
from tests.unit.cluster.held_copy import HeldCopy
from tests.unit.groups.commands import JOIN

COMMIT = CommitOffsets("g", (OffsetToCommit("t", 0, 42, 0, ""),))


class Shard:
    def __init__(self, plane, copy, tasks):
        self.plane, self.copy = plane, copy
        self.groups = GroupCoordinator(1, None, GroupSettings(), plane.clock, tasks, lambda _: True)

    def elect(self, node_id):
        self.copy.take(next_partition_state(self.copy.row, leader=node_id))
        self.groups.follow_role(self.copy)

    async def waiting(self, command):
        task = asyncio.ensure_future(self.groups.submit(command))
        await self.plane.settle()
        assert not task.done()
        return task

    async def loaded_offset(self):
        await self.plane.settle()
        with pytest.raises(CoordinatorLoading):
            self.groups.committed_offsets("g")
        self.copy.commit()
        await self.plane.settle()
        return self.groups.committed_offsets("g")["t"][0].offset


@pytest.fixture
async def shard(monkeypatch):
    monkeypatch.setattr(leader_term, "COMMIT_SECONDS", 300)
    monkeypatch.setattr(leader_term, "OVERDUE_SECONDS", 300)
    plane, tasks = DataPlane(), Tasks()
    shard = Shard(plane, HeldCopy(await plane.partition(), PartitionRow((1, 2), (1, 2), 2)), tasks)
    shard.elect(1)
    await plane.settle()
    yield shard
    await shard.groups.close()
    await tasks.cancel_all()


@pytest.mark.parametrize("command", [JOIN, COMMIT])
async def test_waiting_group_requests_are_sent_to_the_new_coordinator(shard, command, caplog):
    waiting = await shard.waiting(command)
    shard.elect(2)
    with pytest.raises(NotCoordinator):
        await waiting
    assert await shard.groups.list_groups() == []
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


async def test_reelected_group_coordinator_loads_offsets_still_pending_from_its_previous_term(shard):
    waiting = await shard.waiting(COMMIT)
    shard.elect(1)
    with pytest.raises(CoordinatorUnavailable):
        await waiting
    shard.elect(1)
    assert await shard.loaded_offset() == 42


async def test_reloaded_coordinator_shard_is_counted_again_as_long_lived_objects_for_gc_tuning(shard):
    committing = await shard.waiting(COMMIT)
    shard.copy.commit()
    await committing
    before = shard.groups.lasting_objects
    shard.elect(2)
    shard.elect(1)
    await shard.plane.settle()
    assert shard.groups.lasting_objects == 2 * before > 0


async def test_offset_commit_decided_in_an_old_coordinator_term_is_not_written_in_the_next(shard):
    decided = asyncio.ensure_future(shard.groups.submit(COMMIT))
    await asyncio.sleep(0)
    shard.elect(1)
    with pytest.raises(CoordinatorUnavailable):
        await decided
    assert shard.copy.log_end_offset == 0


async def test_timed_out_offset_commit_still_takes_effect_if_the_followers_replicate_it_later(
    shard, monkeypatch
):
    monkeypatch.setattr(leader_term, "COMMIT_SECONDS", 0)
    with pytest.raises(CoordinatorUnavailable):
        await shard.groups.submit(COMMIT)
    assert await shard.loaded_offset() == 42


async def test_isolated_coordinator_does_not_keep_its_clients_waiting(shard, monkeypatch):
    monkeypatch.setattr(leader_term, "COMMIT_SECONDS", 0)
    monkeypatch.setattr(leader_term, "OVERDUE_SECONDS", 0)
    for command in (COMMIT, JOIN):
        with pytest.raises(CoordinatorUnavailable):
            await shard.groups.submit(command)
        await shard.plane.settle()
    shard.copy.commit()
    await shard.plane.settle()
    assert shard.groups.committed_offsets("g")["t"][0].offset == 42


async def test_topic_recreated_during_the_offsets_load_inherits_no_offsets(shard):
    waiting = await shard.waiting(COMMIT)
    shard.elect(1)
    with pytest.raises(CoordinatorUnavailable):
        await waiting
    await shard.groups.topics_deleted(frozenset({"t"}))
    for _ in range(2):
        shard.copy.commit()
        await shard.plane.settle()
    assert not shard.groups.committed_offsets("g")


async def test_offset_cleanup_for_a_deleted_topic_skips_a_coordinator_elected_after_the_deletion(shard):
    waiting = await shard.waiting(COMMIT)
    shard.elect(2)
    with pytest.raises(NotCoordinator):
        await waiting
    forgetting = shard.groups.topics_deleted(frozenset({"t"}))
    shard.elect(1)
    assert await shard.loaded_offset() == 42
    task = asyncio.ensure_future(forgetting)
    await shard.plane.settle()
    assert task.done() and shard.copy.log_end_offset == 1


async def test_offset_commits_that_arrive_while_their_log_is_synced_share_a_batch_in_a_cluster(shard):
    waiting = []
    for _ in range(4):
        waiting.append(asyncio.ensure_future(shard.groups.submit(COMMIT)))
        await shard.plane.turns()
    assert shard.copy.log_end_offset == 1
    await shard.plane.settle()
    shard.copy.commit()
    assert await asyncio.gather(*waiting) == [(ErrorCode.NONE,)] * 4
    assert await shard.plane.record_counts(shard.copy) == [1, 3]


async def test_offset_commit_behind_a_hanging_sync_is_written_once_no_other_timer_runs(shard):
    first = await shard.waiting(COMMIT)
    append(shard.copy, b"like an index, which has no timer")
    await shard.plane.turns()
    second = asyncio.ensure_future(shard.groups.submit(COMMIT))
    await shard.plane.turns()
    assert shard.copy.log_end_offset == 2
    shard.copy.commit()
    await shard.plane.turns()
    assert first.done()
    assert shard.copy.log_end_offset == 3
    shard.elect(2)
    with pytest.raises(NotCoordinator):
        await second


async def test_offset_commits_are_refused_without_enough_replicas(shard):
    shard.copy.enough = False
    with pytest.raises(CoordinatorUnavailable):
        await shard.groups.submit(COMMIT)
    assert shard.copy.log_end_offset == 0
    shard.copy.enough = True
    waiting = await shard.waiting(COMMIT)
    shard.copy.commit()
    assert await waiting == (ErrorCode.NONE,)


async def test_group_coordinator_stop_does_not_wait_for_followers(shard):
    waiting = await shard.waiting(COMMIT)
    await shard.groups.close()
    with pytest.raises(CoordinatorUnavailable):
        await waiting
