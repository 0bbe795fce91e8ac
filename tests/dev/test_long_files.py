"""`make test` leaves out only files that have no short test."""

import pytest

from tests.architecture.source import ROOT
from tests.long_files import SHORT, is_long


@pytest.mark.parametrize(
    ("line", "long"),
    [
        ("pytestmark = pytest.mark.slow", True),
        ("pytestmark = [pytest.mark.cluster, pytest.mark.medium]", True),
        ("pytestmark = pytest.mark.slow_variants", False),
        ("pytestmark = [] if FAST else pytest.mark.slow", False),
        ("pytestmark = pytest.mark.cluster  # not pytest.mark.slow", False),
        ("    pytestmark = pytest.mark.slow", False),
        ("@pytest.mark.slow", False),
    ],
)
def test_file_is_long_only_if_a_mark_applies_to_all_of_its_tests(tmp_path, line, long):
    (tmp_path / "test_some.py").write_text(f"import pytest\n{line}\n")
    assert is_long(tmp_path / "test_some.py") is long


def test_make_test_selects_by_the_marks_that_leave_out_long_files():
    assert f"\nMARKS ?= {SHORT}\n" in (ROOT / "Makefile").read_text()
