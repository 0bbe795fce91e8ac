"""What a group of jobs adds to the delivery of records: jobs wait for their time, and none vanishes. Pure.

`delivery` has the rules of all share groups, and this module wraps them (ADR 0034).

- The window has room for few records, and the records from `window.end` on have not been looked at.
- Waiting jobs are kept in pages outside the window (`waiting_jobs`), so that they do not block the jobs
  behind them.
- A job is *gone* if its record was removed, or is withheld by a mask, before the job was finished.

States of a job
---------------
| from      | to         | when                                                      | decided in            |
|-----------|------------|-----------------------------------------------------------|-----------------------|
| new       | locked     | a member fetches it, and it has no delay or is due        | `acquire`             |
| new       | waiting    | its delay is not over                                     | `acquire`             |
| new       | archiving  | it is gone, or its delay is invalid or outlasts retention | `acquire`             |
| waiting   | available  | it is due, and the window has room                        | `activate_due_jobs`   |
| available | locked     | a member fetches it                                       | `acquire`             |
| locked    | waiting    | a worker releases it with a pause                         | `worker_acks`         |
| locked    | the others | it is acknowledged, or its lock ends                      | `delivery`            |
| unlocked  | archiving  | it is gone                                                | `fail_removed_jobs`   |
| any       | forgotten  | an unclean election has cut its record off                | `drop_truncated_jobs` |

An archiving job stays in the window until its dead letter is written. A group without dead letters drops it
at once (`delivery.release_expired_locks`).

Why no job is lost or started early
-----------------------------------
- Each unfinished job below `window.end` is in exactly one place: the window or a page. The functions here
  return a new window and note their changes in `pages`. The caller stores both as the events of one command.
- The window's end passes a record only if the leader has looked for its delay (`is_scanned`).
- A job is due by `expiry_ms`, the time that has certainly been reached, so a clock that leaps starts none.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from msgspec.structs import replace

from rivven.groups.share import delivery
from rivven.groups.share.delivery import GONE, INVALID_DELAY, TOO_LATE, Offer, Run, Span, Terms, Window
from rivven.groups.share.waiting_jobs import PAGE_JOBS, PageChanges, WaitingJob

WAITING_MAX = 500_000
"""Limit (Share groups): delayed and retrying jobs of a group. Refusal: the group takes no new jobs until some
are due."""


def is_due(due_ms: int, expiry_ms: int) -> bool:
    return due_ms <= expiry_ms


def activate_due_jobs(window: Window, pages: PageChanges, terms: Terms, expiry_ms: int, most: int) -> Window:
    """Makes at most `most` delayed jobs whose time has come available for delivery, unless some jobs are
    available already. Returns the partition's new delivery state, and removes those jobs from `pages`.

    It moves few, because each command costs more when more records are in flight.
    """
    if pages.stored is None or any(map(delivery.is_available, window.runs)):
        return window
    most = min(most, PAGE_JOBS, delivery.free_in_flight_slots(window.runs, terms))
    due = pages.take(pages.stored.due_pages(expiry_ms), lambda job: is_due(job.due_ms, expiry_ms), most)
    return delivery.release_expired_locks(_add_runs(window, _runs_of_jobs(due)), terms) if due else window


def drop_truncated_jobs(window: Window, pages: PageChanges, end: int) -> Window:
    """Forgets the jobs that an unclean election has cut off, because others will get their offsets."""
    if pages.stored is not None and end < window.end:
        pages.take(pages.stored.pages, lambda job: job.offset >= end, math.inf)
    runs = tuple(run._replace(end=min(run.end, end)) for run in window.runs if run.first < end)
    return Window(min(window.end, end), window.leader_epoch, runs)


def fail_removed_jobs(window: Window, pages: PageChanges, offer: Offer, terms: Terms) -> Window:
    """Marks for the dead-letter topic the unlocked jobs whose records no longer exist: those below the log's
    start, or in the range that the leader has read but in none of its batches.

    """
    start = offer.log_start
    offered = Span(max(start, offer.first), offer.end)
    gaps = [Span(0, start), *subtract_spans([offered], offer.batches)]
    runs = []
    for run, gap in delivery.split_runs(window.runs, gaps):
        runs.append(run._replace(until_ms=GONE) if gap and delivery.is_available(run) else run)
    # Retention has removed records that the group never looked at.
    if window.end < start:
        runs.append(Run(window.end, start, 0, until_ms=GONE))
    if pages.stored is not None:
        # Only as many as fit the window. A later command takes the others.
        room = delivery.free_in_flight_slots(runs, terms)
        runs += _runs_of_jobs(
            pages.take(pages.stored.pages_below(start), lambda job: job.offset < start, room), GONE
        )
    return delivery.release_expired_locks(
        Window(max(window.end, start), window.leader_epoch, tuple(sorted(runs))), terms
    )


def acquire(
    window: Window,
    pages: PageChanges,
    offer: Offer,
    terms: Terms,
    expiry_ms: int,
    wanted: int,
    exact: bool,
    *,
    alone: bool,
    full: bool,
) -> tuple[Window, tuple[Run, ...]]:
    """Locks jobs for a member, as `delivery.acquire` does, but sets delayed jobs aside in `pages`.

    Returns the partition's new delivery state, and the ranges that were locked. A group that is `full` has
    too many waiting jobs, and delivers only those that are in flight already.
    """
    # First remove what the log no longer has, so that none of it is delivered.
    if offer.epoch_end is not None:
        window = drop_truncated_jobs(window, pages, offer.epoch_end)
        offer = replace(offer, epoch_end=None)
    window = fail_removed_jobs(window, pages, offer, terms)
    first = window.end
    # If no new job may be taken, the offer ends where the new jobs begin.
    if full or not is_scanned(offer, first) or delivery.free_in_flight_slots(window.runs, terms) <= 0:
        offer = replace(offer, end=min(offer.end, first))
    # Hide the new jobs that must not run now from `delivery.acquire`, which then passes over them.
    later = [
        each
        for each in offer.delays
        if each.offset >= first and (each.due_ms < 0 or not is_due(each.due_ms, expiry_ms))
    ]
    skipped = [Span(each.offset, each.offset + 1) for each in later]
    offer = replace(offer, batches=tuple(subtract_spans(offer.batches, skipped)))
    window, taken = delivery.acquire(window, offer, terms, wanted, exact, alone=alone)
    # Each job that the window's end has passed over needs a place: a dead letter, or a page.
    passed = [Run(first, window.end, 0, until_ms=GONE)]
    failed = [run for run, gap in delivery.split_runs(passed, offer.gaps) if gap]
    waiting = []
    for offset, due_ms, too_late in later:
        if offset >= window.end:
            break  # A later command meets this job again.
        if too_late:
            failed.append(Run(offset, offset + 1, 0, until_ms=TOO_LATE))
        elif due_ms < 0:
            failed.append(Run(offset, offset + 1, 0, until_ms=INVALID_DELAY))
        else:
            waiting.append(WaitingJob(offset, due_ms, 0))
    pages.add(waiting)
    if failed:
        window = delivery.release_expired_locks(_add_runs(window, failed), terms)
    return window, taken


def is_scanned(offer: Offer, first: int) -> bool:
    """Whether the partition's leader has reported the delay headers of all records from offset `first` on.

    An operator may have reset the group to an earlier offset after the leader began to read.
    """
    return offer.delays_from <= first


def subtract_spans(spans: Iterable[Span], others: Iterable[Span]) -> list[Span]:
    """Returns the parts of `spans` that `others` do not cover. Both must be ascending."""
    parts = delivery.split_runs((Run(span.first, span.end, 0) for span in spans), list(others))
    return [Span(run.first, run.end) for run, other in parts if other is None]


def _runs_of_jobs(jobs: Iterable[WaitingJob], until_ms: int = 0) -> list[Run]:
    return [Run(job.offset, job.offset + 1, job.deliveries, "", until_ms) for job in jobs]


def _add_runs(window: Window, runs: list[Run]) -> Window:
    return window._replace(runs=tuple(sorted([*window.runs, *runs])))
