"""Divides a queue's unfinished jobs in one partition at a cut, for the preview of a change. Pure.

`rivven_shared.effects.jobs` explains the cut. The coordinator knows only the jobs below its window's end.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct, field

from rivven.groups.share.delivery import Run, is_archiving
from rivven.groups.share.waiting_jobs import jobs_of
from rivven_shared.effects.jobs import AffectedJobs


class OpenJobs(Struct):
    """What the coordinator tells the partition's leader, which counts the rest in its log."""

    start: int
    """The log start offset. Earlier jobs are lost already."""
    cut: int
    unread: int
    """The offset from which the queue has not looked at the records."""
    listed_end: int
    """From the cut to this offset, every job is finished that is not in `runs` or `pages`."""
    before: AffectedJobs = field(default_factory=AffectedJobs)
    """The counts of the unfinished jobs before the cut."""
    runs: list[tuple[int, int]] = []
    """The ranges of jobs in flight from the cut on."""
    pages: list[bytes] = []
    """The pages that have a waiting job from the cut on."""

    def add_runs(self, runs: Iterable[Run]) -> None:
        for run in runs:
            if is_archiving(run):  # It has failed for good, as a dead job has.
                continue
            count = len(range(max(run.first, self.start), min(run.end, self.cut)))
            if run.holder:
                self.before.running += count
            elif run.deliveries:
                self.before.retrying += count
            else:
                self.before.waiting += count
            if run.end > self.cut:
                self.runs.append((max(run.first, self.cut), run.end))

    def add_page(self, page: bytes, now_ms: int, *, has_room: bool) -> None:
        """Counts a page's jobs before the cut. Without room to list the others, the list ends before them."""
        later = []
        for job in jobs_of(page):
            if job.offset < self.start:
                continue
            if job.offset >= self.cut:
                later.append(job.offset)
            elif job.deliveries:
                self.before.retrying += 1
            elif job.due_ms > now_ms:
                self.before.delayed += 1
            else:
                self.before.waiting += 1
        if later and has_room:
            self.pages.append(page)
        elif later:
            self.listed_end = min(self.listed_end, *later)
