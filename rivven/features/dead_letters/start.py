"""Connects dead letters to the broker. The rest is imported once a group names a dead-letter topic."""

from __future__ import annotations

from rivven.api.context import RequestContext
from rivven.app.services import Services, Stage
from rivven.cluster.metadata.group_configs import AlterGroupConfigs, GroupConfigs
from rivven.core.tasks import Tasks


class DeadLettersFeature:
    def __init__(self, s: Services) -> None:
        self._s, self._tasks, self._due = s, Tasks(), True

    def start(self) -> None:
        s = self._s
        s.handlers.configs.with_writer = self._with_writer
        s.on_stop(Stage.CONNECTIONS, self._stop)
        s.metadata.on_commit(self._committed)
        self._committed(())

    def _committed(self, _events: object) -> None:
        if self._due and self._s.metadata.image.of(GroupConfigs).writers:
            from rivven.features.dead_letters.service import DeadLetterService

            self._due = False
            self._tasks.spawn(DeadLetterService(self._s, self._tasks).run(), "find dead letters")

    async def _stop(self) -> None:
        self._due = False
        await self._tasks.cancel_all()

    def _with_writer(self, context: RequestContext, command: AlterGroupConfigs) -> AlterGroupConfigs:
        from rivven.features.dead_letters.rights import with_writer

        return with_writer(self._s, context, command)
