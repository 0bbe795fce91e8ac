"""The compaction pass as jobs of a worker process: begin, clean group after group, end.

The key map stays in the process between the jobs of a pass, so a pass belongs to the one process that
began it: after the loss of that process its next job fails and the pass is given up. Values are plain
(see `workers.jobs`).
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from rivven.log.compaction.cleaning_pass import CompactionPass, PassSettings
from rivven.log.files import OsFiles
from rivven.log.job_files import watched
from rivven.log.rewriting import SourceSegment, Target
from rivven.log.rewriting_keys import SourceFields, TargetFields
from rivven.workers.jobs import JobTooLong, WorkerFailed


@dataclass(slots=True)
class _Running:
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
        signal.signal(signal.SIGPROF, _give_up)
        signal.setitimer(signal.ITIMER_PROF, max(self.seconds_left, 0.001))
        try:
            yield self.compaction
        finally:
            self.seconds_left, _ = signal.setitimer(signal.ITIMER_PROF, 0)


def _give_up(*_: object) -> None:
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
        CompactionPass(watched(OsFiles()), PassSettings(*settings)), seconds_max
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
