"""A disk for the tests that rewrite segments."""

import pytest

from rivven.testing.files import CrashFiles


@pytest.fixture
def files() -> CrashFiles:
    made = CrashFiles()
    made.make_directory("/d")
    return made
