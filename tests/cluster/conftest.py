import pytest

from tests.cluster.served import in_racks


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with in_racks(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    """The nodes of this file, with all running again that an earlier test has stopped."""
    shared.start()
    shared.wait_whole()
    return shared
