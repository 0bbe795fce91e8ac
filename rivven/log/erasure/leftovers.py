"""Finds the copies of a partition's records that lie outside its segments, and removes those that may go.

An erasure (`features.erasure`) is complete only if no file has the erased records. After it has rewritten the
segments, it calls this module for these *leftovers*:

- cut files (`cut-*.bin`), which keep the bytes that recovery or a truncation has removed from the log;
- deleted segments that wait for file.delete.delay.ms, and their copies in the write-ahead log;
- unfinished copies of segments (`.cleaned`);
- whole directories of damaged or former replicas. These are only reported.

The check fails closed: an unknown file makes the erasure wait (`NotYet`), and is not removed. The janitor
lists and removes the files.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from contextlib import suppress
from functools import partial

from rivven.log.context import LogContext
from rivven.log.erasure.segments import NotYet
from rivven.log.files import Files
from rivven.log.partition_log import PartitionLog
from rivven.log.partition_removal import DAMAGED_SUFFIX
from rivven.log.segment import base_offset_of
from rivven.log.truncated_data import cut_file_names
from rivven.types import PartitionById
from rivven.workers.threads import run_on_worker

_WITHOUT_RECORDS = re.compile(
    r"([0-9]{20}\.(index|timeindex|times|snapshot|txnindex)"
    r"|(next-)?resume-point"
    r"|partition-notes|remote-start|leader-epochs|never-plain|erased|compaction\.checkpoint)(\.tmp|\.deleted)?"
)
"""Matches the names of the files in a partition's directory that never hold records."""
_REMOVABLE = re.compile(r"[0-9]{20}\.(log\.deleted|[0-9a-f]+\.cleaned)")
"""Matches the names of deleted segments and of unfinished copies of segments."""


async def remove_leftovers(log: PartitionLog) -> None:
    """Durably removes the files with truncated bytes, deleted segments and unfinished copies. The caller must
    have reserved the partition against other rewrites.

    Raises NotYet for any other file that may hold records, RivvenError and OSError.
    """
    context = log.context
    first_base = log.usable().segments[0].base_offset
    # The janitor has renamed every deleted segment by the time it lists the directory.
    names = await run_on_worker(context.threads, context.janitor, partial(context.files.list, log.path))
    bases = {name: base for name in names if (base := base_offset_of(name)) is not None}
    below_log = [name for name, base in bases.items() if base < first_base]
    removable = [*cut_file_names(names), *filter(_REMOVABLE.fullmatch, names), *below_log]
    if removable:  # The write-ahead log has a deleted segment's records for as long as its file is there.
        await context.wal.forget(log.wal_lap)
    await run_on_worker(
        context.threads, context.janitor, partial(_remove, context.files, log.path, removable)
    )
    if cut_file_names(names):
        log.set_cut_files_size(0)  # The cut files no longer count towards the partition's size.
    if any(
        name not in bases and name not in removable and not _WITHOUT_RECORDS.fullmatch(name) for name in names
    ):
        raise NotYet(
            "the partition's directory has a temporary file, or a file that the broker did not make,"
            " which may hold records that must be erased"
        )


def _remove(files: Files, directory: str, names: Collection[str]) -> None:
    for name in names:
        with suppress(FileNotFoundError):  # The delay of a deleted segment may have ended.
            files.remove(f"{directory}/{name}")
    files.sync_directory(directory)


async def other_directories(context: LogContext, hosted: Collection[str]) -> dict[str, str]:
    """Finds directories other than the `hosted` ones that still hold records of a partition. Returns the
    reason for each, by the name of the partition's directory.

    The removal of all directories that the result does not name is durable. Raises OSError.
    """

    def job() -> list[str]:
        names = context.files.list(context.partitions_path)
        context.files.sync_directory(context.partitions_path)
        return names

    found = {}
    for name in set(await run_on_worker(context.threads, context.janitor, job)).difference(hosted):
        if name.endswith(DAMAGED_SUFFIX):
            reason = "a damaged replica is kept until its new one is in sync with another"
        else:
            reason = "the directory of a former replica, or a copy of one, is not removed yet"
        # The key is the name without any suffix: 37 characters of topic id and dash, and the partition's
        # number.
        found[re.sub(r"(?<=^.{37})([0-9]+).*", r"\1", name)] = reason
    return found


def directory_name(key: PartitionById) -> str:
    return f"{key[0]}-{key[1]}"
