"""CI's deadline, on a small project whose tests note that they have run."""

import os
import subprocess
import sys

import pytest

from tests.architecture.source import ROOT
from tests.deployment.programs import required
from tools import deadline

PAST, FAR = "0", "99999999999"
ESSENTIAL = "tests/durability/test_kill.py"
TEST = """
import pytest

@pytest.fixture(scope="module")
def noted():
    with open("ran", "a") as file:
        print({name!r}, file=file)

def test_one(noted):
    assert {holds}

def test_two(noted):
    pass
"""


def run(project, files, until, *options):
    """Returns the exit code, the output, and the files whose fixture was set up."""
    for name, holds in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(TEST.format(name=name, holds=holds))
    (project / "pytest.ini").touch()
    (project / "ran").touch()
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tools.deadline", f"--deadline={until}", *options],
        cwd=project,
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr, (project / "ran").read_text().split()


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("-p", "xdist.plugin", "-n", "2", "--dist", "loadfile")])
def test_after_the_deadline_only_essential_tests_run_and_the_others_are_named(tmp_path, options):
    code, printed, ran = run(tmp_path, {"tests/test_a.py": False, ESSENTIAL: True}, PAST, *options)
    assert code == 0, printed
    assert ran == [ESSENTIAL]
    assert "    2 tests/test_a.py\n" in printed
    assert "2 passed, 2 not run" in printed.splitlines()[-1]


@pytest.mark.slow
@pytest.mark.parametrize(("failing", "until"), [(ESSENTIAL, PAST), ("tests/test_a.py", FAR)])
def test_failing_test_fails_a_run_with_a_deadline(tmp_path, failing, until):
    files = {"tests/test_a.py": True, ESSENTIAL: True} | {failing: False}
    code, printed, _ = run(tmp_path, files, until)
    assert code == 1 and f"FAILED {failing}::test_one" in printed


@pytest.mark.slow
def test_before_the_deadline_all_run_essential_ones_first_and_then_the_last_changed(tmp_path):
    git = [required("git"), "-C", tmp_path, "-c", "user.name=t", "-c", "user.email=t@example.com"]
    subprocess.run([*git, "init", "-q"], check=True)
    (tmp_path / "tests").mkdir()
    for name in ("tests/test_b.py", "tests/test_c.py"):
        (tmp_path / name).touch()
        subprocess.run([*git, "add", name], check=True)
        subprocess.run([*git, "commit", "-qm", name], check=True)
    order = [ESSENTIAL, "tests/test_c.py", "tests/test_b.py", "tests/test_a.py"]
    workers = ("-p", "xdist.plugin", "-n", "1", "--dist", "loadfile", "--no-loadscope-reorder")
    code, printed, ran = run(tmp_path, dict.fromkeys(order, True), FAR, *workers)
    assert code == 0 and ran == order
    assert "not run" not in printed


def test_each_commit_has_its_own_order_of_the_unchanged_files():
    files = [f"tests/test_{number}.py" for number in range(20)]

    def order(commit):
        return sorted(files, key=lambda file: deadline.rank(file, [], files[-1:], commit))

    assert order("409de0c") == order("409de0c") != order("f9bf25d")
    assert order("409de0c")[0] == order("f9bf25d")[0] == files[-1], "the one with medium tests"


@pytest.mark.parametrize("essential", deadline.ALWAYS)
def test_essential_tests_exist(essential):
    path, _, function = essential.partition("::")
    assert (ROOT / path).exists()
    assert not function or f"def {function}" in (ROOT / path).read_text()
