"""Connects dead letters to the broker. The rest is imported once a group names a dead-letter topic."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rivven.api.request_context import RequestContext
from rivven.app.services import Services, Stage
from rivven.cluster.metadata.group_configs import AlterGroupConfigs, GroupConfigs
from rivven.core.tasks import Tasks
from rivven.http.relay.job_questions import CountJobs, HoldLetters, ListHeldLetters

if TYPE_CHECKING:
    from rivven.features.dead_letters.service import DeadLetterService


class DeadLettersFeature:
    def __init__(self, s: Services) -> None:
        self._s, self._tasks, self._due = s, Tasks(), True
        self._service: DeadLetterService | None = None
        s.questions.add(CountJobs.answered_by(self._count_jobs))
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
