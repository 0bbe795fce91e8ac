from __future__ import annotations

import asyncio
import sys
import time

import pytest
from crc32c import crc32c

from rivven.config.topic_settings import TopicConfig
from rivven.errors import ErrorCode, OffsetOutOfRange, RivvenError, StorageFailed
from rivven.log.committer import SyncPlan
from rivven.log.reader import SKIPPED_BATCHES_MAX
from rivven.log.retention import delete_expired, delete_records_before
from rivven.records.batch import assemble_batch, crc_matches, parse_header, patch_offset_and_epoch
from rivven.testing.segment_keys import StaticSegmentKeys
from rivven.workers.threads import times_blocked
from tests.unit.log.harness import DIRECTORY, NOW, batch_of, broker


def test_append_stamps_offsets_and_leader_epoch_and_the_crc_still_matches() -> None:
    with broker() as b:
        first, second = b.commit(batch_of(b"a", b"b"), batch_of(b"c"))
        assert (first.base_offset, first.last_offset, second.base_offset) == (0, 1, 2)
        assert first.log_append_time_ms == -1
        for data, base in zip(b.read_all(), (0, 2), strict=True):
            header = parse_header(data)
            assert (header.base_offset, header.leader_epoch) == (base, 0)
            assert crc_matches(data, 0, header)


def test_append_is_not_acknowledgeable_before_its_group_commit_ends() -> None:
    with broker() as b:
        moved: list[int] = []
        b.log.progress_listener = lambda log: moved.append(log.acknowledgeable_end)
        b.append(batch_of(b"a"))
        assert (b.log.log_end_offset, b.log.written_end, b.log.durable_end) == (1, 1, 0)
        assert b.log.acknowledgeable_end == 0 and moved == []
        b.settle()
        assert b.log.durable_end == 1 and moved == [1]


def test_appends_of_one_event_loop_turn_share_a_group_commit() -> None:
    with broker() as b:
        moved: list[int] = []
        b.log.progress_listener = lambda log: moved.append(log.acknowledgeable_end)
        for _ in range(10):
            b.append(batch_of(b"a"))
        b.settle()
        assert moved == [10]


def test_small_appends_during_a_group_commit_wait_for_its_end_and_share_the_next() -> None:
    with broker() as b:
        b.append(batch_of(b"a"))
        b.threads.step()  # the round begins: the sync is now running on its thread
        assert b.log.writer.syncing
        b.append(batch_of(b"b"))
        b.append(batch_of(b"c"))
        assert (b.log.log_end_offset, b.log.written_end) == (3, 1)
        b.threads.step()  # the sync ends
        b.threads.step()  # its result reaches the loop, which writes what waited
        assert (b.log.written_end, b.log.durable_end) == (3, 1)
        b.settle()
        assert b.log.durable_end == 3
        assert len(b.read_all()) == 3


def test_large_appends_are_written_by_the_writer_thread_in_order() -> None:
    with broker() as b:
        large = b.config.max_message_bytes - 1000
        b.append(batch_of(b"x" * large))
        b.append(batch_of(b"small"))
        assert (b.log.log_end_offset, b.log.written_end) == (2, 0)
        b.settle()
        assert b.log.durable_end == 2
        assert [len(data) > large for data in b.read_all()] == [True, False]


def test_relaxed_flushing_acknowledges_written_records_and_syncs_after_n_messages() -> None:
    with broker(config=TopicConfig(flush_messages=3)) as b:
        moved: list[int] = []
        b.log.progress_listener = lambda log: moved.append(log.acknowledgeable_end)
        b.append(batch_of(b"a", b"b"))
        b.settle()
        assert moved == [2] and b.log.durable_end == 0
        b.append(batch_of(b"c"))
        b.settle()
        assert b.log.durable_end == 3


def test_flush_ms_syncs_the_log_after_the_configured_time() -> None:
    with broker(config=TopicConfig(flush_messages=100, flush_ms=2000)) as b:
        b.append(batch_of(b"a"))
        b.threads.advance(1.9)
        assert b.log.durable_end == 0
        b.threads.advance(0.2)
        assert b.log.durable_end == 1


def test_switching_to_strict_flushing_syncs_unsynced_records() -> None:
    with broker(config=TopicConfig(flush_messages=100)) as b:
        b.append(batch_of(b"a"))
        b.log.update_config(TopicConfig())
        assert b.log.acknowledgeable_end == 0
        b.settle()
        assert b.log.acknowledgeable_end == 1


def test_log_append_time_is_stamped_and_reported() -> None:
    with broker(config=TopicConfig(message_timestamp_type="LogAppendTime")) as b:
        b.clock.ms = NOW + 5
        (appended,) = b.commit(batch_of(b"a", timestamp=1))
        assert appended.log_append_time_ms == NOW + 5
        header = parse_header(b.read_all()[0])
        assert header.max_timestamp == NOW + 5 and header.log_append_time
        assert crc_matches(b.read_all()[0], 0, header)


def test_duplicate_batch_gets_the_offset_of_its_original() -> None:
    with broker() as b:
        original = b.append(batch_of(b"a", producer_id=9, sequence=0))
        b.append(batch_of(b"other"))
        repeated = b.append(batch_of(b"a", producer_id=9, sequence=0))
        assert repeated.duplicate
        assert (repeated.base_offset, repeated.last_offset) == (original.base_offset, original.last_offset)
        assert b.log.log_end_offset == 2
        assert b.log.acknowledgeable_end == 0, "its answer has to wait for the original"


@pytest.mark.parametrize(
    ("epoch", "sequence", "code"),
    [
        (0, 2, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (1, 1, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
    ],
)
def test_gap_in_producer_sequences_is_refused_and_nothing_is_appended(
    epoch: int, sequence: int, code: ErrorCode
) -> None:
    with broker() as b:
        b.commit(batch_of(b"a", producer_id=9))
        with pytest.raises(RivvenError) as refused:
            b.append(batch_of(b"b", producer_id=9, epoch=epoch, sequence=sequence))
        assert refused.value.code == code
        assert b.log.log_end_offset == 1


def test_append_with_a_fenced_producer_epoch_is_refused() -> None:
    with broker() as b:
        b.commit(batch_of(b"a", producer_id=9, epoch=3))
        with pytest.raises(RivvenError) as refused:
            b.append(batch_of(b"b", producer_id=9, epoch=2, sequence=1))
        assert refused.value.code == ErrorCode.INVALID_PRODUCER_EPOCH


def test_full_segment_rolls_and_all_records_stay_readable() -> None:
    with broker(config=TopicConfig(segment_bytes=300, index_interval_bytes=0)) as b:
        for number in range(20):
            b.commit(batch_of(b"%d" % number * 20))
        logs = sorted(name for name in b.files.list(DIRECTORY) if name.endswith(".log"))
        assert len(logs) > 5
        assert logs[0] == "00000000000000000000.log"
        assert len(b.read_all()) == 20
        assert b.log.size_bytes == sum(len(b.files.content(f"{DIRECTORY}/{name}")) for name in logs)
        sealed = logs[0].removesuffix(".log")
        assert {f"{sealed}.index", f"{sealed}.timeindex"} <= set(b.files.list(DIRECTORY))


def test_segment_roll_is_durable_only_after_the_directory_is_synced() -> None:
    with broker(config=TopicConfig(segment_bytes=100)) as b:
        b.commit(batch_of(b"a" * 50))
        directory_syncs = b.log.usable()
        b.append(batch_of(b"b" * 50))
        assert directory_syncs.directory_dirty
        b.log.writer.begin_sync(plan := SyncPlan())
        assert plan.directories == [DIRECTORY]
        assert len(plan.files) == 1, "the old segment was already synced"


@pytest.mark.parametrize(
    "changed", [{"segment_bytes": 100}, {"segment_ms": 1}, {"encryption_enabled": True}], ids=str
)
def test_changed_topic_settings_can_roll_the_active_segment_before_it_is_full(changed) -> None:
    with broker(keys=StaticSegmentKeys()) as b:
        b.commit(*(batch_of(b"a") for _ in range(3)))
        b.clock.ms += 1
        b.log.update_config(TopicConfig(**changed))
        b.commit(batch_of(b"b"))
        assert [segment.base_offset for segment in b.log.usable().segments] == [0, 3]


def test_a_segment_is_rolled_when_its_index_is_full(monkeypatch) -> None:
    monkeypatch.setattr("rivven.log.segment.INDEX_ENTRIES_MAX", 50)
    with broker(config=TopicConfig(index_interval_bytes=0)) as b:
        b.commit(*(batch_of(b"", timestamp=NOW + number) for number in range(30)))
        assert [segment.base_offset for segment in b.log.usable().segments] == [0, 21]
        assert b.log.usable().segments[0].index.bytes_used == 50 * 8


def test_a_segment_is_rolled_by_age() -> None:
    with broker(config=TopicConfig(segment_ms=1000)) as b:
        b.commit(batch_of(b"a"))
        b.clock.ms += 999
        b.commit(batch_of(b"b"))
        assert len(b.log.usable().segments) == 1
        b.clock.ms += 1
        b.commit(batch_of(b"c"))
        assert len(b.log.usable().segments) == 2


def test_segment_of_a_compacted_topic_rolls_after_max_compaction_lag_ms() -> None:
    config = TopicConfig(cleanup_policy=frozenset({"compact"}), max_compaction_lag_ms=10)
    with broker(config=config) as b:
        b.commit(batch_of(b"a"))
        b.clock.ms += 10
        b.commit(batch_of(b"b"))
        assert len(b.log.usable().segments) == 2


def test_batch_larger_than_segment_bytes_is_written_to_its_own_segment() -> None:
    with broker(config=TopicConfig(segment_bytes=100)) as b:
        b.commit(batch_of(b"x" * 500), batch_of(b"y" * 500))
        assert [segment.base_offset for segment in b.log.usable().segments] == [0, 1]


def test_segment_rolls_before_relative_offsets_exceed_what_its_index_holds() -> None:
    with broker() as b:
        b.commit(batch_of(b"a"))
        batch = batch_of(b"b")
        batch[23:27] = (2**31 - 1).to_bytes(4, "big")  # last offset delta: as compaction may leave it
        b.append(batch)
        assert [segment.base_offset for segment in b.log.usable().segments] == [0, 1]


def test_log_reads_return_complete_batches_within_their_limits() -> None:
    with broker() as b:
        b.commit(*(batch_of(b"a", b"b") for _ in range(5)))
        size = len(batch_of(b"a", b"b"))

        def read(offset: int, max_bytes: int, bound: int = 10, at_least_one: bool = True) -> tuple[int, ...]:
            result = b.log.reader.read(offset, max_bytes, bound, at_least_one=at_least_one)
            assert result is not None
            return result.size // size, result.first_offset, result.next_offset

        assert read(0, 10_000) == (5, 0, 10)
        assert read(3, 10_000) == (4, 2, 10), "begins with the batch that contains the offset"
        assert read(2, 2 * size) == (2, 2, 6)
        assert read(2, 2 * size - 1) == (1, 2, 4)
        assert read(2, 1) == (1, 2, 4), "one batch even if it is larger"
        assert read(2, 1, at_least_one=False) == (0, 2, 2)
        assert read(2, 10_000, bound=7) == (2, 2, 6), "no batch that reaches the bound"
        assert read(6, 10_000, bound=6) == (0, 6, 6)
        assert read(10, 10_000) == (0, 10, 10)


@pytest.mark.parametrize("offset", [-1, 3])
def test_reading_outside_the_log_is_out_of_range(offset: int) -> None:
    with broker() as b:
        b.commit(batch_of(b"a"), batch_of(b"b"))
        with pytest.raises(OffsetOutOfRange):
            b.log.reader.read(offset, 100, 2, at_least_one=True)


def test_bytes_available_to_a_fetch_are_counted_by_file_position() -> None:
    with broker(config=TopicConfig(segment_bytes=400, index_interval_bytes=0)) as b:
        b.commit(*(batch_of(b"x" * 50) for _ in range(10)))
        total = b.log.size_bytes
        assert b.log.reader.bytes_available(0, 10, 1 << 30) == total
        assert b.log.reader.bytes_available(0, 10, 200) == 200
        assert b.log.reader.bytes_available(10, 10, 100) == 0
        assert 1 <= b.log.reader.bytes_available(9, 10, 1 << 30) <= 400
        b.append(batch_of(b"not durable"))
        assert b.log.reader.bytes_available(10, b.log.acknowledgeable_end, 1 << 30) == 0


def test_offset_lookup_by_time_finds_the_record_not_the_batch() -> None:
    with broker(config=TopicConfig(segment_bytes=400, index_interval_bytes=100)) as b:
        for number in range(10):
            b.commit(batch_of(b"a", b"b", b"c", timestamp=NOW + 10 * number))
        log = b.log
        assert b.run(log.reader.offset_for_timestamp(0, 30)) == (0, NOW, 0)
        assert b.run(log.reader.offset_for_timestamp(NOW + 51, 30)) == (16, NOW + 51, 0)
        assert b.run(log.reader.offset_for_timestamp(NOW + 53, 30)) == (18, NOW + 60, 0)
        assert b.run(log.reader.offset_for_timestamp(NOW + 93, 30)) is None
        assert b.run(log.reader.offset_for_timestamp(NOW + 90, 27)) is None, "not above the bound"
        assert b.run(log.reader.max_timestamp(30)) == (29, NOW + 92, 0)
        assert b.run(log.reader.max_timestamp(27)) == (26, NOW + 82, 0)


def test_offset_lookup_by_time_handles_timestamps_out_of_order() -> None:
    with broker(config=TopicConfig(segment_bytes=300, index_interval_bytes=0)) as b:
        for timestamp in (50, 10, 70, 20, 60, 30):
            b.commit(batch_of(b"x" * 30, timestamp=NOW + timestamp))
        assert b.run(b.log.reader.offset_for_timestamp(NOW + 55, 6)) == (2, NOW + 70, 0)
        assert b.run(b.log.reader.offset_for_timestamp(NOW + 5, 6)) == (0, NOW + 50, 0)
        assert b.run(b.log.reader.max_timestamp(6)) == (2, NOW + 70, 0)


@pytest.mark.parametrize("segment_bytes", [300, 1 << 20])
def test_offset_lookup_by_time_skips_emptied_batches(segment_bytes: int) -> None:
    with broker(config=TopicConfig(segment_bytes=segment_bytes)) as b:
        empty = SKIPPED_BATCHES_MAX + 1
        for offset, timestamp in enumerate((10, *[90] * empty, 20, 99)):
            batch = bytearray(batch_of(b"x", timestamp=NOW + timestamp))
            if timestamp >= 90:
                batch = assemble_batch(parse_header(batch)._replace(record_count=0), b"")
            patch_offset_and_epoch(batch, offset, 0)
            b.run(b.log.replica_writer.append_replica(memoryview(batch), offset, NOW))
        b.run(b.log.writer.flush())
        end, found = b.log.log_end_offset, (empty + 1, NOW + 20, 0)
        assert b.run(b.log.reader.offset_for_timestamp(NOW + 11, end)) == found
        assert b.run(b.log.reader.max_timestamp(end)) == found
        assert b.run(b.log.reader.max_timestamp(empty + 1)) == (0, NOW + 10, 0)


def test_offset_lookup_by_time_ignores_records_before_the_log_start() -> None:
    with broker() as b:
        b.commit(batch_of(b"a", b"b", b"c"), batch_of(b"d", timestamp=NOW - 1))
        b.run(delete_records_before(b.log, 2))
        assert b.run(b.log.reader.offset_for_timestamp(0, 4)) == (2, NOW + 2, 0), "also within a batch"
        b.run(delete_records_before(b.log, 3))
        assert b.run(b.log.reader.offset_for_timestamp(0, 4)) == (3, NOW - 1, 0)


def test_offset_lookups_skip_unreadable_records() -> None:
    with broker() as b:
        bad = bytearray(batch_of(b"abc"))
        bad[61:] = b"\xff" * (len(bad) - 61)
        bad[17:21] = crc32c(bytes(bad[21:])).to_bytes(4, "big")
        b.commit(memoryview(bad), batch_of(b"good", timestamp=NOW + 1))
        assert b.run(b.log.reader.offset_for_timestamp(NOW, 2)) == (1, NOW + 1, 0)


def test_deleting_records_moves_the_log_start_durably_and_removes_entire_segments() -> None:
    with broker(config=TopicConfig(segment_bytes=200, file_delete_delay_ms=1000)) as b:
        b.commit(*(batch_of(b"x" * 50) for _ in range(6)))
        before = len(b.log.usable().segments)
        moved: list[int] = []
        b.log.progress_listener = lambda log: moved.append(log.log_start_offset)
        assert b.run(delete_records_before(b.log, 3)) == 3
        assert moved[0] == 3
        assert len(b.log.usable().segments) < before
        b.settle()
        assert any(name.endswith(".deleted") for name in b.files.list(DIRECTORY))
        b.threads.advance(1)
        assert not any(name.endswith(".deleted") for name in b.files.list(DIRECTORY))
        with pytest.raises(OffsetOutOfRange):
            b.log.reader.read(2, 100, 6, at_least_one=True)
        assert len(b.read_all()) == 3
        assert b.run(delete_records_before(b.log, 1)) == 3, "never back"
        with pytest.raises(OffsetOutOfRange):
            b.run(delete_records_before(b.log, 7))


def test_deleting_all_records_frees_the_disk_space_of_the_active_segment_too() -> None:
    with broker(config=TopicConfig(file_delete_delay_ms=0)) as b:
        b.commit(*(batch_of(b"x" * 50) for _ in range(3)))
        assert b.run(delete_records_before(b.log, 3)) == 3
        assert b.log.size_bytes == 0
        b.commit(batch_of(b"next"))
        assert len(b.read_all()) == 1


def test_retention_by_time_removes_old_segments_and_rolls_an_old_active_one() -> None:
    config = TopicConfig(segment_bytes=200, retention_ms=1000)
    with broker(config=config) as b:
        b.commit(*(batch_of(b"x" * 50, timestamp=NOW + i * 100) for i in range(6)))
        assert b.run(delete_expired(b.log, NOW + 1000)) == 0
        assert b.run(delete_expired(b.log, NOW + 1100)) > 0
        assert b.log.log_start_offset == 1
        b.run(delete_expired(b.log, NOW + 1_000_000))
        assert b.log.log_start_offset == b.log.log_end_offset == 6
        assert b.log.size_bytes == 0
        b.commit(batch_of(b"again"))
        assert len(b.read_all()) == 1


def test_retention_by_size_keeps_at_least_the_limit_and_the_active_segment() -> None:
    with broker(config=TopicConfig(segment_bytes=200, retention_ms=-1, retention_bytes=300)) as b:
        b.commit(*(batch_of(b"x" * 50) for _ in range(10)))
        b.run(delete_expired(b.log, NOW))
        assert 300 <= b.log.size_bytes < 500
        b.log.update_config(TopicConfig(retention_bytes=0, retention_ms=-1))
        b.run(delete_expired(b.log, NOW))
        assert b.log.size_bytes > 0


def test_retention_by_size_does_not_count_records_above_the_high_watermark() -> None:
    with broker(config=TopicConfig(segment_bytes=200, retention_ms=-1, retention_bytes=300)) as b:
        b.commit(*(batch_of(b"x" * 50) for _ in range(10)))
        b.log.high_watermark = lambda: 5
        b.run(delete_expired(b.log, NOW))
        assert b.log.log_start_offset == 2, "three committed batches are needed for 300 bytes"


def test_retention_leaves_a_compacted_log_alone() -> None:
    config = TopicConfig(segment_bytes=200, retention_ms=1, cleanup_policy=frozenset({"compact"}))
    with broker(config=config) as b:
        b.commit(*(batch_of(b"x" * 50) for _ in range(5)))
        assert b.run(delete_expired(b.log, NOW + 10**9)) == 0


def test_idle_producers_expire_from_the_log_state() -> None:
    with broker() as b:
        b.commit(batch_of(b"a", producer_id=5))
        assert [producer_id for producer_id, _ in b.log.active_producers()] == [5]
        b.run(delete_expired(b.log, NOW + 86_400_001))
        assert b.log.active_producers() == []


def test_leader_epoch_lookups_work_on_a_log_in_its_first_epoch() -> None:
    with broker() as b:
        b.commit(batch_of(b"a"), batch_of(b"b"))
        assert b.log.epoch_end_offset(0) == (0, 2)
        assert b.log.epoch_end_offset(1) == (-1, -1)
        assert b.log.epoch_for_offset(1) == 0


def test_log_flush_returns_when_all_appends_are_durable() -> None:
    with broker(config=TopicConfig(flush_messages=100)) as b:
        b.append(batch_of(b"a"))
        b.append(batch_of(b"x" * 200_000))
        b.run(b.log.writer.flush())
        assert b.log.durable_end == 2


def append_slowly(b, monkeypatch, ms, *, asleep=True, pause_ms=10):
    """During the write, the event loop sleeps in the kernel or is preempted."""
    file, sleeps = b.log.context.cache.get(b.log.usable().active.data), []
    write = type(file).write

    def slow(*arguments):
        b.clock.ms += ms
        sleeps.extend([1] * asleep)
        return write(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(type(file), "write", slow)
        patch.setattr("rivven.log.context.times_blocked", lambda: len(sleeps))
        b.clock.ms += pause_ms
        b.commit(batch_of(b"slow"))


def test_slow_write_moves_appends_to_the_writer_thread_for_a_while(monkeypatch) -> None:
    with broker() as b:
        logs = [b.log, b.open(1), b.open(2)]
        b.commit(batch_of(b"quick"))
        append_slowly(b, monkeypatch, 21)
        for log in logs:
            b.append(batch_of(b"off the loop"), log)
        b.threads.step()
        assert [log.log_end_offset - log.written_end for log in logs] == [1, 1, 1]
        assert len(b.log.context.writer.jobs) == 1, "one job writes for all partitions"
        b.settle()
        assert [log.durable_end for log in logs] == [3, 1, 1]
        b.threads.advance(1)
        b.append(batch_of(b"quick again"))
        assert b.log.written_end == 4


@pytest.mark.parametrize(
    ("writes", "how", "slow"),
    [
        ([3] * 7, {}, True),
        ([3] * 6, {}, False),
        ([15] * 3, {"pause_ms": 1000}, False),
        ([100], {"asleep": False}, False),
    ],
    ids=["repeated stalls", "few stalls", "rare stalls", "a preemption"],
)
def test_disk_counts_as_slow_only_when_write_stalls_add_up(monkeypatch, writes, how, slow) -> None:
    with broker() as b:
        b.commit(batch_of(b"quick"))
        for ms in writes:
            append_slowly(b, monkeypatch, ms, **how)
        b.append(batch_of(b"next"))
        assert (b.log.written_end < b.log.log_end_offset) == slow


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports how often a thread has slept")
def test_thread_blocking_counter_increases_after_a_sleep() -> None:
    before = times_blocked()
    time.sleep(0.005)
    assert times_blocked() > before


def test_read_that_overlaps_the_deletion_of_its_partition_fails() -> None:
    with broker() as b:
        b.commit(batch_of(b"x" * 50))

        async def read_and_delete() -> None:
            reading = asyncio.ensure_future(b.log.reader.read_from_disk(0, 1000, 1, at_least_one=True))
            await asyncio.sleep(0)
            b.log.deleted = True
            await reading

        with pytest.raises(StorageFailed, match="is being deleted"):
            b.run(read_and_delete())
