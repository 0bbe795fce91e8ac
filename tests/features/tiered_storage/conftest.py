import pytest

from tests.features.tiered_storage.seaweed import Seaweed


@pytest.fixture(scope="session")
def seaweed(tmp_path_factory):
    pytest.importorskip("boto3")
    with Seaweed(tmp_path_factory.mktemp("seaweed")) as server:
        yield server
