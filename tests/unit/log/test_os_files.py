"""The real file system and real threads."""

from __future__ import annotations

import asyncio
import errno
import os
import stat
import sys
import threading
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from uuid import uuid4

import pytest

from rivven.clock import SystemClock
from rivven.config.topic_settings import TopicConfig
from rivven.log.directory import LogDirectory
from rivven.log.files import OsFiles
from rivven.log.identity import DirectoryLocked
from rivven.records.batch import parse_header
from rivven.workers.threads import LoopThreads, ThreadWorker
from tests.unit.descriptors import DIRECTORY, open_files
from tests.unit.log.harness import batch_of


def test_log_files_are_created_with_owner_only_permissions(tmp_path: Path) -> None:
    files = OsFiles()
    files.make_directory(f"{tmp_path}/d")
    files.open(f"{tmp_path}/d/f", "new")
    assert stat.S_IMODE(os.stat(tmp_path / "d").st_mode) == 0o700
    assert stat.S_IMODE(os.stat(tmp_path / "d/f").st_mode) == 0o600


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("target", ["file", "directory"])
def test_sync_makes_the_system_call_on_its_own_file_and_never_retries_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, target: str, fails: bool
) -> None:
    synced: list[int] = []

    def record(fd: int) -> None:
        synced.append(os.fstat(fd).st_ino)
        if fails:
            raise OSError(errno.EIO, "lost")

    files = OsFiles()
    path = str(tmp_path / target)
    if target == "file":
        sync = files.open(path, "create").sync
    else:
        files.make_directory(path)
        sync = partial(files.sync_directory, path)
    monkeypatch.setattr("rivven.log.files._FULLFSYNC", None)
    monkeypatch.setattr(os, "fsync", record)
    monkeypatch.setattr(os, "fdatasync", record, raising=False)
    for _ in range(2):
        with pytest.raises(OSError, match="lost") if fails else nullcontext():
            sync()
    assert synced == [os.stat(path).st_ino] * 2


@pytest.mark.parametrize(("code", "falls_back"), [(errno.ENOTSUP, True), (errno.EIO, False)])
def test_full_sync_of_macos_falls_back_to_fsync_only_if_the_volume_lacks_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, falls_back: bool
) -> None:
    def refuse(*_: int) -> None:
        raise OSError(code, os.strerror(code))

    file = OsFiles().open(f"{tmp_path}/f", "create")
    synced: list[int] = []
    with monkeypatch.context() as macos:
        macos.setattr("rivven.log.files._FULLFSYNC", 51)
        macos.setattr("fcntl.fcntl", refuse)
        macos.setattr(os, "fsync", synced.append)
        with nullcontext() if falls_back else pytest.raises(OSError, match=os.strerror(code)):
            file.sync()
    assert len(synced) == falls_back


def test_file_wrapper_reads_and_writes_at_given_positions(tmp_path: Path) -> None:
    file = OsFiles().open(f"{tmp_path}/f", "create")
    assert file.write((b"abc", memoryview(b"def")), 2) == 6
    assert file.write((b"XY",), 0) == 2
    assert file.read(100, 0) == b"XYabcdef"
    assert file.read(2, 3) == b"bc"
    assert file.read(5, 100) == b""
    file.sync()
    file.truncate(4)
    assert file.size() == 4
    cached = file.read_cached(10, 1)
    assert cached is None or bytes(cached) == b"Yab"
    file.forget_cached(0)
    assert file.read(10, 0) == b"XYab"


@pytest.mark.skipif(not DIRECTORY.exists(), reason="looks for descriptors in /proc (Linux)")
def test_file_wrapper_closes_its_descriptor_when_its_last_reference_is_dropped(tmp_path: Path) -> None:
    file = OsFiles().open(f"{tmp_path}/f", "create")
    assert f"{tmp_path}/f" in open_files()
    del file
    assert f"{tmp_path}/f" not in open_files()


def test_large_file_writes_complete_however_many_system_calls_they_take(tmp_path: Path) -> None:
    file = OsFiles().open(f"{tmp_path}/f", "create")
    sizes = [10, 3_000_000, 1, 0, 1 << 20, 700_000, 700_000]
    parts = [bytes([number]) * size for number, size in enumerate(sizes)]
    assert file.write([memoryview(part) for part in parts], 7) == sum(sizes)
    assert file.read(10_000_000, 7) == b"".join(parts)
    assert file.write((parts[1],), 0) == 3_000_000
    assert file.read(3_000_000, 0) == parts[1]


def test_large_file_write_that_fails_midway_is_reported_as_a_short_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = OsFiles().open(f"{tmp_path}/f", "create")
    calls: list[int] = []
    real = os.pwritev

    def full_disk(fd: int, buffers: list[memoryview], position: int) -> int:
        calls.append(position)
        if len(calls) > 2:
            raise OSError(errno.ENOSPC, "full")
        return real(fd, buffers, position)

    monkeypatch.setattr(os, "pwritev", full_disk)
    assert file.write((bytes(5 << 20),), 0) == 2 << 20
    with pytest.raises(OSError, match="full"):
        file.write((bytes(5 << 20),), 0)


@pytest.mark.parametrize("mode", ["read", "write"])
def test_opening_a_missing_file_does_not_create_it(tmp_path: Path, mode: str) -> None:
    with pytest.raises(FileNotFoundError):
        OsFiles().open(f"{tmp_path}/f", mode)  # type: ignore[arg-type]
    OsFiles().open(f"{tmp_path}/f", "new")
    with pytest.raises(FileExistsError):
        OsFiles().open(f"{tmp_path}/f", "new")


def test_file_system_wrapper_renames_lists_and_removes_files_and_directories(tmp_path: Path) -> None:
    files = OsFiles()
    files.open(f"{tmp_path}/a", "new").write((b"12",), 0)
    files.rename(f"{tmp_path}/a", f"{tmp_path}/b")
    assert files.list(str(tmp_path)) == ["b"] and files.exists(f"{tmp_path}/b")
    assert files.size(f"{tmp_path}/b") == 2
    files.sync_directory(str(tmp_path))
    assert files.sync_all(str(tmp_path)) in (True, False)
    assert files.free_bytes(str(tmp_path)) > 0
    files.remove(f"{tmp_path}/b")
    files.make_directory(f"{tmp_path}/d")
    files.remove_directory(f"{tmp_path}/d")
    assert files.list(str(tmp_path)) == []


def test_file_lock_excludes_others_until_it_is_released(tmp_path: Path) -> None:
    files = OsFiles()
    lock = files.lock(f"{tmp_path}/lock")
    assert lock is not None
    assert files.lock(f"{tmp_path}/lock") is None
    lock.release()
    lock.release()
    again = files.lock(f"{tmp_path}/lock")
    assert again is not None
    again.release()


def test_worker_thread_runs_jobs_in_order_and_survives_a_failing_job(
    caplog: pytest.LogCaptureFixture,
) -> None:
    worker = ThreadWorker("test")
    seen: list[tuple[int, bool]] = []
    main = threading.get_ident()

    def fail() -> None:
        raise ValueError("a job's bug")

    for number in range(5):
        worker.submit(lambda number=number: seen.append((number, threading.get_ident() == main)))  # type: ignore[misc]
        worker.submit(fail)
    worker.close()
    assert seen == [(number, False) for number in range(5)]
    assert "a job's bug" in caplog.text
    with pytest.raises(RuntimeError):
        worker.submit(fail)


async def _open(path: Path) -> LogDirectory:
    threads = LoopThreads(asyncio.get_running_loop())
    return LogDirectory.open(str(path), OsFiles(), threads, SystemClock(), node_id=1)


async def test_log_on_a_real_disk_appends_reads_and_deletes_partitions(tmp_path: Path) -> None:
    path = tmp_path / "parent" / "data"
    topic = uuid4()
    config = TopicConfig(segment_bytes=5000)
    directory = await _open(path)
    with pytest.raises(DirectoryLocked):
        await _open(path)
    logs = await directory.open_partitions(topic, range(8), config)
    for _ in range(20):
        for log in logs:
            batch = batch_of(b"x" * 500)
            log.writer.append(batch, parse_header(batch), SystemClock().now_ms())
        await logs[0].writer.flush()
    for log in logs:
        await log.writer.flush()
        assert log.durable_end == 20 and len(log.usable().segments) > 1
    await directory.close(clean=False)

    directory = await _open(path)
    logs = await directory.open_partitions(topic, range(8), config)
    assert all(log.online and log.log_end_offset == 20 and log.leader_epoch == 0 for log in logs)
    await directory.close()

    directory = await _open(path)
    assert directory.was_clean
    (log,) = await directory.open_partitions(topic, [3], config)
    offset = 0
    while offset < 20:
        result = log.reader.read(offset, 1000, 20, at_least_one=True)
        if result is None:
            result = await log.reader.read_from_disk(offset, 1000, 20, at_least_one=True)
        assert result.next_offset > offset
        offset = result.next_offset
    await directory.delete_partition(topic, 3)
    await directory.close()
    assert f"{topic}-3" not in os.listdir(path / "partitions")


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells which pages are cached")
def test_cached_bytes_are_read_on_a_python_without_the_flag_for_reads_that_do_not_wait(tmp_path, monkeypatch):
    monkeypatch.setattr("rivven.log.files._NOWAIT", 0)
    file = OsFiles().open(str(tmp_path / "segment"), "create")
    file.write([b"0123456789"], 0)
    assert file.read_cached(4, 2) == b"2345"
    assert file.read_cached(4, 1 << 20) is None
