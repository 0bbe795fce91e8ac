"""Worker processes: results, failures, death, idleness. Real processes, one at a time.

They are found through /proc, which is why most of this runs on Linux only.
"""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import sys
import threading
import weakref
from importlib import import_module
from pathlib import Path

import pytest

from rivven.core.time_slices import Scheduler
from rivven.errors import CorruptMessage, ErrorCode, InvalidRecord, RivvenError
from rivven.records.batch import Record, build_batch, parse_header
from rivven.records.compression import GZIP, NONE, ZSTD
from rivven.records.decode_errors import InflateLimitExceeded, RecordsUnreadable
from rivven.records.record_checks import RecordRules
from rivven.workers import registry
from rivven.workers.jobs import (
    JobTooLong,
    WorkerFailed,
    WorkerLost,
    WorkersBusy,
    decode_exception,
    encode_exception,
    frame,
    unframe,
)
from rivven.workers.pool import IDLE_SECONDS, WorkerPool
from tests.unit.waiting import until

pytestmark = pytest.mark.medium


on_linux = pytest.mark.skipif(not Path("/proc/self/stat").exists(), reason="needs /proc")
RULES = tuple(RecordRules(keyed=True))
KEYED = build_batch([Record(i, 1000 + i, b"k%d" % i, b"v" * 100) for i in range(200)])


def worker_ids() -> list[int]:
    """Process ids of this process's workers, from /proc."""
    found = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            line = (entry / "cmdline").read_bytes()
            parent = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
        except OSError:
            continue
        if b"rivven.workers.process" in line and parent == os.getpid():
            found.append(int(entry.name))
    return found


def environment_of(process_id: int) -> bytes:
    return Path(f"/proc/{process_id}/environ").read_bytes()


@on_linux
async def test_worker_process_returns_results_as_plain_values() -> None:
    pool = WorkerPool()
    try:
        rewritten = await pool.run("open_and_validate", memoryview(KEYED), RULES, ZSTD, 1 << 20)
        assert parse_header(rewritten).codec == ZSTD
        assert await pool.run("open_and_validate", memoryview(KEYED), RULES, None, 1 << 20) is None
        assert await pool.run("first_offset_with_timestamp", bytes(KEYED), 1150) == (150, 1150)
        assert await pool.run("max_timestamp_offset", bytes(KEYED)) == (199, 1199)
        assert len(worker_ids()) == 1
    finally:
        await pool.close()
    assert worker_ids() == []


@on_linux
async def test_errors_from_a_worker_process_keep_their_type() -> None:
    pool = WorkerPool()
    unkeyed = build_batch([Record(0, 0, None, b"v"), Record(1, 0, b"k", b"v")], codec=GZIP)
    try:
        with pytest.raises(InvalidRecord) as caught:
            await pool.run("open_and_validate", unkeyed, RULES, None, 1 << 20)
        assert [index for index, _ in caught.value.record_errors] == [0]
        with pytest.raises(CorruptMessage):
            await pool.run("open_and_validate", b"short", RULES, None, 1 << 20)
        broken = bytes(unkeyed[:61]) + bytes(len(unkeyed) - 61)
        with pytest.raises(RecordsUnreadable):
            await pool.run("first_offset_with_timestamp", broken, 0)
        with pytest.raises(WorkerFailed, match="TypeError"):
            await pool.run("open_and_validate", 5, RULES, None, 1 << 20)
        with pytest.raises(FileNotFoundError):
            await pool.run("compaction_begin", "aa", ((0, 1, "/nowhere/0.log", 100),), 0, 1, settings())
        assert len(worker_ids()) == 1
    finally:
        await pool.close()


@pytest.fixture
def without_collector():
    was_enabled = gc.isenabled()
    gc.disable()
    yield
    if was_enabled:
        gc.enable()


class DeletedLog:
    """It was deleted during a check for damage. The traceback of that check's error refers to it."""

    def read(self):
        Path("/nowhere/0.log").read_bytes()

    async def check_on_thread(self, pool):
        await pool.run_on_thread(self.read)

    async def check_in_process(self, pool):
        await pool.run("compaction_begin", "aa", ((0, 1, "/nowhere/0.log", 100),), 0, 1, settings())


@pytest.mark.parametrize("check", [DeletedLog.check_on_thread, DeletedLog.check_in_process])
@pytest.mark.parametrize("cancelled", [False, True], ids=["awaited", "cancelled"])
async def test_failed_job_keeps_nothing_of_its_caller_alive(without_collector, check, cancelled) -> None:
    async def fail(log):
        with pytest.raises(TimeoutError if cancelled else FileNotFoundError):
            async with asyncio.timeout(0 if cancelled else None):
                await check(log, pool)

    pool, log = WorkerPool(), DeletedLog()
    remains = weakref.ref(log)
    try:
        await fail(log)
        del log
        await until(lambda: remains() is None, 10)
    finally:
        await pool.close()


def settings() -> tuple[int, int, int, dict[int, int], bytes]:
    return 0, 0, 1 << 20, {}, b"secret"


async def test_refusal_from_a_worker_process_keeps_its_error_code() -> None:
    pool = WorkerPool()
    try:
        with pytest.raises(InvalidRecord) as caught:
            await pool.run("open_and_validate", KEYED, tuple(RecordRules(newest_ms=1100)), None, 1 << 20)
        assert caught.value.code is ErrorCode.INVALID_TIMESTAMP
        assert caught.value.record_errors[0][0] == 101
    finally:
        await pool.close()


async def test_run_on_thread_uses_a_thread_and_starts_no_worker_process() -> None:
    pool = WorkerPool()
    try:
        names = [await pool.run_on_thread(lambda: threading.current_thread().name) for _ in range(2)]
        assert all(name.startswith("opener") for name in names)
        with pytest.raises(KeyError):
            await pool.run_on_thread(lambda: {}["x"])
        assert pool.processes == 0
    finally:
        await pool.close()
    with pytest.raises(WorkerFailed):
        await pool.run_on_thread(lambda: None)


async def test_worker_pool_answers_each_of_several_concurrent_jobs() -> None:
    pool = WorkerPool(max_workers=2)
    try:
        answers = await asyncio.gather(
            *(pool.run("first_offset_with_timestamp", bytes(KEYED), 1000 + i) for i in range(0, 200, 7))
        )
        assert answers == [(i, 1000 + i) for i in range(0, 200, 7)]
        assert 1 <= pool.processes <= 2
    finally:
        await pool.close()


async def test_large_values_cross_the_pipe_to_a_worker_process() -> None:
    pool = WorkerPool()
    large = build_batch([Record(0, 0, b"k", os.urandom(3 << 20))], codec=GZIP)
    try:
        rewritten = await pool.run("open_and_validate", large, RULES, NONE, 1 << 26)
        assert len(rewritten) > 3 << 20
    finally:
        await pool.close()


@on_linux
async def test_dead_worker_process_fails_its_job_and_is_replaced() -> None:
    pool = WorkerPool()
    try:
        await pool.run("max_timestamp_offset", bytes(KEYED))
        (dead,) = worker_ids()
        os.kill(dead, signal.SIGKILL)
        with pytest.raises(WorkerLost) as caught:
            await pool.run("max_timestamp_offset", bytes(KEYED))
        assert caught.value.code is ErrorCode.KAFKA_STORAGE_ERROR
        assert await pool.run("max_timestamp_offset", bytes(KEYED)) == (199, 1199)
        assert worker_ids() not in ([], [dead])
    finally:
        await pool.close()


@pytest.mark.parametrize(
    ("program", "cause"),
    [("exit 3", "with exit code 3"), ("kill -KILL $$", "by signal 9"), (None, "No such file")],
)
async def test_worker_process_that_cannot_start_is_logged_and_counted(
    program, cause, tmp_path, monkeypatch, caplog
) -> None:
    python, failures = tmp_path / "python", []
    if program is not None:
        python.write_text(f"#!/bin/sh\n{program}\n")
        python.chmod(0o700)
    pool = WorkerPool(start_failed=lambda: failures.append(1))
    try:
        with monkeypatch.context() as patch:
            patch.setattr(sys, "executable", str(python))
            with pytest.raises(WorkerLost, match="cannot start"):
                await pool.run("max_timestamp_offset", bytes(KEYED))
        assert "a worker process cannot start" in caplog.text
        assert cause in caplog.text
        assert await pool.run("max_timestamp_offset", bytes(KEYED)) == (199, 1199)
        assert failures == [1]
    finally:
        await pool.close()


@on_linux
async def test_worker_process_is_ended_when_its_job_takes_too_long() -> None:
    pool = WorkerPool(job_seconds_max=30)
    try:
        await pool.run("max_timestamp_offset", bytes(KEYED))
        os.kill(worker_ids()[0], signal.SIGSTOP)
        pool._job_seconds_max = 0.05  # a stopped process never answers
        with pytest.raises(WorkerLost):
            await pool.run("max_timestamp_offset", bytes(KEYED))
        # It has been killed, but the kernel may take a moment to take it off the list.
        await until(lambda: not worker_ids(), 10)
    finally:
        await pool.close()


@on_linux
async def test_idle_worker_process_exits_and_the_next_job_starts_another() -> None:
    pool = WorkerPool(idle_seconds=0.01)
    try:
        for _ in range(2):
            assert await pool.run("max_timestamp_offset", bytes(KEYED)) == (199, 1199)
            await until(lambda: not pool.processes and not worker_ids(), 10)
    finally:
        await pool.close()


async def test_closing_the_worker_pool_waits_for_an_exiting_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its pipes belong to the loop, which may be closed right after."""
    ended: list[int] = []
    closing = asyncio.Event()

    async def late(process: asyncio.subprocess.Process) -> int:
        await closing.wait()
        await asyncio.sleep(0.1)
        ended.append(await wait(process))
        return ended[-1]

    wait = asyncio.subprocess.Process.wait
    monkeypatch.setattr(asyncio.subprocess.Process, "wait", late)
    pool = WorkerPool(idle_seconds=0.01)
    await pool.run("max_timestamp_offset", bytes(KEYED))
    for _ in range(1000):
        if not pool.processes:
            break
        await asyncio.sleep(0.001)
    assert not ended, "it is ending"
    closing.set()
    await pool.close()
    assert set(ended) == {-signal.SIGKILL}


@pytest.mark.parametrize("steps", range(6))
async def test_closing_the_worker_pool_does_not_wait_for_a_job_submitted_at_the_same_time(steps: int) -> None:
    """`steps` of the loop are between the two."""
    pool = WorkerPool()
    await pool.run("max_timestamp_offset", bytes(KEYED))
    job = asyncio.create_task(pool.run("max_timestamp_offset", bytes(KEYED)))
    for _ in range(steps):
        await asyncio.sleep(0)
    await asyncio.wait_for(pool.close(), IDLE_SECONDS / 2)
    (outcome,) = await asyncio.gather(job, return_exceptions=True)
    assert isinstance(outcome, (WorkerFailed, WorkerLost)) or outcome == (199, 1199)


async def test_closed_worker_pool_refuses_new_jobs_and_fails_queued_ones() -> None:
    pool = WorkerPool()
    waiting = [asyncio.create_task(pool.run("max_timestamp_offset", bytes(KEYED))) for _ in range(3)]
    await asyncio.sleep(0)
    await pool.close()
    outcomes = await asyncio.gather(*waiting, return_exceptions=True)
    assert [type(outcome) for outcome in outcomes] == [WorkerLost] * 3
    with pytest.raises(WorkerFailed, match="stopped"):
        await pool.run("max_timestamp_offset", bytes(KEYED))


async def test_worker_pool_queue_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rivven.workers.pool.JOBS_WAITING_MAX", 2)
    pool = WorkerPool()
    waiting = [asyncio.create_task(pool.run("max_timestamp_offset", bytes(KEYED))) for _ in range(2)]
    await asyncio.sleep(0)  # both are queued, the worker's task has not begun
    with pytest.raises(WorkersBusy):
        await pool.run("max_timestamp_offset", bytes(KEYED))
    assert await asyncio.gather(*waiting) == [(199, 1199)] * 2
    await pool.close()


async def asked_by(who, pool):
    Scheduler().begin(who)
    return await pool.run("max_timestamp_offset", bytes(KEYED))


@on_linux
async def test_principal_with_a_stuck_worker_job_and_a_full_queue_delays_no_other(monkeypatch) -> None:
    monkeypatch.setattr("rivven.workers.pool.JOBS_WAITING_MAX", 20)
    pool = WorkerPool(2)
    try:
        await asked_by("greedy", pool)
        os.kill(stuck := worker_ids()[0], signal.SIGSTOP)
        waiting = [asyncio.create_task(asked_by("greedy", pool)) for _ in range(20)]
        await asyncio.sleep(0)
        assert await asked_by("other", pool) == (199, 1199)
        assert [type(task.exception()) for task in waiting if task.done()] == [WorkersBusy] * 2
        os.kill(stuck, signal.SIGCONT)
        assert await asyncio.gather(*waiting[:18]) == [(199, 1199)] * 18
    finally:
        await pool.close()


async def test_worker_process_exits_with_its_broker() -> None:
    """Closing its standard input is what the end of the broker looks like."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "rivven.workers.process",
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.DEVNULL,
    )
    assert process.stdin is not None
    process.stdin.close()
    assert await asyncio.wait_for(process.wait(), 10) == 0


@on_linux
async def test_worker_process_gets_no_secrets_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RIVVEN_PASSWORD", "canary")
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    monkeypatch.setenv("PYTHONPYCACHEPREFIX", "bytecode")
    pool = WorkerPool()
    try:
        await pool.run("max_timestamp_offset", bytes(KEYED))
        (worker,) = worker_ids()
        assert b"canary" not in environment_of(worker)
        assert b"PYTHONDONTWRITEBYTECODE=1" in environment_of(worker)
        assert b"PYTHONPYCACHEPREFIX=bytecode" in environment_of(worker)
    finally:
        await pool.close()


def test_worker_pool_runs_only_listed_functions() -> None:
    import_module("rivven.app.broker")  # It imports every package that registers jobs.
    for name in registry.JOBS:
        assert callable(registry.find_job(name))
    with pytest.raises(KeyError):
        registry.find_job("system")


@pytest.mark.parametrize(
    "error",
    [
        InvalidRecord("bad", ((3, "why"),)),
        CorruptMessage("crc"),
        InflateLimitExceeded("big"),
        RecordsUnreadable("odd"),
        JobTooLong("over"),
        RivvenError("other", ErrorCode.INVALID_CONFIG),
        OSError(28, "No space left on device", "/x"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_errors_survive_the_pipe_from_a_worker_process(error: Exception) -> None:
    back = decode_exception(*unframe(frame(encode_exception(error))[4:]))
    assert isinstance(error, type(back))
    assert str(back) == str(error)
    assert getattr(back, "code", None) == getattr(error, "code", None)
    assert getattr(back, "record_errors", ()) == getattr(error, "record_errors", ())


def test_worker_pool_refuses_values_that_cannot_be_serialised() -> None:
    with pytest.raises(WorkerFailed):
        frame(object())


async def test_worker_pool_copies_job_arguments_only_at_dispatch_and_never_after_cancellation() -> None:
    pool = WorkerPool()
    try:
        first = asyncio.create_task(pool.run("max_timestamp_offset", bytes(KEYED)))
        buffer = bytearray(KEYED)
        second = asyncio.create_task(pool.run("max_timestamp_offset", memoryview(buffer)))
        await asyncio.sleep(0)
        second.cancel()
        buffer[:] = bytes(len(buffer))  # somebody else's by now: as a job it would fail
        last = parse_header(KEYED).max_timestamp
        assert tuple(await first) == (199, last)
        assert tuple(await pool.run("max_timestamp_offset", memoryview(KEYED))) == (199, last)
        assert pool.processes == 1
    finally:
        await pool.close()
