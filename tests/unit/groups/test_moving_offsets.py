"""Offsets follow a deleted or restored topic in turns, and are shown rightly before their turn has come."""

import asyncio
from collections import Counter
from uuid import UUID

import pytest

from rivven.cluster.metadata.commands import CreateTopic, DeleteTopic, PurgeTopic, RestoreTopic
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.soft_delete import oldest_first
from rivven.config.broker_settings import broker_defaults
from rivven.core.tasks import Tasks
from rivven.groups import service, topic_renames
from rivven.groups.commands import CommitOffsets, OffsetToCommit
from rivven.groups.service import GroupCoordinator
from rivven.groups.settings import GroupSettings
from rivven.records.control import Marker
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded
from tests.unit.clock import ManualClock
from tests.unit.cluster.metadata.controller import do
from tests.unit.groups.store import MemoryStore
from tests.unit.waiting import until

OTHERS = 40
ORDERS = UUID(int=1)


class Node:
    """A coordinator of four shards. The group `reader` has an offset in `orders`, the others in `news`."""

    def __init__(self, tasks):
        self.metadata = MetadataMachine(EffectiveBrokerConfigs(1, broker_defaults()))
        self.image = image = self.metadata.image
        stores = [MemoryStore() for _ in range(4)]
        self.groups = GroupCoordinator(
            4, stores.__getitem__, GroupSettings(), ManualClock(), tasks, lambda _: True, lambda: image
        )

    async def start(self):
        do(self.metadata, CreateTopic("orders", ORDERS))
        do(self.metadata, CreateTopic("news", UUID(int=2)))
        self.groups.start()
        await self.groups.wait_loaded()
        for number in range(OTHERS):
            await self.commit(f"other-{number}", "news", 1)
        await self.commit("reader", "orders", 7)

    async def commit(self, group, topic, offset):
        assert await self.groups.submit(CommitOffsets(group, (OffsetToCommit(topic, 0, offset, 0, ""),))) == (
            0,
        )

    def delete_orders(self):
        """Returns the time of the deletion."""
        self.change(DeleteTopic(ORDERS, grace_ms=1000))
        [(_, facts)] = oldest_first(self.image)
        return facts.deleted_ms

    def change(self, command):
        do(self.metadata, command)
        self.groups.topics_renamed()

    def shown(self):
        return {name: each[0].offset for name, each in self.groups.committed_offsets("reader").items()}

    async def moved(self):
        await until(lambda: not self.groups._moving)


@pytest.fixture
async def node(monkeypatch):
    monkeypatch.setattr(service, "EXPIRE_OFFSETS_PER_TURN", 1)  # Each group is a chunk.
    tasks = Tasks()
    node = Node(tasks)
    await node.start()
    yield node
    await tasks.cancel_all()


async def test_deleting_a_topic_reads_one_chunk_of_offsets_in_each_turn_of_the_loop(node, monkeypatch):
    turn, chunks_by_turn, move_events = 0, Counter(), topic_renames.move_events

    def counted(*arguments):
        chunks_by_turn[turn] += 1
        return move_events(*arguments)

    monkeypatch.setattr(topic_renames, "move_events", counted)
    node.delete_orders()
    while node.groups._moving:
        await asyncio.sleep(0)
        turn += 1
    assert list(chunks_by_turn.values()) == [1] * (OTHERS + 1)


async def test_topic_that_is_restored_before_its_offsets_have_moved_has_them(node):
    deleted_ms = node.delete_orders()
    do(node.metadata, CreateTopic("orders", UUID(int=3)))
    assert node.shown() == {}
    node.change(RestoreTopic(ORDERS, deleted_ms, "old-orders"))
    assert node.shown() == {"old-orders": 7}
    await node.moved()
    assert node.shown() == {"old-orders": 7}


@pytest.mark.parametrize("commits", [False, True])
async def test_topic_that_is_purged_before_its_offsets_have_moved_leaves_none_to_a_new_topic(node, commits):
    node.change(PurgeTopic(ORDERS, node.delete_orders()))
    do(node.metadata, CreateTopic("orders", UUID(int=3)))
    assert node.shown() == {}
    if commits:
        await node.commit("reader", "orders", 2)
    await node.moved()
    assert node.shown() == ({"orders": 2} if commits else {})


@pytest.mark.parametrize("commits", [False, True])
async def test_transaction_on_the_new_topic_does_not_keep_a_purged_topics_offset(node, commits, monkeypatch):
    monkeypatch.setattr(service, "MOVE_RETRY_SECONDS", 0)
    node.change(PurgeTopic(ORDERS, node.delete_orders()))
    do(node.metadata, CreateTopic("orders", UUID(int=3)))
    producer, offsets = ProducerEpoch(5, 0), (OffsetToCommit("orders", 0, 2, 0, ""),)
    assert await node.groups.submit(CommitOffsets("reader", offsets, producer=producer)) == (0,)
    for _ in range(10 * OTHERS):  # Every group has had its turn then.
        await asyncio.sleep(0)
    assert node.shown() == {}
    await node.groups.submit_to(
        node.groups.shard_of("reader"), TransactionEnded(producer, Marker(commits, 0))
    )
    await node.moved()
    assert node.shown() == ({"orders": 2} if commits else {})
