"""Saves the leader epochs of replicated logs in the background. Many logs share the same two syncs.

After a change of leaders, thousands of partitions may begin a new epoch at once. Each calls
`EpochSaver.note`, and no append waits for its file `leader-epochs` to be replaced.

That is safe because a new epoch is durable with its first batch, which carries it. Until the file has the
epoch too, the log keeps its recovery point before that batch. So after a crash, recovery finds the epoch in
one or the other.

The files are written on the commit thread, between the commit rounds that sync appends. That thread also
renames deleted partitions, so a save never writes into a directory that is just being renamed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Protocol

from rivven.errors import DiskFull
from rivven.log.committer import SYNCFS_FROM, Committer
from rivven.log.epoch_file import EPOCHS_NAME, encode_epochs_file
from rivven.log.epochs import LeaderEpochs
from rivven.log.files import NO_SPACE, Files, SyncGuardedFiles
from rivven.log.framed_file import write_whole
from rivven.workers.threads import Cancellable, Threads

GATHER_SECONDS = 0.5
"""Delay before saving. After a change of leaders, the new epochs of many logs begin within this time."""
LOGS_PER_JOB = 128
"""Most logs saved by one job. Commit rounds wait for the job, so it must be short."""

_log = logging.getLogger("rivven.log")


class EpochLog(Protocol):
    """A log with leader epochs (`store.LogStore`)."""

    @property
    def path(self) -> str: ...
    def epochs_to_save(self) -> LeaderEpochs | None: ...
    def epochs_saved(self, epochs: LeaderEpochs) -> None: ...


class EpochSaver:
    """Saves epochs on the commit thread, in order with removals and truncations.

    It belongs to the event loop.
    """

    def __init__(self, files: Files, root: str, threads: Threads, committer: Committer) -> None:
        # Its syncfs takes the errors of all files, which the next round then no longer gets.
        self._files = SyncGuardedFiles(files, committer.sync_failed)
        self._root = root
        self._threads = threads
        self._committer = committer
        self._due: dict[EpochLog, None] = {}
        """The logs whose leader epochs wait to be saved, in the order of their requests."""
        self._timer: Cancellable | None = None
        self._running: asyncio.Event | None = None
        """An event that is set when the running save ends, or None while none is running."""
        self._disk_full = False
        self._closed = False

    def note(self, log: EpochLog) -> None:
        """Save this log's epochs soon."""
        self._due[log] = None
        if self._timer is None:
            self._timer = self._threads.later(GATHER_SECONDS, self._on_timer)

    async def flush(self) -> None:
        """Wait until all epochs are saved or the directory has failed. Raises DiskFull."""
        self._start()
        while self._running is not None:
            await self._running.wait()
            if self._disk_full:
                raise DiskFull

    async def flush_unless_full(self) -> None:
        """Like `flush`, but a full disk is left to the timer's retries, and raises nothing.

        A caller that visits thousands of logs would otherwise repeat the failing job for each.
        """
        if not self._disk_full:
            with suppress(DiskFull):
                await self.flush()

    def close(self) -> None:
        self._closed = True

    def _on_timer(self) -> None:
        self._timer = None
        self._start()

    def _start(self) -> None:
        if self._running is not None or self._closed or not self._due:
            return
        saving = {}
        for log in list(islice(self._due, LOGS_PER_JOB)):
            del self._due[log]
            if (epochs := log.epochs_to_save()) is not None:
                saving[log] = epochs
        contents = {log.path: encode_epochs_file(epochs) for log, epochs in saving.items()}
        running = self._running = asyncio.Event()

        def job() -> None:
            error = None
            try:
                self._replace_all(contents)
            except OSError as raised:
                error = raised
            self._threads.post(partial(self._on_save_done, running, saving, error))

        self._committer.run(job)

    def _replace_all(self, contents: Mapping[str, bytes]) -> None:
        """Replace each directory's epoch file atomically, on the commit thread. Raises OSError.

        All temporary files are synced before any is renamed, so that each of the two steps needs one syncfs.
        """
        files, together = self._files, len(contents) >= SYNCFS_FROM
        for directory, content in contents.items():
            write_whole(files, f"{directory}/{EPOCHS_NAME}.tmp", content)
        if not (together and files.sync_all(self._root)):
            for directory in contents:
                files.open(f"{directory}/{EPOCHS_NAME}.tmp", "write").sync()
        for directory in contents:
            files.rename(f"{directory}/{EPOCHS_NAME}.tmp", f"{directory}/{EPOCHS_NAME}")
        if not (together and files.sync_all(self._root)):
            for directory in contents:
                files.sync_directory(directory)

    def _on_save_done(
        self, running: asyncio.Event, saving: Mapping[EpochLog, LeaderEpochs], error: OSError | None
    ) -> None:
        """Take a job's result. A full disk is tried again later, and any other error fails the directory."""
        self._running = None
        running.set()
        was_full = self._disk_full
        self._disk_full = error is not None and error.errno in NO_SPACE
        if error is None:
            for log, epochs in saving.items():
                log.epochs_saved(epochs)
            self._start()
        elif self._disk_full and self._committer.failure is None:
            if not was_full:
                _log.error("leader epochs are not saved and will be tried again: %s", error)
            for log in saving:
                self.note(log)
        else:
            self._committer.fail(error)
