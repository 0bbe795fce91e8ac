"""The worker jobs that compact a partition.

`compactor` sends them to one worker process, in this order:

1. `compaction_begin` builds the key map, with the last offset of each key in the uncompacted records.
2. `compaction_clean` rewrites one group of adjacent segments into a new file. It is called for each group,
   and again while it returns None.
3. `compaction_end` frees the key map.

The key map stays in the process between the jobs, under the pass's random `tag`. So if that process is lost,
the next job fails and the pass is cancelled. That does no harm, because jobs only write new files.

Only built-in values can cross the pipe to a worker process, so named values travel as plain tuples of their
fields: `settings` is a `PassSettings`, a source a `SourceSegment`, and `target` a `Target`.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from rivven.log.compaction.cleaning_pass import CompactionPass, PassSettings
from rivven.log.files import OsFiles
from rivven.log.segment_rewrite import SourceSegment, Target
from rivven.log.segment_rewrite_keys import SourceFields, TargetFields
from rivven.log.worker_files import report_sync_failures
from rivven.workers.jobs import JobTooLong, WorkerFailed

STEP_SECONDS = 300.0
"""After this time a job stops at the next batch, long before its worker would be ended. The key map then ends
there, so a restart loses little, and a rewrite continues in the next job.
"""

MAPPING_SHARE = 1 / 3
"""The share of a limited processor time after which the key map ends, to leave time for the rewrite."""


@dataclass(slots=True)
class _Timer:
    """The time limits of a compaction pass and of its current job."""

    seconds_left: float | None
    """The processor time left, or None for no limit.

    Wall time would make a pass look long on a busy machine.
    """

    _step_end: float = 0.0

    def is_up(self) -> bool:
        """Whether the job should stop at this batch."""
        now = time.monotonic() if self.seconds_left is None else time.thread_time()
        return now >= self._step_end

    @contextmanager
    def job(self, share: float = 1.0) -> Iterator[None]:
        """Limit the block's time. It should stop by itself after this share of the processor time left.

        A signal raises JobTooLong, because nothing else can stop a batch midway.
        """
        if self.seconds_left is None:
            self._step_end = time.monotonic() + STEP_SECONDS
            yield
            return
        if self.seconds_left <= 0:
            _raise_timeout()
        self._step_end = time.thread_time() + share * self.seconds_left
        signal.signal(signal.SIGPROF, _raise_timeout)
        signal.setitimer(signal.ITIMER_PROF, max(self.seconds_left, 0.001))
        try:
            yield
        finally:
            self.seconds_left, _ = signal.setitimer(signal.ITIMER_PROF, 0)


def _raise_timeout(*_: object) -> None:
    raise JobTooLong("the compaction pass has exceeded its time limit")


@dataclass(frozen=True, slots=True)
class _Running:
    compaction: CompactionPass
    timer: _Timer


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
    timer = _Timer(seconds_max)
    compaction = CompactionPass(report_sync_failures(OsFiles()), PassSettings(*settings), timer.is_up)
    _passes[tag] = _Running(compaction, timer)
    parts = [SourceSegment(*fields) for fields in sources]
    with timer.job(MAPPING_SHARE):
        return (*compaction.map_keys(parts, first_dirty_offset, end_offset),)


def compaction_clean(
    tag: str, group: tuple[SourceFields, ...], target: TargetFields
) -> tuple[bool, int, int, int, int, int] | None:
    """Compacts a group of adjacent segments into the file `target`. Returns the fields of `Rewritten`, or
    None if the job must be repeated to continue.
    """
    running = _passes.get(tag)
    if running is None:
        raise WorkerFailed("the worker process that began the compaction has exited")
    with running.timer.job():
        result = running.compaction.rewrite([SourceSegment(*fields) for fields in group], Target(*target))
    return None if result is None else (*result,)


def compaction_end(tag: str) -> None:
    """End a compaction pass and free its key map. An unknown `tag` is ignored."""
    running = _passes.pop(tag, None)
    if running is not None:
        running.compaction.close()
