import pytest


@pytest.fixture(autouse=True)
def no_task_fails(caplog):
    yield
    assert not [record for record in caplog.get_records("call") if record.exc_info]
