"""Rare ways to a durable record, which the power-loss simulations of `make test` seldom take."""

import errno

import pytest

from rivven.api.produce import ProduceHandler
from rivven.config.topic_settings import TopicConfig
from rivven.errors import ErrorCode
from rivven.log.committer import SyncPlan
from rivven.log.transactions import PartitionTransactions
from rivven.log.wal_files import LoggedFile, sync_group
from rivven.machine.journal import JournalFailed
from rivven.testing.files import Fault
from tests.unit.api.requests import context, handles_of, produce
from tests.unit.cluster import data_plane
from tests.unit.log.harness import ROOT, batch_of, broker
from tests.unit.log.logged import (
    ENDS,
    FILE_BYTES,
    WAL_PATHS,
    contents,
    counts_after_start,
    crashed,
    directory_of,
    logging_broker,
    want_wal,
)
from tests.unit.machine.journal_disk import PATH, Disk


def unsynced_segments(files):
    segments = {path: content for path, content in contents(files).items() if path.endswith(".log")}
    assert segments
    return [path for path, content in segments.items() if files._file(path).stable != content]


def append_to_all(b, logs):
    for log in logs:
        b.append(batch_of(b"x"), log)
    b.settle()


def test_segments_are_synced_if_the_write_ahead_log_has_no_room_for_their_frame():
    with logging_broker() as b:
        logs = [b.log, b.open(1)]
        append_to_all(b, logs)
        want_wal(b)
        b.files.faults += [Fault("write", errno.ENOSPC, path, times=100) for path in WAL_PATHS]
        unsynced = []
        b.log.progress_listener = lambda _: unsynced.append(unsynced_segments(b.files))
        append_to_all(b, logs)
        assert unsynced == [[]]


def test_short_write_of_a_frame_is_completed_before_its_records_are_acknowledged():
    with logging_broker() as b:
        logs = [b.log, b.open(1)]
        append_to_all(b, logs)
        want_wal(b)
        b.files.faults += [Fault("write", 0, path, written=30) for path in WAL_PATHS]
        append_to_all(b, logs)
        files = b.stop(clean=False)
    for path in unsynced_segments(files):
        files.put(path, files._file(path).stable)
    assert counts_after_start(files) == [2, 2]


@pytest.mark.parametrize("syncfs", [False, True])
def test_replayed_segments_are_synced_before_any_log_opens(syncfs):
    files = crashed()
    files.syncfs = syncfs
    with broker(files):
        assert unsynced_segments(files) == []


@pytest.mark.parametrize("syncfs", [False, True])
def test_record_that_a_killed_broker_left_in_the_page_cache_is_synced_before_it_is_shown(syncfs):
    with broker() as b:
        b.commit(batch_of(b"synced"))
        b.append(batch_of(b"written"))
    b.files.syncfs = syncfs
    assert unsynced_segments(b.files)
    with broker(b.files) as b:
        assert b.log.acknowledgeable_end == 2
        assert unsynced_segments(b.files) == []


def test_segment_that_could_not_be_kept_open_is_synced():
    with broker() as b:
        b.log.context.pins_left = 0
        b.commit(batch_of(b"x"))
        assert (b.log.durable_end, unsynced_segments(b.files)) == (1, [])


def test_log_that_is_not_open_yet_shows_nothing_to_read_committed():
    with broker() as b:
        b.commit(batch_of(b"x"))
        files = b.stop()
    with broker(files) as b:
        assert (b.log.loaded, b.log.stable_end(1)) == (None, 0)


@pytest.mark.parametrize("partitions", [1, 2])
async def test_produce_whose_sync_fails_gets_a_storage_error(partitions):
    plane = data_plane.DataPlane()
    await plane.topic("t", partitions)
    handler = ProduceHandler(handles_of(plane.replicas), None)
    answers = []
    for expected in (0, 0, 0, ErrorCode.KAFKA_STORAGE_ERROR):  # Only later requests are appended in a pass.
        if expected:
            plane.files.faults.append(Fault("sync", path=".log"))
        batches = [data_plane.batch_of(b"x") for _ in range(partitions)]
        handler.start(context(9), produce("t", *batches), answers.append)
        await plane.settle()
        assert {each.error_code for each in answers.pop().responses[0].partition_responses} == {expected}


def test_relaxed_topic_acknowledges_no_transactional_batch_before_its_sync():
    with broker(config=TopicConfig(flush_messages=1000)) as b:
        producer = {"transactional": True, "producer_id": 7, "producer_epoch": 0}
        for sequence in range(2):
            b.append(data_plane.batch_of(b"x", base_sequence=sequence, **producer))
            assert b.log.acknowledgeable_end == 0
        b.settle()
        assert b.log.acknowledgeable_end == 2


def test_commit_round_covers_no_batch_that_is_written_after_it_began():
    with broker() as b:
        b.append(batch_of(b"written"))
        b.append(batch_of(bytes(b.log.context.limits.thread_write_bytes)))
        b.log.writer.begin_sync(SyncPlan())
        b.log.written_end = 2  # The writer thread ends during the round.
        b.log.writer.synced()
        assert b.log.durable_end == 1


def is_synced(files, path):
    return files._file(path).stable == files.content(path)


def test_every_segment_of_a_group_is_synced():
    with broker() as b:
        logs = [b.log, b.open(1), b.open(2)]
        append_to_all(b, logs)
        for log in logs:
            b.append(batch_of(b"x"), log)
        assert len(unsynced_segments(b.files)) == 3
        group = [LoggedFile(log.context.cache, log.usable().active, None) for log in logs]
        sync_group(b.directory.committer, group)
        assert unsynced_segments(b.files) == []


def test_durable_ends_are_synced_before_frames_of_the_write_ahead_log_are_invalidated(monkeypatch):
    with logging_broker() as b:
        logs, kind, seen = [b.log, b.open(1)], type(b.log.context.wal), []

        def invalidate(*arguments, original=kind._invalidate_frames):
            seen.append(is_synced(b.files, ENDS))
            return original(*arguments)

        monkeypatch.setattr(kind, "_invalidate_frames", invalidate)
        append_to_all(b, logs)
        want_wal(b)
        for _ in range(2 * FILE_BYTES // 4096):
            append_to_all(b, logs)
        assert set(seen) == {True}


def test_name_of_a_segment_that_a_killed_broker_left_is_synced_before_its_records_are_shown():
    with broker() as b:
        b.commit(batch_of(b"x"))
    b.files.syncfs = False
    directory = b.files._directory(directory_of(0))
    [name] = [name for name in directory.stable if name.endswith(".log")]
    directory.change((name, directory.stable.pop(name)))
    with broker(b.files) as b:
        assert b.log.acknowledgeable_end == 1
        assert name in directory.stable


def test_new_directory_of_partitions_is_synced_at_the_start():
    with broker() as b:
        b.files.syncfs = False
    b.files.remove_directory(f"{ROOT}/partitions")
    b.files.sync_directory(ROOT)
    with broker(b.files):
        assert "partitions" in b.files._directory(ROOT).stable


@pytest.mark.parametrize("offset", [0, 1])
def test_truncated_segment_is_synced(offset):
    with broker() as b:
        b.commit(batch_of(b"a"), batch_of(b"b"))
        b.log.high_watermark = lambda: 0
        assert b.run(b.log.replica_writer.truncate_to(offset)) == offset
        assert unsynced_segments(b.files) == []


async def test_journal_frame_that_a_killed_broker_left_is_synced_before_it_is_used():
    disk = Disk()
    await disk.open()
    await disk.commit("a")
    assert not is_synced(disk.files, PATH), "the empty frame after a commit is not synced"
    await disk.reopen()
    assert is_synced(disk.files, PATH)


async def test_removal_of_a_journal_frame_that_found_no_room_is_synced():
    disk = Disk()
    await disk.open()
    await disk.commit("a")
    disk.files.faults.append(Fault("write", errno.ENOSPC, written=1000))
    with pytest.raises(JournalFailed):
        await disk.commit("refused")
    assert is_synced(disk.files, PATH)


def test_last_stable_offset_passes_neither_the_high_watermark_nor_an_uncommitted_marker():
    transactions = PartitionTransactions()
    for producer, first in (7, 1), (8, 3):
        transactions.open[producer] = first
        transactions.end(producer, first + 1, 0, commit=True)
    assert [transactions.stable_end(high_watermark) for high_watermark in (0, 2, 4, 5)] == [0, 1, 3, 5]
