"""A record is committed once every replica that could be elected has synced it, and never before.

The nodes have the real replication, logs and request handlers, on simulated disks and virtual time.
"""

import asyncio
import errno
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from rivven.api.offsets import LATEST, OffsetHandlers
from rivven.api.produce import ProduceHandler
from rivven.api.share.partition_reader import Reading
from rivven.cluster.metadata.commands import AlterTopicConfigs, ConfigChange, ConfigOperation
from rivven.cluster.metadata.partition_state import PartitionRow
from rivven.cluster.partition_waiters import RequestWait
from rivven.cluster.replication import follower_state
from rivven.cluster.replication.follower_truncation import truncate
from rivven.cluster.replication.leader_state import FollowerProgress, Leadership
from rivven.cluster.replication.messages import Diverged, Position
from rivven.errors import ErrorCode, NotLeaderOrFollower, RivvenError
from rivven.log.epochs import LeaderEpochs
from rivven.log.write_queue import WriteFailed
from rivven.protocol import messages as m
from rivven.records.batch import parse_header
from rivven.records.control import Marker
from rivven.shards.leader_term import Term
from rivven.transactions.markers import Markers
from tests.simulation.replication.nodes import World, simulated
from tests.unit.api.requests import context, handles_of, produce
from tests.unit.cluster.data_plane import batch_of

A = (b"a", b"1")
NODES = {node: SimpleNamespace(alive=True, epoch=5) for node in (1, 2, 3)}


def log_of(synced=9):
    """Nine records, of which the last three are from leader epoch 2."""
    epochs = LeaderEpochs([(0, 0), (2, 6)])
    return SimpleNamespace(
        log_start_offset=0,
        acknowledgeable_end=synced,
        log_end_offset=9,
        leader_epoch=2,
        tombstones_end=0,
        epoch_end_offset=lambda epoch: epochs.end_offset(epoch, 9),
        epoch_for_offset=epochs.epoch_for,
    )


def leading(isr, *ends):
    """Node 1 leads from offset 6 on, with min.insync.replicas=2. Nodes 2 and 3 have reported `ends`."""
    leadership = Leadership(None, PartitionRow((1, 2, 3), isr, 1, 2), 2, 6)
    for node, end in enumerate(ends, 2):
        leadership.followers[node] = FollowerProgress(node_epoch=5, end=end)
    return leadership


@pytest.mark.parametrize(
    ("isr", "own", "ends", "committed"),
    [
        ((1, 2, 3), 7, (9, 9), 7),
        ((1, 2, 3), 9, (7, 8), 7),
        ((1, 2, 3), 9, (8, 7), 7),
        ((1, 2, 3), 9, (9,), -1),
        ((1, 2), 9, (8, 3), 8),
        ((1,), 9, (9, 9), -1),
    ],
)
def test_high_watermark_is_the_lowest_synced_end_of_a_large_enough_isr(isr, own, ends, committed):
    assert leading(isr, *ends).committed_end(log_of(own)) == committed


def test_joining_follower_counts_from_the_request_on_but_not_towards_the_minimum():
    leadership = leading((1, 2), 9, 7)
    assert leadership.ask(7, NODES)
    assert leadership.committed_end(log_of()) == 7
    leadership.update(leadership.row, 2)
    assert leadership.committed_end(log_of()) == 7
    alone = leading((1,), 9, 9)
    assert alone.ask(7, NODES)
    assert alone.committed_end(log_of()) == -1


def test_lagging_follower_counts_until_its_removal_is_committed():
    leadership = leading((1, 2, 3), 9, 7)
    leadership.followers[3].lagging = True
    assert leadership.ask(7, NODES)
    assert leadership.committed_end(log_of()) == 7
    leadership.update(replace(leadership.row, synced=(1, 2), partition_epoch=99), 2)
    assert leadership.committed_end(log_of()) == 9


def test_follower_joins_only_with_all_records_that_may_be_committed_since_its_last_start():
    assert not leading((1, 2), 9, 7).ask(8, NODES)
    assert not leading((1, 2), 9, 5).ask(4, NODES)
    assert not leading((1, 2), 9, 9).ask(8, NODES | {3: SimpleNamespace(alive=True, epoch=6)})
    assert leading((1, 2), 9, 6).ask(6, NODES)


def test_position_counts_only_from_this_leader_epoch_and_the_followers_latest_start():
    leadership = leading((1, 2), 8)
    for leader_epoch, node_epoch, accepted in ((2, 5, True), (1, 5, False), (3, 5, False), (2, 4, False)):
        assert leadership.accepts(2, node_epoch, Position(b"", leader_epoch, 9, 2, 0, 0, 0)) is accepted


@pytest.mark.parametrize(("end", "last_epoch", "committed"), [(7, 0, -1), (5, 1, -1), (10, 2, -1), (6, 0, 6)])
def test_follower_with_a_diverged_or_shortened_log_no_longer_counts_with_its_old_end(
    end, last_epoch, committed
):
    leadership = leading((1, 2), 8)
    leadership.record_position(2, 5, log_of(), Position(b"", 2, end, last_epoch, 0, 0, 0))
    assert leadership.committed_end(log_of()) == committed


def test_follower_reports_and_commits_only_what_it_has_synced():
    assert [follower_state.may_report(log_of(synced)) for synced in (8, 9)] == [False, True]
    assert [follower_state.learnt_high_watermark(log_of(7), told) for told in (6, 8)] == [6, 7]


def test_follower_truncates_to_the_shorter_end_of_the_last_common_epoch():
    assert [follower_state.truncation_offset(log_of(), Diverged(0, end)) for end in (4, 8)] == [4, 6]


def send(world, acks, partitions=1):
    """Sends a Produce to node 1, and returns a list that gets the error codes of the answer."""
    codes = []

    def respond(answer):
        codes.extend(entry.error_code for entry in answer.responses[0].partition_responses)

    handler = ProduceHandler(handles_of(world.up[1].replicas, clustered=True), None)
    batches = [batch_of(b"a", b"b") for _ in range(partitions)]
    handler.start(context(9), produce("t", *batches, acks=acks), respond)
    return codes


def stall_syncs(world, node):
    """Keeps the node's commit thread from working, until the returned function is called."""
    committer = world.up[node].directory.committer
    worker = committer.worker
    jobs = []
    committer.worker = SimpleNamespace(submit=jobs.append)

    def resume():
        committer.worker = worker
        for job in jobs:
            worker.submit(job)

    return resume


@pytest.mark.parametrize("partitions", [1, 2])
@pytest.mark.parametrize(("acks", "slow"), [(-1, 1), (-1, 3), (1, 1)])
def test_produce_and_every_high_watermark_wait_for_the_slowest_sync(acks, slow, partitions):
    async def scenario(world):
        await world.topic(*[(1, 2, 3)] * partitions)
        for committed in (0, 2, 4, 6):  # The later requests take the shortcuts.
            resume = stall_syncs(world, slow)
            codes = send(world, acks, partitions)
            await asyncio.sleep(0.7)
            assert codes == []
            for copy in map(world.copy, world.ids):
                assert (copy.log_end_offset, copy.high_watermark) == (committed + 2, committed)
                assert copy.last_stable_offset == copy.log.committed_end == committed
                assert copy.log.checkpoint_entry.high_watermark == committed
                assert len(await world.read(copy)) == committed
            resume()
            await world.whole()
            assert codes == [0] * partitions

    World().run(scenario)


@simulated
async def test_high_watermark_stays_behind_a_slow_follower_while_further_batches_reach_the_others(world):
    await world.topic()
    await world.produce(A)
    stall_syncs(world, 3)
    for _ in range(4):
        world.append(world.copy(1), A)
        await asyncio.sleep(0.02)
    await asyncio.sleep(0.7)
    assert world.copy(1).follower_end(2) == 5
    assert world.copy(1).high_watermark == world.copy(2).high_watermark == 1


@simulated
async def test_acks_1_is_not_answered_by_the_sync_of_an_earlier_record(world):
    await world.topic()
    await world.produce(A)
    copy = world.copy(1)
    durable_ends = []
    for _ in range(2):
        copy.when_stored(world.append(copy, A), lambda _: durable_ends.append(copy.log.durable_end))
        while not copy.log.writer.syncing:
            world.up[1].step()
    await world.whole()
    assert durable_ends == [2, 3]


@simulated
async def test_follower_reports_no_unsynced_record_in_a_new_fetch_session(world):
    await world.topic()
    await world.produce(A)
    stall_syncs(world, 3)
    world.append(world.copy(1), A)
    await asyncio.sleep(0.1)
    world.kill(1)
    world.fence(1)
    await asyncio.sleep(1)
    assert world.copy(2).leads
    assert world.copy(2).log_end_offset == world.copy(3).log_end_offset == 2
    assert (world.copy(2).high_watermark, world.copy(2).epoch_start) == (1, 2)


@simulated
async def test_restarted_replica_does_not_take_its_synced_records_for_committed(world):
    await world.topic()
    await world.produce(A)
    world.cut = {(3, 1)}
    world.append(world.copy(1), A)
    await asyncio.sleep(0.3)
    await world.stop(2)
    await world.start(2)
    assert (world.copy(2).log.durable_end, world.copy(2).high_watermark) == (2, 1)


@simulated
async def test_acks_all_is_refused_below_the_current_min_insync_replicas(world):
    await world.topic()
    await world.produce(A)
    world.copy(1).check_replicas()
    await world.stop(3)
    await asyncio.sleep(0.1)
    codes = send(world, -1)
    await world.until(lambda: codes == [0])
    world.decide(AlterTopicConfigs("t", (ConfigChange("min.insync.replicas", ConfigOperation.SET, "3"),)))
    await asyncio.sleep(0.1)
    assert send(world, -1) == [ErrorCode.NOT_ENOUGH_REPLICAS]
    world.monkeypatch.setattr("rivven.api.topic_log_access.check_batches_natively", lambda *_: [None])
    assert send(world, -1) == [ErrorCode.NOT_ENOUGH_REPLICAS]
    assert world.copy(1).log_end_offset == 3


@simulated
async def test_former_leader_acknowledges_no_offset_that_its_successor_has_filled(world):
    await world.topic()
    await world.produce(A)
    copy = world.copy(1)
    heard = []
    world.cut = {(2, 1), (3, 1)}
    resume = stall_syncs(world, 1)
    offset = world.append(copy, (b"lost", b"1"))
    waits = (copy.when_committed, copy.when_stored)
    for wait in waits:
        wait(offset, heard.append)
    world.fence(1)
    await world.produce(A)
    resume()
    await world.whole()
    for wait in waits:
        wait(offset, heard.append)
    assert [type(each) for each in heard] == [NotLeaderOrFollower] * 4
    assert await world.read(copy) == {0: A, 1: A}


@simulated
async def test_follower_goes_offline_instead_of_truncating_a_committed_record(world):
    await world.topic()
    for _ in range(2):
        await world.produce(A)
    await world.whole()
    copy = world.copy(2)
    await truncate(world.up[2].replicas, copy, Diverged(copy.log.leader_epoch, 1), 2, world.up[2].metrics)
    assert (copy.disputed, copy.online, copy.log_end_offset) == (True, False, 2)


def write_marker(world):
    """Commits the transaction of producer 7 on node 1. The future gets the error code."""
    node = world.up[1]
    markers = Markers(node.metadata, node.replicas, None, None, None, node.clock, node.metrics)
    ended = SimpleNamespace(producer=SimpleNamespace(id=7, epoch=0), marker=Marker(True, 0), version=1)
    return markers.write(ended, "t", 0)


@simulated
async def test_transaction_stays_open_until_the_followers_have_its_records_and_its_marker(world):
    await world.topic()
    await world.produce(A)
    copy = world.copy(1)
    handle = handles_of(world.up[1].replicas, clustered=True).get(context(9), "t")
    share_groups = [Reading(None, None, "earliest", committed_only, bool) for committed_only in (True, False)]

    resume = stall_syncs(world, 3)
    batch = batch_of(b"a", transactional=True, producer_id=7, producer_epoch=0, base_sequence=0)
    wait = RequestWait(1)
    handle.append([(0, (copy, batch, parse_header(batch), None))], wait, acks=1, now_ms=world.now_ms())
    await asyncio.sleep(0.3)
    assert wait.outstanding == 1
    resume()
    await world.whole()
    assert wait.outcomes == [1]

    resume = stall_syncs(world, 3)
    marker = write_marker(world)
    await asyncio.sleep(0.3)
    assert not marker.done()
    assert (copy.last_stable_offset, copy.high_watermark, copy.log.durable_end) == (1, 2, 3)
    assert [each.bound(copy) for each in share_groups] == [1, 2]
    for committed_only, expected in ((False, bytes(batch)), (True, None)):
        assert handle.read_tail_from_page_cache(copy, 1, committed_only) == expected
        assert handle.read_to_high_watermark(copy, 1, 1 << 20, committed_only) == expected
        tail = handle.read_tail(copy, 1, 1 << 20, committed_only, True)
        assert (tail and b"".join(tail[0])) == expected
    resume()
    assert await marker == 0
    assert copy.last_stable_offset == 3


@simulated
async def test_coordinator_loads_and_acknowledges_only_what_the_followers_have(world):
    await world.topic()
    term = Term(world.copy(1), pytest.fail)
    heard = []
    resume = stall_syncs(world, 3)
    term.when_committed(world.append(world.copy(1), A), heard.append)
    term.when_committed(term.append_internal(bytearray(batch_of(b"a")), world.now_ms()), heard.append)
    await asyncio.sleep(0.3)
    assert heard == []
    resume()
    await world.until(lambda: heard == [None, None])


@simulated
async def test_coordinators_write_nothing_below_min_insync_replicas(world):
    await world.topic((1, 2))
    await world.stop(2)
    await asyncio.sleep(0.1)
    assert write_marker(world).result() == ErrorCode.NOT_ENOUGH_REPLICAS
    with pytest.raises(RivvenError) as refused:
        Term(world.copy(1), pytest.fail).append_internal(bytearray(batch_of(b"a")), world.now_ms())
    assert refused.value.code == ErrorCode.NOT_ENOUGH_REPLICAS


def test_isr_is_counted_anew_when_a_node_dies():
    leadership = leading((1, 2))
    assert [leadership.count_in_sync(frozenset(alive)) for alive in ((1, 2), (1,))] == [2, 1]


def test_unclean_election_excuses_only_the_loss_of_records_from_before_it():
    rows = [SimpleNamespace(unclean_epoch=epoch) for epoch in (2, 3)]
    assert [follower_state.may_lose_committed(log_of(), 9, row) for row in rows] == [False, True]


@simulated
async def test_new_leader_refuses_acks_all_below_min_insync_replicas(world):
    await world.topic((2, 1))
    await world.stop(2)
    await world.until(lambda: world.copy(1).leads)
    assert send(world, -1) == [ErrorCode.NOT_ENOUGH_REPLICAS]


@simulated
async def test_batch_whose_write_fails_is_not_acknowledged_when_its_offset_is_used_again(world):
    await world.topic()
    await world.produce(A)
    copy = world.copy(1)
    heard = []
    with world.monkeypatch.context() as patch:
        full = WriteFailed(OSError(errno.ENOSPC, "full"), 0, False)
        patch.setattr("rivven.log.write_queue.write_all", lambda *_: full)
        offset = world.append(copy, (b"queued", bytes(30_000)))
        copy.when_stored(offset, heard.append)
        copy.when_committed(offset, heard.append)
        await world.until(lambda: copy.log_end_offset == 1)
    await world.produce(A)
    assert [isinstance(each, RivvenError) for each in heard] == [True, True]


@simulated
async def test_leader_counts_no_position_that_its_rules_refuse(world):
    world.monkeypatch.setattr(Leadership, "accepts", lambda *_: False)
    await world.topic()
    world.append(world.copy(1), A)
    await asyncio.sleep(0.7)
    assert world.copy(1).high_watermark == 0


@simulated
async def test_latest_offset_leaves_out_a_record_that_only_the_leader_has_synced(world):
    await world.topic()
    stall_syncs(world, 3)
    world.append(world.copy(1), A)
    await asyncio.sleep(0.3)
    kind = m.ListOffsetsRequest
    topic = kind.ListOffsetsTopic(name="t", partitions=[kind.ListOffsetsPartition(timestamp=LATEST)])
    handlers = OffsetHandlers(handles_of(world.up[1].replicas, clustered=True))
    answer = await handlers.list_offsets(context(5), kind(topics=[topic]))
    assert answer.topics[0].partitions[0].offset == 0


@simulated
async def test_former_leader_reports_no_record_that_it_has_not_synced(world):
    await world.topic()
    await world.produce(A)
    stall_syncs(world, 1)
    world.append(world.copy(1), A)
    await asyncio.sleep(0.1)
    world.fence(1)
    await asyncio.sleep(1.5)
    assert world.copy(2).high_watermark == 2
    assert world.copy(2).follower_end(1) < 2


@simulated
async def test_follower_without_new_batches_is_told_only_the_committed_offset(world):
    await world.topic()
    for _ in range(3):
        await world.produce(A)
    resume = stall_syncs(world, 3)
    for _ in range(2):
        world.append(world.copy(1), A)
        await asyncio.sleep(0.1)
    resume()
    stall_syncs(world, 3)
    await asyncio.sleep(1)
    assert (world.copy(2).log.durable_end, world.copy(2).high_watermark) == (5, 4)
