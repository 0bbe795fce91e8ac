"""The `rivven` command against the shipped broker."""

from pathlib import Path

import pytest

from tests.interop.fixtures import *  # noqa: F403 - pytest finds fixtures here
from tests.interop.fixtures import mark_as_interop


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    mark_as_interop(items, Path(__file__).parent)
