"""A produce handler and its answers, without sockets."""

import asyncio
from typing import Any

from rivven.api.produce import ProduceHandler
from rivven.core.tasks import Tasks
from rivven.workers.pool import WorkerPool
from tests.unit.api.requests import context, handles_of
from tests.unit.cluster.data_plane import DataPlane


class Produced:
    """A handler and what it answered."""

    def __init__(self, plane: DataPlane) -> None:
        self.plane = plane
        self.tasks = Tasks()
        self.workers = WorkerPool()
        self.counted: list[tuple[int, int]] = []
        handles = handles_of(plane.replicas, self.workers, lambda *counts: self.counted.append(counts))
        self.handler = ProduceHandler(handles, self.tasks)
        self.answers: list[Any] = []

    def start(self, request: Any, version: int = 9) -> Any:
        asked = context(version)
        self.handler.start(asked, request, self.answers.append)
        return asked

    def codes(self) -> list[int]:
        """Of the only answer."""
        (answer,) = self.answers
        return [entry.error_code for entry in answer.responses[0].partition_responses]

    async def wait(self, count: int = 1) -> None:
        for _ in range(2000):
            if len(self.answers) >= count:
                return
            await self.plane.settle()
            await asyncio.sleep(0.005)
        raise AssertionError("no answer")
