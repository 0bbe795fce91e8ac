import pytest

from tests.simulation.membership.controller_node import ControllerNode


@pytest.fixture
def controller(caplog):
    """Starts a `ControllerNode`. The test fails if one of its tasks does."""
    started = []

    def start(*arguments, **settings):
        started.append(ControllerNode(*arguments, **settings))
        return started[-1]

    yield start
    for node in started:
        node.close()
    assert [record for record in caplog.get_records("call") if record.exc_info] == []
