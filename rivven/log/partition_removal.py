"""Makes the creation and the removal of partition directories durable, for `LogDirectory`.

A removal has two steps. The directory is first renamed to `.deleted`, which is atomic and commits the
removal. Its files are removed later, in the background, and a start finishes what a crash has left.

The rename runs on the commit thread, so that no round syncs a directory under a name that is gone. The
renamed directory stays until the write-ahead log has forgotten its records, because it is what tells a start
that those need no replay.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from functools import partial

from rivven.errors import StorageFailed
from rivven.log.committer import SyncPlan
from rivven.log.context import LogContext
from rivven.log.descriptor_shortage import with_retries
from rivven.log.files import Files

DELETED_SUFFIX = ".deleted"
"""The suffix of a deleted partition's directory until its files are removed. It also tells a start not to
replay the write-ahead log for that partition.
"""
DAMAGED_SUFFIX = ".damaged"
"""The suffix of a damaged replica, which is kept until its replacement is in sync."""

_log = logging.getLogger("rivven.log")


class DirectoryNames:
    """Has commit rounds sync the folder `partitions` and the new directories in it, so that new partitions
    survive a crash.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._rounds = 0
        """The number of commit rounds that have synced the directory names, or have failed to."""
        self.new: set[str] = set()
        """The new partition directories whose content no commit round has begun to sync."""

    def begin_sync(self, plan: SyncPlan) -> None:
        new, self.new = self.new, set()
        plan.directories += (self._path, *sorted(new))

    def synced(self) -> None:
        self._rounds += 1

    def sync_failed(self, error: OSError) -> None:
        self._rounds += 1

    async def durable(self, context: LogContext) -> None:
        """Waits until the commit round that syncs these directory names has succeeded or failed."""
        rounds = self._rounds
        context.committer.mark_dirty(self)
        while self._rounds == rounds:
            await context.committer.round_end()


async def remove_partition(
    context: LogContext, name: str, suffix: str = DELETED_SUFFIX, lap: int = 0
) -> None:
    """Durably renames a partition's directory to end with `suffix`. If that is `.deleted`, its files are then
    removed in the background.

    `lap` is the newest period of the write-ahead log that has records of the partition. The files stay until
    those copies are gone. Raises KAFKA_STORAGE_ERROR.
    """
    future: asyncio.Future[str | None] = asyncio.get_running_loop().create_future()
    path = f"{context.partitions_path}/{name}"

    def job() -> None:
        reason = _rename_for_removal(context.files, context.partitions_path, path, suffix)
        context.threads.post(partial(_finish, future, reason))

    context.committer.run(job)
    reason = await future
    if reason is not None:
        _log.error("partition directory %s cannot be removed: %s", path, reason)
        raise StorageFailed("the broker's disk refused to delete a partition")

    def forgotten(failure: StorageFailed | None) -> None:
        if failure is None and suffix == DELETED_SUFFIX:
            context.in_background(partial(remove_tree, context.files, path + suffix))

    context.wal.when_purged(lap, forgotten)


def leftovers(names: Iterable[str]) -> list[str]:
    """Names of directories whose removal was not finished."""
    return [name for name in names if name.endswith(DELETED_SUFFIX)]


def remove_tree(files: Files, path: str) -> None:
    """Remove a partition's directory with its files (it has no directories); failures are logged."""
    try:
        for name in files.list(path):
            files.remove(f"{path}/{name}")
        files.remove_directory(path)
    except FileNotFoundError:
        pass  # A deletion before the crash has already removed it.
    except OSError as error:
        _log.warning("%s: not removed, the next start tries again: %s", path, error)


def _rename_for_removal(files: Files, parent: str, path: str, suffix: str) -> str | None:
    """Durably appends `suffix` to a directory's name. Returns why that has failed, or None."""
    try:
        if files.exists(path):
            if files.exists(path + suffix):  # It is left from an earlier replica of the same partition.
                remove_tree(files, path + suffix)
            files.rename(path, path + suffix)
        with_retries(partial(files.sync_directory, parent))
    except OSError as error:
        return str(error)
    return None


def _finish(future: asyncio.Future[str | None], reason: str | None) -> None:
    if not future.done():
        future.set_result(reason)
