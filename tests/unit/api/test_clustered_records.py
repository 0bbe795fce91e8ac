"""Produce, Fetch and offsets at the moments of a fail-over that real processes pass too quickly."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from rivven.api import offsets
from rivven.api.fetch import FetchHandler
from rivven.api.fetch_sessions import FetchSessions
from rivven.api.memory_budget import MemoryBudget
from rivven.api.produce import ProduceHandler
from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.telemetry import Metrics
from tests.unit.api.requests import context, fetch, handles_of, produce
from tests.unit.cluster.data_plane import DataPlane, append, batch_of
from tests.unit.cluster.held_copy import HeldCopy


class Served:
    def __init__(self, node, plane, copy):
        self.plane, self.copy = plane, copy
        replicas = SimpleNamespace(
            leader=lambda *_: copy.leading(),
            readable=lambda *_: copy,
            wait_to_open=lambda *_: copy.log.wait_to_open(),
            is_internal=lambda _: False,
            is_mirror=lambda _: False,
            partitions_of=lambda _: [copy],
            by_index=lambda _: {0: copy},
            version=0,
        )
        handles = handles_of(replicas, clustered=True)
        self.offsets = offsets.OffsetHandlers(handles)
        self._produce = ProduceHandler(handles, None, topology=node.topology)
        self._fetch = FetchHandler(
            handles, FetchSessions(lambda: 7), MemoryBudget(1 << 20), 1 << 20, Metrics(), node.topology
        )

    async def produce(self, batch, acks=-1):
        answers = []
        self._produce.start(context(10), produce("t", batch, acks=acks), answers.append)
        await self.plane.settle()
        self.copy.commit()
        (self.answer,) = answers
        return self.answer.responses[0].partition_responses[0]

    async def fetch(self, offset, version=12, **fields):
        answer = await self._fetch.fetch(context(version), fetch("t", offset, **fields))
        return answer.responses[0].partitions[0]

    async def waiting(self, work):
        task = asyncio.ensure_future(work)
        await self.plane.settle()
        assert not task.done()
        return task

    async def offset(self, timestamp, version=5):
        asked = m.ListOffsetsRequest
        topic = asked.ListOffsetsTopic(name="t", partitions=[asked.ListOffsetsPartition(timestamp=timestamp)])
        answer = await self.offsets.list_offsets(context(version), asked(topics=[topic]))
        return answer.topics[0].partitions[0]


@pytest.fixture
async def served(node):
    """A new leader that has three records, and does not yet know that they are committed."""
    plane = DataPlane()
    copy = HeldCopy(await plane.partition(), (await node.placed((1, 2, 3))).rows[0])
    for value in (b"a", b"b", b"c"):
        copy.epoch_start = append(copy, value) + 1
    await plane.settle()
    return Served(node, plane, copy)


async def test_fetch_ahead_of_the_high_watermark_after_failover_is_not_out_of_range(served):
    asked = m.OffsetForLeaderEpochRequest
    topic = asked.OffsetForLeaderTopic(topic="t", partitions=[asked.OffsetForLeaderPartition(leader_epoch=0)])
    answer = await served.offsets.offset_for_leader_epoch(context(4), asked(topics=[topic]))
    assert answer.topics[0].partitions[0].end_offset == 3
    assert (await served.fetch(4)).error_code == E.OFFSET_OUT_OF_RANGE
    parked = await served.waiting(served.fetch(2, max_wait_ms=300_000))
    served.copy.commit()
    assert (await parked).records


async def test_fetch_with_a_replica_id_shows_no_uncommitted_records(served):
    for offset in (3, 0):
        entry = await served.fetch(offset, replica_id=2)
        assert (entry.error_code, entry.high_watermark, entry.records) == (0, 0, b"")


async def test_latest_offset_never_decreases_after_a_leader_change(served, monkeypatch):
    monkeypatch.setattr(offsets, "NEW_LEADER_SECONDS", 0)
    assert (await served.offset(offsets.LATEST)).error_code == E.OFFSET_NOT_AVAILABLE
    assert (await served.offset(offsets.LATEST, 4)).error_code == E.LEADER_NOT_AVAILABLE
    assert (await served.offset(offsets.EARLIEST)).offset == 0
    monkeypatch.setattr(offsets, "NEW_LEADER_SECONDS", 300)
    latest = await served.waiting(served.offset(offsets.LATEST))
    served.copy.commit()
    assert (await latest).offset == 3


async def test_former_leader_names_the_new_leader_in_its_error(served, node):
    parked = await served.waiting(served.fetch(3, max_wait_ms=300_000))
    await node.fence(1)
    served.copy.take(node.topology.rows("t")[0])
    for entry in (await parked, await served.produce(batch_of(b"x"))):
        assert entry.error_code == E.NOT_LEADER_OR_FOLLOWER
        assert (entry.current_leader.leader_id, entry.current_leader.leader_epoch) == (2, 1)
    assert [(named.host, named.rack) for named in served.answer.node_endpoints] == [("host2", "b")]


async def test_a_consumer_is_sent_to_a_follower_in_its_rack_that_has_its_offset(served, node):
    served.copy.commit()
    served.copy.ends = {2: 3, 3: 1}
    for rack, replica in (("a", -1), ("b", 2), ("c", -1), ("elsewhere", -1)):
        entry = await served.fetch(2, rack_id=rack)
        assert (entry.preferred_read_replica, bool(entry.records)) == (replica, replica < 0)
    for epoch in (0, 1):
        assert (
            await served.fetch(3, rack_id="b", session_id=7, session_epoch=epoch)
        ).preferred_read_replica == 2
    node.membership.leased = False
    assert (await served.fetch(2, rack_id="b")).records


async def test_only_the_leader_serves_offsets_that_a_follower_may_have_only_in_remote_storage(served):
    served.copy.commit()
    served.copy.ends = {2: 3}
    served.copy.remote = remote = SimpleNamespace(is_tiered=True, start=0, end=2, log=object())
    assert [(await served.fetch(at, rack_id="b")).preferred_read_replica for at in (1, 2)] == [-1, 2]
    remote.log = None
    assert (await served.fetch(2, rack_id="b")).records
    served.copy.log.advance_start(2)
    served.copy.take(replace(served.copy.row, leader=2))
    assert (await served.fetch(1)).error_code == E.NOT_LEADER_OR_FOLLOWER


async def test_follower_answers_not_leader_to_fetches_that_it_cannot_safely_serve(served, node):
    served.copy.commit()
    served.copy.take(replace(served.copy.row, leader=2))
    assert (await served.fetch(0, 11)).records
    assert served._fetch.handles.replicas.read_as_follower, "the leader must send high watermarks early"
    refused = [await served.fetch(0, 10), await served.fetch(4)]
    node.membership.leased = False
    assert {entry.error_code for entry in (*refused, await served.fetch(0))} == {E.NOT_LEADER_OR_FOLLOWER}


async def test_leader_without_a_lease_does_not_report_the_log_end_offset(served, node):
    served.copy.commit()
    node.membership.leased = False
    assert [(await served.fetch(offset)).error_code for offset in (3, 4)] == [0, E.NOT_LEADER_OR_FOLLOWER]


async def test_fetch_during_a_former_leaders_truncation_gets_not_leader_instead_of_a_storage_error(served):
    served.copy.commit()
    parked = await served.waiting(served.fetch(0, max_wait_ms=300_000, min_bytes=100_000))
    served.copy.take(replace(served.copy.row, leader=2))
    served.copy.log.truncating = True
    for entry in (await parked, await served.fetch(0, 10), await served.fetch(0)):
        assert entry.error_code == E.NOT_LEADER_OR_FOLLOWER


def numbered(sequence):
    return batch_of(b"x", producer_id=5_000, producer_epoch=0, base_sequence=sequence)


async def test_refused_first_batch_of_a_producer_is_not_overtaken_by_later_ones(served):
    served.copy.enough = False
    assert (await served.produce(numbered(0))).error_code == E.NOT_ENOUGH_REPLICAS
    served.copy.enough = True
    assert [(await served.produce(numbered(number))).base_offset for number in (1, 0, 1)] == [-1, 3, 4]


async def codes_of(served, *sequences):
    return [(await served.produce(numbered(number))).error_code for number in sequences]


async def test_skipped_producer_sequence_is_reported_at_once(served):
    served.copy.led_since, served.copy.leads = asyncio.get_running_loop().time(), False
    assert await codes_of(served, 0) == [E.NOT_LEADER_OR_FOLLOWER]
    served.copy.leads = True
    assert await codes_of(served, 0, 5, 1) == [0, E.OUT_OF_ORDER_SEQUENCE_NUMBER, 0]


@pytest.mark.parametrize("lacking", ["leads", "enough"])
async def test_sequence_gap_behind_a_refused_batch_is_reported_only_if_it_persists(
    served, monkeypatch, lacking
):
    assert await codes_of(served, 0) == [0]
    setattr(served.copy, lacking, False)
    assert all(await codes_of(served, 1))
    setattr(served.copy, lacking, True)
    again = E.NOT_LEADER_OR_FOLLOWER
    assert await codes_of(served, 2, 0, 1, 3) == [again, 0, 0, again]
    monkeypatch.setattr("rivven.api.sequence_gaps.PATIENCE_MS", 0)
    assert await codes_of(served, 3) == [E.OUT_OF_ORDER_SEQUENCE_NUMBER]


async def test_sequence_gap_gets_a_retriable_error_only_shortly_after_a_leader_change(served):
    assert await codes_of(served, 0) == [0]
    served.copy.epoch_start, served.copy.led_since = 4, asyncio.get_running_loop().time()
    assert await codes_of(served, 2) == [E.NOT_LEADER_OR_FOLLOWER]
    served.copy.led_since -= 60
    assert await codes_of(served, 2) == [E.OUT_OF_ORDER_SEQUENCE_NUMBER]


async def test_producer_continues_although_its_refused_first_batch_is_never_resent(served):
    served.copy.leads = False
    for batch in (numbered(0), None, memoryview(bytes(100))):
        assert (await served.produce(batch)).error_code == E.NOT_LEADER_OR_FOLLOWER
    served.copy.leads = True
    codes = [(await served.produce(numbered(9))).error_code for _ in range(2)]
    assert codes == [E.NOT_LEADER_OR_FOLLOWER, 0]


async def test_producers_later_batches_do_not_overtake_a_first_batch_stuck_at_the_former_leader(served):
    found = [(await served.produce(numbered(number))).base_offset for number in (2, 3, 1, 2, 0, 1, 2)]
    assert found == [-1, -1, -1, -1, 3, 4, 5]


async def test_producer_with_expired_state_is_accepted_on_its_first_retry(served):
    assert [(await served.produce(numbered(number))).base_offset for number in (7, 8, 7, 8)] == [-1, -1, 3, 4]


async def test_unknown_producer_with_a_nonzero_sequence_is_refused_only_for_a_limited_time(
    served, monkeypatch
):
    monkeypatch.setattr("rivven.api.sequence_gaps.PATIENCE_MS", 0)
    assert [(await served.produce(numbered(number))).base_offset for number in (7, 8)] == [-1, 3]


async def test_unknown_producers_are_accepted_once_the_table_of_refused_producers_is_full(
    served, monkeypatch
):
    monkeypatch.setattr("rivven.api.sequence_gaps.REMEMBERED", 1)
    batches = numbered(7), batch_of(b"x", producer_id=1, producer_epoch=0, base_sequence=7), numbered(7)
    assert [(await served.produce(batch)).base_offset for batch in batches] == [-1, 3, 4]


@pytest.mark.parametrize("timeout_ms", [0, -1])
async def test_produce_without_a_timeout_waits_for_followers_only_for_a_default_time(
    served, monkeypatch, timeout_ms
):
    monkeypatch.setattr("rivven.api.produce.DEFAULT_TIMEOUT_MS", 1)
    answer = asyncio.Future()
    served._produce.start(context(10), produce("t", batch_of(b"x"), timeout_ms=timeout_ms), answer.set_result)
    assert (await answer).responses[0].partition_responses[0].error_code == E.REQUEST_TIMED_OUT
