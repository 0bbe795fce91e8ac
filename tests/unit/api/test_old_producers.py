"""Partitions that remember many producers are opened, searched and saved without holding the event loop."""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from rivven.api.fetch import FetchHandler
from rivven.api.fetch_sessions import FetchSessions
from rivven.api.memory_budget import MemoryBudget
from rivven.api.offsets import LATEST, OffsetHandlers
from rivven.api.producer_fair_shares import IDLE_MS, ProducerFairShares
from rivven.api.share.coordinator_relay import Relay
from rivven.cluster.metadata.erasure_orders import ErasedRange, ErasedTopic, ErasureStatus
from rivven.cluster.replicas import Replicas
from rivven.cluster.retention import run_retention
from rivven.config.broker_settings import topic_defaults
from rivven.features.bridges.partition_mirror import CopyPosition, PartitionCopy
from rivven.features.erasure.replica import OrderedRange, ReplicaErasure
from rivven.features.tiered_storage.service import LedPart, Tiering
from rivven.keys.shredding.topic_files import TopicErasure
from rivven.log.compaction.compactor import Compactor
from rivven.log.directory import LogDirectory
from rivven.log.erasure import record_list
from rivven.log.producers import Producers
from rivven.log.retention import delete_records_before
from rivven.protocol import messages as m
from rivven.records.batch import Record, build_batch, parse_header
from rivven.telemetry import Metrics
from rivven.testing.threads import StepThreads
from rivven.workers.pool import WorkerPool
from tests.unit.api.producing import Produced
from tests.unit.api.requests import context, fetch, handles_of, produce
from tests.unit.cluster.data_plane import NOW_MS, DataPlane, append, batch_of
from tests.unit.turns import counting, most_in_one_turn
from tests.unit.waiting import until

PARTITIONS, PRODUCERS = 4, 5_000
DAY_MS = 86_400_000


def remember(producers: Producers, count: int) -> None:
    header = parse_header(batch_of(b"v", producer_id=0, producer_epoch=0, base_sequence=0))
    for producer_id in range(count):
        producers.record(header._replace(producer_id=producer_id), 0, -1, NOW_MS)


def remembered(plane: DataPlane) -> int:
    """The producer entries of all open logs."""
    return sum(len(each.log.loaded.producers) for each in plane.replicas if each.log.loaded)


async def aged(**configs: str) -> DataPlane:
    plane = DataPlane()
    await plane.topic("t", PARTITIONS, **configs)
    for partition in plane.replicas:
        append(partition, b"old")
        remember(partition.log.usable().producers, PRODUCERS)
    await plane.settle()
    return plane


async def restarted(plane: DataPlane) -> DataPlane:
    await plane.run(plane.directory.close())
    plane.threads = StepThreads()
    plane.directory = LogDirectory.open("/data", plane.files, plane.threads, plane.clock, node_id=1)
    plane.replicas = Replicas(plane.directory, topic_defaults({}), None)
    await plane.run(plane.replicas.ensure(plane.image.topics["t"]))
    assert remembered(plane) == 0
    return plane


async def produce_to_all(plane: DataPlane) -> None:
    """The second request is sent before the first is answered, and must stay behind it."""
    made = Produced(plane)
    for sequence in (1, 2):
        batches = [
            batch_of(b"v", producer_id=7, producer_epoch=0, base_sequence=sequence) for _ in plane.replicas
        ]
        made.start(produce("t", *batches))
    await made.wait(2)
    entries = [entry for answer in made.answers for entry in answer.responses[0].partition_responses]
    assert [(each.error_code, each.base_offset) for each in entries] == [(0, 1)] * PARTITIONS + [
        (0, 2)
    ] * PARTITIONS


async def fetch_by_separate_clients(plane: DataPlane) -> None:
    handler = FetchHandler(
        handles_of(plane.replicas), FetchSessions(lambda: 1), MemoryBudget(1 << 26), 1 << 20, Metrics()
    )
    requests = [fetch("t", 1) for _ in plane.replicas]
    for index, request in enumerate(requests):
        request.topics[0].partitions[0].partition = index
    for answer in await asyncio.gather(*(handler.fetch(context(12), each) for each in requests)):
        assert answer.responses[0].partitions[0].high_watermark == 1


async def list_offsets_by_separate_clients(plane: DataPlane) -> None:
    async def latest(index: int) -> int:
        kind = m.ListOffsetsRequest
        part = kind.ListOffsetsPartition(partition_index=index, timestamp=LATEST)
        request = kind(topics=[kind.ListOffsetsTopic(name="t", partitions=[part])])
        answer = await OffsetHandlers(handles_of(plane.replicas)).list_offsets(context(9), request)
        return answer.topics[0].partitions[0].offset

    assert await asyncio.gather(*map(latest, range(PARTITIONS))) == [1] * PARTITIONS


async def copy_as_a_follower(plane: DataPlane) -> None:
    for partition in plane.replicas:
        batch = memoryview(build_batch([Record(1, NOW_MS, None, b"v", [])], leader_epoch=0))
        assert await partition.log.replica_writer.append_replica(batch, 1, NOW_MS) == 2


async def retain_until(plane: DataPlane, condition: Callable[[], bool]) -> None:
    clock = SimpleNamespace(monotonic=time.monotonic, expiry_ms=plane.clock.expiry_ms)
    running = asyncio.ensure_future(run_retention(plane.replicas, plane.directory, clock, 0.001))
    try:
        await until(condition)
    finally:
        running.cancel()


async def serve_share_groups(plane: DataPlane) -> None:
    groups: Any = SimpleNamespace(image=lambda: plane.image, steady_ms=None)
    relay = Relay(1, groups, plane.replicas, None)
    for partition in plane.replicas:
        assert await relay.leader_partition((partition.topic_id, partition.index)) is partition


async def take_answers_of_a_bridge(plane: DataPlane) -> None:
    """The topic is no mirror, so each answer is dropped once its log is open."""
    copying: Any = SimpleNamespace(metadata=plane)
    for partition in plane.replicas:
        copy = PartitionCopy(copying, partition)
        assert not await copy.handle_response(CopyPosition(1, -1, False, 0), m.FetchResponse.PartitionData())


async def move_the_log_starts(plane: DataPlane) -> None:
    """A follower and a mirror do this in one task for each partition."""
    moving = asyncio.gather(*(delete_records_before(each.log, 1) for each in plane.replicas))
    while not moving.done():
        plane.threads.run_until_idle()
        await asyncio.sleep(0)
    assert moving.result() == [1] * PARTITIONS


async def list_segments_for_a_certificate(plane: DataPlane) -> None:
    topic: Any = plane.image.topics["t"]
    erasure = TopicErasure(None, plane.replicas, "/data")
    assert [len(each.segments) for each in await erasure.partitions(topic)] == [1] * PARTITIONS


async def begin_an_erasure(plane: DataPlane) -> None:
    for partition in plane.replicas:
        topic = ErasedTopic("t", partition.topic_id, ())
        records = ErasedRange(partition.index, 0, 1, record_list.encode_pairs([(0, NOW_MS)]))
        part = OrderedRange("order", topic, records, ErasureStatus("order"))
        erasure = ReplicaErasure(partition, [part], SimpleNamespace(claims=set()))
        assert not await erasure.erase(has_time=lambda: False)


async def flush_to_the_bucket(plane: DataPlane) -> None:
    flushes = []

    async def upload(flush: bool) -> bool:
        flushes.append(flush)
        return False

    tiering = Tiering(plane.replicas, SimpleNamespace(clock=plane.clock), 1, None, None)
    tiering.flush_ms = 1
    for partition in plane.replicas:
        partition.remote = part = SimpleNamespace(retention_due=False, saved_start=0)
        remote = SimpleNamespace(log=partition.log, epoch=partition.leader_epoch, closed=False, upload=upload)
        remote.start = remote.end = remote.size_bytes = 0
        await tiering._expire_and_upload(LedPart(partition, part, remote))
    assert flushes == [True] * PARTITIONS


async def look_for_lost_keys(plane: DataPlane) -> None:
    topic: Any = plane.image.topics["t"]
    assert not await TopicErasure(None, plane.replicas, "/data").has_lost_key(topic, (), anywhere=True)


@pytest.mark.medium
@pytest.mark.parametrize(
    "first_use",
    [
        produce_to_all,
        fetch_by_separate_clients,
        list_offsets_by_separate_clients,
        copy_as_a_follower,
        serve_share_groups,
        take_answers_of_a_bridge,
        move_the_log_starts,
        list_segments_for_a_certificate,
        look_for_lost_keys,
        begin_an_erasure,
        flush_to_the_bucket,
    ],
)
async def test_first_use_after_a_restart_opens_one_large_log_per_event_loop_turn(
    first_use: Callable[[DataPlane], Awaitable[None]],
) -> None:
    plane = await restarted(await aged())
    assert await most_in_one_turn(lambda: remembered(plane), first_use(plane)) == PRODUCERS
    assert remembered(plane) == PARTITIONS * PRODUCERS


async def test_search_for_logs_to_compact_opens_one_large_log_per_event_loop_turn() -> None:
    plane = await restarted(await aged(cleanup_policy="compact"))
    logs = [partition.log for partition in plane.replicas]
    compactor = Compactor(
        logs=lambda: logs,
        workers=WorkerPool(),
        files=plane.files,
        keys=None,
        claims=set(),
        clock=plane.clock,
        dedupe_buffer_bytes=1 << 20,
        backoff_ms=60_000,
    )
    running = asyncio.ensure_future(compactor.run())
    all_open = until(lambda: remembered(plane) == PARTITIONS * PRODUCERS)
    assert await most_in_one_turn(lambda: remembered(plane), all_open) == PRODUCERS
    running.cancel()


async def test_retention_expires_the_producers_of_one_large_log_per_event_loop_turn() -> None:
    plane = await aged()
    plane.clock.ms += DAY_MS + 1
    expiring = retain_until(plane, lambda: not remembered(plane))
    assert await most_in_one_turn(lambda: -remembered(plane), expiring) == PRODUCERS


async def test_idle_producers_are_evicted_one_partition_at_a_time_when_a_user_is_at_the_limit(
    monkeypatch: Any,
) -> None:
    monkeypatch.setattr("rivven.api.producer_fair_shares.ENTRIES_MAX", PARTITIONS * PRODUCERS * 10 // 9 + 1)
    plane = await aged()
    shares, partitions = ProducerFairShares(plane.replicas), list(plane.replicas)
    for partition in partitions * PRODUCERS:
        shares.admit("ann", partition)
    plane.clock.ms += IDLE_MS + 1
    for _ in range(10):
        shares.admit("ann", partitions[0])
    assert remembered(plane) == (PARTITIONS - 1) * PRODUCERS
    # Once that room is used up, the next log follows at once.
    for _ in range(PRODUCERS):
        shares.admit("ann", partitions[0])
    assert remembered(plane) == (PARTITIONS - 2) * PRODUCERS


async def test_segment_roll_writes_the_producer_snapshot_in_a_thread_without_later_batches(
    monkeypatch: Any,
) -> None:
    plane = DataPlane()
    partition = await plane.partition()
    append(partition, b"old")
    producers = partition.log.usable().producers
    remember(producers, 3)
    expected, encoded = producers.encode(), counting(monkeypatch, Producers, "encode")
    partition.log.writer.roll(NOW_MS)
    assert encoded() == 0
    remember(producers, 5)
    await plane.settle()
    assert plane.files.content(f"{partition.log.path}/{1:020d}.snapshot")[12:-4] == expected


def test_producer_entries_are_hidden_from_the_garbage_collector() -> None:
    recorded, restored = Producers(10), Producers(10)
    remember(recorded, 3)
    restored.restore(recorded.encode())
    gc.collect(0)  # A plain tuple is untracked when a collection first meets it.
    for _, entry in (*recorded, *restored):
        assert not any(map(gc.is_tracked, (entry, entry.batches, *entry.batches)))
