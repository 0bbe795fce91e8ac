"""The worker jobs that compact a partition.

`compactor` sends them to one worker process, in this order:

1. `compaction_begin` builds the key map, with the last offset of each key in the uncompacted records.
2. `compaction_clean` rewrites one group of adjacent segments into a new file. It is called for each group.
3. `compaction_end` frees the key map.

The key map stays in the process between the jobs, under the pass's random `tag`. So if that process is lost,
the next job fails and the pass is cancelled. That does no harm, because jobs only write new files.

Only built-in values can cross the pipe to a worker process, so named values travel as plain tuples of their
fields: `settings` is a `PassSettings`, a source a `SourceSegment`, and `target` a `Target`.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from rivven.log.compaction.cleaning_pass import CompactionPass, PassSettings
from rivven.log.files import OsFiles
from rivven.log.segment_rewrite import SourceSegment, Target
from rivven.log.segment_rewrite_keys import SourceFields, TargetFields
from rivven.log.worker_files import report_sync_failures
from rivven.workers.jobs import JobTooLong, WorkerFailed


@dataclass(slots=True)
class _Running:
    """A compaction pass in progress, and the processor time that it may still use."""

    compaction: CompactionPass
    seconds_left: float | None
    """The processor time left, or None for no limit.

    Wall time would make a pass look long on a busy machine.
    """

    @contextmanager
    def timed(self) -> Iterator[CompactionPass]:
        """Limit the block's processor time.

        A signal raises JobTooLong, because nothing else can stop a batch midway.
        """
        if self.seconds_left is None:
            yield self.compaction
            return
        signal.signal(signal.SIGPROF, _raise_timeout)
        signal.setitimer(signal.ITIMER_PROF, max(self.seconds_left, 0.001))
        try:
            yield self.compaction
        finally:
            self.seconds_left, _ = signal.setitimer(signal.ITIMER_PROF, 0)


def _raise_timeout(*_: object) -> None:
    raise JobTooLong("the compaction pass has exceeded its time limit")


_passes: dict[str, _Running] = {}
"""The running pass by its tag. There is at most one, since its key map may use all configured memory."""


def compaction_begin(
    tag: str,
    sources: tuple[SourceFields, ...],
    first_dirty_offset: int,
    end_offset: int,
    settings: tuple[int, int, int, dict[int, int], bytes, bytes],
    seconds_max: float | None = None,
) -> tuple[int, int, int]:
    """Begins a compaction pass by building the key map of the uncompacted records; returns the fields of
    `MappedKeys`. Any running pass is abandoned.
    """
    for abandoned in list(_passes):
        compaction_end(abandoned)
    running = _passes[tag] = _Running(
        CompactionPass(report_sync_failures(OsFiles()), PassSettings(*settings)), seconds_max
    )
    parts = [SourceSegment(*fields) for fields in sources]
    with running.timed() as compaction:
        return (*compaction.map_keys(parts, first_dirty_offset, end_offset),)


def compaction_clean(
    tag: str, group: tuple[SourceFields, ...], target: TargetFields
) -> tuple[bool, int, int, int, int, int]:
    """Compacts a group of adjacent segments into the file `target`. Returns the fields of `Rewritten`."""
    running = _passes.get(tag)
    if running is None:
        raise WorkerFailed("the worker process that began the compaction has exited")
    with running.timed() as compaction:
        return (*compaction.rewrite([SourceSegment(*fields) for fields in group], Target(*target)),)


def compaction_end(tag: str) -> None:
    """End a compaction pass and free its key map. An unknown `tag` is ignored."""
    running = _passes.pop(tag, None)
    if running is not None:
        running.compaction.close()
