import pytest

from tests.unit.keys.key_site import Site
from tests.unit.keys.key_world import World


@pytest.fixture
async def world() -> World:
    return World()


@pytest.fixture
async def site() -> Site:
    return Site()
