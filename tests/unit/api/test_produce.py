"""Produce answers once, when the last of its batches is committed or refused."""

import asyncio
import random
from collections.abc import AsyncIterator

import pytest

from rivven.errors import ErrorCode as E
from rivven.records.batch import (
    Record,
    assemble_batch,
    build_batch,
    crc_matches,
    iterate_batches,
    parse_header,
    patch_max_timestamp,
)
from rivven.records.compression import CODECS
from rivven.testing.files import Fault
from tests.unit.api.producing import Produced
from tests.unit.api.requests import context, produce
from tests.unit.cluster.data_plane import NOW_MS, DataPlane, batch_of
from tests.unit.waiting import until


@pytest.fixture
async def produced() -> AsyncIterator[Produced]:
    made = Produced(DataPlane())
    yield made
    await made.tasks.cancel_all()
    await made.workers.close()


@pytest.mark.parametrize("acks", [-1, 1])
async def test_produce_response_waits_for_every_partition(produced: Produced, acks: int) -> None:
    await produced.plane.topic("t", 2)
    produced.start(produce("t", batch_of(b"a", b"b"), batch_of(b"c"), acks=acks))
    assert produced.answers == []
    await produced.plane.settle()
    assert produced.codes() == [0, 0]
    first, second = produced.answers[0].responses[0].partition_responses
    assert (first.base_offset, second.base_offset, first.log_start_offset) == (0, 0, 0)
    assert [records for records, _ in produced.counted] == [3]


async def test_produce_without_batches_is_answered_at_once(produced: Produced) -> None:
    produced.start(produce("t"))
    assert [answer.responses[0].partition_responses for answer in produced.answers] == [[]]


async def test_produce_with_acks_0_finishes_without_response_or_waiting(produced: Produced) -> None:
    await produced.plane.topic("t")
    asked = produced.start(produce("t", batch_of(b"a"), acks=0))
    assert produced.answers == [None]
    assert asked.session.closing == ""
    asked = produced.start(produce("unknown", batch_of(b"a"), acks=0))
    assert produced.answers == [None, None]
    assert "UNKNOWN_TOPIC_OR_PARTITION" in asked.session.closing


async def test_acks_0_batch_refused_in_a_worker_closes_the_connection_before_the_request_ends(
    produced: Produced,
) -> None:
    await produced.plane.topic("t", cleanup_policy="compact")
    unkeyed = build_batch([Record(index, NOW_MS, None, b"v") for index in range(100)])
    asked = context()
    ended: list[str] = []
    produced.handler.start(
        asked,
        produce("t", memoryview(unkeyed), acks=0),
        lambda answer: ended.append(asked.session.closing),
    )
    assert ended == [], "it holds its place until the batch was looked at"
    await until(lambda: ended, 10)
    assert "INVALID_RECORD" in ended[0]


async def test_acknowledged_batches_have_their_true_timestamps_and_order(produced: Produced) -> None:
    """Old sarama says -1, and large compressed batches are opened on a thread."""
    await produced.plane.topic("t")
    large = [random.Random(i).randbytes(50_000) for i in range(3)]
    for batch in (batch_of(b"a"), batch_of(*large, codec=CODECS["gzip"]), batch_of(b"b", b"c")):
        patch_max_timestamp(batch, -1)
        produced.start(produce("t", batch))
    await produced.wait(3)
    partition = produced.plane.replicas.partitions_of("t")[0]
    found = partition.log.reader.read(0, 1 << 20, partition.high_watermark, at_least_one=True)
    assert found is not None
    stored = b"".join(found.buffers)
    headers = [header for _, header in iterate_batches(stored)]
    assert [(header.base_offset, header.max_timestamp) for header in headers] == [
        (0, NOW_MS),
        (1, NOW_MS),
        (4, NOW_MS),
    ]
    assert all(crc_matches(stored, position, header) for position, header in iterate_batches(stored))


async def test_produce_succeeds_when_min_insync_replicas_exceeds_the_replica_count(
    produced: Produced,
) -> None:
    """min.insync.replicas means at most the replicas that are assigned, here one."""
    await produced.plane.topic("t", min_insync_replicas="3")
    produced.start(produce("t", batch_of(b"a"), acks=-1))
    await produced.plane.settle()
    assert produced.codes() == [0]


def _unreadable(batch: memoryview) -> memoryview:
    """The same header over bytes that are not the codec it names, under a right CRC."""
    return memoryview(assemble_batch(parse_header(batch), b"not gzip"))


async def test_produce_times_out_as_requested_and_a_late_commit_is_harmless(produced: Produced) -> None:
    await produced.plane.topic("t", 2)
    produced.start(produce("t", batch_of(b"a"), None, timeout_ms=1))
    await asyncio.sleep(0.02)
    assert produced.codes() == [E.REQUEST_TIMED_OUT, E.INVALID_RECORD]
    await produced.plane.settle()
    assert len(produced.answers) == 1
    assert produced.plane.replicas.partitions_of("t")[0].high_watermark == 1


async def test_produce_reports_a_failing_disk_and_refuses_later_batches(produced: Produced) -> None:
    await produced.plane.topic("t")
    produced.plane.files.faults.append(Fault("sync", path=".log"))
    produced.start(produce("t", batch_of(b"a")))
    await produced.plane.settle()
    assert produced.codes() == [E.KAFKA_STORAGE_ERROR]
    produced.answers.clear()
    produced.start(produce("t", batch_of(b"b")))
    assert produced.codes() == [E.KAFKA_STORAGE_ERROR]


async def test_batch_refused_after_decompression_does_not_block_the_next_batch(produced: Produced) -> None:
    await produced.plane.topic("t", compression_type="zstd")
    produced.start(produce("t", _unreadable(batch_of(b"a", codec=CODECS["gzip"]))))
    produced.start(produce("t", batch_of(b"b", codec=CODECS["zstd"])))
    assert produced.answers == []
    await produced.wait(2)
    entries = [answer.responses[0].partition_responses[0] for answer in produced.answers]
    assert [(entry.error_code, entry.base_offset) for entry in entries] == [(E.INVALID_RECORD, -1), (0, 0)]


async def test_topic_deletion_answers_produce_requests_in_flight(produced: Produced) -> None:
    await produced.plane.topic("t")
    produced.start(produce("t", batch_of(b"a")))
    partition = produced.plane.replicas.partition("t", 0)
    assert partition is not None
    partition.retire()
    assert produced.codes() == [E.UNKNOWN_TOPIC_OR_PARTITION]


async def test_each_batch_of_a_produce_request_has_its_own_outcome(produced: Produced) -> None:
    """Over two topics, with a partition named twice, a duplicate, and a partition that goes away."""
    plane, first = produced.plane, {"producer_id": 5, "producer_epoch": 0, "base_sequence": 0}
    await plane.topic("t", 3)
    await plane.topic("u", 2)
    produced.start(produce("t", batch_of(b"a", **first), batch_of(b"a"), batch_of(b"a")))
    await produced.wait()
    request = produce("t", batch_of(b"a", **first), batch_of(b"b"), batch_of(b"b"), batch_of(b"c", b"d"))
    request.topic_data[0].partition_data[3].index = 1
    request.topic_data += produce("u", None, batch_of(b"a"), batch_of(b"a")).topic_data
    produced.start(request)
    retired = plane.replicas.leader("t", 2)
    retired.retire()
    assert len(produced.answers) == 1
    await produced.wait(2)
    t, u = (
        [(entry.index, entry.error_code, entry.base_offset) for entry in topic.partition_responses]
        for topic in produced.answers[1].responses
    )
    assert t == [(0, 0, 0), (1, 0, 1), (2, E.UNKNOWN_TOPIC_OR_PARTITION, -1), (1, 0, 2)]
    assert u == [(0, E.INVALID_RECORD, -1), (1, 0, 0), (2, E.UNKNOWN_TOPIC_OR_PARTITION, -1)]


async def test_small_batch_does_not_overtake_an_earlier_batch_of_its_request_that_is_being_validated(
    produced: Produced,
) -> None:
    await produced.plane.topic("t", compression_type="uncompressed")
    request = produce("t", batch_of(b"a", b"b", codec=CODECS["gzip"]), batch_of(b"c"))
    request.topic_data[0].partition_data[1].index = 0
    produced.start(request)
    await produced.wait()
    assert [entry.base_offset for entry in produced.answers[0].responses[0].partition_responses] == [0, 2]
