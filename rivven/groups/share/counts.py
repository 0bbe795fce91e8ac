"""Counts the unfinished records of a share partition by their state. Pure."""

from __future__ import annotations

from typing import NamedTuple

from rivven.groups.share.commands import Place
from rivven.groups.share.delivery import Terms, archiving, available, size
from rivven.groups.share.group import ShareGroup


class PartitionJobs(NamedTuple):
    """A partition's unfinished jobs, counted by state, as nodes send them to each other. No job from offset
    `end` on was delivered yet."""

    end: int
    ready: int
    delayed: int
    running: int
    retrying: int
    due_ms: int | None
    full: bool
    unwritten: int
    problem: str
    """Why the partition's dead letters cannot be written yet."""


def count_jobs(group: ShareGroup, place: Place, terms: Terms, problem: str) -> PartitionJobs:
    window, waiting = group.unfinished(place, terms)
    aside, pausing = (0, 0) if waiting is None else (waiting.count, waiting.retrying)
    free = [run for run in window.runs if available(run)]
    unwritten = size(run for run in window.runs if archiving(run))
    return PartitionJobs(
        end=window.end,
        ready=size(run for run in free if not run.deliveries),
        delayed=aside - pausing,
        running=size(run for run in window.runs if run.holder),
        retrying=pausing + size(run for run in free if run.deliveries),
        due_ms=None if waiting is None else waiting.due_ms,
        full=group.full,
        unwritten=unwritten,
        problem=problem if unwritten else "",
    )
