"""Fixtures that unit tests of several packages share."""

import pytest

# The broker imports this late, on a thread. Its loggers would then appear while pytest walks the list.
import watchfiles  # noqa: F401

from rivven.core.tasks import Tasks
from tests.unit.cluster.data_plane import DataPlane


@pytest.fixture
async def tasks():
    owner = Tasks()
    yield owner
    await owner.cancel_all()


@pytest.fixture
def plane() -> DataPlane:
    return DataPlane()
