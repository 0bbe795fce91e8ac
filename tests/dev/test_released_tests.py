"""Which of a release's tests `make compat` runs, and what it changes in them."""

import pytest

from tests.shipped.earlier import ROOT
from tools.released_tests import FOLDERS, LEFT_OUT, adapt_imports, select

FILE = "tests/cli/test_topics.py"
SOURCE = '''
PARTITIONS = 3

def create():
    return rivven("topic create", PARTITIONS)

@pytest.fixture
def topic():
    return create()

@pytest.fixture(autouse=True)
def login():
    use_profile("admin")

@pytest.mark.slow
@pytest.mark.parametrize("flag", ["--json", "--all"])
def test_list(topic, flag):
    """It lists."""
    assert rivven("topic list", flag).code == 0

class TestGuide:
    def test_commands(self):
        follow("topics.md")
'''
LIST, GUIDE = f"{FILE}::test_list", f"{FILE}::TestGuide"


@pytest.mark.parametrize(
    ("old", "new", "selected"),
    [
        ("test_list", "test_renamed", []),
        ("It lists.", "Other words.", []),
        ("mark.slow", "mark.nightly", []),
        ("= 3", "= (3)  # A comment.\nUNUSED = 1", []),
        ("== 0", "== 2", [LIST]),
        ("= 3", "= 4", [LIST]),
        ("= 3", "= 3\nPARTITIONS += 1", [LIST]),
        (', "--all"', "", [LIST]),
        ("mark.slow", "mark.xfail", [LIST]),
        ("test_list", "no_longer_a_test", [LIST]),
        ("follow(", "skim(", [GUIDE]),
        ('"admin"', '"root"', [LIST, GUIDE]),
    ],
)
def test_released_test_is_selected_if_it_or_what_it_uses_has_changed(old, new, selected):
    assert old in SOURCE
    assert select({FILE: SOURCE}, {FILE: SOURCE.replace(old, new)}) == selected


def test_deleted_tests_are_selected_and_moved_ones_are_not():
    assert select({FILE: SOURCE}, {}) == [LIST, GUIDE]
    assert select({FILE: SOURCE}, {"tests/client/test_moved.py": SOURCE}) == []


@pytest.mark.parametrize(("old", "new", "selected"), [("Type", "Run", []), ("list", "list --all", [GUIDE])])
def test_released_test_is_selected_if_a_command_of_its_page_has_changed(old, new, selected):
    path, page = "docs/use/topics.md", "Type this:\n\n```sh\nrivven topic list\n```\n"
    assert select({FILE: SOURCE, path: page}, {FILE: SOURCE, path: page.replace(old, new)}) == selected


@pytest.mark.parametrize(
    ("source", "adapted"),
    [
        (
            "from rivven_cli.exits import (\n    Exit as E,\n    Gone,\n)",
            "from rivven_cli.exits import Exit as E",
        ),
        ("from rivven.gone import name", ""),
        (r"'x\nrivven.old.LIMIT = rivven.older.LIMIT'", r"'x\nrivven.new.LIMIT = rivven.older.LIMIT'"),
        ("from rivven_client.sync import Gone", "from rivven_client.sync import Gone"),
    ],
)
def test_private_imports_are_adapted_and_those_of_the_sdk_are_not(source, adapted):
    assert adapt_imports(source, {"rivven.old": "rivven.new"}) == adapted


def test_listed_folders_and_files_exist():
    files = [f"{folder}/test_{name}.py" for folder, names in LEFT_OUT.items() for name in names.split()]
    assert [each for each in FOLDERS.split() + files if not (ROOT / "tests" / each).exists()] == []
