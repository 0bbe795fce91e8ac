"""Every failed sync takes the directory offline, whoever has called it and whatever it made of the error."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from rivven.app.storage import Storage
from rivven.clock import SystemClock
from rivven.config.models import Config
from rivven.log import files
from rivven.log.checkpoint import ENDS_NAME, SYNC_SECONDS
from rivven.log.committer import SYNCFS_FROM
from rivven.telemetry import Metrics
from rivven.testing.files import Fault
from rivven.workers import jobs as worker_jobs
from rivven.workers import pool as workers
from rivven.workers import process as worker
from rivven.workers.jobs import job_request, length_prefix, unframe
from tests.unit.log.harness import DIRECTORY, ROOT, batch_of, broker
from tests.unit.waiting import until

CALLS = {
    "sync": lambda disk: disk.open(f"{ROOT}/any", "create").sync(),
    "sync_directory": lambda disk: disk.sync_directory(DIRECTORY),
    "sync_all": lambda disk: disk.sync_all(ROOT),
}


def no_space(*_: object) -> None:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC, errno.EDQUOT])
@pytest.mark.parametrize("operation", CALLS)
def test_failed_sync_takes_the_directory_offline_even_if_the_caller_swallows_the_error(
    operation: str, code: int
) -> None:
    with broker() as b:
        b.commit(batch_of(b"stored"))
        b.append(batch_of(b"its pages may be lost"))
        b.files.faults.append(Fault(operation, code))
        with suppress(OSError):
            CALLS[operation](b.directory.files)
        b.settle()
        assert not b.directory.online and b.log.durable_end == 1


def test_group_commit_after_a_failed_fsync_records_no_new_synced_offset() -> None:
    with broker() as b:
        b.commit(batch_of(b"stored"))
        noted = b.files.content(f"{ROOT}/{ENDS_NAME}")
        b.append(batch_of(b"its pages may be lost"))
        while not b.directory.committer.running:
            b.threads.step()
        b.files.faults.append(Fault("sync_all", errno.ENOSPC))
        with suppress(OSError):
            b.directory.files.sync_all(ROOT)
        b.settle()
        assert b.files.content(f"{ROOT}/{ENDS_NAME}") == noted


def test_enospc_from_the_sync_of_leader_epochs_takes_the_directory_offline() -> None:
    with broker() as b:
        b.directory.become_replicated()
        for log in [b.open(number) for number in range(SYNCFS_FROM)]:
            log.begin_epoch(3, 0)
            b.append(batch_of(b"x"), log)
        b.settle()
        b.files.faults.append(Fault("sync_all", errno.ENOSPC))
        b.threads.advance(1)
        assert not b.directory.online


def test_failed_periodic_sync_of_synced_offsets_takes_the_directory_offline() -> None:
    with broker() as b:
        b.commit(batch_of(b"stored"))
        b.files.faults.append(Fault("sync", path=ENDS_NAME))
        b.threads.advance(SYNC_SECONDS)
        assert not b.directory.online


def test_sync_of_a_missing_directory_does_not_take_the_log_directory_offline() -> None:
    with broker() as b:
        with pytest.raises(FileNotFoundError):
            b.directory.files.sync_directory(f"{ROOT}/deleted")
        b.settle()
        assert b.directory.online


@pytest.mark.parametrize("caller", ["reserve", "audit", "keys", "audit on another disk"])
async def test_failed_sync_outside_the_log_takes_storage_offline_only_on_the_same_disk(
    caller: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    listeners = [{"name": "clients", "bind": "127.0.0.1:1", "protocol": "PLAINTEXT"}]
    config = Config.model_validate({"insecure": True, "data_dir": tmp_path / "data", "listeners": listeners})
    storage = Storage(config, SystemClock(), Metrics(), workers.WorkerPool())
    directory, elsewhere = storage.open(), caller == "audit on another disk"
    try:
        await until(lambda: storage.reserve.has_full_size and not directory._space._refilling)
        monkeypatch.setattr(files, "_sync_data", no_space)
        monkeypatch.setattr(files.OsFiles, "disk_of", lambda _, path: elsewhere and path.endswith("beside"))
        if caller == "reserve":
            os.truncate(config.data_dir / "disk-reserve", 0)
            storage.reserve.refill()
        else:
            with pytest.raises(OSError, match="No space"):
                (storage._private if caller == "keys" else storage.files).open(
                    f"{tmp_path}/beside", "new"
                ).sync()
        await directory._context.run_to_completion(directory.forget_deleted())
        assert storage.online == elsewhere
    finally:
        monkeypatch.undo()
        await storage.close()


async def test_worker_process_reports_a_failed_sync_to_the_broker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The worker's side runs in this process, where its sync can be made to fail."""

    async def ask(request: bytes) -> object:
        return unframe(worker.run_job(request[length_prefix.size :])[length_prefix.size :])

    async def start(_niceness: int) -> object:
        return SimpleNamespace(ask=ask, end=lambda: ask(job_request("answer_ready", ())))

    source, target, failed = tmp_path / "source", str(tmp_path / "target"), []
    source.write_bytes(batch_of(b"x"))
    monkeypatch.setattr(workers._Process, "start", start)
    monkeypatch.setattr(files, "_sync_data", no_space)
    pool = workers.WorkerPool(sync_failed=lambda path, error: failed.append((path, error.errno)))
    try:
        fields = (0, 1, str(source), source.stat().st_size)
        with pytest.raises(OSError, match="No space"):
            await pool.run("reencrypt_part", fields, 0, (target,), 0, 1 << 20)
        assert await pool.run("answer_ready") is None
        assert failed == [(target, errno.ENOSPC)] and not worker_jobs.failed_syncs
    finally:
        await pool.close()
