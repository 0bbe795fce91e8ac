"""The page of core promises names code that exists, and tests that `make test` runs."""

import re
from pathlib import Path

from tests.long_files import is_long

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/internals/promises.md").read_text()
TESTS = re.findall(r"`(tests/[\w/]+\.py(?:::\w+)*)`", PAGE)


def test_each_path_of_a_promise_names_its_code_and_a_test():
    rows = re.findall(r"(?m)^\| (?!path \||-).+ \| (.+) \| (.+) \|$", PAGE)
    assert len(rows) > 50
    for code, tests in rows:
        files = re.findall(r"`((?:rivven\w*|native)/[\w/.]+)`", code)
        assert files and all((ROOT / file).exists() for file in files), code
        assert "`tests/" in tests, code


def test_tests_of_the_promises_exist():
    for test in TESTS:
        file, *names = test.split("::")
        source = (ROOT / file).read_text()
        assert all(re.search(rf"(def|class) {name}\b", source) for name in names), test


def test_make_test_runs_the_tests_of_the_promises(pytestconfig):
    """The marks are those of all tests that this run has collected, selected or not."""
    long, short = pytestconfig.long_functions, pytestconfig.short_functions
    long_files = {test.partition("::")[0] for test in long} - {test.partition("::")[0] for test in short}
    assert [test for test in TESTS if test in long or test in long_files] == []
    assert [test for test in TESTS if is_long(ROOT / test.partition("::")[0])] == []
