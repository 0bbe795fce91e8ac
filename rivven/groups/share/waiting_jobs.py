"""A share group's delayed and retrying jobs in one partition (ADR 0034). Pure.

The group's window of records in flight is small, so jobs that must wait are kept apart from it, where they
block no others. They are stored in numbered pages of up to `PAGE_JOBS` jobs, in no order. Each page is one
record of the coordinator's log, so a change rewrites little, and a reset deletes few records.

`WaitingJobs` holds the stored pages. A command does not change them: it collects new pages in `PageChanges`,
which become its events, and `WaitingJobs.put` applies those.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import starmap
from struct import Struct
from typing import NamedTuple

from rivven.groups.share.delivery import Window

PAGE_JOBS = 128
PAGES_AT_ONCE = 8
"""The most pages of waiting jobs from which one command takes jobs for delivery."""

_JOB = Struct(">qqB")
"""The packed form of a waiting job: its offset, the date at which it is due, and its delivery count."""
JOB_BYTES = _JOB.size


class WaitingJob(NamedTuple):
    offset: int
    due_ms: int
    deliveries: int


def jobs_of(page: bytes) -> list[WaitingJob]:
    return list(starmap(WaitingJob, _JOB.iter_unpack(page)))


def page_of(jobs: Iterable[WaitingJob]) -> bytes | None:
    return b"".join(starmap(_JOB.pack, jobs)) or None


def count_due_jobs(page: bytes, log_start: int, expiry_ms: int) -> int:
    """Counts a page's jobs whose time has come, and whose records the log still has."""
    return sum(offset >= log_start and due_ms <= expiry_ms for offset, due_ms, _ in _JOB.iter_unpack(page))


def _count_retrying_jobs(page: bytes) -> int:
    # The last byte of each packed job is its delivery count.
    counts = page[JOB_BYTES - 1 :: JOB_BYTES]
    return len(counts) - counts.count(0)


def is_page(page: bytes) -> bool:
    return bool(page) and len(page) % _JOB.size == 0


class WaitingCounts(NamedTuple):
    jobs: int
    retrying: int
    """How many of the `jobs` were delivered before."""
    due_ms: int | None
    """The date at which the first of them is due."""


class _CountedPage(NamedTuple):
    """The counts of those jobs in `page` whose offsets are at least `log_start`."""

    page: bytes
    log_start: int
    counts: WaitingCounts


def _count_page(page: bytes, log_start: int) -> WaitingCounts:
    jobs = retrying = 0
    dues = []
    for offset, due_ms, deliveries in _JOB.iter_unpack(page):
        if offset >= log_start:
            jobs += 1
            retrying += deliveries > 0
            dues.append(due_ms)
    return WaitingCounts(jobs, retrying, min(dues, default=None))


class _PageIndex:
    """Keeps one value for each stored page of delayed jobs, such as its earliest due time, and caches the
    minimum of these values.
    """

    __slots__ = ("_least", "by_page")

    def __init__(self) -> None:
        self.by_page: dict[int, int] = {}
        self._least: int | None = None

    def set(self, number: int, value: int | None) -> None:
        # If this page had the minimum, `least` must search for it again.
        if self.by_page.pop(number, None) == self._least:
            self._least = None
        if value is not None:
            self.by_page[number] = value
            self._least = None if self._least is None else min(self._least, value)

    @property
    def least(self) -> int:
        if self._least is None:
            self._least = min(self.by_page.values())
        return self._least

    def below(self, bound: int) -> list[int]:
        """The numbers of the pages whose value is below `bound`, the lowest value first."""
        found = [page for page, value in self.by_page.items() if value < bound] if self.least < bound else []
        return sorted(found, key=self.by_page.__getitem__)


class WaitingJobs:
    """The waiting jobs of one share group in one partition, in pages that are indexed by due time and by
    offset. The group drops this object when its last page is empty."""

    __slots__ = ("_counted", "_dues", "_newest", "_offsets", "count", "pages", "retrying", "with_room")

    def __init__(self) -> None:
        self.pages: dict[int, bytes] = {}
        self.with_room: dict[int, None] = {}
        """The numbers of the pages that are not full, the most recently changed last."""
        self.count = 0
        self.retrying = 0
        """How many of the waiting jobs were delivered before, and wait for a retry. The others are
        delayed."""
        self._dues = _PageIndex()
        self._offsets = _PageIndex()
        self._newest: dict[int, int] = {}
        """The highest offset in each page."""
        self._counted: dict[int, _CountedPage] = {}
        """The last counts of the pages that have jobs on both sides of the log's start. Copies share this
        cache, because each status report counts a new copy. An entry names what it is valid for."""

    @property
    def due_ms(self) -> int:
        return self._dues.least

    @property
    def oldest(self) -> int:
        return self._offsets.least

    def put(self, number: int, page: bytes | None) -> None:
        """Stores a page, or deletes it if `page` is None, and updates the counts and indexes."""
        # Subtract the old page's jobs from the counts, and add the new page's.
        for step, data in (-1, self.pages.pop(number, b"")), (1, page or b""):
            self.count += step * (len(data) // JOB_BYTES)
            self.retrying += step * _count_retrying_jobs(data)
        offsets, dues, _ = zip(*_JOB.iter_unpack(page), strict=True) if page else ((), (), ())
        self._offsets.set(number, min(offsets, default=None))
        self._dues.set(number, min(dues, default=None))
        self.with_room.pop(number, None)
        self._newest.pop(number, None)
        self._counted.pop(number, None)
        if page:
            self.pages[number] = page
            self._newest[number] = max(offsets)
            if len(offsets) < PAGE_JOBS:
                self.with_room[number] = None

    def count_retained_jobs(self, log_start: int) -> WaitingCounts:
        """Counts the jobs whose records the log still has. The others stay stored until a member fetches."""
        if self.oldest >= log_start:
            return WaitingCounts(self.count, self.retrying, self.due_ms)
        kept = [
            self._count_page_from(number, log_start) for number, at in self._newest.items() if at >= log_start
        ]
        return WaitingCounts(
            sum(each.jobs for each in kept),
            sum(each.retrying for each in kept),
            min((each.due_ms for each in kept if each.due_ms is not None), default=None),
        )

    def _count_page_from(self, number: int, log_start: int) -> WaitingCounts:
        """Counts a page's jobs from `log_start` on. Only a page that also has earlier ones is unpacked."""
        page = self.pages[number]
        if self._offsets.by_page[number] >= log_start:
            return WaitingCounts(
                len(page) // JOB_BYTES, _count_retrying_jobs(page), self._dues.by_page[number]
            )
        counted = self._counted.get(number)
        if counted is None or counted.page is not page or counted.log_start != log_start:
            counted = self._counted[number] = _CountedPage(page, log_start, _count_page(page, log_start))
        return counted.counts

    def due_pages(self, expiry_ms: int) -> list[int]:
        return self._dues.below(expiry_ms + 1)[:PAGES_AT_ONCE]

    def pages_with_due_jobs(self, expiry_ms: int) -> list[bytes]:
        return [self.pages[number] for number in self._dues.below(expiry_ms + 1)]

    def pages_below(self, offset: int) -> list[int]:
        return self._offsets.below(offset)[:PAGES_AT_ONCE]

    def copy(self) -> WaitingJobs:
        other = WaitingJobs()
        other.pages = self.pages.copy()
        other.with_room = self.with_room.copy()
        other.count = self.count
        other.retrying = self.retrying
        other._dues.by_page = self._dues.by_page.copy()
        other._offsets.by_page = self._offsets.by_page.copy()
        other._newest = self._newest.copy()
        other._counted = self._counted
        return other


class PageChanges:
    """Collects one command's changes to a partition's delayed and retrying jobs, as new pages. The stored
    pages stay as they are until the command is applied.
    """

    def __init__(self, stored: WaitingJobs | None) -> None:
        self.stored = stored
        self.changed: dict[int, bytes | None] = {}

    def take(
        self, pages: Iterable[int], chosen: Callable[[WaitingJob], bool], most: float
    ) -> list[WaitingJob]:
        """Removes and returns at most `most` jobs for which `chosen` is true, from the numbered pages."""
        taken: list[WaitingJob] = []
        for number in pages:
            kept = list[WaitingJob]()
            before = len(taken)
            for job in jobs_of(self._page(number)):
                if len(taken) < most and chosen(job):
                    taken.append(job)
                else:
                    kept.append(job)
            if len(taken) > before:
                self.changed[number] = page_of(kept)
            if len(taken) >= most:
                break
        return taken

    def add(self, jobs: list[WaitingJob]) -> None:
        """Adds waiting jobs. Pages with room are filled first, so that there are as few pages as possible."""
        data = page_of(jobs) or b""
        size = PAGE_JOBS * _JOB.size
        stored = self.stored or WaitingJobs()
        with_room = reversed(stored.with_room)
        while data:
            if (number := next(with_room, None)) is None:
                number = max((*stored.pages, *self.changed), default=-1) + 1
            both = self._page(number) + data
            self.changed[number] = both[:size]
            data = both[size:]

    def _page(self, number: int) -> bytes:
        """Returns a page of waiting jobs with this command's changes. A missing or deleted page is empty."""
        pages = self.changed if number in self.changed or self.stored is None else self.stored.pages
        return pages.get(number) or b""


class OpenRecords(NamedTuple):
    """The records that a share group has not finished in a partition: those in flight (`window`), and the
    delayed and retrying jobs (`waiting_jobs`).
    """

    window: Window
    waiting: WaitingJobs | None

    @property
    def start(self) -> int:
        return self.window.start if self.waiting is None else min(self.window.start, self.waiting.oldest)

    def lag(self, log_start: int, log_end: int) -> int:
        waiting = 0 if self.waiting is None else self.waiting.count_retained_jobs(log_start).jobs
        return self.window.lag(log_start, log_end) + waiting
