"""A disk without a byte left: what makes room has blocks kept back for it, and records do not get them."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.errors import DiskFull
from rivven.log.checkpoint import CHECKPOINT_NAME
from rivven.log.disk_reserve import AHEAD_BYTES, BYTES_MIN, RESERVE_NAME, Ahead, DiskReserve, ReservedFiles
from rivven.log.files import OsFiles
from rivven.log.free_space import CHECK_SECONDS
from rivven.log.retention import delete_records_before
from rivven.testing.files import CrashFiles, Fault
from tests.shipped.file_systems import fill, small_ext4
from tests.unit.log.harness import DIRECTORY, ROOT, Broker, batch_of, broker

CONFIG = TopicConfig(segment_bytes=60_000, file_delete_delay_ms=60_000)
RESERVE = f"{ROOT}/{RESERVE_NAME}"


@contextmanager
def _on(files: CrashFiles) -> Iterator[Broker]:
    with broker(
        files=files, config=CONFIG, reserve=DiskReserve(files, ROOT, CHECKPOINT_NAME, os.urandom)
    ) as made:
        made.settle()
        yield made


def _fill(b: Broker) -> None:
    """Somebody else takes every byte."""
    taken = b.files.size("/foreign") if b.files.exists("/foreign") else 0
    b.files.put("/foreign", bytes(taken + b.files.free_bytes(ROOT)))
    assert b.files.free_bytes(ROOT) == 0


def _segments(b: Broker) -> list[str]:
    return [name for name in b.files.list(DIRECTORY) if ".log" in name]


@pytest.fixture
def b() -> Iterator[Broker]:
    with _on(CrashFiles(capacity_bytes=8 << 20)) as made:
        for _ in range(9):
            made.commit(batch_of(b"x" * 50_000))
        yield made


def test_disk_reserve_holds_twice_the_checkpoint_size_plus_a_mebibyte(b: Broker) -> None:
    for number in range(1, 500):
        b.log.context.checkpoints.note(b.open(number))
    b.threads.advance(20)
    b.threads.advance(CHECK_SECONDS)
    checkpoint = b.files.size(f"{ROOT}/{CHECKPOINT_NAME}")
    assert checkpoint > 500 * 60
    assert b.files.size(RESERVE) >= BYTES_MIN + 2 * checkpoint
    assert len(set(b.files.content(RESERVE)[:1000])) > 100, "a file system that compresses would keep nothing"


def test_deleting_records_on_a_full_disk_removes_their_files_at_once(b: Broker) -> None:
    _fill(b)
    assert b.run(delete_records_before(b.log, 6)) == 6
    b.threads.advance(0)
    assert len(_segments(b)) == 3
    b.threads.advance(CHECK_SECONDS)
    assert b.files.size(RESERVE) >= BYTES_MIN
    assert b.directory.online


def test_partition_can_be_deleted_on_a_full_disk(b: Broker) -> None:
    _fill(b)
    b.files.faults.append(Fault("rename", errno.ENOSPC, f"{ROOT}/partitions"))
    b.run(b.directory.delete_partition(b.log.topic_id, 0))
    b.settle()
    assert b.files.free_bytes(ROOT) > 400_000


def test_appends_cannot_use_the_disk_reserve(b: Broker) -> None:
    """Neither clients' nor the broker's own, while it is lent."""
    _fill(b)
    with pytest.raises(DiskFull):
        b.append(batch_of(b"x" * 100))
    assert b.files.size(RESERVE) >= BYTES_MIN
    b.files.faults.append(Fault("open", errno.ENOSPC, CHECKPOINT_NAME))
    b.run(b.log.context.checkpoints.save(b.log))
    for internal in (False, True):
        with pytest.raises(DiskFull):
            b.append(batch_of(b"x"), internal=internal)


def test_appends_resume_once_the_disk_reserve_is_refilled(b: Broker) -> None:
    _fill(b)
    with pytest.raises(DiskFull):
        b.append(batch_of(b"x" * 100))
    b.files.put("/foreign", b"")
    b.threads.advance(CHECK_SECONDS)
    b.commit(batch_of(b"x" * 100))


def test_restart_on_a_full_disk_uses_the_remaining_reserve_to_delete_records(b: Broker) -> None:
    _fill(b)
    b.run(b.log.context.checkpoints.save(b.log))
    with _on(b.stop(clean=False)) as b:
        _fill(b)
        with pytest.raises(DiskFull):
            b.append(batch_of(b"x"))
        assert b.run(delete_records_before(b.log, 8)) == 8
        b.threads.advance(CHECK_SECONDS)
        assert len(_segments(b)) == 1


def test_write_to_another_full_disk_does_not_release_the_data_disks_reserved_space() -> None:
    """A log of audit lines on a disk of its own, say."""

    class TwoDisks(CrashFiles):
        def disk_of(self, path: str) -> int:
            return int(not path.startswith(ROOT))

    with broker(files=TwoDisks()) as b:
        b.files.make_directory("/var")
        reserve = DiskReserve(b.files, ROOT, CHECKPOINT_NAME, os.urandom)
        reserve.refill()
        b.files.faults.append(Fault("write", errno.ENOSPC, "/var"))
        with pytest.raises(OSError, match="No space"):
            ReservedFiles(b.files, reserve).open("/var/lines", "new").write((b"x",), 0)
        assert not reserve.full
        assert b.files.size(RESERVE) >= BYTES_MIN


def test_append_only_file_keeps_growing_into_preallocated_blocks_on_a_full_disk(tmp_path: Path) -> None:
    with small_ext4(tmp_path / "disk", 8) as disk:
        file, ahead = OsFiles().open(f"{disk}/lines", "new"), Ahead()
        ahead.keep(file, 0)
        fill(disk / "foreign")
        assert file.size() == 0
        position = 0
        while position < AHEAD_BYTES:
            position += file.write((bytes(5000),), position)
            ahead.keep(file, position)
        with pytest.raises(OSError, match="No space"):
            file.write((bytes(5000),), position)


def test_write_larger_than_the_disk_reserve_does_not_consume_it(b: Broker) -> None:
    """A journal that is rewritten, for example: it would only use up what others need."""
    _fill(b)
    reserve = b.log.context.reserve
    assert reserve is not None
    file = ReservedFiles(b.files, reserve).open(f"{ROOT}/large", "new")
    with pytest.raises(OSError, match="No space"):
        file.write((bytes(4 << 20),), 0)
    assert b.files.size(RESERVE) >= BYTES_MIN
