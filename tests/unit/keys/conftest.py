import functools

import pytest

from tests.unit.keys.key_site import Site
from tests.unit.keys.key_world import World


@pytest.fixture(scope="module")
def quick_sdk():
    """AWS's SDK reads its models once for all clients, and repeats a request without a pause."""
    from botocore import session
    from botocore.retries.standard import ExponentialBackoff

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(session, "create_loader", functools.cache(session.create_loader))
        patch.setattr(ExponentialBackoff, "delay_amount", lambda *_: 0)
        yield


@pytest.fixture
async def world() -> World:
    return World()


@pytest.fixture
async def site() -> Site:
    return Site()
