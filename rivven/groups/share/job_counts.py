"""Counts the unfinished records of a share group in one partition by their state, for status reports. Pure.

Such a record is either in the group's window, or it waits outside the window for its delay or its retry.
"""

from __future__ import annotations

from typing import NamedTuple

from rivven.groups.share.delivery import Terms, count_offsets, is_archiving, is_available
from rivven.groups.share.group import ShareGroup
from rivven.groups.share.waiting_jobs import WaitingCounts
from rivven.types import PartitionById


class PartitionJobs(NamedTuple):
    """A partition's unfinished jobs, counted by state, as nodes send them to each other. No job from offset
    `end` on was delivered yet."""

    end: int
    ready: int
    delayed: int
    running: int
    retrying: int
    due_ms: int | None
    """The date at which the next delayed or retrying job is due, or None if no job waits."""
    full: bool
    """Whether the share group takes no new jobs, because too many are delayed or wait for a retry."""
    unwritten: int
    """The number of failed jobs that have yet to be written to the dead-letter topic."""
    problem: str
    """Why the partition's dead letters cannot be written yet."""
    lost: int = 0
    """The jobs below `end` that wait for a delivery, but whose records the log no longer has."""


def count_jobs(
    group: ShareGroup, partition: PartitionById, terms: Terms, problem: str, log_start: int
) -> PartitionJobs:
    window, waiting = group.unfinished(partition, terms)
    kept = WaitingCounts(0, 0, None) if waiting is None else waiting.count_retained_jobs(log_start)
    unlocked = [run for run in window.runs if is_available(run)]
    free = [run._replace(first=max(run.first, log_start)) for run in unlocked if run.end > log_start]
    lost = count_offsets(unlocked) - count_offsets(free)
    if waiting is not None:
        lost += waiting.count - kept.jobs
    unwritten = count_offsets(run for run in window.runs if is_archiving(run))
    return PartitionJobs(
        end=window.end,
        ready=count_offsets(run for run in free if not run.deliveries),
        delayed=kept.jobs - kept.retrying,
        running=count_offsets(run for run in window.runs if run.holder),
        retrying=kept.retrying + count_offsets(run for run in free if run.deliveries),
        due_ms=kept.due_ms,
        full=group.full,
        unwritten=unwritten,
        problem=problem if unwritten else "",
        lost=lost,
    )
