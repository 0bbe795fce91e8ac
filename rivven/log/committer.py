"""Group commit: one thread per log directory syncs all pending writes, in rounds.

Objects on the event loop (`Syncable`: partition logs, the metadata journal, the checkpoint) mark themselves
dirty. Each adds its files to the round's plan. The thread syncs those, and one callback on the loop notifies
all. A failed sync fails the whole directory permanently: the kernel may have dropped the pages, so a retry
would report a durability that does not exist. The committer never retries and never truncates; it only waits
when no file descriptor is free (`descriptor_shortage`), as no sync has begun then.

With unsynced writes, the next round is in one of three states: behind the running round, scheduled for the
end of this iteration of the loop, or paused for other producers (`round_pacing`). A timer ends every pause.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

from rivven.log.descriptor_shortage import with_retries
from rivven.log.files import Files, start_write_back
from rivven.log.round_pacing import RoundPacing
from rivven.log.sync_times import SyncTimes
from rivven.workers.threads import Cancellable, Job, Threads

_log = logging.getLogger("rivven.log")

SYNCFS_FROM = 5
"""With this many files and directories in a round, one syncfs is faster. Measured: syncing 4 one by one takes
1-5 ms and 100 take 15 ms; syncfs takes 0.7 and 1.9 ms, but also writes other programs' dirty data."""

LEFT_DIRTY_FACTOR = 3
"""Syncing a file by itself costs about this many times as much as that file adds to a syncfs."""

TIMED_ROUNDS = 3
"""The cost of a sync is estimated from the fastest of this many commit rounds, because even a healthy disk
has single slow ones.
"""


class Syncing(Protocol):
    """Anything that a commit round can sync, usually a `files.File`."""

    def sync(self) -> None: ...


class SyncPlan:
    """The files, directories and jobs that one commit round must sync or run to make its participants' writes
    durable.

    `jobs` run first, in order, on the commit thread, and make their own effects durable (they may raise
    OSError). A job that fails for lack of a file descriptor is retried.
    """

    __slots__ = ("directories", "ends", "files", "jobs")

    def __init__(self) -> None:
        self.files: list[Syncing] = []
        self.directories: list[str] = []
        self.jobs: list[Job] = []
        self.ends: dict[bytes, int] = {}
        """By partition (`checkpoint.entry_prefix`): the offset up to which this commit round makes its log
        durable.
        """


class Syncable(Protocol):
    """An object that takes part in commit rounds. Its three methods are called on the event loop."""

    def begin_sync(self, plan: SyncPlan) -> None:
        """Add what the starting commit round must sync, and remember the position that it covers."""
        ...

    def synced(self) -> None:
        """Called when the commit round has succeeded, so that all that `begin_sync` covered is durable."""
        ...

    def sync_failed(self, error: OSError) -> None:
        """Called when the commit round has failed, so that what `begin_sync` covered will never be
        durable."""
        ...


class RoundNotes(Protocol):
    """Records the end offsets that a commit round made durable (`checkpoint.DurableEnds`)."""

    def move(self, ends: dict[bytes, int]) -> None:
        """Records the end offsets that the starting commit round will make durable. `SyncPlan.ends` is never
        empty here.
        """
        ...

    def take(self) -> Job | None:
        """Returns the job that writes the recorded end offsets once the commit round is durable. Called after
        every participant's `begin_sync`.
        """
        ...


class Committer:
    """Runs the commit rounds of one log directory. It belongs to the event loop."""

    def __init__(
        self,
        files: Files,
        root: str,
        threads: Threads,
        on_failed: Callable[[OSError], None],
        on_round: Callable[[int, float], None] | None = None,
        notes: RoundNotes | None = None,
        monotonic: Callable[[], float] = time.perf_counter,
    ) -> None:
        self._files = files
        self._root = root
        self._threads = threads
        self._on_failed = on_failed
        self._on_round = on_round
        self._notes = notes
        self.times = SyncTimes(monotonic)
        self._monotonic = monotonic
        self._file_seconds = deque([0.0], TIMED_ROUNDS)
        """The seconds per synced file in each of the last commit rounds that synced any."""
        self.worker = threads.worker("commit")
        files.watch(root)
        self._dirty: dict[Syncable, None] = {}
        self._held: dict[Job, None] = {}
        self._scheduled = False
        """Whether the next round will begin without a further call: soon, or after a pause."""
        self._pacing = RoundPacing()
        self._pause: Cancellable | None = None
        self.running = False
        self.covers_all = False
        """True while a commit round uses syncfs, which can stall writes to any file of the directory."""
        self.left_dirty = 0
        """The number of segment files that stay unsynced because the write-ahead log has their new bytes. A
        syncfs would have to write them too.
        """
        self._beside = threading.Lock()
        self.failure: OSError | None = None
        self._lost: OSError | None = None
        """The error of a failed sync on any thread. The commit thread reads it here, because the event loop
        sets `failure` only later.
        """

    @property
    def seconds_per_file(self) -> float:
        """The recent cost of a commit round, in seconds for each file that it synced."""
        return min(self._file_seconds)

    def mark_dirty(self, member: Syncable) -> None:
        """Includes an object with unsynced writes in the next commit round. Objects that are marked in one
        event loop iteration share a commit round.
        """
        if self.failure is not None:
            self._threads.soon(partial(member.sync_failed, self.failure))
            return
        self._dirty[member] = None
        if not self.running and not self._scheduled:
            self._scheduled = True
            self._threads.soon(self._start_or_pause)

    def note_producer(self, producer: str) -> None:
        """Notes that a producer, named by its session's id, has written for the next commit round."""
        all_arrived = self._pacing.arrive(producer)
        if all_arrived and self._pause is not None:
            self._cancel_pause()
            self._threads.soon(self._start_round)

    def after_round(self, callback: Job) -> None:
        """Call `callback` on the event loop when the running commit round, or else the next, has ended.

        A callback that is registered twice is called once.
        """
        self._held[callback] = None

    async def round_end(self) -> None:
        """Wait until the running commit round, or else the next, has ended.

        If none runs, the caller must have called `mark_dirty`, or no round would begin.
        """
        ended = asyncio.Event()
        self.after_round(ended.set)
        await ended.wait()

    def run(self, job: Job) -> None:
        """Run a job on the commit thread, between rounds; it must catch its own failures."""
        self.worker.submit(job)

    def close(self) -> None:
        """Stops the commit thread. A running commit round ends without callbacks."""
        self._cancel_pause()
        self.worker.close()

    def fail(self, error: OSError) -> None:
        """Takes the directory offline because of an error outside a commit round, such as a failed write."""
        if self.failure is not None:
            return
        self.failure = error
        dirty, self._dirty = self._dirty, {}
        self._on_failed(error)
        self._notify_members(list(dirty), error)

    def sync_failed(self, _path: str, error: OSError) -> None:
        """Takes the directory offline because a sync has failed anywhere. Any thread may call."""
        if self._lost is None:
            self._lost = error
            self._threads.post(partial(self.fail, error))

    def sync_concurrently(self, file: Syncing) -> None:
        """Syncs a file from another thread while a commit round may be syncing it too. Raises OSError.

        Only one thread besides the commit thread may call. The kernel reports a lost write to only one of the
        two syncs, so the commit round waits for this call's outcome.
        """
        # Each call has its own lock, so that a round waits for no later call.
        lock = self._beside = threading.Lock()
        with lock:
            file.sync()

    def _start_or_pause(self) -> None:
        if self._pause is not None:
            return
        seconds = 0 if self.running else self._pacing.pause(self._monotonic())
        if seconds:
            self._scheduled = True
            self._pause = self._threads.later(seconds, self._start_round)
        else:
            self._start_round()

    def _cancel_pause(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None

    def _start_round(self) -> None:
        self._scheduled = False
        self._cancel_pause()
        if self.running:
            return
        if not self._dirty:
            self._run_deferred_callbacks()
            return
        members, self._dirty, plan = list(self._dirty), {}, SyncPlan()
        for member in members:
            member.begin_sync(plan)
        self.running = True
        self.times.begin("round")
        self._pacing.round_began(self._monotonic())
        count = len(plan.files) + len(plan.directories)
        self.covers_all = count >= SYNCFS_FROM and count * LEFT_DIRTY_FACTOR >= self.left_dirty
        if plan.ends and self._notes is not None:
            self._notes.move(plan.ends)
        note = None if self._notes is None else self._notes.take()
        self.worker.submit(partial(self._sync, members, plan, note))

    def _sync(self, members: list[Syncable], plan: SyncPlan, note: Job | None) -> None:
        """Do the work of one round on the commit thread.

        After each system call the thread may wait a switch interval for the GIL, so it makes few.
        """
        started, files = self._monotonic(), plan.files
        error: OSError | None = None
        try:
            for job in plan.jobs:
                with_retries(job)
            if not self.covers_all or not self._files.sync_all(self._root):
                if len(files) > 1:
                    start_write_back(files)
                for file in files:
                    file.sync()
                for directory in plan.directories:
                    with_retries(partial(self._files.sync_directory, directory))
            if files:
                # Wait for a running `sync_concurrently`, which may get the error of a write that we cover.
                with self._beside:
                    pass
            # After another caller has got the kernel's error, this round's syncs prove nothing.
            error = self._lost
            if note is not None and error is None:
                note()
        except OSError as raised:
            error = raised
        elapsed = self._monotonic() - started
        self._threads.post(partial(self._round_ended, members, len(files), elapsed, error))

    def _round_ended(
        self, members: list[Syncable], files: int, seconds: float, error: OSError | None
    ) -> None:
        self.running = False
        self.covers_all = False
        self.times.end("round")
        self._pacing.round_ended()
        if files:
            self._file_seconds.append(seconds / files)
        if self._on_round is not None:
            self._on_round(files, seconds)
        if error is None and self.failure is not None:
            error = self.failure  # The directory went offline meanwhile, so the round fails too.
        if error is not None:
            self.fail(error)
        self._notify_members(members, error)
        self._run_deferred_callbacks()
        if self._dirty:
            self._start_or_pause()

    @staticmethod
    def _notify_members(members: Sequence[Syncable], error: OSError | None) -> None:
        for member in members:
            try:
                if error is None:
                    member.synced()
                else:
                    member.sync_failed(error)
            except Exception:  # noqa: BLE001 - one listener's bug must not leave the others waiting for ever
                _log.exception("%r failed to take the end of a commit round", member)

    def _run_deferred_callbacks(self) -> None:
        held, self._held = self._held, {}
        for callback in held:
            try:
                callback()
            except Exception:  # noqa: BLE001 - the others write for other logs, and nothing would call them again
                _log.exception("%r failed after a commit round", callback)
