"""A share group's counts leave out the jobs whose records the log no longer has."""

from uuid import UUID

import pytest

from rivven.groups.share import waiting_jobs
from rivven.groups.share.delivery import REJECTED, Run, Terms, Window
from rivven.groups.share.group import ShareGroup
from rivven.groups.share.job_counts import count_jobs
from rivven.groups.share.waiting_jobs import WaitingJob, page_of

PLACE = UUID(int=1), 0
TERMS = Terms("", steady_ms=0, lock_ms=1000, deliveries_max=5, unfinished_max=100, dead_letters=True)


@pytest.mark.parametrize("log_start", range(8))
def test_waiting_jobs_below_the_log_start_count_as_lost_in_whichever_page_they_are(log_start):
    pages = [[0, 1], [5, 2], [3, 6], [4]]
    group = ShareGroup("g", windows={PLACE: Window(7)})
    for number, offsets in enumerate(pages):
        jobs = [WaitingJob(offset, due_ms=100 + offset, deliveries=offset % 2) for offset in offsets]
        group.put_page((*PLACE, number), page_of(jobs))
    kept = range(log_start, 7)
    retrying = sum(offset % 2 for offset in kept)

    counts = count_jobs(group.copy(), PLACE, TERMS, "", log_start)
    assert (counts.lost, counts.retrying, counts.delayed) == (log_start, retrying, len(kept) - retrying)
    assert counts.due_ms == (100 + log_start if kept else None)
    assert group.unfinished(PLACE, TERMS).lag(log_start, 7) == len(kept)


def test_running_and_failed_jobs_below_the_log_start_are_not_lost():
    runs = Run(0, 1, 1, "member", 500), Run(1, 2, 1, until_ms=REJECTED), Run(2, 3, 0), Run(3, 6, 1)
    counts = count_jobs(ShareGroup("g", windows={PLACE: Window(6, 0, runs)}), PLACE, TERMS, "", 4)
    assert (counts.running, counts.unwritten, counts.ready, counts.retrying, counts.lost) == (1, 1, 0, 2, 2)


def test_page_is_unpacked_again_only_after_it_or_the_log_start_has_changed(monkeypatch):
    unpacked, count_page = [], waiting_jobs._count_page
    monkeypatch.setattr(waiting_jobs, "_count_page", lambda *job: unpacked.append(job) or count_page(*job))
    group = ShareGroup("g", windows={PLACE: Window(9)})

    def store(*offsets):
        group.put_page((*PLACE, 0), page_of(WaitingJob(offset, 100, 0) for offset in offsets))

    def delayed(counted, log_start):
        return count_jobs(counted.copy(), PLACE, TERMS, "", log_start).delayed

    store(0, 4, 8)
    assert (delayed(group, 1), delayed(group, 1), len(unpacked)) == (2, 2, 1)
    assert delayed(group, 5) == 1
    earlier = group.copy()
    store(0, 7, 8)
    assert (delayed(earlier, 5), delayed(group, 5), delayed(earlier, 5)) == (1, 2, 1)
