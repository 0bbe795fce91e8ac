"""What start-up says when it is refused, and what it asks of its process."""

import asyncio
import ctypes
import errno
import gc
import json
import platform
import resource
import subprocess
import sys
import weakref
from pathlib import Path
from types import SimpleNamespace

import pytest

from rivven.app.process_tuning import (
    OBJECTS_TO_SETTLE,
    SWITCH_INTERVAL_S,
    freeze_after_growth,
    freeze_startup_objects,
    raise_descriptor_limit,
    trim_heap_after_floods,
)
from rivven.app.serve import announce_ready, print_failure
from rivven.app.storage import open_files
from rivven.core.allocator import bound_allocator
from rivven.core.start_failures import ExitCode, StartFailed, address_failure
from tests.unit.waiting import until


@pytest.mark.parametrize(
    ("number", "hint"),
    [
        (errno.EADDRINUSE, "another process"),
        (errno.EACCES, "below 1024"),
        (errno.EADDRNOTAVAIL, "does not have that address"),
        (errno.EAFNOSUPPORT, "check the listener"),
    ],
)
def test_listener_bind_failure_gives_an_exit_code_reason_and_hint(number: int, hint: str) -> None:
    failure = address_failure("main", "127.0.0.1:9092", OSError(number, "reason"))
    assert failure.exit_code is ExitCode.ADDRESS
    assert str(failure) == "cannot listen on 127.0.0.1:9092 (listener main): reason"
    assert hint in failure.hint


def test_refused_start_prints_one_line_and_a_hint(capsys: pytest.CaptureFixture[str]) -> None:
    print_failure(StartFailed("the disk is gone", "buy another", ExitCode.STORAGE))
    assert capsys.readouterr().err == "rivven: the disk is gone\n  hint: buy another\n"


def test_ready_file_is_written_atomically(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    facts: dict[str, object] = {"event": "ready", "listeners": {"main": "127.0.0.1:1"}}
    announce_ready(facts, tmp_path / "ready.json")
    assert [path.name for path in tmp_path.iterdir()] == ["ready.json"]
    assert json.loads((tmp_path / "ready.json").read_text()) == facts
    announce_ready(facts, None)
    assert json.loads(capsys.readouterr().out) == facts


def test_start_raises_the_file_descriptor_limit_to_the_hard_limit() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 512), hard))
    try:
        assert raise_descriptor_limit() == hard == resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        assert raise_descriptor_limit() == hard
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.medium
def test_startup_tuning_freezes_gc_objects_and_sets_the_thread_switch_interval() -> None:
    before, frozen = sys.getswitchinterval(), gc.get_freeze_count()
    try:
        freeze_startup_objects()
        assert gc.get_freeze_count() > frozen
        assert sys.getswitchinterval() == pytest.approx(SWITCH_INTERVAL_S)
    finally:
        sys.setswitchinterval(before)


async def test_gc_freeze_runs_at_a_full_collection_only_after_enough_new_objects(monkeypatch) -> None:
    objects, frozen_at = [0], []
    monkeypatch.setattr(gc, "freeze", lambda: frozen_at.append(objects[-1]))
    settling = asyncio.ensure_future(freeze_after_growth(lambda: objects[-1]))
    await asyncio.sleep(0)
    for count in (OBJECTS_TO_SETTLE, OBJECTS_TO_SETTLE + 1, OBJECTS_TO_SETTLE + 2):
        objects.append(count)
        gc.collect()
    settling.cancel()
    assert frozen_at == [OBJECTS_TO_SETTLE + 1]


@pytest.mark.medium
@pytest.mark.parametrize("change", ["waves", "deletion"])
async def test_cycle_that_a_freeze_has_caught_is_freed_at_the_next_thaw(monkeypatch, change) -> None:
    class Cycle:
        def __init__(self):
            self.itself = self

    monkeypatch.setattr("rivven.app.process_tuning.THAW_SECONDS", 0.001)
    objects, cycle = [2 * OBJECTS_TO_SETTLE], Cycle()
    alive = weakref.ref(cycle)
    settling = asyncio.ensure_future(freeze_after_growth(lambda: objects[-1]))
    await asyncio.sleep(0)
    if change == "waves":
        objects.append(4 * OBJECTS_TO_SETTLE)
        gc.collect()
        objects.append(objects[0])
    else:
        gc.freeze()
        objects.append(0)
    del cycle
    gc.collect()
    assert alive() is not None
    try:
        await until(lambda: alive() is None)
    finally:
        settling.cancel()


async def test_frozen_objects_are_not_searched_while_nothing_grows_or_is_deleted(monkeypatch) -> None:
    looks, thaws = [], []
    monkeypatch.setattr("rivven.app.process_tuning.THAW_SECONDS", 0.001)
    monkeypatch.setattr(gc, "unfreeze", lambda: thaws.append(None))
    settling = asyncio.ensure_future(freeze_after_growth(lambda: looks.append(None) or 1_000_000))
    await until(lambda: len(looks) > 3)
    settling.cancel()
    assert not thaws


async def test_heap_is_trimmed_once_after_a_flood_has_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    flooded, busy, trims = asyncio.Event(), [False, True, True], []
    libc = SimpleNamespace(malloc_trim=lambda _: trims.append(len(busy)))
    monkeypatch.setattr(ctypes, "CDLL", lambda _: libc)
    monkeypatch.setattr("rivven.app.process_tuning.CALM_SECONDS", 0)
    trimming = asyncio.ensure_future(trim_heap_after_floods(flooded, busy.pop))
    flooded.set()
    await until(lambda: trims)
    trimming.cancel()
    assert trims == [0]


ALLOCATING_THREAD = """
import ctypes, threading
from rivven.core.allocator import bound_allocator
bound_allocator()
thread = threading.Thread(target=bytearray, args=(1 << 20,))
thread.start()
thread.join()
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has these settings")
def test_threads_share_one_heap() -> None:
    done = subprocess.run(
        [sys.executable, "-c", ALLOCATING_THREAD], capture_output=True, text=True, check=True
    )
    assert done.stderr.count("Arena ") == 1


def test_allocator_tuning_is_skipped_when_libc_has_no_mallopt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ctypes, "CDLL", lambda _name: object())
    bound_allocator()


@pytest.mark.parametrize(
    ("limit", "files"), [(0, 4096), (256, 64), (1024, 128), (20_000, 2500), (1 << 20, 4096)]
)
def test_limit_on_open_log_files_leaves_file_descriptors_for_connections(limit: int, files: int) -> None:
    assert open_files(limit) == files
