"""The table of `make soak` leaves out no test, and its seeds reach the tests."""

import shlex
import subprocess
import sys
from collections import Counter
from itertools import chain

import pytest

from tests.architecture.source import ROOT
from tests.seeds import seeds
from tools import soak_jobs

FILES = {path.relative_to(ROOT).as_posix(): path for path in ROOT.glob("tests/**/test_*.py")}


@pytest.fixture(scope="module")
def jobs():
    return soak_jobs.all_jobs()


def files_under(jobs, marks):
    commands = [shlex.split(job.command) for job in jobs if marks in job.command]
    return Counter(word for words in commands if marks in words for word in words if word in FILES)


@pytest.mark.parametrize("marks", ["not slow and not nightly", "slow and not nightly"])
def test_every_ci_test_is_in_exactly_one_soak_job(jobs, marks):
    assert files_under(jobs, marks) == Counter(FILES.keys())


@pytest.mark.parametrize("target", ["test", pytest.param("slow", marks=pytest.mark.medium)])
def test_every_nightly_test_is_in_a_soak_job(jobs, pytestconfig, target):
    """The marks are those of all collected tests, selected or not. Only `make slow` collects every file."""
    marked = {path.relative_to(ROOT).as_posix() for path in pytestconfig.nightly_files}
    assert marked - set(files_under(jobs, "nightly")) == set(), "add them to NIGHTLY_BY_FIXTURE"


def test_every_seeded_test_file_is_listed_in_the_soak_job_table():
    texts = {path.relative_to(ROOT).as_posix(): path.read_text() for path in ROOT.glob("tests/**/*.py")}
    taking = {name for name, text in texts.items() if "tests.seeds" in text or "import seeds" in text}
    taking -= {"tests/dev/test_soak_jobs.py"}
    assert taking == {f"tests/{file}" for file, *_ in soak_jobs.SERIES}
    for name in taking:
        assert "\nSEEDS = seeds(" in texts[name] and soak_jobs.seeded_tests(name), name


def test_soak_job_table_names_only_existing_tests(jobs):
    assert len({job.name for job in jobs}) == len(jobs)
    named = {*soak_jobs.SETTINGS, *soak_jobs.WHOLE, *soak_jobs.NIGHTLY_PARTS, *soak_jobs.NIGHTLY_BY_FIXTURE}
    assert named | {f"tests/{file}" for file, *_ in soak_jobs.LONG} <= FILES.keys()
    assert [area for area in {area for job in jobs for area in job.areas} if not has_files(area)] == []
    assert [folder for folder in soak_jobs.FOLDERS if not has_files(f"tests/{folder}")] == []
    assert [word for word in soak_jobs.FEATURES_IN if not has_files(f"rivven/{word}")] == []


def has_files(area):
    """A folder that was moved leaves its bytecode behind, which does not count."""
    paths = chain([ROOT / area, ROOT / f"{area}.py"], (ROOT / area).rglob("*"))
    return any(path.is_file() and path.suffix != ".pyc" for path in paths)


def test_simulation_seeds_are_fixed_unless_others_are_given(monkeypatch):
    assert seeds(3) == range(3)
    monkeypatch.setenv("RIVVEN_SEEDS", "4263+2")
    assert seeds(3) == range(4263, 4265)
    for wrong in ("", "300", "1+0", "-1+2"):
        monkeypatch.setenv("RIVVEN_SEEDS", wrong)
        with pytest.raises(ValueError, match="RIVVEN_SEEDS must be"):
            seeds(3)


@pytest.mark.slow
def test_split_soak_job_runs_each_of_its_seeds_in_exactly_one_part(monkeypatch):
    monkeypatch.setenv("RIVVEN_SEEDS", "7000+3")
    command = [
        sys.executable,
        "-m",
        "pytest",
        "--collect-only",
        "-q",
        "tests/durability/test_kill_reencryption.py",
    ]
    found = []
    for part in ("1/2", "2/2"):
        options = ["-k", "test_kill_during", f"--part={part}"]
        printed = subprocess.check_output([*command, *options], cwd=ROOT, text=True)
        found.append([line.partition("[")[2] for line in printed.splitlines() if "::" in line])
    assert found == [["7000]", "7002]"], ["7001]"]]
