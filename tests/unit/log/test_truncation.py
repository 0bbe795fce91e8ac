"""What a follower's log refuses, and what a truncation leaves. Crashes are the simulation's."""

from __future__ import annotations

import asyncio

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.errors import OffsetOutOfRange, StorageFailed
from rivven.log.partition_notes import PartitionNotes
from rivven.log.retention import delete_expired, delete_records_before
from rivven.records.batch import CorruptBatch, patch_offset_and_epoch
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import NOW, Broker, batch_of, broker


def replicated(offset: int, epoch: int) -> memoryview:
    batch = batch_of(b"value")
    patch_offset_and_epoch(batch, offset, epoch)
    return batch


def fill(b: Broker, high_watermark: int) -> None:
    b.commit(*(batch_of(b"a", b"b") for _ in range(4)))
    b.log.high_watermark = lambda: high_watermark


def test_follower_refuses_batches_that_do_not_continue_its_log() -> None:
    damaged = replicated(1, 5)
    damaged[-1] ^= 1
    with broker() as b:
        b.run(b.log.replica_writer.append_replica(replicated(0, 5), 0, NOW))
        for batch, fetch_offset, error in (
            (replicated(0, 5), 1, OffsetOutOfRange),
            (replicated(2, 5), 2, OffsetOutOfRange),
            (replicated(2**32, 5), 1, OffsetOutOfRange),
            (replicated(1, 4), 1, CorruptBatch),
            (damaged, 1, CorruptBatch),
        ):
            with pytest.raises(error):
                b.run(b.log.replica_writer.append_replica(batch, fetch_offset, NOW))
            assert (b.log.log_end_offset, b.log.leader_epoch) == (1, 5)


def test_truncation_below_the_high_watermark_takes_the_log_offline_and_removes_nothing() -> None:
    with broker() as b:
        fill(b, 4)
        with pytest.raises(StorageFailed):
            b.run(b.log.replica_writer.truncate_to(3))
        assert "below the high watermark 4" in str(b.log.offline_reason)
    with broker(b.files) as b:
        assert len(b.read_all()) == 4


def test_truncation_keeps_the_removed_bytes_and_blocks_appends_while_it_runs() -> None:
    with broker(config=TopicConfig(segment_bytes=200)) as b:
        fill(b, 0)
        size, told = b.log.size_bytes, []
        b.log.failure_listener = lambda log, offset, error: told.append(offset)
        cutting = b.loop.create_task(b.log.replica_writer.truncate_to(3))
        b.run(asyncio.sleep(0))
        with pytest.raises(StorageFailed, match="being truncated"):
            b.append(batch_of(b"c"))
        assert b.run(asyncio.wait_for(cutting, None)) == 2
        assert (b.log.size_bytes, b.log.disk_bytes, told) == (size // 4, size, [2])
        assert b.append(batch_of(b"c")).base_offset == 2


def test_truncated_encrypted_log_continues_under_a_new_data_key_even_after_a_restart() -> None:
    config, keys = TopicConfig(encryption_enabled=True), StaticSegmentKeys(1)
    with broker(config=config, keys=keys) as b:
        fill(b, 0)
        before = b.log.usable().active.sealed
        b.run(b.log.replica_writer.truncate_to(4))
        assert b.log.context.hot_memory.used_bytes == 0
    with broker(b.files, config, keys=keys) as b:
        b.commit(batch_of(b"c"))
        assert b.log.usable().active.sealed.wrapped_key != before.wrapped_key
        assert len(b.read_all()) == 3


def test_log_truncation_discards_recorded_offset_gaps_beyond_the_truncation_point() -> None:
    notes = PartitionNotes(reaches={0: 10, 10: 30}).ending_at(10, 15)
    assert notes.allows_gap_between(0, 5, 10) and notes.allows_gap(10, 11, 13)
    assert not notes.allows_gap_between(10, 15, 20)


def test_recorded_offset_gaps_of_a_follower_are_kept_while_their_segment_exists() -> None:
    notes = PartitionNotes(reaches={0: 0, 4: 4, 8: 8})
    assert notes.with_log_start(9, first_segment=4).reaches == {4: 4, 8: 8}


def test_nothing_at_or_above_the_high_watermark_is_deleted_or_rewritten() -> None:
    with broker(config=TopicConfig(segment_bytes=100, retention_ms=1)) as b:
        fill(b, 4)
        b.run(b.log.context.checkpoints.save(b.log))
        assert [segment.end_offset for segment in b.log.closed_segments()] == [2, 4]
        with pytest.raises(OffsetOutOfRange):
            b.run(delete_records_before(b.log, 5))
        b.run(delete_expired(b.log, NOW + 1000))
        assert b.log.log_start_offset == 4
        with pytest.raises(OffsetOutOfRange):
            b.run(b.log.replica_writer.truncate_to(2))


def test_log_with_relaxed_flushing_is_synced_up_to_its_new_log_start() -> None:
    """Recovery takes everything below the start for synced, and a torn page there for damage."""
    with broker(config=TopicConfig(flush_messages=1000)) as b:
        for _ in range(3):
            b.append(batch_of(b"a"))
        b.run(delete_records_before(b.log, 2))
        assert b.log.durable_end >= 2
