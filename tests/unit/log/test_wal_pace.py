"""The segments of a full file of the write-ahead log are synced in small steps, between commit rounds."""

from __future__ import annotations

import errno
import random
from collections.abc import Iterator

import pytest

from rivven.log import wal, wal_files
from rivven.log.wal_format import PAGE_BYTES
from tests.unit.log.harness import Broker, batch_of, broker
from tests.unit.log.logged import FILE_BYTES, has_wal, logging_broker, want_wal

PARTITIONS = 4


@pytest.fixture
def steps(monkeypatch) -> list[int]:
    """Gets the number of segments that each step syncs. A segment gets more bytes than a step has."""
    sizes, sync_group = [], wal_files.sync_group

    def counted(committer, group) -> None:
        sizes.append(len(group))
        sync_group(committer, group)

    monkeypatch.setattr(wal_files, "sync_group", counted)
    monkeypatch.setattr(wal, "STEP_BYTES", PAGE_BYTES)
    return sizes


def write_round(b: Broker) -> None:
    """Its frame takes one page."""
    for partition in range(PARTITIONS):
        b.append(batch_of(b"small"), b.open(partition))
    b.settle()


@pytest.fixture
def paused(steps) -> Iterator[Broker]:
    """The first file is full, and one of its segments is synced."""
    with logging_broker() as b:
        write_round(b)
        want_wal(b)
        for _ in range(FILE_BYTES // PAGE_BYTES):
            write_round(b)
            if steps:
                break
        assert steps == [1]
        yield b


def test_segments_are_synced_one_after_each_round_and_long_before_the_next_file_is_full(paused, steps):
    for _ in range(FILE_BYTES // PAGE_BYTES // wal.PACE):
        before = len(steps)
        write_round(paused)
        assert len(steps) - before <= 1
    assert steps == [1] * PARTITIONS
    assert paused.log.context.wal._pair[1].header.retired


def test_segments_are_synced_even_if_no_round_follows(paused, steps):
    for _ in range(wal.PACED_SECONDS):
        paused.threads.advance(1)
    assert steps == [1] * PARTITIONS


def test_waiting_for_the_copies_to_go_ends_the_pause(paused, steps):
    paused.run(paused.log.context.wal.forget(paused.log.wal_lap))
    assert steps == [1] * PARTITIONS


@pytest.mark.parametrize("clean", [True, False])
def test_stop_or_power_loss_in_a_pause_loses_no_record(paused, clean):
    batches = [paused.read_all(paused.open(partition)) for partition in range(PARTITIONS)]
    files = paused.stop(clean=clean)
    assert has_wal(files) is not clean
    files.crash(random.Random(1))
    with broker(files) as b:
        assert [b.read_all(b.open(partition)) for partition in range(PARTITIONS)] == batches


def test_write_back_starts_once_for_each_completed_block_of_a_segment(paused, monkeypatch):
    blocks, segment = [], paused.log.usable().active
    monkeypatch.setattr(wal, "WRITE_BACK_BYTES", 200)
    monkeypatch.setattr(wal, "start_write_back", lambda _files, *block: blocks.append(block))
    first = segment.end_position // 200
    for _ in range(8):
        paused.commit(batch_of(b"small"))
    assert len(blocks) >= 2
    assert blocks == [(200 * number, 200) for number in range(first, segment.end_position // 200)]


def test_failed_write_back_takes_the_directory_offline(paused, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "lost")

    monkeypatch.setattr(wal, "WRITE_BACK_BYTES", 1)
    monkeypatch.setattr(wal, "start_write_back", fail)
    paused.commit(batch_of(b"small"))
    assert not paused.log.online
