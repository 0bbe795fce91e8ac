"""Commands that arrive together share one batch and one sync, and so do the markers of a transaction."""

import asyncio

import pytest

from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.commands import CommitOffsets, OffsetToCommit
from rivven.records.control import Marker
from rivven.shards import journal
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded
from rivven.transactions import markers
from rivven.transactions.state import AddPartitions, EndTransaction, InitProducer
from tests.unit.cluster.data_plane import append
from tests.unit.transactions.single_node import SingleNode

ON_SHARD = ("b", "a")
"""A group of each shard."""
STORED = (ErrorCode.NONE,)


@pytest.fixture
async def node():
    node = await SingleNode().start()
    yield node
    await node.tasks.cancel_all()


def commit(node, group, partition=0, **more):
    command = CommitOffsets(group, (OffsetToCommit("t", partition, 7, 0, ""),), **more)
    return asyncio.ensure_future(node.groups.submit(command))


async def batches(node, shard):
    return await node.plane.record_counts(node.plane.replicas.leader(GROUP_TOPIC, shard))


async def begin_a_sync(node):
    append(node.plane.replicas.leader("t", 0), b"value")
    await node.plane.turns()


async def begin_transaction(node, partitions):
    producer = await node.plane.run(node.transactions.submit(InitProducer("x", 600_000)))
    await node.plane.run(node.transactions.submit(AddPartitions("x", producer, frozenset(partitions))))
    return producer


async def test_commits_of_one_turn_share_a_batch_in_each_shard_and_one_sync(node):
    replies = [commit(node, ON_SHARD[number % 2], number) for number in range(8)]
    await node.plane.turns()
    assert not any(reply.done() for reply in replies)
    await node.plane.settle()
    assert [reply.result() for reply in replies] == [STORED] * 8
    assert (node.rounds, await batches(node, 0), await batches(node, 1)) == (1, [4], [4])


async def test_commits_that_arrive_during_a_sync_share_a_batch_in_each_shard_and_the_next_sync(node):
    await begin_a_sync(node)
    replies = []
    for number in range(8):
        replies.append(commit(node, ON_SHARD[number % 2], number))
        await node.plane.turns()
    append(node.plane.replicas.leader("t", 1), b"it begins the next sync at once")
    assert not any(reply.done() for reply in replies)
    await node.plane.settle()
    assert [reply.result() for reply in replies] == [STORED] * 8
    assert (node.rounds, await batches(node, 0), await batches(node, 1)) == (2, [4], [4])


async def test_commits_that_gather_during_a_sync_keep_the_bound_of_a_batch(node, monkeypatch):
    monkeypatch.setattr(journal, "BATCH_BYTES_MAX", 250)
    await begin_a_sync(node)
    for number in range(5):
        commit(node, ON_SHARD[0], number)
        await node.plane.turns()
    await node.plane.settle()
    assert (node.rounds, await batches(node, 0)) == (2, [2, 2, 1])


@pytest.mark.parametrize("reason", ["slow disk", "checkpoint", "large batch"])
async def test_commits_that_need_the_writer_thread_do_not_miss_the_next_sync(node, reason):
    await begin_a_sync(node)
    log = node.plane.replicas.leader(GROUP_TOPIC, 0).log
    log.context.slow = reason == "slow disk"
    log.writer.in_checkpoint = int(reason == "checkpoint")
    metadata = "x" * 4000 if reason == "large batch" else ""
    offsets = tuple(OffsetToCommit("t", index, 7, 0, metadata) for index in range(12))
    replies = [asyncio.ensure_future(node.groups.submit(CommitOffsets(ON_SHARD[0], offsets))) for _ in "ab"]
    for _ in range(2):
        append(node.plane.replicas.leader("t", 1), b"it begins the next sync at once")
        await node.plane.turns()
        log.context.writer.close()  # A simulated worker runs its jobs then.
        await node.plane.turns()
        log.context.committer.worker.jobs.popleft()()
        await node.plane.turns()
    assert [reply.result() for reply in replies] == [STORED * 12] * 2


async def test_refused_commit_fails_none_of_those_that_arrive_with_it(node):
    await begin_a_sync(node)
    replies = [commit(node, ON_SHARD[0], generation=generation) for generation in (-1, 3, -1)]
    await node.plane.turns()
    await node.plane.settle()
    assert [reply.result() for reply in replies] == [STORED, (ErrorCode.UNKNOWN_MEMBER_ID,), STORED]
    assert await batches(node, 0) == [2]


async def test_markers_of_a_transaction_share_one_sync(node):
    partitions = [(GROUP_TOPIC, 0), *(("t", index) for index in range(12))]
    producer = await begin_transaction(node, partitions)
    node.rounds = 0
    await node.plane.run(node.transactions.submit(EndTransaction("x", producer, True)))
    await node.plane.settle()
    assert [node.plane.replicas.leader(*each).high_watermark for each in partitions] == [1] * 13
    assert node.rounds == 3  # The result, the markers, and the completion.


async def test_marker_that_times_out_does_not_hide_the_outcomes_of_the_others(node, monkeypatch):
    monkeypatch.setattr(markers, "WRITE_SECONDS", 0)
    writer, lagging = node.transactions.markers, node.plane.replicas.leader("t", 0)
    writer._links, lagging.log.progress_listener = object(), None
    ended = TransactionEnded(ProducerEpoch(1, 0), Marker(True, 0))
    writing = asyncio.ensure_future(writer.write_all(ended, [("t", 0, -1), ("t", 1, -1), ("t", 2, 99)]))
    await asyncio.sleep(0)
    node.plane.threads.run_until_idle()
    assert await writing == [ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NONE, ErrorCode.NOT_LEADER_OR_FOLLOWER]


async def test_markers_that_are_all_refused_at_once_do_not_share_one_turn_of_the_loop(node, monkeypatch):
    monkeypatch.setattr(markers, "MARKERS_AT_ONCE", 4)
    writer, partitions, tried = node.transactions.markers, [("t", index) for index in range(12)], []
    for each in partitions:  # A later epoch has fenced the producer.
        node.plane.replicas.leader(*each).append_marker(1, 5, Marker(False, 0), node.plane.clock.now_ms())
    write = writer.write
    monkeypatch.setattr(writer, "write", lambda *arguments: tried.append(arguments) or write(*arguments))
    ended = TransactionEnded(ProducerEpoch(1, 0), Marker(True, 0))
    delivering = asyncio.ensure_future(writer.deliver(ended, frozenset(partitions), 0, lambda: True))
    await asyncio.sleep(0)
    assert len(tried) == 4
    await delivering
    assert len(tried) == 12


async def test_batch_is_admitted_at_once_only_while_its_partition_is_durably_in_the_transaction(node):
    transactions, first, second = node.transactions, *map(node.plane.replicas.leader, "tt", (0, 1))
    producer = await begin_transaction(node, [("t", 0)])
    assert transactions.admits_now("x", producer, first)
    assert not transactions.admits_now("y", producer, first)
    assert not transactions.admits_now("x", ProducerEpoch(producer.id, producer.epoch + 1), first)

    node.tasks.spawn(transactions.submit(AddPartitions("x", producer, frozenset({("t", 1)}))), "add")
    await node.plane.turns()
    assert not transactions.admits_now("x", producer, second)
    await node.plane.settle()
    assert transactions.admits_now("x", producer, second)

    node.tasks.spawn(transactions.submit(EndTransaction("x", producer, True)), "end")
    await node.plane.turns()
    assert not transactions.admits_now("x", producer, first)


async def test_batch_is_not_admitted_by_a_coordinator_whose_successor_has_written_a_marker(node):
    producer, partition = await begin_transaction(node, [("t", 0)]), node.plane.replicas.leader("t", 0)
    partition.append_marker(producer.id, producer.epoch, Marker(True, 5), node.plane.clock.now_ms())
    with pytest.raises(RivvenError) as refused:
        await node.plane.run(node.transactions.admit("x", producer, partition, add=False))
    assert refused.value.code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
