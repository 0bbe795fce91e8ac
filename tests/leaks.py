"""Fails a test file that leaves a thread or a process running.

A leak takes processor time from later tests, and writes into their logs. So at the end of each file, after
its module fixtures, everything that has started since its beginning must end. These may stay:

- What a session fixture starts while it is set up, and the descendants of those processes. The fixture ends
  them with the session.
- Descendants of processes that are older than the file, such as the brokers of `rivven.testing`'s plugin.
- What starts in a block of `for_the_session`.
- What `_is_shared_helper` and `_is_exempt` list.

Only Python's threads count. Those of native libraries have neither a stack to show nor a known owner.

An orphan has no parent to find it by, and brokers clear the environment of their workers. So our processes
are marked by a resource limit, which survives `exec`, `setsid` and the parent's death. Only Linux can read
another process's limits; elsewhere only threads are checked.
"""

from __future__ import annotations

import os
import resource
import secrets
import signal
import sys
import threading
import time
import traceback
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.heap import warn_of_garbage
from tests.shipped.command import LAUNCHER

WAIT_S = 30.0
"""How long the end of a file waits for threads and processes that are still ending."""

_RLIMIT_LOCKS = 10
"""The limit of file locks. Linux has not enforced it since 2.4, and Python has no name for it."""

_MARK = secrets.randbits(62)

_allowed_threads: set[threading.Thread] = set()
_allowed_pids: set[int] = set()
_first_seen = weakref.WeakKeyDictionary[threading.Thread, str]()
"""The test at whose end each thread first ran."""


def pytest_configure() -> None:
    if sys.platform == "linux":
        resource.setrlimit(_RLIMIT_LOCKS, (_MARK, resource.getrlimit(_RLIMIT_LOCKS)[1]))


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef[Any]) -> Any:
    outlives_the_file = fixturedef.scope in ("session", "package")
    with for_the_session() if outlives_the_file else nullcontext():
        return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    for thread in threading.enumerate():
        _first_seen.setdefault(thread, item.name)
    if values := getattr(item, "funcargs", None):
        values.clear()  # Some threads end when their owner is collected, and pytest would keep it too long.


@pytest.fixture(autouse=True)
def _forget_log_records(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """A logged exception keeps its frames alive, and with them the owners of threads and connections."""
    yield
    caplog.get_records("call").clear()


@contextmanager
def for_the_session() -> Iterator[None]:
    """What starts in this block may outlive the file. A session fixture must end it."""
    threads, pids = _threads(), _pids()
    try:
        yield
    finally:
        _allowed_threads.update(_threads() - threads)
        _allowed_pids.update(_pids() - pids)


@contextmanager
def forbidden(file: str) -> Iterator[None]:
    """Fails if the block leaves a thread or a process running, and kills those processes."""
    _allowed_threads.clear()
    _allowed_threads.update(_threads())
    _allowed_pids.clear()
    _allowed_pids.update(_pids())
    yield
    deadline, pause = time.monotonic() + WAIT_S, 0.002
    while any(leaked := (_threads() - _allowed_threads, _leaked_pids())):
        if time.monotonic() > deadline:
            _fail(file, *leaked)
        time.sleep(pause)
        pause = min(2 * pause, 0.25)
        warn_of_garbage(file)  # It may own an idle thread.


def _fail(file: str, threads: set[threading.Thread], pids: set[int]) -> None:
    reports = [*sorted(map(_describe_thread, threads)), *map(_describe_process, sorted(pids))]
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    summary = f"{file} has leaked {len(threads)} thread(s) and {len(pids)} process(es)"
    pytest.fail("\n\n".join([summary, *reports]), pytrace=False)


def _threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if not _is_exempt(thread)}


def _is_exempt(thread: threading.Thread) -> bool:
    # A native thread that has once called Python stays listed as a dummy, also after its end.
    if isinstance(thread, threading._DummyThread):
        return True
    # It ends up to two seconds after the last file watcher. A leaked watcher shows by its own thread.
    return thread.name == "file-events"


def _pids() -> set[int]:
    """The processes that descend from this one, with orphans and zombies."""
    if sys.platform != "linux":
        return set()
    pids = (int(name) for name in os.listdir("/proc") if name.isdigit())
    return set(filter(_is_marked, pids)) - {os.getpid()}


def _is_marked(pid: int) -> bool:
    try:
        return resource.prlimit(pid, _RLIMIT_LOCKS)[0] == _MARK
    except OSError:  # It has ended, or is another user's.
        return False


def _leaked_pids() -> set[int]:
    return {
        pid
        for pid in _pids() - _allowed_pids
        if _is_running(pid) and not _is_shared_helper(pid) and _allowed_pids.isdisjoint(_ancestors(pid))
    }


def _is_shared_helper(pid: int) -> bool:
    """These start at their first use, and serve every later test."""
    if LAUNCHER._running and pid == LAUNCHER._running[0].pid:  # Its forks have the same command line.
        return True
    # Python starts it for the first spawned process, and has no public way to end it.
    return "multiprocessing.resource_tracker" in _read(pid, "cmdline")


def _is_running(pid: int) -> bool:
    return _state_and_parent(pid)[0] not in "ZX"


def _ancestors(pid: int) -> Iterator[int]:
    while pid := _state_and_parent(pid)[1]:
        yield pid


def _state_and_parent(pid: int) -> tuple[str, int]:
    fields = _read(pid, "stat").rpartition(") ")[2].split()
    return (fields[0], int(fields[1])) if fields else ("X", 0)


def _read(pid: int, name: str) -> str:
    """A file of the process in /proc, which is empty if the process has ended."""
    try:
        return Path(f"/proc/{pid}/{name}").read_text(errors="replace")
    except OSError:
        return ""


def _describe_thread(thread: threading.Thread) -> str:
    frame = sys._current_frames().get(thread.ident or 0)
    stack = "".join(traceback.format_stack(frame)) if frame else ""
    return f"thread {thread.name}, since {_first_seen.get(thread, 'the last teardown')}:\n{stack}"


def _describe_process(pid: int) -> str:
    """A forked command shows the launcher's command line, but its directory or its log names the test."""
    lines = [f"process {pid}: " + _read(pid, "cmdline").replace("\0", " ").strip()]
    for label, link in (("directory", "cwd"), ("output", "fd/1")):
        with suppress(OSError):
            lines.append(f"  {label}: {os.readlink(f'/proc/{pid}/{link}')}")
    return "\n".join(lines)
