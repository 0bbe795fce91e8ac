"""Counts the jobs that a change would lose or repeat: first on the coordinator, then on a partition's leader.

| jobs                               | known from                                                        |
|------------------------------------|-------------------------------------------------------------------|
| in flight, or set aside            | the coordinator                                                   |
| not yet read, with their delays    | the log, from the end of the queue's window on                    |
| finished                           | the log below that end, without those that the coordinator lists  |

Only the log tells jobs from transaction markers, aborted records and gaps. Nothing but counts leaves the
leader, so no mask applies. The queue may work meanwhile: the coordinator's answer sets the moment.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import AsyncIterator
from typing import Final

from rivven.api.share.coordinator_relay import Relay
from rivven.api.topic_log_access import read_for_counting
from rivven.app.services import Services
from rivven.cluster.partition import Partition
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError, UnknownTopicOrPartition
from rivven.groups.share.group import Describe, terms_of
from rivven.groups.share.open_jobs import OpenJobs
from rivven.groups.share.waiting_jobs import jobs_of
from rivven.http.relay.job_questions import CountedInLog, CountJobsInLog, ListOpenJobs
from rivven.records.job_delays import StoredJob
from rivven_shared.job_delays import outlasts_hold

LISTED_PAGES: Final = 400
"""The most pages of waiting jobs in a coordinator's answer, which then takes less than 1 MiB."""

READ_BYTES: Final = 256 << 10

_TOO_MANY: Final = "there are too many jobs to count"
_OPEN_TRANSACTION: Final = "a transaction is open"
_UNREADABLE: Final = "some records cannot be read now"


async def list_open_jobs(s: Services, asked: ListOpenJobs) -> dict[int, OpenJobs]:
    """Answers on the coordinator. Raises RivvenError."""
    relay = Relay(s.config.node.id, s.groups, s.replicas, None)
    group = await relay.submit_locally(asked.group_id, Describe())
    terms = terms_of(s.metadata.image, asked.group_id, "", s.groups.steady_ms())
    found: dict[int, OpenJobs] = {}
    listed = 0
    async for index, (start, cut) in iterate_with_pauses(asked.bounds.items(), 1):
        window, waiting = group.unfinished((asked.topic_id, index), terms)
        jobs = found[index] = OpenJobs(start, cut, unread=window.end, listed_end=window.end)
        jobs.add_runs(window.runs)
        async for page in iterate_with_pauses(waiting.pages.values() if waiting else (), 4):
            jobs.add_page(page, asked.now_ms, has_room=listed + len(jobs.pages) < LISTED_PAGES)
        listed += len(jobs.pages)
    return found


async def count_jobs_in_log(s: Services, asked: CountJobsInLog) -> CountedInLog:
    """Answers on the partition's leader. Raises RivvenError."""
    if (topic := s.metadata.image.topics_by_id.get(asked.topic_id)) is None:
        raise UnknownTopicOrPartition
    await s.replicas.wait_to_open(topic.name, asked.index)
    return await _LogCount(s, s.replicas.leader(topic.name, asked.index), asked).run()


class _Incomplete(Exception):
    """The count ends here, for the reason that is given."""


class _LogCount:
    """Adds what one partition's log tells to the coordinator's counts, within the question's allowance."""

    def __init__(self, s: Services, partition: Partition, asked: CountJobsInLog) -> None:
        self._workers = s.handles.workers
        self._partition = partition
        self._asked = asked
        self._open = asked.open_jobs
        self._counts = asked.open_jobs.before
        self._records_left = asked.records_left
        self._bytes_left = asked.bytes_left
        config = partition.log.config
        present_ms = config.retention_ms if config.deletes else -1
        self._retention_ms = asked.retention_ms if asked.change == "retention" else present_ms

    async def run(self) -> CountedInLog:
        change = self._asked.change
        try:
            if change in ("reset", "deletion"):
                await self._count_finished()
            if change == "retention":
                await self._count_set_aside()
            await self._count_unread()
            if change != "trim" and self._open.listed_end < self._open.unread:
                raise _Incomplete(_TOO_MANY)
        except _Incomplete as reason:
            self._counts.incomplete = str(reason)
        return CountedInLog(self._counts, self._records_left, self._bytes_left)

    async def _count_finished(self) -> None:
        """The queue reads these records anew, and judges their delays anew."""
        unfinished = set(await self._list_set_aside())
        async for first, end in iterate_with_pauses(self._open.runs, 1):
            unfinished.update(range(first, end))
        async for job in self._read_jobs(self._open.cut, self._open.listed_end):
            if job.offset in unfinished:
                self._counts.outlasting += self._is_refused_as_late(job)
            elif job.due_ms >= 0 and not self._is_refused_as_late(job):
                self._counts.finished += 1

    async def _count_set_aside(self) -> None:
        """Only its record says how old a job is. The reads skip the long stretches between such jobs."""
        dues = await self._list_set_aside()
        offsets = sorted(dues)
        position = 0
        while position < len(offsets):
            jobs, end = await self._read_once(offsets[position], offsets[-1] + 1)
            async for job in iterate_with_pauses(jobs):
                if job.offset in dues:
                    is_lost = outlasts_hold(dues[job.offset], job.timestamp_ms, self._retention_ms)
                    self._counts.outlasting += is_lost
            position = bisect_left(offsets, end)

    async def _count_unread(self) -> None:
        cut, end = self._open.cut, self._partition.high_watermark
        if self._asked.change != "retention":
            end = min(end, cut)
        async for job in self._read_jobs(max(self._open.unread, self._open.start), end):
            if job.offset >= cut:
                self._counts.outlasting += self._is_refused_as_late(job)
            elif job.due_ms > self._asked.now_ms:
                self._counts.delayed += 1
            else:
                self._counts.waiting += 1

    def _is_refused_as_late(self, job: StoredJob) -> bool:
        """Whether a fetch that met the job now would make it a dead letter."""
        return job.is_too_late and job.due_ms > self._asked.now_ms

    async def _list_set_aside(self) -> dict[int, int]:
        """Returns the due time of each delayed or retrying job from the cut on, by its offset."""
        return {
            job.offset: job.due_ms
            async for page in iterate_with_pauses(self._open.pages, 4)
            for job in jobs_of(page)
            if job.offset >= self._open.cut
        }

    async def _read_jobs(self, first: int, end: int) -> AsyncIterator[StoredJob]:
        while first < end:
            jobs, first = await self._read_once(first, end)
            async for job in iterate_with_pauses(jobs):
                yield job

    async def _read_once(self, first: int, end: int) -> tuple[list[StoredJob], int]:
        """Returns some jobs from `first` on, and the later offset at which they end. Raises _Incomplete."""
        asked, partition = self._asked, self._partition
        if self._records_left <= 0 or self._bytes_left <= 0:
            raise _Incomplete(_TOO_MANY)
        if asked.committed_only and partition.last_stable_offset <= first < partition.high_watermark:
            raise _Incomplete(_OPEN_TRANSACTION)
        try:
            data, size = await read_for_counting(partition, first, READ_BYTES, asked.committed_only)
            job = data, first, end, asked.now_ms, self._retention_ms
            rows, reached, inflated = await self._workers.run("list_jobs", *job)
        except RivvenError:
            raise _Incomplete(_UNREADABLE) from None
        if reached <= first:
            raise _Incomplete(_UNREADABLE)
        self._records_left -= len(rows)
        self._bytes_left -= max(size, inflated)
        return [StoredJob(*row) async for row in iterate_with_pauses(rows)], reached
