"""A fetch handler over a data plane, without sockets."""

import asyncio
from collections.abc import Sequence
from itertools import count
from types import SimpleNamespace
from typing import Any

from rivven.api.fetch import FetchHandler
from rivven.api.fetch_sessions import FetchSessions
from rivven.api.memory_budget import MemoryBudget
from rivven.rights.authorizer import Action, Decision, Subject
from rivven.types import Operation, ResourceType
from tests.unit.api.requests import context, handles_of
from tests.unit.cluster.data_plane import DataPlane


class Fetched:
    """A handler over a data plane."""

    def __init__(self) -> None:
        self.plane = DataPlane()
        self.budget = MemoryBudget(1 << 20)
        self.counted: list[int] = []
        self.refused: list[int] = []
        self.sessions = FetchSessions(count(1).__next__)
        self.handler = FetchHandler(
            handles_of(self.plane.replicas),
            self.sessions,
            self.budget,
            1 << 20,
            SimpleNamespace(fetched=self.counted.append, denied=self.refused.append),
        )

    def begin(self, request: Any) -> asyncio.Task[Any]:
        self.context = context(12)
        return asyncio.ensure_future(self.handler.fetch(self.context, request))

    async def fetch(self, request: Any) -> Any:
        """The entry of the only partition."""
        answer = await self.plane.run(self.handler.fetch(self.context_of(), request))
        return answer.responses[0].partitions[0]

    def context_of(self) -> Any:
        self.context = context(12)
        return self.context


class DenyLater:
    """An engine that allows until `denied`, and counts what it is asked."""

    def __init__(self) -> None:
        self.denied = False
        self.asked = 0

    def authorize(self, _subject: Subject, actions: Sequence[Action]) -> list[Decision]:
        self.asked += len(actions)
        return [Decision.deny("gone") if self.denied else Decision.allow("there")] * len(actions)

    def authorize_any(self, _subject: Subject, _operation: Operation, _kind: ResourceType) -> Decision:
        return Decision.deny("not asked here")
