"""A Produce is charged until its batches leave memory, and producers wait while their share is used up."""

import asyncio
import errno
import random
import socket

import pytest

from rivven.api.produce_charges import STEP_BYTES, Charge, ProduceAccount
from rivven.api.produce_memory import ProduceMemory
from rivven.errors import ErrorCode
from rivven.protocol.api import ApiKey
from rivven.protocol.connection import ProtocolCore
from rivven.records.compression import GZIP
from rivven.server.connection import HUNG_UP_SECONDS
from rivven.types import ANONYMOUS
from tests.unit.api.requests import produce as produce_request
from tests.unit.cluster.data_plane import batch_of
from tests.unit.server.prepared import RELAXED, produce_frame
from tests.unit.server.prepared import nodes as nodes
from tests.unit.server.world import Wired, framed, metadata, produce

POOL_BYTES = 4 * STEP_BYTES
QUEUED_BYTES = 70_000
"""A batch of this size goes to the writer thread, which runs only when the test lets it."""


@pytest.fixture(params=["fast", "general"])
def start(nodes, request):
    async def start(configs, **arguments):
        """A node with a small pool, after a first request that prepares the fast path."""
        node = await nodes(configs, prepares=request.param == "fast")
        node.pool = node.dispatch.produce_memory = ProduceMemory(POOL_BYTES)
        node.outcome(produce_frame(9, batch_of(b"first"), **arguments))
        await node.plane.settle()
        node.account = node.wired.session.produce_account
        return node

    return start


async def assert_recovers(node, records):
    for _ in range(5):
        await node.plane.settle()
    assert node.partition.high_watermark == 1 + records
    assert node.account.held_bytes == node.pool.used_bytes == 0
    assert node.wired.requests.used_bytes == node.pool.leased_bytes == 0


@pytest.mark.parametrize(("configs", "acks"), [({}, -1), ({}, 0), (RELAXED, 1), (RELAXED, 0)])
async def test_producer_waits_for_a_stalled_disk_and_then_goes_on(start, configs, acks):
    node = await start(configs, acks=acks)
    await node.wired.send(produce_frame(9, batch_of(bytes(QUEUED_BYTES)), acks=acks) * 6)
    assert node.partition.log_end_offset == 1 + 4
    assert node.wired.connection.busy
    await assert_recovers(node, 6)


async def test_tiny_requests_are_charged_for_their_objects(start):
    node = await start({})
    await node.wired.send(produce_frame(9, batch_of(b"a")) * 100)
    assert node.partition.log_end_offset <= 1 + POOL_BYTES // 4096
    await assert_recovers(node, 100)


@pytest.mark.parametrize("batches", [100, 300])
async def test_wide_request_is_charged_for_each_batch_also_after_a_close(start, batches):
    node = await start({})
    request = produce_request("t", batch_of(b"a"))
    request.topic_data[0].partition_data *= batches
    await node.wired.send(framed(ApiKey.PRODUCE, 9, request, 1))
    while node.partition.log_end_offset <= batches:
        await node.wired.turn()
    node.wired.connection.abort("")
    await node.wired.turn()
    assert node.pool.used_bytes > 100 * 1024
    await assert_recovers(node, batches)


async def test_long_request_that_is_closed_before_its_task_begins_leaves_no_charge(start):
    node = await start({})
    node.send(framed(ApiKey.PRODUCE, 9, produce_request("t", *[batch_of(b"a")] * 300), 1))
    assert node.pool.used_bytes
    node.wired.connection.abort("")
    await assert_recovers(node, 0)


async def test_closed_connection_is_charged_for_less_than_a_step(start):
    node = await start({})
    node.send(produce_frame(9, batch_of(b"a")))
    assert node.pool.used_bytes == 0
    node.wired.connection.abort("")
    assert node.pool.used_bytes > 0
    await assert_recovers(node, 1)


@pytest.mark.parametrize(("size", "is_charged"), [(QUEUED_BYTES, True), (1, False)])
async def test_timed_out_request_is_charged_only_while_its_batch_is_unwritten(start, size, is_charged):
    node = await start({}, timeout_ms=1)
    await node.wired.send(produce_frame(9, batch_of(bytes(size)), timeout_ms=1))
    [topic] = (await node.answer(ApiKey.PRODUCE, 9)).responses
    assert topic.partition_responses[0].error_code == ErrorCode.REQUEST_TIMED_OUT
    assert (node.account.held_bytes > size) is is_charged
    await assert_recovers(node, 1)


@pytest.mark.parametrize("acks", [0, -1])
async def test_frame_larger_than_the_pool_counts_once_and_in_full_until_it_is_written(start, acks):
    node = await start({}, acks=acks)
    frame = produce_frame(9, batch_of(bytes(2 * POOL_BYTES)), acks=acks)
    await node.wired.send(frame)
    while node.partition.log_end_offset == 1:
        await node.wired.turn()
    node.wired.connection.abort("")
    assert node.wired.requests.used_bytes == len(frame) - 4
    assert node.pool.unleased_bytes == 0
    await assert_recovers(node, 1)


async def test_batches_that_will_grow_are_charged_before_their_conversion(start):
    node = await start({"compression.type": "uncompressed"}, acks=0)
    value = random.Random(1).randbytes(7000) + bytes(QUEUED_BYTES)
    await node.wired.send(produce_frame(9, batch_of(value, codec=GZIP), acks=0) * 8)
    assert 1 < node.partition.log_end_offset <= 1 + 3
    await assert_recovers(node, 8)


async def test_converted_batch_leaves_no_charge(start):
    node = await start({"compression.type": "gzip"}, acks=0)
    node.send(produce_frame(9, batch_of(b"a"), acks=0) * 3)
    assert node.account.held_bytes
    await assert_recovers(node, 3)


@pytest.mark.parametrize("ending", ["deletion", "failed disk"])
async def test_batches_that_are_never_written_leave_no_charge(start, ending):
    node = await start({}, acks=0)
    for _ in range(2):  # The second batch waits for the sync of the first.
        node.send(produce_frame(9, batch_of(b"a"), acks=0))
        await node.plane.turns()
    assert node.account.held_bytes
    if ending == "deletion":
        node.partition.log.writer.close()
    else:
        node.partition.log.context.committer.fail(OSError(errno.EIO, "broken"))
    await node.plane.settle()
    assert node.account.held_bytes == 0


async def test_only_produce_waits_and_a_closed_connection_leaves_the_line():
    wired = Wired()
    pool = wired.dispatch.produce_memory
    pool.add(ANONYMOUS, pool.total_bytes)
    await wired.send(metadata(1) + produce(2))
    assert await wired.answers(1) == [1]
    assert not wired.produced
    await wired.end()
    assert not pool._waiting


@pytest.mark.parametrize("size", [10, 140_000])
async def test_waiting_connection_is_closed_only_if_its_client_has_left(size):
    wired = Wired()
    pool, connection = wired.dispatch.produce_memory, wired.connection
    pool.add(ANONYMOUS, pool.total_bytes)
    wired.requests.lease_exactly(wired.requests.total_bytes, [].append)
    await wired.send(produce(1, size))
    connection.check_progress(connection.last_activity + HUNG_UP_SECONDS + 1)
    wired.peer.shutdown(socket.SHUT_WR)
    await wired.turn()
    connection.check_progress(connection.last_activity + 1)
    assert not wired.is_closed
    connection.check_progress(connection.last_activity + HUNG_UP_SECONDS + 1)
    assert wired.is_closed
    await wired.end()


async def test_principal_at_its_share_leaves_room_and_its_producers_resume_in_order():
    pool, resumed = ProduceMemory(1000), []

    def resume(name):
        resumed.append(name)
        pool.add("greedy", 100)

    pool.add("greedy", 900)
    pool.add("modest", 10)
    assert pool.has_room("modest")
    assert not pool.has_room("greedy")
    for name in "abc":
        pool.when_room("greedy", lambda name=name: resume(name))
    pool.add("greedy", -200)
    await asyncio.sleep(0)
    assert resumed == ["a", "b"]


def test_huge_requests_do_not_shut_out_other_principals():
    pool = ProduceMemory(POOL_BYTES)
    account = ProduceAccount(pool, "greedy")
    Charge(account, 10 * POOL_BYTES)
    assert pool.has_room("greedy")
    Charge(account, 10 * POOL_BYTES)
    assert not pool.has_room("greedy")
    assert pool.has_room("modest")


def test_frame_that_waits_for_memory_keeps_only_what_has_arrived():
    core, body = ProtocolCore(), bytes(range(250)) * 4000
    core.authenticated()
    core.get_buffer()[:104] = len(body).to_bytes(4) + body[:100]
    core.bytes_received(104)
    core.shrink_unfinished_frame()
    assert len(core.get_buffer().obj) == 101
    for piece in (body[100:101], body[101:]):
        core.get_buffer()[:] = piece
        frames = core.bytes_received(len(piece))
    assert [frame.data for frame in frames] == [body]
