"""Watches files that may change while the broker runs: certificates, users, roles and policies.

A watcher calls back when the content of its files has changed. Events of the file system only say when to
check, and a slow poll finds what they miss. Where events are incomplete, as on a network file system, the
files are polled several times a second.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import hashlib
import logging
import math
import os
import queue
import threading
import weakref
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from rivven.core.file_events import EVENTS, EventListener, FileEvents
from rivven.core.watched_directories import WatchedDirectory, directories_to_watch

INTERVAL_S = 0.25
"""The shortest time between two checks. A revocation in a file must take effect within a second."""

SLOW_S = 2.0
"""The poll interval while events work. It finds a change whose event was lost."""

SETTLE_S = 0.05
"""A change counts once the file has been stable for this time. A file that is written in place is briefly
empty or partial, and half a deny-list is still a valid list."""

SETTLE_CHECKS_MAX = 5
"""After this many checks, a file that keeps changing is accepted as it is."""

FILES_MAX = 10_000
"""The most files that one watcher checks. Further files are ignored."""

FILE_BYTES_MAX = 64 << 20
"""Larger files are compared by size and times alone: hashing them would hold a thread for a second."""

HANGS_S = 5.0
"""A check that takes this long is logged, because no change is seen until it ends."""

_log = logging.getLogger("rivven.files")

_Calls = queue.SimpleQueue[Callable[[], None] | None]


class Signature(NamedTuple):
    """What shows, without reading a file, that it has changed."""

    inode: int
    size: int
    modified_ns: int
    changed_ns: int


def signature_of(path: Path) -> Signature | None:
    """Returns None for a file that is missing or out of reach. Blocks."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return Signature(status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)


class WatchedFiles:
    """Calls `changed` after the content of the files that `paths()` lists has changed, or the list has.

    `paths` is called at every check, so a directory's listing is followed. `changed` may be a coroutine
    function; it is never called again before it has ended, and its failure is logged, not fatal. With
    `reread_s` the content is compared at that interval even if the files seem unchanged. `slow_s` is the poll
    interval while events work. `refused` has a line for each file whose content is not in force.

    Files are checked on the watcher's own thread (`paths` is called there too): a network file system that
    hangs then holds up this watcher, and nobody else.
    """

    def __init__(
        self,
        name: str,
        paths: Callable[[], Iterable[Path]],
        changed: Callable[[], Awaitable[None] | None],
        interval_s: float = INTERVAL_S,
        reread_s: float | None = None,
        slow_s: float = SLOW_S,
        events: FileEvents = EVENTS,
        refused: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        self._name = name
        self._paths = paths
        self._changed = changed
        self._interval_s = interval_s
        self._reread_s = math.inf if reread_s is None else reread_s
        self._unread_s = 0.0
        self._slow_s = slow_s
        self._events = events
        self._refused = refused
        self._has_failed = False
        self._polling = asyncio.Lock()
        self._signatures: dict[Path, Signature | None] = {}
        self._digest = b""
        self._calls: _Calls = queue.SimpleQueue()  # at most one waits
        self._thread: threading.Thread | None = None

    def paths(self) -> list[Path]:
        """The files that are watched now. Blocks."""
        return list(islice(self._paths(), FILES_MAX))

    def forget(self) -> None:
        """Call `changed` at the next reread (`reread_s`) even without a change. Refused content may become
        usable later, such as a certificate that is valid from tomorrow."""
        self._digest = b""

    def mark(self) -> None:
        """Record the current state of the files. This is called once, before the first load."""
        self._signatures = self._stat_files()
        self._digest = self._read(self._signatures)

    async def run(self) -> None:
        """Watch until cancelled."""
        _RUNNING.append(self)
        try:
            with self._events.listener() as listener:
                while True:
                    rested_s = await self._wait_for_next_check(listener)
                    async with self._polling:
                        await self.poll_once(rested_s)
                        listener.listen(await self._run_on_thread(self._directories))
        finally:
            _RUNNING.remove(self)

    async def reload(self) -> list[str]:
        """Checks the files for changes now, retries those whose content was refused, and returns a line for
        each that is still refused.
        """
        async with self._polling:
            if self._has_failed or any(self._refused()):
                self.forget()
            await self.poll_once(math.inf)
            return self.refused()

    async def check(self) -> None:
        """Checks the files for changes now. Unlike `reload`, it does not retry what was refused."""
        async with self._polling:
            await self.poll_once(0)

    def refused(self) -> list[str]:
        """Returns a line for each file whose content is not in force."""
        refused = list(self._refused())
        if self._has_failed and not refused:
            return [f"{self._name}: the change was not taken over; the broker's log says why"]
        return refused

    async def _wait_for_next_check(self, listener: EventListener) -> float:
        """Waits until the next check of the files is due, and returns the seconds waited."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        if listener.is_watching:
            await listener.wait_for_change(max(0.0, min(self._slow_s, self._reread_s - self._unread_s)))
        # After a quiet period the first event causes a check at once. Many events never cause more checks
        # than polling would.
        if (rested_s := loop.time() - began) < self._interval_s:
            await asyncio.sleep(self._interval_s - rested_s)
        return loop.time() - began

    def _directories(self) -> frozenset[WatchedDirectory]:
        """The directories whose events cover all checked files, or none if a change could be missed."""
        found = directories_to_watch(self._signatures)
        return found.directories if found.notifies else frozenset()

    async def poll_once(self, rested_s: float | None = None) -> bool:
        """Check once, given the time since the last check (usually `interval_s`). Return whether `changed`
        was called."""
        self._unread_s += self._interval_s if rested_s is None else rested_s
        signatures = await self._run_on_thread(self._stat_files)
        if signatures == self._signatures and not self._reread_due():
            return False
        if signatures != self._signatures:
            signatures = await self._wait_until_stable(signatures)
        digest = await self._run_on_thread(lambda: self._read(signatures))
        # Record the state from before the read, so that the next check notices a write in between.
        self._signatures = signatures
        if digest == self._digest:
            return False
        self._digest = digest
        self._has_failed = False
        try:
            outcome = self._changed()
            if outcome is not None:
                await outcome
        except Exception:  # noqa: BLE001 - the next change must be seen whatever became of this one
            self._has_failed = True
            _log.exception("%s changed, but taking over the change failed", self._name)
        return True

    def _reread_due(self) -> bool:
        if self._unread_s < self._reread_s:
            return False
        self._unread_s = 0.0
        return True

    async def _wait_until_stable(
        self, signatures: dict[Path, Signature | None]
    ) -> dict[Path, Signature | None]:
        """Wait until the files stop changing, for a bounded time, and return their signatures."""
        for _ in range(SETTLE_CHECKS_MAX):
            before = signatures
            await asyncio.sleep(SETTLE_S)
            signatures = await self._run_on_thread(self._stat_files)
            if signatures == before:
                break
        return signatures

    async def _run_on_thread[Result](self, function: Callable[[], Result]) -> Result:
        """Run `function` on this watcher's own thread and return its result."""
        if self._thread is None:
            # A daemon thread, so that it cannot block the broker's shutdown if it hangs.
            self._thread = threading.Thread(
                target=_run_checker_thread, args=(self._calls,), name=f"files-{self._name}", daemon=True
            )
            self._thread.start()
            weakref.finalize(self, self._calls.put, None)
        found: concurrent.futures.Future[Result] = concurrent.futures.Future()
        self._calls.put(lambda: _call_into_future(function, found))
        waiting = asyncio.wrap_future(found)
        done, _ = await asyncio.wait({waiting}, timeout=HANGS_S)
        if not done:
            _log.error("%s: the file system does not answer; changes are not seen until it does", self._name)
            await asyncio.wait({waiting})
            _log.info("%s: the file system answers again", self._name)
        return waiting.result()

    def _stat_files(self) -> dict[Path, Signature | None]:
        found: dict[Path, Signature | None] = {}
        for path in self._paths():
            if len(found) >= FILES_MAX:
                break
            found[path] = signature_of(path)
        return found

    def _read(self, signatures: dict[Path, Signature | None]) -> bytes:
        digest = hashlib.sha256()
        for path, signature in signatures.items():
            digest.update(f"{path}\0".encode(errors="surrogateescape"))
            if signature is None:
                continue
            if signature.size > FILE_BYTES_MAX:
                digest.update(repr(signature).encode())
                continue
            try:
                # Reading a pipe would block this thread, and the shutdown, until somebody writes to it.
                content = path.read_bytes() if path.is_file() else None
            except OSError:
                content = None
            digest.update(b"unreadable" if content is None else hashlib.sha256(content).digest())
        return digest.digest()


_RUNNING: list[WatchedFiles] = []


def watched_paths() -> list[Path]:
    """Returns every watched file of this process. Blocks."""
    return [path for watched in _RUNNING.copy() for path in watched.paths()]


async def reload_all() -> list[str]:
    """Reload every watched file of this process, and return a line for each that is refused."""
    found = await asyncio.gather(*(watched.reload() for watched in _RUNNING))
    return [line for lines in found for line in lines]


async def check_all() -> None:
    """Takes over, or refuses, every change that no watcher of this process has seen yet."""
    await asyncio.gather(*(watched.check() for watched in _RUNNING))


def refused_changes() -> list[str]:
    """Returns a line for each watched file of this process whose content is not in force."""
    return [line for watched in _RUNNING.copy() for line in watched.refused()]


def _run_checker_thread(calls: _Calls) -> None:
    """Runs the thread that checks one watcher's files. It must hold no reference that keeps the watcher
    alive."""
    while (call := calls.get()) is not None:
        call()
        del call


def _call_into_future[Result](
    function: Callable[[], Result], found: concurrent.futures.Future[Result]
) -> None:
    if not found.set_running_or_notify_cancel():
        return
    try:
        found.set_result(function())
    except BaseException as error:  # noqa: BLE001 - the caller receives it
        found.set_exception(error)
