"""The world the administrative handlers are tested in."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from rivven.core.tasks import Tasks
from tests.unit.api.administration import World
from tests.unit.api.clustered import Clustered


@pytest.fixture
async def world() -> AsyncIterator[World]:
    tasks = Tasks()
    yield await World(tasks).start()
    await tasks.cancel_all()


@pytest.fixture
async def node(request: pytest.FixtureRequest) -> AsyncIterator[Clustered]:
    tasks = Tasks()
    yield await Clustered(tasks, **getattr(request, "param", {})).start()
    await tasks.cancel_all()
