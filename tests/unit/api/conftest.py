"""The world the administrative handlers are tested in."""

from __future__ import annotations

import pytest

from rivven.core.tasks import Tasks
from tests.unit.api.administration import World
from tests.unit.api.clustered import Clustered


@pytest.fixture
async def world(tasks: Tasks) -> World:
    return await World(tasks).start()


@pytest.fixture
async def node(request: pytest.FixtureRequest, tasks: Tasks) -> Clustered:
    return await Clustered(tasks, **getattr(request, "param", {})).start()
