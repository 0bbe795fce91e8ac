"""What `make quick` selects in a small repository, and what it makes of the results."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.deployment.programs import required
from tools import quick

FILES = {
    "shop/till.py": "def add_up(prices):\n    total = sum(prices)\n    return total\n",
    "shop/counter.py": "from shop import (\n    till,\n)\n",
    "shop/door.py": "BELL = 'ring'\n",
    "tests/test_direct.py": "from shop.till import add_up\n",
    "tests/test_indirect.py": "import shop.counter\n",
    "tests/test_other.py": "import shop.door\n",
    "tests/test_commands.py": (
        "pytestmark = pytest.mark.slow\n"
        "def test_option(): run('--rebate')\n"
        "def test_help(): run('--help')\n"
        "@pytest.mark.nightly\n"
        "def test_long(): run('--rebate')\n"
    ),
}


def commit():
    quick.git("add", ".")
    quick.git("-c", "user.name=A", "-c", "user.email=a@example.com", "commit", "--message=work")


@pytest.fixture
def repository(tmp_path, monkeypatch):
    required("git")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    for name, text in FILES.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    subprocess.run(["git", "init", "--quiet"], check=True)
    commit()


def selected(files=quick.FILES_MAX):
    return quick.select(quick.changes_since(quick.fork_point(None)), files)


def test_make_quick_checks_only_rules_and_lists_without_a_change(repository):
    assert selected() == ([], [])
    [command] = quick.commands([], [], []).values()
    assert {"tests/architecture", "tests/unit/app/test_limits_page.py"} <= set(command)


def test_make_quick_does_not_run_an_architecture_test_again_as_a_near_one(repository):
    Path("tests/architecture").mkdir()
    Path("tests/architecture/test_door.py").write_text("import shop.door\n")
    commit()
    Path("shop/door.py").write_text("BELL = 'gong'\n")
    assert selected() == (["tests/test_other.py"], [])


@pytest.mark.parametrize("test", quick.ALWAYS)
def test_what_make_quick_always_runs_exists(test):
    path, _, function = test.partition("::")
    assert (ROOT / path).exists()
    assert not function or f"def {function}(" in (ROOT / path).read_text()


def test_make_quick_runs_tests_that_import_a_changed_module_nearest_first(repository):
    Path("shop/till.py").write_text(FILES["shop/till.py"].replace("sum", "max"))
    assert selected() == (["tests/test_direct.py", "tests/test_indirect.py"], [])
    assert selected(files=1) == (["tests/test_direct.py"], [])


def test_make_quick_selects_a_slow_test_that_mentions_a_changed_word_without_importing_its_module(repository):
    Path("shop/options.py").write_text("OPTION = '--rebate'\n")
    assert selected() == (["tests/test_commands.py"], ["tests/test_commands.py::test_option"])


def test_make_quick_considers_deleted_files_and_unpushed_commits(repository):
    quick.git("update-ref", "refs/remotes/origin/main", "HEAD")
    Path("shop/door.py").unlink()
    Path("tests/test_indirect.py").unlink()
    Path("tests/test_new.py").write_text("")
    commit()
    assert selected() == (["tests/test_other.py"], ["tests/test_new.py"])


def test_make_quick_runs_only_the_affected_simulations():
    files = {test.partition("::")[0] for test in quick.simulations(["rivven/groups/any.py"])}
    assert "tests/simulation/groups/test_share_simulation.py" in files
    assert "tests/simulation/log/test_damage.py" not in files
    assert quick.simulations(["README.md"]) == []


def test_make_quick_fails_and_shows_the_output_when_one_check_fails(capsys):
    seed = [sys.executable, "-c", "import os; print('hidden'); print(os.environ['RIVVEN_SEEDS'])"]
    assert quick.run({"good": seed})
    assert capsys.readouterr().out == "quick: good: 0+1\n"
    assert not quick.run({"bad": ["sh", "-c", "echo why; exit 5"], "good": seed})
    assert capsys.readouterr().out == "why\nquick: bad: FAILED\nquick: good: 0+1\n"
