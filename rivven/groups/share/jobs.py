"""What a group of jobs adds to the delivery of records: jobs wait for their time, and none vanishes. Pure.

Each unfinished job is in one place: in its partition's window, or among the waiting jobs.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from msgspec.structs import replace

from rivven.groups.share import delivery
from rivven.groups.share.delivery import GONE, INVALID_DELAY, TOO_LATE, Offer, Run, Span, Terms, Window
from rivven.groups.share.waiting import PAGE_JOBS, PageChanges, WaitingJob

WAITING_MAX = 500_000
"""Limit (Share groups): delayed and retrying jobs of a group. Refusal: the group takes no new jobs until some
are due."""


def is_due(due_ms: int, expiry_ms: int) -> bool:
    return due_ms <= expiry_ms


def with_due(window: Window, pages: PageChanges, terms: Terms, expiry_ms: int, most: int) -> Window:
    """Takes due jobs into the window. It takes few, because each command costs more in a large window."""
    if pages.stored is None or any(map(delivery.available, window.runs)):
        return window
    most = min(most, PAGE_JOBS, delivery.vacancies(window.runs, terms))
    due = pages.take(pages.stored.due_pages(expiry_ms), lambda job: is_due(job.due_ms, expiry_ms), most)
    return delivery.current(_with(window, _runs(due)), terms) if due else window


def truncated(window: Window, pages: PageChanges, end: int) -> Window:
    """Forgets the jobs that an unclean election has cut off, because others will get their offsets."""
    if pages.stored is not None and end < window.end:
        pages.take(pages.stored.pages, lambda job: job.offset >= end, math.inf)
    runs = tuple(run._replace(end=min(run.end, end)) for run in window.runs if run.first < end)
    return Window(min(window.end, end), window.leader_epoch, runs)


def without_gone(window: Window, pages: PageChanges, offer: Offer, terms: Terms) -> Window:
    """Turns the jobs whose records are gone into dead letters."""
    start, runs = offer.log_start, []
    gaps = [Span(0, start), *without([Span(max(start, offer.first), offer.end)], offer.batches)]
    for run, gap in delivery.cut(window.runs, gaps):
        runs.append(run._replace(until_ms=GONE) if gap and delivery.available(run) else run)
    if window.end < start:
        runs.append(Run(window.end, start, 0, until_ms=GONE))
    if pages.stored is not None:
        room = delivery.vacancies(runs, terms)
        runs += _runs(pages.take(pages.stored.pages_below(start), lambda job: job.offset < start, room), GONE)
    return delivery.current(Window(max(window.end, start), window.leader_epoch, tuple(sorted(runs))), terms)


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
    """As `delivery.acquire`, but delayed jobs are set aside. A group that is `full` takes no new jobs."""
    if offer.epoch_end is not None:
        window, offer = truncated(window, pages, offer.epoch_end), replace(offer, epoch_end=None)
    window = without_gone(window, pages, offer, terms)
    first = window.end
    if full or not is_scanned(offer, first) or delivery.vacancies(window.runs, terms) <= 0:
        offer = replace(offer, end=min(offer.end, first))
    later = [
        each
        for each in offer.delays
        if each.offset >= first and (each.due_ms < 0 or not is_due(each.due_ms, expiry_ms))
    ]
    skipped = [Span(each.offset, each.offset + 1) for each in later]
    offer = replace(offer, batches=tuple(without(offer.batches, skipped)))
    window, taken = delivery.acquire(window, offer, terms, wanted, exact, alone=alone)
    passed = [Run(first, window.end, 0, until_ms=GONE)]
    failed, waiting = [run for run, gap in delivery.cut(passed, offer.gaps) if gap], []
    for offset, due_ms, too_late in later:
        if offset >= window.end:
            break
        if due_ms < 0 or too_late:
            failed.append(Run(offset, offset + 1, 0, until_ms=TOO_LATE if too_late else INVALID_DELAY))
        else:
            waiting.append(WaitingJob(offset, due_ms, 0))
    pages.add(waiting)
    return delivery.current(_with(window, failed), terms) if failed else window, taken


def is_scanned(offer: Offer, first: int) -> bool:
    """Whether the offer has all delays from `first` on. A reset may have overtaken its leader's look."""
    return offer.delays_from <= first


def without(spans: Iterable[Span], others: Iterable[Span]) -> list[Span]:
    parts = delivery.cut((Run(span.first, span.end, 0) for span in spans), list(others))
    return [Span(run.first, run.end) for run, other in parts if other is None]


def _runs(jobs: Iterable[WaitingJob], until_ms: int = 0) -> list[Run]:
    return [Run(job.offset, job.offset + 1, job.deliveries, "", until_ms) for job in jobs]


def _with(window: Window, runs: list[Run]) -> Window:
    return window._replace(runs=tuple(sorted([*window.runs, *runs])))
