"""A share group's progress as a bridge copies it: without locks, cut off safely, and checked on arrival."""

import pytest

from rivven.groups.share.delivery import REJECTED, Run, Terms, Window, next_offset, release_expired_locks
from rivven.groups.share.partition_progress import ShareProgress, progress_of
from rivven.groups.share.waiting_jobs import OpenRecords, WaitingJob, WaitingJobs, jobs_of, page_of


def packed(*offsets):
    return page_of(WaitingJob(offset, 1000, 0) for offset in offsets)


def test_locked_jobs_become_available_without_losing_a_delivery():
    window = Window(9, 4, (Run(1, 3, 2, "member", 500), Run(5, 6, 1, until_ms=REJECTED)))

    progress = progress_of(OpenRecords(window, None), 10)

    assert progress.window == Window(9, -1, (Run(1, 3, 1), Run(5, 6, 1, until_ms=REJECTED)))
    assert progress.is_valid()


def test_job_in_a_spare_delivery_is_delivered_again_after_the_move():
    terms = Terms("member", 0, lock_ms=1000, deliveries_max=2, unfinished_max=10)

    progress = progress_of(OpenRecords(Window(9, 4, (Run(1, 2, 3, "member", 500),)), None), 10)

    assert next_offset(release_expired_locks(progress.window, terms), terms) == 1
    assert progress.is_valid()


def test_progress_with_too_many_waiting_jobs_ends_at_the_first_that_does_not_fit():
    waiting = WaitingJobs()
    waiting.put(0, packed(9, 2, 6, 4))

    progress = progress_of(OpenRecords(Window(20, 0, (Run(5, 6, 1), Run(7, 9, 1))), waiting), 2)

    assert progress.window == Window(6, -1, (Run(5, 6, 1),))
    assert [job.offset for job in jobs_of(progress.waiting)] == [2, 4]


def test_progress_below_a_mirrors_end_says_nothing_of_later_records():
    assert ShareProgress(10, (Run(3, 8, 1),), packed(1, 9)).below(5) == ShareProgress(
        5, (Run(3, 5, 1),), packed(1)
    )


@pytest.mark.parametrize(
    "progress",
    [
        ShareProgress(-1),
        ShareProgress(5, (Run(3, 6, 0),)),
        ShareProgress(5, (Run(3, 4, 0), Run(1, 2, 0))),
        ShareProgress(5, (Run(1, 2, 0, "member", 0),)),
        ShareProgress(5, (Run(1, 2, 0, until_ms=-99),)),
        ShareProgress(5, (Run(1, 3, 0),), packed(2)),
        ShareProgress(5, (), packed(2, 2)),
        ShareProgress(5, (), packed(5)),
        ShareProgress(5, (), packed(2)[:-1]),
    ],
)
def test_impossible_progress_is_not_valid(progress):
    assert not progress.is_valid()
