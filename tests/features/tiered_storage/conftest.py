import pytest

from tests.features.tiered_storage.seaweed import RUNNING, Seaweed


@pytest.fixture(scope="session")
def seaweed(request, tmp_path_factory):
    """pytest sets this up anew for each file that imports it. They all get the first one's server."""
    pytest.importorskip("boto3")
    stash = request.session.stash
    if RUNNING in stash:
        yield stash[RUNNING]
        return
    with Seaweed(tmp_path_factory.mktemp("seaweed")) as stash[RUNNING]:
        yield stash[RUNNING]
