"""Offsets in transactions count from their marker on, and a replay finds the same as memory."""

import asyncio
import random

import pytest

from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.commands import CommitOffsets, DeleteGroup, DeleteOffsets, ForgetTopics, OffsetToCommit
from rivven.groups.pending_offsets import UNSTABLE
from rivven.groups.service import GroupCoordinator
from rivven.groups.settings import GroupSettings
from rivven.records.control import Marker
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded
from tests.unit.cluster.data_plane import DataPlane
from tests.unit.groups.commands import JOIN

ONE = ProducerEpoch(1, 5)


def commit(offset, producer=None):
    return CommitOffsets("g", (OffsetToCommit("t", 0, offset, 0, ""),), producer=producer)


def end(producer, commits=True):
    return TransactionEnded(producer, Marker(commits, 3))


class Shard:
    def __init__(self, plane, partition):
        self.plane, self.partition, self.tasks = plane, partition, Tasks()

    async def load(self):
        settings = GroupSettings(retention_ms=0, initial_delay_ms=60_000)
        self.groups = GroupCoordinator(
            1, lambda _: self.partition, settings, self.plane.clock, self.tasks, bool
        )
        self.groups.start()
        await self.done(self.groups.wait_loaded())

    async def done(self, work):
        task = asyncio.ensure_future(work)
        while not task.done():
            await self.plane.settle()
        return task.result()

    async def submit(self, *commands):
        await self.done(asyncio.gather(*(self.groups.submit_to(0, command) for command in commands)))

    def offset(self, stable=False):
        found = self.groups.committed_offsets("g", stable=stable).get("t", {}).get(0)
        return "unstable" if found is UNSTABLE else found and found.offset


@pytest.fixture
async def shard():
    plane = DataPlane()
    shard = Shard(plane, await plane.partition())
    await shard.load()
    yield shard
    await shard.groups.close()
    await shard.tasks.cancel_all()


@pytest.mark.parametrize("seed", range(4))
async def test_last_written_transactional_offset_wins_both_live_and_after_a_replay(shard, seed):
    choose, counts, pending = random.Random(seed), 0, {}
    for offset in range(1, 50):
        producer, step = ProducerEpoch(choose.randrange(3), 0), choose.random()
        if step < 0.1:
            await shard.submit(commit(offset))
            counts = offset
        elif step < 0.6:
            await shard.submit(commit(offset, producer))
            pending[producer] = offset
        else:
            await shard.submit(end(producer, step < 0.85))
            counts = max(counts, pending.pop(producer, 0) * (step < 0.85))
        if choose.random() < 0.2:
            await shard.load()
        assert shard.offset() == (counts or None)
        assert (shard.offset(stable=True) == "unstable") == (max(pending.values(), default=0) > counts)


@pytest.mark.parametrize(
    "removal", [DeleteGroup("g"), DeleteOffsets("g", (("t", 0),)), ForgetTopics(frozenset("t"), 9)]
)
async def test_transaction_commit_does_not_bring_back_a_removed_offset(shard, removal):
    await shard.submit(commit(7, ONE), removal, end(ONE))
    assert shard.offset(stable=True) is None


async def test_offset_does_not_expire_while_a_transaction_has_it_pending(shard):
    await shard.submit(commit(1), commit(2, ONE))
    assert await shard.done(shard.groups.expire()) == 0
    await shard.submit(end(ONE))
    assert shard.offset() == 2


@pytest.mark.parametrize(
    ("late", "code"),
    [
        (commit(2, ProducerEpoch(1, 4)), ErrorCode.INVALID_PRODUCER_EPOCH),
        (TransactionEnded(ONE, Marker(True, 2)), ErrorCode.TRANSACTION_COORDINATOR_FENCED),
    ],
)
async def test_fenced_transactional_offset_commit_disturbs_no_rebalance(shard, late, code):
    joining = shard.tasks.spawn(shard.groups.submit(JOIN), "join")
    await shard.submit(commit(1, ONE), end(ONE))
    with pytest.raises(RivvenError) as refused:
        await shard.submit(late)
    assert (refused.value.code, shard.offset(stable=True), joining.done()) == (code, 1, False)
    joining.cancel()
