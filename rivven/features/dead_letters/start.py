"""Connects dead letters to the broker. The rest is imported once a group names a dead-letter topic."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from rivven.api.request_context import RequestContext
from rivven.app.services import Services, Stage
from rivven.cluster.metadata.group_configs import AlterGroupConfigs, GroupConfigs
from rivven.core.tasks import Tasks
from rivven.http.relay.job_questions import (
    CountedInLog,
    CountJobs,
    CountJobsInLog,
    HoldLetters,
    ListHeldLetters,
    ListOpenJobs,
)

if TYPE_CHECKING:
    from rivven.features.dead_letters.service import DeadLetterService
    from rivven.groups.share.open_jobs import OpenJobs


class DeadLettersFeature:
    def __init__(self, s: Services) -> None:
        self._s, self._tasks, self._due = s, Tasks(), True
        self._service: DeadLetterService | None = None
        self._reading_log = asyncio.Lock()
        """Previews read logs one at a time, so that they occupy one worker process at most."""
        s.questions.add(CountJobs.answered_by(self._count_jobs))
        s.questions.add(ListOpenJobs.answered_by(self._list_open_jobs))
        s.questions.add(CountJobsInLog.answered_by(self._count_jobs_in_log))
        s.questions.add(ListHeldLetters.answered_by(self._held_letters))
        s.questions.add(HoldLetters.answered_by(self._hold_letters))

    def start(self) -> None:
        s = self._s
        s.handlers.configs.with_writer = self._attach_writer
        s.on_stop(Stage.CONNECTIONS, self._stop)
        s.metadata.on_commit(self._on_commit)
        self._on_commit(())

    def _on_commit(self, _events: object) -> None:
        if self._due and self._s.metadata.image.of(GroupConfigs).writers:
            from rivven.features.dead_letters.service import DeadLetterService

            self._due, self._service = False, DeadLetterService(self._s, self._tasks)
            self._tasks.spawn(self._service.run(), "find dead letters")

    async def _count_jobs(self, asked: CountJobs) -> list[tuple[object, ...] | None]:
        from rivven.features.dead_letters.job_counts import count_partition_jobs

        problems = {} if self._service is None else self._service.problems(asked.group_id)
        return await count_partition_jobs(self._s, asked, problems)

    async def _list_open_jobs(self, asked: ListOpenJobs) -> dict[int, OpenJobs]:
        from rivven.features.dead_letters.affected_jobs import list_open_jobs

        return await list_open_jobs(self._s, asked)

    async def _count_jobs_in_log(self, asked: CountJobsInLog) -> CountedInLog:
        from rivven.features.dead_letters.affected_jobs import count_jobs_in_log

        async with self._reading_log:
            return await count_jobs_in_log(self._s, asked)

    async def _held_letters(self, asked: ListHeldLetters) -> list[tuple[int, int, list[int]]]:
        from rivven.features.dead_letters.redrive_positions import held_letters

        return await held_letters(self._s, asked)

    async def _hold_letters(self, asked: HoldLetters) -> None:
        from rivven.features.dead_letters.redrive_positions import hold_letters

        await hold_letters(self._s, asked)

    async def _stop(self) -> None:
        self._due = False
        await self._tasks.cancel_all()

    def _attach_writer(self, context: RequestContext, command: AlterGroupConfigs) -> AlterGroupConfigs:
        from rivven.features.dead_letters.rights import attach_writer

        return attach_writer(self._s, context, command)
