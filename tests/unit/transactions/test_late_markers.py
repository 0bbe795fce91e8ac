"""A marker that waits for its log's first use must not end the producer's next transaction."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec import msgpack

from rivven.errors import ErrorCode
from rivven.records.batch import build_batch, parse_header
from rivven.records.control import Marker
from rivven.records.record import Record
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded
from rivven.transactions.markers import Markers, _Request
from tests.unit.cluster.data_plane import NOW_MS, DataPlane

PRODUCER = ProducerEpoch(7, 0)
COMMIT = TransactionEnded(PRODUCER, Marker(True, 0))


class Leader:
    """A node with one partition. The first who wants to use it waits in line until the test lets it pass."""

    async def start(self):
        self.plane = plane = DataPlane()
        topic = await plane.topic("orders")
        self.partition = plane.replicas.leader("orders", 0)
        self.line, self.someone_waits = asyncio.Event(), False
        plane.replicas.wait_to_open = self.wait_to_open
        image = SimpleNamespace(topics={"orders": topic}, deleted_under=lambda _name: [])
        metadata = SimpleNamespace(image=image, node_id=1)
        self.markers = Markers(metadata, plane.replicas, None, None, None, plane.clock, None)
        return self

    async def wait_to_open(self, _topic, _index):
        if not self.someone_waits:
            self.someone_waits = True
            await self.line.wait()

    async def call(self, number):
        request = msgpack.encode(_Request((1, number), COMMIT, [("orders", 0, -1)]))
        (answer,) = await self.markers._serve(SimpleNamespace(node_id=2), memoryview(request))
        return msgpack.decode(answer)

    def deliver(self, wanted):
        return self.markers.deliver(COMMIT, frozenset({("orders", 0)}), NOW_MS, wanted)

    def begin_next_transaction(self):
        record = Record(0, NOW_MS, None, b"not committed")
        batch = build_batch(
            [record], producer_id=PRODUCER.id, producer_epoch=0, base_sequence=0, transactional=True
        )
        self.partition.append(memoryview(batch), parse_header(batch), NOW_MS)

    async def finish(self, waiting):
        self.line.set()
        return await self.plane.run(asyncio.wait_for(waiting, None))


@pytest.fixture
async def leader():
    return await Leader().start()


async def test_delayed_transaction_marker_write_is_refused_once_its_retry_has_completed(leader):
    late = asyncio.ensure_future(leader.call(1))
    await leader.plane.settle()
    assert await leader.plane.run(leader.call(2)) == [ErrorCode.NONE]
    leader.begin_next_transaction()
    codes = await leader.finish(late)
    assert leader.partition.has_open_transaction(PRODUCER.id, PRODUCER.epoch)
    assert codes == [ErrorCode.REQUEST_TIMED_OUT]


async def test_delayed_transaction_marker_is_not_written_after_its_coordinator_was_reloaded(leader):
    old_shard = SimpleNamespace(serves=True)
    late = asyncio.ensure_future(leader.deliver(lambda: old_shard.serves))
    await leader.plane.settle()
    old_shard.serves = False
    await leader.plane.run(leader.deliver(lambda: True))
    leader.begin_next_transaction()
    await leader.finish(late)
    assert leader.partition.has_open_transaction(PRODUCER.id, PRODUCER.epoch)


async def test_delayed_transaction_marker_write_ends_the_transaction_if_no_retry_overtook_it(leader):
    leader.begin_next_transaction()
    waiting = asyncio.ensure_future(leader.call(1))
    await leader.plane.settle()
    assert await leader.finish(waiting) == [ErrorCode.NONE]
    assert not leader.partition.has_open_transaction(PRODUCER.id, PRODUCER.epoch)
