"""The files of the write-ahead log: when they come and go. `test_wal_start` has what a start finds."""

from __future__ import annotations

import dataclasses
import errno
import itertools
import random
from collections.abc import Iterator

import pytest

from rivven.log.identity import DirectoryRefused
from rivven.log.wal import BULK_BATCH_BYTES, BULK_BYTES, FREE_FACTOR, IDLE_SECONDS
from rivven.testing.files import CrashFiles, Fault
from tests.unit.log.harness import DIRECTORY, LIMITS, ROOT, TOPIC, Broker, batch_of, broker
from tests.unit.log.logged import (
    FILE_BYTES,
    WAL_PATHS,
    counts_after_start,
    crashed,
    ends_version,
    has_wal,
    logging_broker,
    want_wal,
)


def pass_seconds(b: Broker, seconds: int) -> None:
    for _ in range(seconds):
        b.threads.advance(1)


def test_start_replays_an_existing_wal_even_with_the_wal_turned_off() -> None:
    files = crashed()
    assert ends_version(files) == 2
    assert counts_after_start(files) == [5, 3]
    files.crash(random.Random(1))
    assert counts_after_start(files) == [5, 3]


def test_wal_replay_without_disk_space_refuses_the_start_and_can_be_repeated() -> None:
    files = crashed()
    logged = [files.content(path) for path in WAL_PATHS]
    files.capacity_bytes -= files.free_bytes(ROOT) - 200
    with pytest.raises(DirectoryRefused, match="No space") as refused:
        Broker(files)
    assert "make up to 1 MiB of room" in refused.value.hint
    assert [files.content(path) for path in WAL_PATHS] == logged and ends_version(files) == 2
    files.capacity_bytes *= 2
    assert counts_after_start(files) == [5, 3]


def test_wal_replay_rewrites_pages_that_a_failed_sync_left_only_in_the_page_cache() -> None:
    with logging_broker() as b:
        b.commit(batch_of(b"synced"))
        want_wal(b)
        b.commit(batch_of(b"logged"))
        batches = b.read_all()
        b.files.faults.append(Fault("sync", errno.EIO, ".log"))
        pass_seconds(b, IDLE_SECONDS)
        assert not b.directory.online
        files = b.stop(clean=False)
    assert has_wal(files) and files.content(f"{DIRECTORY}/{0:020d}.log") == b"".join(batches)
    with broker(files):
        assert not has_wal(files)
    files.crash(random.Random(1))
    with broker(files) as b:
        assert b.read_all() == batches


@pytest.mark.parametrize("why", ["idle", "low disk", "clean stop"])
def test_wal_files_are_removed_on_stop_idleness_or_low_space_and_no_record_is_lost(why: str) -> None:
    with logging_broker(reserve_bytes=1 << 20) as b:
        b.commit(batch_of(b"synced"))
        assert not has_wal(b.files)
        want_wal(b)
        b.commit(batch_of(b"logged"))
        pass_seconds(b, 10)
        assert has_wal(b.files) and ends_version(b.files) == 2
        if why == "clean stop":
            b.stop()
        elif why == "idle":
            pass_seconds(b, IDLE_SECONDS)
        else:
            b.files.capacity_bytes = 1 << 20
            pass_seconds(b, 10)
        assert not has_wal(b.files) and ends_version(b.files) == 1
    b.files.crash(random.Random(1))
    with broker(b.files) as again:
        assert len(again.read_all()) == 2


def test_no_wal_files_are_created_while_disk_space_is_short() -> None:
    with logging_broker(CrashFiles(capacity_bytes=FREE_FACTOR * 2 * FILE_BYTES)) as b:
        want_wal(b)
        b.commit(batch_of(b"synced"))
        assert not has_wal(b.files) and ends_version(b.files) == 1 and b.log.durable_end == 1


def test_partition_is_recreated_only_after_its_old_wal_frames_are_gone() -> None:
    with logging_broker() as b:
        b.commit(batch_of(b"synced"))
        want_wal(b)
        b.commit(batch_of(b"of the old replica"))
        assert b"of the old replica" in b.files.content(WAL_PATHS[0])
        b.run(b.directory.delete_partition(TOPIC, 0))
        log = b.open(0)
        assert not any(b"of the old replica" in b.files.content(path) for path in WAL_PATHS)
        b.append(batch_of(b"of the new replica" * 9), log)
        b.settle()
        batches, files = b.read_all(log), b.stop(clean=False)
    with broker(files) as b:
        assert b.read_all() == batches and len(batches) == 1 and b.directory.truncated_bytes == 0


def test_batches_above_the_default_size_bypass_the_wal_under_a_bulk_load() -> None:
    with broker(limits=dataclasses.replace(LIMITS, wal_file_bytes=1 << 20)) as b:
        b.commit(batch_of(b"synced"))
        want_wal(b)

        def copied(mark: bytes, size: int) -> bool:
            b.commit(batch_of(mark.ljust(size)))
            return any(mark in b.files.content(path) for path in WAL_PATHS)

        assert copied(b"before", BULK_BATCH_BYTES)
        b.clock.ms += 1000
        b.log.context.wal.count(2 * BULK_BYTES)
        assert copied(b"default size", 16 << 10) and not copied(b"during", BULK_BATCH_BYTES)
        b.clock.ms += 1000
        b.commit(batch_of(b"calm"))
        assert copied(b"after", BULK_BATCH_BYTES)


def slow_down_syncs(b: Broker, monkeypatch: pytest.MonkeyPatch, delays_ms: Iterator[int]) -> None:
    """Each sync of a file takes the next of these times."""
    b.files.syncfs = False
    sync = b.files._sync

    def slow_sync(*arguments) -> None:
        b.clock.ms += next(delays_ms)
        sync(*arguments)

    monkeypatch.setattr(b.files, "_sync", slow_sync)


def write_rounds(b: Broker, partitions: int, rounds: int) -> None:
    logs = [b.open(partition) for partition in range(partitions)]
    for _ in range(rounds):
        for log in logs:
            b.append(batch_of(b"small"), log)
        b.settle()


@pytest.mark.parametrize(("sync_ms", "partitions", "rounds"), [(12, 40, 8), (40, 3, 40), (1000, 2, 8)])
def test_disk_too_slow_for_100_syncs_a_second_turns_the_wal_on(
    monkeypatch, sync_ms, partitions, rounds
) -> None:
    with logging_broker() as b:
        slow_down_syncs(b, monkeypatch, itertools.repeat(sync_ms))
        write_rounds(b, partitions, rounds)
        assert has_wal(b.files)


def test_slow_disk_with_one_busy_partition_gets_no_wal_because_it_would_save_no_sync(monkeypatch) -> None:
    with logging_broker() as b:
        slow_down_syncs(b, monkeypatch, itertools.repeat(100))
        write_rounds(b, partitions=1, rounds=100)
        assert not has_wal(b.files)


def test_occasional_slow_syncs_of_a_fast_disk_do_not_turn_the_wal_on(monkeypatch) -> None:
    with logging_broker() as b:
        slow_down_syncs(b, monkeypatch, itertools.cycle([2000] + [0] * 11))
        write_rounds(b, partitions=4, rounds=30)
        assert not has_wal(b.files)
